//! Reads the files that an operator supplies: settings, tokens, keys and certificates.

use std::{
    fs::File,
    io::{Error, ErrorKind, Read, Result},
    path::Path,
};

/// Several times a system's bundle of CAs, which is the largest such file.
const CONFIG_BYTES_MAX: u64 = 1 << 20;
/// Some editors on Windows begin a file with it.
pub(crate) const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

/// The contents of a file, without a byte order mark.
///
/// # Errors
/// It cannot be read, or is larger than 1 MiB, as a device or a data file that was named by mistake is.
pub fn read_config(file: impl AsRef<Path>) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(file)?.take(CONFIG_BYTES_MAX + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > CONFIG_BYTES_MAX {
        let why = format!("it is larger than {} MiB; check its path", CONFIG_BYTES_MAX >> 20);
        return Err(Error::new(ErrorKind::FileTooLarge, why));
    }
    Ok(bytes.strip_prefix(BYTE_ORDER_MARK).unwrap_or(&bytes).to_vec())
}

/// The same as text.
///
/// # Errors
/// As [`read_config`], or it is not UTF-8.
pub fn read_config_text(file: impl AsRef<Path>) -> Result<String> {
    String::from_utf8(read_config(file)?).map_err(|_| Error::new(ErrorKind::InvalidData, "it is not valid UTF-8"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_byte_order_mark_is_dropped_and_an_endless_file_refused() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "\u{feff}token\r\n").unwrap();
        assert_eq!(read_config_text(&file).unwrap(), "token\r\n");
        file.as_file().set_len(1 << 40).unwrap();
        assert_eq!(read_config(&file).unwrap_err().kind(), ErrorKind::FileTooLarge);
    }
}

//! A sidecar as the value of an extended attribute (`docs/reference/FORMATS.md`). The usual one has 4 KiB, nearly all
//! zeros, and metanodes hold it in memory.

use bytes::Bytes;

pub(super) const XATTR: Bytes = Bytes::from_static(b"user.fusefs.appledouble");
/// A larger sidecar becomes an ordinary file.
pub(super) const BYTES_MAX: usize = 16 << 10;
const VERSION: u8 = 1;
const APPLE_DOUBLE: [u8; 4] = [0, 5, 0x16, 7];

/// Whether a file with these bytes can stay out of sight. Anything but AppleDouble is a user's own data.
pub(super) fn fits(bytes: &[u8]) -> bool {
    bytes.len() <= BYTES_MAX && bytes.iter().zip(APPLE_DOUBLE).all(|(byte, magic)| *byte == magic)
}

/// Each run of up to 255 zeros becomes a zero and its length.
pub(super) fn encode(bytes: &[u8]) -> Bytes {
    let mut value = vec![VERSION];
    for run in bytes.chunk_by(|a, b| (*a == 0) == (*b == 0)).flat_map(|run| run.chunks(u8::MAX.into())) {
        match run {
            [0, ..] => value.extend([0, run.len() as u8]),
            _ => value.extend(run),
        }
    }
    value.into()
}

/// None: [`encode`] has not written it.
pub(super) fn decode(value: &[u8]) -> Option<Vec<u8>> {
    let (mut rest, mut bytes) = (value.strip_prefix(&[VERSION])?.iter().copied(), Vec::new());
    while let Some(byte) = rest.next().filter(|_| bytes.len() <= BYTES_MAX) {
        let times = if byte == 0 { rest.next()? } else { 1 };
        bytes.extend(std::iter::repeat_n(byte, times.into()));
    }
    fits(&bytes).then_some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zeros_take_no_room_and_a_foreign_value_is_no_sidecar() {
        let bytes = [&APPLE_DOUBLE[..], &[0; 300], b"x"].concat();
        assert_eq!(encode(&bytes)[..], [1, 0, 1, 5, 0x16, 7, 0, 255, 0, 45, b'x']);
        let worst = [APPLE_DOUBLE.to_vec(), [0, 9].repeat(BYTES_MAX / 2 - 2)].concat();
        for bytes in [bytes, worst, Vec::new()] {
            assert!(encode(&bytes).len() <= fusefs_types::limits::XATTR_VALUE_MAX);
            assert_eq!(decode(&encode(&bytes)), Some(bytes));
        }
        let huge = [encode(&APPLE_DOUBLE).to_vec(), [0, 255].repeat(100)].concat();
        for foreign in [&[][..], &[2], &[1, 0], b"\x01text", &huge] {
            assert_eq!(decode(foreign), None);
        }
    }
}

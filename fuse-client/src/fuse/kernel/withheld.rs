//! Messages to the kernel whose last bytes are withheld.
//!
//! A store beyond the end of a file is the only notification that changes the size in the kernel, and it must have a
//! byte. The real one might cost a request to the object store, and could overwrite a newer one in a cached page. Linux
//! sets the size before it copies, so a store whose byte cannot be read changes the size alone.

use std::{
    fs::File,
    io::{self, Write},
    os::fd::AsRawFd,
    ptr,
};

/// Writes a message. What its header counts beyond `message` is given as unreadable memory.
pub(super) fn write(mut device: &File, message: &[u8]) -> io::Result<()> {
    let whole = message.first_chunk().map_or(0, |len| u32::from_ne_bytes(*len) as usize);
    if whole <= message.len() {
        return device.write(message).map(drop);
    }
    let parts = [
        libc::iovec { iov_base: message.as_ptr().cast_mut().cast(), iov_len: message.len() },
        libc::iovec { iov_base: ptr::null_mut(), iov_len: whole - message.len() },
    ];
    // SAFETY: writev only reads, and reports a bad address as EFAULT. `parts` and `message` outlive the call.
    #[allow(unsafe_code)]
    let written = unsafe { libc::writev(device.as_raw_fd(), parts.as_ptr(), 2) };
    match nix::errno::Errno::result(written) {
        Ok(_) | Err(nix::errno::Errno::EFAULT) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

//! A mount that cannot go on: every request gets ESTALE until the unmount, so that nothing hangs (PROTOCOL 41).

use super::abi::{self, REQUEST_BYTES, op};
use super::buffers::Pinned;
use super::decode::Header;
use super::init::{InitRecord, Negotiated, resend};
use super::reply::KernelLink;
use super::slots::{Recovery, Slots};
use fusefs_mount_host::sys;
use std::io::{self, Read};
use std::os::fd::{AsFd, OwnedFd};

/// Serves on the calling thread until the unmount. `init` may be a record that this version cannot read: then an INIT
/// gets EPROTO. Requests that an earlier process left get a reply too.
pub fn poison(fd: OwnedFd, init: &InitRecord, recovery: Recovery) -> io::Result<()> {
    let link = KernelLink::new(fd);
    let negotiated = init.open().ok();
    // A kernel without RESEND refuses. It is asked in either mode: a record that cannot be read does not tell the mode.
    let _ = link.write(&resend());
    if let Recovery::Slots(file) = recovery {
        for mut held in Slots::open(file)?.occupied()? {
            refuse(&link, held.message(), negotiated.as_ref());
            held.release();
        }
    }
    let mut buffer = Pinned::new(REQUEST_BYTES)?;
    loop {
        match (&link.device).read(buffer.ready()?) {
            Ok(0) => return Ok(()),
            Ok(n) => refuse(&link, buffer.bytes().get(..n).unwrap_or_default(), negotiated.as_ref()),
            Err(e) => match e.raw_os_error() {
                Some(libc::EINTR | libc::ENOENT) => {}
                // Another process that holds this device has made it non-blocking.
                Some(libc::EAGAIN) => sys::wait_readable(link.device.as_fd()),
                Some(libc::ENODEV | libc::ECONNABORTED) => return Ok(()),
                _ => return Err(e),
            },
        }
    }
}

pub(super) fn refuse(link: &KernelLink, message: &[u8], negotiated: Option<&Negotiated>) {
    let Ok(header) = Header::parse(message) else { return };
    match (header.opcode, negotiated) {
        _ if header.unanswered() => {}
        (op::INIT, Some(negotiated)) => _ = link.write(&negotiated.reply(header.raw_unique)),
        (op::INIT, None) => link.error(header.raw_unique, libc::EPROTO),
        // The last close of a file cannot fail: no application sees the reply.
        (op::RELEASE | op::RELEASEDIR, _) => {
            _ = link.write(abi::Out::default().finish(0, header.raw_unique, 0));
        }
        _ => link.error(header.raw_unique, libc::ESTALE),
    }
}

#[cfg(test)]
mod tests {
    use super::super::init::handshake;
    use super::*;
    use bytes::Bytes;
    use nix::fcntl::{FcntlArg, OFlag, fcntl};
    use nix::sys::socket::{Shutdown, shutdown};
    use nix::time::{ClockId, clock_gettime};
    use std::os::fd::AsRawFd;

    /// How long the kernel sends nothing.
    const SILENT_MS: u16 = 300;

    /// CPU time of this thread.
    fn cpu_ms() -> i64 {
        let used = clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID).unwrap();
        used.tv_sec() * 1000 + used.tv_nsec() / 1_000_000
    }

    #[test]
    fn a_device_that_another_process_made_non_blocking_is_waited_for() {
        let mut getattr = [0; abi::IN_HEADER];
        getattr[..4].copy_from_slice(&(abi::IN_HEADER as u32).to_ne_bytes());
        getattr[4..8].copy_from_slice(&op::GETATTR.to_ne_bytes());
        let both: [fn(OwnedFd); 2] = [
            |device| poison(device, &InitRecord(Bytes::new()), Recovery::Resend).unwrap(),
            |device| drop(handshake(device.as_fd(), |_| Ok(())).unwrap_err()), // GETATTR is no INIT
        ];
        for serve in both {
            let (kernel, device) = sys::pair().unwrap();
            fcntl(&device, FcntlArg::F_SETFL(OFlag::O_NONBLOCK)).unwrap();
            sys::send(kernel.as_fd(), &[0], &[]).unwrap(); // not even a header
            let serving = std::thread::spawn(move || {
                let before = cpu_ms();
                serve(device);
                cpu_ms() - before
            });
            let _ = nix::poll::poll(&mut [], SILENT_MS);
            sys::send(kernel.as_fd(), &getattr, &[]).unwrap();
            shutdown(kernel.as_raw_fd(), Shutdown::Write).unwrap();
            let used = serving.join().unwrap();
            assert!(used < i64::from(SILENT_MS) / 2, "{used} ms of CPU time while nothing came");
        }
    }
}

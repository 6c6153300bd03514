//! INIT: what is asked of the kernel, and the record of it that a later client process resumes from.

use super::abi::{self, IO_PAGES, Out, UNIQUE_RESEND, init, notify};
use super::buffers::Pinned;
use super::decode::{Header, InitIn, KernelMessage, Layout, Op};
use super::slots::Slots;
use bytes::{BufMut, Bytes, BytesMut};
use fusefs_mount_host::{point::IO_BYTES, slot_file::SlotFile, sys};
use nix::poll::PollFlags;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::time::Duration;

/// Background requests (read-ahead, asynchronous direct I/O) in flight.
const BACKGROUND: u16 = 128;
/// Time stamps are exact to this many nanoseconds.
const TIME_GRANULARITY: u32 = 1;
/// Backing files of passthrough may not be stacked themselves.
const STACK_DEPTH: u32 = 1;

/// Format of [`InitRecord`].
const RECORD_VERSION: u8 = 2;
/// The same format without HANDLE_KILLPRIV_V2: on kernels before 5.11, and in fuse pods of release b7cace5d.
const RECORD_VERSION_KERNEL_CLEARS: u8 = 1;
/// Version, layout bits, length of the reply.
const RECORD_HEAD: usize = 4;
/// Offset of `flags` in `fuse_init_out`.
const REPLY_FLAGS_AT: usize = 12;
/// Offset of `flags2`, which has the upper 32 flags.
const REPLY_FLAGS2_AT: usize = 32;
const LAYOUT_SETXATTR_EXT: u8 = 1;
const LAYOUT_POSIX_ACL: u8 = 2;
const LAYOUT_RESEND: u8 = 4;

/// Wanted where the kernel has it; a flag is here only if everything that it changes is handled (PROTOCOL 43).
///
/// Never: WRITEBACK_CACHE (the kernel would own size and mtime), ATOMIC_O_TRUNC (open would become a mutation),
/// SECURITY_CTX (contexts are not stored).
const WANTED: u64 = init::ASYNC_READ
    | init::EXPORT_SUPPORT
    | init::BIG_WRITES
    | init::DONT_MASK
    | init::AUTO_INVAL_DATA
    | init::DO_READDIRPLUS
    | init::READDIRPLUS_AUTO
    | init::ASYNC_DIO
    | init::PARALLEL_DIROPS
    | init::POSIX_ACL
    | init::MAX_PAGES
    | init::CACHE_SYMLINKS
    | init::SETXATTR_EXT
    | init::INIT_EXT
    | init::CREATE_SUPP_GROUP
    | init::DIRECT_IO_ALLOW_MMAP
    | init::PASSTHROUGH
    | init::HAS_RESEND
    | init::ALLOW_IDMAP;

/// Asked for when locks go to the cluster.
const LOCKS: u64 = init::POSIX_LOCKS | init::FLOCK_LOCKS;

/// What a mount asks for beyond what every mount does.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct InitOptions {
    /// The kernel sends flock(2) and fcntl(2) locks to the client. Holds for the life of the connection.
    pub locks: bool,
    /// The kernel names the caller of each request, as squashed users need it. Then the mount takes no idmapped mounts:
    /// with them the kernel names only callers that make files.
    pub callers: bool,
}

/// The negotiated INIT, opaque to the keeper: version, layout bits and the reply as the kernel got it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InitRecord(pub Bytes);

impl InitRecord {
    fn new(version: u8, layout: u8, reply: &[u8]) -> InitRecord {
        let mut bytes = BytesMut::with_capacity(RECORD_HEAD + reply.len());
        bytes.put_slice(&[version, layout]);
        bytes.put_u16_le(reply.len() as u16); // 64
        bytes.put_slice(reply);
        InitRecord(bytes.freeze())
    }

    /// Decodes it. An error when another version of this program wrote it in another format: then the mount cannot be
    /// resumed.
    pub fn open(&self) -> io::Result<Negotiated> {
        let damaged = || io::Error::new(io::ErrorKind::InvalidData, "the INIT record is damaged or of a newer version");
        let (head, reply) = self.0.split_at_checked(RECORD_HEAD).ok_or_else(damaged)?;
        let len = usize::from(u16::from_le_bytes([head[2], head[3]]));
        if ![RECORD_VERSION_KERNEL_CLEARS, RECORD_VERSION].contains(&head[0]) || reply.len() != len {
            return Err(damaged());
        }
        let has = |bit: u8| head[1] & bit != 0;
        Ok(Negotiated {
            layout: Layout { setxattr_ext: has(LAYOUT_SETXATTR_EXT) },
            posix_acl: has(LAYOUT_POSIX_ACL),
            resend: has(LAYOUT_RESEND),
            clears_privileges: head[0] == RECORD_VERSION,
            reply: self.0.slice(RECORD_HEAD..),
        })
    }
}

/// What [`InitRecord`] says.
#[derive(Clone, Debug)]
pub struct Negotiated {
    /// Layouts of requests.
    pub layout: Layout,
    /// The kernel checks permissions by access control lists, for which it asks. It gives none to new inodes.
    pub posix_acl: bool,
    /// The kernel can send requests again.
    pub resend: bool,
    /// The kernel leaves it to the client to clear set-id bits and capabilities.
    pub clears_privileges: bool,
    reply: Bytes,
}

impl Negotiated {
    /// Whether the kernel keeps file locks by itself, so that no client learns of them.
    pub(crate) fn has_local_locks(&self) -> bool {
        let flags = self.reply.get(REPLY_FLAGS_AT..).and_then(<[u8]>::first_chunk);
        flags.is_some_and(|flags| u64::from(u32::from_ne_bytes(*flags)) & LOCKS == 0)
    }

    /// Whether a direct handle can be mapped shared (Linux 6.6).
    pub(crate) fn maps_direct_handles(&self) -> bool {
        let flags = self.reply.get(REPLY_FLAGS2_AT..).and_then(<[u8]>::first_chunk);
        flags.is_some_and(|flags| (u64::from(u32::from_ne_bytes(*flags)) << 32) & init::DIRECT_IO_ALLOW_MMAP != 0)
    }

    /// The whole reply to an INIT that is read (again).
    pub fn reply(&self, raw_unique: u64) -> Vec<u8> {
        let mut out = Out::default();
        out.put(&self.reply);
        out.finish(0, raw_unique, 0).to_vec()
    }
}

/// Reply to an INIT.
enum InitReply {
    /// Settled.
    Record(InitRecord),
    /// The kernel speaks a newer major version and asks again in ours.
    AskAgain,
    /// This kernel is too old or of another kind.
    Refused,
}

fn negotiate(asked: &InitIn, options: InitOptions) -> InitReply {
    if asked.major > abi::MAJOR {
        return InitReply::AskAgain;
    }
    if asked.major < abi::MAJOR || asked.minor < abi::MINOR_MIN {
        return InitReply::Refused;
    }
    let without = if options.callers { init::ALLOW_IDMAP } else { 0 };
    let syncfs = if asked.minor >= abi::MINOR_SYNCFS { init::HAS_SYNCFS } else { 0 };
    let wanted = WANTED & !without | syncfs | init::HANDLE_KILLPRIV_V2 | if options.locks { LOCKS } else { 0 };
    let flags = wanted & asked.flags;
    // The kernel asked when it mounted. Since then the mounting process has raised the read-ahead, and the kernel takes
    // the smaller one of that and of this reply: so the reply never lowers it below one request.
    let read_ahead = asked.max_readahead.max(IO_BYTES);
    let mut out = Out::default();
    out.u32(abi::MAJOR).u32(abi::MINOR).u32(read_ahead).u32(flags as u32);
    out.u16(BACKGROUND).u16(BACKGROUND * 3 / 4).u32(IO_BYTES).u32(TIME_GRANULARITY).u16(IO_PAGES).u16(0);
    let depth = if flags & init::PASSTHROUGH != 0 { STACK_DEPTH } else { 0 };
    out.u32((flags >> 32) as u32).u32(depth).zeros(6 * 4);
    let bit = |flag: u64, bit: u8| if flags & flag != 0 { bit } else { 0 };
    let layout = bit(init::SETXATTR_EXT, LAYOUT_SETXATTR_EXT)
        | bit(init::POSIX_ACL, LAYOUT_POSIX_ACL)
        | bit(init::HAS_RESEND, LAYOUT_RESEND);
    let version = if flags & init::HANDLE_KILLPRIV_V2 == 0 { RECORD_VERSION_KERNEL_CLEARS } else { RECORD_VERSION };
    InitReply::Record(InitRecord::new(version, layout, out.body()))
}

/// Reads INIT from a fresh device and replies to it. It fails if an earlier process did. `keep` stores the record
/// BEFORE the reply is written, so after a crash the next client either finds INIT pending or knows the reply.
pub fn handshake(fd: BorrowedFd<'_>, keep: impl FnOnce(&InitRecord) -> io::Result<()>) -> io::Result<InitRecord> {
    handshake_with(fd, InitOptions::default(), keep)
}

/// As [`handshake`], with options. EPROTO when the kernel is too old (before Linux 5.4); the mount is then dead.
pub fn handshake_with(
    fd: BorrowedFd<'_>,
    options: InitOptions,
    keep: impl FnOnce(&InitRecord) -> io::Result<()>,
) -> io::Result<InitRecord> {
    let device = File::from(fd.try_clone_to_owned()?);
    // The kernel sends INIT again if an earlier process read it and died. Kernels without RESEND refuse this message,
    // and such an INIT is lost.
    let _ = (&device).write(&resend());
    private(&device, options, keep)
}

/// An earlier process has read INIT, and no record of its reply is left.
fn lost() -> io::Error {
    io::Error::other("INIT was answered by a process that is gone, and nobody knows how")
}

/// The kernel queues INIT with the mount, and once more after [`resend`]. If there is nothing to read, an earlier
/// process has read INIT, and a read would wait for ever.
fn expected(device: &File) -> io::Result<()> {
    sys::readiness(device.as_fd(), PollFlags::POLLIN, 0).map(drop).ok_or_else(lost)
}

/// As [`handshake_with`]; where the kernel cannot send INIT again (or with `always`), it is read into a slot, so that
/// the next process finds it if this one dies before the reply is written.
pub fn handshake_in_slots(
    fd: BorrowedFd<'_>,
    options: InitOptions,
    file: SlotFile,
    always: bool,
    keep: impl FnOnce(&InitRecord) -> io::Result<()>,
) -> io::Result<InitRecord> {
    let device = File::from(fd.try_clone_to_owned()?);
    if !always && (&device).write(&resend()).is_ok() {
        return private(&device, options, keep);
    }
    let (slots, mut keep) = (Slots::open(file)?, Some(keep));
    for mut held in slots.occupied()? {
        let record = reply(&device, held.message(), options, &mut keep)?;
        held.release();
        if let Some(record) = record {
            return Ok(record);
        }
    }
    expected(&device)?;
    loop {
        // Every slot is free: nothing but INIT was ever read.
        let mut held = slots.take(Duration::ZERO)?.ok_or_else(|| io::Error::other("no free slot for INIT"))?;
        let read = (&device).read(held.buffer());
        if read.is_err() {
            held.release();
        }
        if retried(&device, read)?.is_none() {
            continue;
        }
        let record = reply(&device, held.message(), options, &mut keep)?;
        held.release();
        if let Some(record) = record {
            return Ok(record);
        }
    }
}

fn private(
    mut device: &File,
    options: InitOptions,
    keep: impl FnOnce(&InitRecord) -> io::Result<()>,
) -> io::Result<InitRecord> {
    let (mut buffer, mut keep) = (Pinned::new(abi::REQUEST_BYTES)?, Some(keep));
    expected(device)?;
    loop {
        let read = device.read(buffer.ready()?);
        let Some(n) = retried(device, read)? else { continue };
        let message = buffer.bytes().get(..n).unwrap_or_default();
        if let Some(record) = reply(device, message, options, &mut keep)? {
            return Ok(record);
        }
    }
}

/// None = to be read again.
fn retried(device: &File, read: io::Result<usize>) -> io::Result<Option<usize>> {
    match read {
        Ok(n) => Ok(Some(n)),
        Err(e) => match e.raw_os_error() {
            Some(libc::EINTR | libc::ENOENT) => Ok(None),
            // Another process that holds this device has made it non-blocking.
            Some(libc::EAGAIN) => {
                sys::wait_readable(device.as_fd());
                Ok(None)
            }
            _ => Err(e),
        },
    }
}

/// Replies to one message. None = INIT is still to come. `keep` is used up by the record.
fn reply(
    mut device: &File,
    message: &[u8],
    options: InitOptions,
    keep: &mut Option<impl FnOnce(&InitRecord) -> io::Result<()>>,
) -> io::Result<Option<InitRecord>> {
    let Ok(header) = Header::parse(message) else { return Ok(None) };
    let Ok(KernelMessage { op: Op::Init(asked), .. }) = KernelMessage::parse(message, Layout::default()) else {
        // The kernel sends nothing before INIT, so an earlier process has read that.
        let _ = device.write(Out::default().finish(-libc::EIO, header.raw_unique, 0));
        return Err(lost());
    };
    match negotiate(&asked, options) {
        InitReply::Record(record) => {
            keep.take().map_or(Ok(()), |keep| keep(&record))?;
            device.write_all(&record.open()?.reply(header.raw_unique))?;
            Ok(Some(record))
        }
        InitReply::AskAgain => {
            let mut out = Out::default();
            out.u32(abi::MAJOR).u32(abi::MINOR).zeros(56);
            device.write_all(out.finish(0, header.raw_unique, 0))?;
            Ok(None)
        }
        InitReply::Refused => {
            let _ = device.write(Out::default().finish(-libc::EPROTO, header.raw_unique, 0));
            Err(io::Error::from_raw_os_error(libc::EPROTO))
        }
    }
}

/// The message that asks the kernel to send again what earlier processes read and did not reply to.
pub(super) fn resend() -> [u8; abi::OUT_HEADER] {
    let mut message = [0; abi::OUT_HEADER];
    message.copy_from_slice(Out::default().finish(notify::RESEND, 0, 0));
    message
}

const _: () = assert!(UNIQUE_RESEND == 1 << 63);

#[cfg(test)]
mod tests {
    use super::*;

    fn ask(flags: u64) -> InitIn {
        InitIn { major: 7, minor: 45, max_readahead: 128 << 10, flags }
    }

    /// Checks: PROTOCOL 43.
    #[test]
    fn only_what_the_kernel_has_is_taken_and_the_reply_has_its_size() {
        let InitReply::Record(record) = negotiate(&ask(u64::MAX), InitOptions::default()) else { panic!() };
        let open = record.open().unwrap();
        assert!(open.layout.setxattr_ext && open.posix_acl && open.resend);
        assert_eq!(open.reply(9).len(), 80);
        assert_eq!(open.reply[8..12], IO_BYTES.to_ne_bytes(), "the read-ahead that was raised since the kernel asked");
        let flags = u32::from_ne_bytes(open.reply[12..16].try_into().unwrap());
        assert_eq!(u64::from(flags) & LOCKS, 0);
        for never in [1u64 << 3, 1 << 16, 1 << 31] {
            assert_eq!(u64::from(flags) & never, 0);
        }
        let InitReply::Record(plain) = negotiate(&ask(init::BIG_WRITES), InitOptions { locks: true, callers: false })
        else {
            panic!()
        };
        let open = plain.open().unwrap();
        assert!(!open.layout.setxattr_ext && !open.resend);
        assert_eq!(open.reply[12..16], (init::BIG_WRITES as u32).to_ne_bytes());
        let InitReply::Record(locks) = negotiate(&ask(u64::MAX), InitOptions { locks: true, callers: false }) else {
            panic!()
        };
        let flags = u32::from_ne_bytes(locks.open().unwrap().reply[12..16].try_into().unwrap());
        assert_eq!(u64::from(flags) & LOCKS, LOCKS);
    }

    #[test]
    fn the_kernel_names_all_callers_where_they_count() {
        let idmap = |callers| {
            let options = InitOptions { locks: true, callers };
            let InitReply::Record(record) = negotiate(&ask(u64::MAX), options) else { panic!() };
            let high = u32::from_ne_bytes(record.open().unwrap().reply[32..36].try_into().unwrap());
            u64::from(high) << 32 & init::ALLOW_IDMAP != 0
        };
        assert!(idmap(false) && !idmap(true));
    }

    #[test]
    fn syncfs_is_requested_where_the_kernel_offers_it() {
        let requested = |minor, flags| {
            let reply = negotiate(&InitIn { minor, ..ask(flags) }, InitOptions::default());
            let InitReply::Record(record) = reply else { panic!() };
            let high = u32::from_ne_bytes(record.open().unwrap().reply[32..36].try_into().unwrap());
            u64::from(high) << 32 & init::HAS_SYNCFS != 0
        };
        assert!(requested(47, u64::MAX));
        assert!(!requested(47, !init::HAS_SYNCFS), "an unprivileged mount");
        assert!(!requested(46, u64::MAX), "the bit is not defined in this version");
    }

    /// Checks: PROTOCOL 43.
    #[test]
    fn the_record_tells_whether_direct_handles_can_be_mapped() {
        for (offered, maps) in [(u64::MAX, true), (!init::DIRECT_IO_ALLOW_MMAP, false)] {
            let InitReply::Record(record) = negotiate(&ask(offered), InitOptions::default()) else { panic!() };
            assert_eq!(record.open().unwrap().maps_direct_handles(), maps);
        }
    }

    #[test]
    fn the_record_tells_whether_the_client_clears_privileges() {
        let negotiated = |offered| {
            let InitReply::Record(record) = negotiate(&ask(offered), InitOptions::default()) else { panic!() };
            let open = record.open().unwrap();
            let flags = u32::from_ne_bytes(open.reply[12..16].try_into().unwrap());
            (record.0[0], open.clears_privileges, flags & 1 << 28 != 0)
        };
        assert_eq!(negotiated(u64::MAX), (2, true, true));
        assert_eq!(negotiated(!(1 << 28)), (1, false, false), "before Linux 5.11");
    }

    #[test]
    fn other_versions_are_told_apart() {
        let with = |major, minor| negotiate(&InitIn { major, minor, ..ask(0) }, InitOptions::default());
        assert!(matches!(with(8, 0), InitReply::AskAgain));
        assert!(matches!(with(6, 99), InitReply::Refused));
        assert!(matches!(with(7, 30), InitReply::Refused));
        assert!(matches!(with(7, 99), InitReply::Record(_)));
    }

    #[test]
    fn a_damaged_record_is_refused() {
        let InitReply::Record(record) = negotiate(&ask(u64::MAX), InitOptions::default()) else { panic!() };
        for len in 0..record.0.len() {
            assert!(InitRecord(record.0.slice(..len)).open().is_err());
        }
        let mut newer = record.0.to_vec();
        newer[0] = RECORD_VERSION + 1;
        assert!(InitRecord(newer.into()).open().is_err());
    }
}

//! Recognizes file servers among the callers.
//!
//! They confirm a change of names to their own clients without an `fsync`, and FUSE does not get the NFS server's
//! request to commit it. Their changes must therefore not stay pending under a delegation.

use parking_lot::Mutex;

/// How the names of their threads begin: Linux's NFS server, Samba, and the S3 gateway of the manual.
const THREAD_NAMES: [&str; 3] = ["nfsd", "smbd", "versitygw"];

/// The last caller and its verdict. A burst mostly comes from one thread, and must not pay for /proc each time.
#[derive(Default)]
pub(super) struct Gateways(Mutex<(u32, bool)>);

impl Gateways {
    /// Whether a thread belongs to a file server. Those of other PID namespaces are 0, and cannot be recognized.
    pub(super) fn has(&self, thread: u32) -> bool {
        let (last, verdict) = *self.0.lock();
        if thread == 0 || thread == last {
            return thread != 0 && verdict;
        }
        let name = std::fs::read(format!("/proc/{thread}/comm")).unwrap_or_default();
        let verdict = THREAD_NAMES.iter().any(|known| name.starts_with(known.as_bytes()));
        *self.0.lock() = (thread, verdict);
        verdict
    }
}

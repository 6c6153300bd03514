//! Mounting, and serving the mount from this process.

use super::adapter::Adapter;
use crate::vfs::Vfs;
#[cfg(target_os = "linux")]
use fusefs_mount_host::point::{Attached, attach, mount_directly, raise_read_ahead};
use fusefs_mount_host::point::{MountError, MountFlags, MountSettings, SUBTYPE, Unmounter, explain, prepare};
use fuser::{Config, Filesystem, MountOption, Session, SessionACL};
use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;
use std::time::Duration;

/// Mounts `vfs` and serves it from this process; requests that have to wait run in `runtime`. Returns when the kernel
/// has the mount. On Linux through [`super::kernel`], elsewhere (and with `MountSettings::fuser`) through fuser.
pub fn mount(settings: &MountSettings, vfs: Arc<Vfs>, runtime: tokio::runtime::Handle) -> Result<Mounted, MountError> {
    #[cfg(target_os = "linux")]
    if !settings.fuser {
        return mount_kernel(settings, vfs, runtime);
    }
    if settings.inode32 {
        // fuser has one number for the kernel and for applications.
        let refusal = std::io::Error::new(std::io::ErrorKind::Unsupported, "the option inode32 is only for Linux");
        return Err(MountError::Other(settings.mountpoint.clone(), refusal));
    }
    let adapter = Adapter::new(vfs, runtime, settings.io_timeout);
    mount_filesystem(settings, adapter)
}

/// As [`mount`], through our own transport.
#[cfg(target_os = "linux")]
fn mount_kernel(
    settings: &MountSettings,
    vfs: Arc<Vfs>,
    runtime: tokio::runtime::Handle,
) -> Result<Mounted, MountError> {
    let Attached { point, device, .. } = attach(settings, false)?;
    let serving = serve_here(settings, device, vfs, runtime).map_err(|e| {
        let _ = Unmounter::new(&point).detach(); // the first error is reported
        explain(&point, e)
    })?;
    let replies = LiveEndpoint::begin(&serving, &point);
    mounted(point, move || {
        let ended = serving.wait();
        drop(replies);
        ended
    })
}

/// What other commands ask this process about its mount. The directory with the socket has no other sockets, because
/// the mount has no other processes.
#[cfg(target_os = "linux")]
struct LiveEndpoint {
    replies: Option<super::kernel::LiveServer>,
    directory: PathBuf,
}

#[cfg(target_os = "linux")]
impl LiveEndpoint {
    /// None: the mount works without them, too.
    fn begin(serving: &super::kernel::Serving, point: &Path) -> Option<LiveEndpoint> {
        let begun = fusefs_mount_host::dirs::claim_alone(point).and_then(|directory| {
            let replies = Some(serving.listen(serving.counter(0), &directory)?);
            Ok(LiveEndpoint { replies, directory })
        });
        begun.inspect_err(|error| tracing::debug!(%error, "`fusefs top` and `fusefs trace` cannot ask this mount")).ok()
    }
}

#[cfg(target_os = "linux")]
impl Drop for LiveEndpoint {
    fn drop(&mut self) {
        drop(self.replies.take());
        let _ = std::fs::remove_dir(&self.directory); // the next mount at this place would do it
    }
}

#[cfg(target_os = "linux")]
fn serve_here(
    settings: &MountSettings,
    device: std::os::fd::OwnedFd,
    vfs: Arc<Vfs>,
    runtime: tokio::runtime::Handle,
) -> std::io::Result<super::kernel::Serving> {
    use super::kernel::{InitOptions, Recovery, ServeSettings, handshake_with, serve};
    use fusefs_types::users::Squash;
    let options = InitOptions { locks: !settings.local_locks, callers: settings.users.squash != Squash::Off };
    let init = handshake_with(std::os::fd::AsFd::as_fd(&device), options, |_| Ok(()))?;
    // No other client process follows this one, so how requests would survive it does not matter.
    let mut serving = ServeSettings::new(Recovery::Resend);
    (serving.readers, serving.io_timeout) = (settings.readers, settings.io_timeout);
    serving.locks = Some(vfs.clone());
    let serving = serve(device, init, false, vfs.clone(), runtime, serving)?;
    vfs.set_kernel_caches(Arc::new(serving.notifier()));
    Ok(serving)
}

/// The mount with a thread that waits for its end.
fn mounted(point: PathBuf, run: impl FnOnce() -> std::io::Result<()> + Send + 'static) -> Result<Mounted, MountError> {
    let (done_tx, done) = mpsc::channel();
    let thread = std::thread::Builder::new()
        .name("fuse-session".into())
        .spawn(move || {
            let result = run();
            let _ = done_tx.send(()); // fails only when the `Mounted` is gone
            result
        })
        .map_err(|e| MountError::Other(point.clone(), e))?;
    Ok(Mounted { point, thread: Some(thread), done })
}

/// Mounts any fuser file system the same way.
pub fn mount_filesystem(settings: &MountSettings, fs: impl Filesystem) -> Result<Mounted, MountError> {
    let point = prepare(&settings.mountpoint)?;
    let session = connect(settings, &point, fs).map_err(|e| explain(&point, e))?;
    #[cfg(target_os = "linux")]
    raise_read_ahead(&point);
    mounted(point, move || session.run())
}

/// Mounts and replies to INIT. For root this process calls mount(2) itself, because fuser's direct mount cannot name a
/// subtype; ordinary users mount through fusermount3.
#[cfg(target_os = "linux")]
fn connect<F: Filesystem>(settings: &MountSettings, point: &Path, fs: F) -> std::io::Result<Session<F>> {
    let config = config(settings);
    if !nix::unistd::geteuid().is_root() {
        return Session::new(fs, point, &config);
    }
    let device = mount_directly(settings, point)?;
    let acl = config.acl;
    Session::from_fd(fs, device, acl, config).inspect_err(|_| {
        let _ = Unmounter::new(point).detach(); // the handshake's error is reported
    })
}

#[cfg(not(target_os = "linux"))]
fn connect<F: Filesystem>(settings: &MountSettings, point: &Path, fs: F) -> std::io::Result<Session<F>> {
    Session::new(fs, point, &config(settings))
}

fn config(settings: &MountSettings) -> Config {
    let mut config = Config::default();
    config.mount_options = vec![
        MountOption::FSName(settings.source.clone()),
        MountOption::DefaultPermissions,
        if settings.read_only { MountOption::RO } else { MountOption::RW },
    ];
    config.mount_options.extend(options(settings.flags));
    let root = nix::unistd::geteuid().is_root();
    config.acl = if settings.allow_other.unwrap_or(root) { SessionACL::All } else { SessionACL::Owner };
    if cfg!(target_os = "linux") {
        config.mount_options.push(MountOption::Subtype(SUBTYPE.into()));
        config.n_threads = Some(settings.readers.max(1));
        config.clone_fd = settings.clone_fd;
    }
    config
}

/// Restrictions for fuser.
fn options(flags: MountFlags) -> impl Iterator<Item = MountOption> {
    let all = [
        (flags.nosuid, MountOption::NoSuid),
        (flags.nodev, MountOption::NoDev),
        (flags.noexec, MountOption::NoExec),
        (flags.noatime, MountOption::NoAtime),
        (flags.sync, MountOption::Sync),
    ];
    all.into_iter().filter(|(set, _)| *set).map(|(_, option)| option)
}

/// A mount of this process. Dropping it unmounts.
pub struct Mounted {
    point: PathBuf,
    thread: Option<JoinHandle<std::io::Result<()>>>,
    done: mpsc::Receiver<()>,
}

impl Mounted {
    /// Where.
    pub fn mountpoint(&self) -> &Path {
        &self.point
    }

    /// A handle with which another thread (a signal handler's) unmounts.
    pub fn unmounter(&self) -> Unmounter {
        Unmounter::new(&self.point)
    }

    /// Waits until the file system has been unmounted, by this process or another one.
    pub fn wait(mut self) -> std::io::Result<()> {
        self.join()
    }

    /// As [`Mounted::wait`], at most `limit`; false when it is still mounted.
    pub fn wait_timeout(&self, limit: Duration) -> bool {
        !matches!(self.done.recv_timeout(limit), Err(mpsc::RecvTimeoutError::Timeout))
    }

    /// Unmounts and waits for the last request. A busy mount (open files, a working directory in it) is an error, and
    /// it stays mounted.
    pub fn unmount(&mut self) -> std::io::Result<()> {
        self.unmounter().unmount()?;
        self.join()
    }

    fn join(&mut self) -> std::io::Result<()> {
        let Some(thread) = self.thread.take() else { return Ok(()) };
        thread.join().unwrap_or_else(|_| Err(std::io::Error::other("the FUSE session's thread panicked")))
    }
}

impl Drop for Mounted {
    fn drop(&mut self) {
        // If the session has ended, another process has unmounted it, and what is mounted at the path now is not ours.
        if self.thread.as_ref().is_some_and(|t| !t.is_finished()) {
            if let Err(error) = self.unmounter().unmount() {
                tracing::warn!(%error, point = %self.point.display(), "unmount failed, detaching");
                let _ = self.unmounter().detach(); // nothing more can be done
            }
            let _ = self.join();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_restriction_reaches_fuser() {
        let all = MountFlags { nosuid: true, nodev: true, noexec: true, noatime: true, sync: true };
        assert_eq!((options(all).count(), options(MountFlags::default()).count()), (5, 0));
    }
}

//! A local NFS 3 server, which the system's NFS client mounts (`docs/design/nfs.md`). It needs nothing but
//! the kernel, so it is how a Mac mounts.
//!
//! | file | job |
//! |---|---|
//! | `listener`, `connection`, `rpc` | its address; which connection is served; the framing of calls and replies |
//! | `server` | who may call, and which procedure runs |
//! | `attrs`, `names`, `dirs`, `files`, `context` | the procedures, and what they share |
//! | `sidecars` | the `._` files of a Mac |
//! | `unmounted` | the server for a client in user space |
//! | `replays`, `record` | exactly-once mutations; what a restarted server needs |
//! | `convert` | handles, attributes and errors on the wire |

mod attrs;
mod connection;
mod context;
mod convert;
mod dirs;
mod files;
mod listener;
mod names;
mod record;
mod replays;
mod rpc;
mod server;
mod sidecars;
mod unmounted;

pub use unmounted::UnmountedNfs;

use crate::{
    Vfs,
    alone::{MountStart, connect},
    session::{Attach, ClientError, ClientSettings},
    vfs::KernelCaches,
};
use convert::Handles;
use fusefs_data_path::Deadline;
use fusefs_meta_client::{Components, MetaClient};
use fusefs_mount_host::point::{
    MountError,
    nfs::{self, NfsAddress},
    prepare,
};
use fusefs_types::{
    FsError, Ino, SessionId, Token,
    ids::{Incarnation, MountId},
};
use listener::NfsListener;
use record::{MountIdentity, NfsRecord};
use replays::Replays;
use server::NfsServer;
use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};
use tokio_util::task::AbortOnDropHandle;

/// Between two looks for an unmount and for idle files. The NFS client announces neither.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// A mount that this process serves.
pub(crate) struct NfsMount {
    pub meta: Arc<MetaClient>,
    pub vfs: Arc<Vfs>,
    pub point: PathBuf,
    pub export: String,
    server: Arc<NfsServer>,
    _accepting: AbortOnDropHandle<()>,
    /// The arguments of its start.
    origin: Arc<(ClientSettings, Components, PathBuf)>,
}

/// The NFS client cannot be told to drop its caches.
struct NoCaches;

#[async_trait::async_trait]
impl KernelCaches for NoCaches {
    async fn inval_inode(&self, _: Ino) {}
    async fn inval_attr(&self, _: Ino) {}
}

impl NfsMount {
    /// Mounts, or resumes the mount that a killed server with this state directory has left. Without `may_mount` it
    /// only resumes, wherever that mount is by now.
    pub(crate) async fn start(
        settings: &ClientSettings,
        components: Components,
        state: &Path,
        may_mount: bool,
    ) -> Result<NfsMount, ClientError> {
        NfsMount::start_from(Arc::new((settings.clone(), components, state.to_owned())), may_mount).await
    }

    async fn start_from(
        origin: Arc<(ClientSettings, Components, PathBuf)>,
        may_mount: bool,
    ) -> Result<NfsMount, ClientError> {
        let (mut settings, components, state) = (origin.0.clone(), origin.1.clone(), &origin.2);
        settings.mount.delegations = false; // they need a journal
        let given = settings.mount.mountpoint.clone();
        let failed = |e: io::Error| ClientError::from(MountError::Other(given.clone(), e));
        let record = lock_record(state).await.map_err(failed)?;
        let refused = |text: &str| Err(failed(io::Error::other(text)));
        let (point, earlier) = match (nfs::find(&given).map_err(failed)?, record.read()) {
            (Some((point, export)), Some(earlier)) if earlier.0.export() == export => (point, Some(earlier)),
            // It was detached or moved.
            (_, Some(own)) if !may_mount && nfs::is_in_use(&own.0.export()).map_err(failed)? => {
                (given.clone(), Some(own))
            }
            (Some(_), _) => return refused("it is mounted from another state directory; give that, or unmount it"),
            (None, Some((other, _))) if nfs::is_in_use(&other.export()).map_err(failed)? => {
                return refused("a mount elsewhere waits for a server with this state directory; resume or unmount it");
            }
            (None, _) if !may_mount => return refused("it is unmounted"),
            (None, _) => (prepare(&given)?, None),
        };
        let (mut identity, calls) =
            earlier.clone().unwrap_or_else(|| (MountIdentity::new(&settings.volume, &*components.rng), Vec::new()));
        let export = identity.export();
        if !record::is_export_of(&export, &settings.volume) {
            return refused("another volume or directory is mounted there; give its name as before, or unmount it");
        }
        let options = record::option_bits(&settings.mount);
        if ![0, options].contains(&std::mem::replace(&mut identity.options, options)) {
            return refused("the mount there differs in --read-only or --mac-names; give its options, or unmount it");
        }
        let (listener, address) = NfsListener::bind(state, &export, settings.mount.nfs_tcp).await.map_err(failed)?;
        if earlier.is_some() && may_mount {
            nfs::check_address(&point, &address).map_err(failed)?;
        }
        let (meta, vfs) = open_session(&settings, &components, &record, &mut identity, &failed).await?;
        vfs.set_kernel_caches(Arc::new(NoCaches));
        let calls = if identity.incarnation > 1 { calls } else { Vec::new() };
        let replays = Replays::new(vfs.clone(), record, identity.incarnation, calls);
        let handles = Handles { secret: identity.secret, users: settings.mount.users };
        let offered = earlier.is_none().then(|| export.clone());
        let (verifier, mac_names) = (components.rng.next_u64(), settings.mount.mac_names);
        let server = Arc::new(NfsServer::new(vfs.clone(), handles, replays, offered, verifier, mac_names));
        *server.renewable.lock() = Some(meta.clone());
        let _accepting = AbortOnDropHandle::new(tokio::spawn(connection::accept(listener, server.clone())));
        let mount = NfsMount { meta, vfs, point, export, server, _accepting, origin };
        if earlier.is_none()
            && let Err(e) = mount.attach(&settings, address).await
        {
            let _ = mount.meta.close(0).await; // else the masters end the session in time
            return Err(e);
        }
        Ok(mount)
    }

    async fn attach(&self, settings: &ClientSettings, address: NfsAddress) -> Result<(), ClientError> {
        let (mount, point, export) = (settings.mount.clone(), self.point.clone(), self.export.clone());
        let cached = settings.validity;
        let mounting = move || nfs::mount(&mount, &point, (&address, &export), cached);
        let mounted = tokio::task::spawn_blocking(mounting).await;
        mounted.unwrap_or_else(|e| Err(e.into())).map_err(|e| MountError::Other(self.point.clone(), e).into())
    }

    /// Serves until the unmount, and starts anew when the session has ended for its silence. Returns the last server;
    /// None: the unmount came between two.
    pub(crate) async fn run(mut self) -> Option<NfsMount> {
        loop {
            let may_return = tokio::select! {
                biased;
                () = self.wait() => return Some(self),
                verdict = crate::expiry::verdict(&self.origin.0, &self.origin.1, &self.meta) => verdict,
            };
            if !may_return {
                *self.server.renewable.lock() = None;
                self.wait().await;
                return Some(self);
            }
            tracing::warn!("the session was ended while this mount was silent; it continues with a new one");
            let (origin, export) = (self.origin.clone(), self.export.clone());
            drop(self);
            self = loop {
                match NfsMount::start_from(origin.clone(), false).await {
                    Ok(next) => break next,
                    Err(_) if matches!(nfs::is_in_use(&export), Ok(false)) => return None,
                    Err(error) => tracing::warn!(%error, "no new session yet; applications wait"),
                }
                tokio::time::sleep_until(tokio::time::Instant::now() + LOOK_EVERY).await;
            };
        }
    }

    /// Serves until the volume is unmounted and the NFS client has hung up.
    async fn wait(&self) {
        let mut every = tokio::time::interval(LOOK_EVERY);
        every.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            every.tick().await;
            self.server.close_idle_files().await;
            let export = self.export.clone();
            if !self.server.is_connected()
                && let Ok(Ok(false)) = tokio::task::spawn_blocking(move || nfs::is_in_use(&export)).await
            {
                return;
            }
        }
    }
}

/// Whether this volume is mounted through NFS as `mount` asks, and its server with this state directory runs.
#[cfg(target_os = "linux")]
pub fn is_nfs_served(volume: &str, mount: &fusefs_mount_host::point::MountSettings, state: &Path) -> bool {
    let Ok(Some((point, export))) = nfs::find(&mount.mountpoint) else { return false };
    record::is_export_of(&export, volume)
        && nfs::has_flags(mount, &point)
        && NfsRecord::lock(state).is_err_and(|e| e.kind() == io::ErrorKind::WouldBlock)
}

/// The server of a mount that was just unmounted holds the record until it has noticed.
async fn lock_record(state: &Path) -> io::Result<NfsRecord> {
    let (mut every, deadline) = (tokio::time::interval(LOOK_EVERY / 10), Deadline::after(5 * LOOK_EVERY));
    loop {
        every.tick().await;
        match NfsRecord::lock(state) {
            Err(e) if e.kind() == io::ErrorKind::WouldBlock && !deadline.is_over() => {}
            locked => return locked,
        }
    }
}

/// Takes over the session of `identity`, which has the replies to calls that may come again. Opens a new one if that
/// has ended. `identity` and the record name the result.
async fn open_session(
    settings: &ClientSettings,
    components: &Components,
    record: &NfsRecord,
    identity: &mut MountIdentity,
    failed: &(impl Fn(io::Error) -> ClientError + Sync),
) -> Result<(Arc<MetaClient>, Arc<Vfs>), ClientError> {
    let attach = |identity: &MountIdentity| {
        let token = Token { attach: settings.attach, incarnation: Incarnation(identity.incarnation) };
        Attach { mount: identity.mount, session: identity.session, token }
    };
    let was_mounted = identity.session != SessionId(0);
    let start = if was_mounted { MountStart::Resumed(identity.root) } else { MountStart::Fresh };
    if was_mounted {
        identity.incarnation += 1;
        record.write_identity(identity).map_err(failed)?;
        match connect(settings, components, attach(identity), start).await {
            Err(ClientError::Master(refusal)) if matches!(refusal.error, FsError::Stale | FsError::NotFound) => {}
            resumed => return resumed,
        }
        (identity.mount, identity.session, identity.incarnation) =
            (MountId(components.rng.next_u128()), SessionId(0), 1);
    }
    let (meta, vfs) = connect(settings, components, attach(identity), start).await?;
    let volume = (meta.grant().cluster, meta.grant().volume.id);
    let recorded = if was_mounted && volume != identity.volume {
        Err(io::Error::other("another volume is mounted there, and waits for its server; unmount it first"))
    } else {
        (identity.session, identity.volume) = (meta.grant().session, volume);
        identity.root = Some(vfs.settings().root).filter(|root| *root != meta.grant().root);
        record.forget_calls().and_then(|()| record.write_identity(identity))
    };
    if let Err(e) = recorded {
        let _ = meta.close(0).await; // else the masters end the session in time
        return Err(failed(e));
    }
    Ok((meta, vfs))
}

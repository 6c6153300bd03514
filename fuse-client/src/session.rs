//! What a client process begins with: its session, and the file system over it.

use crate::{
    Meta, Vfs, VfsSettings,
    delegations::{DelegationParts, Delegations},
    store_keys::open_store,
    subdirectory::{self, NoDirectory},
    vfs::{AtimePolicy, VfsParts, handle::OpenTable},
};
use fusefs_data_path::{
    CacheOwner, Deadline, ObjectStore, Replay, StoreError, WriteBehindRecords,
    journal::{JournalError, JournalSettings},
};
use fusefs_meta_client::{Components, MetaClient, MetaSettings};
use fusefs_mount_host::point::{MountError, MountSettings};
use fusefs_types::{
    Clock, Ino, SessionId, Token,
    auth::CredentialSource,
    cluster::{MasterRefusal, SessionRequest, StoreKind, StoreRecord},
    ids::{Incarnation, MountId},
};
use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

/// A small cache of inodes also limits the cache under read leases, to so many bytes for each.
const LEASED_PER_INODE: u64 = 256;

/// What a mount is made from.
#[derive(Clone, Debug)]
pub struct ClientSettings {
    /// Masters, `host:port` each.
    pub masters: Vec<String>,
    /// Cluster token or mount token; empty without one.
    pub credential: CredentialSource,
    /// Volume name, or `VOLUME/DIR`.
    pub volume: String,
    /// Attach generation that an orchestrator gave this node; 0 = none.
    pub attach: u64,
    /// Host and process, for display to users.
    pub name: String,
    /// Where and how to mount.
    pub mount: MountSettings,
    /// Validity of cached attributes and names.
    pub validity: Duration,
    /// Inodes and names cached at most.
    pub cache_inodes: usize,
    /// Bytes of memory for delegations.
    pub delegation_bytes: u64,
    /// Data path.
    pub data: fusefs_data_path::DataSettings,
    /// How long the end of the mount waits for dirty data.
    pub flush_timeout: Duration,
}

/// Why a mount did not come to be.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// The masters refused, or none responded.
    #[error("{}", .0.message)]
    Master(MasterRefusal),
    /// The volume's object store cannot be used by this build or machine.
    #[error("object store of the volume: {0}")]
    Store(#[from] StoreError),
    /// The directory of `VOLUME/DIR`.
    #[error(transparent)]
    Directory(#[from] NoDirectory),
    /// The mount itself.
    #[error(transparent)]
    Mount(#[from] MountError),
    /// What an earlier mount left could not all be written now; the rest is still in its journal. May be tried again.
    #[error("{0} bytes of an earlier mount could not be written, and stay in its journal: {1}")]
    Unwritten(u64, String),
    /// The journal cannot be read back.
    #[error(transparent)]
    Journal(#[from] JournalError),
    /// An earlier mount of the volume left data in this directory, which cannot be written now. May be tried again.
    #[error("an earlier mount left data in {0}: {1}")]
    Left(PathBuf, Box<ClientError>),
}

/// Which session a client process opens or takes over.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Attach {
    /// Kernel connection.
    pub mount: MountId,
    /// Session of the previous process, 0 = a new one.
    pub session: SessionId,
    /// Attach generation, and incarnation of this process.
    pub token: Token,
}

impl Attach {
    /// A new session of a new mount.
    pub(crate) fn first(settings: &ClientSettings, components: &Components) -> Attach {
        let token = Token { attach: settings.attach, incarnation: Incarnation(1) };
        Attach { mount: MountId(components.rng.next_u128()), session: SessionId(0), token }
    }
}

/// Session and vfs of a whole volume without a kernel mount: a new session. Needs a tokio runtime.
pub async fn connect(
    settings: &ClientSettings,
    components: Components,
) -> Result<(Arc<MetaClient>, Arc<Vfs>), ClientError> {
    let attach = Attach::first(settings, &components);
    connect_as(settings, components, attach).await
}

/// As [`connect`], for the session that `attach` names.
pub async fn connect_as(
    settings: &ClientSettings,
    components: Components,
    attach: Attach,
) -> Result<(Arc<MetaClient>, Arc<Vfs>), ClientError> {
    let clock = components.clock.clone();
    let meta = open_session(settings, components, attach).await?;
    match file_system(settings, &meta, clock, attach, Kept::default()) {
        Ok(vfs) => Ok((meta, vfs)),
        Err(e) => {
            if attach.session.0 == 0 {
                let _ = meta.close(0).await; // else the masters keep the session for a day
            }
            Err(e)
        }
    }
}

/// Opens a session or takes one over.
pub async fn open_session(
    settings: &ClientSettings,
    components: Components,
    attach: Attach,
) -> Result<Arc<MetaClient>, ClientError> {
    let (meta_settings, request) = session_request(settings, attach);
    MetaClient::connect(meta_settings, components, request).await.map_err(ClientError::Master)
}

pub(crate) fn session_request(settings: &ClientSettings, attach: Attach) -> (MetaSettings, SessionRequest) {
    let mut meta_settings = MetaSettings::showing(settings.masters.clone(), settings.credential.clone());
    meta_settings.io_timeout = settings.mount.io_timeout;
    let request = SessionRequest {
        volume: subdirectory::split(&settings.volume).0.to_owned(),
        mount: attach.mount,
        session: attach.session,
        token: attach.token,
        client: settings.name.clone(),
        read_only: settings.mount.read_only,
    };
    (meta_settings, request)
}

/// How long masters may take to reply to a client that could take its session over without them.
#[cfg(target_os = "linux")]
const MASTERS_TIMEOUT: Duration = Duration::from_secs(3);

/// Takes a session over. If no master responds soon, it uses what the previous client kept of the session
/// ([`MetaClient::keepsake`]).
#[cfg(target_os = "linux")]
pub(crate) async fn take_session_over(
    settings: &ClientSettings,
    components: Components,
    attach: Attach,
    keepsake: &[u8],
) -> Result<Arc<MetaClient>, ClientError> {
    let (meta_settings, request) = session_request(settings, attach);
    let quick = MetaSettings { master_timeout: MASTERS_TIMEOUT, ..meta_settings.clone() };
    match MetaClient::connect(quick, components.clone(), request.clone()).await {
        Err(refusal) if refusal.error.is_retryable() => {
            tracing::warn!("no master answers; this client takes the session over as its predecessor left it");
            let taken = MetaClient::take_over(meta_settings, components, request, keepsake);
            taken.ok_or(ClientError::Master(refusal))
        }
        // A session outlives the token that opened it, and so a kill stays a pause.
        Err(refusal) if refusal.error == fusefs_types::FsError::Unauthenticated => {
            tracing::warn!("{}; this client continues with the secret of its session", refusal.message);
            let taken = MetaClient::take_over_at(meta_settings, components, request, keepsake, 0);
            taken.ok_or(ClientError::Master(refusal))
        }
        other => other.map_err(ClientError::Master),
    }
}

/// What a mount keeps outside of its client process.
#[derive(Default)]
pub(crate) struct Kept {
    /// Table of open handles.
    pub handles: OpenTable,
    /// Journal; its lock is held and its incarnation begun. None = writes are acknowledged from memory.
    pub journal: Option<JournalSettings>,
    /// The mounted directory. None = the volume's root.
    pub root: Option<Ino>,
}

/// Refuses a directory as object store in which this user cannot write: every write would fail when the client uploads
/// it, long after the mount.
fn check_directory(store: &StoreRecord) -> Result<(), StoreError> {
    use nix::{errno::Errno, unistd::AccessFlags};
    let place = Path::new(&store.endpoint);
    if store.kind != StoreKind::Dir
        || nix::unistd::access(place, AccessFlags::W_OK | AccessFlags::X_OK) != Err(Errno::EACCES)
    {
        return Ok(());
    }
    Err(StoreError::Config(format!(
        "{} is the store {}, and user {} cannot write there. Volumes that several users mount need an S3 store; \
         --read-only works where the directory can be read",
        place.display(),
        store.name,
        nix::unistd::geteuid()
    )))
}

/// What a session's grant says about the file system.
fn granted(
    settings: &ClientSettings,
    meta: &Arc<MetaClient>,
    clock: &Arc<dyn Clock>,
    attach: Attach,
) -> Result<(VfsSettings, Arc<dyn ObjectStore>, fusefs_data_path::DataSettings), ClientError> {
    let grant = meta.grant();
    if !settings.mount.read_only {
        check_directory(&grant.store)?;
    }
    let store = open_store(meta, clock)?;
    let mut vfs_settings = VfsSettings::new(attach.mount, grant.root);
    vfs_settings.attr_validity = settings.validity;
    (vfs_settings.inodes, vfs_settings.dentries) = (settings.cache_inodes, settings.cache_inodes);
    vfs_settings.read_only = settings.mount.read_only;
    vfs_settings.atime = match (settings.mount.flags.noatime, settings.mount.strictatime) {
        (true, _) => AtimePolicy::Never,
        (false, true) => AtimePolicy::Strict,
        (false, false) => AtimePolicy::Relative,
    };
    vfs_settings.exact_names = settings.mount.exact_names;
    vfs_settings.nodiratime = settings.mount.nodiratime;
    vfs_settings.inode32 = settings.mount.inode32;
    vfs_settings.users = settings.mount.users;
    vfs_settings.sync = settings.mount.flags.sync;
    vfs_settings.quick_close = settings.mount.quick_close;
    vfs_settings.soft = settings.mount.io_timeout;
    vfs_settings.resumed = attach.token.incarnation.0 > 1;
    let mut data = settings.data.clone();
    data.problems = Some(meta.problems().clone());
    data.sources = Some(crate::store_keys::sources(meta));
    data.conditional_put = grant.store.probe.iter().any(|c| c.name.starts_with("conditional") && c.ok);
    if let Some(disk) = &mut data.disk {
        disk.owner = CacheOwner { cluster: grant.cluster, volume: grant.volume.id, store: grant.store.id };
        disk.key = fusefs_data_path::coding::data_key(&grant.store, &grant.credentials)?;
    }
    Ok((vfs_settings, store, data))
}

/// Whether a mount may ask for directories that it changes alone. It needs a journal besides.
fn may_be_delegate(mount: &MountSettings) -> bool {
    mount.delegations && !mount.read_only && !mount.flags.sync && !mount.fuser
}

/// Metadata of a mount: the client's own, unless this mount uses write-behind, or an earlier client process did.
fn metadata(
    settings: &ClientSettings,
    meta: &Arc<MetaClient>,
    clock: &Arc<dyn Clock>,
    (journal, handles): (Option<&mut Replay>, &OpenTable),
) -> Arc<dyn Meta> {
    let asks = may_be_delegate(&settings.mount);
    let records = journal.map(WriteBehindRecords::of).filter(|records| asks || records.left() > 0);
    let grant = meta.grant();
    // A restarted client whose journal has failed still has to return the directories of the client before it.
    let may_inherit = asks && grant.token.incarnation.0 > 1;
    if records.is_none() && !may_inherit {
        return meta.clone();
    }
    Arc::new(Delegations::new(DelegationParts {
        meta: meta.clone(),
        records,
        clock: clock.clone(),
        session: grant.session,
        token: grant.token,
        volume: grant.volume.id,
        hash_key: grant.volume.hash_key,
        open: handles.open_files(0).unwrap_or_default(),
        asks,
        memory: settings.delegation_bytes,
        problems: Some(meta.problems().clone()),
    }))
}

/// What the file system of a session is made of, without delegations. Reads the journal.
fn vfs_parts(
    settings: &ClientSettings,
    meta: &Arc<MetaClient>,
    clock: Arc<dyn Clock>,
    attach: Attach,
    kept: Kept,
) -> Result<VfsParts, ClientError> {
    let (mut vfs_settings, store, data) = granted(settings, meta, &clock, attach)?;
    vfs_settings.root = kept.root.unwrap_or(vfs_settings.root);
    let (session, incarnation) = (meta.grant().session, meta.grant().token.incarnation);
    let journal = kept.journal.map(|journal| Replay::read(journal, session)).transpose()?;
    let (open, clock, meta) = (kept.handles, meta.clock().clone(), meta.clone());
    Ok(VfsParts { settings: vfs_settings, meta, store, data, clock, session, incarnation, open, journal })
}

/// The file system of a session. Must be called inside a tokio runtime.
pub(crate) fn file_system(
    settings: &ClientSettings,
    meta: &Arc<MetaClient>,
    clock: Arc<dyn Clock>,
    attach: Attach,
    kept: Kept,
) -> Result<Arc<Vfs>, ClientError> {
    let leased = settings.mount.read_lease_bytes.min((settings.cache_inodes as u64).saturating_mul(LEASED_PER_INODE));
    if leased > 0 {
        meta.use_read_leases(leased);
    }
    let mut parts = vfs_parts(settings, meta, clock, attach, kept)?;
    parts.meta = metadata(settings, meta, &parts.clock, (parts.journal.as_mut(), &parts.open));
    let vfs = Arc::new(Vfs::new(parts));
    vfs.fetch_root();
    Ok(vfs)
}

/// What an earlier mount has left in its journal and the volume does not take any more. It stays there.
#[cfg(target_os = "linux")]
pub(crate) struct Unfit {
    /// Files with bytes that others have changed since.
    pub files: usize,
    /// There are changes of names that the mount had acknowledged locally.
    pub names: bool,
}

/// Opens only the data path, over the journal of an earlier mount; see [`Vfs::after_reboot`]. Also returns the bytes
/// of write-behind commits that were sent anew.
#[cfg(target_os = "linux")]
pub(crate) async fn after_reboot(
    settings: &ClientSettings,
    meta: &Arc<MetaClient>,
    clock: Arc<dyn Clock>,
    attach: Attach,
    journal: JournalSettings,
) -> Result<(Arc<fusefs_data_path::DataPath>, Unfit, u64), ClientError> {
    let kept = Kept { journal: Some(journal), ..Kept::default() };
    let mut parts = vfs_parts(settings, meta, clock, attach, kept)?;
    let mut left = match parts.journal.as_mut().filter(|_| attach.session.0 == 0) {
        Some(journal) => crate::delegations::write_leftovers(&**meta, journal).await,
        None => {
            parts.meta = metadata(settings, meta, &parts.clock, (parts.journal.as_mut(), &parts.open));
            let settled = parts.meta.settle(None, crate::meta::Settle::Sync);
            let has_names = !names_written(settings, settled).await?; // files first, then their bytes
            crate::delegations::Leftovers { has_names, ..Default::default() }
        }
    };
    let screened = Deadline::after(settings.flush_timeout).wait(Vfs::after_reboot(parts)).await;
    let (data, changed) = screened.ok_or_else(no_reply)?;
    left.changed.retain(|ino| !changed.contains(ino));
    Ok((data, Unfit { files: changed.len() + left.changed.len(), names: left.has_names }, left.bytes))
}

#[cfg(target_os = "linux")]
fn no_reply() -> ClientError {
    ClientError::Unwritten(1, "a metanode does not reply".into())
}

/// Waits until the volume has the changes of names that an earlier mount has acknowledged locally. Returns false if it
/// does not take some of them any more.
#[cfg(target_os = "linux")]
pub(crate) async fn names_written(
    settings: &ClientSettings,
    settled: impl Future<Output = fusefs_types::FsResult<()>>,
) -> Result<bool, ClientError> {
    let settled = Deadline::after(settings.flush_timeout).wait(settled).await;
    settled.map(|written| written.is_ok()).ok_or_else(no_reply)
}

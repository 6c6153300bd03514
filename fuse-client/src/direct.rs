//! A volume that a single process mounts and serves, without keeper, supervisor and journal: session, data path, vfs
//! and kernel mount put together, and taken apart in the right order.

#[cfg(any(target_os = "linux", feature = "macfuse"))]
use crate::fuse::Mounted;
use crate::{
    Vfs,
    nfs::NfsMount,
    session::{ClientError, ClientSettings},
};
use fusefs_meta_client::{Components, MetaClient};
use fusefs_mount_host::point::Unmounter;
use fusefs_types::FsError;
use std::{path::Path, sync::Arc, time::Duration};

/// How a mount ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DirectEnd {
    /// Bytes that could not be committed within the flush timeout: they are lost.
    pub unflushed: u64,
}

/// How the kernel's requests arrive.
enum DirectTransport {
    #[cfg(any(target_os = "linux", feature = "macfuse"))]
    Fuse(Mounted),
    Nfs(NfsMount),
}

/// A mounted volume.
pub struct DirectClient {
    meta: Arc<MetaClient>,
    vfs: Arc<Vfs>,
    transport: DirectTransport,
    flush_timeout: Duration,
}

impl DirectClient {
    /// Mounts through an NFS server in this process, or resumes the mount of a killed one with this state directory.
    pub async fn mount_nfs(
        settings: &ClientSettings,
        components: Components,
        state: &Path,
    ) -> Result<DirectClient, ClientError> {
        DirectClient::start_nfs(settings, components, state, true).await
    }

    /// The same. Without `may_mount` it only resumes, also a mount that was detached or moved.
    pub async fn start_nfs(
        settings: &ClientSettings,
        components: Components,
        state: &Path,
        may_mount: bool,
    ) -> Result<DirectClient, ClientError> {
        let mount = NfsMount::start(settings, components, state, may_mount).await?;
        let (meta, vfs) = (mount.meta.clone(), mount.vfs.clone());
        Ok(DirectClient { meta, vfs, transport: DirectTransport::Nfs(mount), flush_timeout: settings.flush_timeout })
    }

    /// Opens a session and mounts through FUSE. Must be called inside a multi-threaded tokio runtime.
    #[cfg(any(target_os = "linux", feature = "macfuse"))]
    pub async fn mount(settings: &ClientSettings, components: Components) -> Result<DirectClient, ClientError> {
        use crate::{
            alone::{MountStart, connect},
            fuse::mount,
            session::Attach,
        };
        use fusefs_mount_host::point::MountError;
        let (meta, vfs) =
            connect(settings, &components, Attach::first(settings, &components), MountStart::Fresh).await?;
        let runtime = tokio::runtime::Handle::current();
        let (mount_settings, fs) = (settings.mount.clone(), vfs.clone());
        let mounting = tokio::task::spawn_blocking(move || mount(&mount_settings, fs, runtime)).await;
        let result = mounting
            .unwrap_or_else(|e| Err(MountError::Other(settings.mount.mountpoint.clone(), std::io::Error::other(e))));
        match result {
            Ok(mounted) => Ok(DirectClient {
                meta,
                vfs,
                transport: DirectTransport::Fuse(mounted),
                flush_timeout: settings.flush_timeout,
            }),
            Err(e) => {
                // Nothing was written yet: the session must not linger until its time is up.
                let _ = meta.close(0).await;
                Err(e.into())
            }
        }
    }

    /// The session.
    pub fn meta(&self) -> &Arc<MetaClient> {
        &self.meta
    }
    /// The file system.
    pub fn vfs(&self) -> &Arc<Vfs> {
        &self.vfs
    }
    /// Where it is mounted.
    pub fn mountpoint(&self) -> Option<&Path> {
        Some(match &self.transport {
            #[cfg(any(target_os = "linux", feature = "macfuse"))]
            DirectTransport::Fuse(mounted) => mounted.mountpoint(),
            DirectTransport::Nfs(mount) => &mount.point,
        })
    }
    /// Whether the system's NFS client has mounted it.
    pub fn is_nfs(&self) -> bool {
        matches!(self.transport, DirectTransport::Nfs(_))
    }
    /// The export of such a mount.
    pub fn nfs_export(&self) -> Option<&str> {
        match &self.transport {
            #[cfg(any(target_os = "linux", feature = "macfuse"))]
            DirectTransport::Fuse(_) => None,
            DirectTransport::Nfs(mount) => Some(&mount.export),
        }
    }
    /// A handle that unmounts from elsewhere.
    pub fn unmounter(&self) -> Option<Unmounter> {
        self.mountpoint().map(Unmounter::new)
    }
    /// Waits for the unmount, then flushes what is dirty and closes the session.
    pub async fn run(mut self) -> DirectEnd {
        match self.transport {
            #[cfg(any(target_os = "linux", feature = "macfuse"))]
            DirectTransport::Fuse(mounted) => {
                let waited = tokio::task::spawn_blocking(move || mounted.wait()).await;
                if let Ok(Err(error)) = waited {
                    tracing::warn!(%error, "the FUSE session ended with an error");
                }
            }
            DirectTransport::Nfs(mount) => {
                drop((self.meta, self.vfs)); // an ended session must not keep its caches
                let Some(last) = mount.run().await else { return DirectEnd { unflushed: 0 } };
                (self.meta, self.vfs) = (last.meta, last.vfs);
            }
        }
        let end = self.vfs.shutdown(self.flush_timeout).await;
        if let Err(refusal) = self.meta.close(end.leftovers).await
            && refusal.error != FsError::Stale
        {
            tracing::warn!(
                reason = %refusal.message,
                "closing the session failed; the cluster ends it when its time is up"
            );
        }
        DirectEnd { unflushed: end.unflushed }
    }
}

//! Session and file system of a mount that a single process serves, through FUSE or NFS.

use crate::{
    Vfs,
    session::{Attach, ClientError, ClientSettings, Kept, file_system, open_session},
    subdirectory,
};
use fusefs_meta_client::{Components, MetaClient};
use fusefs_types::Ino;
use std::sync::Arc;

/// Whether the kernel has the mount already.
#[derive(Clone, Copy)]
pub(crate) enum MountStart {
    Fresh,
    /// With the subdirectory that it has, if any.
    Resumed(Option<Ino>),
}

/// A fresh mount first writes what earlier mounts have left: their delegations would hold up the lookup of its root.
pub(crate) async fn connect(
    settings: &ClientSettings,
    components: &Components,
    attach: Attach,
    start: MountStart,
) -> Result<(Arc<MetaClient>, Arc<Vfs>), ClientError> {
    let meta = open_session(settings, components.clone(), attach).await?;
    let made = async {
        let root = match start {
            MountStart::Resumed(root) => root,
            MountStart::Fresh => {
                #[cfg(target_os = "linux")]
                {
                    use crate::client::left::{mark, write_left};
                    write_left(None, mark(meta.grant()), settings, components).await?;
                }
                subdirectory::resolve(&meta, &settings.volume).await?
            }
        };
        file_system(settings, &meta, components.clock.clone(), attach, Kept { root, ..Kept::default() })
    };
    let made = made.await;
    if made.is_err() && attach.session.0 == 0 {
        let _ = meta.close(0).await; // else the masters keep the session for a day
    }
    Ok((meta, made?))
}

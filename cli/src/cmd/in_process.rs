//! A mount that this process serves alone, without a journal: through NFS, or through FUSE.

use super::{
    end_signals::EndSignals,
    nfs_restart::SupervisedServer,
    serve::shutdown,
    unmounting::{unmount_when_idle, until_ended},
};
use crate::{args::MountOptions, cluster::components, misuse::Misuse};
use anyhow::{Result, ensure};
use fusefs_fuse_client::{ClientSettings, DirectClient, DirectEnd, root};
use fusefs_mount_host::point::{Unmounter, nfs};
use futures::future::Either;
use std::{
    path::{Path, PathBuf},
    pin::pin,
};

/// Refuses options that the NFS client cannot honour.
pub fn check_nfs(o: &MountOptions) -> Result<()> {
    if (o.nfs_tcp || o.mac_names) && !o.uses_nfs() {
        return Err(Misuse::error("--nfs-tcp and --mac-names need --nfs"));
    }
    let all = [(o.allow_other, "--allow-other"), (o.inode32, "--inode32"), (o.exact_names, "--exact-names")];
    match all.into_iter().find(|(is_given, _)| *is_given && o.uses_nfs()) {
        Some((_, flag)) => Err(Misuse::error(format!("{flag} needs FUSE, and this mount uses NFS"))),
        None => Ok(()),
    }
}

/// Mounts. Only NFS needs the state directory.
pub(super) async fn attach(
    settings: &ClientSettings,
    o: &MountOptions,
    state: impl FnOnce() -> Result<PathBuf>,
    server: Option<&SupervisedServer>,
) -> Result<DirectClient> {
    let may_mount = server.is_none_or(SupervisedServer::may_mount);
    let nfs = async { Ok(DirectClient::start_nfs(settings, components(), &state()?, may_mount).await?) };
    #[cfg(any(target_os = "linux", feature = "macfuse"))]
    let client: Result<DirectClient> =
        if o.uses_nfs() { nfs.await } else { Ok(DirectClient::mount(settings, components()).await?) };
    #[cfg(not(any(target_os = "linux", feature = "macfuse")))]
    let client: Result<DirectClient> = nfs.await;
    let client = client?;
    if !o.read_only
        && client.vfs().settings().root == client.meta().grant().root
        && let Some(note) = root::unwritable(client.meta()).await
    {
        eprintln!("{note}");
    }
    Ok(client)
}

/// What asks for the unmount. Call it before the mount is announced, since a signal may follow at once.
pub(super) fn end_of(server: Option<&SupervisedServer>, with_parent: bool) -> Result<impl Future<Output = ()> + use<>> {
    Ok(EndSignals::new()?.or(match server {
        Some(server) => Either::Left(server.serves()),
        None => Either::Right(shutdown(with_parent)),
    }))
}

/// Serves a mount until it is unmounted; `end` asks for that. This process does not go on for copies of a FUSE mount:
/// they end when everything that was written is in the store.
pub async fn serve(client: DirectClient, end: impl Future<Output = ()>) -> Result<()> {
    let (point, unmounter) = (client.mountpoint().unwrap_or(Path::new("/")).to_owned(), client.unmounter());
    let ended = match client.is_nfs() {
        true => serve_nfs(client, &point, end).await,
        false => until_ended(client.run(), &point, unmounter, end).await?,
    };
    ensure!(ended.unflushed == 0, "{} bytes could not be written to the object store and are lost", ended.unflushed);
    Ok(())
}

async fn serve_nfs(client: DirectClient, point: &Path, end: impl Future<Output = ()>) -> DirectEnd {
    let own = client.nfs_export().map(String::from);
    let is_there = || nfs::find(point).is_ok_and(|found| found.map(|(_, export)| export) == own);
    let mut running = pin!(client.run());
    tokio::select! {
        biased;
        ended = &mut running => return ended,
        () = end => {}
    }
    tokio::select! {
        biased;
        ended = &mut running => ended,
        () = unmount_when_idle(Unmounter::new(point), is_there) => running.await,
    }
}

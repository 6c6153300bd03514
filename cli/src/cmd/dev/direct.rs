//! The mount of `fusefs dev` through NFS, or where no keeper can run: a client in this process, without a journal.

use crate::{
    args::DevArgs,
    cluster::credential,
    cmd::{in_process, mount, nfs_restart::SupervisedServer},
};
use anyhow::{Context, Result};
use fusefs_fuse_client::DirectClient;
use fusefs_local_cluster::ClusterDir;
use futures::{FutureExt, future::BoxFuture};
use std::path::{Path, PathBuf};

/// State directory of a volume's NFS mount.
pub fn nfs_state(data_dir: &Path, volume: &str) -> PathBuf {
    data_dir.join(format!("nfs-{volume}"))
}

/// A mount that serves requests, and what asks for its end.
pub struct DevMount(DirectClient, BoxFuture<'static, ()>);

impl DevMount {
    /// Mounts the volume.
    pub(super) async fn start(a: &DevArgs, dir: &ClusterDir, server: Option<&SupervisedServer>) -> Result<DevMount> {
        let credential = credential(Some(&dir.token_file()))?;
        let settings = mount::settings(&a.volume, &a.mountpoint, dir.master_addrs(), credential, &a.options);
        let client = in_process::attach(&settings, &a.options, || Ok(nfs_state(dir.root(), &a.volume)), server)
            .await
            .with_context(|| format!("mounting at {}", a.mountpoint.display()))?;
        Ok(DevMount(client, in_process::end_of(server, false)?.boxed()))
    }

    /// Serves until Ctrl-C or an unmount.
    pub async fn serve(self) -> Result<()> {
        in_process::serve(self.0, self.1).await
    }
}

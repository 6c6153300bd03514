//! The mount of `fusefs dev` where no supervisor can run: a client in this process, without a journal.

use crate::{
    args::DevArgs,
    cluster::{components, credential},
    cmd::{mount, serve::shutdown},
};
use anyhow::{Context, Result};
use fusefs_fuse_client::DirectClient;
use fusefs_local_cluster::ClusterDir;

/// A mount that serves requests.
pub struct DevMount(DirectClient);

impl DevMount {
    /// Mounts the volume.
    pub async fn start(a: &DevArgs, dir: &ClusterDir) -> Result<DevMount> {
        let credential = credential(Some(&dir.token_file()))?;
        let settings = mount::settings(&a.volume, &a.mountpoint, dir.master_addrs(), credential, &a.options);
        let client = DirectClient::mount(&settings, components())
            .await
            .with_context(|| format!("mounting at {}", a.mountpoint.display()))?;
        mount::note_unwritable(&client, a.options.read_only).await;
        Ok(DevMount(client))
    }

    /// Serves until Ctrl-C or an unmount.
    pub async fn serve(self) -> Result<()> {
        mount::serve(self.0, shutdown(false)).await
    }
}

//! The mount of `fusefs dev` where no supervisor can run: a client in this process, without a journal.

use crate::{
    args::DevArgs,
    cluster::credential,
    cmd::{in_process, mount, serve::shutdown},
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
        let client = in_process::attach(&settings, &a.options, || Ok(dir.root().join(format!("nfs-{}", a.volume))))
            .await
            .with_context(|| format!("mounting at {}", a.mountpoint.display()))?;
        Ok(DevMount(client))
    }

    /// Serves until Ctrl-C or an unmount.
    pub async fn serve(self) -> Result<()> {
        in_process::serve(self.0, shutdown(false)).await
    }
}

//! `fusefs backup mount`.

use crate::args::PointArgs;
use anyhow::Result;

#[cfg(any(target_os = "linux", feature = "macfuse"))]
pub(super) async fn run(a: &PointArgs) -> Result<()> {
    use super::{choice::PointWish, pin::PinLease};
    use crate::{
        args::MountOptions,
        cmd::{mount::kernel_settings, serve::shutdown, unmounting::until_ended},
    };
    use tokio::{runtime::Handle, task::spawn_blocking};

    let wish = PointWish::new(a)?;
    let point = wish.find().await?;
    let pin = point.pin().await?;
    let served = async {
        let reader = point.open(wish.path, None).await?;
        anyhow::ensure!(reader.top.kind == fusefs_types::FileKind::Directory, "only a directory can be mounted");
        let settings =
            kernel_settings(&point.name, wish.target, &MountOptions { read_only: true, ..Default::default() });
        let mounted =
            spawn_blocking(move || fusefs_fuse_client::fuse::mount(&settings, reader.vfs, Handle::current())).await??;
        let (at, unmounter) = (mounted.mountpoint().to_owned(), mounted.unmounter());
        let end = crate::cmd::end_signals::EndSignals::new()?.or(shutdown(false));
        eprintln!("{} is mounted read-only at {}; Ctrl-C unmounts", point.name, at.display());
        Ok(until_ended(spawn_blocking(|| mounted.wait()), &at, Some(unmounter), end).await???)
    };
    let served = served.await;
    PinLease::end(pin).await;
    served
}

#[cfg(not(any(target_os = "linux", feature = "macfuse")))]
pub(super) async fn run(_: &PointArgs) -> Result<()> {
    anyhow::bail!("this needs FUSE; `fusefs backup export` writes the same files to a directory")
}

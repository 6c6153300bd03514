//! `fusefs backup mount`.

use crate::args::PointArgs;
use anyhow::Result;

#[cfg(any(target_os = "linux", feature = "macfuse"))]
pub(super) async fn run(a: &PointArgs) -> Result<()> {
    use super::{PointWords, read_settings, source};
    use crate::{
        args::MountOptions,
        cmd::{mount::kernel_settings, serve::shutdown, unmounting::until_ended},
        out::plain,
    };
    use fusefs_admin::backup::PinLease;
    use tokio::{runtime::Handle, task::spawn_blocking};

    let PointWords { url, wish, path, target } = PointWords::parse(a)?;
    let point = wish.find(&source(url, &a.bucket, &a.cluster).await?).await?;
    let pin = point.pin().await?;
    let served = async {
        let reader = point.open(path, read_settings()).await?;
        anyhow::ensure!(reader.top.kind == fusefs_types::FileKind::Directory, "only a directory can be mounted");
        let settings = kernel_settings(&point.name, target, &MountOptions { read_only: true, ..Default::default() });
        let mounted =
            spawn_blocking(move || fusefs_fuse_client::fuse::mount(&settings, reader.vfs, Handle::current())).await??;
        let (at, unmounter) = (mounted.mountpoint().to_owned(), mounted.unmounter());
        let end = crate::cmd::end_signals::EndSignals::new()?.or(shutdown(false));
        eprintln!("{} is mounted read-only at {}; Ctrl-C unmounts", plain(&point.name), at.display());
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

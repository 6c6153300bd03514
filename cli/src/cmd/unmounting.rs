//! How a process that serves a mount ends it.

use anyhow::{Context, Result};
use fusefs_mount_host::point::Unmounter;
use std::{path::Path, time::Duration};

/// Between two attempts to unmount what is in use.
const BUSY_PAUSE: Duration = Duration::from_secs(1);

/// Waits for `running`, which returns when the mount at `point` has ended. Unmounts when `end` returns, and ends the
/// copies that an unmount leaves.
pub(super) async fn until_ended<T>(
    running: impl Future<Output = T>,
    point: &Path,
    unmounter: Option<Unmounter>,
    end: impl Future<Output = ()>,
) -> Result<T> {
    let copies = CopiesWatch::new(point);
    let (mut running, mut end) = (std::pin::pin!(running), std::pin::pin!(end));
    let mut asked = false;
    let ended = tokio::select! {
        biased;
        ended = &mut running => Some(ended),
        () = copies.unmounted() => None,
        () = &mut end => {
            asked = true;
            if let Some(unmounter) = unmounter {
                unmount(unmounter).await?;
            }
            None
        }
    };
    Ok(match ended {
        Some(ended) => ended,
        None => tokio::select! {
            biased;
            ended = &mut running => ended,
            () = copies.end() => running.await,
            () = &mut end, if !asked => {
                copies.cut();
                running.await
            }
        },
    })
}

#[cfg(target_os = "linux")]
use fusefs_mount_host::point::copies::Watch as CopiesWatch;

/// Other systems have no mount namespaces.
#[cfg(not(target_os = "linux"))]
struct CopiesWatch;

#[cfg(not(target_os = "linux"))]
impl CopiesWatch {
    fn new(_: &Path) -> CopiesWatch {
        CopiesWatch
    }
    async fn unmounted(&self) {
        std::future::pending().await
    }
    async fn end(&self) {
        std::future::pending().await
    }
    fn cut(&self) {}
}

/// Regular unmount; while it is busy the mount is detached, and open files keep working until they are closed. Only
/// Linux can do that.
async fn unmount(unmounter: Unmounter) -> Result<()> {
    if !cfg!(target_os = "linux") {
        unmount_when_idle(unmounter, || true).await;
        return Ok(());
    }
    let ended = tokio::task::spawn_blocking(move || {
        unmounter.unmount().or_else(|error| {
            tracing::warn!(%error, "the mount is busy; detaching it");
            unmounter.detach()
        })
    });
    ended.await?.context("detaching the mount")
}

/// Unmounts as soon as no file is open. A forced unmount would lose what the kernel has not sent yet.
/// `is_there`: whether the path still leads to this mount.
pub(super) async fn unmount_when_idle(unmounter: Unmounter, is_there: impl Fn() -> bool) {
    let (mut every, mut is_told) = (tokio::time::interval(BUSY_PAUSE), false);
    loop {
        every.tick().await;
        if !is_there() {
            return;
        }
        let unmounter = unmounter.clone();
        let Ok(Err(error)) = tokio::task::spawn_blocking(move || unmounter.unmount()).await else { return };
        if !std::mem::replace(&mut is_told, true) {
            eprintln!("fusefs: cannot unmount yet ({error}); waiting until all files there are closed");
        }
    }
}

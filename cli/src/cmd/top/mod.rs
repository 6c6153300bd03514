//! `fusefs top`: what goes on now, in a mount or in the cluster. Both show the difference between two looks at counts
//! that exist anyway.

mod cluster;
pub(super) mod loads;
#[cfg(target_os = "linux")]
pub(super) mod mount;
#[cfg(feature = "screen")]
mod screen;

use crate::{args::TopArgs, process::runtime, show::json};
use anyhow::Result;
use serde_json::Value;
use std::time::Duration;
use tokio::{
    runtime::Runtime,
    time::{Instant, sleep_until},
};

/// On a terminal the first rates are those of this time, however slowly the next ones are to come.
const FIRST: Duration = Duration::from_secs(1);

/// What rows are ordered by: those with the most come first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[cfg_attr(not(feature = "screen"), allow(dead_code))] // without keys there is one order
pub(super) enum Order {
    #[default]
    Operations,
    Bytes,
    Cpu,
}

/// Something that changes.
trait View {
    /// Looks at it anew.
    fn look(&mut self) -> Result<()>;
    /// What has happened between the last two samples, as text for users.
    fn text(&self, order: Order) -> String;
    /// The same for scripts.
    fn value(&self) -> Value;
}

/// Executes the command.
pub fn run(a: &TopArgs) -> Result<()> {
    let runtime = runtime()?;
    let Some(point) = &a.mountpoint else {
        return show(a, &runtime, &mut cluster::ClusterView::new(&a.cluster, runtime.handle().clone())?);
    };
    #[cfg(target_os = "linux")]
    {
        show(a, &runtime, &mut mount::MountView::new(point)?)
    }
    #[cfg(not(target_os = "linux"))]
    {
        anyhow::bail!("mounts of this system cannot be asked, and so not the one at {}", point.display())
    }
}

/// On a terminal until the user ends it, elsewhere once. The binary of `scripts/dev` lacks the feature `screen`, and
/// always prints one sample.
fn show(a: &TopArgs, runtime: &Runtime, view: &mut impl View) -> Result<()> {
    let every = Duration::from_secs(a.every);
    let stays = cfg!(feature = "screen") && !a.output.json && std::io::IsTerminal::is_terminal(&std::io::stdout());
    view.look()?; // what was counted before is not shown
    runtime.block_on(async { sleep_until(Instant::now() + if stays { FIRST } else { every }).await });
    view.look()?;
    #[cfg(feature = "screen")]
    if stays {
        return screen::show(view, every);
    }
    if a.output.json {
        return json(&view.value());
    }
    print!("{}", view.text(Order::default()));
    Ok(())
}

/// So many in a second.
fn rate(count: f64, over: Duration) -> f64 {
    let rate = count / over.as_secs_f64().max(0.001);
    (rate * 10.0).round() / 10.0
}

//! `fusefs doctor`: what is wrong with this machine and with its cluster, and what to do.
//!
//! Each file has the checks of one subject, and [`finding`] how they look. Checks run side by side and end in time,
//! whatever they look at hangs.

mod clock;
mod cluster;
pub(super) mod finding;
#[cfg(target_os = "linux")]
mod here;
#[cfg(target_os = "linux")]
mod journals;
#[cfg(target_os = "linux")]
mod machine;
#[cfg(target_os = "linux")]
mod mounts;
#[cfg(all(target_os = "linux", feature = "csi"))]
mod node;
mod port;
mod servers;

use crate::{args::DoctorArgs, process::runtime, show::json};
use anyhow::Result;
use finding::Finding;
use futures::{StreamExt, stream};
use std::time::Duration;
use tokio::time::timeout;

/// How long a server, a mount or a journal may take to respond: longer than a usual election.
const CHECK_MAX: Duration = Duration::from_secs(4);
/// How long all checks of a subject may take. Subjects are looked at side by side, so this is the command's limit, too.
const ALL_MAX: Duration = Duration::from_secs(15);
/// This many servers, mounts or journals are queried at the same time. Twice as many are done within [`ALL_MAX`], even
/// if none of them responds.
const ASKED_AT_ONCE: usize = 64;

/// Executes the command. An error: a check has failed.
pub fn run(a: &DoctorArgs) -> Result<()> {
    let runtime = runtime()?;
    let findings = runtime.block_on(examine(a));
    // A look at a disk or a name service that hangs may still be under way. Dropping the runtime would wait for it.
    runtime.shutdown_background();
    if a.output.json {
        json(&finding::value(&findings))?;
    } else {
        print!("{}", finding::text(&findings));
    }
    finding::end(&findings)
}

#[cfg(target_os = "linux")]
async fn examine(a: &DoctorArgs) -> Vec<Finding> {
    let (here, cluster) = tokio::join!(here::checks(a), within("cluster", cluster::checks(&a.cluster)));
    [here, cluster].concat()
}

/// Mounts of other systems have no processes that could be asked.
#[cfg(not(target_os = "linux"))]
async fn examine(a: &DoctorArgs) -> Vec<Finding> {
    within("cluster", cluster::checks(&a.cluster)).await
}

/// The checks of a subject, or that they did not end.
async fn within(subject: &'static str, checks: impl Future<Output = Vec<Finding>>) -> Vec<Finding> {
    let late = |_| {
        let text = format!("the checks did not end within {} s", ALL_MAX.as_secs());
        vec![Finding::fail(subject, "", text, "a disk or the name service may hang; see the kernel's log: dmesg")]
    };
    timeout(ALL_MAX, checks).await.unwrap_or_else(late)
}

/// Asks for each of some things, and keeps their order.
async fn each<T, F: Future>(all: impl IntoIterator<Item = T>, ask: impl Fn(T) -> F) -> Vec<F::Output> {
    stream::iter(all).map(ask).buffered(ASKED_AT_ONCE).collect().await
}

/// Says how many things of a kind were left out.
fn more(check: &'static str, all: usize, shown: usize) -> Option<Finding> {
    let text = format!("{} more were left out", all.saturating_sub(shown));
    (all > shown).then(|| Finding::warn(check, "", text, "fix the first ones, then run this command again"))
}

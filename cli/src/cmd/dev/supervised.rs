//! The mount of `fusefs dev` on Linux: that of `fusefs mount --background`, with its journal in the data directory. Its
//! processes are outside this command's process group, and wait for the cluster when the command is killed.

use super::{arguments, earlier, messages::MountMessages};
use crate::{
    args::{Cli, DevArgs},
    cmd::{end_signals::EndSignals, unmounting},
    process::common_args,
};
use anyhow::{Context, Result, bail, ensure};
use clap::Parser;
use fusefs_local_cluster::ClusterDir;
use fusefs_mount_host::{
    dirs::{
        self,
        places::{self, Occupant},
    },
    point::{self, Unmounter},
};
use std::{
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};

/// Between two looks at the mount. No event reports its end: each of its processes may be replaced.
const LOOK: Duration = Duration::from_millis(200);

/// A mount that serves requests.
pub struct DevMount {
    point: PathBuf,
    state: PathBuf,
    signals: EndSignals,
    messages: MountMessages,
}

impl DevMount {
    /// Resumes the mount that the same command has left, or makes one.
    pub async fn start(a: &DevArgs, dir: &ClusterDir) -> Result<DevMount> {
        // From here on a signal must not end this process before the mount.
        let signals = EndSignals::new()?;
        let what = || format!("mounting at {}", a.mountpoint.display());
        let state = arguments::state_dir(dir.root(), &a.volume);
        if earlier::resume(a, dir).await? {
            eprintln!("resuming the mount at {}", a.mountpoint.display());
        } else {
            places::mark_private(&state).with_context(|| format!("making {}", state.display()))?;
            launch(a, dir, &point::prepare(&a.mountpoint).with_context(what)?).await?;
        }
        let point = earlier::mounted_at(&a.mountpoint).context("it was unmounted at once").with_context(what)?;
        Ok(DevMount { point, signals, messages: MountMessages::from_end(state.join("mount.log")), state })
    }

    /// Returns after Ctrl-C or an unmount, when the mount's processes have written everything and are gone.
    pub async fn serve(self) -> Result<()> {
        let DevMount { point, state, mut signals, messages } = self;
        let end = signals.next();
        unmounting::until_ended(watch(&point, &state, messages), &point, Some(Unmounter::new(&point)), end).await?;
        ensure!(
            places::owner(&state).is_none(),
            "the mount ended before it had written everything; the same command writes the rest from the journal in {}",
            state.display()
        );
        Ok(())
    }
}

/// Runs `fusefs mount --background`, and passes its messages on. Its last one is the error.
async fn launch(a: &DevArgs, dir: &ClusterDir, point: &Path) -> Result<()> {
    let own = Cli::try_parse().context("reading the command line")?;
    let mut command = tokio::process::Command::new(std::env::current_exe()?);
    command.arg("mount").args(common_args(&own.log, own.log_json)).args(arguments::command(a, dir, point)?);
    command.env_remove("FUSEFS_INSECURE").stdin(Stdio::null()).process_group(0);
    let out = command.output().await.context("starting the mount")?;
    let said = String::from_utf8_lossy(&out.stderr);
    let mut lines: Vec<&str> = said.lines().collect();
    let why = if out.status.success() { None } else { Some(lines.pop()) };
    lines.iter().for_each(|line| eprintln!("{line}"));
    match why {
        None => Ok(()),
        Some(Some(why)) => bail!("{}", why.trim_start_matches("fusefs: ")),
        Some(None) => bail!("mounting at {}: the mount process ended ({})", point.display(), out.status),
    }
}

/// Shows the mount's messages until none of its processes is left.
async fn watch(point: &Path, state: &Path, mut messages: MountMessages) {
    let mut every = tokio::time::interval(LOOK);
    every.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        every.tick().await;
        let (point, state) = (point.to_owned(), state.to_owned());
        let ended = tokio::task::spawn_blocking(move || match places::occupant(&state) {
            Ok(occupant) => matches!(occupant, Occupant::None(_)),
            Err(_) => dirs::find(&point).is_empty(), // the data directory may have been removed
        });
        let ended = ended.await.unwrap_or(false);
        messages.show();
        if ended {
            return;
        }
    }
}

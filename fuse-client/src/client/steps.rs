//! Named steps of a client's start, and the way for tests to die at each of them, in builds with [`HOOKS`].
//!
//! `FUSEFS_DIE_AT=STEP` makes the process SIGKILL itself when it reaches that step. `FUSEFS_DIE_FILE=PATH` bounds that
//! and can change while the mount lives: the file holds `COUNT` or `STEP COUNT`; every death takes one off the count,
//! and with 0 (or no such file) no client dies.

use fusefs_types::hooks::{HOOKS, variable};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use std::path::{Path, PathBuf};

/// A step of the start that is done, in the order of PROTOCOL 41.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StartStep {
    /// The process runs.
    Started,
    /// It has the journal's lock: the previous client is dead.
    Locked,
    /// It has everything from the keeper.
    Fds,
    /// The reply to INIT is sent, or its record parsed.
    Init,
    /// The journal's header names the new incarnation.
    Incarnation,
    /// The cluster granted the session.
    Session,
    /// The journal's index is rebuilt.
    Index,
    /// Requests come, and those that the previous client had read come again.
    Resend,
    /// The supervisor knows that this client serves.
    Serving,
}

/// All of them in order.
pub const STEPS: [StartStep; 9] = [
    StartStep::Started,
    StartStep::Locked,
    StartStep::Fds,
    StartStep::Init,
    StartStep::Incarnation,
    StartStep::Session,
    StartStep::Index,
    StartStep::Resend,
    StartStep::Serving,
];

impl StartStep {
    /// Name in `FUSEFS_DIE_AT`.
    pub fn name(self) -> &'static str {
        match self {
            StartStep::Started => "started",
            StartStep::Locked => "locked",
            StartStep::Fds => "fds",
            StartStep::Init => "init",
            StartStep::Incarnation => "incarnation",
            StartStep::Session => "session",
            StartStep::Index => "index",
            StartStep::Resend => "resend",
            StartStep::Serving => "serving",
        }
    }
}

/// Where this process is to die.
#[derive(Clone, Debug, Default)]
pub(crate) struct Steps {
    at: Option<String>,
    file: Option<PathBuf>,
}

impl Steps {
    /// From the environment.
    pub(crate) fn from_env() -> Steps {
        let at = variable("FUSEFS_DIE_AT").and_then(|step| step.into_string().ok());
        Steps { at, file: variable("FUSEFS_DIE_FILE").map(PathBuf::from) }
    }

    /// The process got this far.
    pub(crate) fn reached(&self, step: StartStep) {
        tracing::debug!(step = step.name(), "client start");
        if !HOOKS || (self.at.is_none() && self.file.is_none()) {
            return;
        }
        let dies = match &self.file {
            Some(file) => take_one(file, step, self.at.as_deref()),
            None => self.at.as_deref() == Some(step.name()),
        };
        if dies {
            let _ = kill(Pid::this(), Signal::SIGKILL); // does not return
        }
    }
}

/// Whether the file asks for a death here; takes it off the count.
fn take_one(file: &Path, step: StartStep, default: Option<&str>) -> bool {
    let Ok(text) = std::fs::read_to_string(file) else { return false };
    let mut words = text.split_whitespace().rev();
    let count = words.next().and_then(|w| w.parse::<u64>().ok()).unwrap_or(0);
    let named = words.next();
    if count == 0 || named.or(default) != Some(step.name()) {
        return false;
    }
    let left = count - 1;
    let text = named.map_or_else(|| left.to_string(), |s| format!("{s} {left}"));
    std::fs::write(file, text).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_counts_deaths_down() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("die");
        assert!(!take_one(&file, StartStep::Init, Some("init")));
        std::fs::write(&file, "2").unwrap();
        assert!(!take_one(&file, StartStep::Fds, Some("init")));
        assert!(take_one(&file, StartStep::Init, Some("init")));
        assert!(take_one(&file, StartStep::Init, Some("init")));
        assert!(!take_one(&file, StartStep::Init, Some("init")));
        std::fs::write(&file, "session 1\n").unwrap();
        assert!(!take_one(&file, StartStep::Init, Some("init")));
        assert!(take_one(&file, StartStep::Session, Some("init")));
        assert!(!take_one(&file, StartStep::Session, Some("init")));
    }
}

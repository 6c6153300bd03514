//! Background jobs of masters and metanodes (ARCHITECTURE.md).
//!
//! A [`BackgroundJob`] owns its state and takes steps. The [`JobRunner`] creates it for each term of leadership and
//! cancels it at the term's end. [`Attempts`] backs off after failures and contains panics, and the [`JobBoard`]
//! reports both.

mod attempts;
mod board;
mod runner;
#[cfg(test)]
mod tests;

pub use attempts::Attempts;
pub use board::JobBoard;
pub use runner::{BackgroundJob, JobRunner};

use fusefs_types::{Failure, FsError, cluster::MasterRefusal, ops::Refusal, problems::JOB};
use std::{fmt, time::Duration};

/// How a job is named, retried and reported.
#[derive(Clone, Copy, Debug)]
pub struct JobKind {
    /// Its name in `status`, the log and metrics.
    pub name: &'static str,
    /// The backoff starts at a second and doubles up to this.
    pub backoff_max: Duration,
    /// Key of its fault.
    pub fault: &'static str,
}

impl JobKind {
    /// A job that is retried at most 9 times in any minute.
    pub const fn new(name: &'static str) -> JobKind {
        JobKind { name, backoff_max: Duration::from_secs(10), fault: JOB }
    }

    /// A job whose attempts scan or upload much.
    pub const fn costly(name: &'static str) -> JobKind {
        JobKind { backoff_max: Duration::from_secs(30), ..JobKind::new(name) }
    }
}

/// Why work is not done.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Setback {
    /// It waits for something that is cheap to check and is reported elsewhere, such as an election. The next round
    /// tries again, and an earlier failure still counts.
    Waits(String),
    /// It is retried after a backoff, and reported if it keeps failing.
    Failed(Failure),
}

/// `Ok`: the work is done, or there was none.
pub type JobResult<T = ()> = Result<T, Setback>;

impl Setback {
    /// Classifies the error of an RPC or a proposal within the cluster.
    pub fn of(error: FsError, why: impl Into<Failure>) -> Setback {
        let why = why.into();
        let passes = matches!(error, FsError::TimedOut | FsError::NotFound | FsError::UpgradeNeeded);
        if passes || error.is_retryable() { Setback::Waits(why.text) } else { Setback::Failed(why) }
    }
}

impl fmt::Display for Setback {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Setback::Waits(why) | Setback::Failed(Failure { text: why, .. })) = self;
        f.write_str(why)
    }
}

impl From<String> for Setback {
    fn from(why: String) -> Setback {
        Setback::Failed(why.into())
    }
}

impl From<Failure> for Setback {
    fn from(why: Failure) -> Setback {
        Setback::Failed(why)
    }
}

impl From<MasterRefusal> for Setback {
    fn from(refusal: MasterRefusal) -> Setback {
        Setback::Failed(refusal.into())
    }
}

impl From<&str> for Setback {
    fn from(why: &str) -> Setback {
        Setback::Failed(why.into())
    }
}

impl From<FsError> for Setback {
    fn from(error: FsError) -> Setback {
        Setback::of(error, error.to_string())
    }
}

impl From<Refusal> for Setback {
    fn from(refusal: Refusal) -> Setback {
        refusal.error.into()
    }
}

//! How a step of a call ends early.

use crate::replication::log::LogError;
use fusefs_cluster_state::Reject;
use fusefs_types::{FsError, cluster::MasterRefusal};

/// A refusal with its sentence.
pub(crate) fn refuse(error: FsError, message: impl Into<String>) -> MasterRefusal {
    MasterRefusal { error, message: message.into(), leader: None, cause: None }
}

/// Why a step did not finish.
pub(crate) enum Halt {
    /// The caller gets this refusal.
    Refused(MasterRefusal),
    /// Leadership or quorum was lost midway: look for the leader again. Every call is idempotent.
    Again,
}

/// Result of a step.
pub(crate) type HaltResult<T> = Result<T, Halt>;

impl From<MasterRefusal> for Halt {
    fn from(r: MasterRefusal) -> Halt {
        Halt::Refused(r)
    }
}

impl From<Reject> for Halt {
    fn from(r: Reject) -> Halt {
        Halt::Refused(refuse(r.error, r.message))
    }
}

impl From<LogError> for Halt {
    fn from(e: LogError) -> Halt {
        match e {
            LogError::NotLeader | LogError::Unavailable => Halt::Again,
            LogError::Refused(message) => Halt::Refused(refuse(FsError::Io, message)),
        }
    }
}

impl Halt {
    /// What background work reports of it.
    pub(crate) fn into_text(self) -> String {
        match self {
            Halt::Refused(refusal) => refusal.message,
            Halt::Again => "no quorum of masters".into(),
        }
    }
}

/// A refusal as a step's result.
pub(crate) fn halt<T>(error: FsError, message: impl Into<String>) -> HaltResult<T> {
    Err(Halt::Refused(refuse(error, message)))
}

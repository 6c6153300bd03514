//! Why dirty data could not be stored or committed.

use crate::object::StoreError;
use fusefs_types::FsError;

/// The error of an attempt.
#[derive(Clone, Debug, thiserror::Error)]
pub enum WriteFailure {
    /// Of an upload.
    #[error("object store: {0}")]
    Store(StoreError),
    /// Of a commit.
    #[error("{}", describe(*.0))]
    Metanode(FsError),
}

fn describe(error: FsError) -> String {
    match error {
        FsError::NoSpace => "a metanode's disk is full".to_owned(),
        other => format!("metanode: {other}"),
    }
}

impl WriteFailure {
    /// Whether deleting files can cure it.
    pub fn is_no_space(&self) -> bool {
        matches!(self, WriteFailure::Store(StoreError::Full(_)) | WriteFailure::Metanode(FsError::NoSpace))
    }

    /// What a waiting fsync gets. None: it goes on waiting.
    pub(super) fn verdict(&self) -> Option<FsError> {
        match self {
            WriteFailure::Store(StoreError::Full(_)) => Some(FsError::NoSpace),
            WriteFailure::Store(StoreError::SessionEnded) => Some(FsError::Stale),
            WriteFailure::Store(error) => (!error.is_transient()).then_some(FsError::Io),
            WriteFailure::Metanode(error) => (!error.is_retryable()).then_some(*error),
        }
    }
}

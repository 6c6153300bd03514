//! Makes the objects of a bucket files of a volume, and refreshes them (`docs/design/import.md`).
//!
//! An import keeps no state of its own: each file appears whole, so a repetition continues where it was interrupted.

mod allowance;
mod directories;
mod evictions;
mod files;
mod importer;
mod keys;
mod listing;
mod notices;
mod prune;
mod request;
mod s3fs;
mod session;

pub use importer::Importer;
pub use notices::{ImportNotice, NoticeObserver};
pub use request::{ImportCounts, ImportError, ImportObserver, ImportRequest, ImportResult, KeyOutcome};
pub use session::ImportSession;

//! The request for an import, and what the import reports.

use fusefs_data_path::ExternalError;
use fusefs_types::{FsError, Mode, cluster::MasterRefusal};

/// What to import, and where.
#[derive(Clone, Debug, Default)]
pub struct ImportRequest {
    /// Name of the source.
    pub source: String,
    /// Keys below it; empty, or ends with a slash.
    pub prefix: String,
    /// Name of the volume.
    pub volume: String,
    /// Directory in it; empty, or ends with a slash.
    pub directory: String,
    /// Of new files and directories; None = that of their directory.
    pub owner: Option<(u32, u32)>,
    /// Of new files. Directories can also be searched where these can be read.
    pub mode: Mode,
    /// Takes kinds, modes, owners and times from the objects that have the metadata of s3fs.
    pub applies_s3fs_metadata: bool,
    /// Only counts.
    pub is_dry_run: bool,
    /// Removes pristine files whose objects are gone.
    pub deletes: bool,
    /// Does nothing if such an import has been completed in the volume.
    pub is_once: bool,
}

impl ImportRequest {
    /// From `SOURCE[/PREFIX]` and `VOLUME[/DIRECTORY]`. The error is a sentence.
    pub fn parse(from: &str, to: &str) -> Result<ImportRequest, String> {
        let split = |text: &str| {
            let path = text.strip_suffix('/').unwrap_or(text);
            if let Some(flaw) = crate::keys::flaw_in(path) {
                return Err(format!("{text:?} is not NAME[/PATH]: {flaw}"));
            }
            let (name, below) = path.split_once('/').map_or((path, String::new()), |(a, b)| (a, format!("{b}/")));
            Ok((name.to_owned(), below))
        };
        let ((source, prefix), (volume, directory)) = (split(from)?, split(to)?);
        Ok(ImportRequest { source, prefix, volume, directory, mode: 0o644, ..ImportRequest::default() })
    }
}

/// What has become of one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyOutcome {
    /// A new file of so many bytes.
    Created(u64),
    /// A new version of so many bytes; 0 if only its attributes have changed.
    Replaced(u64),
    /// Its file is up to date.
    Unchanged,
    /// It stands for a directory, which exists.
    Directory,
    /// It is gone, and now its file is.
    Deleted,
    /// The volume's own file has its name.
    Kept,
    /// It could not be imported or refreshed, for this reason.
    Skipped(&'static str),
}

/// Keys by their outcome.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ImportCounts {
    /// [`KeyOutcome::Created`].
    pub created: u64,
    /// [`KeyOutcome::Replaced`].
    pub replaced: u64,
    /// [`KeyOutcome::Unchanged`].
    pub unchanged: u64,
    /// [`KeyOutcome::Deleted`].
    pub deleted: u64,
    /// [`KeyOutcome::Kept`].
    pub kept: u64,
    /// [`KeyOutcome::Skipped`].
    pub skipped: u64,
    /// Bytes of the created and replaced files.
    pub bytes: u64,
    /// About how much memory the created ones take in each replica.
    pub memory: u64,
}

/// Memory of an imported file besides its key.
const FILE_MEMORY: u64 = 350;

impl ImportCounts {
    /// Counts a key.
    pub fn add(&mut self, key: &str, outcome: &KeyOutcome) {
        if let KeyOutcome::Created(bytes) | KeyOutcome::Replaced(bytes) = outcome {
            self.bytes = self.bytes.saturating_add(*bytes);
        }
        match outcome {
            KeyOutcome::Created(_) => {
                self.created += 1;
                self.memory += FILE_MEMORY + key.len() as u64;
            }
            KeyOutcome::Replaced(_) => self.replaced += 1,
            KeyOutcome::Unchanged => self.unchanged += 1,
            KeyOutcome::Directory => {}
            KeyOutcome::Deleted => self.deleted += 1,
            KeyOutcome::Kept => self.kept += 1,
            KeyOutcome::Skipped(_) => self.skipped += 1,
        }
    }
}

/// Is called for each key.
pub type ImportObserver<'a> = &'a (dyn Fn(&str, &KeyOutcome) + Sync);

/// Why an import has stopped. The files that it has made are whole.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ImportError {
    /// The request cannot be carried out.
    #[error("{0}")]
    Refused(String),
    /// A limit is reached.
    #[error("{0}; make room, and repeat the import")]
    Full(String),
    /// The masters have refused, or do not respond.
    #[error("{}", .0.message)]
    Masters(MasterRefusal),
    /// A partition has refused.
    #[error("the volume refuses the import: {0}")]
    Volume(#[from] FsError),
    /// The source has.
    #[error("the source cannot be read: {0}")]
    Source(#[from] ExternalError),
}

/// Result of a step of an import.
pub type ImportResult<T> = Result<T, ImportError>;

//! Arguments of `fusefs key`.

use clap::Subcommand;
use std::path::PathBuf;

/// `fusefs key`.
#[derive(Debug, Subcommand)]
pub enum KeyCommand {
    /// Write a new master key, and print its fingerprint.
    Create {
        /// A file that does not exist yet.
        ///
        /// Masters look for NAME.key in their credentials directory.
        file: PathBuf,
    },
    /// Print the fingerprint of a master key.
    Show {
        /// Its file.
        file: PathBuf,
    },
}

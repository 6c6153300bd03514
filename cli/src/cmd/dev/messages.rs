//! Shows what the processes of the mount log. They write to a file, not to this command's standard error: they outlive
//! a kill of the command, and the one that resumes the mount may have another terminal.

use std::{
    fs::File,
    io::{self, Seek, SeekFrom},
    path::PathBuf,
};

/// A log file, and how much of it was shown.
pub struct MountMessages {
    path: PathBuf,
    shown: u64,
}

impl MountMessages {
    /// Skips what the file holds already.
    pub fn from_end(path: PathBuf) -> MountMessages {
        MountMessages { shown: std::fs::metadata(&path).map_or(0, |file| file.len()), path }
    }

    /// Copies new messages to standard error.
    pub fn show(&mut self) {
        let _ = self.copy(); // they stay in the file
    }

    fn copy(&mut self) -> io::Result<()> {
        let mut file = File::open(&self.path)?;
        if file.metadata()?.len() < self.shown {
            self.shown = 0; // the log was rotated
        }
        file.seek(SeekFrom::Start(self.shown))?;
        self.shown += io::copy(&mut file, &mut io::stderr())?;
        Ok(())
    }
}

//! The commit that this program was built from. Requests carry it, so that `fusefs status` can name the servers and
//! mounts that an upgrade has left out.

use std::{fmt, sync::OnceLock};

static OWN: OnceLock<Build> = OnceLock::new();

/// The first eight hexadecimal digits of a commit. Earlier releases and development builds send none, which is 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Build(pub u32);

impl Build {
    /// The build of this process.
    pub fn own() -> Build {
        OWN.get().copied().unwrap_or_default()
    }

    /// Sets the build of this process. Only the first call counts.
    pub fn set_own(commit: &str) {
        OWN.get_or_init(|| Build::of_commit(commit));
    }

    /// The build of a commit's hash. Any other text gives an unnamed build.
    pub fn of_commit(commit: &str) -> Build {
        Build(commit.get(..8).and_then(|digits| u32::from_str_radix(digits, 16).ok()).unwrap_or(0))
    }

    /// Whether the commit is known.
    pub fn is_named(self) -> bool {
        self.0 != 0
    }
}

impl fmt::Display for Build {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            0 => f.write_str("an earlier or unnamed build"),
            digits => write!(f, "build {digits:08x}"),
        }
    }
}

//! The program `fusefs` as users and scripts call it. No test here needs a cluster, a mount or root.

#![cfg(target_os = "linux")]

mod contexts;
mod doctor;
mod ending;
mod fuzz;
mod pipes;
mod refusals;
mod tls;

use std::{
    ffi::OsStr,
    path::Path,
    process::{Command, Stdio},
};
use tempfile::TempDir;

/// The program that cargo has built for these tests.
const PROGRAM: &str = env!("CARGO_BIN_EXE_fusefs");
/// A command that takes longer hangs.
const SECONDS_MAX: &str = "60";

/// A user without settings.
struct Home(TempDir);

/// How a command ended.
#[derive(Debug)]
struct Ended {
    /// 137 = it was killed, because it took too long.
    code: i32,
    stdout: String,
    stderr: String,
}

impl Home {
    fn new() -> Home {
        Home(tempfile::tempdir().unwrap())
    }

    fn path(&self) -> &Path {
        self.0.path()
    }

    /// `program` in the user's home, with nothing on standard input.
    fn command(&self, program: &str) -> Command {
        let mut command = Command::new("timeout");
        command.args(["--signal=KILL", SECONDS_MAX, program]).current_dir(self.path());
        let tools = std::env::var_os("PATH").unwrap_or_default();
        let own = Path::new(PROGRAM).parent().unwrap().as_os_str();
        command.env_clear().env("HOME", self.path()).env("PATH", [own, &tools].join(OsStr::new(":")));
        command.stdin(Stdio::null());
        command
    }

    fn fusefs<S: AsRef<OsStr>>(&self, args: impl IntoIterator<Item = S>) -> Ended {
        ended(self.command(PROGRAM).args(args))
    }
}

fn ended(command: &mut Command) -> Ended {
    let out = command.output().unwrap();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    Ended { code: out.status.code().unwrap_or(137), stdout: text(&out.stdout), stderr: text(&out.stderr) }
}

//! Programs that tests run to their end.

use anyhow::{Context, Result, ensure};
use parking_lot::Mutex;
use std::{
    io::{BufRead, BufReader, Write},
    path::Path,
    process::{Child, ChildStdout, Command, Stdio},
    sync::Arc,
};

/// Runs a program and expects success.
pub fn sh(dir: &Path, program: &str, args: &[&str]) -> Result<String> {
    let out =
        Command::new(program).args(args).current_dir(dir).output().with_context(|| format!("running {program}"))?;
    let text = |b: &[u8]| String::from_utf8_lossy(b).into_owned();
    ensure!(
        out.status.success(),
        "{program} {args:?} in {} failed ({}):\n{}{}",
        dir.display(),
        out.status,
        text(&out.stdout),
        text(&out.stderr)
    );
    Ok(text(&out.stdout))
}

/// A shell that began before the test's applications. A child of the test's own process inherits their open files and
/// closes them before it runs anything: that waits for what the applications wait for. Clones share the shell.
#[derive(Clone, Debug)]
pub struct Shell(Arc<Mutex<Running>>);

#[derive(Debug)]
struct Running {
    shell: Child,
    replies: BufReader<ChildStdout>,
}

impl Shell {
    /// Marks the end of a command's output; its exit status follows.
    const END: &str = "-- ended with ";

    /// Starts `sh` with these variables.
    pub fn start(variables: &[(&str, String)]) -> Result<Shell> {
        let mut shell = Command::new("sh")
            .envs(variables.iter().map(|(name, value)| (name, value)))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .context("starting sh")?;
        let replies = BufReader::new(shell.stdout.take().context("sh has no output")?);
        Ok(Shell(Arc::new(Mutex::new(Running { shell, replies }))))
    }

    /// Runs a line of commands, whose output ends with a newline; returns the output and whether the line succeeded.
    pub fn run(&self, line: &str) -> Result<(String, bool)> {
        let mut running = self.0.lock();
        let input = running.shell.stdin.as_mut().context("sh has no input")?;
        writeln!(input, "{{ {line}; }} 2>&1 </dev/null; echo \"{}$?\"", Self::END).context("writing to sh")?;
        let mut all = String::new();
        loop {
            let begin = all.len();
            ensure!(running.replies.read_line(&mut all)? > 0, "sh has ended: {all}");
            if let Some(status) = all[begin..].strip_prefix(Self::END) {
                let done = status.trim_end() == "0";
                all.truncate(begin);
                return Ok((all, done));
            }
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        drop(self.shell.stdin.take()); // the shell ends with its input
        let _ = self.shell.wait();
    }
}

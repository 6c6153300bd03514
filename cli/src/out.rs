//! What commands print. The macros of the standard library panic when they cannot write, and a pipe is closed by a
//! reader that has seen enough: `fusefs status | head -1`. In this program `println!` and its like go on instead, so
//! that a command does all of its work, whether its words are read or not.

use std::{
    fmt::Arguments,
    fs::{File, Permissions},
    io::{self, ErrorKind, Write},
    os::{fd::AsFd, unix::fs::PermissionsExt},
    sync::{
        OnceLock,
        atomic::{AtomicBool, Ordering},
    },
};

/// Longest message on one line. It may hold an argument, and that has any length.
const MESSAGE_CHARS_MAX: usize = 4_000;

/// Why a part of the output is missing, unless its reader has closed the pipe.
static MISSING: OnceLock<io::Error> = OnceLock::new();
/// The reader has closed the pipe.
static CLOSED: AtomicBool = AtomicBool::new(false);

macro_rules! println {
    () => { $crate::out::write(format_args!("\n")) };
    ($($text:tt)+) => { $crate::out::write(format_args!("{}\n", format_args!($($text)+))) };
}

macro_rules! print {
    ($($text:tt)+) => { $crate::out::write(format_args!($($text)+)) };
}

macro_rules! eprintln {
    ($($text:tt)+) => { $crate::out::tell(format_args!("{}\n", format_args!($($text)+))) };
}

/// If standard output is a regular file, closes it to other users. To be called before a secret is printed.
pub fn make_private() -> io::Result<()> {
    let file = File::from(io::stdout().as_fd().try_clone_to_owned()?);
    let found = file.metadata()?;
    let mode = found.permissions().mode();
    if found.is_file() && mode & 0o077 != 0 {
        file.set_permissions(Permissions::from_mode(mode & !0o077))
    } else {
        Ok(())
    }
}

/// Writes to standard output.
pub fn write(text: Arguments<'_>) {
    note(io::stdout().write_fmt(text));
}

/// Writes to standard error, where a mount or a server may go on for months after its reader is gone.
pub fn tell(text: Arguments<'_>) {
    let _ = io::stderr().write_fmt(text);
}

fn note(written: io::Result<()>) {
    match written {
        Ok(()) => {}
        Err(error) if error.kind() == ErrorKind::BrokenPipe => CLOSED.store(true, Ordering::Relaxed),
        Err(error) => _ = MISSING.set(error), // the first one says why
    }
}

/// Whether what is written arrives nowhere: a command that prints until it is interrupted ends then.
pub fn is_over() -> bool {
    CLOSED.load(Ordering::Relaxed) || MISSING.get().is_some()
}

/// Writes what is held back. The error says why output is missing, for example because a disk is full.
pub fn finish() -> Result<(), &'static io::Error> {
    note(io::stdout().flush());
    MISSING.get().map_or(Ok(()), Err)
}

/// A message on one line, without characters that steer a terminal: it may hold an argument, a piece of a file or the
/// reply of a server.
pub fn one_line(text: &str) -> String {
    let mut out = String::new();
    for line in text.lines().map(str::trim).filter(|line| !line.is_empty()) {
        out.extend((!out.is_empty()).then_some(' '));
        out.push_str(&plain(line));
    }
    if let Some((end, _)) = out.char_indices().nth(MESSAGE_CHARS_MAX) {
        out.truncate(end);
        out.push_str("...");
    }
    out
}

/// A text whose characters all have a place on the line.
pub fn plain(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for c in text.chars() {
        // These turn the direction of what follows.
        let turns = matches!(c, '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
        if c.is_control() || turns { out.extend(c.escape_default()) } else { out.push(c) }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_one_line_that_steers_no_terminal() {
        assert_eq!(one_line("error at line 1\n  |\n\n1 | x\n"), "error at line 1 | 1 | x");
        assert_eq!(one_line("a\x1b[31mb\u{202e}c\td"), "a\\u{1b}[31mb\\u{202e}c\\td");
        let long = one_line(&"ä".repeat(100_000));
        assert!(long.ends_with("ä...") && long.chars().count() == MESSAGE_CHARS_MAX + 3);
    }

    #[test]
    fn a_closed_pipe_is_no_error_and_a_full_disk_is_one() {
        note(Err(ErrorKind::BrokenPipe.into()));
        assert!(finish().is_ok() && is_over());
        note(Err(ErrorKind::StorageFull.into()));
        assert!(finish().is_err_and(|e| e.kind() == ErrorKind::StorageFull));
    }
}

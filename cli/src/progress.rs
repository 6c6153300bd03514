//! How far a long piece of work is: on a terminal one line that changes, elsewhere a line from time to time.

use crate::out::plain;
pub use fusefs_admin::progress::rate;
use fusefs_admin::{Meter, Observer};
use std::{io::IsTerminal, time::Duration};
use tokio::time::Instant;

/// Between two lines in a file.
const LINE_EVERY: Duration = Duration::from_secs(10);
/// Between two changes of the line on a terminal.
const CHANGE_EVERY: Duration = Duration::from_millis(200);
/// Columns of a terminal that does not report them.
const USUAL_COLUMNS: u16 = 80;

/// Counts, and says how far it is. The line on a terminal goes when it is dropped.
pub struct Progress {
    /// What is done, and with what: `checked`, `objects`.
    words: (&'static str, &'static str),
    /// Done when this began: by an earlier command that was interrupted.
    before: u64,
    begun: Instant,
    told: Instant,
    terminal: bool,
}

impl Progress {
    /// Begins, with what was done before. `words`: for example `("read", "objects")`.
    pub fn begin(words: (&'static str, &'static str), before: u64) -> Progress {
        let now = Instant::now();
        Progress { words, before, begun: now, told: now, terminal: std::io::stderr().is_terminal() }
    }

    /// So many are done now, of so many.
    pub fn at(&mut self, done: u64, total: u64) {
        let (words, before) = (self.words, self.before);
        self.tell(|elapsed| line(words, (before, done, total), elapsed));
    }

    /// Says how far it is in another line, made of the time since the beginning. Not more often than is good to read.
    pub fn tell(&mut self, text: impl FnOnce(Duration) -> String) {
        let every = if self.terminal { CHANGE_EVERY } else { LINE_EVERY };
        if self.told.elapsed() < every {
            return;
        }
        self.told = Instant::now();
        let line = text(self.begun.elapsed());
        self.clear();
        if self.terminal {
            let columns = rustix::termios::tcgetwinsize(std::io::stderr()).map_or(0, |size| size.ws_col);
            crate::out::tell(format_args!("{}", in_one_row(&line, columns)));
        } else {
            eprintln!("{line}");
        }
    }

    /// Says something else on a line of its own.
    pub fn say(&self, text: &str) {
        if !text.is_empty() {
            self.clear();
            eprintln!("{text}");
        }
    }

    /// Back to the beginning of the terminal's line, and erases it.
    fn clear(&self) {
        if self.terminal {
            crate::out::tell(format_args!("\r\x1b[K"));
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.clear();
    }
}

/// Shows on standard error what the engines report. Their texts may hold names that any user has chosen.
pub struct Terminal;

impl Observer for Terminal {
    fn notice(&self, text: &str) {
        eprintln!("{}", plain(text));
    }

    fn begin(&self, words: (&'static str, &'static str), before: u64) -> Box<dyn Meter> {
        Box::new(Progress::begin(words, before))
    }
}

impl Meter for Progress {
    fn at(&mut self, done: u64, total: u64) {
        Progress::at(self, done, total);
    }

    fn tell(&mut self, text: &dyn Fn(Duration) -> String) {
        Progress::tell(self, |elapsed| plain(&text(elapsed)));
    }

    fn say(&self, text: &str) {
        Progress::say(self, &plain(text));
    }
}

/// As much of a line as has room in one row of the terminal: the next line erases no more. 0 columns: it reports none.
fn in_one_row(line: &str, columns: u16) -> String {
    let columns = if columns == 0 { USUAL_COLUMNS } else { columns };
    line.chars().take(usize::from(columns) - 1).collect()
}

/// `counts`: done before, done now, and all.
fn line((verb, noun): (&str, &str), counts: (u64, u64, u64), elapsed: Duration) -> String {
    let (before, done, total) = counts;
    let percent = done.min(total) * 100 / total.max(1);
    let mut text = format!("{done} of {total} {noun} {verb} ({percent} %)");
    if let Some((rate, left)) = rate(done.saturating_sub(before), total.saturating_sub(done), elapsed) {
        text += &format!(", {rate:.0}/s, {left} left");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_has_rate_and_time_left_of_this_run() {
        let words = ("read", "objects");
        let text = line(words, (1_000, 1_500, 4_500), Duration::from_secs(10));
        assert_eq!(text, "1500 of 4500 objects read (33 %), 50/s, 60 s left");
        assert_eq!(line(words, (0, 0, 0), Duration::from_secs(10)), "0 of 0 objects read (0 %)");
        assert_eq!(line(words, (0, 5, 9), Duration::from_millis(1)), "5 of 9 objects read (55 %)");
        assert!(line(words, (0, 1, u64::MAX / 200), Duration::from_secs(9)).ends_with(" 720 h left"));
    }

    #[test]
    fn a_line_on_a_terminal_leaves_its_last_column_free() {
        assert_eq!(in_one_row("1 of 9 names", 8), "1 of 9 ");
        assert_eq!(in_one_row("1 of 9 names", 1), "");
        assert_eq!(in_one_row(&"x".repeat(100), 0).len(), 79);
    }
}

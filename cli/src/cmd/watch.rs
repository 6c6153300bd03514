//! `--watch`: the same text anew until Ctrl-C, which is an end like any other.

use crate::out;
use anyhow::{Context, Result};
use std::{
    io::{IsTerminal, stdout},
    time::Duration,
};
use tokio::time::{MissedTickBehavior, interval};

/// Between two texts on a terminal.
const REDRAW_EVERY: Duration = Duration::from_secs(2);
/// Between two lines elsewhere.
const LINE_EVERY: Duration = Duration::from_secs(10);
/// Rows and columns of a terminal that does not report them.
const USUAL_SIZE: (usize, usize) = (24, 80);
/// Back to the upper left corner, and erases everything.
const ERASE: &str = "\x1b[H\x1b[J";

/// Shows what `look` says: on a terminal as much of it as fits, in place of the text before, elsewhere its first line.
/// Returns after Ctrl-C, and when the output has no reader any more.
pub async fn watch<F: Future<Output = Result<String>>>(look: impl Fn() -> F) -> Result<()> {
    let terminal = stdout().is_terminal();
    let mut every = interval(if terminal { REDRAW_EVERY } else { LINE_EVERY });
    every.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut interrupted = std::pin::pin!(tokio::signal::ctrl_c());
    loop {
        let next = async {
            every.tick().await;
            look().await
        };
        let text = tokio::select! {
            biased;
            signal = &mut interrupted => {
                if terminal {
                    println!(); // below the terminal's ^C
                }
                return signal.context("waiting for Ctrl-C");
            }
            text = next => text?,
        };
        if terminal {
            print!("{}", screen(&text, size()));
        } else {
            println!("{}", text.lines().next().unwrap_or_default());
        }
        if out::is_over() {
            return Ok(());
        }
    }
}

/// Rows and columns of the terminal.
fn size() -> (usize, usize) {
    match rustix::termios::tcgetwinsize(stdout()) {
        Ok(size) if size.ws_row > 0 && size.ws_col > 0 => (size.ws_row.into(), size.ws_col.into()),
        _ => USUAL_SIZE,
    }
}

/// What fits on a terminal of so many rows and columns. The cursor has the last row.
fn screen(text: &str, (rows, columns): (usize, usize)) -> String {
    let height = |line: &str| line.chars().count().div_ceil(columns).max(1);
    let mut room = rows.saturating_sub(1);
    if text.lines().map(height).sum::<usize>() > room {
        room = room.saturating_sub(1); // for the line that says so
    }
    let (mut out, mut left) = (ERASE.to_owned(), text.lines().count());
    for line in text.lines() {
        let Some(rest) = room.checked_sub(height(line)) else { break };
        (room, left) = (rest, left - 1);
        out += line;
        out.push('\n');
    }
    if left > 0 {
        out += &format!("... and {left} more lines without --watch\n");
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_screen_has_what_fits_and_says_what_does_not() {
        let shown = |text: &str, rows, columns| screen(text, (rows, columns)).replace(ERASE, "");
        assert_eq!(shown("a\n\nb\n", 4, 80), "a\n\nb\n");
        assert_eq!(shown("a\n\nb\n", 3, 80), "a\n... and 2 more lines without --watch\n");
        let wide = "x".repeat(81);
        assert_eq!(shown(&format!("{wide}\nb\n"), 4, 80), format!("{wide}\nb\n"), "the first line needs two rows");
        assert_eq!(shown(&format!("{wide}\nb\nc\n"), 4, 80), format!("{wide}\n... and 2 more lines without --watch\n"));
        assert_eq!(shown("a\nb\n", 1, 80), "... and 2 more lines without --watch\n");
    }

    #[tokio::test]
    async fn it_ends_with_the_first_error() {
        let ended = watch(|| async { Err(anyhow::anyhow!("no token")) }).await;
        assert_eq!(ended.map_err(|e| e.to_string()), Err("no token".to_owned()));
    }
}

//! The table that users read.

use crate::{out::one_line, table::Table};
use fusefs_bench::Cell;

/// Smaller numbers are shown with a digit behind the point.
const SHORT: f64 = 10.0;
/// Smaller ratios are shown with three of them.
const SMALL_RATIO: f64 = 0.1;

/// Title, and what is in the column. `>`: numbers.
type Column = (&'static str, fn(&Cell) -> String);

const COLUMNS: &[Column] = &[
    ("ROW", |cell| cell.row.clone()),
    (">THREADS", |cell| cell.threads.to_string()),
    ("WHERE", |cell| cell.target.clone()),
    (">RATE", |cell| number(cell.rate)),
    ("", |cell| cell.unit.to_owned()),
    (">P50 us", |cell| number(cell.p50_us)),
    (">P99 us", |cell| number(cell.p99_us)),
    (">MAX us", |cell| number(cell.max_us)),
    (CPU, |cell| cell.cpu_us.map_or("-".into(), number)),
    (">FUSEFS/THIS", |cell| cell.ratio.map(ratio).unwrap_or_default()),
];
const CPU: &str = ">CPU us";

/// 0 = there is none.
fn number(value: f64) -> String {
    match value {
        _ if value <= 0.0 => "-".into(),
        _ if value < SHORT => format!("{value:.1}"),
        _ => format!("{value:.0}"),
    }
}

fn ratio(value: f64) -> String {
    if value < SMALL_RATIO { format!("{value:.3}") } else { format!("{value:.2}") }
}

/// A line for each cell, and below the table why rows are missing.
pub fn text(cells: &[Cell]) -> String {
    let knows_cpu = cells.iter().any(|cell| cell.cpu_us.is_some());
    let columns: Vec<&Column> = COLUMNS.iter().filter(|(title, _)| knows_cpu || *title != CPU).collect();
    let mut table = Table::new(&columns.iter().map(|(title, _)| *title).collect::<Vec<_>>());
    cells.iter().for_each(|cell| table.cells(columns.iter().map(|(_, show)| show(cell))));
    let mut text = table.to_string();
    for Cell { row, threads, target, error, .. } in cells {
        if let Some(error) = error {
            text += &format!("{row} ({threads}) cannot run in {target}: {}\n", one_line(error));
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn where_no_cpu_is_known_the_column_is_left_out() {
        let cell = |cpu_us| Cell {
            row: "untar".into(),
            threads: 1,
            target: "fusefs".into(),
            unit: "files/s",
            rate: 5.3,
            p50_us: 0.0,
            p99_us: 0.0,
            max_us: 0.0,
            cpu_us,
            ratio: None,
            error: None,
        };
        let without = "ROW    THREADS  WHERE   RATE           P50 us  P99 us  MAX us  FUSEFS/THIS\n\
                       untar        1  fusefs   5.3  files/s       -       -       -\n";
        assert_eq!(text(&[cell(None)]), without);
        assert!(text(&[cell(Some(70.0))]).contains("CPU us"));
    }
}

//! Tables whose columns are as wide as what is in them.

use crate::out::plain;
use std::fmt::{self, Display, Write};

/// Between two columns.
const GAP: &str = "  ";

/// Rows of cells.
#[derive(Debug, Default)]
pub struct Table {
    /// Stands before each line.
    indent: &'static str,
    /// Columns whose cells are numbers and end at the same place.
    numbers: Vec<bool>,
    rows: Vec<Vec<String>>,
}

impl Table {
    /// With a first row of titles. Columns whose title begins with `>` hold numbers.
    pub fn new(titles: &[&str]) -> Table {
        let numbers = titles.iter().map(|title| title.starts_with('>')).collect();
        let titles = titles.iter().map(|title| title.trim_start_matches('>').to_owned()).collect();
        Table { indent: "", numbers, rows: vec![titles] }
    }

    /// Without titles, inside of a list.
    pub fn list() -> Table {
        Table { indent: "  ", ..Table::default() }
    }

    /// Adds a row.
    pub fn row<const N: usize>(&mut self, cells: [&dyn Display; N]) {
        self.cells(cells.iter().map(|cell| cell.to_string()));
    }

    /// Adds a row whose columns depend on what is known.
    pub fn cells(&mut self, cells: impl Iterator<Item = String>) {
        self.rows.push(cells.map(|cell| plain(&cell)).collect());
    }

    /// Prints it.
    pub fn print(&self) {
        print!("{self}");
    }
}

impl Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let columns = self.rows.iter().map(Vec::len).max().unwrap_or(0);
        let width = |cell: &String| cell.chars().count();
        let widths: Vec<usize> =
            (0..columns).map(|n| self.rows.iter().filter_map(|r| r.get(n)).map(width).max().unwrap_or(0)).collect();
        for row in &self.rows {
            let mut line = self.indent.to_owned();
            for (n, (cell, &width)) in row.iter().zip(&widths).enumerate() {
                let gap = if n == 0 { "" } else { GAP };
                match self.numbers.get(n) {
                    Some(true) => write!(line, "{gap}{cell:>width$}")?,
                    _ => write!(line, "{gap}{cell:<width$}")?,
                }
            }
            writeln!(f, "{}", line.trim_end())?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::Table;

    #[test]
    fn columns_are_as_wide_as_their_longest_cell() {
        let mut table = Table::new(&["NAME", ">USED", "WHERE"]);
        table.row([&"a-name-that-is-longer-than-most", &5, &"here"]);
        table.row([&"b", &1234567, &""]);
        let text = "NAME                                USED  WHERE\n\
                    a-name-that-is-longer-than-most        5  here\n\
                    b                                1234567\n";
        assert_eq!(table.to_string(), text);
        let mut list = Table::list();
        list.row([&"\x1b[2J", &"x"]);
        assert_eq!(list.to_string(), "  \\u{1b}[2J  x\n", "a name from elsewhere steers no terminal");
    }
}

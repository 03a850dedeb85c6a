//! The `table` format.

use std::fmt;

#[derive(Debug)]
pub(crate) struct Table {
    pub(crate) titles: &'static [&'static str],
    pub(crate) rows: Vec<Vec<String>>,
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let width = |(column, title): (usize, &&str)| {
            self.rows
                .iter()
                .map(|row| row[column].trim().chars().count())
                .fold(title.len(), usize::max)
        };
        let widths: Vec<usize> = self.titles.iter().enumerate().map(width).collect();
        let dashes: Vec<String> = widths.iter().map(|width| "─".repeat(width + 2)).collect();
        writeln!(f, "┌{}┐", dashes.join("┬"))?;
        for (title, width) in self.titles.iter().zip(&widths) {
            write!(f, "│ {title:^width$} ")?;
        }
        writeln!(f, "│")?;
        if !self.rows.is_empty() {
            writeln!(f, "├{}┤", dashes.join("┼"))?;
        }
        for row in &self.rows {
            for (cell, width) in row.iter().zip(&widths) {
                write!(f, "│ {:>width$} ", cell.trim())?;
            }
            writeln!(f, "│")?;
        }
        writeln!(f, "└{}┘", dashes.join("┴"))
    }
}

//! Markdown tables, aligned so that they are also readable as plain text.

use std::fmt;

/// A table with left-aligned label columns followed by right-aligned numeric columns.
#[derive(Debug)]
pub struct Table {
    label_columns: usize,
    /// All rows, starting with the header.
    rows: Vec<Vec<String>>,
}

impl Table {
    /// Creates an empty table with the given headers for the label columns and the numeric columns.
    pub fn new(names: &[&str], values: &[&str]) -> Table {
        let header = names.iter().chain(values).map(ToString::to_string).collect();
        Table { label_columns: names.len(), rows: vec![header] }
    }

    /// Adds a row. Requires: one cell per column.
    pub fn push(&mut self, cells: impl IntoIterator<Item = String>) {
        let row: Vec<String> = cells.into_iter().collect();
        assert!(row.len() == self.rows[0].len());
        self.rows.push(row);
    }

    fn write_row(&self, row: &[String], f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (column, cell) in row.iter().enumerate() {
            let width = self.rows.iter().map(|row| row[column].chars().count()).fold(3, usize::max);
            if column < self.label_columns {
                write!(f, "| {cell:<width$} ")?;
            } else {
                write!(f, "| {cell:>width$} ")?;
            }
        }
        writeln!(f, "|")
    }
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut rule = vec!["---".to_owned(); self.label_columns];
        rule.resize(self.rows[0].len(), "--:".to_owned());
        [&self.rows[0], &rule]
            .into_iter()
            .chain(&self.rows[1..])
            .try_for_each(|row| self.write_row(row, f))
    }
}

/// Formats a value, or a dash if the value is missing.
pub fn cell(value: Option<f64>, format: fn(f64) -> String) -> String {
    value.map_or_else(|| "–".to_owned(), format)
}

/// Writes `notes` as a bullet list, to follow a table.
pub fn write_notes(notes: &[String], f: &mut fmt::Formatter<'_>) -> fmt::Result {
    notes.iter().try_for_each(|note| writeln!(f, "- {note}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_align_left_and_values_right() {
        let mut table = Table::new(&["work"], &["p50"]);
        table.push(["a", "12 µs"].map(String::from));
        assert_eq!(table.to_string(), "| work |   p50 |\n| ---  |   --: |\n| a    | 12 µs |\n");
    }
}

//! Text tables whose columns are aligned by their display width in a terminal.

use protocol::Item;
use support::json::Values;
use unicode_width::{UnicodeWidthChar, UnicodeWidthStr};

use crate::escape::escaped;

/// The maximum display width of a key or value cell.
const CELL_WIDTH_MAX: usize = 60;

/// A table that can be printed incrementally.
#[derive(Debug)]
pub struct Table {
    /// The column headings, or `None` once they have been printed.
    headings: Option<Vec<String>>,
    widths: Vec<usize>,
}

impl Table {
    /// Creates an empty table with the given column headings.
    pub fn new(headings: &[&str]) -> Table {
        let headings: Vec<String> = headings.iter().map(|&heading| heading.to_owned()).collect();
        Table { widths: vec![0; headings.len()], headings: Some(headings) }
    }

    /// Renders the next rows, preceded by the headings on the first call. Columns can grow from
    /// page to page, but never shrink.
    pub fn lines(&mut self, mut rows: Vec<Vec<String>>) -> String {
        if rows.is_empty() {
            return String::new();
        }
        rows.splice(0..0, self.headings.take());
        for row in &rows {
            for (width, cell) in self.widths.iter_mut().zip(row) {
                *width = cell.width().max(*width);
            }
        }
        rows.iter().map(|row| self.line(row)).collect()
    }

    fn line(&self, row: &[String]) -> String {
        let mut line = String::new();
        for (cell, width) in row.iter().zip(&self.widths) {
            line.push_str(cell);
            line.extend(std::iter::repeat_n(' ', width + 2 - cell.width()));
        }
        line.truncate(line.trim_end().len());
        line + "\n"
    }
}

/// Formats bytes as a table cell: escaped by [`escaped`], and truncated if too wide.
pub fn cell(bytes: &[u8]) -> String {
    let mut text = escaped(bytes);
    if text.width() <= CELL_WIDTH_MAX {
        return text;
    }
    let mut width = 0;
    let end = text.char_indices().find(|(_, letter)| {
        width += letter.width().unwrap_or(0);
        width >= CELL_WIDTH_MAX
    });
    text.truncate(end.map_or(text.len(), |(end, _)| end));
    text + "…"
}

/// Formats a key and its item as a table row: the key, its last modified revision, its version and,
/// if shown, its value.
pub(crate) fn item_row(key: &[u8], item: &Item, values: Values) -> Vec<String> {
    let mut row = vec![cell(key), item.mod_revision.to_string(), item.version.to_string()];
    if values == Values::Shown {
        row.push(cell(&item.value));
    }
    row
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rows(rows: &[[&str; 2]]) -> Vec<Vec<String>> {
        rows.iter().map(|row| row.map(str::to_owned).to_vec()).collect()
    }

    #[test]
    fn columns_use_display_width_and_grow_across_pages() {
        let mut table = Table::new(&["KEY", "VALUE"]);
        assert_eq!(table.lines(Vec::new()), "");
        let first = table.lines(rows(&[["größe", "1"], ["東京", ""]]));
        assert_eq!(first, "KEY    VALUE\ngröße  1\n東京\n");
        assert_eq!(table.lines(rows(&[["a", "2"]])), "a      2\n");
        assert_eq!(
            table.lines(rows(&[["longer-key", "3"], ["b", "4"]])),
            "longer-key  3\nb           4\n"
        );
    }

    #[test]
    fn long_cells_are_truncated_by_display_width() {
        assert_eq!(cell(b"a\tb\xff"), "a\\tb\\xff");
        let (letters, wide) = (cell(&[b'x'; 5_000]), cell("東".repeat(5_000).as_bytes()));
        assert_eq!(letters, "x".repeat(59) + "…");
        assert_eq!(wide, "東".repeat(29) + "…");
        assert_eq!(cell(&[b'x'; 60]), "x".repeat(60));
    }
}

//! Builds tables from rows or from items.

use crate::document::Document;

/// Placeholder for a value that is unknown or does not apply.
pub(crate) const EMPTY_CELL: &str = "-";

/// Formats a value that may be unknown.
pub(crate) fn known<T>(value: Option<T>, format: impl FnOnce(T) -> String) -> String {
    value.map_or_else(|| EMPTY_CELL.to_owned(), format)
}

/// Makes a table of the rows. It has no trailing line break.
pub fn columns(rows: &[Vec<String>]) -> Document {
    Document::table(rows.to_vec())
}

/// The title of a column, and its content in the row of an item.
pub type Column<'a, T> = (&'a str, &'a dyn Fn(&T) -> String);

/// Formats a table with a row for each item.
pub fn format<T>(items: impl IntoIterator<Item = T>, titled: &[Column<'_, T>]) -> Document {
    let mut rows = vec![titled.iter().map(|(title, _)| (*title).to_owned()).collect()];
    rows.extend(
        items
            .into_iter()
            .map(|item| titled.iter().map(|(_, content)| content(&item)).collect::<Vec<_>>()),
    );
    Document::table(rows)
}

pub fn row<const N: usize>(cells: [&str; N]) -> Vec<String> {
    cells.map(str::to_owned).to_vec()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_as_wide_as_their_widest_cell() {
        let rows = [row(["Node", "ID"]), row(["n", "12345"]), row(["longer", ""])];
        assert_eq!(columns(&rows).to_string(), "Node    ID\nn       12345\nlonger");
        assert_eq!(columns(&[]).to_string(), "");
    }

    #[test]
    fn cells_cannot_add_rows_or_control_the_terminal() {
        let rows = [row(["a\nforged  row", "b"]), row(["\u{1b}[2J", "\u{202e}c"])];
        assert_eq!(columns(&rows).to_string(), "a\\nforged  row  b\n\\u001b[2J       \\u202ec");
    }

    #[test]
    fn a_long_cell_only_makes_its_own_line_long() {
        let long = "x".repeat(49);
        let rows = [row(["Node", "ID"]), row([&long, "1"]), row(["n", "2"])];
        assert_eq!(columns(&rows).to_string(), format!("Node  ID\n{long}  1\nn     2"));
    }
}

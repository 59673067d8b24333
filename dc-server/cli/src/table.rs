//! Formats tables with aligned columns, separated by two spaces.

use host::log::escape::escape;

/// Placeholder for a value that is unknown or does not apply.
pub(crate) const EMPTY_CELL: &str = "-";

/// Formats a value that may be unknown.
pub(crate) fn known<T>(value: Option<T>, format: impl FnOnce(T) -> String) -> String {
    value.map_or_else(|| EMPTY_CELL.to_owned(), format)
}

/// Cells with more characters do not widen their column, so that a single long name does not make all
/// lines long. IPv6 addresses and UUIDs are shorter.
const ALIGNED_LEN_MAX: usize = 48;

/// Aligns the columns, and escapes the text of the cells. The result has no trailing line break.
pub fn columns(rows: &[Vec<String>]) -> String {
    let rows: Vec<Vec<_>> =
        rows.iter().map(|row| row.iter().map(|cell| escape(cell)).collect()).collect();
    let count = rows.iter().map(Vec::len).max().unwrap_or(0);
    let widths: Vec<usize> = (0..count)
        .map(|i| {
            let cells = rows.iter().filter_map(|row| row.get(i)).map(|cell| cell.chars().count());
            cells.filter(|len| *len <= ALIGNED_LEN_MAX).max().unwrap_or(0)
        })
        .collect();
    let lines: Vec<String> = rows
        .iter()
        .map(|row| {
            let cells: Vec<String> =
                row.iter().zip(&widths).map(|(cell, width)| format!("{cell:width$}")).collect();
            cells.join("  ").trim_end().to_owned()
        })
        .collect();
    lines.join("\n")
}

/// The title of a column, and its content in the row of an item.
pub type Column<'a, T> = (&'a str, &'a dyn Fn(&T) -> String);

/// Formats a table with a row for each item.
pub fn format<T>(items: impl IntoIterator<Item = T>, titled: &[Column<'_, T>]) -> String {
    let mut rows = vec![titled.iter().map(|(title, _)| (*title).to_owned()).collect()];
    rows.extend(
        items
            .into_iter()
            .map(|item| titled.iter().map(|(_, content)| content(&item)).collect::<Vec<_>>()),
    );
    columns(&rows)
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
        assert_eq!(columns(&rows), "Node    ID\nn       12345\nlonger");
        assert_eq!(columns(&[]), "");
    }

    #[test]
    fn cells_cannot_add_rows_or_control_the_terminal() {
        let rows = [row(["a\nforged  row", "b"]), row(["\u{1b}[2J", "\u{202e}c"])];
        assert_eq!(columns(&rows), "a\\nforged  row  b\n\\u001b[2J       \\u202ec");
    }

    #[test]
    fn a_long_cell_only_makes_its_own_line_long() {
        let long = "x".repeat(ALIGNED_LEN_MAX + 1);
        let rows = [row(["Node", "ID"]), row([&long, "1"]), row(["n", "2"])];
        assert_eq!(columns(&rows), format!("Node  ID\n{long}  1\nn     2"));
    }
}

//! The layout of tables: aligned columns, separated by two spaces.
//!
//! In a pipe, a row is one line. On a terminal, long cells wrap within their column, and the columns that still do
//! not fit continue on an indented line. Nothing is cut off.
//!
//! ```text
//! Datacenter  Health  For
//!     Evidence
//! dc2         lost    1m23s
//!     3 of 3 servers down
//! ```

use std::ops::Range;

use answers::status::Health;
use host::log::escape::escape;
use textwrap::core::display_width;

use crate::terminal::{Style, Terminal, wrap_options};

const GAP: &str = "  ";

/// In a pipe, cells with more characters do not widen their column, so that a single long name does not make all
/// lines long. IPv6 addresses and UUIDs are shorter.
const ALIGNED_LEN_MAX: usize = 48;

/// Text in a narrower column is hard to read.
const WRAPPED_WIDTH_MIN: usize = 24;

/// The start of the lines with the columns that do not fit into the first line of a row.
const CONTINUATION: &str = "    ";

/// Columns that share a line.
struct Band {
    indent: &'static str,
    columns: Range<usize>,
    widths: Vec<usize>,
}

pub(super) fn aligned(rows: &[Vec<String>]) -> String {
    let rows = escaped(rows);
    let widths = column_widths(&rows, |cell| {
        let len = display_width(cell);
        if len <= ALIGNED_LEN_MAX { len } else { 0 }
    });

    let lines = rows.iter().map(|row| {
        let cells =
            row.iter().zip(&widths).map(|(cell, width)| cell.clone() + &padding(cell, *width));
        Vec::from_iter(cells).join(GAP).trim_end().to_owned()
    });
    Vec::from_iter(lines).join("\n")
}

pub(super) fn fitted(rows: &[Vec<String>], terminal: Terminal) -> String {
    let rows = escaped(rows);
    let bands = bands(&rows, terminal.width);
    let lines =
        rows.iter().flat_map(|row| bands.iter().flat_map(move |band| band.lines(row, terminal)));
    Vec::from_iter(lines).join("\n")
}

fn padding(text: &str, width: usize) -> String {
    " ".repeat(width.saturating_sub(display_width(text)))
}

fn escaped(rows: &[Vec<String>]) -> Vec<Vec<String>> {
    rows.iter().map(|row| row.iter().map(|cell| escape(cell).into_owned()).collect()).collect()
}

/// Returns the largest measure of the cells of each column.
fn column_widths(rows: &[Vec<String>], measure: impl Fn(&str) -> usize) -> Vec<usize> {
    let count = rows.iter().map(Vec::len).max().unwrap_or(0);
    let width = |column: usize| {
        let cells = rows.iter().filter_map(|row| row.get(column));
        cells.map(|cell| measure(cell.as_str())).max().unwrap_or(0)
    };
    (0..count).map(width).collect()
}

/// Puts as many columns into each line as fit at their smallest width, and then shares out the rest of the line.
fn bands(rows: &[Vec<String>], line_width: usize) -> Vec<Band> {
    let full = column_widths(rows, display_width);
    let smallest = column_widths(rows, |cell| {
        let longest_word = cell.split(' ').map(display_width).max().unwrap_or(0);
        longest_word.clamp(WRAPPED_WIDTH_MIN, ALIGNED_LEN_MAX).min(display_width(cell))
    });

    let mut bands: Vec<Band> = Vec::new();
    for (column, width) in smallest.into_iter().enumerate() {
        let indent = if bands.is_empty() { "" } else { CONTINUATION };
        match bands.last_mut() {
            Some(band) if band.width() + GAP.len() + width <= line_width => {
                band.columns.end += 1;
                band.widths.push(width);
            }
            _ => {
                let width = width.min(line_width.saturating_sub(indent.len()));
                bands.push(Band { indent, columns: column..column + 1, widths: vec![width] });
            }
        }
    }

    for band in &mut bands {
        for _ in band.width()..line_width {
            let columns = band.widths.iter_mut().zip(&full[band.columns.clone()]);
            let wrapped = columns.filter(|(width, full)| **width < **full);
            let Some(narrowest) = wrapped.map(|(width, _)| width).min() else { break };
            *narrowest += 1;
        }
    }
    bands
}

impl Band {
    fn width(&self) -> usize {
        let gaps = self.widths.len() - 1;
        self.indent.len() + self.widths.iter().sum::<usize>() + gaps * GAP.len()
    }

    /// Returns no line if the cells of the row are empty in these columns.
    fn lines(&self, row: &[String], terminal: Terminal) -> Vec<String> {
        let cells = self.columns.clone().map(|column| row.get(column).map_or("", String::as_str));
        let cells = cells.zip(&self.widths).map(|(cell, width)| {
            (textwrap::wrap(cell, wrap_options(*width)), state_style(cell), *width)
        });
        let cells = Vec::from_iter(cells);
        let height = cells.iter().map(|(lines, ..)| lines.len()).max().unwrap_or(0);

        let line = |number: usize| {
            let parts = cells.iter().map(|(lines, style, width)| {
                let text = lines.get(number).map_or("", |line| &**line);
                let painted =
                    style.map_or_else(|| text.to_owned(), |style| terminal.paint(style, text));
                painted + &padding(text, *width)
            });
            format!("{}{}", self.indent, Vec::from_iter(parts).join(GAP)).trim_end().to_owned()
        };
        (0..height).map(line).filter(|line| !line.is_empty()).collect()
    }
}

/// Returns the colour of a cell that is a state, alone or with details, as in `slow 80.1ms` or `unavailable: ...`.
fn state_style(cell: &str) -> Option<Style> {
    let is_detail = |letter: char| letter == ':' || letter == ',';
    let state = cell.split(is_detail).next()?;
    let state = match state.split_once(' ') {
        Some((first, rest)) if rest.starts_with(|letter: char| letter.is_ascii_digit()) => first,
        _ => state,
    };

    match Health::from_name(state) {
        Some(Health::Healthy) => Some(Style::Good),
        Some(Health::Lost | Health::Rejecting | Health::Leaderless | Health::Unseen) => {
            Some(Style::Bad)
        }
        Some(Health::Left) => None,
        Some(_) => Some(Style::Warning),
        None => match state {
            "alive" | "up" | "passing" | "valid" | "own" => Some(Style::Good),
            "warning" | "leaving" | "elsewhere" | "overloaded" | "renewal overdue" => {
                Some(Style::Warning)
            }
            "failed" | "down" | "critical" | "expired" | "nowhere" | "unavailable" => {
                Some(Style::Bad)
            }
            _ => None,
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rows(rows: &[&[&str]]) -> Vec<Vec<String>> {
        rows.iter().map(|row| row.iter().map(|cell| (*cell).to_owned()).collect()).collect()
    }

    fn plain(width: usize) -> Terminal {
        Terminal::new(width, None, Some("1"))
    }

    fn datacenters() -> Vec<Vec<String>> {
        rows(&[
            &["Name", "Health", "Evidence"],
            &["dc2", "lost", "3 of 3 servers send no heartbeats"],
        ])
    }

    #[test]
    fn a_table_that_fits_looks_as_in_a_pipe() {
        assert_eq!(fitted(&datacenters(), plain(80)), aligned(&datacenters()));
    }

    #[test]
    fn wide_characters_take_two_columns() {
        let table = rows(&[&["订单", "a"], &["web", "b"]]);
        assert_eq!(aligned(&table), "订单  a\nweb   b");
        assert_eq!(fitted(&table, plain(80)), aligned(&table));
    }

    #[test]
    fn long_cells_wrap_within_their_column() {
        let expected = "Name  Health  Evidence\ndc2   lost    3 of 3 servers send no\n              heartbeats";
        assert_eq!(fitted(&datacenters(), plain(40)), expected);
    }

    #[test]
    fn columns_that_do_not_fit_continue_on_the_next_line() {
        let expected =
            "Name  Health\n    Evidence\ndc2   lost\n    3 of 3 servers send no heartbeats";
        assert_eq!(fitted(&datacenters(), plain(37)), expected);
    }

    #[test]
    fn every_width_keeps_all_text_within_the_terminal() {
        let word = "x".repeat(130);
        let table = rows(&[&["", "a b c", word.as_str()], &[word.as_str(), "d"]]);
        for width in 10..300 {
            let text = fitted(&table, plain(width));
            assert!(text.lines().all(|line| line.chars().count() <= width), "{width}: {text}");
            assert_eq!(text.matches('x').count(), 260, "{width}: {text}");
        }
    }

    #[test]
    fn states_have_colours_but_users_cannot_add_any() {
        let table = rows(&[&["lost", "healthy 1.5ms", "lost-and-found", "\x1b[31m"]]);
        assert_eq!(
            fitted(&table, Terminal::new(80, None, None)),
            "\x1b[1;31mlost\x1b[0m  \x1b[32mhealthy 1.5ms\x1b[0m  lost-and-found  \\u001b[31m"
        );
    }
}

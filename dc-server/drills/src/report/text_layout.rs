//! Text in lines of a maximum width. Long cells are wrapped within their column.

use std::borrow::Cow;

use textwrap::{Options, WordSplitter, core::display_width};

use crate::report::text::TextFormat;

const CELL_GAP: usize = 2;

/// Minimum width of the last cell.
const LAST_CELL_MIN: usize = 16;

/// Minimum width of a column that shrinks with the page.
const COLUMN_MIN: usize = 8;

/// By how many characters a page must be narrower than in a pipe for such a column to vanish, if it had no minimum.
const NARROWING_MAX: usize = 66;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TextStyle {
    Plain,
    Strong,
    Faint,
    Good,
    Bad,
    Decided,
}

impl TextStyle {
    /// ANSI codes of the terminal's own palette.
    fn code(self) -> &'static str {
        match self {
            Self::Plain => "",
            Self::Strong => "1",
            Self::Faint => "2",
            Self::Good => "32",
            Self::Bad => "1;31",
            Self::Decided => "36",
        }
    }
}

/// A text under construction.
pub(super) struct TextPage {
    pub(super) text: String,
    format: TextFormat,
}

impl TextPage {
    pub(super) fn new(format: TextFormat) -> Self {
        Self { text: String::new(), format }
    }

    pub(super) fn width(&self) -> usize {
        self.format.width
    }

    /// Returns the width of a column on this page, given its width in a pipe. Wider pages give their room to the last column.
    pub(super) fn scale(&self, width: usize) -> usize {
        let narrowing = TextFormat::PIPE.width.saturating_sub(self.width());
        // The columns of fixed width do not shrink, so the others shrink faster than the page.
        width.saturating_sub(width * narrowing / NARROWING_MAX).max(width.min(COLUMN_MIN))
    }

    pub(super) fn newline(&mut self) {
        self.text.push('\n');
    }

    pub(super) fn title(&mut self, text: &str) {
        self.newline();
        self.paragraph(TextStyle::Strong, text);
    }

    /// Writes wrapped text over the full width.
    pub(super) fn paragraph(&mut self, style: TextStyle, text: &str) {
        for line in wrap(text, self.width()) {
            self.write_styled(style, &line);
            self.newline();
        }
    }

    /// Writes a row. Each cell has a width, except the last, which gets the rest of the line.
    pub(super) fn row(&mut self, cells: &[(usize, TextStyle, &str)]) {
        let taken: usize = cells.iter().rev().skip(1).map(|(width, ..)| width + CELL_GAP).sum();
        let left = self.width().saturating_sub(taken + CELL_GAP).max(LAST_CELL_MIN);
        let mut columns = Vec::new();
        for (i, (width, style, text)) in cells.iter().enumerate() {
            let width = if i + 1 == cells.len() { left } else { *width };
            columns.push((width, *style, wrap(text, width)));
        }

        let height = columns.iter().map(|(.., lines)| lines.len()).max().unwrap_or(0);
        for i in 0..height {
            let line = columns.iter().map(|(width, style, lines)| {
                (*width, *style, lines.get(i).cloned().unwrap_or_default())
            });
            self.cells(&Vec::from_iter(line));
        }
    }

    /// Writes a row of cells that need no wrapping.
    pub(super) fn cells(&mut self, cells: &[(usize, TextStyle, String)]) {
        let filled = cells.iter().rposition(|(.., text)| !text.is_empty()).map_or(0, |i| i + 1);
        for (i, (width, style, text)) in cells[..filled].iter().enumerate() {
            self.text.push_str("  ");
            self.write_styled(*style, text);
            if i + 1 < filled {
                let spaces = width.saturating_sub(display_width(text));
                self.text.extend(std::iter::repeat_n(' ', spaces));
            }
        }
        self.newline();
    }

    fn write_styled(&mut self, style: TextStyle, text: &str) {
        match (self.format.has_colours, style.code()) {
            (false, _) | (_, "") => self.text.push_str(text),
            (true, code) => {
                self.text.extend(["\x1b[", code, "m", text, "\x1b[0m"]);
            }
        }
    }
}

/// Wraps text between words, and splits words longer than a line. Leading blanks are kept. Control
/// characters are removed, because some text comes from other programs.
fn wrap(text: &str, width: usize) -> Vec<String> {
    let text = text
        .replace(|c: char| c.is_control() && c.is_whitespace(), " ")
        .replace(char::is_control, "");
    let options = Options::new(width).word_splitter(WordSplitter::NoHyphenation);
    textwrap::wrap(&text, options).into_iter().map(Cow::into_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_wraps_between_words_and_splits_long_ones() {
        assert_eq!(wrap("one two three", 7), ["one two", "three"]);
        assert_eq!(wrap("  0.1", 9), ["  0.1"]);
        assert_eq!(wrap("abcdefgh i", 3), ["abc", "def", "gh", "i"]);
        assert_eq!(wrap("", 3), [""]);
    }

    #[test]
    fn control_characters_are_removed() {
        assert_eq!(wrap("a\x1b[2Jb\u{7}", 20), ["a[2Jb"]);
    }
}

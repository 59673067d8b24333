//! What a terminal adds to the output of a command: a width, colours, and a line of progress.
//!
//! All escape sequences of commands come from here, and the text between them is escaped. A pipe or a file has no
//! [`Terminal`], and gets none of this.

use std::{borrow::Cow, env, io::IsTerminal, os::fd::AsFd, time::Duration};

use host::log::escape::escape;
use primitives::duration;
use textwrap::{Options, WordSplitter};

/// Columns of a terminal that does not report its size.
const DEFAULT_WIDTH: usize = 80;

/// Returns to the start of the line, and erases the line.
const ERASE_LINE: &str = "\r\x1b[K";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Terminal {
    pub width: usize,
    pub has_colours: bool,
    /// Whether a line can be replaced by another.
    pub shows_progress: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Style {
    Strong,
    Good,
    Planned,
    Warning,
    Bad,
}

impl Terminal {
    /// Returns `None` for a pipe or a file.
    pub fn of(stream: impl AsFd) -> Option<Self> {
        if !stream.as_fd().is_terminal() {
            return None;
        }

        let columns = rustix::termios::tcgetwinsize(&stream).map_or(0, |size| size.ws_col);
        let variable = |name: &str| env::var_os(name).and_then(|value| value.into_string().ok());
        Some(Self::new(
            columns.into(),
            variable("TERM").as_deref(),
            variable("NO_COLOR").as_deref(),
        ))
    }

    /// `columns` is 0 if unknown. The others are the values of `TERM` and `NO_COLOR`.
    pub fn new(columns: usize, term: Option<&str>, no_colour: Option<&str>) -> Self {
        let is_dumb = term == Some("dumb");
        Self {
            width: if columns == 0 { DEFAULT_WIDTH } else { columns },
            has_colours: !is_dumb && no_colour.is_none_or(str::is_empty),
            shows_progress: !is_dumb,
        }
    }

    /// Escapes a text of one line, and colours it.
    pub fn paint(self, style: Style, text: &str) -> String {
        let text = escape(text);
        if !self.has_colours || text.is_empty() {
            return text.into_owned();
        }

        let code = match style {
            Style::Strong => "1",
            Style::Good => "32",
            Style::Planned => "36",
            Style::Warning => "33",
            Style::Bad => "1;31",
        };
        format!("\x1b[{code}m{text}\x1b[0m")
    }

    /// Returns what replaces the line of progress; an empty `line` erases it. The line is cut before the last column,
    /// because the terminal could not erase a line that has wrapped.
    pub fn progress(self, line: &str) -> String {
        let shown: String = escape(line).chars().take(self.width.saturating_sub(1)).collect();
        format!("{ERASE_LINE}{shown}")
    }
}

/// Formats the remaining time for a line of progress, as in `9m30s left`.
pub fn time_left(left: Duration) -> String {
    format!("{} left", duration::format(Duration::from_secs(left.as_secs())))
}

/// Wraps text between words, and returns at least one line. A word that is too long gets a line of its own. A
/// no-break space keeps words together.
pub fn wrap(text: &str, width: usize) -> Vec<String> {
    let words = Vec::from_iter(text.split_ascii_whitespace()).join(" ");
    textwrap::wrap(&words, wrap_options(width).break_words(false))
        .into_iter()
        .map(Cow::into_owned)
        .collect()
}

/// Names with hyphens stay in one piece.
pub(crate) fn wrap_options(width: usize) -> Options<'static> {
    Options::new(width).word_splitter(WordSplitter::NoHyphenation)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_no_terminal() {
        assert_eq!(Terminal::of(tempfile::tempfile().unwrap()), None);
    }

    #[test]
    fn no_color_and_dumb_terminals_get_no_colours() {
        let painted = |terminal: Terminal| terminal.paint(Style::Bad, "lost");
        assert_eq!(painted(Terminal::new(80, Some("xterm"), Some(""))), "\x1b[1;31mlost\x1b[0m");
        assert_eq!(painted(Terminal::new(80, Some("xterm"), Some("1"))), "lost");
        assert_eq!(painted(Terminal::new(80, Some("dumb"), None)), "lost");
        assert!(!Terminal::new(80, Some("dumb"), None).shows_progress);
    }

    #[test]
    fn progress_is_escaped_and_stays_in_one_line() {
        let terminal = Terminal::new(13, None, None);
        assert_eq!(terminal.progress("a\n\x1b[2J and more"), "\r\x1b[Ka\\n\\u001b[2J");
    }

    #[test]
    fn text_wraps_between_words() {
        assert_eq!(wrap("one two three\u{a0}four 5", 7), ["one two", "three\u{a0}four", "5"]);
        assert_eq!(wrap("", 7), [""]);
    }
}

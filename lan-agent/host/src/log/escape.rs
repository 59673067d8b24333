//! Escapes text that comes from requests, for logs and terminals.
//!
//! Such text could otherwise forge lines, send commands to the terminal of the reader, or reverse the
//! order of what follows it. Everything else stays readable, in any language.

use std::{borrow::Cow, fmt::Write};

/// Escapes control characters, line breaks and bidirectional marks as in JSON: `\n`, `\u001b`. So JSON
/// remains valid and keeps its meaning.
pub fn escape(text: &str) -> Cow<'_, str> {
    escape_except(text, &[])
}

/// Escapes a text that may have several lines and columns.
pub fn escape_lines(text: &str) -> Cow<'_, str> {
    escape_except(text, &['\n', '\t'])
}

/// Like [`escape`], but keeps some characters.
pub fn escape_except<'a>(text: &'a str, kept: &[char]) -> Cow<'a, str> {
    let is_escaped = |letter: char| is_unsafe(letter) && !kept.contains(&letter);
    if !text.contains(is_escaped) {
        return Cow::Borrowed(text);
    }
    let mut escaped = String::with_capacity(text.len() + 16);
    for letter in text.chars() {
        match letter {
            letter if !is_escaped(letter) => escaped.push(letter),
            '\n' => escaped.push_str("\\n"),
            '\r' => escaped.push_str("\\r"),
            '\t' => escaped.push_str("\\t"),
            // None of them is above U+FFFF.
            letter => {
                let _infallible = write!(escaped, "\\u{:04x}", u32::from(letter));
            }
        }
    }
    Cow::Owned(escaped)
}

fn is_unsafe(letter: char) -> bool {
    let is_direction_or_line = matches!(
        letter,
        '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}'
    );
    letter.is_control() || is_direction_or_line
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_cannot_control_its_reader() {
        for (text, expected) in [
            ("a\nERROR b\r\t", "a\\nERROR b\\r\\t"),
            ("\u{1b}[31m\u{9b}1m\u{7f}\0", "\\u001b[31m\\u009b1m\\u007f\\u0000"),
            ("user\u{202e}nimda\u{2069}\u{200f}\u{2028}", "user\\u202enimda\\u2069\\u200f\\u2028"),
        ] {
            assert_eq!(escape(text), expected);
        }
        assert_eq!(escape_lines("a\n\tb\u{1b}"), "a\n\tb\\u001b");
    }

    #[test]
    fn ordinary_text_stays_readable() {
        for text in ["C:\\new \"a\"", "Zürich 東京 שלום", "👩\u{200d}💻", "e\u{301}"] {
            assert!(matches!(escape(text), Cow::Borrowed(same) if same == text));
        }
    }
}

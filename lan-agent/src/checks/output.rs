//! Output of checks, truncated and converted to text.
//!
//! The output of a program or a response body can have any length. [`OutputTail`] keeps its end,
//! which usually has the result, and counts the rest. A status message from an application keeps
//! its beginning instead ([`truncate_output`]). Both are Consul's rules. Truncation never splits a
//! character, and invalid UTF-8 is replaced by `U+FFFD`.

/// The end of a long output.
#[derive(Debug)]
pub(super) struct OutputTail {
    /// At most twice `len_max`, so that data is rarely moved.
    bytes: Vec<u8>,
    len_max: usize,
    total_len: u64,
}

impl OutputTail {
    pub(super) fn new(len_max: usize) -> Self {
        Self { bytes: Vec::new(), len_max, total_len: 0 }
    }

    pub(super) fn push(&mut self, bytes: &[u8]) {
        self.total_len += bytes.len() as u64;
        self.bytes.extend_from_slice(&bytes[bytes.len().saturating_sub(self.len_max)..]);
        if self.bytes.len() > 2 * self.len_max {
            self.bytes.drain(..self.bytes.len() - self.len_max);
        }
    }

    /// Returns the length of the whole output in bytes.
    pub(super) fn total_len(&self) -> u64 {
        self.total_len
    }

    pub(super) fn text(&self) -> String {
        let end = &self.bytes[self.bytes.len().saturating_sub(self.len_max)..];
        let whole = self.total_len == end.len() as u64;
        let end = if whole { end } else { skip_partial_char(end) };
        let mut text = String::from_utf8_lossy(end).into_owned();
        if text.len() > self.len_max {
            // Replacement characters are longer than the bytes that they replace.
            text.drain(..text.ceil_char_boundary(text.len() - self.len_max));
        }
        text
    }

    /// Returns the end as text, after a line with the full length if something is missing.
    pub(super) fn captured(&self) -> String {
        let text = self.text();
        if self.total_len <= self.len_max as u64 {
            return text;
        }
        format!("Captured {} of {} bytes\n...\n{text}", self.len_max, self.total_len)
    }
}

/// Returns the beginning of a text, with the full length if something is missing.
pub fn truncate_output(text: String, len_max: usize) -> String {
    if text.len() <= len_max {
        return text;
    }
    let beginning = &text[..text.floor_char_boundary(len_max)];
    format!("{beginning} ... (captured {len_max} of {} bytes)", text.len())
}

/// Skips the last bytes of a character that begins before.
fn skip_partial_char(bytes: &[u8]) -> &[u8] {
    const CONTINUATIONS_MAX: usize = 3;
    let partial = bytes.iter().take(CONTINUATIONS_MAX).take_while(|byte| *byte & 0xC0 == 0x80);
    &bytes[partial.count()..]
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn short_output_is_kept_completely() {
        let mut tail = OutputTail::new(5);
        tail.push(b"ab");
        tail.push(b"cde");
        assert_eq!(tail.captured(), "abcde");
    }

    #[test]
    fn long_output_keeps_its_end_and_counts_the_rest() {
        let mut tail = OutputTail::new(5);
        tail.push(b"abcdef");
        tail.push(b"gh");
        assert_eq!(tail.text(), "defgh");
        assert_eq!(tail.captured(), "Captured 5 of 8 bytes\n...\ndefgh");
    }

    #[test]
    fn truncation_keeps_characters_intact() {
        let mut tail = OutputTail::new(4);
        tail.push("aäöü".as_bytes());
        assert_eq!(tail.text(), "öü");
        let mut tail = OutputTail::new(5);
        tail.push("aäöü".as_bytes());
        assert_eq!(tail.text(), "öü");
        assert_eq!(truncate_output("äöü".to_owned(), 3), "ä ... (captured 3 of 6 bytes)");
        assert_eq!(truncate_output("äöü".to_owned(), 6), "äöü");
    }

    #[test]
    fn invalid_utf8_is_replaced_within_the_limit() {
        let mut tail = OutputTail::new(4);
        tail.push(&[0xFF; 100]);
        assert_eq!(tail.text(), "\u{FFFD}");
    }

    #[test]
    fn memory_use_does_not_depend_on_output_length() {
        let mut tail = OutputTail::new(8);
        for _ in 0..10_000 {
            tail.push(b"0123456789abcdef!");
        }
        assert!(tail.bytes.capacity() < 64, "{}", tail.bytes.capacity());
        assert_eq!(tail.total_len(), 170_000);
        assert_eq!(tail.text(), "9abcdef!");
    }

    proptest! {
        #[test]
        fn chunks_of_any_length_give_the_same_text(
            text in "\\PC{0,40}",
            cuts in proptest::collection::vec(1..9_usize, 0..20),
            len_max in 0..30_usize,
        ) {
            let mut tail = OutputTail::new(len_max);
            let mut rest = text.as_bytes();
            for cut in cuts {
                let (chunk, more) = rest.split_at(cut.min(rest.len()));
                tail.push(chunk);
                rest = more;
            }
            tail.push(rest);
            let end = &text[text.ceil_char_boundary(text.len().saturating_sub(len_max))..];
            prop_assert_eq!(tail.text(), end);
        }
    }
}

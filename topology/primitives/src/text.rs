//! Decodes text files written by users: UTF-8 and UTF-16, with or without a byte-order mark.
//!
//! Editors on Windows add byte-order marks, and PowerShell writes UTF-16 when output is redirected
//! to a file. Parsers only see the text.

/// Decodes the content of a text file.
///
/// Invalid bytes become U+FFFD, as in Go's JSON decoder. A file whose lines end with a single CR
/// gets LF line endings; CR LF is not changed.
pub fn decode(bytes: Vec<u8>) -> String {
    let text = match bytes.as_slice() {
        [0xef, 0xbb, 0xbf, text @ ..] => String::from_utf8_lossy(text).into_owned(),
        [0xff, 0xfe, text @ ..] => decode_utf16(text, u16::from_le_bytes),
        [0xfe, 0xff, text @ ..] => decode_utf16(text, u16::from_be_bytes),
        // No text format starts with a NUL character, and all of them start with ASCII.
        [first, 0, ..] if *first != 0 => decode_utf16(&bytes, u16::from_le_bytes),
        [0, second, ..] if *second != 0 => decode_utf16(&bytes, u16::from_be_bytes),
        _ => String::from_utf8(bytes)
            .unwrap_or_else(|error| String::from_utf8_lossy(error.as_bytes()).into_owned()),
    };
    if text.contains('\r') && !text.contains('\n') { text.replace('\r', "\n") } else { text }
}

/// Decodes UTF-16. An incomplete character at the end is ignored.
fn decode_utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> String {
    let (pairs, _incomplete) = bytes.as_chunks();
    let units = pairs.iter().map(|pair| unit(*pair));
    char::decode_utf16(units).map(|c| c.unwrap_or(char::REPLACEMENT_CHARACTER)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "{\"name\": \"Köln 🌉\"}\r\n";

    fn utf16(mark: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        mark.encode_utf16().chain(TEXT.encode_utf16()).flat_map(bytes).collect()
    }

    #[test]
    fn all_encodings_yield_the_same_text() {
        for mark in ["", "\u{feff}"] {
            assert_eq!(decode(format!("{mark}{TEXT}").into_bytes()), TEXT);
            assert_eq!(decode(utf16(mark, u16::to_le_bytes)), TEXT);
            assert_eq!(decode(utf16(mark, u16::to_be_bytes)), TEXT);
        }
    }

    #[test]
    fn short_files_are_decoded() {
        for (bytes, text) in
            [(&b""[..], ""), (b"a", "a"), (b"\xef\xbb\xbf", ""), (b"\xff\xfe", ""), (b"a\0b", "a")]
        {
            assert_eq!(decode(bytes.to_vec()), text, "{bytes:?}");
        }
    }

    #[test]
    fn invalid_bytes_are_replaced() {
        assert_eq!(decode(b"K\xf6ln".to_vec()), "K\u{fffd}ln");
        assert_eq!(decode(b"\xff\xfe\x00\xd8a\0".to_vec()), "\u{fffd}a");
    }

    #[test]
    fn lines_that_end_with_a_single_cr_are_separated() {
        assert_eq!(decode(b"a = 1\r# b\rc = 2".to_vec()), "a = 1\n# b\nc = 2");
        assert_eq!(decode(b"a\r\nb\r".to_vec()), "a\r\nb\r");
    }
}

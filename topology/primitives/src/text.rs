//! Decodes text files written by users: UTF-8 and UTF-16, with or without a byte-order mark.
//!
//! Editors on Windows add byte-order marks, and PowerShell writes UTF-16 when output is redirected
//! to a file. Parsers only see the text.

use std::io;

/// The error for bytes that are not text.
pub const DAMAGED: &str = "invalid character: save the file as UTF-8";

/// Decodes the content of a text file. Fails with the line of the first invalid character.
pub fn decode(bytes: Vec<u8>) -> io::Result<String> {
    let (text, is_valid) = decode_replacing(bytes);
    if is_valid {
        return Ok(text);
    }
    let before = text.split(char::REPLACEMENT_CHARACTER).next().unwrap_or_default();
    let line = before.split('\n').count();
    Err(io::Error::new(io::ErrorKind::InvalidData, format!("line {line}: {DAMAGED}")))
}

/// Decodes a file whose comments may be in any encoding. Invalid bytes become U+FFFD, so the parser must reject that
/// character in values.
pub fn decode_lossy(bytes: Vec<u8>) -> String {
    decode_replacing(bytes).0
}

/// Returns the text, and whether all characters were valid. A file whose lines end with a single CR gets LF line
/// endings; CR LF is not changed.
fn decode_replacing(bytes: Vec<u8>) -> (String, bool) {
    let (text, is_valid) = match bytes.as_slice() {
        [0xef, 0xbb, 0xbf, text @ ..] => decode_utf8(text),
        [0xff, 0xfe, text @ ..] => decode_utf16(text, u16::from_le_bytes),
        [0xfe, 0xff, text @ ..] => decode_utf16(text, u16::from_be_bytes),
        // No text format starts with a NUL character, and all of them start with ASCII.
        [first, 0, ..] if *first != 0 => decode_utf16(&bytes, u16::from_le_bytes),
        [0, second, ..] if *second != 0 => decode_utf16(&bytes, u16::from_be_bytes),
        text => decode_utf8(text),
    };
    let has_single_cr = text.contains('\r') && !text.contains('\n');
    (if has_single_cr { text.replace('\r', "\n") } else { text }, is_valid)
}

fn decode_utf8(bytes: &[u8]) -> (String, bool) {
    (String::from_utf8_lossy(bytes).into_owned(), str::from_utf8(bytes).is_ok())
}

/// An incomplete character at the end is ignored: `echo >>` appends a line break of one byte.
fn decode_utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> (String, bool) {
    let (pairs, _incomplete) = bytes.as_chunks();
    let units: Vec<u16> = pairs.iter().map(|pair| unit(*pair)).collect();
    (String::from_utf16_lossy(&units), String::from_utf16(&units).is_ok())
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
            assert_eq!(decode(format!("{mark}{TEXT}").into_bytes()).unwrap(), TEXT);
            assert_eq!(decode(utf16(mark, u16::to_le_bytes)).unwrap(), TEXT);
            assert_eq!(decode(utf16(mark, u16::to_be_bytes)).unwrap(), TEXT);
        }
    }

    #[test]
    fn short_files_are_decoded() {
        for (bytes, text) in
            [(&b""[..], ""), (b"a", "a"), (b"\xef\xbb\xbf", ""), (b"\xff\xfe", ""), (b"a\0b", "a")]
        {
            assert_eq!(decode(bytes.to_vec()).unwrap(), text, "{bytes:?}");
        }
    }

    #[test]
    fn invalid_bytes_are_rejected_with_their_line() {
        for bytes in [&b"a\nK\xf6ln"[..], b"\xff\xfe\n\0\x00\xd8a\0"] {
            let error = decode(bytes.to_vec()).unwrap_err().to_string();
            assert_eq!(error, "line 2: invalid character: save the file as UTF-8");
        }
        assert_eq!(decode("\u{fffd}".into()).unwrap(), "\u{fffd}");
    }

    #[test]
    fn lossy_decoding_replaces_invalid_bytes() {
        assert_eq!(decode_lossy(b"K\xf6ln".to_vec()), "K\u{fffd}ln");
        assert_eq!(decode_lossy(b"\xff\xfe\x00\xd8a\0".to_vec()), "\u{fffd}a");
    }

    #[test]
    fn lines_that_end_with_a_single_cr_are_separated() {
        assert_eq!(decode_lossy(b"a = 1\r# b\rc = 2".to_vec()), "a = 1\n# b\nc = 2");
        assert_eq!(decode_lossy(b"a\r\nb\r".to_vec()), "a\r\nb\r");
    }
}

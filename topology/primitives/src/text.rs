//! Decodes text files written by users: UTF-8, and UTF-16 with a byte-order mark.
//!
//! Editors on Windows add byte-order marks, and PowerShell writes UTF-16 when output is redirected
//! to a file. Parsers only see the text.

use std::io;

use encoding_rs::UTF_8;

/// The error for bytes that are not text.
pub const DAMAGED: &str = "invalid character: save the file as UTF-8";

/// Decodes the content of a text file. Fails with the line of the first invalid character.
pub fn decode(bytes: Vec<u8>) -> io::Result<String> {
    let (text, _encoding, has_errors) = UTF_8.decode(&bytes);
    if !has_errors {
        return Ok(text.into_owned());
    }
    let before = text.split(char::REPLACEMENT_CHARACTER).next().unwrap_or_default();
    let line = before.split('\n').count();
    Err(io::Error::new(io::ErrorKind::InvalidData, format!("line {line}: {DAMAGED}")))
}

/// Decodes a file whose comments may be in any encoding. Invalid bytes become U+FFFD, so the parser must reject that
/// character in values.
pub fn decode_lossy(bytes: Vec<u8>) -> String {
    UTF_8.decode(&bytes).0.into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "{\"name\": \"Köln 🌉\"}\r\n";

    #[test]
    fn all_encodings_yield_the_same_text() {
        let marked = format!("\u{feff}{TEXT}");
        let utf16 = |bytes: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(bytes).collect();
        for bytes in
            [TEXT.into(), marked.clone().into(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)]
        {
            assert_eq!(decode(bytes).unwrap(), TEXT);
        }
    }

    #[test]
    fn short_files_are_decoded() {
        for (bytes, text) in [(&b""[..], ""), (b"a", "a"), (b"\xef\xbb\xbf", ""), (b"\xff\xfe", "")]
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
}

//! The decoder for base64 that people and programs send: values, scripts and keys.

use base64::{DecodeError, Engine, prelude::BASE64_STANDARD};

/// Decodes base64. Ignores line breaks and spaces, because tools such as `base64` and `openssl` wrap
/// their output.
pub fn decode(text: impl AsRef<[u8]>) -> Result<Vec<u8>, DecodeError> {
    let text = text.as_ref();
    if !text.iter().any(u8::is_ascii_whitespace) {
        return BASE64_STANDARD.decode(text);
    }
    let compact: Vec<u8> =
        text.iter().copied().filter(|byte| !byte.is_ascii_whitespace()).collect();
    BASE64_STANDARD.decode(compact)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_breaks_are_ignored() {
        for text in ["dmFsdWUx", "dmFs\ndWUx\n", " dmFs\r\ndWUx\r\n"] {
            assert_eq!(decode(text).unwrap(), b"value1");
        }
        assert!(decode("dmFs-dWUx").is_err());
    }
}

//! Writes JSON like Go: characters with a meaning in HTML are escaped, and bytes are base64.

use std::{
    io::{self, Write},
    time::Duration,
};

use base64::{engine::general_purpose::STANDARD, write::EncoderWriter};
use serde::{Serialize, Serializer};
use serde_json::ser::{CharEscape, Formatter};

/// Appends a value. It must consist of texts, numbers, lists, and maps with texts as keys.
pub fn write(out: &mut Vec<u8>, value: &(impl Serialize + ?Sized)) {
    value
        .serialize(&mut serde_json::Serializer::with_formatter(out, GoFormatter))
        .expect("JSON can encode texts, numbers, lists, and maps with text keys");
}

/// Appends a text. This is much faster than [`write()`] if no character needs an escape.
pub fn write_text(out: &mut Vec<u8>, text: &str) {
    let is_special = |byte| matches!(byte, 0..=0x1f | b'"' | b'\\') || may_need_escape(byte);
    if text.bytes().any(is_special) {
        return write(out, text);
    }
    out.push(b'"');
    out.extend_from_slice(text.as_bytes());
    out.push(b'"');
}

/// Returns a value as text.
pub fn to_string(value: &(impl Serialize + ?Sized)) -> String {
    let mut out = Vec::new();
    write(&mut out, value);
    String::from_utf8(out).expect("JSON is UTF-8")
}

/// Writes a duration as text, such as `1m30s`.
pub fn duration<S: Serializer>(time: &Duration, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&primitives::duration::format(*time))
}

/// For fields that are durations in Go's text form: `#[serde(with = "duration_text")]`.
pub(crate) mod duration_text {
    use std::time::Duration;

    use serde::{Deserialize, Deserializer, de::Error};

    pub(crate) use super::duration as serialize;

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Duration, D::Error> {
        primitives::duration::parse(&String::deserialize(from)?).map_err(D::Error::custom)
    }
}

/// For fields that Go omits if they have their zero value.
pub(crate) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// Tells whether a character that starts with this byte may need an escape in Go only. The line
/// separators start with the last one, as many other characters do.
fn may_need_escape(byte: u8) -> bool {
    matches!(byte, b'<' | b'>' | b'&' | 0xe2)
}

struct GoFormatter;

impl Formatter for GoFormatter {
    fn write_string_fragment<W: ?Sized + Write>(
        &mut self,
        writer: &mut W,
        fragment: &str,
    ) -> io::Result<()> {
        let mut written = 0;
        if fragment.bytes().any(may_need_escape) {
            for (at, text) in fragment.match_indices(['<', '>', '&', '\u{2028}', '\u{2029}']) {
                writer.write_all(&fragment.as_bytes()[written..at])?;
                for character in text.chars() {
                    write!(writer, "\\u{:04x}", u32::from(character))?;
                }
                written = at + text.len();
            }
        }
        writer.write_all(&fragment.as_bytes()[written..])
    }

    fn write_char_escape<W: ?Sized + Write>(
        &mut self,
        writer: &mut W,
        escape: CharEscape,
    ) -> io::Result<()> {
        writer.write_all(match escape {
            CharEscape::Quote => b"\\\"",
            CharEscape::ReverseSolidus => b"\\\\",
            CharEscape::Solidus => b"/",
            CharEscape::LineFeed => b"\\n",
            CharEscape::CarriageReturn => b"\\r",
            CharEscape::Tab => b"\\t",
            CharEscape::Backspace => b"\\u0008",
            CharEscape::FormFeed => b"\\u000c",
            CharEscape::AsciiControl(byte) => return write!(writer, "\\u{byte:04x}"),
        })
    }

    fn write_byte_array<W: ?Sized + Write>(
        &mut self,
        writer: &mut W,
        value: &[u8],
    ) -> io::Result<()> {
        writer.write_all(b"\"")?;
        let mut encoder = EncoderWriter::new(&mut *writer, &STANDARD);
        encoder.write_all(value)?;
        encoder.finish()?;
        drop(encoder);
        writer.write_all(b"\"")
    }
}

//! Values of keys in a text field, and back without changes.
//!
//! Browsers change line breaks to CR LF, so the form remembers those of the value. What a text field
//! cannot contain unchanged is edited as hexadecimal numbers.

use data_encoding::{HEXLOWER, HEXLOWER_PERMISSIVE};

use crate::request::Fields;

/// How a value is edited.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ValueFormat {
    Text,
    /// Text that must be valid JSON.
    Json,
    Hex,
}

impl ValueFormat {
    /// All formats with their names in forms and their labels.
    pub(crate) const ALL: [(Self, &str, &str); 3] = [
        (Self::Text, "text", "Text"),
        (Self::Json, "json", "JSON (validated)"),
        (Self::Hex, "hex", "Binary (hexadecimal)"),
    ];

    fn from_name(name: &str) -> Self {
        let named = Self::ALL.into_iter().find(|(_, known, _)| *known == name);
        named.map_or(Self::Text, |(format, ..)| format)
    }

    /// Chooses the format for an existing value.
    fn of(value: &[u8]) -> Self {
        match std::str::from_utf8(value) {
            Ok(text) if !is_editable(text) => Self::Hex,
            Ok(text) if is_document(text) => Self::Json,
            Ok(_) => Self::Text,
            Err(_) => Self::Hex,
        }
    }
}

/// Tells whether a text field keeps the text, apart from consistent line breaks.
fn is_editable(text: &str) -> bool {
    let without_breaks = text.replace("\r\n", "\n");
    let is_mixed = text.contains("\r\n")
        && without_breaks.matches('\n').count() != text.matches("\r\n").count();
    let is_plain = |c: char| !c.is_control() || matches!(c, '\n' | '\t');
    !is_mixed && without_breaks.chars().all(is_plain)
}

/// Tells whether a text is a JSON object or list. Numbers and words are edited as text.
fn is_document(text: &str) -> bool {
    text.trim_start().starts_with(['{', '['])
        && serde_json::from_str::<serde::de::IgnoredAny>(text).is_ok()
}

/// The content of the form.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ValueForm {
    pub(crate) format: ValueFormat,
    pub(crate) text: String,
    /// Whether lines end with CR LF.
    pub(crate) crlf: bool,
}

impl ValueForm {
    pub(crate) fn of(value: &[u8]) -> Self {
        let format = ValueFormat::of(value);
        let text = match format {
            ValueFormat::Hex => hex(value),
            ValueFormat::Text | ValueFormat::Json => String::from_utf8_lossy(value).into_owned(),
        };
        Self { format, crlf: text.contains("\r\n"), text: text.replace("\r\n", "\n") }
    }

    pub(crate) fn from_fields(form: &Fields) -> Self {
        Self {
            format: ValueFormat::from_name(form.get("format")),
            text: form.get("value").replace("\r\n", "\n"),
            crlf: form.has("crlf"),
        }
    }

    /// Returns the value, or why the text is invalid.
    pub(crate) fn value(&self) -> Result<Vec<u8>, String> {
        match self.format {
            ValueFormat::Hex => unhex(&self.text),
            ValueFormat::Json => match serde_json::from_str::<serde::de::IgnoredAny>(&self.text) {
                Ok(_) => Ok(self.encoded()),
                Err(error) => Err(format!("This is not valid JSON: {error}")),
            },
            ValueFormat::Text => Ok(self.encoded()),
        }
    }

    fn encoded(&self) -> Vec<u8> {
        if self.crlf {
            self.text.replace('\n', "\r\n").into_bytes()
        } else {
            self.text.clone().into_bytes()
        }
    }
}

/// 32 bytes per line, in groups of 4.
fn hex(value: &[u8]) -> String {
    let line = |bytes: &[u8]| {
        bytes.chunks(4).map(|group| HEXLOWER.encode(group)).collect::<Vec<_>>().join(" ")
    };
    value.chunks(32).map(line).collect::<Vec<_>>().join("\n")
}

fn unhex(text: &str) -> Result<Vec<u8>, String> {
    let digits = String::from_iter(text.split_whitespace());
    if let Some(other) = digits.chars().find(|c| !c.is_ascii_hexdigit()) {
        return Err(format!("{other:?} is not a hexadecimal digit"));
    }
    let decoded = HEXLOWER_PERMISSIVE.decode(digits.as_bytes());
    decoded.map_err(|_| "The number of hexadecimal digits is odd: one is missing".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What a browser sends for a form: line breaks are CR LF.
    fn submit(form: &ValueForm) -> ValueForm {
        let text = form.text.replace('\n', "\r\n");
        let encoded = crate::links::Url::new("").with("value", &text);
        let crlf = if form.crlf { "&crlf=1" } else { "" };
        let named = ValueFormat::ALL.into_iter().find(|(format, ..)| *format == form.format);
        let body = format!("{}&format={}{crlf}", &encoded.as_str()[1..], named.unwrap().1);
        ValueForm::from_fields(&Fields::parse(&body))
    }

    #[test]
    fn values_survive_editing_unchanged() {
        let all: Vec<u8> = (0..=255).collect();
        for value in [
            &b""[..],
            b"plain",
            b"\nfirst line is empty\n",
            b"dos\r\nlines\r\n",
            b"mixed\r\nlines\n",
            b"lone\rreturn",
            b" {\"a\": [1, 2]} \n",
            "ü + & = % 😀".as_bytes(),
            b"\0",
            &all,
        ] {
            let form = ValueForm::of(value);
            assert_eq!(submit(&form).value().as_deref(), Ok(value), "{form:?}");
        }
    }

    #[test]
    fn formats_fit_the_values() {
        assert_eq!(ValueFormat::of(b"{\"a\": 1}"), ValueFormat::Json);
        assert_eq!(ValueFormat::of(b"{a"), ValueFormat::Text);
        assert_eq!(ValueFormat::of(b"17"), ValueFormat::Text);
        assert_eq!(ValueFormat::of(b"\xff"), ValueFormat::Hex);
    }

    #[test]
    fn invalid_texts_are_explained() {
        let form = |format, text: &str| ValueForm { format, text: text.to_owned(), crlf: false };
        let error = |format, text| form(format, text).value().unwrap_err();
        assert!(error(ValueFormat::Json, "{").contains("not valid JSON"));
        assert!(error(ValueFormat::Hex, "0x").contains("'x'"));
        assert!(error(ValueFormat::Hex, "012").contains("odd"));
    }
}

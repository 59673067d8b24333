//! Indents JSON like Go (`?pretty`).

const INDENT: &[u8] = b"    ";

/// Indents compact JSON by four spaces and appends a newline. Empty lists and objects stay on one
/// line. Works on bytes, so numbers keep their exact form, and accepts input in parts.
#[derive(Debug, Default)]
pub(super) struct Indenter {
    depth: usize,
    in_string: bool,
    escaped: bool,
    /// Whether the last byte opened a list or object, which may be empty.
    opened: bool,
}

impl Indenter {
    pub(super) fn indent(&mut self, compact: &[u8], out: &mut Vec<u8>) {
        for &byte in compact {
            if self.in_string {
                out.push(byte);
                self.in_string = self.escaped || byte != b'"';
                self.escaped = !self.escaped && byte == b'\\';
                continue;
            }
            if matches!(byte, b' ' | b'\n' | b'\t' | b'\r') {
                continue;
            }
            let opened = std::mem::take(&mut self.opened);
            let closes = matches!(byte, b'}' | b']');
            if closes {
                self.depth = self.depth.saturating_sub(1);
            }
            if opened != closes {
                self.break_line(out);
            }
            out.push(byte);
            match byte {
                b'"' => self.in_string = true,
                b'{' | b'[' => {
                    self.depth += 1;
                    self.opened = true;
                }
                b',' => self.break_line(out),
                b':' => out.push(b' '),
                _ => {}
            }
        }
    }

    pub(super) fn finish(self, out: &mut Vec<u8>) {
        out.push(b'\n');
    }

    fn break_line(&self, out: &mut Vec<u8>) {
        out.push(b'\n');
        for _ in 0..self.depth {
            out.extend_from_slice(INDENT);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Indents input in parts of `len` bytes.
    fn in_parts(compact: &[u8], len: usize) -> Vec<u8> {
        let mut indenter = Indenter::default();
        let mut out = Vec::new();
        compact.chunks(len).for_each(|part| indenter.indent(part, &mut out));
        indenter.finish(&mut out);
        out
    }

    fn pretty(compact: &[u8]) -> Vec<u8> {
        in_parts(compact, usize::MAX)
    }

    #[test]
    fn indents_like_go() {
        let compact = br#"[{"Key":"a,\"{","Value":null,"Tags":{},"L":[1,2],"E":[]}]"#;
        let expected = "[\n    {\n        \"Key\": \"a,\\\"{\",\n        \"Value\": null,\n        \
                        \"Tags\": {},\n        \"L\": [\n            1,\n            2\n        ],\n        \
                        \"E\": []\n    }\n]\n";
        assert_eq!(pretty(compact), expected.as_bytes());
        assert_eq!(in_parts(compact, 1), expected.as_bytes());
        assert_eq!(pretty(b"true"), b"true\n");
    }

    proptest! {
        #[test]
        fn indenting_preserves_the_value(texts: Vec<String>, numbers: Vec<u64>) {
            let value = serde_json::json!({ "texts": texts, "numbers": numbers });
            let compact = serde_json::to_vec(&value).unwrap();
            let read: serde_json::Value = serde_json::from_slice(&pretty(&compact)).unwrap();
            prop_assert_eq!(read, value);
        }

        #[test]
        fn accepts_any_bytes(bytes: Vec<u8>) {
            pretty(&bytes);
        }
    }
}

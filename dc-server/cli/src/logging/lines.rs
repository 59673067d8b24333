//! Escapes each log message as a whole, whatever its fields contain.

use std::io::{self, Write};

use host::log::escape::escape;
use tracing::Metadata;
use tracing_subscriber::fmt::MakeWriter;

/// Writes each message as one line without characters that control a terminal. Wraps a writer, or what makes writers.
pub(super) struct EscapedLines<M> {
    pub(super) output: M,
    /// Whether to colour the lines. Only this module does: escape sequences that are already in a line
    /// may come from a request, and are made visible.
    pub(super) colours: bool,
}

impl<'a, M: MakeWriter<'a>> MakeWriter<'a> for EscapedLines<M> {
    type Writer = EscapedLines<M::Writer>;

    fn make_writer(&'a self) -> Self::Writer {
        EscapedLines { output: self.output.make_writer(), colours: self.colours }
    }

    fn make_writer_for(&'a self, meta: &Metadata<'_>) -> Self::Writer {
        EscapedLines { output: self.output.make_writer_for(meta), colours: self.colours }
    }
}

impl<W: Write> Write for EscapedLines<W> {
    /// `message` is complete, and ends with a line break.
    fn write(&mut self, message: &[u8]) -> io::Result<usize> {
        let text = String::from_utf8_lossy(message);
        let line = escape(text.strip_suffix('\n').unwrap_or(&text));
        let line = if self.colours { in_colours(&line).into() } else { line };
        self.output.write_all(format!("{line}\n").as_bytes())?;
        Ok(message.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.output.flush()
    }
}

/// Adds colours to the time and the severity, which has five letters and begins every message.
fn in_colours(line: &str) -> String {
    let parts =
        line.split_once(' ').and_then(|(time, rest)| Some((time, rest.split_at_checked(5)?)));
    let Some((time, (severity, rest))) = parts else { return line.to_owned() };
    let colour = match severity.trim_start() {
        "ERROR" => 31,
        "WARN" => 33,
        "INFO" => 32,
        "DEBUG" => 34,
        _ => 35,
    };
    format!("\u{1b}[2m{time}\u{1b}[0m \u{1b}[{colour}m{severity}\u{1b}[0m{rest}")
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use parking_lot::Mutex;
    use tracing_subscriber::layer::SubscriberExt;

    use super::super::format_layer;

    const FORGED: &str = "a\n2026-01-01T00:00:00Z ERROR forged \u{1b}[31m \u{202e}\u{9b}";

    #[derive(Clone, Default)]
    struct Written(Arc<Mutex<Vec<u8>>>);

    impl std::io::Write for Written {
        fn write(&mut self, text: &[u8]) -> std::io::Result<usize> {
            self.0.lock().write(text)
        }

        fn flush(&mut self) -> std::io::Result<()> {
            Ok(())
        }
    }

    fn log(json: bool, colours: bool) -> String {
        let written = Written::default();
        let output = written.clone();
        let layer = format_layer(json, colours, move || output.clone());
        let subscriber = tracing_subscriber::registry().with(layer);
        tracing::subscriber::with_default(subscriber, || {
            let span = tracing::info_span!("request", id = %FORGED);
            span.in_scope(
                || tracing::info!(shown = %FORGED, debug = ?FORGED, text = FORGED, "{FORGED}"),
            );
        });
        String::from_utf8(written.0.lock().clone()).unwrap()
    }

    #[test]
    fn fields_cannot_forge_lines_or_control_terminals() {
        for (json, colours) in [(false, false), (false, true), (true, false)] {
            let text = log(json, colours);
            assert_eq!(text.matches('\n').count(), 1, "{text}");
            assert!(!text.contains("\u{1b}[31m"), "{text}");
            assert_eq!(text.contains("\u{1b}[32m INFO\u{1b}[0m "), colours, "{text}");
            assert!(!text.contains(['\u{202e}', '\u{9b}']), "{text}");
            assert!(text.matches("forged").count() >= 5, "{text}");
        }
        let value: serde_json::Value = serde_json::from_str(&log(true, false)).unwrap();
        assert_eq!(value["fields"]["text"], FORGED, "JSON keeps the text");
    }
}

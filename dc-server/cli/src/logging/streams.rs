//! Live log streams for clients of `/v1/agent/monitor`, each with its own log level.
//!
//! There is one stream for text and one for JSON. Each is a layer beside the agent's own log. Its
//! filter passes the most verbose level that any listener requested, and nothing without
//! listeners, so that unused log events cost nothing extra.

use std::{
    io::{self, Write},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use bytes::Bytes;
use host::log::{LogFormat, LogLines, LogSink, LogSource, channel};
use parking_lot::Mutex;
use tracing::{Level, Metadata};
use tracing_subscriber::{
    Layer, Registry,
    filter::Targets,
    fmt::{self as form, MakeWriter},
    reload,
};

use super::{filter_for, lines::EscapedLines};

/// Maximum number of listeners per format.
const LISTENERS_MAX: usize = 32;

/// Text and JSON stream. Clones share the listeners.
#[derive(Clone)]
pub struct LogStreams {
    text: Arc<LogStream>,
    json: Arc<LogStream>,
}

struct LogStream {
    listeners: Mutex<Vec<LogListener>>,
    filter: reload::Handle<Targets, Registry>,
    ids: AtomicU64,
}

struct LogListener {
    id: u64,
    level: Level,
    filter: Targets,
    sink: LogSink,
}

type BoxedLayer = Box<dyn Layer<Registry> + Send + Sync>;

impl LogStreams {
    /// Creates both streams and their layers.
    pub(super) fn new() -> (Self, Vec<BoxedLayer>) {
        let (text_filter, handle) = reload::Layer::new(Targets::new());
        let text = LogStream::new(handle);
        let (json_filter, handle) = reload::Layer::new(Targets::new());
        let json = LogStream::new(handle);
        let text_layer = form::layer().with_ansi(false);
        let escaped = |stream: &Arc<LogStream>| EscapedLines {
            output: StreamWriter(stream.clone()),
            colours: false,
        };
        let text_layer = text_layer.with_writer(escaped(&text)).with_filter(text_filter);
        let json_layer = form::layer().json().with_writer(escaped(&json));
        let layers: Vec<BoxedLayer> =
            vec![Box::new(text_layer), Box::new(json_layer.with_filter(json_filter))];
        (Self { text, json }, layers)
    }
}

impl LogSource for LogStreams {
    fn subscribe(&self, format: LogFormat) -> Option<LogLines> {
        let stream = if format.json { &self.json } else { &self.text };
        stream.clone().listen(format.level)
    }
}

impl LogStream {
    fn new(filter: reload::Handle<Targets, Registry>) -> Arc<Self> {
        Arc::new(Self { listeners: Mutex::default(), filter, ids: AtomicU64::new(0) })
    }

    fn listen(self: Arc<Self>, level: Level) -> Option<LogLines> {
        let id = self.ids.fetch_add(1, Ordering::Relaxed);
        let stream = self.clone();
        let mut listeners = self.listeners.lock();
        if listeners.len() >= LISTENERS_MAX {
            return None;
        }
        let (sink, lines) = channel(move || {
            let mut listeners = stream.listeners.lock();
            listeners.retain(|listener| listener.id != id);
            stream.update_filter(&listeners);
        });
        listeners.push(LogListener { id, level, filter: listener_filter(level), sink });
        self.update_filter(&listeners);
        Some(lines)
    }

    /// Passes the most verbose level that any listener requested.
    fn update_filter(&self, listeners: &[LogListener]) {
        let max_level = listeners.iter().map(|listener| listener.level).max();
        let new_filter = max_level.map_or_else(Targets::new, listener_filter);
        // This fails only if the subscriber no longer exists.
        let _closed = self.filter.modify(|filter| *filter = new_filter);
    }
}

/// Filter for a listener. Libraries are limited to `info`: below that level, they would log the
/// transmission of this stream itself, in an endless loop.
fn listener_filter(level: Level) -> Targets {
    filter_for(level.min(Level::DEBUG))
        .with_targets(super::OWN_CRATES.map(|target| (target, level)))
}

/// Creates a writer for each event.
struct StreamWriter(Arc<LogStream>);

/// Listeners of the current event.
struct LineWriter(Vec<LogSink>);

impl<'a> MakeWriter<'a> for StreamWriter {
    type Writer = LineWriter;

    fn make_writer(&'a self) -> LineWriter {
        LineWriter(Vec::new())
    }

    fn make_writer_for(&'a self, meta: &Metadata<'_>) -> LineWriter {
        let listeners = self.0.listeners.lock();
        let matches = |it: &&LogListener| it.filter.would_enable(meta.target(), meta.level());
        LineWriter(listeners.iter().filter(matches).map(|it| it.sink.clone()).collect())
    }
}

impl Write for LineWriter {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        if !self.0.is_empty() {
            let bytes = Bytes::copy_from_slice(line);
            self.0.iter().for_each(|sink| sink.send(bytes.clone()));
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use host::log::LogLine;
    use tracing::Subscriber;
    use tracing_subscriber::{filter::LevelFilter, layer::SubscriberExt};

    use super::*;

    /// Returns all lines received so far.
    fn received(lines: &mut LogLines) -> Vec<String> {
        let next = || lines.next().now_or_never().flatten();
        std::iter::from_fn(next)
            .map(|line| match line {
                LogLine::Text(text) => String::from_utf8(text.to_vec()).unwrap(),
                LogLine::Lost(lost) => panic!("{lost} lost"),
            })
            .collect()
    }

    #[test]
    fn each_listener_has_its_own_level() {
        let (streams, layers) = LogStreams::new();
        let subscriber = Arc::new(tracing_subscriber::registry().with(layers));
        let _logging = tracing::subscriber::set_default(subscriber.clone());
        // `enabled!` would also depend on the subscribers of other tests.
        let max_level = || subscriber.max_level_hint().unwrap();
        assert_eq!(max_level(), LevelFilter::OFF, "no listeners");
        let mut verbose =
            streams.subscribe(LogFormat { level: Level::TRACE, json: false }).unwrap();
        tracing::trace!(target: "dc_server", "one");
        let mut terse = streams.subscribe(LogFormat { level: Level::WARN, json: true }).unwrap();
        tracing::debug!(target: "lan_agent::http", "two");
        tracing::warn!(target: "topology", number = 3, "three");
        tracing::debug!(target: "h2::codec", "a frame of this stream");
        let text = received(&mut verbose);
        assert_eq!(text.len(), 3, "{text:?}");
        assert!(text[0].contains("TRACE") && text[0].ends_with("one\n"), "{text:?}");
        let json = received(&mut terse);
        assert_eq!(json.len(), 1, "{json:?}");
        let value: serde_json::Value = serde_json::from_str(&json[0]).unwrap();
        assert_eq!(value["fields"]["number"], 3);
        drop(verbose);
        assert_eq!(max_level(), LevelFilter::WARN, "the verbose listener is gone");
        drop(terse);
        assert_eq!(max_level(), LevelFilter::OFF);
    }

    #[test]
    fn listener_count_is_limited() {
        let (streams, layers) = LogStreams::new();
        let _logging =
            tracing::subscriber::set_default(tracing_subscriber::registry().with(layers));
        let format = LogFormat { level: Level::INFO, json: false };
        let all: Vec<_> = (0..LISTENERS_MAX).map(|_| streams.subscribe(format).unwrap()).collect();
        assert!(streams.subscribe(format).is_none());
        drop(all);
        assert!(streams.subscribe(format).is_some());
    }
}

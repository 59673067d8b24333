//! Passes the ended spans of requests to the exporter of traces.
//!
//! They arrive as events ([`ENDED_SPANS`]). The filter rejects these until an exporter starts, and
//! then no span is created at all.

use std::{
    fmt,
    sync::{Arc, OnceLock},
};

use api::rpc::span::ENDED_SPANS;
use host::spans::{EndedSpan, SpanQueue};
use serde_json::Value;
use time::OffsetDateTime;
use tracing::{
    Event, Subscriber,
    field::{Field, Visit},
    level_filters::LevelFilter,
};
use tracing_subscriber::{
    Layer, Registry,
    filter::Targets,
    layer::Context,
    reload::{self, Handle},
};

/// Starts the export of spans. Clones share the exporter.
#[derive(Clone)]
pub struct SpanExport {
    queue: Arc<OnceLock<SpanQueue>>,
    filter: Handle<Targets, Registry>,
}

struct SpanLayer(Arc<OnceLock<SpanQueue>>);

/// The fields of an event.
#[derive(Default)]
struct SpanFields {
    span: EndedSpan,
    took_ns: u64,
    /// Whether the client records the trace, regardless of the sample ratio.
    sampled: bool,
}

impl SpanExport {
    pub(super) fn new() -> (Self, Box<dyn Layer<Registry> + Send + Sync>) {
        let queue = Arc::new(OnceLock::new());
        let (filter, handle) = reload::Layer::new(Targets::new());
        let layer = SpanLayer(queue.clone()).with_filter(filter);
        (Self { queue, filter: handle }, Box::new(layer))
    }

    /// Sends all spans to this queue from now on. Has no effect if there is one already.
    pub fn start(&self, queue: SpanQueue) {
        if self.queue.set(queue).is_err() {
            return;
        }
        let enabled = Targets::new().with_target(ENDED_SPANS, LevelFilter::INFO);
        // This fails only if the subscriber no longer exists.
        let _closed = self.filter.modify(|filter| *filter = enabled);
    }
}

impl<S: Subscriber> Layer<S> for SpanLayer {
    fn on_event(&self, event: &Event<'_>, _context: Context<'_, S>) {
        let Some(queue) = self.0.get() else { return };
        let mut fields = SpanFields::default();
        event.record(&mut fields);
        let SpanFields { span, took_ns, sampled } = fields;
        if sampled || queue.is_sampled(span.trace) {
            let now = OffsetDateTime::now_utc().unix_timestamp_nanos();
            let ended_ns = u64::try_from(now).unwrap_or_default();
            queue.push(EndedSpan {
                started_ns: ended_ns.saturating_sub(took_ns),
                ended_ns,
                ..span
            });
        }
    }
}

impl SpanFields {
    fn add(&mut self, field: &Field, value: impl Into<Value>) {
        self.span.attributes.push((field.name(), value.into()));
    }
}

impl Visit for SpanFields {
    fn record_u128(&mut self, field: &Field, value: u128) {
        if field.name() == "trace" {
            self.span.trace = value;
        }
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        match field.name() {
            "id" => self.span.id = value,
            "parent" => self.span.parent = Some(value),
            "took_ns" => self.took_ns = value,
            _ => self.add(field, value),
        }
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        match field.name() {
            "sampled" => self.sampled = value,
            _ => self.add(field, value),
        }
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.span.failed |= field.name() == "error.type";
        match field.name() {
            "name" => self.span.name = value.to_owned(),
            _ => self.add(field, value),
        }
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.add(field, format!("{value:?}"));
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use api::rpc::{
        TraceId,
        span::{RequestSpan, SpanContext, SpanResult, SpanSubject, are_exported},
    };
    use futures::FutureExt;
    use primitives::series::Counter;
    use tokio::sync::mpsc;
    use tracing_subscriber::layer::SubscriberExt;
    use uuid::Uuid;

    use super::*;

    #[tokio::test]
    async fn ended_spans_reach_the_exporter_after_it_has_started() {
        let (export, layer) = SpanExport::new();
        let subscriber = Arc::new(tracing_subscriber::registry().with(vec![layer]));
        let _logging = tracing::subscriber::set_default(subscriber.clone());
        // `are_exported` would also depend on the subscribers of other tests.
        assert_eq!(subscriber.max_level_hint(), Some(LevelFilter::OFF));
        let (sender, mut exported) = mpsc::channel(8);
        export.start(SpanQueue::new(sender, 0.0, Counter::noop()));
        assert!(are_exported());
        for sampled in [None, Some(true), Some(false)] {
            let parent = SpanContext { id: 9, sampled };
            let subject = || SpanSubject::Http { method: "GET".into(), route: Some("/a".into()) };
            let span = RequestSpan::start(TraceId(Uuid::from_u128(7)), Some(parent), subject);
            let failed = |_: &()| SpanResult { http_status: Some(503), error: Some("503".into()) };
            span.run(ready(()), failed).now_or_never().unwrap();
        }
        let mut spans = Vec::new();
        exported.recv_many(&mut spans, 8).await;
        let [span] = &spans[..] else { panic!("{spans:?}") };
        assert_eq!((span.trace, span.parent, span.name.as_str()), (7, Some(9), "GET /a"));
        assert!(span.failed && span.ended_ns >= span.started_ns && span.started_ns > 0);
        assert_eq!(
            span.attributes,
            [
                ("http.request.method", "GET".into()),
                ("http.route", "/a".into()),
                ("http.response.status_code", 503.into()),
                ("error.type", "503".into()),
            ]
        );
    }
}

//! Spans of requests: one adds the trace ID to all log lines, the other is exported to OpenTelemetry.
//!
//! ```text
//! traceparent ──▶ HTTP interface ──▶ dispatch of a server ──▶ dispatch of the leader
//!                 RequestSpan        RequestSpan              RequestSpan
//!                       `─ SpanContext ─▶ `─── SpanContext ──────▶ with the request
//! ```
//!
//! The log span is created only at level `debug`. An exported span is reported as a `tracing` event
//! with the target [`ENDED_SPANS`] when it ends. If nothing listens to these events, spans are
//! neither created nor transmitted.

use std::{
    fmt::{self, Write},
    future::Future,
};

use futures::{FutureExt, future::Either};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use topology::Datacenter;
use tracing::{Level, Span, debug_span, enabled, info, level_filters::LevelFilter};
use uuid::Uuid;

use super::{Answer, Operation, RecordRead, RpcError, RpcRequest, TraceId};

const NAME: &str = "request";

/// Target of the events that report ended spans. Their fields are those of [`OpenSpan::report`].
pub const ENDED_SPANS: &str = "request_spans";

tokio::task_local! {
    /// The innermost span around the current code.
    static CURRENT: SpanContext;
}

/// What a request transmits about the span that it comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SpanContext {
    /// Identifies the span within its trace.
    pub id: u64,
    /// Whether the client records the trace; `None` if it did not say: the sample ratio decides.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sampled: Option<bool>,
}

/// What a span describes. Contains no data of the request: no keys, values, names or tokens.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SpanSubject {
    Http {
        method: String,
        /// Pattern of the path; `None` for unknown endpoints.
        route: Option<String>,
    },
    Operation {
        name: String,
        /// `None` for the local one.
        datacenter: Option<Datacenter>,
        /// Who sent the request.
        origin: String,
    },
}

/// How a span ended.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SpanResult {
    pub http_status: Option<u16>,
    /// Kind of the error; `None` if the request did not fail because of the server.
    pub error: Option<String>,
}

/// A span to export, or nothing if the trace is not recorded.
pub struct RequestSpan(Option<Box<OpenSpan>>);

struct OpenSpan {
    trace: TraceId,
    own: SpanContext,
    parent: Option<u64>,
    began: Instant,
    subject: SpanSubject,
    /// `None` if the request was cancelled.
    result: Option<SpanResult>,
}

impl TraceId {
    /// Opens the span of a request, or returns the current one inside a request: nested requests
    /// belong to the outer one.
    pub fn span(self) -> Span {
        if LevelFilter::current() < Level::DEBUG {
            return Span::none();
        }
        let current = Span::current();
        let is_request =
            |meta: &tracing::Metadata<'_>| meta.name() == NAME && meta.target() == module_path!();
        if current.metadata().is_some_and(is_request) {
            return current;
        }
        debug_span!(NAME, trace = %self)
    }
}

/// Tells whether anything listens for ended spans.
pub fn are_exported() -> bool {
    enabled!(target: ENDED_SPANS, Level::INFO)
}

impl SpanContext {
    /// Returns the innermost span around the current code, if traces are exported.
    pub fn current() -> Option<Self> {
        CURRENT.try_with(|current| *current).ok()
    }

    /// Parses W3C's `traceparent`: version, trace ID, span ID and flags.
    pub fn parse(traceparent: &str) -> Option<Self> {
        let mut parts = traceparent.split('-').skip(2);
        let id = u64::from_str_radix(parts.next().filter(|id| id.len() == 16)?, 16).ok()?;
        let flags = u8::from_str_radix(parts.next()?, 16).ok()?;
        (id != 0).then_some(Self { id, sampled: Some(flags & 1 == 1) })
    }

    /// Runs a future that was caused by `context`, for example by a span of another agent.
    pub fn scope<F: Future>(
        context: Option<Self>,
        future: F,
    ) -> impl Future<Output = F::Output> + use<F> {
        match context {
            None => Either::Left(future),
            Some(context) => Either::Right(CURRENT.scope(context, future)),
        }
    }
}

impl SpanResult {
    pub fn of_operation(result: &Result<Answer, RpcError>) -> Self {
        let is_client_error = |error: &&RpcError| {
            matches!(error, RpcError::Bad(_) | RpcError::Denied(_) | RpcError::TooLarge(_))
        };
        let error = result.as_ref().err().filter(|error| !is_client_error(error));
        Self { http_status: None, error: error.map(|error| variant_name(error)) }
    }
}

impl RequestSpan {
    /// Starts the span of a server that handles a request. `origin` tells who sent it.
    pub fn operation(request: &RpcRequest, origin: &dyn fmt::Debug) -> Self {
        Self::start(request.trace_id, SpanContext::current(), || SpanSubject::Operation {
            name: match &request.operation {
                // Unlike reads of clients.
                Operation::Read(RecordRead::ConfigRead { replicate: true, .. }) => {
                    "ConfigReplicate".to_owned()
                }
                operation => operation.name().to_owned(),
            },
            datacenter: request.dc.clone(),
            origin: variant_name(origin),
        })
    }

    /// Starts a span. `subject` is only called if it is recorded.
    pub fn start(
        trace: TraceId,
        parent: Option<SpanContext>,
        subject: impl FnOnce() -> SpanSubject,
    ) -> Self {
        if !are_exported() {
            return Self(None);
        }
        let sampled = parent.and_then(|parent| parent.sampled);
        let own = SpanContext { id: Uuid::new_v4().as_u64_pair().1, sampled };
        Self(Some(Box::new(OpenSpan {
            trace,
            own,
            parent: parent.map(|parent| parent.id),
            began: Instant::now(),
            subject: subject(),
            result: None,
        })))
    }

    /// Runs the request within the span.
    pub fn run<F: Future>(
        self,
        request: F,
        result: impl FnOnce(&F::Output) -> SpanResult,
    ) -> impl Future<Output = F::Output> {
        match self.0 {
            None => Either::Left(request),
            Some(mut span) => Either::Right(CURRENT.scope(span.own, request).map(move |output| {
                span.result = Some(result(&output));
                output
            })),
        }
    }
}

impl OpenSpan {
    fn report(&self) {
        let Self { trace: TraceId(trace), own, parent, began, subject, result } = self;
        let took_ns = u64::try_from(began.elapsed().as_nanos()).unwrap_or(u64::MAX);
        let trace = trace.as_u128();
        let id = own.id;
        let sampled = own.sampled;
        let cancelled = result.is_none().then_some(true);
        let result = result.clone().unwrap_or_default();
        let error = result.error.as_deref();
        match subject {
            SpanSubject::Http { method, route } => {
                let name = [method.as_str()].into_iter().chain(route.as_deref());
                info!(
                    target: ENDED_SPANS,
                    trace, id, parent, sampled, took_ns,
                    name = name.collect::<Vec<_>>().join(" "),
                    "http.request.method" = method,
                    "http.route" = route.as_deref(),
                    "http.response.status_code" = result.http_status,
                    "error.type" = error,
                    "causeway.cancelled" = cancelled,
                );
            }
            SpanSubject::Operation { name, datacenter, origin } => info!(
                target: ENDED_SPANS,
                trace, id, parent, sampled, took_ns, name,
                "rpc.system" = "causeway",
                "rpc.method" = name,
                "causeway.origin" = origin,
                "causeway.target_datacenter" = datacenter.as_ref().map(Datacenter::as_str),
                "error.type" = error,
                "causeway.cancelled" = cancelled,
            ),
        }
    }
}

impl Drop for OpenSpan {
    fn drop(&mut self) {
        if self.own.sampled != Some(false) {
            self.report();
        }
    }
}

/// Returns the name of the variant of an enum, without its content.
fn variant_name(value: &dyn fmt::Debug) -> String {
    /// Accepts one word and stops the formatting after it.
    struct FirstWord(String);

    impl Write for FirstWord {
        fn write_str(&mut self, text: &str) -> fmt::Result {
            let word = text.split(|c: char| !c.is_alphanumeric()).next().unwrap_or_default();
            self.0.push_str(word);
            Err(fmt::Error)
        }
    }

    let mut word = FirstWord(String::new());
    // Fails as intended.
    let _stopped = write!(word, "{value:?}");
    word.0
}

#[cfg(test)]
mod tests {
    use std::{
        future::{pending, ready},
        io,
        sync::Arc,
    };

    use parking_lot::Mutex;
    use tracing_subscriber::fmt::MakeWriter;

    use super::*;

    #[test]
    fn nested_request_reuses_the_span() {
        let subscriber = tracing_subscriber::fmt().with_max_level(Level::DEBUG).finish();
        tracing::subscriber::with_default(subscriber, || {
            let outer = TraceId(Uuid::from_u128(1)).span();
            assert!(!outer.is_disabled());
            let inner = outer.in_scope(|| TraceId(Uuid::from_u128(2)).span());
            assert_eq!(inner.id(), outer.id());
            assert_ne!(TraceId(Uuid::from_u128(2)).span().id(), outer.id());
        });
    }

    #[test]
    fn no_span_below_debug_level() {
        let subscriber = tracing_subscriber::fmt().with_max_level(Level::INFO).finish();
        tracing::subscriber::with_default(subscriber, || {
            assert!(TraceId(Uuid::from_u128(1)).span().is_disabled());
        });
    }

    /// Collects log lines.
    #[derive(Clone, Default)]
    struct Lines(Arc<Mutex<Vec<u8>>>);

    impl io::Write for Lines {
        fn write(&mut self, text: &[u8]) -> io::Result<usize> {
            self.0.lock().extend_from_slice(text);
            Ok(text.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    impl<'a> MakeWriter<'a> for Lines {
        type Writer = Self;

        fn make_writer(&'a self) -> Self {
            self.clone()
        }
    }

    impl Lines {
        fn take(&self) -> Vec<String> {
            let text = std::mem::take(&mut *self.0.lock());
            String::from_utf8(text).unwrap().lines().map(str::to_owned).collect()
        }
    }

    fn operation(name: &str) -> SpanSubject {
        SpanSubject::Operation { name: name.into(), datacenter: None, origin: "Agent".into() }
    }

    #[test]
    fn inner_span_has_the_outer_one_as_parent() {
        let lines = Lines::default();
        let subscriber = tracing_subscriber::fmt().with_ansi(false).with_writer(lines.clone());
        let trace = TraceId(Uuid::from_u128(7));
        let ok = |_: &()| SpanResult::default();
        tracing::subscriber::with_default(subscriber.finish(), || {
            let outer = RequestSpan::start(trace, None, || operation("Outer"));
            let request = async {
                let parent = SpanContext::current();
                RequestSpan::start(trace, parent, || operation("Inner")).run(ready(()), ok).await;
            };
            outer.run(request, ok).now_or_never().unwrap();
            assert_eq!(SpanContext::current(), None);

            let unsampled = SpanContext { id: 1, sampled: Some(false) };
            let span = RequestSpan::start(trace, Some(unsampled), || operation("Unsampled"));
            span.run(ready(()), ok).now_or_never().unwrap();

            let span = RequestSpan::start(trace, None, || operation("Cancelled"));
            assert!(span.run(pending::<()>(), ok).now_or_never().is_none());
        });
        let lines = lines.take();
        let [inner, outer, cancelled] = &lines[..] else { panic!("{lines:#?}") };
        let id = outer.split_once(" id=").unwrap().1.split(' ').next().unwrap();
        assert!(inner.contains("Inner") && inner.contains(&format!(" parent={id} ")), "{lines:#?}");
        assert!(!outer.contains("parent="), "{outer}");
        assert!(cancelled.contains("causeway.cancelled=true"), "{cancelled}");
    }

    #[test]
    fn traceparent_contains_the_decision_of_the_client() {
        let parse = |flags| {
            SpanContext::parse(&format!(
                "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-{flags}"
            ))
        };
        let id = 0x00f0_67aa_0ba9_02b7;
        assert_eq!(parse("01"), Some(SpanContext { id, sampled: Some(true) }));
        assert_eq!(parse("00"), Some(SpanContext { id, sampled: Some(false) }));
        for invalid in ["", "00-1-2-01", "00-4bf92f3577b34da6a3ce929d0e0e4736-0000000000000000-01"]
        {
            assert_eq!(SpanContext::parse(invalid), None, "{invalid}");
        }
    }

    #[test]
    fn variant_name_omits_the_content() {
        #[derive(Debug)]
        #[allow(dead_code, reason = "only formatted")]
        enum Example {
            Unit,
            Tuple(&'static str),
            Named { secret: &'static str },
        }
        for (value, name) in [
            (Example::Unit, "Unit"),
            (Example::Tuple("secret"), "Tuple"),
            (Example::Named { secret: "x" }, "Named"),
        ] {
            assert_eq!(variant_name(&value), name);
        }
    }
}

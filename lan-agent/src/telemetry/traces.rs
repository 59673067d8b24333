//! Exports spans of requests to an OpenTelemetry collector, as OTLP over HTTP with JSON.
//!
//! ```text
//! request ──▶ SpanQueue ──▶ [ QUEUE_LEN_MAX ] ──▶ TraceExporter ──▶ batch ──▶ POST /v1/traces
//!                `──▶ full: counted as dropped            `──▶ collector down: retried, then dropped
//! ```
//!
//! Requests never wait for the collector. [`api::rpc::span`] describes where spans come from.

mod otlp;

use std::{collections::BTreeMap, time::Duration};

use api::acl::Secret;
use client::forward_proxy::ForwardProxies;
use host::spans::{EndedSpan, SpanQueue};
use primitives::{backoff::Backoff, series};
use serde_json::Value;
use tokio::{
    sync::mpsc,
    time::{Instant, sleep, timeout_at},
};
use tracing::{info, warn};

use crate::checks::{JsonClient, JsonRequest};

/// Maximum number of spans that wait for the collector, as in the SDKs of OpenTelemetry.
const QUEUE_LEN_MAX: usize = 2048;

/// Maximum number of spans in a request to the collector, as in the SDKs of OpenTelemetry.
const BATCH_LEN_MAX: usize = 512;

/// Maximum time that spans wait for others of the same batch.
const BATCH_DELAY: Duration = Duration::from_secs(1);

/// Timeout of a request to the collector, the default of OpenTelemetry.
const EXPORT_TIMEOUT: Duration = Duration::from_secs(10);

/// Number of attempts for each batch. The pauses between them double and take 15 s in total; after
/// that, newer spans are more useful.
const ATTEMPTS_MAX: u32 = 5;

/// The pauses between attempts. If the collector sends `Retry-After`, that time counts, up to the same
/// maximum. Meanwhile, new spans wait or are dropped.
const RETRY: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(10 * 60));

/// Maximum length of a response; usually it is empty.
const RESPONSE_LEN_MAX: usize = 64 * 1024;

/// HTTP statuses after which the collector expects the same spans again (OTLP specification).
const RETRYABLE_STATUSES: [u16; 4] = [429, 502, 503, 504];

series! {
    struct TraceMetrics {
        /// Spans accepted by the collector.
        exported: Counter = "causeway.traces.exported",
        /// Spans dropped because the collector was unreachable, too slow or rejected them.
        dropped: Counter = "causeway.traces.dropped",
    }
}

/// Where and how to export spans.
pub struct ExportConfig {
    /// Complete URL.
    pub url: String,
    /// Additional headers of requests. They often contain credentials.
    pub headers: BTreeMap<String, Secret>,
    /// PEM text of the trusted authorities; empty: those of the system.
    pub authorities: String,
    pub proxies: ForwardProxies,
    /// Attributes of the agent.
    pub resource: Vec<(String, Value)>,
    /// Part of the traces that is exported, from 0 to 1.
    pub sample_ratio: f64,
}

pub struct TraceExporter {
    config: ExportConfig,
    client: JsonClient,
    spans: mpsc::Receiver<EndedSpan>,
    metrics: TraceMetrics,
}

/// What became of a batch.
#[derive(Debug, PartialEq)]
struct ExportOutcome {
    /// Number of spans that the collector accepted.
    accepted: u64,
    /// Why it did not accept all of them, or what it complains about.
    problem: Option<String>,
}

/// Creates an exporter and its queue.
pub fn exporter(config: ExportConfig) -> (SpanQueue, TraceExporter) {
    let metrics = TraceMetrics::resolve();
    let (sender, spans) = mpsc::channel(QUEUE_LEN_MAX);
    let sample_ratio = config.sample_ratio;
    let client = JsonClient::new(&config.authorities, config.proxies.clone())
        .with_headers(config.headers.clone());
    let queue = SpanQueue::new(sender, sample_ratio, metrics.dropped.clone());
    (queue, TraceExporter { config, client, spans, metrics })
}

impl TraceExporter {
    /// Exports spans until all queues are dropped.
    pub async fn run(mut self) {
        let mut had_problem = false;
        while let Some(batch) = self.next_batch().await {
            let count = batch.len() as u64;
            let document = otlp::document(&self.config.resource, &batch);
            let ExportOutcome { accepted, problem } = self.send(&document, count).await;
            let dropped = count - accepted;
            self.metrics.exported.increment(accepted);
            self.metrics.dropped.increment(dropped);
            match &problem {
                Some(reason) if !had_problem => {
                    warn!(reason, spans = count, dropped, "could not export all traces");
                }
                None if had_problem => info!("all traces are exported again"),
                _ => {}
            }
            had_problem = problem.is_some();
        }
    }

    /// Waits for the first span, and a moment for more.
    async fn next_batch(&mut self) -> Option<Vec<EndedSpan>> {
        let mut batch = vec![self.spans.recv().await?];
        let deadline = Instant::now() + BATCH_DELAY;
        while batch.len() < BATCH_LEN_MAX {
            let room = BATCH_LEN_MAX - batch.len();
            match timeout_at(deadline, self.spans.recv_many(&mut batch, room)).await {
                Ok(0) | Err(_) => break,
                Ok(_) => {}
            }
        }
        Some(batch)
    }

    /// Sends a batch, and repeats it after temporary errors.
    async fn send(&self, document: &Value, count: u64) -> ExportOutcome {
        let mut attempt = 1;
        loop {
            let request = JsonRequest {
                url: &self.config.url,
                document: Some(document),
                bearer_token: "",
                deadline: Instant::now() + EXPORT_TIMEOUT,
                response_len_max: RESPONSE_LEN_MAX,
            };
            let (problem, requested_pause) = match self.client.send(request).await {
                Ok(response) if (200..300).contains(&response.status) => {
                    return ExportOutcome::of_response(&response.document, count);
                }
                Ok(response) if !RETRYABLE_STATUSES.contains(&response.status) => {
                    let problem =
                        format!("the collector rejects them with status {}", response.status);
                    return ExportOutcome { accepted: 0, problem: Some(problem) };
                }
                Ok(response) => {
                    let problem = format!("the collector responds with status {}", response.status);
                    (problem, response.retry_after)
                }
                Err(reason) => (reason, None),
            };
            if attempt == ATTEMPTS_MAX {
                return ExportOutcome { accepted: 0, problem: Some(problem) };
            }
            sleep(retry_pause(attempt, requested_pause)).await;
            attempt += 1;
        }
    }
}

/// Returns the pause after a failed attempt; the first one is 1.
fn retry_pause(attempt: u32, requested: Option<Duration>) -> Duration {
    requested.unwrap_or(RETRY.delay(attempt)).min(RETRY.max())
}

impl ExportOutcome {
    /// Reads a response with status 2xx to `count` spans. A collector can reject some of them; these
    /// must not be sent again (OTLP specification, "Partial Success").
    fn of_response(document: &Value, count: u64) -> Self {
        let partial = &document["partialSuccess"];
        // 64-bit integers are strings in the JSON encoding, but numbers are valid, too.
        let rejected = match &partial["rejectedSpans"] {
            Value::String(text) => text.parse().unwrap_or(0),
            number => number.as_u64().unwrap_or(0),
        };
        let rejected = rejected.min(count);
        let message = partial["errorMessage"].as_str().filter(|message| !message.is_empty());
        let problem = match (rejected, message) {
            (0, message) => message.map(|message| format!("warning of the collector: {message}")),
            (_, message) => {
                let message = message.unwrap_or("no reason given");
                Some(format!("the collector rejects {rejected} of {count} spans: {message}"))
            }
        };
        Self { accepted: count - rejected, problem }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn config(sample_ratio: f64) -> ExportConfig {
        ExportConfig {
            url: "http://127.0.0.1:1/v1/traces".to_owned(),
            headers: BTreeMap::new(),
            authorities: String::new(),
            proxies: ForwardProxies::default(),
            resource: Vec::new(),
            sample_ratio,
        }
    }

    #[test]
    fn ratio_of_sequential_traces_is_exported() {
        for (ratio, allowed) in [(0.0, 0..=0), (0.25, 2300..=2700), (1.0, 10_000..=10_000)] {
            let (queue, _exporter) = exporter(config(ratio));
            let count = (0..10_000).filter(|trace| queue.is_sampled(7 << 64 | trace)).count();
            assert!(allowed.contains(&count), "{ratio}: {count}");
        }
    }

    #[tokio::test]
    async fn full_queue_drops_spans_without_waiting() {
        let registry = host::metrics::MetricsRegistry::default();
        let (queue, mut exporter) =
            metrics::with_local_recorder(&registry, || exporter(config(1.0)));
        (0..QUEUE_LEN_MAX + 3).for_each(|_| queue.push(EndedSpan::default()));
        assert!(registry.prometheus().contains("causeway_traces_dropped 3\n"));
        assert_eq!(exporter.next_batch().await.unwrap().len(), BATCH_LEN_MAX);
    }

    #[test]
    fn rejected_spans_are_not_accepted() {
        let outcome = |document: Value| {
            let ExportOutcome { accepted, problem } = ExportOutcome::of_response(&document, 10);
            (accepted, problem.unwrap_or_default())
        };
        let partial = |rejected: Value, message: &str| {
            outcome(
                json!({ "partialSuccess": { "rejectedSpans": rejected, "errorMessage": message } }),
            )
        };
        for full in [Value::Null, json!({}), json!({ "partialSuccess": {} })] {
            assert_eq!(outcome(full), (10, String::new()));
        }
        let (accepted, problem) = partial("3".into(), "over the quota");
        assert_eq!(accepted, 7);
        assert_eq!(problem, "the collector rejects 3 of 10 spans: over the quota");
        assert_eq!(partial(99.into(), "").0, 0);
        let warning = "warning of the collector: old version".to_owned();
        assert_eq!(partial(0.into(), "old version"), (10, warning));
    }

    #[test]
    fn the_collector_can_request_a_pause() {
        let seconds = Duration::from_secs;
        assert_eq!([1, 2, 4].map(|attempt| retry_pause(attempt, None)), [1, 2, 8].map(seconds));
        assert_eq!(retry_pause(1, Some(seconds(90))), seconds(90));
        assert_eq!(retry_pause(1, Some(Duration::MAX)), RETRY.max());
    }
}

//! Streams of the agent: its log and its metrics.

use std::{convert::Infallible, time::Duration};

use axum::{body::Body, http::StatusCode};
use bytes::Bytes;
use futures::{StreamExt, stream};
use host::log::{self, LogFormat, LogLine};
use serde_json::json;
use tokio::time::{MissedTickBehavior, interval};

use super::{
    context::RequestContext,
    error::RequestError,
    reply::{ApiReply, ApiResult},
};

/// Interval of streamed metrics, as in Consul.
const METRICS_INTERVAL: Duration = Duration::from_secs(10);

/// `/v1/agent/monitor`: streams the log at the requested level until the client disconnects or the agent stops.
pub(super) async fn monitor(cx: RequestContext) -> ApiResult {
    let name = cx.query.non_empty("loglevel").unwrap_or("INFO");
    let Some(level) = log::parse_level(name) else {
        return Err(RequestError::bad_request(format!("Bad request: Unknown log level: {name}")));
    };
    let json = cx.query.has("logjson");
    let Some(lines) = cx.agent.process.log.subscribe(LogFormat { level, json }) else {
        let text = "Too many clients are streaming the log of this agent";
        return Err(RequestError::new(StatusCode::TOO_MANY_REQUESTS, text));
    };
    let texts = stream::unfold(lines, move |mut lines| async move {
        let text = match lines.next().await? {
            LogLine::Text(text) => text,
            LogLine::Lost(lost) => lost_lines_notice(lost, json),
        };
        Some((Ok::<Bytes, Infallible>(text), lines))
    });
    let texts = texts.take_until(cx.agent.stopping().clone().cancelled_owned());
    Ok(ApiReply::stream(Body::from_stream(texts)))
}

/// Replaces log lines that were dropped because the client reads too slowly.
fn lost_lines_notice(lost: u64, json: bool) -> Bytes {
    let text = "log lines were lost: this client reads too slowly";
    let line = if json {
        json!({ "level": "WARN", "fields": { "message": text, "lost": lost } }).to_string()
    } else {
        format!("WARN {lost} {text}")
    };
    format!("{line}\n").into()
}

/// `/v1/agent/metrics/stream`: one line of JSON with all metrics per interval, for `consul debug`.
/// Streams until the client disconnects or the agent stops.
pub(super) async fn metrics(cx: RequestContext) -> ApiResult {
    let mut ticks = interval(METRICS_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let stopping = cx.agent.stopping().clone().cancelled_owned();
    let lines = stream::unfold((cx.agent, ticks), |(agent, mut ticks)| async move {
        ticks.tick().await;
        let line = format!("{}\n", agent.process.registry.json(agent.now_ms()));
        Some((Ok::<_, Infallible>(Bytes::from(line)), (agent, ticks)))
    });
    Ok(ApiReply::stream(Body::from_stream(lines.take_until(stopping))))
}

#[cfg(test)]
mod tests {
    use super::lost_lines_notice;

    #[test]
    fn lost_lines_notice_matches_the_log_format() {
        assert!(lost_lines_notice(7, false).starts_with(b"WARN 7 log lines were lost"));
        let value: serde_json::Value = serde_json::from_slice(&lost_lines_notice(7, true)).unwrap();
        assert_eq!(value["fields"]["lost"], 7);
    }
}

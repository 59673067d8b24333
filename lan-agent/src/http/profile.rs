//! `/debug/pprof/profile`: a CPU profile of the agent, for `go tool pprof` and `causeway debug`.
//!
//! A timer interrupts the running thread 99 times per second of CPU time and records its stack with
//! frame pointers, which needs neither locks nor memory. Binaries without frame pointers or symbols
//! yield short stacks or no names. Time in a function that calls no others counts for its caller.

mod format;

use std::time::Duration;

use axum::{
    body::Body,
    http::{HeaderValue, StatusCode, header},
};
use pprof::{ProfilerGuard, ProfilerGuardBuilder, Report};
use tokio::{task::spawn_blocking, time::sleep};

use self::format::Stack;
use super::{
    context::RequestContext,
    error::RequestError,
    reply::{ApiReply, ApiResult},
};

/// Not a multiple of the frequency of common timers, whose work would always or never be sampled.
const FREQUENCY: i32 = 99;

/// Duration without `seconds`, as in Go.
const DURATION: u64 = 30;

/// Longest duration: the default of `debug` in Consul.
const DURATION_MAX: u64 = 300;

/// Like Consul, requires `enable_debug` or ACLs, and always `operator:read`.
pub(super) async fn cpu(cx: RequestContext) -> ApiResult {
    if !cx.agent.config.acl.enabled && !is_enabled(&cx.agent.settings()) {
        let text =
            "CPU profiles require enable_debug = true in the configuration of this agent, or ACLs";
        return Err(RequestError::new(StatusCode::UNAUTHORIZED, text));
    }
    let seconds = match cx.query.non_empty("seconds") {
        None => DURATION,
        Some(text) => match text.parse() {
            Ok(seconds @ 1..=DURATION_MAX) => seconds,
            _ => {
                let text = format!("Invalid seconds {text:?}: expected 1 to {DURATION_MAX}");
                return Err(RequestError::bad_request(text));
            }
        },
    };
    let duration = Duration::from_secs(seconds);
    let guard = spawn_blocking(start).await??;
    tokio::select! {
        () = sleep(duration) => {}
        () = cx.agent.stopping().cancelled() => {}
    }
    let profile = spawn_blocking(move || finish(&guard, duration)).await??;
    let reply = ApiReply::stream(Body::from(profile));
    let content_type = HeaderValue::from_static("application/octet-stream");
    Ok(reply.with_header(header::CONTENT_TYPE, content_type))
}

/// Returns whether the settings of an agent allow profiles without ACLs.
pub(super) fn is_enabled(settings: &serde_json::Value) -> bool {
    settings["telemetry"]["enable_debug"].as_bool().unwrap_or(false)
}

/// Starts to take samples until the guard is dropped.
fn start() -> Result<ProfilerGuard<'static>, RequestError> {
    ProfilerGuardBuilder::default().frequency(FREQUENCY).build().map_err(|error| match error {
        pprof::Error::Running => {
            let text = "Another CPU profile is being recorded: retry later";
            RequestError::new(StatusCode::TOO_MANY_REQUESTS, text)
        }
        error => RequestError::internal(format!("cannot start the profiler: {error}")),
    })
}

/// Resolves the names of functions and encodes the profile.
fn finish(guard: &ProfilerGuard<'_>, duration: Duration) -> Result<Vec<u8>, RequestError> {
    let report = guard.report().build();
    let report = report
        .map_err(|error| RequestError::internal(format!("cannot read the samples: {error}")))?;
    let period = Duration::from_secs(1) / FREQUENCY.unsigned_abs();
    format::encode(&stacks(&report), period, duration)
        .map_err(|error| RequestError::internal(format!("cannot encode the profile: {error}")))
}

fn stacks(report: &Report) -> Vec<Stack> {
    let stacks = report.data.iter().map(|(stack, count)| Stack {
        functions: stack.frames.iter().flatten().map(|symbol| symbol.name()).collect(),
        thread: stack.thread_name_or_id(),
        count: u64::try_from(*count).unwrap_or_default(),
    });
    stacks.collect()
}

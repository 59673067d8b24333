//! `/v1/federation`: state and events of the datacenters. Not part of Consul's API.

use std::time::Duration;

use api::rpc::{
    FailoverExplain, Operation,
    drain::{DrainChange, DrainOptions, DrainRequest},
    operation::{FederationScope, OVERLOAD_PERCENT, RemovalMode},
    signals::SignalRequest,
};
use topology::Datacenter;

use super::{
    context::RequestContext,
    error::RequestError,
    query_params::QueryParams,
    reply::{ApiReply, ApiResult, IndexHeader},
};

/// Default time in which all lookups of a drained datacenter move.
const DRAIN_OVER: Duration = Duration::from_secs(10 * 60);

/// `/v1/federation/timeline`: events from all reachable datacenters, optionally only those about
/// `dc`. Supports blocking.
pub(super) async fn timeline(cx: RequestContext) -> ApiResult {
    let about = cx.query.non_empty("dc").map(Datacenter::new).transpose()?;
    let operation = Operation::FederationTimeline {
        latest: number(&cx.query, "latest")?,
        about,
        scope: FederationScope::Federation,
    };
    cx.answer_local(operation, IndexHeader::Yes).await
}

/// `/v1/federation/report`: the facts for `causeway status`, as a server of the local datacenter or of `dc` gathers them.
pub(super) async fn report(cx: RequestContext) -> ApiResult {
    cx.answer_call(Operation::StatusReport { scope: FederationScope::Federation }).await
}

/// `/v1/federation/diagnose`: tests the paths from one server to all others, or to each `address`.
pub(super) async fn diagnose(cx: RequestContext) -> ApiResult {
    let addresses = list(&cx.query, "address");
    cx.answer_call(Operation::FederationDiagnose { addresses }).await
}

/// `/v1/federation/failover`: where lookups of one `service` or all are answered now, and after the
/// loss of the datacenters in `lose`. `overload` is the load that counts as overload, as a multiple
/// of the current one.
pub(super) async fn failover(cx: RequestContext) -> ApiResult {
    let query = &cx.query;
    let lost = list(query, "lose").into_iter().map(Datacenter::new).collect::<Result<_, _>>()?;
    let service = query.non_empty("service").map(Into::into);
    let overload_percent = match query.get("overload") {
        None => OVERLOAD_PERCENT,
        Some(times) => percent(times).ok_or_else(|| {
            RequestError::bad_request(format!(
                "Invalid overload {times:?}: a number such as 2 or 1.5, at least 1"
            ))
        })?,
    };
    let explain = FailoverExplain {
        services: Vec::new(),
        service,
        lost,
        overload_percent,
        scope: FederationScope::Federation,
        is_complete: false,
    };
    cx.answer_local(Operation::FailoverExplain(explain), IndexHeader::No).await
}

/// `/v1/federation/failover/errors`: the reported requests and errors of one `service` or all, in all datacenters.
pub(super) async fn error_rates(cx: RequestContext) -> ApiResult {
    let service = cx.query.non_empty("service").map(Into::into);
    let request = SignalRequest::ErrorRates { service, scope: FederationScope::Federation };
    cx.answer_local(Operation::Signals(request), IndexHeader::No).await
}

/// Parses a factor and converts it to percent.
fn percent(times: &str) -> Option<u32> {
    let times: f64 = times.parse().ok()?;
    // The range check makes the cast safe.
    (1.0..=1e6).contains(&times).then(|| (times * 100.0).round() as u32)
}

/// `/v1/federation/remove/:datacenter`, with `force` or `undo`.
pub(super) async fn remove(cx: RequestContext) -> ApiResult {
    let dc = Datacenter::new(cx.path_end()?)?;
    let mode = match (cx.query.is_true("force"), cx.query.is_true("undo")) {
        (true, true) => return Err(RequestError::bad_request("Cannot specify ?force with ?undo")),
        (true, false) => RemovalMode::Force,
        (false, true) => RemovalMode::Undo,
        (false, false) => RemovalMode::IfGone,
    };
    cx.answer_local(Operation::FederationRemove { dc, mode }, IndexHeader::No).await
}

/// `/v1/federation/promote/:datacenter`: what does not move there with a promotion.
pub(super) async fn check_promotion(cx: RequestContext) -> ApiResult {
    let dc = Datacenter::new(cx.path_end()?)?;
    let answer = cx.call_in(Some(dc), Operation::PromotionCheck).await?;
    Ok(ApiReply::answer(answer, IndexHeader::No))
}

/// `/v1/federation/promote/:datacenter`, with `force`. The datacenter itself answers.
pub(super) async fn promote(cx: RequestContext) -> ApiResult {
    let dc = Datacenter::new(cx.path_end()?)?;
    let operation = Operation::FederationPromote { force: cx.query.is_true("force") };
    let answer = cx.call_in(Some(dc), operation).await?;
    Ok(ApiReply::answer(answer, IndexHeader::No))
}

/// `/v1/federation/failover/return/:service`: lets lookups return that wait for a person.
pub(super) async fn permit_return(cx: RequestContext) -> ApiResult {
    let service = cx.name("Missing service name")?;
    cx.answer_call(Operation::FailoverReturn { service }).await
}

/// `/v1/federation/readiness`: whether datacenter `dc` or any can be lost now. Supports blocking.
pub(super) async fn readiness(cx: RequestContext) -> ApiResult {
    let dc = cx.query.non_empty("dc").map(Datacenter::new).transpose()?;
    let findings = number(&cx.query, "findings")?;
    cx.answer_local(Operation::Readiness { dc, findings }, IndexHeader::Yes).await
}

/// `/v1/federation/drain`: the drains of all datacenters.
pub(super) async fn drains(cx: RequestContext) -> ApiResult {
    cx.answer_local(Operation::DrainStatus, IndexHeader::No).await
}

/// `/v1/federation/drain/:datacenter`: starts a drain, or changes it with `pause`, `resume` or `extend`.
/// With `practice`, all lookups move at once, as after a loss.
pub(super) async fn drain(cx: RequestContext) -> ApiResult {
    let query = &cx.query;
    let change = if query.is_true("pause") {
        DrainChange::Pause { reason: query.get("reason").unwrap_or_default().to_owned() }
    } else if query.is_true("resume") {
        DrainChange::Resume
    } else if let Some(by) = duration(query, "extend")? {
        DrainChange::Extend { by }
    } else {
        let practice = query.is_true("practice").then(|| list(query, "check"));
        let is_sudden = query.is_true("now") || practice.is_some();
        let over = duration(query, "over")?.filter(|_| !is_sudden);
        DrainChange::Start(DrainOptions {
            over: over.unwrap_or(if is_sudden { Duration::ZERO } else { DRAIN_OVER }),
            expires: duration(query, "expires")?,
            services: list(query, "services"),
            reason: query.get("reason").unwrap_or_default().to_owned(),
            overrides: list(query, "override"),
            is_dry_run: query.is_true("dry-run"),
            practice,
        })
    };
    change_drain(cx, change).await
}

/// `/v1/federation/return/:datacenter`: lets the lookups of a drained datacenter return.
pub(super) async fn return_lookups(cx: RequestContext) -> ApiResult {
    let over = cx.query.is_true("now").then_some(Duration::ZERO).or(duration(&cx.query, "over")?);
    change_drain(cx, DrainChange::Return { over }).await
}

/// `/v1/federation/accept/:datacenter`: accepts the `finding` of its readiness for a `reason`, or no
/// longer with `undo`.
pub(super) async fn accept(cx: RequestContext) -> ApiResult {
    let text = |name| cx.query.get(name).unwrap_or_default().to_owned();
    let reason = (!cx.query.is_true("undo")).then(|| text("reason"));
    let change = DrainChange::Accept { finding: text("finding"), reason };
    change_drain(cx, change).await
}

async fn change_drain(cx: RequestContext, change: DrainChange) -> ApiResult {
    let dc = Datacenter::new(cx.path_end()?)?;
    cx.answer_local(Operation::Drain(DrainRequest { dc, change }), IndexHeader::No).await
}

fn number(query: &QueryParams, name: &str) -> Result<Option<usize>, RequestError> {
    let parsed = query.get(name).map(str::parse).transpose();
    parsed.map_err(|error| RequestError::bad_request(format!("Invalid {name}: {error}")))
}

fn duration(query: &QueryParams, name: &str) -> Result<Option<Duration>, RequestError> {
    let parsed = query.non_empty(name).map(primitives::duration::parse).transpose();
    parsed.map_err(|error| RequestError::bad_request(format!("Invalid {name}: {error}")))
}

/// Returns the values of a parameter, which may be repeated and may contain lists.
fn list(query: &QueryParams, name: &str) -> Vec<String> {
    let values = query.pairs().filter(|(given, _)| *given == name);
    let names = values.flat_map(|(_, value)| value.split(',')).filter(|name| !name.is_empty());
    names.map(str::to_owned).collect()
}

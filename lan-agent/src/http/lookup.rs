//! Reads of the catalog (`/v1/catalog`, `/v1/health`): subject, selection, and use of the agent's
//! cache.

use api::{
    catalog::{
        AnswerFormat, CatalogLookup, CheckStatus, LookupSubject, MESH_GATEWAY, Selection,
        TargetSelection, Text,
    },
    filter::{Filter, FilterSchema},
    gateway_mode::GatewayMode,
    rpc::RpcError,
};
use axum::http::{HeaderName, HeaderValue, header::AGE};
use primitives::boolean;
use topology::Datacenter;

use super::{
    context::RequestContext,
    error::RequestError,
    reply::{ApiReply, ApiResult, IndexHeader},
    union::{self, DatacenterSelection},
};
use crate::agent::{ClientFailover, lookup::LookupAnswer};

pub(super) const MISSING_NODE: &str = "Missing node name";
pub(super) const MISSING_SERVICE: &str = "Missing service name";

/// A service that cannot exist. Looking it up returns an empty answer with valid headers.
const NO_SERVICE: &str = "";

/// A node that cannot exist.
const NO_NODE: &str = "";

/// A filter that no service matches.
const NO_NAMES: &str = "ServiceName == \"\"";

/// Stands for the local node in `?near`.
const THIS_AGENT: &str = "_agent";

const X_CACHE: HeaderName = HeaderName::from_static("x-cache");
const HIT: HeaderValue = HeaderValue::from_static("HIT");
const MISS: HeaderValue = HeaderValue::from_static("MISS");

/// Whether the agent's cache may answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CachePolicy {
    /// Only if no server answers. `?cached` is ignored.
    Never,
    /// If the client requests it with `?cached`. The response tells whether it was a hit.
    IfRequested,
}

/// Answers a read of the catalog.
pub(super) async fn answer_lookup(
    cx: RequestContext,
    subject: LookupSubject,
    cache: CachePolicy,
) -> ApiResult {
    let selection = selection(&cx);
    answer_selected(&cx, subject, selection, cache).await
}

/// The same for a subject whose name is at the end of the path.
pub(super) async fn answer_named_lookup(
    cx: RequestContext,
    missing: &'static str,
    subject: fn(Text) -> LookupSubject,
    cache: CachePolicy,
) -> ApiResult {
    let name = cx.name(missing)?;
    answer_lookup(cx, subject(name), cache).await
}

/// `/v1/health/state/:state`: an unknown state has no checks.
pub(super) async fn checks_in_state(cx: RequestContext) -> ApiResult {
    let state = cx.name("Missing check state")?;
    let subject = match (CheckStatus::from_name(&state), &*state) {
        (Some(state), _) => LookupSubject::State(Some(state)),
        (None, "any") => LookupSubject::State(None),
        (None, _) => LookupSubject::ServiceChecks(NO_SERVICE.into()),
    };
    answer_lookup(cx, subject, CachePolicy::Never).await
}

/// `/v1/health/service/:service`, with `?passing`: true without a value, and otherwise one of Go's
/// boolean values. With `connect`, `/v1/health/connect/:service`: the proxies of the service, and its
/// native instances.
pub(super) async fn service_health(cx: RequestContext, connect: bool) -> ApiResult {
    let subject = health_subject(&cx)?;
    let selection = selection(&cx);
    let no_failover = cx.query.has("no-failover");
    let target = TargetSelection {
        subset: cx.query.non_empty("subset").map(Text::from),
        dc: datacenter(&cx, "prefer-dc")?,
        standby: cx.query.has("standby"),
        gateway: gateway_mode(&cx)?,
    };
    let names_dc = cx.query.non_empty("dc").is_some();
    if target != TargetSelection::default() && (no_failover || names_dc) {
        let text = "?subset, ?prefer-dc, ?standby and ?mesh-gateway are not possible with ?dc or ?no-failover";
        return Err(RequestError::bad_request(text));
    }
    let weighted = cx.query.is_true("weighted");
    let selection =
        cx.agent.for_client(Selection { connect, no_failover, target, weighted, ..selection });
    answer_selected(&cx, subject, selection, CachePolicy::IfRequested).await
}

/// `/v1/health/ingress/:service`: the ingress gateways that serve a service.
pub(super) async fn ingress_health(cx: RequestContext) -> ApiResult {
    let selection = selection(&cx).for_ingress();
    answer_selected(&cx, health_subject(&cx)?, selection, CachePolicy::IfRequested).await
}

fn health_subject(cx: &RequestContext) -> Result<LookupSubject, RequestError> {
    let service = cx.name(MISSING_SERVICE)?;
    let passing = match cx.query.get("passing") {
        None => false,
        Some("") => true,
        Some(text) => boolean::parse(text)
            .ok_or_else(|| RequestError::bad_request("Invalid value for ?passing"))?,
    };
    Ok(LookupSubject::Health { service, passing })
}

/// `/v1/federation/mesh/gateways`: the mesh gateways with their checks, whatever their names are.
pub(super) async fn mesh_gateways(cx: RequestContext) -> ApiResult {
    let subject = LookupSubject::Health { service: MESH_GATEWAY.into(), passing: false };
    let selection = Selection { by_kind: true, no_failover: true, ..selection(&cx) };
    answer_selected(&cx, subject, selection, CachePolicy::IfRequested).await
}

/// `/v1/federation/mesh/services`: the names of the services that have proxies or native instances.
pub(super) async fn mesh_services(cx: RequestContext) -> ApiResult {
    let selection = Selection { connect: true, ..selection(&cx) };
    answer_selected(&cx, LookupSubject::Services, selection, CachePolicy::IfRequested).await
}

/// `/v1/catalog/connect/:service`: the proxies of a service, and its native instances.
pub(super) async fn mesh_service(cx: RequestContext) -> ApiResult {
    let subject = LookupSubject::Service(cx.name(MISSING_SERVICE)?);
    let selection = Selection { connect: true, ..selection(&cx) };
    answer_selected(&cx, subject, selection, CachePolicy::IfRequested).await
}

async fn answer_selected(
    cx: &RequestContext,
    subject: LookupSubject,
    selection: Selection,
    cache: CachePolicy,
) -> ApiResult {
    let lookup = CatalogLookup { subject, selection, format: AnswerFormat::Json };
    let is_of_peer = cx.query.non_empty("peer").is_some();
    let mut lookup = if is_of_peer { without_results(lookup) } else { lookup };
    if cx.agent.rpc_client.server().is_none() {
        // Client agents reject invalid filters before sending the request. Servers compile the
        // filter only if they need it.
        Filter::check_lookup(&lookup).map_err(RpcError::from)?;
    }
    if cx.query.get("dc").is_some_and(DatacenterSelection::is_multiple) {
        union::check_mergeable(&lookup)?;
        return Ok(with_cache_miss(union::reply(cx.look_up_union(lookup).await?), cx));
    }
    lookup.selection.catalog_failover = has_catalog_failover(cx, &lookup)? && !is_of_peer;
    run_lookup(cx, lookup, cache).await
}

/// Tells whether a read that load balancers send shows the instances that answer lookups.
fn has_catalog_failover(cx: &RequestContext, lookup: &CatalogLookup) -> Result<bool, RequestError> {
    let is_for_balancers = match lookup.subject {
        LookupSubject::Services => !lookup.selection.connect,
        LookupSubject::Service(_) | LookupSubject::State(_) => true,
        _ => false,
    };
    Ok(cx.agent.config.failover == ClientFailover::LookupsAndCatalog
        && is_for_balancers
        && !cx.query.has("no-failover")
        && cx.remote_datacenter()?.is_none())
}

/// Reads `?mesh-gateway`: the gateways that the caller needs to reach other datacenters.
pub(super) fn gateway_mode(cx: &RequestContext) -> Result<GatewayMode, RequestError> {
    let mode = cx.query.get("mesh-gateway").map(GatewayMode::parse);
    Ok(mode.transpose().map_err(RequestError::bad_request)?.unwrap_or_default())
}

/// Returns a lookup of the same form that finds nothing. Nothing was imported from cluster peers
/// (`?peer`), because Causeway has none.
fn without_results(lookup: CatalogLookup) -> CatalogLookup {
    let mut selection = lookup.selection;
    let subject = match lookup.subject {
        LookupSubject::Node(_) => LookupSubject::Node(NO_NODE.into()),
        LookupSubject::NodeServices(_) => LookupSubject::NodeServices(NO_NODE.into()),
        LookupSubject::Services => {
            selection.filter = NO_NAMES.into();
            LookupSubject::Services
        }
        _ => LookupSubject::Service(NO_SERVICE.into()),
    };
    CatalogLookup { subject, selection, ..lookup }
}

/// Runs a lookup and adds the cache headers.
pub(super) async fn run_lookup(
    cx: &RequestContext,
    lookup: CatalogLookup,
    cache: CachePolicy,
) -> ApiResult {
    Ok(cached_reply(cx, cx.look_up(lookup, cache).await?, cache))
}

/// Returns an answer with the cache headers.
pub(super) fn cached_reply(
    cx: &RequestContext,
    found: LookupAnswer,
    cache: CachePolicy,
) -> ApiReply {
    let reply = ApiReply::answer(found.answer, IndexHeader::Yes);
    match found.age {
        Some(age) => reply.with_header(X_CACHE, HIT).with_header(AGE, age.as_secs().into()),
        None if cache == CachePolicy::IfRequested => with_cache_miss(reply, cx),
        None => reply,
    }
}

/// Adds the cache miss header if the client requested a cached answer.
pub(super) fn with_cache_miss(reply: ApiReply, cx: &RequestContext) -> ApiReply {
    if cx.query.has("cached") { reply.with_header(X_CACHE, MISS) } else { reply }
}

/// Compiles the filter for data that the agent itself returns.
pub(super) async fn filter(
    cx: &RequestContext,
    schema: FilterSchema,
) -> Result<Filter, RequestError> {
    let compiled = cx.compile_filter(move |text| Filter::compile(text, schema)).await?;
    Ok(compiled.map_err(RpcError::from)?)
}

/// Reads a parameter that names a datacenter.
pub(super) fn datacenter(
    cx: &RequestContext,
    name: &str,
) -> Result<Option<Datacenter>, RequestError> {
    let dc = cx.query.non_empty(name).map(Datacenter::new).transpose();
    dc.map_err(|error| RequestError::bad_request(format!("Invalid value for ?{name}: {error}")))
}

/// Returns the node to sort by distance from; empty for no sorting.
pub(super) fn near(cx: &RequestContext) -> Text {
    match cx.query.get("near") {
        None => Text::default(),
        Some(THIS_AGENT) => cx.agent.config.me.name.to_string().into(),
        Some(node) => node.into(),
    }
}

pub(super) fn selection(cx: &RequestContext) -> Selection {
    let mut selection = Selection { near: near(cx), ..Selection::default() };
    for (name, value) in cx.query.pairs() {
        match name {
            "node-meta" => {
                let (key, value) = value.split_once(':').unwrap_or((value, ""));
                selection.node_meta.insert(key.into(), value.into());
            }
            "tag" => selection.tags.push(value.into()),
            // As in Consul, only the first filter counts.
            "filter" if selection.filter.is_empty() => selection.filter = value.into(),
            _ => {}
        }
    }
    selection
}

//! Routes paths and methods to their handlers.

use std::sync::Arc;

use api::{
    catalog::{CheckStatus, LookupSubject},
    rpc::{
        Operation, RecordRead,
        acl::{AclKind, AclSelect},
        autopilot::AutopilotRequest,
        coordinate::CoordinateRead,
        import::ImportRequest,
        keyring::KeyringRequest,
        mesh::CaChange,
        session::SessionSelect,
    },
};
use axum::{
    Router,
    body::Body,
    http::{HeaderName, HeaderValue, Method, Response, StatusCode, Uri, header},
    middleware::map_response,
    routing::{MethodFilter, MethodRouter, any, on},
};
use host::web_pages::WebPages;

use super::{
    access::{
        AGENT_READ, AGENT_WRITE, NODE_WRITE, OPERATOR_READ, OPERATOR_WRITE,
        Required::{ByHandler, ByOperation, Public},
    },
    acl, catalog,
    checks::{self, report_note},
    config,
    context::{HttpState, RequestContext},
    coordinate, discovery_chain,
    endpoint::Endpoint,
    error::RequestError,
    event, federation, intentions, internal_ui, keyring, kv, local,
    lookup::{
        self,
        CachePolicy::{IfRequested, Never},
        MISSING_NODE, MISSING_SERVICE, answer_lookup, answer_named_lookup,
    },
    mesh, monitor, operator, pages, profile, query,
    reply::{ApiReply, ApiResult, IndexHeader},
    serves, services, session, snapshot, txn, unsupported,
};

/// Headers that are added to every response.
pub(super) type Headers = Arc<[(HeaderName, HeaderValue)]>;

/// Creates a router with endpoints: their paths, and for each method the access that it requires and
/// its handler. A path that ends with `/*` stands for one with a name at the end; without the last
/// slash, it redirects.
macro_rules! endpoints {
    ($($($path:expr),+ => $($method:ident $required:ident $handler:expr),+;)+) => {
        Router::new()$(.merge(routes_of_row(
            &[$($path),+],
            concat!("OPTIONS", $(",", stringify!($method)),+),
            &[$((MethodFilter::$method, Endpoint::new($required, $handler))),+],
        )))+
    };
}

/// Creates the router for all endpoints and pages.
pub(super) fn router(
    state: HttpState,
    headers: Headers,
    pages: Option<Arc<dyn WebPages>>,
) -> Router {
    let state = Arc::new(state);
    let table = catalog_endpoints()
        .merge(acl_endpoints())
        .merge(operator_endpoints())
        .merge(agent_endpoints())
        .merge(service_endpoints())
        .merge(mesh_endpoints())
        .merge(health_url(Endpoint::new(ByOperation, |cx| serves::answer(cx, None))))
        .fallback(Endpoint::new(Public, unsupported_endpoint))
        .with_state(state.clone());
    let table = match pages {
        Some(pages) => pages::add(table, pages, state),
        None => table,
    };
    if headers.is_empty() {
        return table;
    }
    table.layer(map_response(move |mut response: Response<Body>| {
        for (name, value) in headers.iter() {
            response.headers_mut().insert(name.clone(), value.clone());
        }
        std::future::ready(response)
    }))
}

/// Creates the router for `ports.serves`.
pub(super) fn health_url_router(state: HttpState) -> Router {
    let not_found = (StatusCode::NOT_FOUND, "This port only has /v1/federation/serves/:service\n");
    health_url(Endpoint::new(ByOperation, serves::answer_public))
        .fallback(not_found)
        .with_state(Arc::new(state))
}

/// Load balancers check with `GET`, `HEAD` or `OPTIONS`, so all three have the same status.
fn health_url(endpoint: Endpoint) -> Router<Arc<HttpState>> {
    let methods = MethodFilter::GET.or(MethodFilter::HEAD).or(MethodFilter::OPTIONS);
    let methods = on(methods, endpoint).fallback(other_methods("OPTIONS,GET,HEAD"));
    Router::new().route("/v1/federation/serves/{*service}", methods)
}

/// Creates the routes for one row of [`endpoints`]. `allow` lists its methods for the header `Allow`.
fn routes_of_row(
    paths: &[&str],
    allow: &'static str,
    endpoints: &[(MethodFilter, Endpoint)],
) -> Router<Arc<HttpState>> {
    let mut methods = MethodRouter::new();
    for (method, endpoint) in endpoints {
        methods = methods.on(*method, endpoint.clone());
    }
    // Without a route of its own, axum would pass `HEAD` to the handler of `GET`.
    let others = other_methods(allow);
    let methods = methods.on(MethodFilter::HEAD, others.clone()).fallback(others);
    paths.iter().fold(Router::new(), |router, path| match path.strip_suffix("/*") {
        None => router.route(path, methods.clone()),
        Some(base) => router
            .route(base, any(redirect_to_slash))
            .route(&format!("{base}/"), methods.clone())
            .route(&format!("{base}/{{*name}}"), methods.clone()),
    })
}

/// The catalog, the KV store, and what else the servers store for clients.
fn catalog_endpoints() -> Router<Arc<HttpState>> {
    let table = endpoints! {
        "/v1/kv/", "/v1/kv/{*key}" =>
            GET ByOperation kv::get, PUT ByOperation kv::put, DELETE ByOperation kv::delete;
        "/v1/txn" => PUT ByOperation txn::put;
        "/v1/catalog/register" => PUT ByOperation catalog::register;
        "/v1/catalog/deregister" => PUT ByOperation catalog::deregister;
        "/v1/catalog/lease/{*name}" => PUT ByOperation catalog::renew_lease;
        "/v1/catalog/datacenters" => GET ByOperation datacenters;
        "/v1/catalog/nodes" =>
            GET ByOperation |cx| answer_lookup(cx, LookupSubject::Nodes, Never);
        "/v1/catalog/services" =>
            GET ByOperation |cx| answer_lookup(cx, LookupSubject::Services, IfRequested);
        "/v1/internal/ui/services" =>
            GET ByOperation |cx| answer_lookup(cx, LookupSubject::ServiceSummaries, Never);
        "/v1/catalog/node/*" =>
            GET ByOperation |cx| answer_named_lookup(cx, MISSING_NODE, LookupSubject::Node, Never);
        "/v1/catalog/node-services/*" => GET ByOperation |cx| {
            answer_named_lookup(cx, MISSING_NODE, LookupSubject::NodeServices, Never)
        };
        "/v1/catalog/service/*" => GET ByOperation |cx| {
            answer_named_lookup(cx, MISSING_SERVICE, LookupSubject::Service, IfRequested)
        };
        "/v1/catalog/connect/*" => GET ByOperation lookup::mesh_service;
        "/v1/catalog/gateway-services/*" => GET ByOperation |cx| {
            answer_named_lookup(cx, "Missing gateway name", LookupSubject::GatewayServices, IfRequested)
        };
        "/v1/health/node/*" => GET ByOperation |cx| {
            answer_named_lookup(cx, MISSING_NODE, LookupSubject::NodeChecks, Never)
        };
        "/v1/health/checks/*" => GET ByOperation |cx| {
            answer_named_lookup(cx, MISSING_SERVICE, LookupSubject::ServiceChecks, Never)
        };
        "/v1/health/state/*" => GET ByOperation lookup::checks_in_state;
        "/v1/health/service/*" => GET ByOperation |cx| lookup::service_health(cx, false);
        "/v1/health/connect/*" => GET ByOperation |cx| lookup::service_health(cx, true);
        "/v1/health/ingress/*" => GET ByOperation lookup::ingress_health;
        "/v1/config" => PUT ByOperation config::put;
        "/v1/config/", "/v1/config/{*entry}" =>
            GET ByOperation config::get, DELETE ByOperation config::delete;
        "/v1/coordinate/datacenters" => GET ByOperation coordinate::datacenters;
        "/v1/coordinate/nodes" => GET ByOperation |cx| {
            cx.answer_read(Operation::Read(RecordRead::CoordinateRead(CoordinateRead { node: None })))
        };
        "/v1/coordinate/node/*" => GET ByOperation coordinate::node;
        "/v1/coordinate/update" => PUT ByOperation coordinate::update;
        "/v1/query" => GET ByOperation query::list, POST ByOperation query::create;
        "/v1/query/{*query}" =>
            GET ByOperation query::get, PUT ByOperation query::put, DELETE ByOperation query::delete;
        "/v1/session/create" => PUT ByOperation session::create;
        "/v1/session/list" =>
            GET ByOperation |cx| cx.answer_read(Operation::Read(RecordRead::SessionRead(SessionSelect::All)));
        "/v1/session/destroy/*" => PUT ByOperation session::destroy;
        "/v1/session/renew/*" => PUT ByOperation session::renew;
        "/v1/session/info/*" => GET ByOperation session::info;
        "/v1/session/node/*" => GET ByOperation session::of_node;
    };
    table.route("/v1/kv", any(redirect_to_slash))
}

/// Tokens, policies and logins. These endpoints exist only with ACLs ([`super::access::check_enabled`]).
fn acl_endpoints() -> Router<Arc<HttpState>> {
    let table = endpoints! {
        "/v1/acl/bootstrap" => PUT ByOperation acl::bootstrap;
        "/v1/acl/login" => POST ByOperation acl::login;
        "/v1/acl/logout" => POST ByOperation acl::logout;
        "/v1/acl/replication" => GET ByOperation |cx| cx.answer_call(Operation::AclReplicationStatus);
        "/v1/acl/token/self" => GET ByOperation |cx| {
            acl::read_one(cx, AclKind::Token, "token", AclSelect::Self_)
        };
        "/v1/acl/policy/name/{*name}" => GET ByOperation |cx| acl::read_named(cx, AclKind::Policy, "policy");
        "/v1/acl/role/name/{*name}" => GET ByOperation |cx| acl::read_named(cx, AclKind::Role, "role");
        "/v1/acl/templated-policies" => GET ByOperation acl::templated_policies;
        "/v1/acl/templated-policy/name/{*name}" => GET ByOperation acl::templated_policy;
        "/v1/acl/templated-policy/preview/{*name}" => POST ByOperation acl::preview;
        "/v1/agent/token/{*name}" => PUT AGENT_WRITE acl::set_agent_token;
        "/v1/internal/acl/authorize" => POST ByHandler internal_ui::authorize;
    };
    acl::RECORDS.into_iter().fold(table, |table, records| {
        table.merge(endpoints! {
            records.list_path => GET ByOperation move |cx| acl::list(cx, records);
            records.path => PUT ByOperation move |cx| acl::create(cx, records);
            &format!("{}/", records.path), &format!("{}/{{*id}}", records.path) =>
                GET ByOperation move |cx| acl::read(cx, records),
                PUT ByOperation move |cx| acl::update(cx, records),
                DELETE ByOperation move |cx| acl::delete(cx, records);
        })
    })
}

/// The servers and datacenters.
fn operator_endpoints() -> Router<Arc<HttpState>> {
    endpoints! {
        "/v1/status/leader" => GET ByOperation |cx| cx.answer_call(Operation::StatusLeader);
        "/v1/status/peers" => GET ByOperation |cx| cx.answer_call(Operation::StatusPeers);
        "/v1/operator/raft/configuration" =>
            GET ByOperation |cx| cx.answer_call(Operation::RaftConfiguration);
        "/v1/operator/raft/transfer-leader" =>
            PUT ByOperation operator::transfer, POST ByOperation operator::transfer;
        "/v1/operator/raft/peer" => DELETE ByOperation operator::remove_peer;
        "/v1/operator/segment" => GET ByOperation |cx| cx.answer_call(Operation::Segments);
        "/v1/operator/keyring" =>
            GET ByOperation keyring::list,
            POST ByOperation |cx| keyring::change(cx, KeyringRequest::Install),
            PUT ByOperation |cx| keyring::change(cx, KeyringRequest::Use),
            DELETE ByOperation |cx| keyring::change(cx, KeyringRequest::Remove);
        "/v1/operator/autopilot/configuration" =>
            GET ByOperation |cx| cx.answer_call(Operation::Autopilot(AutopilotRequest::Settings)),
            PUT ByOperation operator::configure_autopilot;
        "/v1/operator/autopilot/health" => GET ByOperation operator::autopilot_health;
        "/v1/operator/autopilot/state" =>
            GET ByOperation |cx| cx.answer_call(Operation::Autopilot(AutopilotRequest::State));
        "/v1/operator/import" =>
            GET ByOperation |cx| cx.answer_call(Operation::Import(ImportRequest::Authorship)),
            PUT ByOperation operator::import;
        "/v1/operator/accept/{*warning}" => PUT ByOperation operator::accept;
        "/v1/operator/usage" => GET ByOperation operator::usage;
        "/v1/snapshot" => GET ByOperation snapshot::save, PUT ByOperation snapshot::restore;
        "/v1/snapshot/dry-run" => PUT ByOperation snapshot::preview;
        "/v1/federation/status" => GET ByOperation |cx| cx.answer_read(Operation::FederationStatus);
        "/v1/federation/report" => GET ByOperation federation::report;
        "/v1/federation/timeline" => GET ByOperation federation::timeline;
        "/v1/federation/diagnose" => GET ByOperation federation::diagnose;
        "/v1/federation/failover" => GET ByOperation federation::failover;
        "/v1/federation/failover/errors" => GET ByOperation federation::error_rates;
        "/v1/federation/failover/return/{*service}" => PUT ByOperation federation::permit_return;
        "/v1/federation/failover/return" =>
            PUT ByOperation |cx| cx.answer_call(Operation::FailoverReturn { service: "".into() });
        "/v1/federation/accept/{*dc}" => PUT ByOperation federation::accept;
        "/v1/federation/readiness" => GET ByOperation federation::readiness;
        "/v1/federation/drain" => GET ByOperation federation::drains;
        "/v1/federation/drain/{*dc}" => PUT ByOperation federation::drain;
        "/v1/federation/return/{*dc}" => PUT ByOperation federation::return_lookups;
        "/v1/federation/remove/{*dc}" => PUT ByOperation federation::remove;
        "/v1/federation/promote/{*dc}" =>
            GET ByOperation federation::check_promotion, PUT ByOperation federation::promote;
    }
}

/// The agent itself, and events.
fn agent_endpoints() -> Router<Arc<HttpState>> {
    endpoints! {
        "/v1/agent/self" => GET AGENT_READ local::agent_self;
        "/v1/agent/version" => GET Public local::version;
        "/v1/agent/host" => GET OPERATOR_READ local::host;
        "/v1/agent/metrics" => GET AGENT_READ local::metrics;
        "/v1/agent/metrics/stream" => GET AGENT_READ monitor::metrics;
        "/debug/pprof/profile" => GET OPERATOR_READ profile::cpu;
        "/v1/agent/members" => GET ByHandler local::members;
        "/v1/agent/join/", "/v1/agent/join/{*addr}" => PUT AGENT_WRITE local::join;
        "/v1/agent/leave" => PUT AGENT_WRITE local::leave;
        "/v1/agent/reload" => PUT AGENT_WRITE local::reload;
        "/v1/agent/monitor" => GET AGENT_READ monitor::monitor;
        "/v1/agent/force-leave/", "/v1/agent/force-leave/{*node}" =>
            PUT OPERATOR_WRITE local::force_leave;
        "/v1/event/fire/", "/v1/event/fire/{*name}" => PUT ByHandler event::fire;
        "/v1/event/list" => GET ByHandler event::list;
    }
}

/// The services and checks of this node.
fn service_endpoints() -> Router<Arc<HttpState>> {
    endpoints! {
        "/v1/agent/services" => GET ByHandler services::list;
        "/v1/agent/service/{*id}" => GET ByHandler services::get;
        "/v1/agent/service/register" => PUT ByHandler services::register;
        "/v1/agent/service/deregister/{*id}" => PUT ByHandler services::deregister;
        "/v1/agent/service/maintenance/{*id}" => PUT ByHandler services::maintain;
        "/v1/agent/maintenance" => PUT NODE_WRITE services::maintain_node;
        "/v1/agent/health/service/id/{*id}" => GET ByHandler services::health_by_id;
        "/v1/agent/health/service/name/{*name}" => GET ByHandler services::health_by_name;
        "/v1/agent/checks" => GET ByHandler checks::list;
        "/v1/agent/check/register" => PUT ByHandler checks::register;
        "/v1/agent/check/deregister/{*id}" => PUT ByHandler checks::deregister;
        "/v1/agent/check/pass/{*id}" => PUT ByHandler |cx| report_note(cx, CheckStatus::Passing);
        "/v1/agent/check/warn/{*id}" => PUT ByHandler |cx| report_note(cx, CheckStatus::Warning);
        "/v1/agent/check/fail/{*id}" => PUT ByHandler |cx| report_note(cx, CheckStatus::Critical);
        "/v1/agent/check/update/{*id}" => PUT ByHandler checks::update;
    }
}

/// The service mesh.
fn mesh_endpoints() -> Router<Arc<HttpState>> {
    endpoints! {
        "/v1/agent/connect/ca/roots" => GET Public mesh::cached_roots;
        "/v1/agent/connect/ca/leaf/*" => GET ByHandler mesh::leaf;
        "/v1/agent/connect/authorize" => POST ByHandler intentions::authorize;
        "/v1/connect/ca/roots" => GET ByOperation mesh::roots;
        "/v1/connect/ca/configuration" =>
            GET ByOperation mesh::configuration, PUT ByOperation mesh::configure;
        "/v1/connect/intentions" =>
            GET ByOperation intentions::list, POST ByOperation intentions::create;
        "/v1/connect/intentions/match" => GET ByOperation intentions::matching;
        "/v1/connect/intentions/check" => GET ByOperation intentions::check;
        "/v1/connect/intentions/{*id}" =>
            GET ByOperation intentions::get,
            PUT ByOperation intentions::put,
            DELETE ByOperation intentions::delete;
        "/v1/discovery-chain/*" =>
            GET ByOperation discovery_chain::read, POST ByOperation discovery_chain::read;
        "/v1/federation/mesh/services" => GET ByOperation lookup::mesh_services;
        "/v1/federation/mesh/ca" => GET ByOperation mesh::status;
        "/v1/federation/mesh/rotate-ca" =>
            PUT ByOperation |cx| cx.answer_call(Operation::CaChange(CaChange::Rotate));
        "/v1/federation/mesh/gateways" => GET ByOperation lookup::mesh_gateways;
        "/v1/federation/mesh/usage" =>
            GET ByOperation |cx| cx.answer_call(Operation::MeshTraffic),
            PUT ByOperation mesh::report_usage;
    }
}

async fn datacenters(cx: RequestContext) -> ApiResult {
    let answer = cx.call(Operation::Datacenters).await?;
    Ok(lookup::with_cache_miss(ApiReply::answer(answer, IndexHeader::No), &cx))
}

/// Returns the endpoint that answers `OPTIONS` with the allowed methods, and rejects all other methods.
fn other_methods(allow: &'static str) -> Endpoint {
    Endpoint::new(Public, move |cx| std::future::ready(reject_method(&cx.parts.method, allow)))
}

fn reject_method(method: &Method, allow: &'static str) -> ApiResult {
    if method == Method::OPTIONS {
        let allow = HeaderValue::from_static(allow);
        return Ok(ApiReply::empty().with_header(header::ALLOW, allow));
    }
    let text = format!("method {method} not allowed");
    let error = RequestError::new(StatusCode::METHOD_NOT_ALLOWED, text);
    Err(RequestError { allow: Some(allow), ..error })
}

async fn unsupported_endpoint(cx: RequestContext) -> ApiResult {
    unsupported::answer(&cx.parts.method, &cx.parts.uri)
}

/// Redirects to the same path with a trailing slash.
async fn redirect_to_slash(uri: Uri) -> Response<Body> {
    let query = uri.query().map(|query| format!("?{query}")).unwrap_or_default();
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::NOT_FOUND;
    if let Ok(to) = HeaderValue::try_from(format!("{}/{query}", uri.path())) {
        *response.status_mut() = StatusCode::MOVED_PERMANENTLY;
        response.headers_mut().insert(header::LOCATION, to);
    }
    response
}

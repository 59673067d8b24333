//! `/v1/query`: prepared queries. The servers validate their content.

use std::net::IpAddr;

use answers::CreatedRecord;
use api::{
    catalog::{
        AnswerFormat, CatalogLookup, LookupSubject, PreparedQueryRun, Selection, TargetSelection,
        Text,
    },
    prepared_query::PreparedQueryDefinition,
    rpc::{Operation, RecordRead, RecordWrite},
};
use uuid::Uuid;

use super::{
    context::RequestContext,
    error::RequestError,
    lookup::{self, CachePolicy},
    reply::{ApiReply, ApiResult, IndexHeader},
    rules::PeerAddress,
};

const PREFIX: &str = "/v1/query/";
const NOT_FOUND: &str = "Query not found";

/// Twice the limit of the servers, to allow for whitespace.
const BODY_LEN_MAX: usize = 128 * 1024;

/// `GET /v1/query`: lists all queries.
pub(super) async fn list(cx: RequestContext) -> ApiResult {
    let answer = cx.call(Operation::Read(RecordRead::QueryRead { id: None })).await?;
    Ok(ApiReply::answer(answer, IndexHeader::Yes))
}

/// `POST /v1/query`: creates a query and returns its ID.
pub(super) async fn create(mut cx: RequestContext) -> ApiResult {
    let query = read_body(&mut cx).await?;
    // Anyone who knows the ID of a query can run it with the token of the query.
    let id: Text = Uuid::new_v4().to_string().into();
    cx.call(Operation::Write(RecordWrite::QuerySet { id: id.clone(), query, new: true })).await?;
    Ok(ApiReply::value(&serde_json::json!(CreatedRecord { id: id.to_string() })))
}

/// `GET /v1/query/:id`, `/v1/query/:name/execute` and `/v1/query/:name/explain`.
pub(super) async fn get(cx: RequestContext) -> ApiResult {
    let path = cx.path_end()?;
    if let Some(name) = path.strip_suffix("/execute") {
        return execute(cx, name.into()).await;
    }
    if let Some(name) = path.strip_suffix("/explain") {
        return answer(&cx, Operation::Read(RecordRead::QueryExplain { name: name.into() })).await;
    }
    answer(&cx, Operation::Read(RecordRead::QueryRead { id: Some(parse_id(&path)?) })).await
}

async fn answer(cx: &RequestContext, operation: Operation) -> ApiResult {
    let answer = cx.call(operation).await?;
    Ok(ApiReply::answer(answer, IndexHeader::Yes).or_missing(NOT_FOUND))
}

/// `PUT /v1/query/:id`: updates a query. With `?import`, the query does not have to exist.
pub(super) async fn put(mut cx: RequestContext) -> ApiResult {
    let id = parse_id(&cx.path_end()?)?;
    let query = read_body(&mut cx).await?;
    let new = cx.query.has("import");
    cx.call(Operation::Write(RecordWrite::QuerySet { id, query, new })).await?;
    Ok(ApiReply::empty())
}

/// `DELETE /v1/query/:id`.
pub(super) async fn delete(cx: RequestContext) -> ApiResult {
    let id = parse_id(&cx.path_end()?)?;
    cx.call(Operation::Write(RecordWrite::QueryDelete { id })).await?;
    Ok(ApiReply::empty())
}

/// Runs a query. `near` overrides the node to sort by distance from, `limit` is the maximum number
/// of instances.
async fn execute(cx: RequestContext, name: Text) -> ApiResult {
    let limit = match cx.query.non_empty("limit") {
        None => 0,
        Some(text) => {
            let limit: i64 = text.parse().map_err(|_| {
                RequestError::bad_request(format!("Bad limit: {text:?} is not a number"))
            })?;
            // As in Consul, values below 1 mean no limit.
            u32::try_from(limit.max(0)).unwrap_or(u32::MAX)
        }
    };
    let agent: Text = cx.agent.config.me.name.to_string().into();
    let connect = cx.query.is_true("connect");
    let near = lookup::near(&cx);
    let target = TargetSelection { gateway: lookup::gateway_mode(&cx)?, ..Default::default() };
    if target != TargetSelection::default() && cx.remote_datacenter()?.is_some() {
        return Err(RequestError::bad_request("?mesh-gateway is not possible with ?dc"));
    }
    let lookup = CatalogLookup {
        subject: LookupSubject::Query(PreparedQueryRun { name, limit, agent, connect }),
        selection: Selection { near, client: client_ip(&cx), target, ..Selection::default() },
        format: AnswerFormat::Json,
    };
    let reply = lookup::run_lookup(&cx, lookup, CachePolicy::IfRequested).await?;
    Ok(reply.or_missing(NOT_FOUND))
}

/// Returns the IP address of the client, which a proxy may have forwarded; empty for Unix sockets.
fn client_ip(cx: &RequestContext) -> Text {
    let forwarded = cx.parts.headers.get("x-forwarded-for").and_then(|it| it.to_str().ok());
    let first = forwarded.and_then(|list| list.split(',').next()?.trim().parse::<IpAddr>().ok());
    let ip = first.or(match cx.peer() {
        Some(PeerAddress::Addr(addr)) => Some(addr.ip()),
        Some(PeerAddress::Socket(_)) | None => None,
    });
    ip.map(|ip| ip.to_canonical().to_string()).unwrap_or_default().into()
}

async fn read_body(cx: &mut RequestContext) -> Result<Text, RequestError> {
    let setting = "The limit for prepared queries is not configurable.";
    let query = cx.receive_json(BODY_LEN_MAX, setting).await?;
    PreparedQueryDefinition::check_fields(&query, &cx.ignored)?;
    cx.guard_destination(None)?;
    Ok(query)
}

/// Parses the ID of a query. Names are not accepted.
fn parse_id(text: &str) -> Result<Text, RequestError> {
    let id = Uuid::try_parse(text).map_err(|_| {
        RequestError::internal(format!(
            "failed prepared query lookup: {text:?} is not a query ID (a UUID); to run a query by \
             name: {PREFIX}{text}/execute"
        ))
    })?;
    Ok(id.to_string().into())
}

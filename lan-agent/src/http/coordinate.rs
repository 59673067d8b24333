//! `/v1/coordinate`: network coordinates of nodes, and manual updates.

use api::{
    catalog::Text,
    rpc::{
        Operation, RecordRead,
        coordinate::{CoordinateRead, CoordinateUpdate},
    },
};
use serde::Deserialize;
use topology::{Coordinate, Datacenter};

use super::{
    context::RequestContext,
    error::RequestError,
    go_json,
    lookup::MISSING_NODE,
    reply::{ApiReply, ApiResult, IndexHeader},
};

const BODY_LEN_MAX: usize = 16 * 1024;

/// The fields of [`CoordinateBody`], and of its coordinate.
const FIELDS: [&str; 8] =
    ["datacenter", "node", "segment", "coord", "vec", "error", "adjustment", "height"];

#[derive(Deserialize)]
struct CoordinateBody {
    #[serde(default)]
    datacenter: String,
    #[serde(default)]
    node: Text,
    coord: Coordinate,
}

/// `node/:node`: one node; 404 if it has no coordinate. Supports blocking.
pub(super) async fn node(cx: RequestContext) -> ApiResult {
    let node = Some(cx.name(MISSING_NODE)?);
    cx.answer_read(Operation::Read(RecordRead::CoordinateRead(CoordinateRead { node }))).await
}

/// `datacenters`: the servers of all datacenters.
pub(super) async fn datacenters(cx: RequestContext) -> ApiResult {
    cx.answer_local(Operation::CoordinateDatacenters, IndexHeader::No).await
}

/// `update`: sets the coordinate of a node. Like Consul, ignores nodes that are not in the catalog.
/// `Segment` has no effect: all LAN segments share one coordinate space.
pub(super) async fn update(mut cx: RequestContext) -> ApiResult {
    let setting = "The limit for coordinates is not configurable.";
    let body = cx.receive_body(BODY_LEN_MAX, setting).await?;
    let CoordinateBody { datacenter, node, coord: coordinate } =
        go_json::decode(&body, &FIELDS, &cx.ignored)?;
    if node.is_empty() {
        return Err(RequestError::bad_request("Missing node name"));
    }
    coordinate.validate().map_err(|error| RequestError::bad_request(error.to_string()))?;
    let dc = (!datacenter.is_empty()).then(|| Datacenter::new(datacenter)).transpose()?;
    cx.guard_destination(dc.as_ref())?;
    cx.call_in(dc, Operation::CoordinateUpdate(CoordinateUpdate { node, coordinate })).await?;
    Ok(ApiReply::empty())
}

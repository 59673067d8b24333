//! `/v1/discovery-chain/:service`: the compiled configuration entries of a service.

use std::time::Duration;

use api::{
    discovery_chain::ChainRequest,
    gateway_mode::GatewayMode,
    json_record::{FieldError, RecordFields, RecordFormat, ignored::IgnoredFields},
    protocol::Protocol,
    rpc::mesh::MeshRead,
};
use axum::http::Method;
use serde_json::Value;

use super::{
    context::RequestContext,
    error::RequestError,
    lookup::{CachePolicy, cached_reply, datacenter},
    reply::ApiResult,
};

const OVERRIDES_LEN_MAX: usize = 64 * 1024;

/// `GET`, with `?compile-dc` and `?protocol`, or `POST` with overrides.
pub(super) async fn read(mut cx: RequestContext) -> ApiResult {
    let protocol = cx.query.get("protocol").map(Protocol::parse).transpose();
    let mut request = ChainRequest {
        service: cx.name("Missing chain name")?,
        dc: datacenter(&cx, "compile-dc")?,
        protocol: protocol.map_err(RequestError::bad_request)?,
        ..ChainRequest::default()
    };
    if cx.parts.method == Method::POST {
        let body = cx.receive_body(OVERRIDES_LEN_MAX, "The limit is not configurable.").await?;
        add_overrides(&mut request, &body, &cx.ignored).map_err(|error| {
            RequestError::bad_request(format!("Request decoding failed: {error}"))
        })?;
    }
    let read = MeshRead::DiscoveryChain(Box::new(request));
    let found = cx.look_up(read, CachePolicy::IfRequested).await?;
    Ok(cached_reply(&cx, found, CachePolicy::IfRequested))
}

fn add_overrides(
    request: &mut ChainRequest,
    body: &[u8],
    ignored: &IgnoredFields,
) -> Result<(), FieldError> {
    if body.trim_ascii().is_empty() {
        return Ok(());
    }
    let body: Value = serde_json::from_slice(body).map_err(FieldError::new)?;
    let mut fields = RecordFields::new(&body, RecordFormat::Converted)?.reporting_to(ignored);
    let timeout: Duration = fields.get("overrideconnecttimeout")?;
    request.connect_timeout = Some(timeout).filter(|timeout| !timeout.is_zero());
    let protocol = fields.text("overrideprotocol")?;
    if !protocol.is_empty() {
        request.protocol = Some(Protocol::parse(&protocol).map_err(FieldError::new)?);
    }
    let mut gateway: RecordFields<'_> = fields.get("overridemeshgateway")?;
    let mode = gateway.text("mode")?;
    gateway.ignore_rest(&[]);
    fields.ignore_rest(&[]);
    if !mode.is_empty() {
        request.gateway_mode = Some(GatewayMode::parse(&mode).map_err(FieldError::new)?);
    }
    Ok(())
}

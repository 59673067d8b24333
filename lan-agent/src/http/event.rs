//! `/v1/event/`: user events.

use api::{
    acl::{Access, Permission, Resource},
    catalog::Text,
    rpc::{
        Operation,
        event::{EventError, SIZE_MAX, UserEvent},
    },
};
use axum::http::{HeaderValue, StatusCode};
use bytes::Bytes;
use uuid::Uuid;

use super::{
    context::RequestContext,
    error::RequestError,
    reply::{ApiReply, ApiResult, INDEX},
};
use crate::{
    agent::events::EventQuery,
    pool::{LanPoolError, event_log::ReceivedEvent},
};

/// `PUT /v1/event/fire/:name` with `?node=`, `?service=`, `?tag=` and `?dc=`. Within its datacenter,
/// an agent does not need the servers for this, except for permissions.
pub(super) async fn fire(mut cx: RequestContext) -> ApiResult {
    let name = cx.name("Missing name")?;
    let dc = cx.remote_datacenter()?;
    let setting = "Store large data in the KV store and send its key.";
    let payload = cx.receive_body(SIZE_MAX, setting).await?;
    let event = new_event(&cx, name, payload);
    event.validate().map_err(|error| RequestError::bad_request(error.to_string()))?;
    match dc {
        Some(_) => drop(cx.call(Operation::EventFire(event.clone())).await?),
        None => {
            let permission = Permission::exact(Resource::Event, Access::Write, &event.name);
            cx.authorizer().await?.require(&permission)?;
            cx.agent.pool.fire(event.clone()).await.map_err(pool_error)?;
        }
    }
    // The Lamport time is that of the sending node, which may be another one.
    Ok(ApiReply::value(&ReceivedEvent { event, ltime: 0 }.to_json()))
}

fn new_event(cx: &RequestContext, name: Text, payload: Bytes) -> UserEvent {
    let filter = |name: &str| Text::from(cx.query.get(name).unwrap_or_default());
    UserEvent {
        id: Uuid::new_v4(),
        name,
        payload,
        node_filter: filter("node"),
        service_filter: filter("service"),
        tag_filter: filter("tag"),
    }
}

fn pool_error(error: LanPoolError) -> RequestError {
    match error {
        LanPoolError::Event(EventError::Busy) => {
            RequestError::new(StatusCode::TOO_MANY_REQUESTS, error.to_string())
        }
        error => error.into(),
    }
}

/// `GET /v1/event/list` with `?name=`: the last events that this node has received.
pub(super) async fn list(cx: RequestContext) -> ApiResult {
    let query = EventQuery {
        name: cx.query.get("name").unwrap_or_default().to_owned(),
        token: cx.agent.config.tokens.or_default(cx.client_token()),
        blocking: cx.blocking()?,
    };
    let found = cx.agent.list_events(&query).await?;
    let reply = ApiReply::value(&found.to_json());
    let reply = reply.with_header(INDEX, HeaderValue::from(found.index()));
    Ok(if found.is_filtered { reply.with_filtered_mark() } else { reply })
}

#[cfg(test)]
mod tests;

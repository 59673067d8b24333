//! `/v1/session/`: sessions, which hold locks.

use std::{collections::HashSet, time::Duration};

use api::{
    catalog::{SERF_HEALTH, Text},
    json_record::{FieldError, ignored::IgnoredFields},
    rpc::{
        Operation, RecordRead, RecordWrite,
        session::{SessionBehavior, SessionDefinition, SessionSelect},
    },
};
use primitives::duration::{self, DurationError};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use topology::{Datacenter, MemberProfile};

use super::{
    context::RequestContext,
    error::RequestError,
    go_json,
    lookup::MISSING_NODE,
    reply::{ApiReply, ApiResult, IndexHeader},
};

const MISSING_ID: &str = "Missing session";

const BODY_LEN_MAX: usize = 64 * 1024;

const LOCK_DELAY_DEFAULT: Duration = Duration::from_secs(15);

/// Consul takes shorter lock delays for a number of seconds.
const LOCK_DELAY_MIN: Duration = Duration::from_nanos(1000);

/// The fields of [`SessionBody`] and [`ServiceCheck`].
const FIELDS: [&str; 9] =
    ["id", "name", "node", "lockdelay", "behavior", "ttl", "checks", "nodechecks", "servicechecks"];

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct SessionBody {
    name: Text,
    node: Option<Text>,
    lockdelay: Option<LockDelay>,
    behavior: Text,
    ttl: Text,
    /// The name of `NodeChecks` before Consul 1.7.
    checks: Option<Vec<Text>>,
    nodechecks: Option<Vec<Text>>,
    servicechecks: Vec<ServiceCheck>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(untagged)]
enum LockDelay {
    Text(String),
    Nanoseconds(f64),
}

#[derive(Debug, Deserialize)]
struct ServiceCheck {
    #[serde(default)]
    id: Text,
}

/// `PUT create`: the body is optional.
pub(super) async fn create(mut cx: RequestContext) -> ApiResult {
    let remote_dc = cx.remote_datacenter()?;
    let setting = "The limit for sessions is not configurable.";
    let body = cx.receive_body(BODY_LEN_MAX, setting).await?;
    let body = if body.is_empty() {
        SessionBody::default()
    } else {
        go_json::decode(&body, &FIELDS, &cx.ignored)?
    };
    cx.guard_destination(None)?;
    body.guard(&cx.ignored)?;
    let definition = body.into_definition(&cx.agent.config.me, remote_dc)?;
    cx.answer_call(Operation::SessionCreate(definition)).await
}

/// `PUT destroy/:id`.
pub(super) async fn destroy(cx: RequestContext) -> ApiResult {
    let id = cx.name(MISSING_ID)?;
    cx.answer_call(Operation::Write(RecordWrite::SessionDestroy { id })).await
}

/// `PUT renew/:id`: returns the session.
pub(super) async fn renew(cx: RequestContext) -> ApiResult {
    let id = cx.name(MISSING_ID)?;
    let answer = cx.call(Operation::SessionRenew { id: id.clone() }).await?;
    let reply = ApiReply::answer(answer, IndexHeader::No);
    Ok(reply.or_missing(format!("Session id '{id}' not found")))
}

/// `GET info/:id`: a list of one session, or an empty one. Supports blocking.
pub(super) async fn info(cx: RequestContext) -> ApiResult {
    let id = cx.name(MISSING_ID)?;
    cx.answer_read(Operation::Read(RecordRead::SessionRead(SessionSelect::Id(id)))).await
}

/// `GET node/:node`. Supports blocking.
pub(super) async fn of_node(cx: RequestContext) -> ApiResult {
    let node = cx.name(MISSING_NODE)?;
    cx.answer_read(Operation::Read(RecordRead::SessionRead(SessionSelect::Node(node)))).await
}

impl SessionBody {
    /// Protects the settings that decide when the session ends, and what then happens to its locks.
    fn guard(&self, ignored: &IgnoredFields) -> Result<(), FieldError> {
        let behavior = if self.behavior.is_empty() { "release" } else { &self.behavior };
        let default_delay = || duration::format(LOCK_DELAY_DEFAULT).into();
        let lock_delay = self.lockdelay.as_ref().map_or_else(default_delay, |delay| json!(delay));
        let node_checks = self.nodechecks.as_ref().or(self.checks.as_ref());
        let node_checks = node_checks.map_or_else(|| json!([SERF_HEALTH]), |checks| json!(checks));
        ignored.guard(&["ttl"], &json!(self.ttl))?;
        ignored.guard(&["behavior"], &json!(behavior))?;
        ignored.guard(&["lockdelay"], &lock_delay)?;
        ignored.guard(&["node"], &json!(self.node))?;
        ignored.guard(&["checks", "nodechecks"], &node_checks)?;
        ignored.guard(&["servicechecks"], &Value::Null)
    }

    /// Like Consul, returns 500 for valid JSON with invalid content.
    fn into_definition(
        self,
        me: &MemberProfile,
        remote_dc: Option<Datacenter>,
    ) -> Result<SessionDefinition, RequestError> {
        let (node, remote) = match (self.node, remote_dc) {
            (Some(node), _) if node.is_empty() => {
                return Err(RequestError::internal("Must provide Node"));
            }
            (Some(node), _) => (node, false),
            (None, None) => (me.name.as_str().into(), false),
            // Another datacenter does not know this node and its checks.
            (None, Some(_)) => (format!("{}.{}", me.name, me.dc).into(), true),
        };
        let behavior = match &*self.behavior {
            "" | "release" => SessionBehavior::Release,
            "delete" => SessionBehavior::Delete,
            other => {
                return Err(RequestError::internal(format!("Invalid Behavior setting '{other}'")));
            }
        };
        let ttl = match &*self.ttl {
            "" => Duration::ZERO,
            text => duration::parse(text).map_err(|error| {
                RequestError::internal(format!("Session TTL '{text}' invalid: {error}"))
            })?,
        };
        let default_checks = || {
            if remote || self.checks.as_ref().is_some_and(Vec::is_empty) {
                Vec::new()
            } else {
                vec![SERF_HEALTH.into()]
            }
        };
        let mut node_checks = self.nodechecks.unwrap_or_else(default_checks);
        let mut known: HashSet<Text> = node_checks.iter().cloned().collect();
        let checks = self.checks.unwrap_or_default().into_iter();
        node_checks.extend(checks.filter(|check| known.insert(check.clone())));
        Ok(SessionDefinition {
            name: self.name,
            node,
            remote,
            lock_delay_ms: millis(self.lockdelay.map_or(Ok(LOCK_DELAY_DEFAULT), LockDelay::parse)?),
            behavior,
            ttl_ms: (!ttl.is_zero()).then(|| millis(ttl)),
            ttl_text: self.ttl,
            node_checks,
            service_checks: self.servicechecks.into_iter().map(|check| check.id).collect(),
        })
    }
}

impl LockDelay {
    fn parse(self) -> Result<Duration, RequestError> {
        let delay = match self {
            LockDelay::Text(text) => match duration::parse(&text) {
                Ok(delay) => delay,
                // A negative number of nanoseconds becomes zero, too.
                Err(DurationError::Negative(_)) => Duration::ZERO,
                Err(error) => return Err(go_json::decode_error(error)),
            },
            LockDelay::Nanoseconds(number) => Duration::from_nanos(number as u64),
        };
        Ok(if delay < LOCK_DELAY_MIN {
            Duration::from_secs(delay.as_nanos() as u64)
        } else {
            delay
        })
    }
}

/// Rounds up, so that a session never expires too early.
fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests;

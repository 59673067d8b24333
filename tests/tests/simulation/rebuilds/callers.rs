//! The applications that run during a rebuild. Each repeats its request, and compares every answer with the [`Facts`].

use std::{sync::Arc, time::Duration};

use api::rpc::session::LOCK_DELAY_MAX;
use bytes::Bytes;
use client::{AgentConnection, ApiRequest, response::ApiResponse};
use hyper::Method;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::{ROOT, TIMEOUT};

const PAUSE: Duration = Duration::from_millis(500);

/// What the story has done so far.
#[derive(Debug, Clone, Default)]
pub(super) struct Facts {
    /// The nodes whose instance of `web` is healthy.
    pub(super) healthy: Vec<String>,
    /// The node whose instance has failed, once the servers have known that for a moment.
    pub(super) known_failure: Option<String>,
    /// For how long the servers have been lost or rebuilt; `None` before that.
    pub(super) since_loss: Option<Duration>,
    /// The operator has begun to restore the backup, or to accept the empty state.
    pub(super) is_recovering: bool,
    /// The fencing number of the lock that the earlier cluster has granted.
    pub(super) fence: u64,
    pub(super) violations: Vec<String>,
}

/// What a caller must get each time.
#[derive(Debug, Clone, Copy)]
pub(super) enum Expectation {
    /// The healthy instances, from the servers or from the cache, and none that the servers know to have failed.
    HealthyInstances,
    /// At least one record, or an error of the servers.
    NeverAbsent,
    /// Until the operator recovers: the token, or an error of the servers.
    NeverUnknown,
    /// `false`, or an error of the servers.
    NeverCreated,
    /// No snapshot between the loss and the recovery.
    NoEmptyBackup,
    Refused,
}

pub(super) struct Caller {
    pub(super) method: Method,
    pub(super) path: String,
    pub(super) query: Vec<(&'static str, &'static str)>,
    pub(super) expectation: Expectation,
}

impl Caller {
    pub(super) async fn run(self, mut connection: AgentConnection, facts: Arc<Mutex<Facts>>) {
        let Self { method, path, query, expectation } = self;
        let mut was_incomplete = false;
        loop {
            let before = facts.lock().clone();
            let body = Bytes::new();
            let request = ApiRequest { method: method.clone(), path: &path, query: &query, body };
            let answer = connection.send(request, 3 * TIMEOUT).await.unwrap();
            let after = facts.lock().clone();

            // An agent needs a moment between the registrations of its node and of each service.
            let is_incomplete = matches!(expectation, Expectation::HealthyInstances)
                && after.healthy.iter().any(|node| !nodes(&answer).contains(node));
            if !expectation.is_met(&answer, &before, &after) || (is_incomplete && was_incomplete) {
                let text = String::from_utf8_lossy(&answer.body[..answer.body.len().min(300)]);
                let violation = format!("{path} {query:?}: {} {text}, {after:?}", answer.status);
                return facts.lock().violations.push(violation);
            }
            was_incomplete = is_incomplete;
            sleep(PAUSE).await;
        }
    }
}

impl Expectation {
    fn is_met(self, answer: &ApiResponse, before: &Facts, after: &Facts) -> bool {
        let status = answer.status.as_u16();
        match self {
            Self::HealthyInstances => {
                let is_shown = |node: &String| nodes(answer).contains(node);
                [200, 500].contains(&status) && !before.known_failure.as_ref().is_some_and(is_shown)
            }
            Self::NeverAbsent => status == 500 || (status == 200 && !rows(answer).is_empty()),
            Self::NeverUnknown => [200, 500].contains(&status) || after.is_recovering,
            Self::NeverCreated => status == 500 || answer.body.trim_ascii() == b"false",
            Self::NoEmptyBackup => {
                status != 200 || before.since_loss.is_none() || after.is_recovering
            }
            Self::Refused => status != 200,
        }
    }
}

/// Returns the fencing number if a new session gets the lock.
pub(super) async fn acquire(connection: &mut AgentConnection) -> Option<u64> {
    let query = &[("token", ROOT)];
    let body = json!({ "TTL": "10m", "NodeChecks": [] }).to_string().into();
    let create = ApiRequest { method: Method::PUT, path: "/v1/session/create", query, body };
    let session = connection.send(create, 3 * TIMEOUT).await.unwrap();
    let session: Value = serde_json::from_slice(&session.body).ok()?;

    let query = &[("token", ROOT), ("acquire", session["ID"].as_str()?)];
    let lock = ApiRequest { method: Method::PUT, path: "/v1/kv/leader", query, body: Bytes::new() };
    let answer = connection.send(lock, 3 * TIMEOUT).await.unwrap();
    answer.headers.get("x-causeway-lock-fence")?.to_str().ok()?.parse().ok()
}

/// Tries to get the lock whose holder has not noticed the loss of the servers. Ends when it has the lock.
pub(super) async fn contend(mut connection: AgentConnection, facts: Arc<Mutex<Facts>>) {
    let fence = loop {
        match acquire(&mut connection).await {
            Some(fence) => break fence,
            None => sleep(4 * PAUSE).await,
        }
    };
    let mut facts = facts.lock();
    // The clocks of the nodes drift.
    let has_waited = facts.since_loss.is_some_and(|time| time >= LOCK_DELAY_MAX.mul_f64(0.95));
    if !has_waited || fence <= facts.fence {
        let violation = format!("a second holder with the fencing number {fence}: {facts:?}");
        facts.violations.push(violation);
    }
}

fn rows(answer: &ApiResponse) -> Vec<Value> {
    let body: Value = serde_json::from_slice(&answer.body).unwrap_or_default();
    body.get("Nodes").unwrap_or(&body).as_array().cloned().unwrap_or_default()
}

fn nodes(answer: &ApiResponse) -> Vec<String> {
    rows(answer).iter().filter_map(|row| Some(row["Node"]["Node"].as_str()?.to_owned())).collect()
}

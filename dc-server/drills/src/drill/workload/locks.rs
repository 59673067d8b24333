//! Clients that compete for two locks of each datacenter: one for clients on its own nodes, one for
//! clients in other datacenters.
//!
//! Each client has a session. It renews the session every second, waits with a blocking query until
//! the lock is free, and acquires it. It stops using the lock when a TTL has passed since it sent
//! the last successful renewal. The lock delay is as long as the TTL, so that nobody acquires the
//! lock before that, even if the session ends early because its node fails.
//!
//! The holder of a lock of a datacenter with sites also watches its key, like Consul's Go library, and records
//! the outcome of each request.

use std::{sync::Arc, time::Duration};

use answers::{CreatedRecord, kv::KvEntry};
use serde_json::json;
use tokio::task::JoinSet;
use topology::Datacenter;

use super::{ANSWER_TIMEOUT, ClientContext, DrillTargets, successful, ticker};
use crate::{
    drill::history::{
        AgentEndpoint, DrillHistory, LockEndReason, LockHolding, OperationKind, OperationOutcome,
        RecordedOperation,
    },
    http_client::{HttpAnswer, HttpError},
};

/// The lock of the clients on the nodes of the datacenter.
pub const LOCAL_LOCK: &str = "drill/lock/local";

/// The lock of the clients in other datacenters.
const REMOTE_LOCK: &str = "drill/lock/remote";

/// Maximum number of clients that compete for a lock.
const CONTENDERS_MAX: usize = 3;

/// TTL of the sessions, and the lock delay: the shortest TTL that is allowed.
const SESSION_TTL: Duration = Duration::from_secs(10);

const RENEWAL_INTERVAL: Duration = Duration::from_secs(1);

/// How long a blocking query waits for a change of the lock.
const QUERY_WAIT: Duration = Duration::from_secs(1);

#[derive(Debug)]
struct LockSession {
    id: Arc<str>,
    /// When the last successful renewal was sent.
    renewed: Duration,
}

struct LockClient {
    context: ClientContext,
    via: Arc<AgentEndpoint>,
    /// The datacenter that has the lock.
    dc: Datacenter,
    key: &'static str,
    /// Index of the last blocking query.
    index: u64,
    session: Option<LockSession>,
    current: Option<LockHolding>,
    ended: Vec<LockHolding>,
    /// Its requests as the holder; `None` unless the datacenter has sites.
    requests: Option<Vec<RecordedOperation>>,
}

/// Starts the clients that compete for the locks of a datacenter.
pub(super) fn start(
    clients: &mut JoinSet<DrillHistory>,
    context: &ClientContext,
    targets: &DrillTargets,
    dc: &Datacenter,
) {
    let others = targets.datacenters().into_iter().filter(|other| other != dc);
    let others = others.filter_map(|other| targets.agents_in(&other).first().cloned());
    for (key, agents) in [(LOCAL_LOCK, targets.agents_in(dc)), (REMOTE_LOCK, others.collect())] {
        for via in agents.into_iter().take(CONTENDERS_MAX) {
            context.live.add_lock(dc, key);
            let client = LockClient {
                context: context.clone(),
                via,
                dc: dc.clone(),
                key,
                index: 0,
                session: None,
                current: None,
                ended: Vec::new(),
                requests: targets.stretched.contains(dc).then(Vec::new),
            };
            clients.spawn(client.run());
        }
    }
}

impl LockClient {
    async fn run(mut self) -> DrillHistory {
        let mut tick = ticker(RENEWAL_INTERVAL);
        while self.context.next_tick(&mut tick).await {
            if !self.renew_session().await || (self.current.is_some() && self.requests.is_none()) {
                continue;
            }
            if self.wait_until_free().await && self.current.is_none() {
                self.acquire().await;
            }
        }
        self.stop_using(self.context.now(), LockEndReason::Stopped);
        if let Some(session) = self.session.take() {
            // Without a response, the session expires.
            let _ = self.put(&format!("session/destroy/{}", session.id), "", String::new()).await;
        }
        DrillHistory {
            locks: self.ended,
            holder_requests: self.requests.unwrap_or_default(),
            ..DrillHistory::default()
        }
    }

    /// Renews the session or creates one. Returns whether that succeeded.
    async fn renew_session(&mut self) -> bool {
        let sent = self.context.now();
        let Some(session) = &self.session else { return self.create_session(sent).await };
        let answer = self.put(&format!("session/renew/{}", session.id), "", String::new()).await;
        let received = self.context.now();
        self.record(OperationKind::Put, sent, &answer);
        if self.current.as_ref().is_some_and(|current| current.end <= received) {
            self.stop_using(received, LockEndReason::NotRenewed);
        }
        match answer {
            Ok(answer) if answer.status.is_success() => {
                if let Some(session) = &mut self.session {
                    session.renewed = sent;
                }
                if let Some(current) = &mut self.current {
                    (current.renewed, current.end) = (sent, sent + SESSION_TTL);
                    self.context.live.record_lock(current, sent, received);
                }
                true
            }
            Ok(answer) if answer.status.as_u16() == 404 => {
                self.stop_using(received, LockEndReason::SessionEnded);
                self.session = None;
                false
            }
            _ => false,
        }
    }

    /// Creates a session of the agent's node.
    async fn create_session(&mut self, sent: Duration) -> bool {
        let time = format!("{}s", SESSION_TTL.as_secs());
        let body = json!({ "Name": "drill", "TTL": time, "LockDelay": time });
        let answer = self.put("session/create", "", body.to_string()).await;
        let created = answer.ok().filter(|answer| answer.status.is_success());
        let created = created.and_then(|answer| answer.json::<CreatedRecord>());
        self.session = created.map(|created| LockSession { id: created.id.into(), renewed: sent });
        self.session.is_some()
    }

    /// Waits for a change of the lock for a short time. Returns whether no other client holds it.
    async fn wait_until_free(&mut self) -> bool {
        let Self { key, dc, index, .. } = &*self;
        let wait = QUERY_WAIT.as_secs();
        let path = format!("/v1/kv/{key}?dc={dc}&index={index}&wait={wait}s");
        let sent = self.context.now();
        let answer = self.context.http.get(self.via.http, &path, ANSWER_TIMEOUT).await;
        self.record(OperationKind::Read, sent, &answer);
        let Ok(answer) = answer else { return false };
        self.index = answer.number("x-consul-index").unwrap_or(0);
        if answer.status.as_u16() == 404 {
            return true;
        }
        let listed: Vec<KvEntry> = answer.json().unwrap_or_default();
        let own = self.session.as_ref().map(|session| &*session.id);
        listed
            .first()
            .is_some_and(|entry| entry.session.is_none() || entry.session.as_deref() == own)
    }

    async fn acquire(&mut self) {
        let Some(LockSession { id, renewed }) = &self.session else { return };
        let session = id.clone();
        let renewed = *renewed;
        let sent = self.context.now();
        let path = format!("kv/{}", self.key);
        let answer = self.put(&path, &format!("&acquire={session}"), self.via.label.clone()).await;
        let Ok(answer) = answer else { return };

        let start = self.context.now();
        let end = renewed + SESSION_TTL;
        if !answer.status.is_success() || answer.text() != "true" || start >= end {
            return;
        }
        let holding = LockHolding {
            dc: self.dc.clone(),
            key: self.key,
            via: self.via.clone(),
            session,
            fence: answer.number("x-causeway-lock-fence").unwrap_or(0),
            start,
            renewed,
            end,
            end_reason: LockEndReason::NotRenewed,
        };
        self.context.live.record_lock(&holding, sent, start);
        self.current = Some(holding);
    }

    fn record(
        &mut self,
        kind: OperationKind,
        start: Duration,
        answer: &Result<HttpAnswer, HttpError>,
    ) {
        let end = self.context.now();
        let (Some(requests), Some(_)) = (&mut self.requests, &self.current) else { return };
        requests.push(RecordedOperation {
            via: self.via.clone(),
            to: self.dc.clone(),
            kind,
            key: self.key.into(),
            start,
            end,
            age: Duration::ZERO,
            outcome: successful(answer).err().unwrap_or(OperationOutcome::Done),
        });
    }

    /// Ends the use of the lock, which ended earlier if the session was not renewed in time: the
    /// client does not use the lock while it waits for a response.
    fn stop_using(&mut self, at: Duration, reason: LockEndReason) {
        let Some(mut current) = self.current.take() else { return };
        if at < current.end {
            (current.end, current.end_reason) = (at, reason);
        }
        self.ended.push(current);
    }

    /// Sends a request to the datacenter of the lock. Each of the further `parameters` begins with `&`.
    async fn put(
        &self,
        path: &str,
        parameters: &str,
        body: String,
    ) -> Result<HttpAnswer, HttpError> {
        let path = format!("/v1/{path}?dc={}{parameters}", self.dc);
        self.context.http.put(self.via.http, &path, body, ANSWER_TIMEOUT).await
    }
}

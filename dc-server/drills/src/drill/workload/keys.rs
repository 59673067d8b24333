//! Clients that write and read keys of a datacenter, through the agents of another one in turn.
//!
//! Each client repeats this sequence: create a key of its own, read it, read and write a shared
//! key, stale read, put another key of its own, consistent read. Own keys are written only once,
//! which reveals duplicate writes. The shared key is written by all clients, with and without
//! check-and-set, and must be linearizable.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use answers::kv::KvEntry;
use api::drill::KEY_PREFIX;
use tokio::{task::JoinSet, time::sleep};
use topology::Datacenter;

use super::{ANSWER_TIMEOUT, ClientContext, DrillTargets, answer_age, successful, ticker};
use crate::drill::{
    history::{
        AgentEndpoint, DrillHistory, OperationKind, OperationOutcome, RecordedOperation,
        stored_text,
    },
    linearizable::{RegisterOp, RegisterOutcome as Answer, RegisterValue},
};

/// How long a shared key is used. Some hundred calls can be checked quickly.
const SHARED_KEY_PERIOD: Duration = Duration::from_secs(6);

const CLIENTS_PER_PAIR: usize = 2;

struct KeyClient {
    context: ClientContext,
    agents: Vec<Arc<AgentEndpoint>>,
    to: Datacenter,
    number: usize,
    /// Number of requests sent. Selects the next agent and makes key names unique.
    sent: usize,
    /// The last acknowledged key of this client.
    last_own: Option<Arc<str>>,
    operations: Vec<RecordedOperation>,
}

/// Starts the clients of each pair of datacenters.
pub(super) fn start(
    clients: &mut JoinSet<DrillHistory>,
    context: &ClientContext,
    targets: &DrillTargets,
) {
    let datacenters = targets.datacenters();
    let direct = datacenters.iter().filter(|dc| !targets.indirect.contains(dc));
    let pairs = direct.flat_map(|from| datacenters.iter().map(move |to| (from, to)));
    let pairs: Vec<_> = pairs.flat_map(|pair| [pair; CLIENTS_PER_PAIR]).collect();

    for (number, &(from, to)) in pairs.iter().enumerate() {
        let client = KeyClient {
            context: context.clone(),
            agents: targets.agents_in(from),
            to: to.clone(),
            number,
            sent: number,
            last_own: None,
            operations: Vec::new(),
        };
        clients.spawn(client.run(pairs.len()));
    }
}

impl KeyClient {
    /// Sends requests at its share of the rate, which is divided among this number of `clients`.
    async fn run(mut self, clients: usize) -> DrillHistory {
        let rate = self.context.rate.clone();
        let interval =
            |clients: usize| Duration::from_secs(clients as u64) / rate.load(Ordering::Relaxed);
        // The clients take turns, because the machine has to carry a steady load, and no bursts.
        sleep(interval(self.number)).await;
        let mut tick = ticker(interval(clients));
        for turn in (0..6).cycle() {
            if tick.period() != interval(clients) {
                tick = ticker(interval(clients));
            }
            if !self.context.next_tick(&mut tick).await {
                break;
            }
            match turn {
                0 => self.write_own(OperationKind::Create).await,
                1 => self.read_own(OperationKind::Read).await,
                2 => self.write_shared().await,
                3 => self.read_own(OperationKind::ReadStale).await,
                4 => self.write_own(OperationKind::Put).await,
                _ => self.read_own(OperationKind::ReadConsistent).await,
            }
        }
        DrillHistory { operations: self.operations, ..DrillHistory::default() }
    }

    async fn write_own(&mut self, kind: OperationKind) {
        let key: Arc<str> = format!("{KEY_PREFIX}{:03}/{:06}", self.number, self.sent).into();
        let condition = if kind == OperationKind::Create { "&cas=0" } else { "" };
        let body = key.to_string();
        if self.write(kind, key.clone(), condition, body).await == OperationOutcome::Done {
            self.last_own = Some(key);
        }
    }

    async fn read_own(&mut self, kind: OperationKind) {
        let Some(key) = self.last_own.clone() else { return };
        let found = self.read(kind, &key).await;
        // Only stale reads may miss an acknowledged write.
        if let Ok(None) = found
            && kind != OperationKind::ReadStale
            && let Some(last) = self.operations.last_mut()
        {
            last.outcome =
                OperationOutcome::WrongAnswer(format!("{key} was acknowledged, but is missing"));
        }
    }

    /// Reads the shared key and writes it, every third time with check-and-set.
    async fn write_shared(&mut self) {
        let nth = self.context.now().as_secs() / SHARED_KEY_PERIOD.as_secs();
        let key: Arc<str> = format!("{KEY_PREFIX}contest/{nth:04}").into();
        let name = format!("{}: {key}", self.to);
        let kind = if self.sent.is_multiple_of(2) {
            OperationKind::Read
        } else {
            OperationKind::ReadConsistent
        };
        let call = self.context.calls.begin(self.number, &name, RegisterOp::Read);
        let Ok(pair) = self.read(kind, &key).await else { return };
        let current =
            pair.as_ref().and_then(|pair| stored_text(pair).parse::<RegisterValue>().ok());
        call.complete(Answer::Saw(current));

        let value = 1 + self.context.values.fetch_add(1, Ordering::Relaxed);
        let compares = self.sent.is_multiple_of(3);
        let op = if compares { RegisterOp::Cas(current, value) } else { RegisterOp::Write(value) };
        let index = pair.map_or(0, |pair| pair.modify_index);
        let condition = if compares { format!("&cas={index}") } else { String::new() };
        let call = self.context.calls.begin(self.number, &name, op);
        match self.write(OperationKind::WriteShared, key, &condition, value.to_string()).await {
            OperationOutcome::Done => call.complete(Answer::Done),
            OperationOutcome::Conflict => call.complete(Answer::Mismatch),
            OperationOutcome::NoConnection(_) => call.discard(),
            OperationOutcome::Error { .. }
            | OperationOutcome::NoAnswer(_)
            | OperationOutcome::WrongAnswer(_) => (),
        }
    }

    async fn write(
        &mut self,
        kind: OperationKind,
        key: Arc<str>,
        condition: &str,
        body: String,
    ) -> OperationOutcome {
        let via = self.next_agent();
        let path = format!("/v1/kv/{key}?dc={}{condition}", self.to);
        let start = self.context.now();
        let answer = self.context.http.put(via.http, &path, body, ANSWER_TIMEOUT).await;
        let outcome = match successful(&answer).map(|answer| answer.text()) {
            Ok(text) if text == "true" => OperationOutcome::Done,
            Ok(text) if text == "false" => OperationOutcome::Conflict,
            Ok(text) => {
                OperationOutcome::WrongAnswer(format!("unexpected response to a write: {text:?}"))
            }
            Err(failure) => failure,
        };
        self.record(via, kind, key, start, Duration::ZERO, outcome.clone());
        outcome
    }

    /// Reads a key; `Ok(None)` if it does not exist.
    async fn read(&mut self, kind: OperationKind, key: &Arc<str>) -> Result<Option<KvEntry>, ()> {
        let via = self.next_agent();
        let mode = match kind {
            OperationKind::ReadConsistent => "&consistent",
            OperationKind::ReadStale => "&stale",
            _ => "",
        };
        let path = format!("/v1/kv/{key}?dc={}{mode}", self.to);
        let start = self.context.now();
        let answer = self.context.http.get(via.http, &path, ANSWER_TIMEOUT).await;
        let age = answer.as_ref().map(answer_age).unwrap_or_default();
        let result = match successful(&answer) {
            Ok(answer) => serde_json::from_slice::<Vec<KvEntry>>(&answer.body)
                .map(|entries| entries.into_iter().next())
                .map_err(|error| {
                    OperationOutcome::WrongAnswer(format!("invalid response: {error}"))
                }),
            Err(OperationOutcome::Error { status: 404, .. }) => Ok(None),
            Err(failure) => Err(failure),
        };
        let outcome = result.as_ref().err().cloned().unwrap_or(OperationOutcome::Done);
        self.record(via, kind, key.clone(), start, age, outcome);
        result.map_err(|_| ())
    }

    fn next_agent(&mut self) -> Arc<AgentEndpoint> {
        self.sent += 1;
        self.agents[self.sent % self.agents.len()].clone()
    }

    fn record(
        &mut self,
        via: Arc<AgentEndpoint>,
        kind: OperationKind,
        key: Arc<str>,
        start: Duration,
        age: Duration,
        outcome: OperationOutcome,
    ) {
        let end = self.context.now();
        let to = self.to.clone();
        let operation = RecordedOperation { via, to, kind, key, start, end, age, outcome };
        self.context.live.record_request(&operation);
        self.operations.push(operation);
    }
}

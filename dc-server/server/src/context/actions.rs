//! The record of who acted: drains, accepted findings, manual returns, promotions, removals and restores.
//!
//! An action is an event on the timeline that names the token of its request. It must outlast the datacenter that an
//! operator is about to switch off, and be recorded where there is no leader. So it is no Raft command. Each server of the
//! federation saves all actions in a file, and the servers merge these sets:
//!
//! ```text
//! new action ──▶ own file ──▶ all servers, before the request is answered
//! each minute ──▶ compare the digest with the local servers, and with one server of each other datacenter
//! ```
//!
//! The record has the latest [`ACTIONS_MAX`] actions, by the clocks of the servers that recorded them. It also has the last
//! backup of each datacenter, which the timeline leaves out.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    sync::Arc,
    time::Duration,
};

use api::rpc::{
    Answer, Consistency, Operation, RpcError, RpcRequest, acl::AclKind, operation::FederationScope,
};
use host::files::saved_file::SavedFile;
use primitives::hash::hash;
use serde::{Deserialize, Serialize};
use tokio::{
    sync::Mutex,
    time::{Instant, sleep},
};
use topology::{Datacenter, NodeName};
use tracing::{info, warn};
use wan_federation::health::timeline::{
    EventFacts, EventSummary, TEXT_LEN_MAX, TimelineEvent, TimelineEventKind, TimelineNote,
};

use super::{Context, decode, forward::PEER_TIMEOUT, json};

/// Relative to the data directory.
pub const FILE: &str = "actions.json";

/// Years of ordinary operation.
const ACTIONS_MAX: usize = 1000;

/// Each action has two texts, and JSON needs up to six bytes for a character.
const FILE_LEN_MAX: u64 = (ACTIONS_MAX * 16 * TEXT_LEN_MAX) as u64;

/// Characters of a token's description that an action has.
const DESCRIPTION_LEN_MAX: usize = 64;

/// The first comparison comes after this time, and each further one after twice as long, up to [`EXCHANGE_INTERVAL_MAX`].
const EXCHANGE_INTERVAL_MIN: Duration = Duration::from_secs(1);
const EXCHANGE_INTERVAL_MAX: Duration = Duration::from_secs(60);

pub struct ActionLog {
    file: SavedFile,
    /// Oldest first. The lock also orders the writes of the file.
    actions: Mutex<BTreeMap<ActionKey, Action>>,
}

/// The time, the server that has recorded the action, and its number there.
type ActionKey = (u64, Datacenter, NodeName, u64);

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Action {
    event: TimelineEvent,
    /// The text for tokens that may not read all names.
    summary: Option<String>,
}

/// Who has sent a request, such as `token 4444… (night shift)`; `None` without ACLs.
pub(crate) struct Actor(Option<String>);

impl ActionLog {
    /// Reads the saved actions below the data directory, if there is one.
    pub fn open(dir: Option<&Path>) -> Self {
        let file =
            SavedFile::new(dir.map(|dir| dir.join(FILE)), "the record of who acted", FILE_LEN_MAX);
        let saved: Vec<Action> = file.load();
        Self { file, actions: Mutex::new(saved.into_iter().map(Action::with_key).collect()) }
    }

    pub(crate) async fn events(&self) -> Vec<TimelineEvent> {
        let event = |Action { event, summary }: &Action| {
            let summary = summary.clone().map(|text| EventSummary { text, service: None });
            TimelineEvent { summary, ..event.clone() }
        };
        self.actions.lock().await.values().filter(|it| !it.is_backup()).map(event).collect()
    }

    /// Returns when a snapshot of each datacenter was last saved, in milliseconds since 1970.
    pub(crate) async fn backups(&self) -> BTreeMap<String, u64> {
        let actions = self.actions.lock().await;
        let backups = actions.values().filter(|action| action.is_backup());
        backups.map(|backup| (backup.event.about.to_string(), backup.event.time_ms)).collect()
    }

    /// Adds and saves actions. Returns the digest of the record.
    async fn merge(&self, more: Vec<Action>) -> u64 {
        let mut actions = self.actions.lock().await;
        let before = digest(&actions);
        actions.extend(more.into_iter().map(Action::with_key));
        let mut backed_up = BTreeSet::new();
        let backups = actions.iter().rev().filter(|(_, action)| action.is_backup());
        let replaced = backups.filter(|(_, backup)| !backed_up.insert(&backup.event.about));
        for key in Vec::from_iter(replaced.map(|(key, _)| key.clone())) {
            actions.remove(&key);
        }
        while actions.len() > ACTIONS_MAX {
            actions.pop_first();
        }

        let after = digest(&actions);
        if after != before {
            let text = json(&Vec::from_iter(actions.values())).body;
            if let Err(error) = self.file.save_bytes(Some(text)).await {
                warn!(%error, "could not save the record of who acted; the other servers still have it");
            }
        }
        after
    }
}

impl Action {
    fn is_backup(&self) -> bool {
        self.event.kind == TimelineEventKind::Backup.as_str()
    }

    fn with_key(self) -> (ActionKey, Self) {
        let TimelineEvent { time_ms, datacenter, server, sequence, .. } = &self.event;
        ((*time_ms, datacenter.clone(), server.clone(), *sequence), self)
    }
}

impl Context {
    /// Identifies the token of a request. Call it before the action, because a restore may delete the token.
    pub(crate) fn actor(&self, request: &RpcRequest) -> Actor {
        let authorizer =
            self.authorizer(&request.token).ok().filter(|_| self.acl.settings().enabled);
        Actor(authorizer.map(|authorizer| {
            let accessor = &authorizer.token().accessor;
            let record = self.raft.view().load().acl().get(AclKind::Token, accessor);
            let token: Option<serde_json::Value> =
                record.and_then(|record| serde_json::from_str(record.definition.body()).ok());
            match token.as_ref().and_then(|token| token["Description"].as_str()) {
                None | Some("") => format!("token {accessor}"),
                Some(description) => {
                    format!("token {accessor} ({description:.DESCRIPTION_LEN_MAX$})")
                }
            }
        }))
    }

    /// Records an action in the log, and on all servers that can be reached. `text` is shown to every reader of the
    /// timeline, and the `details` and the actor only to tokens that may read all services.
    pub(crate) async fn record_action(
        &self,
        Actor(actor): &Actor,
        (about, kind): (&Datacenter, TimelineEventKind),
        text: String,
        details: &str,
    ) {
        let by = actor.as_ref().map(|actor| format!("; by {actor}")).unwrap_or_default();
        // The timeline cuts long texts at the end.
        let room = TEXT_LEN_MAX.saturating_sub(by.len());
        let text = &text[..text.floor_char_boundary(room)];
        let details = &details[..details.floor_char_boundary(room - text.len())];
        let note =
            TimelineNote::with_details(about, kind, text.to_owned(), &format!("{details}{by}"));
        info!(dc = %about, action = note.text, "an operator has acted");

        let Some(federation) = &self.federation else { return };
        let Ok(event) = federation.record(note).await else { return };
        let summary = event.summary.as_ref().map(|summary| summary.text.clone());
        self.spread_actions(vec![Action { event, summary }], FederationScope::Federation).await;
    }

    /// Records on all servers that can be reached that a snapshot of this datacenter was saved.
    pub(crate) async fn record_backup(self: Arc<Self>) {
        let Some(federation) = &self.federation else { return };
        let event = TimelineEvent {
            time_ms: self.unix_time_ms(),
            datacenter: self.home.clone(),
            server: federation.me().name.clone(),
            sequence: 0,
            about: self.home.clone(),
            kind: TimelineEventKind::Backup.as_str().into(),
            text: "snapshot saved".to_owned(),
            facts: EventFacts::default(),
            summary: None,
        };
        self.spread_actions(vec![Action { event, summary: None }], FederationScope::Federation)
            .await;
    }

    /// Answers [`Operation::ExchangeActions`].
    pub(crate) async fn answer_actions(
        &self,
        actions: &str,
        known: u64,
        scope: FederationScope,
    ) -> Result<Answer, RpcError> {
        let invalid = |error| RpcError::Bad(format!("invalid actions: {error}"));
        self.spread_actions(serde_json::from_str(actions).map_err(invalid)?, scope).await;
        let actions = self.actions.actions.lock().await;
        let differs = digest(&actions) != known;
        Ok(json(&Vec::from_iter(actions.values().filter(|_| differs))))
    }

    /// Fetches the actions that this server has missed, until the future is dropped.
    pub async fn exchange_actions(self: Arc<Self>) {
        let mut interval = EXCHANGE_INTERVAL_MIN;
        loop {
            sleep(interval).await;
            interval = (2 * interval).min(EXCHANGE_INTERVAL_MAX);
            // Followers get the actions of other datacenters from their leader.
            let asks_remote = self.raft.leader().is_none_or(|leader| leader.id == self.raft.id());
            let scope =
                if asks_remote { FederationScope::Federation } else { FederationScope::Datacenter };
            self.spread_actions(Vec::new(), scope).await;
        }
    }

    /// Adds actions to the records of the servers in `scope`, and their records to this one. A server that does not answer
    /// fetches them later.
    async fn spread_actions(&self, new: Vec<Action>, scope: FederationScope) {
        let actions = String::from_utf8_lossy(&json(&new).body).as_ref().into();
        let remote_scope =
            if new.is_empty() { FederationScope::Server } else { FederationScope::Datacenter };
        let digest = self.actions.merge(new).await;
        let request = |dc: Option<&Datacenter>, scope| RpcRequest {
            dc: dc.cloned(),
            consistency: Consistency::Stale,
            deadline: Instant::now() + PEER_TIMEOUT,
            ..self.internal_request(Operation::ExchangeActions {
                actions: Arc::clone(&actions),
                digest,
                scope,
            })
        };

        let remote = match scope {
            FederationScope::Server => return,
            FederationScope::Datacenter => Vec::new(),
            FederationScope::Federation => self.remote_datacenters(),
        };
        let local = request(None, FederationScope::Server);
        let (local, remote) = tokio::join!(
            self.ask_local_servers(&local),
            self.ask_datacenters(&remote, |dc| request(Some(dc), remote_scope))
        );
        let answers =
            local.into_iter().map(|(_, it)| it).chain(remote.into_iter().map(|(_, it)| it));
        let records = answers.filter_map(|answer| decode::<Vec<Action>>(&answer.ok()?).ok());
        self.actions.merge(records.flatten().collect()).await;
    }
}

fn digest(actions: &BTreeMap<ActionKey, Action>) -> u64 {
    let keys = actions.keys().flat_map(|(time_ms, _, _, sequence)| [*time_ms, *sequence]);
    hash(keys.flat_map(u64::to_le_bytes))
}

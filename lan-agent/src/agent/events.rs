//! User events: short messages that clients fire and that all agents of a datacenter receive.
//!
//! ```text
//! API ──▶ LanPool::fire ──▶ gossip ──▶ LanPool::events ──▶ filters ──▶ EventLog of the agent
//!                                      (on each agent)                  ├──▶ /v1/event/list
//!                                                                       ├──▶ watches
//!                                                                       └──▶ remote execution
//! ```
//!
//! Each agent receives an event at most once ([`topology::gossip::events`]).
//!
//! Events have no index in the log of the servers. As in Consul, the ID of the last event determines
//! the index, so that a query can wait for another last event. This index does not increase.

use std::sync::Arc;

use api::{
    acl::{Resource, Secret},
    remote_exec::REMOTE_EXEC,
    rpc::{
        Blocking, RpcError,
        event::{self, UserEvent},
    },
};
use base64::{Engine, prelude::BASE64_STANDARD};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep_until};
use tracing::debug;
use uuid::Uuid;

use crate::{agent::Agent, pool::event_log::ReceivedEvent};

/// Index of an empty list. Clients send the index back, and 0 would not block.
const EMPTY_INDEX: u64 = 1;

/// Version of the format of events in Consul.
const FORMAT_VERSION: u8 = 1;

pub struct EventQuery {
    /// Selects the events with this name; empty for all.
    pub name: String,
    pub token: Secret,
    /// Wait until the index differs.
    pub blocking: Option<Blocking>,
}

/// Events, oldest first.
pub struct EventList {
    pub events: Vec<Arc<ReceivedEvent>>,
    /// Whether events are missing that the token may not read.
    pub is_filtered: bool,
}

impl Agent {
    /// Returns the last events that the token may read. Events of remote execution are not listed,
    /// as in Consul.
    pub async fn list_events(&self, query: &EventQuery) -> Result<EventList, RpcError> {
        let Some(Blocking { index, wait }) = query.blocking else {
            return self.readable_events(query).await;
        };
        let mut changes = self.events.changes();
        let deadline = Instant::now() + wait;
        loop {
            changes.mark_unchanged();
            let found = self.readable_events(query).await?;
            if found.index() != index {
                return Ok(found);
            }
            tokio::select! {
                biased;
                () = self.stopping().cancelled() => return Ok(found),
                // The token may permit less than before.
                () = sleep_until(deadline) => return self.readable_events(query).await,
                // The agent owns the sender, so that waiting cannot fail.
                _ = changes.changed() => {}
            }
        }
    }

    async fn readable_events(&self, query: &EventQuery) -> Result<EventList, RpcError> {
        let authorizer = self.authorizer(&query.token).await?;
        let mut events = self.events.list();
        events.retain(|it| {
            let name = &*it.event.name;
            name != REMOTE_EXEC && (query.name.is_empty() || name == query.name)
        });
        let selected = events.len();
        events.retain(|it| authorizer.may_read(Resource::Event, &it.event.name));
        let is_filtered = events.len() < selected && !authorizer.token().is_anonymous();
        Ok(EventList { events, is_filtered })
    }
}

impl EventList {
    /// Returns the index for the next query, which waits for another event.
    pub fn index(&self) -> u64 {
        self.events.last().map_or(EMPTY_INDEX, |last| index_of(last.event.id))
    }

    pub fn to_json(&self) -> Value {
        self.events.iter().map(|event| event.to_json()).collect()
    }
}

impl ReceivedEvent {
    /// Returns the event in the format of Consul.
    pub fn to_json(&self) -> Value {
        let event = &self.event;
        let payload = (!event.payload.is_empty()).then(|| BASE64_STANDARD.encode(&event.payload));
        json!({
            "ID": event.id.to_string(),
            "Name": &*event.name,
            "Payload": payload,
            "NodeFilter": &*event.node_filter,
            "ServiceFilter": &*event.service_filter,
            "TagFilter": &*event.tag_filter,
            "Version": FORMAT_VERSION,
            "LTime": self.ltime,
        })
    }
}

/// Returns the index after an event. Consul's clients compute the same from its ID.
pub fn index_of(id: Uuid) -> u64 {
    let (high, low) = id.as_u64_pair();
    high ^ low
}

/// Passes the events of the pool that concern this node to [`Agent::events`]. Runs until the agent
/// stops.
pub async fn run(agent: Arc<Agent>) {
    let mut received = agent.pool.events().subscribe();
    loop {
        let event = tokio::select! {
            biased;
            () = agent.stopping().cancelled() => return,
            event = received.next() => event,
        };
        let Some(event) = event else { return };
        let UserEvent { id, name, .. } = &event.event;
        let node = agent.config.me.name.as_str();
        let concerns = agent.local.read(|state| {
            event::concerns(&event.event, node, state.services().map(|it| &it.service))
        });
        if concerns {
            debug!(%id, %name, "event received");
            agent.events.push(ReceivedEvent::clone(&event));
        } else {
            debug!(%id, %name, "event ignored: it is for other nodes");
        }
    }
}

#[cfg(test)]
mod tests;

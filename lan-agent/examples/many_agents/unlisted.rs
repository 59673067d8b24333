//! Receives member lists like any agent, but keeps them from the gossip engine: 10,000 lists of 10,000 members
//! would need 100 GB.
//!
//! The engine then knows only the servers and a few others, and answers probes without sending any. To a
//! server, the agent has the list that it has received last. The engine keeps asking for the list, so its
//! requests only pass as often as those of an agent that has it.

use std::sync::Arc;

use api::rpc::SendFuture;
use bytes::Bytes;
use lan_agent::{pool::StatePuller, servers::link_client::LinkStatePuller};
use parking_lot::Mutex;
use primitives::msgpack;
use serde::{Deserialize, Serialize};
use tokio::{sync::mpsc, time::Instant};
use topology::{MemberProfile, gossip::GossipConfig};
use transport::{LinkEndpoint, PathState};

use crate::agent::AgentStart;

/// Servers send shorter lists without a summary.
const MEMBERS_MIN: usize = 100;

pub(crate) struct UnlistedPuller {
    link: LinkEndpoint,
    keeps_list: bool,
    members: usize,
    received: Arc<Mutex<Received>>,
}

struct Received {
    digest: Option<u64>,
    /// When a server has last confirmed the complete list.
    complete_at: Option<Instant>,
    /// Until the list has been complete.
    events: Option<mpsc::UnboundedSender<String>>,
}

/// The first entry of a state, see `topology::gossip::comparison`.
#[derive(Serialize, Deserialize)]
struct SummaryEntry {
    summary: Summary,
}

#[derive(Serialize, Deserialize)]
struct Summary {
    members: usize,
    digest: u64,
    #[serde(default)]
    is_deferred: bool,
}

impl UnlistedPuller {
    pub(crate) fn new(link: LinkEndpoint, agent: &AgentStart) -> Self {
        let AgentStart { keeps_list, members, ref events, .. } = *agent;
        let received = Received { digest: None, complete_at: None, events: Some(events.clone()) };
        Self { link, keeps_list, members, received: Arc::new(Mutex::new(received)) }
    }

    fn is_due(&self) -> bool {
        let Some(last) = self.received.lock().complete_at else { return true };
        let is_new = |state| matches!(state, PathState::Up { since } if since > last);
        last.elapsed() > GossipConfig::lan().pull_interval(self.members)
            || self.link.paths().into_iter().any(|path| is_new(path.state))
    }
}

impl StatePuller for UnlistedPuller {
    fn pull(&self, from: MemberProfile, mine: Bytes) -> SendFuture<Result<Bytes, String>> {
        if !self.keeps_list && !self.is_due() {
            return Box::pin(std::future::ready(Err("the list is complete".to_owned())));
        }
        let received = self.received.clone();
        let keeps_list = self.keeps_list;
        let members = self.members;
        let pretend = |summary: &mut Summary| {
            summary.digest = received.lock().digest.unwrap_or(summary.digest);
            summary.members = summary.members.max(MEMBERS_MIN);
        };
        let mine = edit(&mine, pretend).filter(|_| !keeps_list).unwrap_or(mine);
        let answer = LinkStatePuller::new(self.link.clone()).pull(from, mine);
        Box::pin(async move {
            let answer = answer.await?;
            let unlisted = edit(&answer, |summary| received.lock().record(summary, members));
            Ok(unlisted.filter(|_| !keeps_list).unwrap_or(answer))
        })
    }
}

impl Received {
    fn record(&mut self, summary: &mut Summary, members: usize) {
        self.complete_at = (!summary.is_deferred && summary.members == members).then(Instant::now);
        if !summary.is_deferred {
            self.digest = Some(summary.digest);
        }
        if let Some(events) = self.events.take_if(|_| self.complete_at.is_some()) {
            let _ended = events.send("listed".to_owned());
        }
        // Otherwise the first agents would learn the whole list from gossip.
        summary.members = members;
    }
}

/// Changes the summary of a state, and removes its list; `None` if it has no summary.
fn edit(state: &[u8], change: impl FnOnce(&mut Summary)) -> Option<Bytes> {
    // A version, and the length of an array in MessagePack.
    let head_len = match state.get(1)? {
        0xdc => 4,
        0xdd => 6,
        _ => 2,
    };
    let (head, rest) = state.split_at_checked(head_len)?;
    let (mut entry, rest) = msgpack::decode_first::<SummaryEntry>(rest).ok()?;
    change(&mut entry.summary);
    Some([head, &msgpack::encode(&entry).ok()?, rest].concat().into())
}

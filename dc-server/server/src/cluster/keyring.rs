//! Lists and changes the gossip keys of the datacenter, as the leader.
//!
//! A change that could exclude agents first waits until all live ones are ready for it. If some are
//! not in time, the request fails and names them, and nothing changes. A forced request goes ahead:
//! an agent with a valid certificate gets the keys later, and a stolen one stays out.
//!
//! A datacenter without a key gets a generated one. That takes a single write, which earlier versions
//! understand, too. The members keep in contact by themselves while they switch to it.

mod change;
mod offers;

use std::{sync::Arc, time::Duration};

use api::{
    catalog::Text,
    rpc::{
        Answer, RpcError, RpcRequest,
        acl::Confidential,
        keyring::{IndexedKeys, KeyOffer, KeyringRequest, PoolKeys},
        rebuild::ClusterFingerprint,
    },
    wrapped_base64,
};
use base64::{Engine, prelude::BASE64_STANDARD};
use lan_agent::pool::{
    encryption::{KeyRing, is_generated},
    gossip_keys::{
        KeySource, KeysInUse, ServerCluster, announced_index, files::KnownServer, follows_first_key,
    },
};
use parking_lot::Mutex;
use raft::{Raft, ReadConsistency};
use state::{ApplyResult, LogCommand, WriteOp, gossip_keys::GossipKeys};
use tokio::time::{Instant, sleep, timeout_at};
use topology::{NodeRole, PoolMember};
use tracing::{info, warn};

use self::{
    change::{KeyChangeError, nodes_behind, plan},
    offers::KeyOffers,
};
use super::{reconcile::deregister_absent, task::attempt};
use crate::context::{Context, json, rebuild::outweighs, retry::RetryReason};

/// How long a change waits for agents. They load changed keys within seconds.
const AGENTS_TIMEOUT: Duration = Duration::from_secs(20);

/// How long the answer to a removal waits for the agents. Until they have loaded it, they accept the key, and would miss the
/// removal if the servers were lost.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(6);

/// How often a server checks whether it must introduce the key in its configuration.
const CONFIGURED_KEY_INTERVAL: Duration = Duration::from_secs(5);

/// How often a server checks whether the datacenter can get its first key. Until then, gossip is clear text.
const FIRST_KEY_INTERVAL: Duration = Duration::from_millis(500);

impl From<KeyChangeError> for RetryReason {
    fn from(error: KeyChangeError) -> Self {
        let text = error.to_string();
        RetryReason::Failed(match error {
            KeyChangeError::NotEncrypted => RpcError::Failed(text),
            _ => RpcError::Bad(text),
        })
    }
}

pub struct Keyring {
    context: Arc<Context>,
    /// The key in the setting `encrypt`, in base64.
    configured: Confidential<Option<Text>>,
    in_use: KeysInUse,
    offers: Mutex<KeyOffers>,
}

/// Whether an operator has changed `encrypt` since the last start of a server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeySetting {
    Changed,
    Unchanged,
}

/// The cluster that the keys of a server belong to.
pub struct RaftCluster(pub Raft);

impl ServerCluster for RaftCluster {
    fn key_source(&self) -> KeySource {
        let Some(leader) = self.0.leader() else { return KeySource::Unknown };
        let keys = self.0.view().load().gossip_keys().shared();
        if keys.index > 0 {
            KeySource::Replicated(keys)
        } else if leader.id == self.0.id() {
            KeySource::ThisServer
        } else {
            KeySource::Leader(KnownServer { name: leader.name, link: leader.addr })
        }
    }

    fn id(&self) -> Option<String> {
        super::id::label(&self.0)
    }
}

impl Keyring {
    pub(crate) fn new(context: Arc<Context>, configured: Option<Text>) -> Self {
        let in_use = KeysInUse::new(GossipKeys::configured(configured.clone()).shared());
        Self { context, configured: Confidential(configured), in_use, offers: Mutex::default() }
    }

    pub(crate) async fn answer(
        &self,
        request: &RpcRequest,
        keyring: &KeyringRequest,
    ) -> Result<Answer, RetryReason> {
        if !keyring.is_read_only() {
            self.change_gossip_keys(keyring, request.deadline).await?;
            return Ok(Answer::plain(""));
        }
        self.context.confirm_unless_stale(request).await?;
        let keys = self.gossip_keys();
        if keys.keys().is_empty() {
            return Err(KeyChangeError::NotEncrypted.into());
        }
        let pool = &self.context.pool;
        let segments = pool.segments().into_iter();
        let members = segments.filter_map(|name| Some((name, pool.segment_members(name)?)));
        let dc = self.context.home.as_str();
        let pools: Vec<_> =
            members.map(|(name, members)| pool_keys(&keys, dc, name, &members)).collect();
        Ok(json(&pools))
    }

    /// Returns the stored keys or, before the first change, the one that this server uses.
    pub fn gossip_keys(&self) -> GossipKeys {
        let state = self.context.raft.view().load();
        match state.gossip_keys().index() {
            0 => GossipKeys::configured(self.in_use.load().keys.first().cloned()),
            _ => state.gossip_keys().clone(),
        }
    }

    /// Returns the keys that an operator has chosen, the primary one first.
    pub fn chosen_keys(&self) -> Confidential<Vec<Text>> {
        let keys = self.gossip_keys().shared().keys;
        if is_generated(&keys) {
            Confidential(Vec::from_iter(self.configured.0.clone()))
        } else {
            keys
        }
    }

    pub fn in_use(&self) -> &KeysInUse {
        &self.in_use
    }

    /// Returns the keys for agents that ask; `None` if this server does not know yet whether its own are
    /// valid.
    pub fn reported_gossip_keys(&self) -> Option<IndexedKeys> {
        let raft = &self.context.raft;
        let stored = raft.view().load().gossip_keys().shared();
        let in_use = self.in_use.load();
        // After a restart, the state has no keys until there is a leader.
        let newest = if stored.index > in_use.index { stored } else { IndexedKeys::clone(&in_use) };
        (newest.index > 0 || raft.leader().is_some()).then_some(newest)
    }

    /// Tells whether a client agent has other keys from an earlier cluster, while this one still uses its setting `encrypt`. The
    /// operator may have removed the key in that setting.
    pub(crate) fn may_adopt(&self, KeyOffer { keys, first_cluster }: &KeyOffer) -> bool {
        let Some(own) = self.reported_gossip_keys() else { return false };
        let state = self.context.raft.view().load();
        let this_cluster = state.cluster().map(ClusterFingerprint::of);
        let has_known_another = first_cluster.is_some() && *first_cluster != this_cluster;

        let uses_setting = own.index == 0 && !own.keys.is_empty();
        let is_from_earlier = keys.index > 0 || has_known_another;
        let is_chosen = !keys.keys.is_empty() && !is_generated(&keys.keys);
        uses_setting
            && is_from_earlier
            && is_chosen
            && keys.keys != own.keys
            && KeyRing::parse(&keys.keys).is_ok()
            && self.context.is_new_cluster(&state)
    }

    /// Adopts the keys that most client agents use, as the leader. Fails while it still waits for the other agents.
    pub(crate) async fn consider_offer(
        &self,
        agent: &Text,
        offer: &KeyOffer,
    ) -> Result<Answer, RetryReason> {
        let Context { raft, pool, .. } = &*self.context;
        raft.confirm_leadership(ReadConsistency::Lease).await?;
        if !self.may_adopt(offer) {
            return Ok(Answer::plain(""));
        }

        let Some((keys, agents)) = self.offers.lock().add(agent, &offer.keys, Instant::now())
        else {
            let reason = "the servers are asking the client agents for their gossip keys";
            return Err(RpcError::Busy(reason.to_owned()).into());
        };
        let members = pool.members();
        let with_configured_key = members.iter().filter(|member| {
            member.is_alive()
                && member.profile.role == NodeRole::Client
                && announced_index(&member.profile) == 0
        });
        if outweighs(agents, with_configured_key.count(), &raft.view().load()) {
            let op = WriteOp::SetGossipKeys { keys, index: 0 };
            if raft.write(LogCommand::new(None, &op)).await? == ApplyResult::Done(true) {
                info!(
                    agents,
                    "adopted the gossip keys that the client agents use, instead of the setting encrypt"
                );
            }
        }
        Ok(Answer::plain(""))
    }

    async fn change_gossip_keys(
        &self,
        request: &KeyringRequest,
        deadline: Instant,
    ) -> Result<(), RetryReason> {
        let request = &normalized(request);
        // Another attempt is only necessary after another change.
        loop {
            self.context.raft.confirm_leadership(ReadConsistency::Lease).await?;
            let current = self.gossip_keys();
            let Some(change) = plan(&current, request)? else { return Ok(()) };
            if let Some(index) = change.required_index
                && let Err(error) = self.wait_for_agents(index, deadline).await
                && !request.is_forced()
            {
                return Err(error.into());
            }
            let op = WriteOp::SetGossipKeys { keys: change.keys, index: current.index() };
            // Without a request ID: a repeated request is decided anew.
            let applied = self.context.raft.write(LogCommand::new(None, &op)).await?;
            if applied == ApplyResult::Done(true) {
                info!(change = name(request), "gossip keys of the datacenter changed");
                if matches!(request, KeyringRequest::Remove(_) | KeyringRequest::ForceRemove(_)) {
                    let deadline = deadline.min(Instant::now() + REMOVAL_TIMEOUT);
                    // The removal is stored, so late agents are no error: they still load it.
                    let _late = self.wait_for_agents(self.gossip_keys().index(), deadline).await;
                }
                return Ok(());
            }
        }
    }

    /// Waits until all live nodes use the keys of at least this index.
    async fn wait_for_agents(&self, index: u64, deadline: Instant) -> Result<(), RpcError> {
        let now = Instant::now();
        // The error must reach the client in time.
        let remaining = deadline.saturating_duration_since(now) * 3 / 4;
        let until = now + remaining.min(AGENTS_TIMEOUT);
        let mut changes = self.context.pool.changes();
        loop {
            let valid = index..=self.gossip_keys().index();
            let Some(behind) = nodes_behind(&self.context.pool.members(), &valid) else {
                return Ok(());
            };
            if !matches!(timeout_at(until, changes.changed()).await, Ok(Ok(()))) {
                return Err(RpcError::Failed(format!(
                    "nothing was changed, because these agents would be lost: {behind}. They have \
                     not loaded the current gossip keys yet. Repeat the request when they have, or \
                     add -force to go ahead without them"
                )));
            }
        }
    }

    /// Stores `key` as the first key of a datacenter that has none. Ends when the datacenter has stored keys.
    pub async fn store_first_key(&self, key: Text) {
        let raft = &self.context.raft;
        while self.gossip_keys().index() == 0 {
            sleep(api::poll::delay(FIRST_KEY_INTERVAL)).await;
            let is_leader = raft.confirm_leadership(ReadConsistency::Lease).await.is_ok();
            if !is_leader || !self.can_switch_to_first_key() {
                continue;
            }

            let op = WriteOp::SetGossipKeys { keys: vec![key.clone()].into(), index: 0 };
            let write = async { raft.write(LogCommand::new(None, &op)).await.map(|_applied| ()) };
            if attempt("storing the first gossip key", write).await.is_ok() {
                info!("generated a gossip key, because encrypt is not set");
            }
        }
    }

    fn can_switch_to_first_key(&self) -> bool {
        let members = self.context.pool.members();
        let state = self.context.raft.view().load();
        let mut alive = members.iter().filter(|member| member.is_alive());
        // A server that has just started does not know all members yet.
        alive.all(|member| follows_first_key(&member.profile))
            && deregister_absent(&members, state.catalog()).next().is_none()
    }

    /// Introduces the key in the setting `encrypt` if the datacenter has never used it, and either the
    /// setting has changed or the present key is a generated one. Ends when nothing is left to do.
    pub async fn introduce_gossip_key(&self, key: Text, setting: KeySetting) {
        let raft = &self.context.raft;
        loop {
            sleep(CONFIGURED_KEY_INTERVAL).await;
            // Only a leader has certainly applied the log, which may contain the keys.
            let is_leader = raft.confirm_leadership(ReadConsistency::Lease).await.is_ok();
            let keys = self.gossip_keys();
            let is_outdated = setting == KeySetting::Changed || is_generated(&keys.shared().keys);
            if !(is_outdated && keys.is_new(&key)) && (is_leader || keys.index() > 0) {
                return;
            }
            if !is_leader {
                continue;
            }
            match self.replace_gossip_keys(&key).await {
                Ok(()) => info!("the datacenter uses the gossip key in the setting encrypt now"),
                Err(RetryReason::Failed(error)) => {
                    warn!(%error, "could not introduce the gossip key in the setting encrypt, retrying");
                }
                Err(RetryReason::LeaderChanged | RetryReason::OutcomeUnknown) => {}
            }
        }
    }

    /// Uses a key and removes all others.
    async fn replace_gossip_keys(&self, key: &Text) -> Result<(), RetryReason> {
        let key = Confidential(key.clone());
        let mut requests =
            vec![KeyringRequest::Install(key.clone()), KeyringRequest::Use(key.clone())];
        let others = self.gossip_keys();
        let others = others.keys().iter().filter(|it| it.key != key);
        requests.extend(others.map(|it| KeyringRequest::Remove(it.key.clone())));
        for request in requests {
            self.change_gossip_keys(&request, Instant::now() + 2 * AGENTS_TIMEOUT).await?;
        }
        Ok(())
    }
}

/// Returns a request whose key has the usual encoding, so that equal keys are equal texts.
fn normalized(request: &KeyringRequest) -> KeyringRequest {
    let normalize = |key: &Confidential<Text>| match wrapped_base64::decode(key.as_bytes()) {
        Ok(bytes) => Confidential(BASE64_STANDARD.encode(bytes).into()),
        // Rejected when the change is planned.
        Err(_) => key.clone(),
    };
    match request {
        KeyringRequest::List => KeyringRequest::List,
        KeyringRequest::Install(key) => KeyringRequest::Install(normalize(key)),
        KeyringRequest::Use(key) => KeyringRequest::Use(normalize(key)),
        KeyringRequest::Remove(key) => KeyringRequest::Remove(normalize(key)),
        KeyringRequest::ForceUse(key) => KeyringRequest::ForceUse(normalize(key)),
        KeyringRequest::ForceRemove(key) => KeyringRequest::ForceRemove(normalize(key)),
    }
}

fn name(request: &KeyringRequest) -> &'static str {
    match request {
        KeyringRequest::List => "list",
        KeyringRequest::Install(_) => "install",
        KeyringRequest::Use(_) | KeyringRequest::ForceUse(_) => "use",
        KeyringRequest::Remove(_) | KeyringRequest::ForceRemove(_) => "remove",
    }
}

/// Counts the live members of a LAN segment that have each key.
fn pool_keys(keys: &GossipKeys, dc: &str, segment: &str, members: &[PoolMember]) -> PoolKeys {
    let alive = members.iter().filter(|it| it.is_alive());
    let indexes: Vec<u64> = alive.map(|it| announced_index(&it.profile)).collect();
    let count = |since: u64| indexes.iter().filter(|index| **index >= since).count();
    let text = |key: &Confidential<Text>| key.to_string();
    let primary = keys.keys().first().map(|it| (text(&it.key), count(keys.primary_since())));
    PoolKeys {
        wan: false,
        datacenter: dc.to_owned(),
        segment: segment.to_owned(),
        keys: keys.keys().iter().map(|it| (text(&it.key), count(it.since))).collect(),
        primary_keys: primary.into_iter().collect(),
        num_nodes: indexes.len(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wrapped_keys_are_stored_in_one_line() {
        for text in ["AQEBAQEBAQEBAQEBAQEBAQ==", " AQEBAQEB\r\nAQEBAQ EBAQEBAQ==\n"] {
            let request = normalized(&KeyringRequest::Install(Confidential(text.into())));
            let KeyringRequest::Install(key) = request else { panic!("another request") };
            assert_eq!(&**key, "AQEBAQEBAQEBAQEBAQEBAQ==");
        }
    }
}

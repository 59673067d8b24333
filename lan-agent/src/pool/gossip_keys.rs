//! Keeps the gossip keys of this node up to date.
//!
//! The servers know the valid keys ([`selection`]). Each change has an index, and each node announces
//! in the LAN pool the index of the keys that it uses.
//!
//! ```text
//! no server has confirmed the keys since the start, or
//! the servers announce another index, or no server is a member
//!    └─▶ ask a server over its link ─▶ LAN pool, data directory ─▶ announce the new index
//! ```
//!
//! Links work without gossip and authenticate with certificates. So a node whose keys are outdated
//! gets the current ones. It asks the servers that it last knew and those that it is configured to
//! join. New servers do the same before they belong to a cluster.

pub mod files;
pub mod selection;

use std::{collections::BTreeSet, net::SocketAddr, pin::pin, sync::Arc, time::Duration};

use api::{
    catalog::Text,
    rpc::{
        acl::Confidential,
        keyring::{IndexedKeys, KeyOffer},
        rebuild::ClusterFingerprint,
    },
};
use arc_swap::ArcSwap;
use certs::verify::ExpectedPeer;
use futures::{FutureExt, future::join_all};
use rand::{RngExt, SeedableRng, rngs::SmallRng, seq::SliceRandom};
use transport::{LinkEndpoint, LinkRequest, LinkTarget, RequestKind};

use primitives::{backoff::Backoff, msgpack};
use tokio::{
    task::spawn_blocking,
    time::{Instant, sleep_until, timeout},
};
use topology::{MemberProfile, MemberStatus, NodeName, NodeRole, PoolMember, member::CLUSTER_TAG};
use tracing::{debug, info, warn};

use self::{
    files::{KeyFiles, KnownServer, SavedKeys},
    selection::{KeySelection, Selected, ServerContact, is_new_setting},
};
use crate::{
    pool::{
        LanPool,
        encryption::{KeyRing, is_generated},
    },
    sockets::address::{AddressList, resolve},
};

/// Link request kind: the keys of the datacenter, as [`IndexedKeys`]. The body is a [`KeyOffer`], which rebuilt
/// servers may adopt. Servers that do not know the valid keys yet reject it.
pub const GOSSIP_KEYS: RequestKind = RequestKind(4);

/// Member tag with the index of the keys that a node uses. 0 on a node without keys. Absent on other nodes
/// before the first change, and on agents that cannot change their keys while they run.
const INDEX_TAG: &str = "gossip_keys";

/// Interval for comparing the keys of this node with those of the servers.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The interval grows while no server is connected or confirms the keys, so that many such agents do not load the servers.
const CHECK_BACKOFF: Backoff = Backoff::new(CHECK_INTERVAL, Duration::from_secs(15));

/// Timeout for asking a server, including the connection.
const ASK_TIMEOUT: Duration = Duration::from_secs(3);

/// Number of servers asked at the same time if a single one did not help.
const SERVERS_ASKED: usize = 3;

/// Default port of the server link.
pub const SERVER_PORT: u16 = 8300;

/// The keys that a node uses. Shared with the requests that a server answers.
#[derive(Clone, Default)]
pub struct KeysInUse(Arc<ArcSwap<IndexedKeys>>);

impl KeysInUse {
    pub fn new(keys: IndexedKeys) -> Self {
        Self(Arc::new(ArcSwap::from_pointee(keys)))
    }

    pub fn load(&self) -> Arc<IndexedKeys> {
        self.0.load_full()
    }

    pub fn store(&self, keys: IndexedKeys) {
        self.0.store(Arc::new(keys));
    }
}

/// Where a server learns the valid keys.
pub enum KeySource {
    /// The keys were changed: this is their replicated state.
    Replicated(IndexedKeys),
    /// The keys were not changed, and this server is the leader: its own are valid.
    ThisServer,
    /// The keys were not changed: those of the leader are valid.
    Leader(KnownServer),
    /// There is no leader.
    Unknown,
}

/// The cluster of a server.
pub trait ServerCluster: Send + Sync + 'static {
    fn key_source(&self) -> KeySource;

    /// Returns the cluster ID; `None` before bootstrap.
    fn id(&self) -> Option<String>;
}

/// Returns the index of the keys that a node announces; 0 if it uses the one in its configuration.
pub fn announced_index(node: &MemberProfile) -> u64 {
    node.tags.get(INDEX_TAG).and_then(|index| index.parse().ok()).unwrap_or_default()
}

/// Returns whether a node can switch to a generated key without being lost. Versions before 0.7.0 cannot while they have no key.
pub fn follows_first_key(node: &MemberProfile) -> bool {
    node.tags.contains_key(INDEX_TAG)
}

pub(super) fn awaits_first_key(node: &MemberProfile) -> bool {
    node.tags.get(INDEX_TAG).is_some_and(|index| index == "0")
}

/// Returns whether live members lack the first key, and none keeps the servers from generating it.
pub(super) fn is_switching(members: &[PoolMember]) -> bool {
    let alive = || members.iter().filter(|member| member.is_alive()).map(|member| &member.profile);
    alive().any(awaits_first_key) && alive().all(follows_first_key)
}

/// What the task needs.
pub struct KeyUpdaterConfig {
    pub me: MemberProfile,
    pub link: LinkEndpoint,
    pub pool: LanPool,
    /// Only on servers.
    pub cluster: Option<Arc<dyn ServerCluster>>,
    /// Link addresses of servers to ask while none is a member: `host:port`.
    pub servers: AddressList,
    /// The setting `encrypt`.
    pub setting: Confidential<Option<Text>>,
    /// The keys that the pool started with.
    pub in_use: KeysInUse,
    /// `None` if nothing is saved.
    pub files: Option<KeyFiles>,
    pub seed: u64,
}

/// The task that updates the keys.
pub struct KeyUpdater {
    config: KeyUpdaterConfig,
    selection: KeySelection,
    /// What the files contain.
    saved: SavedKeys,
    /// Whether a server has confirmed the keys.
    confirmed: bool,
    /// The cluster ID that this server announces.
    cluster: Option<String>,
    /// Number of checks since the last one with a result.
    unresolved: u32,
    rng: SmallRng,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CheckResult {
    /// The keys are those of the servers now.
    Current,
    /// No server has confirmed the keys: this node may need others.
    Unresolved,
}

impl KeyUpdater {
    pub fn new(config: KeyUpdaterConfig) -> Self {
        let saved = config.files.as_ref().map(KeyFiles::load).unwrap_or_default();
        let rng = SmallRng::seed_from_u64(config.seed);
        let current = IndexedKeys::clone(&config.in_use.load());
        let selection = KeySelection::new(current, config.setting.0.clone());
        Self { selection, saved, confirmed: false, cluster: None, unresolved: 0, rng, config }
    }

    /// Runs until the node stops.
    pub async fn run(mut self) {
        // The setting is only needed for the first start.
        let is_first_start = self.saved.keys.keys.is_empty();
        // An earlier version may have saved a generated key in Consul's file.
        if is_first_start && self.has_keys() || is_generated(&self.saved.keys.keys) {
            self.save(SavedKeys {
                keys: self.selection.current.clone(),
                setting: self.config.setting.clone(),
                servers: self.saved.servers.clone(),
            })
            .await;
        }
        self.cluster = self.cluster_id();
        if self.selection.current.index > 0 || self.cluster.is_some() || !self.has_keys() {
            self.announce().await;
        }
        let mut members = self.config.pool.changes();
        let mut keys_announced = pin!(wait_for_announced_keys(self.config.pool.clone()).fuse());
        loop {
            let pause = CHECK_BACKOFF.delay(self.unresolved.saturating_add(1));
            let jitter = self.rng.random_range(0.75..1.25);
            let next_check = Instant::now() + pause.mul_f64(jitter);
            let connected_check = Instant::now() + self.config.pool.poll_interval(CHECK_INTERVAL);
            while Instant::now() < next_check {
                let tick = next_check.min(Instant::now() + api::poll::delay(CHECK_INTERVAL));
                tokio::select! {
                    biased;
                    // Until it has the key, this node sends clear text that the others may ignore.
                    () = &mut keys_announced, if !self.has_keys() => break,
                    () = sleep_until(tick) => {}
                }
                self.announce_new_cluster().await;
                // Servers that get the requests of this node but not its gossip soon mark it as failed.
                if Instant::now() >= connected_check && self.is_connected() {
                    break;
                }
            }
            members.borrow_and_update();
            self.unresolved = match self.check().await {
                CheckResult::Current => 0,
                CheckResult::Unresolved => self.unresolved.saturating_add(1),
            };
            // A client learns about other keys from the list of members.
            if self.unresolved == 0 && self.config.cluster.is_none() {
                let _unchanged = timeout(CHECK_BACKOFF.max(), members.changed()).await;
            }
        }
    }

    fn is_connected(&self) -> bool {
        self.config.link.paths().iter().any(|path| path.is_up())
    }

    fn has_keys(&self) -> bool {
        !self.selection.current.keys.is_empty()
    }

    async fn announce_new_cluster(&mut self) {
        let cluster = self.cluster_id();
        if cluster != self.cluster {
            self.cluster = cluster;
            self.announce().await;
        }
    }

    async fn check(&mut self) -> CheckResult {
        let members = self.config.pool.members();
        let source = self.config.cluster.as_ref().map(|cluster| cluster.key_source());
        let result = match source.unwrap_or(KeySource::Unknown) {
            KeySource::Replicated(keys) => self.consider(&keys, ServerContact::Unreached).await,
            KeySource::ThisServer => {
                let keys = self.selection.current.keys.clone();
                self.consider(&IndexedKeys { index: 0, keys }, ServerContact::Reached).await
            }
            KeySource::Leader(leader) => self.compare_with_leader(&members, leader).await,
            KeySource::Unknown => self.compare_with_servers(&members).await,
        };
        self.save_if_changed(&members).await;
        result
    }

    fn cluster_id(&self) -> Option<String> {
        self.config.cluster.as_ref().and_then(|cluster| cluster.id())
    }

    async fn compare_with_leader(
        &mut self,
        members: &[PoolMember],
        leader: KnownServer,
    ) -> CheckResult {
        let me = &self.config.me;
        let is_member = live_servers(members, &me.name).any(|server| server.name == leader.name);
        if self.confirmed && is_member {
            return CheckResult::Current;
        }
        let target = LinkTarget::server(&me.dc, &leader.name, leader.link);
        let contact = if is_member { ServerContact::Reached } else { ServerContact::Unreached };
        match self.ask(vec![target]).await.pop() {
            Some(reported) => self.consider(&reported, contact).await,
            None => CheckResult::Unresolved,
        }
    }

    async fn compare_with_servers(&mut self, members: &[PoolMember]) -> CheckResult {
        let me = self.config.me.name.clone();
        let is_current = are_keys_of_servers(members, &me, self.selection.current.index);
        // The servers have read the packets of a queued node.
        if self.confirmed && is_current || self.config.pool.is_queued() {
            return CheckResult::Current;
        }
        self.confirmed = false;
        let contact = server_contact(members, &me);
        if contact == ServerContact::Unreached && self.unresolved == 0 {
            // This node may still be joining with its keys.
            return CheckResult::Unresolved;
        }
        let targets = self.servers_to_ask(members, contact).await;
        let answers = self.ask(targets).await;
        if server_contact(&self.config.pool.members(), &me) != contact {
            // It has joined in the meantime: a member should answer.
            return CheckResult::Unresolved;
        }
        let Some(reported) = best_answer(answers, &self.selection.current, contact) else {
            return CheckResult::Unresolved;
        };
        let before = self.selection.current.clone();
        let result = self.consider(&reported, contact).await;
        if are_keys_of_servers(members, &me, self.selection.current.index) {
            return result;
        }
        // The server that answered may no longer belong to the cluster.
        self.confirmed = false;
        if self.selection.current == before { CheckResult::Unresolved } else { result }
    }

    /// Changes the keys of this node if those that a server has reported are valid instead.
    async fn consider(&mut self, reported: &IndexedKeys, contact: ServerContact) -> CheckResult {
        if let Err(error) = KeyRing::parse(&reported.keys) {
            warn!(%error, index = reported.index, "invalid gossip keys ignored");
            return CheckResult::Unresolved;
        }
        match self.selection.consider(reported, contact, Instant::now()) {
            Selected::Current => {
                self.confirmed = true;
                return CheckResult::Current;
            }
            Selected::Undecided => return CheckResult::Unresolved,
            Selected::Reported => {}
        }
        let keys = self.selection.current.clone();
        info!(index = keys.index, keys = keys.keys.len(), "gossip keys changed");
        if let Ok(ring) = KeyRing::parse(&keys.keys) {
            // An error means that the pool has stopped.
            let _stopped = self.config.pool.set_keys(ring).await;
        }
        self.config.in_use.store(keys);
        self.confirmed = true;
        self.announce().await;
        CheckResult::Current
    }

    /// Tells the other nodes which keys this one has and, on servers, to which cluster it belongs.
    async fn announce(&self) {
        let index = self.selection.current.index;
        let index = (index > 0 || !self.has_keys()).then(|| index.to_string());
        let tags = vec![(INDEX_TAG, index), (CLUSTER_TAG, self.cluster.clone())];
        let _stopped = self.config.pool.set_tags(tags).await;
    }

    /// Returns the members of the pool that are servers. If these prove nothing, also all others that
    /// might be one.
    async fn servers_to_ask(
        &self,
        members: &[PoolMember],
        contact: ServerContact,
    ) -> Vec<LinkTarget> {
        let MemberProfile { name, dc, addr, .. } = &self.config.me;
        let target = |server: KnownServer| LinkTarget::server(dc, &server.name, server.link);
        let mut targets: Vec<LinkTarget> = live_servers(members, name).map(target).collect();
        if contact == ServerContact::Unreached {
            let mut asked: BTreeSet<SocketAddr> = targets.iter().map(|it| it.addr).collect();
            // A server with another generated key can admit this node, and is then marked as failed.
            let is_generated = is_generated(&self.selection.current.keys);
            let failed =
                members.iter().filter(|it| is_generated && it.status == MemberStatus::Failed);
            let known = self.saved.servers.iter().cloned().chain(failed.filter_map(known_server));
            let known = known.filter(|server| server.name != *name && asked.insert(server.link));
            targets.extend(known.map(target));
            let expect = ExpectedPeer { dc: Some(dc.clone()), role: NodeRole::Server, node: None };
            let configured = resolve_servers(&self.config.servers.current()).await.into_iter();
            let others = configured.filter(|it| !asked.contains(it) && it.ip() != addr.ip());
            targets.extend(others.map(|addr| LinkTarget { addr, expect: expect.clone() }));
        }
        targets
    }

    /// Asks some of the servers for the keys of the datacenter.
    async fn ask(&mut self, mut targets: Vec<LinkTarget>) -> Vec<IndexedKeys> {
        targets.shuffle(&mut self.rng);
        let link = &self.config.link;
        if self.unresolved == 0 {
            // After a change, thousands of agents ask: they should not open new connections for that.
            targets.sort_by_key(|server| !link.is_connected(server));
            targets.truncate(1);
        }
        let members = self.config.pool.members();
        let me = members.iter().find(|member| member.profile.name == self.config.me.name);
        let first_cluster = me.and_then(|me| ClusterFingerprint::first_known_by(&me.profile));
        let own = &KeyOffer { keys: self.selection.current.clone(), first_cluster };
        let questions =
            targets.iter().take(SERVERS_ASKED).map(|server| ask_server(link, server, own));
        let answers = join_all(questions).await.into_iter();
        let log = |error: &String| debug!(%error, "a server returned no gossip keys");
        answers.filter_map(|answer| answer.inspect_err(log).ok()).collect()
    }

    /// Saves confirmed keys and the servers for the next start.
    async fn save_if_changed(&mut self, members: &[PoolMember]) {
        let SavedKeys { keys, setting, servers } = &self.saved;
        let live: Vec<KnownServer> = live_servers(members, &self.config.me.name).collect();
        let servers = if live.is_empty() { servers.clone() } else { live };
        let changed = if self.confirmed {
            let current = self.selection.current.clone();
            let configured = &self.config.setting;
            // The leader has yet to introduce it. Earlier versions have not saved the setting.
            let is_pending = setting.is_some()
                && configured.as_ref().is_some_and(|key| {
                    !current.keys.contains(key) && is_new_setting(keys, setting.as_ref(), key)
                });
            let setting = if is_pending { setting } else { configured }.clone();
            SavedKeys { keys: current, setting, servers }
        } else {
            SavedKeys { keys: keys.clone(), setting: setting.clone(), servers }
        };
        if changed != self.saved {
            self.save(changed).await;
        }
    }

    async fn save(&mut self, changed: SavedKeys) {
        self.saved = changed.clone();
        let Some(files) = self.config.files.clone() else { return };
        let saved = spawn_blocking(move || files.save(&changed)).await;
        if let Ok(Err(error)) = saved {
            warn!(%error, "could not save the gossip keys; this node asks the servers at its next start");
        }
    }
}

/// Waits until a server announces keys.
async fn wait_for_announced_keys(pool: LanPool) {
    let mut changes = pool.changes();
    let has_keys = |member: &PoolMember| {
        member.profile.role == NodeRole::Server && announced_index(&member.profile) > 0
    };
    while !pool.members().iter().any(has_keys) && changes.changed().await.is_ok() {}
}

/// Returns whether the index of a node is that of the servers in the pool.
fn are_keys_of_servers(members: &[PoolMember], me: &NodeName, index: u64) -> bool {
    let servers = members.iter().filter(|member| is_live_server(member, me));
    // A server that has just started may have earlier keys than the others.
    let newest = servers.map(|member| announced_index(&member.profile)).max();
    server_contact(members, me) == ServerContact::Reached && newest == Some(index)
}

/// Returns whether a server that belongs to a cluster is a member. New servers that found each other
/// prove nothing.
fn server_contact(members: &[PoolMember], me: &NodeName) -> ServerContact {
    let mut servers = members.iter().filter(|member| is_live_server(member, me));
    if servers.any(|member| member.profile.cluster().is_some()) {
        ServerContact::Reached
    } else {
        ServerContact::Unreached
    }
}

/// Returns the answer that decides. The keys of a node that reaches no server are probably outdated,
/// although a former server may still confirm them: other ones take precedence.
fn best_answer(
    answers: Vec<IndexedKeys>,
    current: &IndexedKeys,
    contact: ServerContact,
) -> Option<IndexedKeys> {
    answers.into_iter().max_by_key(|reported| {
        let is_other = contact == ServerContact::Unreached && reported != current;
        (!reported.keys.is_empty(), is_other, reported.index)
    })
}

fn is_live_server(member: &PoolMember, me: &NodeName) -> bool {
    member.is_alive() && member.profile.role == NodeRole::Server && member.profile.name != *me
}

/// Returns the other live servers, sorted by name.
fn live_servers(members: &[PoolMember], me: &NodeName) -> impl Iterator<Item = KnownServer> {
    members.iter().filter(move |member| is_live_server(member, me)).filter_map(known_server)
}

fn known_server(member: &PoolMember) -> Option<KnownServer> {
    let link = member.profile.link.filter(|_| member.profile.role == NodeRole::Server)?;
    Some(KnownServer { name: member.profile.name.clone(), link })
}

async fn ask_server(
    link: &LinkEndpoint,
    server: &LinkTarget,
    own: &KeyOffer,
) -> Result<IndexedKeys, String> {
    let deadline = Instant::now() + ASK_TIMEOUT;
    let body = msgpack::encode(own).map_err(|error| error.to_string())?.into();
    let request = LinkRequest { kind: GOSSIP_KEYS, deadline, body };
    let reply = link.call(server, request).await.map_err(|error| error.to_string())?;
    msgpack::decode(&reply.body).map_err(|error| error.to_string())
}

/// Returns the addresses of the configured servers, without those that cannot be resolved. The LAN
/// pool logs these.
async fn resolve_servers(names: &[String]) -> Vec<SocketAddr> {
    let found = join_all(names.iter().map(|name| resolve(name, SERVER_PORT))).await;
    found.into_iter().filter_map(Result::ok).flatten().collect()
}

#[cfg(test)]
mod tests {
    use topology::NodeId;
    use uuid::Uuid;

    use super::*;

    fn member(name: &str, role: NodeRole, status: MemberStatus, index: u64) -> PoolMember {
        let index = (index > 0).then(|| (INDEX_TAG.to_owned(), index.to_string()));
        let cluster = (role == NodeRole::Server).then(|| (CLUSTER_TAG.to_owned(), "a".to_owned()));
        let profile = MemberProfile {
            name: name.parse().unwrap(),
            id: NodeId(Uuid::nil()),
            dc: "dc1".parse().unwrap(),
            role,
            addr: "10.0.0.1:8301".parse().unwrap(),
            link: (role == NodeRole::Server).then(|| "10.0.0.1:8300".parse().unwrap()),
            wan: None,
            version: "0.2.0".to_owned(),
            tags: index.into_iter().chain(cluster).collect(),
        };
        PoolMember { profile, status }
    }

    #[test]
    fn keys_are_those_of_the_servers_if_these_announce_the_same_index() {
        use MemberStatus::{Alive, Failed};
        use NodeRole::{Client, Server};
        let me = member("me", Client, Alive, 7);
        let server = |index| member("s1", Server, Alive, index);
        let cases = [
            (vec![server(7)], true),
            (vec![server(9)], false),
            (vec![server(0)], false),
            (vec![server(5), member("s2", Server, Alive, 7)], true),
            (vec![member("s1", Server, Failed, 7)], false),
            (vec![member("c1", Client, Alive, 7)], false),
            (vec![], false),
        ];
        for (others, expected) in cases {
            let members = [vec![me.clone()], others].concat();
            let are_same = are_keys_of_servers(&members, &me.profile.name, 7);
            assert_eq!(are_same, expected, "{members:?}");
        }
        let are_same = are_keys_of_servers(&[server(0)], &me.profile.name, 0);
        assert!(are_same, "no key was ever changed");
    }

    #[test]
    fn only_servers_of_a_cluster_confirm_the_keys() {
        let me = member("me", NodeRole::Client, MemberStatus::Alive, 0);
        let mut server = member("s1", NodeRole::Server, MemberStatus::Alive, 0);
        let contact =
            |server: &PoolMember| server_contact(std::slice::from_ref(server), &me.profile.name);
        assert_eq!(contact(&server), ServerContact::Reached);
        server.profile.tags.clear();
        assert_eq!(contact(&server), ServerContact::Unreached);
        let mut server = member("s1", NodeRole::Server, MemberStatus::Alive, 0);
        server.status = MemberStatus::Failed;
        assert_eq!(contact(&server), ServerContact::Unreached);
    }

    #[test]
    fn node_without_servers_prefers_other_keys_to_its_own() {
        let keys = |index, key: &str| {
            let keys: Vec<Text> =
                Some(key).filter(|it| !it.is_empty()).map(Text::from).into_iter().collect();
            IndexedKeys { index, keys: keys.into() }
        };
        let own = keys(7, "a");
        let none = keys(0, "");
        let best = |answers: &[&IndexedKeys], contact| {
            let answers = answers.iter().copied().cloned().collect();
            best_answer(answers, &own, contact)
        };
        for other in [keys(0, "b"), keys(9, "b")] {
            for answers in [[&own, &other, &none], [&none, &other, &own]] {
                assert_eq!(best(&answers, ServerContact::Unreached), Some(other.clone()));
                let newest = if other.index > own.index { &other } else { &own };
                assert_eq!(best(&answers, ServerContact::Reached), Some(newest.clone()));
            }
        }
        assert_eq!(best(&[&own, &none], ServerContact::Unreached), Some(own.clone()));
        assert_eq!(best(&[], ServerContact::Unreached), None);
    }
}

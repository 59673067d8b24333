//! Generation and rotation of the gossip key while packets are lost and nodes join, leave and are offline.
//!
//! No node saves its keys: it always starts with the one in its configuration, which is removed during
//! the rotation. Live nodes must never be marked as failed, and the others must return.

mod generated;

use std::{
    collections::BTreeSet,
    sync::{Arc, OnceLock},
    time::Duration,
};

use api::{
    catalog::Text,
    rpc::{
        Operation,
        acl::Confidential,
        keyring::{KeyringRequest, PoolKeys},
    },
};
use bytes::Bytes;
use lan_agent::pool::gossip_keys::announced_index;
use rand::{RngExt, SeedableRng, rngs::SmallRng};
use tests::{
    fault_schedule::ActiveFaults, rpc_store::rpc_request, simulated_cluster::SimulatedCluster,
};
use tokio::time::sleep;
use uuid::Uuid;

const SERVERS: usize = 3;
const AGENTS: usize = 5;

const OLD_KEY: &str = "AQEBAQEBAQEBAQEBAQEBAQ==";
const NEW_KEY: &str = "AgICAgICAgICAgICAgICAg==";

/// Time for starting a datacenter, for a change, and for the return of nodes.
const STEP_MAX: Duration = Duration::from_secs(60);

const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// A cluster, and the nodes that all others must see alive at any time.
struct Rotation {
    cluster: SimulatedCluster,
    settled: BTreeSet<usize>,
}

impl Rotation {
    /// Starts all nodes except `offline`, and waits until they see each other.
    fn start(seed: u64, offline: usize) -> Self {
        let mut rotation = Self::plan(seed);
        rotation.cluster.gossip_key = Some(OLD_KEY.into());
        rotation.launch(offline);
        rotation
    }

    fn plan(seed: u64) -> Self {
        let idle = |_, _, _, _| Box::pin(std::future::pending()) as _;
        let credentials = super::credentials();
        let cluster = SimulatedCluster::new(credentials, SERVERS, AGENTS, seed, Arc::new(idle));
        Self { cluster, settled: BTreeSet::new() }
    }

    fn launch(&mut self, offline: usize) {
        let faults = ActiveFaults {
            loss_percent: 3,
            down: BTreeSet::from([offline]),
            ..ActiveFaults::default()
        };
        self.cluster.apply_faults(&faults);
        self.wait_for_return((0..SERVERS + AGENTS).filter(|node| *node != offline));
    }

    /// Returns why the nodes do not see each other alive.
    fn missing(&self, nodes: &BTreeSet<usize>) -> Option<String> {
        for observer in nodes {
            let Some(pool) = self.cluster.pool(*observer) else {
                return Some(format!("node {observer} has not started"));
            };
            let members = pool.members();
            let is_alive = |node: &&usize| {
                let host = self.cluster.host(**node);
                members.iter().any(|it| it.profile.addr.ip() == host && it.is_alive())
            };
            if let Some(node) = nodes.iter().find(|node| !is_alive(node)) {
                return Some(format!("node {observer} does not see node {node} alive"));
            }
        }
        None
    }

    fn run_until(&mut self, what: &str, mut condition: impl FnMut(&Self) -> bool) {
        let end = self.cluster.now() + STEP_MAX;
        while !condition(self) {
            assert!(self.cluster.now() < end, "timed out: {what}");
            self.cluster.run(Duration::from_millis(100));
            let missing = self.missing(&self.settled);
            assert_eq!(missing, None, "{what}, {:?}", self.cluster.now());
        }
    }

    fn wait_for_return(&mut self, nodes: impl IntoIterator<Item = usize>) {
        let all: BTreeSet<usize> = self.settled.iter().copied().chain(nodes).collect();
        self.run_until("all nodes see each other", |it| it.missing(&all).is_none());
        self.settled = all;
    }

    fn crash(&mut self, node: usize) {
        self.settled.remove(&node);
        self.cluster.crash(node);
    }

    /// Changes the key without `keyring`, in a datacenter that has stored none.
    fn restart_all_with(&mut self, key: &str, offline: usize) {
        (0..offline).for_each(|node| self.crash(node));
        self.cluster.gossip_key = Some(key.into());
        (0..offline).for_each(|node| self.cluster.start(node));
        self.wait_for_return(0..offline);
        self.keep_running(STEP_MAX / 4);
    }

    /// Returns the keys that the leader has stored.
    fn stored_keys(&self) -> Vec<Text> {
        let state = self.cluster.leader().and_then(|leader| self.cluster.state(leader));
        state.map(|state| state.gossip_keys().shared().keys.0).unwrap_or_default()
    }

    fn keep_running(&mut self, time: Duration) {
        let end = self.cluster.now() + time;
        self.run_until("the members stay alive", |it| it.cluster.now() >= end);
    }

    /// Sends a request to a node until it succeeds.
    fn request(&mut self, node: usize, request: KeyringRequest) -> Bytes {
        let answer = Arc::new(OnceLock::new());
        let client = self.cluster.client(node).unwrap();
        let received = answer.clone();
        let what = format!("{request:?}");
        self.cluster.spawn(node, async move {
            while received.get().is_none() {
                match client
                    .call(rpc_request(Uuid::max(), STEP_MAX, Operation::Keyring(request.clone())))
                    .await
                {
                    Ok(answer) => received.set(answer.body).unwrap(),
                    Err(_) => sleep(RETRY_PAUSE).await,
                }
            }
        });
        self.run_until(&what, |_| answer.get().is_some());
        answer.get().unwrap().clone()
    }
}

#[test]
fn agents_have_dropped_a_key_when_its_removal_returns() {
    let key = |key: &str| Confidential(key.into());
    let offline = SERVERS + AGENTS - 1;
    let mut rotation = Rotation::start(1, offline);
    rotation.request(0, KeyringRequest::Install(key(NEW_KEY)));
    rotation.request(0, KeyringRequest::Use(key(NEW_KEY)));
    rotation.request(0, KeyringRequest::Remove(key(OLD_KEY)));

    let cluster = &rotation.cluster;
    let removal = cluster.state(0).unwrap().gossip_keys().index();
    for node in 0..offline {
        let members = cluster.pool(node).unwrap().members();
        let me = members.iter().find(|it| it.profile.addr.ip() == cluster.host(node)).unwrap();
        assert_eq!(announced_index(&me.profile), removal, "node {node}");
    }
}

#[test]
fn rotation_loses_no_member() {
    for seed in seeds::of(1..3) {
        let mut rng = SmallRng::seed_from_u64(seed);
        let key = |key: &str| Confidential(key.into());
        let [late, offline, leaving] = [7, 6, 5];
        let mut rotation = Rotation::start(seed, late);
        let operator = rng.random_range(0..leaving);
        rotation.crash(offline);
        rotation.request(operator, KeyringRequest::Install(key(NEW_KEY)));
        // One node joins with the old key at any moment of the rotation, and one fails.
        let steps = [KeyringRequest::Use(key(NEW_KEY)), KeyringRequest::Remove(key(OLD_KEY))];
        let joins_before = rng.random_range(0..steps.len());
        for (number, step) in steps.into_iter().enumerate() {
            if number == joins_before {
                rotation.cluster.start(late);
                rotation.crash(leaving);
            }
            rotation.request(operator, step);
        }
        // Those that were offline have only the old key, which nobody accepts any more.
        let server = (operator + 1) % SERVERS;
        rotation.crash(server);
        rotation.cluster.run(Duration::from_secs(rng.random_range(0..20)));
        let returning = [late, offline, leaving, server];
        returning.iter().for_each(|node| rotation.cluster.start(*node));
        rotation.wait_for_return(returning);

        let nodes = SERVERS + AGENTS;
        let mut listed: Vec<PoolKeys> = Vec::new();
        while listed.first().is_none_or(|pool| pool.primary_keys[NEW_KEY] < nodes) {
            let answer = rotation.request(operator, KeyringRequest::List);
            listed = serde_json::from_slice(&answer).unwrap();
            assert!(rotation.cluster.now() < 8 * STEP_MAX, "some nodes do not report their keys");
        }
        assert_eq!((listed[0].num_nodes, listed[0].keys.len()), (nodes, 1));
    }
}

#[test]
fn rebuilt_servers_adopt_the_key_of_their_agents_instead_of_a_removed_one() {
    for seed in seeds::of(1..3) {
        let key = |key: &str| Confidential(key.into());
        let late = SERVERS + AGENTS - 1;
        let mut rotation = Rotation::start(seed, late);
        if seed % 2 == 0 {
            rotation.request(0, KeyringRequest::Install(key(NEW_KEY)));
            rotation.request(0, KeyringRequest::Use(key(NEW_KEY)));
            rotation.request(0, KeyringRequest::Remove(key(OLD_KEY)));
        } else {
            rotation.restart_all_with(NEW_KEY, late);
        }

        // The configuration of the new servers and of a new agent is outdated.
        rotation.cluster.gossip_key = Some(OLD_KEY.into());
        rotation.cluster.clock_error_max = 1;
        rotation.settled = (SERVERS..late).collect();
        (0..SERVERS).for_each(|server| rotation.cluster.rebuild(server));
        (0..SERVERS).chain([late]).for_each(|node| rotation.cluster.start(node));
        rotation.run_until("the servers have chosen", |it| !it.stored_keys().is_empty());
        assert_eq!(rotation.stored_keys(), [NEW_KEY.into()]);
        rotation.wait_for_return(0..=late);
    }
}

#[test]
fn a_single_agent_does_not_change_the_key_of_a_new_cluster() {
    for seed in seeds::of(1..2) {
        let moved = SERVERS + AGENTS - 1;
        let mut other = Rotation::start(seed + 1, moved);
        other.keep_running(STEP_MAX / 4);
        let mut rotation = Rotation::plan(seed);
        rotation.cluster.gossip_key = Some(OLD_KEY.into());
        rotation.cluster.clock_error_max = 1;
        rotation.launch(moved);

        rotation.cluster.move_agent(moved, &other.cluster, SERVERS);
        rotation.cluster.gossip_key = Some(NEW_KEY.into());
        rotation.cluster.start(moved);
        rotation.wait_for_return([moved]);
        assert_eq!(rotation.stored_keys(), []);
    }
}

//! The key that the servers generate if `encrypt` is not set.

use std::time::Duration;

use api::{
    catalog::Text,
    rpc::{acl::Confidential, keyring::KeyringRequest},
};
use lan_agent::pool::encryption::is_generated;
use rand::{RngExt, SeedableRng, rngs::SmallRng};
use topology::{MemberStatus, NodeRole};

use super::{AGENTS, NEW_KEY, Rotation, SERVERS, STEP_MAX};

const NODES: usize = SERVERS + AGENTS;

/// The client agent that does not start with the others.
const LATE: usize = NODES - 1;

/// Time in which all members learn that the others have the key.
const SPREAD_TIME: Duration = Duration::from_secs(10);

impl Rotation {
    fn plan_without_key(seed: u64) -> Self {
        let mut rotation = Self::plan(seed);
        rotation.cluster.generates_gossip_key = true;
        rotation
    }

    fn start_without_key(seed: u64) -> Self {
        let mut rotation = Self::plan_without_key(seed);
        rotation.launch(LATE);
        rotation.expect_encryption();
        rotation
    }

    /// Checks that the settled nodes get a key, stay alive, and then send no more clear text.
    fn expect_encryption(&mut self) {
        self.run_until("all nodes have a key", |it| {
            it.settled.iter().all(|node| it.cluster.pool(*node).unwrap().is_encrypted())
        });
        self.keep_running(SPREAD_TIME);

        self.cluster.network.start_capture();
        self.keep_running(SPREAD_TIME);
        let mut packets = self.cluster.network.captured();
        let hosts: Vec<_> = self.settled.iter().map(|node| self.cluster.host(*node)).collect();
        packets.retain(|packet| packet.from.port() == 8301 && hosts.contains(&packet.from.ip()));
        assert!(!packets.is_empty());
        assert_eq!(packets.iter().filter(|packet| packet.data[0] == 0).count(), 0);
    }

    /// Lets a node announce what 0.6.0 does without a key (`None`), or what this version does.
    fn announce(&mut self, node: usize, index: Option<&str>) {
        let pool = self.cluster.pool(node).unwrap();
        let tags = vec![("gossip_keys", index.map(str::to_owned))];
        self.cluster.complete(node, async move { pool.set_tags(tags).await.unwrap() });
    }
}

#[test]
fn new_datacenter_encrypts_and_admits_nodes_without_the_key() {
    for seed in seeds::of(1..3) {
        let mut rotation = Rotation::start_without_key(seed);
        let keys = rotation.stored_keys();
        assert!(is_generated(&keys));

        rotation.cluster.start(LATE);
        rotation.wait_for_return([LATE]);
        rotation.expect_encryption();

        (0..NODES).for_each(|node| rotation.crash(node));
        (0..NODES).for_each(|node| rotation.cluster.start(node));
        rotation.wait_for_return(0..NODES);
        rotation.expect_encryption();
        assert_eq!(rotation.stored_keys(), keys);
    }
}

#[test]
fn upgraded_datacenter_switches_after_its_last_member_and_loses_none() {
    for seed in seeds::of(1..5) {
        let mut rng = SmallRng::seed_from_u64(seed);
        let [earlier, isolated] = [SERVERS, SERVERS + 1];
        let mut rotation = Rotation::plan_without_key(seed);
        // Two servers admit the node, but do not form a cluster yet.
        let first = [0, 1, earlier];
        first.iter().for_each(|node| rotation.cluster.start(*node));
        rotation.wait_for_return(first);
        rotation.announce(earlier, None);
        rotation.keep_running(SPREAD_TIME);
        rotation.launch(LATE);
        rotation.keep_running(STEP_MAX / 2);
        assert!(rotation.cluster.leader().is_some() && rotation.stored_keys().is_empty());

        // One node misses the switch, and the leader fails at any moment of it.
        rotation.settled.remove(&isolated);
        let host = rotation.cluster.host(isolated);
        rotation.cluster.network.links().partition([host]);
        rotation.announce(earlier, Some("0"));
        rotation.keep_running(Duration::from_millis(rng.random_range(0..2_000)));
        let leader = rotation.cluster.leader().unwrap();
        rotation.crash(leader);
        rotation.keep_running(STEP_MAX / 2);
        rotation.expect_encryption();

        rotation.cluster.network.links().heal_all();
        rotation.cluster.start(leader);
        rotation.wait_for_return([isolated, leader]);
        rotation.expect_encryption();
    }
}

#[test]
fn generated_key_is_rotated_like_any_other() {
    let mut rotation = Rotation::start_without_key(1);
    let generated = rotation.stored_keys().remove(0);
    rotation.request(0, KeyringRequest::Install(Confidential(NEW_KEY.into())));
    rotation.request(0, KeyringRequest::Use(Confidential(NEW_KEY.into())));
    rotation.request(0, KeyringRequest::Remove(Confidential(generated)));
    rotation.expect_encryption();
    assert_eq!(rotation.stored_keys(), [Text::from(NEW_KEY)]);
}

#[test]
fn setting_replaces_the_generated_key() {
    for seed in seeds::of(1..2) {
        let mut rotation = Rotation::start_without_key(seed);
        rotation.cluster.gossip_key = Some(NEW_KEY.into());
        for server in 0..SERVERS {
            rotation.crash(server);
            rotation.cluster.run(SPREAD_TIME);
            rotation.cluster.start(server);
            rotation.wait_for_return([server]);
        }
        rotation.run_until("only the setting is valid", |it| it.stored_keys() == [NEW_KEY.into()]);
        rotation.expect_encryption();
    }
}

#[test]
fn agents_follow_rebuilt_servers_to_their_key() {
    for seed in seeds::of(1..3) {
        let mut rotation = Rotation::start_without_key(seed);
        let before = rotation.stored_keys();
        rotation.settled.clear();
        (0..SERVERS).for_each(|server| rotation.cluster.rebuild(server));
        (0..SERVERS).for_each(|server| rotation.cluster.start(server));
        // Until an agent has the new key, it can take the lost or the new servers for alive, and then mark them as failed.
        rotation.cluster.run(STEP_MAX / 2);
        rotation.wait_for_return(0..LATE);
        rotation.expect_encryption();
        assert_ne!(rotation.stored_keys(), before);
    }
}

#[test]
fn rebuilt_servers_do_not_take_agents_with_the_earlier_key_for_failed() {
    for seed in seeds::of(1..3) {
        let mut rotation = Rotation::start_without_key(seed);
        rotation.settled.clear();
        (0..SERVERS).for_each(|server| rotation.cluster.rebuild(server));
        rotation.cluster.run(STEP_MAX);
        (0..SERVERS).for_each(|server| rotation.cluster.start(server));
        rotation.cluster.run(Duration::from_secs(1));
        // As with a client agent in `retry_join` of the new servers.
        let pool = rotation.cluster.pool(0).unwrap();
        let agent = format!("{}:8301", rotation.cluster.host(SERVERS));
        rotation.cluster.spawn(0, async move { pool.join(vec![agent]).await });

        let end = rotation.cluster.now() + STEP_MAX / 2;
        rotation.run_until("the agents stay alive", |it| {
            let members = it.cluster.pool(0).unwrap().members();
            let mut agents =
                members.iter().filter(|member| member.profile.role == NodeRole::Client);
            let failed = agents.find(|member| member.status == MemberStatus::Failed);
            assert_eq!(failed.map(|member| &member.profile.name), None);
            it.cluster.now() >= end
        });
        rotation.wait_for_return(0..LATE);
    }
}

//! What operators do with a datacenter, each in the middle of random faults.
//!
//! While clients record their histories, servers are added, wiped, removed and restarted, also with an older disk or at
//! the address of another node. The leadership is transferred and the gossip key is changed. No acknowledged write may be lost. Then a snapshot is
//! restored, and the datacenter is recovered with `peers.json`: both must give exactly the earlier
//! keys. After each action, all servers must vote and have the same data.

use std::{collections::BTreeMap, time::Duration};

use api::rpc::{
    Answer, Operation, RecordWrite,
    acl::Confidential,
    keyring::{KeyringRequest, PoolKeys},
    operation::RaftChange,
};
use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use rand::{
    RngExt, SeedableRng,
    rngs::SmallRng,
    seq::{IndexedRandom, SliceRandom},
};
use tests::{
    fault_schedule::{ActiveFaults, FaultSchedule, ScheduleConfig},
    simulated_cluster::{ServerSettings, SimulatedCluster, snapshots},
};
use uuid::Uuid;

use super::{
    clients::{Clients, START_MAX},
    random_faults::KINDS,
};

/// Maximum time for an action with its faults, and for the recovery. Servers that nobody knows any
/// more are removed after six stabilization times.
const ACTION_MAX: Duration = Duration::from_secs(90);

/// How long faults start, for each action.
const FAULT_PERIOD: Duration = Duration::from_secs(5);

/// Fewer servers do not survive the loss of one.
const SERVERS_MIN: usize = 3;

#[derive(Debug, Clone, Copy)]
enum Action {
    AddServer,
    WipeServer,
    RemoveServer,
    RestartServers,
    RevertDisk,
    SwapAddresses,
    TransferLeadership,
    ChangeGossipKey,
    Restore,
    Recover,
}

struct Operator {
    cluster: SimulatedCluster,
    rng: SmallRng,
    /// Including the spare one.
    servers: usize,
    gossip_key: String,
}

impl Operator {
    fn new(seed: u64, clients: &Clients) -> Self {
        let mut rng = SmallRng::seed_from_u64(seed);
        let servers = rng.random_range(SERVERS_MIN..=seeds::size(seed, 3, 5)) + 1;
        let agents = rng.random_range(1..=seeds::size(seed, 1, 2));
        let workload = clients.workload(seed);
        let mut cluster =
            SimulatedCluster::new(super::credentials(), servers, agents, seed, workload);
        let gossip_key = STANDARD.encode(rng.random::<[u8; 16]>());
        cluster.gossip_key = Some(gossip_key.as_str().into());
        cluster.settings = ServerSettings::random(&mut rng);
        cluster.bootstrap_expect = servers - 1;
        cluster.retire(servers - 1);
        cluster.apply_faults(&ActiveFaults::default());
        Self { cluster, rng, servers, gossip_key }
    }

    /// Performs an action during random faults, and waits until the datacenter has recovered.
    fn perform(&mut self, action: Action) {
        println!(
            "{:?}: {action:?} with servers {:?}",
            self.cluster.now(),
            self.cluster.active_servers()
        );
        match action {
            Action::AddServer => self.during_faults(Self::add_servers),
            Action::WipeServer => self.during_faults(Self::wipe_server),
            Action::RemoveServer => self.remove_server(),
            Action::RestartServers => self.during_faults(Self::restart_servers),
            Action::RevertDisk => self.revert_disk(),
            Action::SwapAddresses => self.during_faults(Self::swap_addresses),
            Action::TransferLeadership => self.during_faults(|operator| {
                operator.repeat(Operation::RaftChange(RaftChange::TransferLeadership { to: None }));
            }),
            Action::ChangeGossipKey => self.change_gossip_key(),
            Action::Restore => self.restore(),
            Action::Recover => self.recover(),
        }
    }

    fn during_faults(&mut self, act: impl FnOnce(&mut Self)) {
        let config = ScheduleConfig {
            servers: self.servers,
            agents: self.cluster.len() - self.servers,
            duration: FAULT_PERIOD,
            pause_max: Duration::from_millis(2_500),
            fault_max: Duration::from_secs(6),
            kinds: &KINDS,
        };
        let schedule = FaultSchedule::generate(self.rng.random(), &config);
        let _report = schedule.print_on_failure();
        self.cluster.start_schedule(&schedule);
        self.cluster.run(self.rng.random_range(Duration::ZERO..FAULT_PERIOD));
        println!("{:?}: acting", self.cluster.now());
        act(self);
        self.cluster.finish_schedule();
        self.cluster.run_until(ACTION_MAX, "exactly the running servers vote", |cluster| {
            let servers = cluster.active_servers();
            servers.iter().all(|server| cluster.voters(*server).as_ref() == Some(&servers))
                && cluster.leader().is_some()
        });
    }

    /// Sends a request to random nodes until it succeeds.
    fn repeat(&mut self, operation: Operation) -> Answer {
        self.repeat_with(|operator| operator.request(operation.clone()))
    }

    fn repeat_with<T>(&mut self, mut attempt: impl FnMut(&mut Self) -> Result<T, String>) -> T {
        let end = self.cluster.now() + ACTION_MAX;
        loop {
            match attempt(self) {
                Ok(answer) => return answer,
                Err(error) => assert!(self.cluster.now() < end, "the action fails: {error}"),
            }
            self.cluster.run(Duration::from_millis(200));
        }
    }

    fn request(&mut self, operation: Operation) -> Result<Answer, String> {
        let node = *self.cluster.active_nodes().choose(&mut self.rng).unwrap();
        self.cluster.request(node, operation).map_err(|error| error.to_string())
    }

    fn random_server(&mut self) -> usize {
        *self.cluster.active_servers().choose(&mut self.rng).unwrap()
    }

    fn add_servers(&mut self) {
        (0..self.servers).for_each(|server| self.cluster.reinstate(server));
    }

    fn wipe_server(&mut self) {
        let server = self.random_server();
        println!("wiping node {server}");
        self.cluster.retire(server);
        self.cluster.run(self.rng.random_range(Duration::ZERO..Duration::from_secs(2)));
        self.cluster.reinstate(server);
    }

    fn restart_servers(&mut self) {
        for server in self.cluster.active_servers() {
            self.cluster.switch_off(server);
            self.cluster.run(self.rng.random_range(Duration::ZERO..Duration::from_secs(1)));
            self.cluster.reinstate(server);
            self.cluster.run(self.rng.random_range(Duration::ZERO..Duration::from_secs(2)));
        }
    }

    /// Raft survives an older disk only if the other servers have everything that it forgets.
    fn revert_disk(&mut self) {
        let server = self.random_server();
        println!("reverting node {server}");
        let older = self.cluster.copy_disk(server);
        self.cluster.run(Duration::from_secs(2));
        self.cluster.switch_off(server);
        self.cluster.replace_disk(server, older);
        let key = format!("reverted-{:?}", self.cluster.now());
        let value = Bytes::new();
        self.repeat(Operation::Write(RecordWrite::KvPut {
            key: key.clone(),
            value,
            flags: 0,
            cas: None,
        }));
        self.cluster.run_until(ACTION_MAX, "the other servers have a later write", |cluster| {
            let mut states = cluster.active_servers().into_iter().map(|other| cluster.state(other));
            states.all(|state| state.is_some_and(|state| state.kv().get(&key).is_some()))
        });
        self.during_faults(|operator| operator.cluster.reinstate(server));
    }

    fn swap_addresses(&mut self) {
        let server = self.random_server();
        let mut others = self.cluster.active_nodes();
        others.retain(|node| *node != server);
        let other = *others.choose(&mut self.rng).unwrap();
        println!("swapping the addresses of the nodes {server} and {other}");
        self.cluster.swap_addresses(server, other);
    }

    fn remove_server(&mut self) {
        if self.cluster.active_servers().len() == SERVERS_MIN {
            self.perform(Action::AddServer);
        }
        self.during_faults(|operator| {
            let server = operator.random_server();
            println!("removing node {server}");
            let address = format!("{}:8300", operator.cluster.host(server));
            let remove = Operation::RaftChange(RaftChange::RemoveAddress(address.into()));
            operator.cluster.retire(server);
            operator.repeat_with(|operator| match operator.request(remove.clone()) {
                // Autopilot or an earlier attempt has removed it.
                Err(error) if !error.contains("was not found") => Err(error),
                _ => Ok(()),
            });
        });
    }

    fn change_gossip_key(&mut self) {
        let new = STANDARD.encode(self.rng.random::<[u8; 16]>());
        let old = std::mem::replace(&mut self.gossip_key, new.clone());
        let key = |key: &str| Confidential(key.into());
        self.during_faults(|operator| {
            operator.repeat(Operation::Keyring(KeyringRequest::Install(key(&new))));
            operator.repeat(Operation::Keyring(KeyringRequest::Use(key(&new))));
            operator.repeat(Operation::Keyring(KeyringRequest::Remove(key(&old))));
        });
        let nodes = self.cluster.active_nodes().len();
        self.repeat_with(|operator| {
            let answer = operator.request(Operation::Keyring(KeyringRequest::List))?;
            let pools: Vec<PoolKeys> = serde_json::from_slice(&answer.body).unwrap();
            let is_changed = pools[0].primary_keys.get(&*new) == Some(&nodes);
            if is_changed && pools[0].keys.len() == 1 {
                Ok(())
            } else {
                Err(format!("{:?}", answer.body))
            }
        });
    }

    /// Waits until all servers have the same data, and returns the values of the keys.
    fn values(&mut self) -> BTreeMap<String, Bytes> {
        self.repeat(Operation::Write(RecordWrite::KvDelete {
            key: "never written".to_owned(),
            cas: None,
        }));
        self.cluster.run_until(ACTION_MAX, "all servers have the same data", |cluster| {
            cluster.common_state().is_some()
        });
        let state = self.cluster.common_state().unwrap();
        let entries = state.kv().entries_below("");
        entries.map(|(key, entry)| (key.to_string(), entry.value.clone())).collect()
    }

    fn restore(&mut self) {
        let before = self.values();
        let snapshot = snapshots::save(|operation| self.repeat(operation));
        self.repeat(Operation::Write(RecordWrite::KvDeleteTree { prefix: "key-".to_owned() }));
        self.repeat(Operation::Write(RecordWrite::KvPut {
            key: "later".to_owned(),
            value: "x".into(),
            flags: 0,
            cas: None,
        }));
        self.during_faults(|operator| {
            operator.repeat_with(|operator| {
                let id = Uuid::from_u128(operator.rng.random());
                let mut parts = 0;
                for data in snapshot.chunks(snapshot.len().div_ceil(3)) {
                    operator.request(snapshots::upload(id, parts, Bytes::copy_from_slice(data)))?;
                    parts += 1;
                }
                operator.request(snapshots::finish(id, parts))
            });
        });
        assert_eq!(self.values(), before, "the restored keys");
    }

    /// Loses the majority for good, recovers the other servers, and replaces the lost ones.
    fn recover(&mut self) {
        let before = self.values();
        // A server applies entries before they are durable on its own disk.
        self.cluster.run(Duration::from_secs(1));
        self.during_faults(|operator| {
            let mut servers = operator.cluster.active_servers();
            servers.shuffle(&mut operator.rng);
            let (remaining, lost) =
                servers.split_at(operator.rng.random_range(1..=servers.len() / 2));
            println!("recovering nodes {remaining:?}");
            lost.iter().for_each(|server| operator.cluster.retire(*server));
            operator.cluster.restart_with_peers_file(remaining);
        });
        assert_eq!(self.values(), before, "the recovered keys");
        self.perform(Action::AddServer);
        assert_eq!(self.values(), before, "the keys with the new servers");
    }
}

fn start(seed: u64) -> (Operator, Clients) {
    let clients = Clients::new();
    let mut operator = Operator::new(seed, &clients);
    clients.check_all_nodes_serve(&mut operator.cluster, START_MAX);
    (operator, clients)
}

#[test]
fn maintenance_during_faults_loses_no_write() {
    for seed in seeds::of(0..1) {
        let (mut operator, clients) = start(seed);
        let mut actions = [
            Action::WipeServer,
            Action::RemoveServer,
            Action::TransferLeadership,
            Action::ChangeGossipKey,
        ];
        actions.shuffle(&mut operator.rng);
        actions.into_iter().for_each(|action| operator.perform(action));
        clients.finish(&mut operator.cluster);
    }
}

#[test]
fn restarts_with_older_disks_and_other_addresses_lose_no_write() {
    for seed in seeds::of(0..1) {
        let (mut operator, clients) = start(seed);
        let mut actions = [Action::RestartServers, Action::RevertDisk, Action::SwapAddresses];
        actions.shuffle(&mut operator.rng);
        actions.into_iter().for_each(|action| operator.perform(action));
        clients.finish(&mut operator.cluster);
    }
}

#[test]
fn restore_and_recovery_during_faults_give_the_earlier_keys() {
    for seed in seeds::of(0..1) {
        let (mut operator, clients) = start(seed);
        operator.cluster.run(Duration::from_secs(3));
        clients.finish(&mut operator.cluster);
        let mut actions = [Action::Restore, Action::Recover];
        actions.shuffle(&mut operator.rng);
        actions.into_iter().for_each(|action| operator.perform(action));
    }
}

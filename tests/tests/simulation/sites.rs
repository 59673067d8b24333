//! A datacenter, dc1, whose servers stand in the sites dc2, dc3 and dc4, and datacenters with these names beside them.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use api::rpc::{
    Blocking, Operation, RecordRead, RecordWrite, RpcError, RpcRequest,
    drain::{DrainChange, DrainOptions, DrainRequest},
    operation::RaftChange,
    session::SessionBehavior,
};
use parking_lot::Mutex;
use raft::Raft;
use rand::{
    RngExt, SeedableRng,
    rngs::SmallRng,
    seq::{IndexedRandom, SliceRandom},
};
use serde_json::Value;
use tests::{
    fault_schedule::ActiveFaults,
    locks::{Acquisition, LockStore, SessionRequest},
    machine::TIME_SLICE,
    rpc_store::{RpcStore, rpc_request},
    simulated_cluster::SimulatedCluster,
};
use tokio::time::sleep;
use topology::Site;
use uuid::Uuid;

use super::clients::{Clients, START_MAX};

const SITES: [u8; 3] = [2, 3, 4];

const WRITES_RESUME_MAX: Duration = Duration::from_secs(5);

/// Longer than autopilot and gossip need to notice a failure or a recovery.
const SETTLE: Duration = Duration::from_secs(25);

#[derive(Debug, Clone, Copy)]
enum Loss {
    Crash,
    Freeze,
    Cut,
}

fn site(number: u8) -> Site {
    Site::new(format!("dc{number}")).unwrap()
}

fn lose(cluster: &SimulatedCluster, site: &Site, loss: Loss) -> ActiveFaults {
    let (inside, outside): (BTreeSet<_>, BTreeSet<_>) =
        (0..cluster.len()).partition(|it| cluster.place(*it) == site);
    let pairs = inside
        .iter()
        .flat_map(|one| outside.iter().flat_map(|other| [(*one, *other), (*other, *one)]));
    match loss {
        Loss::Crash => ActiveFaults { down: inside, ..ActiveFaults::default() },
        Loss::Freeze => ActiveFaults { frozen: inside, ..ActiveFaults::default() },
        Loss::Cut => ActiveFaults { cut_links: pairs.collect(), ..ActiveFaults::default() },
    }
}

/// Starts dc1 and a datacenter in each site. Returns the servers of the latter, too.
fn federation(
    sites: &[u8],
    witness: Option<usize>,
    rtt_ms: u64,
    seed: u64,
) -> (SimulatedCluster, [usize; 3]) {
    let idle = Arc::new(|_, _, _, _| Box::pin(std::future::pending()) as _);
    let mut cluster = SimulatedCluster::stretched(super::credentials(), sites, seed, idle);
    witness.into_iter().for_each(|server| cluster.set_witness(server));
    let beside = SITES.map(|site| cluster.add_datacenter(site));
    cluster.clock_error_max = 1;
    cluster.set_distance(Duration::from_millis(rtt_ms));
    cluster.apply_faults(&ActiveFaults::default());
    cluster.run(SETTLE);
    (cluster, beside)
}

/// Returns the leader of dc1 in the highest term.
fn leader(cluster: &SimulatedCluster) -> usize {
    let servers = (0..cluster.len()).filter(|it| cluster.datacenter(*it) == cluster.datacenter(0));
    let terms = servers.filter_map(|it| {
        Some((cluster.with_raft(it, |raft| raft.is_leader().then(|| raft.term()))??, it))
    });
    terms.max().expect("there is a leader").1
}

fn in_dc1(
    cluster: &SimulatedCluster,
    id: u64,
    timeout: Duration,
    operation: Operation,
) -> RpcRequest {
    let dc = Some(cluster.datacenter(0).clone());
    RpcRequest {
        dc,
        ..rpc_request(Uuid::from_u64_pair(id, cluster.now().as_millis() as u64), timeout, operation)
    }
}

/// Writes a configuration entry, which only the primary datacenter dc1 accepts.
fn write(cluster: &mut SimulatedCluster, node: usize) -> Result<(), RpcError> {
    let entry =
        format!(r#"{{"Kind": "service-defaults", "Name": "s{}"}}"#, cluster.now().as_millis());
    cluster
        .request(node, Operation::Write(RecordWrite::ConfigSet { entry: entry.into(), cas: None }))
        .map(drop)
}

/// Acquires a lock of dc1 from another datacenter, and holds it like Consul's Go library: it renews the session,
/// and watches the key with blocking queries. Returns the errors that it sees from then on.
fn hold_lock(
    cluster: &mut SimulatedCluster,
    node: usize,
    wait: Duration,
) -> Arc<Mutex<Vec<String>>> {
    let client = cluster.client(node).unwrap();
    let clock = cluster.clock(node).unwrap();
    let id = node as u64 + cluster.now().as_secs() * 100;
    let store = Arc::new(
        RpcStore::new(client.clone(), id, clock).for_remote(cluster.datacenter(0).clone()),
    );
    let key = format!("lock-{id}");
    let owner = format!("server-{}.{}", node + 1, cluster.datacenter(node));
    let ttl = Duration::from_secs(10);
    let behavior = SessionBehavior::Release;
    let request =
        SessionRequest { node: Some(owner), ttl, lock_delay: ttl, behavior, checks_node: false };
    let acquiring = store.clone();
    let locked = key.clone();
    let acquire = async move {
        let session = acquiring.create_session(&request).await.unwrap();
        assert!(matches!(
            acquiring.acquire(&locked, &session).await,
            Ok(Acquisition::Acquired { .. })
        ));
        session
    };
    let session = cluster.complete(node, acquire).unwrap();
    let errors = Arc::new(Mutex::new(Vec::new()));
    let seen = errors.clone();
    cluster.spawn(node, async move {
        loop {
            sleep(Duration::from_secs(1)).await;
            let renewed = store.renew_session(&session).await;
            seen.lock().extend((renewed != Ok(true)).then(|| format!("renewal: {renewed:?}")));
        }
    });
    let read = cluster.enter(node, || {
        in_dc1(cluster, id, wait, Operation::Read(RecordRead::KvGet { key, raw: false }))
    });
    let seen = errors.clone();
    cluster.spawn(node, async move {
        let mut blocking = None;
        loop {
            let deadline = tokio::time::Instant::now() + wait + wait / 16 + Duration::from_secs(10);
            match client.call(RpcRequest { blocking, deadline, ..read.clone() }).await {
                Ok(answer) => blocking = Some(Blocking { index: answer.meta.index, wait }),
                Err(error) => return seen.lock().push(format!("watch: {error}")),
            }
        }
    });
    errors
}

#[test]
fn holders_in_other_sites_see_no_error_when_the_site_of_the_leader_is_lost() {
    for seed in seeds::of(0..3) {
        let mut rng = SmallRng::seed_from_u64(seed);
        let layouts: [&[u8]; 2] = [&[2, 3, 4, 2, 3], &[2, 3, 4]];
        let layout = layouts[seed as usize % 2];
        let rtt_ms = rng.random_range(80..=100);
        let (mut cluster, beside) = federation(layout, None, rtt_ms, seed);
        let loss = [Loss::Crash, Loss::Freeze, Loss::Cut][seed as usize % 3];
        let lost = cluster.place(leader(&cluster)).clone();
        let others: Vec<usize> =
            beside.into_iter().filter(|it| *cluster.place(*it) != lost).collect();
        let waits = [30, 1].map(Duration::from_secs);
        let holders =
            others.iter().zip(waits).map(|(node, wait)| hold_lock(&mut cluster, *node, wait));
        let holders: Vec<_> = holders.collect();
        // The long blocking query has used most of its time.
        cluster.run(Duration::from_millis(rng.random_range(15_000..25_000)));

        let since = cluster.now();
        cluster.apply_faults(&lose(&cluster, &lost, loss));
        write(&mut cluster, others[0]).unwrap_or_else(|error| panic!("{loss:?}: {error}"));
        assert!(
            cluster.now() - since < WRITES_RESUME_MAX,
            "{loss:?}: after {:?}",
            cluster.now() - since
        );
        cluster.run(Duration::from_secs(35));
        cluster.apply_faults(&ActiveFaults::default());
        cluster.run(Duration::from_secs(15));
        for errors in holders {
            assert_eq!(*errors.lock(), Vec::<String>::new(), "{loss:?} at {rtt_ms} ms");
        }
    }
}

#[test]
fn a_server_beside_a_leader_without_a_majority_knows_no_leader() {
    let (mut cluster, _) = federation(&[2, 2, 3, 3, 4], None, 20, 1);
    let old = leader(&cluster);
    let beside = usize::from(old == 0);
    let down = (0..5).filter(|it| ![old, beside].contains(it)).collect();
    cluster.apply_faults(&ActiveFaults { down, ..ActiveFaults::default() });
    cluster.run(WRITES_RESUME_MAX);
    assert_eq!(cluster.with_raft(beside, |raft| raft.leader().is_some()), Some(false));
    cluster.apply_faults(&ActiveFaults::default());
    cluster.run(SETTLE);
    assert_eq!(cluster.with_raft(beside, |raft| raft.leader().is_some()), Some(true));
}

#[test]
fn a_witness_hands_the_leadership_over_and_a_drain_moves_it() {
    let (mut cluster, beside) = federation(&[4, 2, 3], Some(0), 80, 1);
    // The witness has the lowest ID, so it has created the cluster.
    let first = leader(&cluster);
    assert_ne!(first, 0);

    let dc = cluster.place(first).clone();
    let options =
        DrainOptions { expires: Some(Duration::from_secs(3600)), ..DrainOptions::default() };
    let drain = Operation::Drain(DrainRequest { dc, change: DrainChange::Start(options) });
    let answer: Value =
        serde_json::from_slice(&cluster.request(beside[2], drain).unwrap().body).unwrap();
    assert!(!answer["Drain"].is_null(), "{answer}");
    cluster.run(Duration::from_secs(5));
    assert_eq!(leader(&cluster), 3 - first);
}

#[test]
fn the_readiness_tells_whether_writes_survive_the_loss_of_a_site() {
    for seed in seeds::of(0..3) {
        let (mut cluster, beside) = federation(&[2, 3, 4, 3, 4], None, 20, seed);
        // One has failed before: the only one of the lost site, the only one of another site, or one of two.
        let (failed, lost, survives) =
            [(0, 2, true), (0, 3, false), (4, 3, true)][seed as usize % 3];
        cluster.apply_faults(&ActiveFaults { down: [failed].into(), ..ActiveFaults::default() });
        cluster.run(SETTLE);
        let answer = cluster
            .request(beside[2], Operation::Readiness { dc: Some(site(lost)), findings: None })
            .unwrap();
        let report: Value = serde_json::from_slice(&answer.body).unwrap();

        let mut faults = lose(&cluster, &site(lost), Loss::Crash);
        faults.down.insert(failed);
        cluster.apply_faults(&faults);
        let expected = if write(&mut cluster, beside[2]).is_ok() { "yes" } else { "no" };
        assert_eq!(expected == "yes", survives);
        assert_eq!(report[0]["Ready"], expected, "{report}");
    }
}

#[test]
fn a_site_cannot_be_lost_while_the_other_two_do_not_reach_each_other() {
    for (one, other, third) in [(2, 3, 4), (3, 4, 2), (4, 2, 3)] {
        let (mut cluster, beside) = federation(&[2, 3, 4], None, 20, 1);
        let mut faults = lose(&cluster, &site(one), Loss::Cut);
        faults
            .cut_links
            .retain(|(from, to)| [from, to].iter().any(|it| *cluster.place(**it) == site(other)));
        cluster.apply_faults(&faults);
        cluster.run(SETTLE);
        for node in beside {
            let answer = cluster
                .request(node, Operation::Readiness { dc: Some(site(third)), findings: None })
                .unwrap();
            let report = String::from_utf8_lossy(&answer.body);
            assert!(report.contains("loses its majority without the site"), "{report}");
        }
    }
}

#[test]
fn a_blocking_query_ends_after_its_wait_time_although_the_leader_is_lost() {
    let (mut cluster, beside) = federation(&[2, 3, 4], None, 20, 1);
    let lost = leader(&cluster);
    let wait = Duration::from_secs(20);
    let askers = [(lost + 1) % 3, beside[(lost + 1) % 3]];
    let times = Arc::new(Mutex::new(Vec::new()));
    for node in askers {
        let get = Operation::Read(RecordRead::KvGet { key: "a".into(), raw: false });
        let read = cluster.enter(node, || in_dc1(&cluster, node as u64, 2 * wait, get));
        let client = cluster.client(node).unwrap();
        let times = times.clone();
        cluster.spawn(node, async move {
            let index = client.call(read.clone()).await.unwrap().meta.index;
            let blocking = Some(Blocking { index, wait });
            let start = tokio::time::Instant::now();
            client.call(RpcRequest { blocking, ..read }).await.unwrap();
            times.lock().push(start.elapsed());
        });
    }
    cluster.run(wait / 2);
    cluster.apply_faults(&lose(&cluster, &cluster.place(lost).clone(), Loss::Crash));
    cluster.run(2 * wait);
    let times = times.lock();
    assert!(
        times.len() == 2 && times.iter().all(|it| (wait..wait + wait / 8).contains(it)),
        "{times:?}"
    );
}

#[test]
fn a_voter_is_only_removed_with_a_spare_or_with_force() {
    let idle = Arc::new(|_, _, _, _| Box::pin(std::future::pending()) as _);
    let mut cluster = SimulatedCluster::stretched(super::credentials(), &[2, 3, 4, 4], 1, idle);
    cluster.bootstrap_expect = 3;
    cluster.apply_faults(&ActiveFaults::default());
    cluster.run(SETTLE);
    let mut remove = |server: usize, change: fn(api::catalog::Text) -> RaftChange| {
        let address = format!("{}:8300", cluster.host(server));
        let result = cluster.request(1, Operation::RaftChange(change(address.into())));
        result.map(|_| {
            cluster.with_raft(leader(&cluster), |raft| raft.voter_sets()[0].len()).unwrap()
        })
    };
    assert!(remove(0, RaftChange::RemoveAddress).unwrap_err().to_string().contains("-force"));
    assert_eq!(remove(2, RaftChange::RemoveAddress), Ok(3));
    assert!(remove(3, RaftChange::RemoveAddress).is_err());
    assert_eq!(remove(3, RaftChange::ForceRemove), Ok(2));
}

/// Checks every set of voters that any server has ever had in its log.
#[derive(Default)]
struct VoterCheck {
    seen: BTreeSet<BTreeSet<u64>>,
    /// By Raft ID.
    sites: BTreeMap<u64, Site>,
}

impl VoterCheck {
    fn run(&mut self, cluster: &mut SimulatedCluster, time: Duration) {
        let end = cluster.now() + time;
        while cluster.now() < end {
            cluster.run(TIME_SLICE);
            let read = |raft: &Raft| (raft.id(), raft.voter_sets());
            let all: Vec<_> = (0..cluster.len())
                .filter_map(|it| Some((it, cluster.with_raft(it, read)?)))
                .collect();
            self.sites
                .extend(all.iter().map(|(node, (id, _))| (*id, cluster.place(*node).clone())));
            for voters in
                all.into_iter().flat_map(|(_, (_, sets))| sets).filter(|it| !it.is_empty())
            {
                let sites: Vec<&Site> = voters.iter().map(|id| &self.sites[id]).collect();
                let largest =
                    sites.iter().map(|site| sites.iter().filter(|it| *it == site).count()).max();
                assert!(largest.unwrap() * 2 < sites.len(), "the voters stand in {sites:?}");
                self.seen.insert(voters);
            }
        }
    }
}

/// Returns the number of voters, if there is a leader.
fn voter_count(cluster: &SimulatedCluster) -> Option<usize> {
    Some(cluster.with_raft(cluster.leader()?, Raft::voter_sets)?.pop()?.len())
}

#[test]
fn the_rule_holds_after_every_change_with_random_losses_and_replacements() {
    for seed in seeds::of(0..2) {
        let mut rng = SmallRng::seed_from_u64(seed);
        let clients = Clients::new();
        let layouts: [&[u8]; 3] = [&[2, 3, 4, 2, 3, 4], &[2, 3, 4, 2], &[2, 2, 2, 3, 3, 4, 4]];
        let layout = layouts[seed as usize % 3];
        let mut cluster =
            SimulatedCluster::stretched(super::credentials(), layout, seed, clients.workload(seed));
        cluster.bootstrap_expect = layout.len().min(5) - usize::from(layout.len() == 4);
        cluster.set_distance(Duration::from_millis(rng.random_range(1..=100)));
        cluster.apply_faults(&ActiveFaults::default());
        let mut check = VoterCheck::default();
        check.run(&mut cluster, Duration::from_secs(12));
        clients.check_all_nodes_serve(&mut cluster, START_MAX);
        for round in 0..seeds::size(seed, 3, 8) {
            let loss = *[Loss::Crash, Loss::Freeze, Loss::Cut].choose(&mut rng).unwrap();
            let kind = if round == 0 { 0 } else { rng.random_range(0..3) };
            let count_before = voter_count(&cluster);
            let faults = match kind {
                0 => ActiveFaults { down: [0].into(), ..ActiveFaults::default() },
                1 => lose(&cluster, &site(*SITES.choose(&mut rng).unwrap()), loss),
                _ => {
                    cluster.rebuild(rng.random_range(0..layout.len()));
                    ActiveFaults::default()
                }
            };
            cluster.apply_faults(&faults);
            // Often the faults end in the middle of a change.
            let time = if round == 0 { 16_000 } else { rng.random_range(8_000..16_000) };
            check.run(&mut cluster, Duration::from_millis(time));
            if let (1, Some(before), Some(after)) = (kind, count_before, voter_count(&cluster)) {
                assert!(after >= before, "only {after} voters remain after the loss of a site");
            }
            cluster.apply_faults(&ActiveFaults::default());
            check.run(&mut cluster, Duration::from_secs(12));
        }
        assert!(check.seen.len() > 1, "no voter was exchanged");
        clients.finish(&mut cluster);
    }
}

/// An operator who replaces servers as the manual says, and never uses `-force`.
struct Replacements {
    cluster: SimulatedCluster,
    check: VoterCheck,
    rtt: Duration,
}

impl Replacements {
    fn start_servers(&mut self, sites: &[u8]) {
        for number in sites {
            self.cluster.add_server(site(*number));
        }
        self.cluster.set_distance(self.rtt);
        self.cluster.apply_faults(&ActiveFaults::default());
        self.wait_for_running_voters();
    }

    fn leave(&mut self, server: usize) {
        let client = self.cluster.client(server).unwrap();
        let pool = self.cluster.pool(server).unwrap();
        let resign = self.cluster.enter(server, || client.server().unwrap().resign(false));
        let left = self.cluster.spawn(server, async move {
            resign.await?;
            pool.leave().await;
            Ok::<(), RpcError>(())
        });
        while left.lock().is_none() {
            self.check.run(&mut self.cluster, TIME_SLICE);
        }
        assert_eq!(*left.lock(), Some(Ok(())), "server {server} leaves");
        self.cluster.retire(server);
    }

    fn switch_off(&mut self, server: usize) {
        self.cluster.retire(server);
        self.wait_for_running_voters();
    }

    fn wait_for_running_voters(&mut self) {
        let end = self.cluster.now() + 2 * SETTLE;
        while !self.has_running_voters() {
            let sets =
                self.cluster.leader().and_then(|it| self.cluster.with_raft(it, Raft::voter_sets));
            assert!(self.cluster.now() < end, "the voters stay {sets:?} of {:?}", self.check.sites);
            self.check.run(&mut self.cluster, Duration::from_millis(100));
        }
    }

    /// Returns whether the members of Raft are the running servers, with five voters if their sites allow that.
    fn has_running_voters(&self) -> bool {
        let cluster = &self.cluster;
        let running = cluster.active_servers();
        let members = cluster.leader().and_then(|leader| cluster.with_raft(leader, Raft::servers));
        let members = members.unwrap_or_default();
        let ids: BTreeSet<u64> =
            members.iter().filter(|it| it.responsive || it.leader).map(|it| it.id).collect();
        let is_member = |server: &usize| {
            cluster.with_raft(*server, Raft::id).is_some_and(|id| ids.contains(&id))
        };
        let mut per_site: BTreeMap<&Site, usize> = BTreeMap::new();
        for server in &running {
            *per_site.entry(cluster.place(*server)).or_default() += 1;
        }
        let allows_five = per_site.values().map(|count| 2.min(*count)).sum::<usize>() >= 5;
        members.len() == running.len()
            && running.iter().all(is_member)
            && (!allows_five || voter_count(cluster) == Some(5))
    }
}

#[test]
fn random_replacements_need_no_force_and_end_with_running_voters() {
    for seed in seeds::of(0..2) {
        let mut rng = SmallRng::seed_from_u64(seed);
        let layouts: [&[u8]; 2] = [&[2, 3, 4], &[2, 3, 4, 2, 3]];
        let idle = Arc::new(|_, _, _, _| Box::pin(std::future::pending()) as _);
        let mut operator = Replacements {
            cluster: SimulatedCluster::stretched(
                super::credentials(),
                layouts[seed as usize % 2],
                seed,
                idle,
            ),
            check: VoterCheck::default(),
            rtt: Duration::from_millis(rng.random_range(1..=100)),
        };
        operator.start_servers(&[]);
        for round in 0..seeds::size(seed, 1, 4) {
            let mut old = operator.cluster.active_servers();
            old.shuffle(&mut rng);
            let staying =
                old.split_off(if round == 0 { 3 } else { rng.random_range(1..=old.len()) });
            // New servers start in random sites, until those that remain stand in three.
            let mut sites =
                BTreeSet::from_iter(staying.iter().map(|it| operator.cluster.place(*it).clone()));
            let mut new = Vec::new();
            while sites.len() < 3 {
                let number = rng.random_range(2..=5);
                if sites.insert(site(number)) || (new.len() < 3 && rng.random_bool(0.3)) {
                    new.push(number);
                }
            }
            operator.start_servers(&new);
            // The manual says to wait until they are healthy.
            operator.check.run(&mut operator.cluster, Duration::from_secs(2));
            for server in old {
                if rng.random_bool(0.6) {
                    operator.leave(server);
                } else {
                    operator.switch_off(server);
                }
            }
            operator.wait_for_running_voters();
        }
        let mut cluster = operator.cluster;
        let running = cluster.active_servers();
        let lost = cluster.place(*running.choose(&mut rng).unwrap()).clone();
        let writer = running.into_iter().find(|it| *cluster.place(*it) != lost).unwrap();
        cluster.apply_faults(&lose(&cluster, &lost, Loss::Crash));
        assert_eq!(write(&mut cluster, writer), Ok(()), "without the site {lost}");
    }
}

//! Failover of lookups in three to five datacenters while instances change, links are cut and servers
//! crash.
//!
//! In each datacenter one client changes the instances of a service and another one looks it up.
//! Lookups must only return instances that passed in their datacenter, within the age that the
//! answer reports. They return to the local datacenter after the hold-down, not before. When
//! instances are stable, lookups use the datacenter that the policy selects, and `failover explain`
//! predicts it, including for the loss of a datacenter.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use api::{
    catalog::{
        AnswerFormat, CatalogLookup, CatalogNode, CatalogService, CheckStatus, HealthCheck,
        LookupSubject, Registration, Selection, Text,
    },
    failover_policy::{DatacenterPreference, FailoverPolicy, MinHealthy, Percentage},
    rpc::{
        Consistency, FailoverExplain, Operation, RecordWrite, RpcRequest,
        operation::FederationScope,
    },
};
use lan_agent::servers::rpc_client::RpcClient;
use parking_lot::Mutex;
use rand::{RngExt, SeedableRng, rngs::SmallRng, seq::SliceRandom};
use serde_json::Value;
use simulated_network::Clock;
use tests::{
    lookup_history::{InstanceNumber, LookupHistory, LookupRecord},
    rpc_store::rpc_request,
    simulated_cluster::SimulatedCluster,
};
use tokio::time::sleep;
use topology::Datacenter;
use uuid::Uuid;

/// Instances per datacenter.
const INSTANCES: InstanceNumber = 2;

/// Maximum time until all lookups use the datacenter that the policy selects. Includes failure
/// detection, mirrors and the longest hold-down.
const CONVERGENCE_MAX: Duration = Duration::from_secs(60);

/// Repeated failures add up to this many hold-down times.
const RELAPSE_HOLD_DOWNS: u32 = 7;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Behaviour of the clients that change instances.
#[derive(Debug, Clone, PartialEq, Eq)]
enum WriterMode {
    /// Make this number of instances pass in each datacenter, and keep them unchanged.
    Stable(Vec<InstanceNumber>),
    /// Change instances of this datacenter continuously and let all others pass; `None` means all
    /// datacenters.
    Flapping(Option<usize>),
}

/// The simulation of one seed.
pub(super) struct FailoverSimulation {
    pub(super) cluster: SimulatedCluster,
    mode: Arc<Mutex<WriterMode>>,
    pub(super) history: LookupHistory,
    pub(super) rng: SmallRng,
    hold_down: Duration,
    /// Order in which lookups fail over.
    preference: Vec<usize>,
}

pub(super) fn datacenter_name(number: usize) -> Datacenter {
    Datacenter::new(format!("dc{}", number + 1)).unwrap()
}

impl FailoverSimulation {
    pub(super) fn new(seed: u64, clock_error_max: i64) -> Self {
        let mut rng = SmallRng::seed_from_u64(seed);
        let hold_down = Duration::from_millis(rng.random_range(2_000..8_000));
        let dcs = rng.random_range(3..=seeds::size(seed, 3, 5));
        let mut order: Vec<usize> = (0..dcs).collect();
        order.shuffle(&mut rng);
        let to = DatacenterPreference::These(
            order.iter().map(|number| datacenter_name(*number)).collect(),
        );
        // The first datacenter with a passing instance gets all lookups, and they return at once. The judge tests overflow.
        let policy = FailoverPolicy {
            to,
            min_healthy: MinHealthy::Instances(1),
            hold_down,
            return_healthy: Percentage(1),
            return_over: Some(Duration::ZERO),
            ..FailoverPolicy::default()
        };
        let mode = Arc::new(Mutex::new(WriterMode::Stable(vec![INSTANCES; dcs])));
        let history = LookupHistory::default();
        let shared = mode.clone();
        let record = history.clone();
        let workload = move |node: usize, starts: u64, client: Arc<dyn RpcClient>, clock: Clock| {
            let client =
                NodeClient { node, client, clock, id: seed << 40 | (node as u64) << 32 | starts };
            let mode = shared.clone();
            let history = record.clone();
            Box::pin(async move {
                tokio::join!(client.run_writer(&mode, &history), client.run_reader(&history));
            }) as _
        };
        let workload = Arc::new(workload);
        let credentials = super::credentials();
        let mut cluster =
            SimulatedCluster::federated(credentials, dcs, policy, rng.random(), workload);
        cluster.clock_error_max = clock_error_max;
        (0..dcs).for_each(|number| cluster.start(number));
        Self { cluster, mode, history, rng, hold_down, preference: order }
    }

    fn set_mode(&self, mode: WriterMode) {
        *self.mode.lock() = mode;
    }

    /// Returns the datacenter that should serve lookups in `local`, for the number of passing
    /// instances per datacenter.
    fn expected_datacenter(&self, local: usize, passing: &[InstanceNumber]) -> usize {
        let others = self.preference.iter().copied().filter(|other| *other != local);
        let mut all = [local].into_iter().chain(others);
        all.find(|dc| passing[*dc] > 0).unwrap_or(local)
    }

    /// Sets the number of passing instances per datacenter, waits until the running datacenters use
    /// the expected ones, and checks that this does not change.
    fn check_stable(&mut self, passing: &[InstanceNumber], running: &[usize]) {
        self.set_mode(WriterMode::Stable(passing.to_vec()));
        let mut reachable = passing.to_vec();
        (0..passing.len()).filter(|dc| !running.contains(dc)).for_each(|dc| reachable[dc] = 0);
        // Without a reachable instance, lookups get the last known ones of a lost datacenter.
        let usable = if reachable.iter().any(|count| *count > 0) { &reachable } else { passing };
        let expected = running
            .iter()
            .map(|dc| (*dc, vec![datacenter_name(self.expected_datacenter(*dc, usable))]));
        let expected: BTreeMap<usize, Vec<Datacenter>> = expected.collect();
        let history = self.history.clone();
        let has_converged = |now: Duration| {
            let lookups = history.lookups_since(now.saturating_sub(Duration::from_secs(2)));
            expected.iter().all(|(dc, served)| {
                let mut local = lookups.iter().filter(|lookup| lookup.node == *dc).peekable();
                local.peek().is_some() && local.all(|lookup| lookup.served_by == *served)
            })
        };
        // Skip answers from before the change has been detected and mirrored.
        self.cluster.run(Duration::from_secs(5));
        let what = format!("{passing:?} instances pass, {running:?} run: lookups use {expected:?}");
        let timeout = CONVERGENCE_MAX + RELAPSE_HOLD_DOWNS * self.hold_down;
        self.cluster.run_until(timeout, &what, |cluster| has_converged(cluster.now()));
        let begin = self.cluster.now();
        self.cluster.run(self.hold_down + Duration::from_secs(1));
        for lookup in history.lookups_since(begin) {
            assert_eq!(
                lookup.served_by, expected[&lookup.node],
                "lookups moved without a change: {lookup:?}"
            );
        }
    }

    /// Lets all instances pass, and checks that all lookups become local.
    pub(super) fn check_healthy(&mut self) {
        self.check_stable(&vec![INSTANCES; self.cluster.len()], &self.cluster.active_nodes());
    }

    pub(super) fn random_datacenter(&mut self) -> usize {
        self.rng.random_range(0..self.cluster.len())
    }

    /// Changes the instances of one datacenter continuously and checks the hold-down. All others
    /// are healthy.
    fn check_hold_down(&mut self, unstable: usize) {
        self.check_healthy();
        let begin = self.cluster.now();
        self.set_mode(WriterMode::Flapping(Some(unstable)));
        self.cluster.run(Duration::from_secs(60));
        let changes = self.history.availability_changes(&datacenter_name(unstable));
        let others: Vec<_> = (0..self.cluster.len()).map(|dc| (dc != unstable).into()).collect();
        let fallback = vec![datacenter_name(self.expected_datacenter(unstable, &others))];
        let mut before = None;
        let mut returns = 0;
        for lookup in self.history.lookups_since(begin) {
            if lookup.node != unstable {
                assert_eq!(
                    lookup.served_by,
                    [datacenter_name(lookup.node)],
                    "lookups moved although the datacenter is healthy: {lookup:?}"
                );
                continue;
            }
            let is_local = lookup.served_by == [datacenter_name(unstable)];
            assert!(is_local || lookup.served_by == fallback, "{lookup:?}");
            let was_local = before.replace(is_local).unwrap_or(true);
            let last_recovery = changes
                .iter()
                .rfind(|(at, is_available)| *is_available && *at <= lookup.finished_at);
            if is_local && !was_local {
                let since = last_recovery.expect("a passing instance").0;
                // The server's clock may run slightly fast.
                let held_down = (lookup.finished_at - since).mul_f64(1.03) >= self.hold_down;
                assert!(
                    held_down,
                    "passing since {since:?}: {lookup:?} returned within {:?}",
                    self.hold_down
                );
                returns += 1;
            }
            let gone =
                |(at, is_available): &(Duration, bool)| !is_available && *at <= lookup.finished_at;
            assert!(
                is_local || changes.iter().any(gone),
                "lookups failed over although an instance always passed: {lookup:?}"
            );
        }
        println!("lookups returned to dc{} {returns} times", unstable + 1);
    }

    /// Cuts links, crashes and restarts datacenters while all instances change.
    fn inject_faults(&mut self, time: Duration) {
        self.set_mode(WriterMode::Flapping(None));
        self.disturb(time, |_| {});
    }

    /// Cuts links, crashes and restarts datacenters, and repairs everything in the end. `act` runs
    /// after each fault.
    pub(super) fn disturb(&mut self, time: Duration, mut act: impl FnMut(&mut Self)) {
        let end = self.cluster.now() + time;
        while self.cluster.now() < end {
            let one = self.random_datacenter();
            let other = self.random_datacenter();
            let from = [self.cluster.host(one)];
            let to = [self.cluster.host(other)];
            match self.rng.random_range(0..8) {
                0 | 1 if one != other => self.cluster.network.links().cut(&from, &to),
                2 if one != other => self.cluster.network.links().cut_one_way(&from, &to),
                3 | 4 => self.cluster.crash(one),
                5 => self.cluster.network.links().heal_all(),
                _ => self.cluster.start(one),
            }
            act(self);
            self.cluster.run(Duration::from_millis(self.rng.random_range(500..6_000)));
        }
        self.cluster.network.links().heal_all();
        (0..self.cluster.len()).for_each(|number| self.cluster.start(number));
    }

    /// Runs `failover explain` on a server. Returns for each datacenter where its lookups go now,
    /// and where they would go without the datacenters in `lost`.
    fn explain(&mut self, by: usize, lost: &[usize]) -> BTreeMap<String, [Vec<String>; 2]> {
        let operation = Operation::FailoverExplain(FailoverExplain {
            services: Vec::new(),
            service: Some("web".into()),
            lost: lost.iter().map(|dc| datacenter_name(*dc)).collect(),
            overload_percent: 200,
            scope: FederationScope::Federation,
            is_complete: false,
        });
        let report = self.ask(by, operation);
        assert_eq!(report["Unknown"], Value::Array(Vec::new()), "{report}");
        let callers = report["Services"][0]["Callers"].as_array().unwrap().clone();
        let datacenter = |share: &Value| share["Datacenter"].as_str().unwrap().to_owned();
        let all = |it: &Value| it.as_array().unwrap().iter().map(datacenter).collect();
        let caller = |it: &Value| (datacenter(it), [all(&it["Now"]), all(&it["Then"])]);
        callers.iter().map(caller).collect()
    }

    /// Sends a request to a server, and returns the JSON body of the answer.
    pub(super) fn ask(&mut self, by: usize, operation: Operation) -> Value {
        serde_json::from_slice(&self.cluster.request(by, operation).unwrap().body).unwrap()
    }

    /// Returns the datacenters of the last answer in each running datacenter, or none if it was
    /// empty or a last resort from a lost datacenter. Forecasts do not count a last resort as an answer.
    fn last_answers(&self, running: &[usize]) -> BTreeMap<String, Vec<String>> {
        let lookups = self.history.lookups_since(Duration::ZERO);
        let is_running =
            |dc: &&Datacenter| running.iter().any(|node| datacenter_name(*node) == **dc);
        let last = |dc: &usize| {
            let lookup: &LookupRecord = lookups.iter().rfind(|lookup| lookup.node == *dc).unwrap();
            let served = lookup.served_by.iter().filter(|_| !lookup.instances.is_empty());
            (
                datacenter_name(*dc).to_string(),
                served.filter(is_running).map(ToString::to_string).collect(),
            )
        };
        running.iter().map(last).collect()
    }
}

/// Clients of a node.
struct NodeClient {
    node: usize,
    client: Arc<dyn RpcClient>,
    clock: Clock,
    /// Unique for each start of each node.
    id: u64,
}

impl NodeClient {
    async fn call(
        &self,
        operation: Operation,
        consistency: Consistency,
        number: u64,
    ) -> Result<api::rpc::Answer, api::rpc::RpcError> {
        let id = Uuid::from_u64_pair(self.id, number);
        let request = rpc_request(id, REQUEST_TIMEOUT, operation);
        self.client.call(RpcRequest { consistency, ..request }).await
    }

    /// Changes instances according to the mode. Repeats changes that were not acknowledged.
    async fn run_writer(&self, mode: &Mutex<WriterMode>, history: &LookupHistory) {
        let dc = datacenter_name(self.node);
        let mut rng = SmallRng::seed_from_u64(self.id);
        let mut statuses = [None::<bool>; INSTANCES as usize];
        for counter in 0.. {
            let pending =
                history.last_change(&dc).filter(|(_, change)| change.acknowledged_at.is_none());
            let change = pending.or_else(|| {
                let mode = mode.lock().clone();
                let (instance, value) = self.next_change(&mode, &statuses, &mut rng)?;
                history.begin_change(&dc, instance, value, self.clock.now());
                history.last_change(&dc)
            });
            if let Some((number, change)) = change {
                let registration = registration(change.instance, change.passing, number);
                let operation = Operation::Write(RecordWrite::Register(Arc::new(registration)));
                let id = 1 << 63 | counter;
                if self.call(operation, Consistency::Default, id).await.is_ok() {
                    history.acknowledge_change(&dc, number, self.clock.now());
                    statuses[change.instance as usize] = Some(change.passing);
                }
            }
            let pause = rng.random_range(50..1_500);
            sleep(Duration::from_millis(if statuses.contains(&None) { 10 } else { pause })).await;
        }
    }

    /// Returns the next change; `None` if nothing has to change.
    fn next_change(
        &self,
        mode: &WriterMode,
        statuses: &[Option<bool>],
        rng: &mut SmallRng,
    ) -> Option<(InstanceNumber, bool)> {
        let is_flapping =
            *mode == WriterMode::Flapping(None) || *mode == WriterMode::Flapping(Some(self.node));
        let should_pass = |instance: InstanceNumber| match mode {
            WriterMode::Stable(passing) => instance < passing[self.node],
            WriterMode::Flapping(_) => true,
        };
        // After a start the state of the instances is unknown.
        let missing = (0..INSTANCES).find(|it| statuses[*it as usize].is_none());
        if is_flapping && missing.is_none() {
            return Some((rng.random_range(0..INSTANCES), rng.random_bool(0.4)));
        }
        let wrong = (0..INSTANCES).find(|it| statuses[*it as usize] != Some(should_pass(*it)));
        missing.or(wrong).map(|instance| (instance, should_pass(instance)))
    }

    /// Looks up the service repeatedly.
    async fn run_reader(&self, history: &LookupHistory) {
        let mut rng = SmallRng::seed_from_u64(!self.id);
        for counter in 0.. {
            let consistency = if rng.random() { Consistency::Default } else { Consistency::Stale };
            let subject = LookupSubject::Health { service: "web".into(), passing: rng.random() };
            let lookup = CatalogLookup {
                subject,
                // The history expects all instances, also while an overload divides the lookups.
                selection: Selection { weighted: true, ..Selection::default() },
                format: AnswerFormat::Json,
            };
            let started = self.clock.now();
            if let Ok(answer) = self.call(Operation::Lookup(lookup), consistency, counter).await {
                let rows: Vec<Value> = serde_json::from_slice(&answer.body).unwrap();
                let instances =
                    rows.iter().filter_map(|row| parse_instance(row, &datacenter_name(self.node)));
                history.record_lookup(LookupRecord {
                    node: self.node,
                    started_at: started,
                    finished_at: self.clock.now(),
                    age: answer.meta.last_contact,
                    served_by: answer.meta.served.to_vec(),
                    instances: instances.collect(),
                });
            }
            sleep(Duration::from_millis(rng.random_range(20..300))).await;
        }
    }
}

/// Returns the registration of an instance. The output of its check has the number of the change.
fn registration(number: InstanceNumber, statuses: bool, change: usize) -> Registration {
    let text = |text: String| Text::from(text);
    let id = text(format!("web{number}"));
    let check = HealthCheck {
        id: "up".into(),
        name: "up".into(),
        status: if statuses { CheckStatus::Passing } else { CheckStatus::Critical },
        output: text(change.to_string()),
        service_id: id.clone(),
        ..HealthCheck::default()
    };
    Registration {
        node: CatalogNode {
            name: text(format!("host{number}")),
            address: text(format!("192.0.2.{}", number + 1)),
            ..CatalogNode::default()
        },
        service: Some(CatalogService { id, name: "web".into(), ..CatalogService::default() }),
        checks: vec![check],
        ..Registration::default()
    }
}

/// Parses a row of an answer; `None` for a local instance that does not pass, which lookups without
/// `passing` return.
fn parse_instance(row: &Value, home: &Datacenter) -> Option<(Datacenter, InstanceNumber, usize)> {
    let check = &row["Checks"][0];
    let dc = Datacenter::new(row["Node"]["Datacenter"].as_str().unwrap()).unwrap();
    let statuses = check["Status"] == "passing";
    assert!(statuses || dc == *home, "a remote instance must pass: {row}");
    let id = row["Service"]["ID"].as_str().unwrap();
    let instance = id.strip_prefix("web").unwrap().parse().unwrap();
    statuses.then(|| (dc, instance, check["Output"].as_str().unwrap().parse().unwrap()))
}

#[test]
fn lookups_return_only_passing_instances_and_match_failover_explain() {
    for seed in seeds::of(0..1) {
        let mut simulation = FailoverSimulation::new(seed, i64::MAX);
        let unstable = simulation.random_datacenter();
        simulation.check_hold_down(unstable);
        simulation.inject_faults(Duration::from_secs(60));
        let all = simulation.cluster.active_nodes();
        let passing: Vec<_> =
            all.iter().map(|_| simulation.rng.random_range(0..=INSTANCES)).collect();
        simulation.check_stable(&passing, &all);
        let server = simulation.random_datacenter();
        let lost = simulation.random_datacenter();
        let prediction = simulation.explain(server, &[lost]);
        let now = prediction.iter().map(|(dc, [now, _])| (dc.clone(), now.clone()));
        assert_eq!(now.collect::<BTreeMap<_, _>>(), simulation.last_answers(&all));
        simulation.cluster.crash(lost);
        let left: Vec<usize> = all.into_iter().filter(|dc| *dc != lost).collect();
        simulation.check_stable(&passing, &left);
        let then =
            prediction.into_iter().filter(|(dc, _)| *dc != datacenter_name(lost).to_string());
        let then: BTreeMap<_, _> = then.map(|(dc, [_, then])| (dc, then)).collect();
        assert_eq!(then, simulation.last_answers(&left));
        let (all, remote) = simulation.history.check(datacenter_name);
        println!("seed {seed}: {all} answers, {remote} of them from other datacenters");
        assert!(remote > 0, "no lookup failed over with seed {seed}");
    }
}

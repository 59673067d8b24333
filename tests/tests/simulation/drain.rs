//! Drains of datacenters while servers crash, links are cut, and operators start, pause, resume, extend
//! and end drains, and promote other primaries.
//!
//! All instances pass all the time. So no lookup may be empty, whatever happens to the drain. Every
//! drain ends, all datacenters agree on that, and lookups are local again.

use std::time::Duration;

use api::rpc::{
    Operation,
    drain::{DrainChange, DrainOptions, DrainRequest},
};
use rand::RngExt;
use serde_json::Value;
use tests::rpc_store::rpc_request;
use uuid::Uuid;

use super::failover::{FailoverSimulation, datacenter_name};

/// A drain that begins right before the faults end lasts this long, with the time to return.
const END_MAX: Duration = Duration::from_secs(180);

/// Maximum time until all datacenters know the latest requests, after the last fault.
const RECONNECT_MAX: Duration = Duration::from_secs(30);

fn start(dc: usize, practice: bool) -> Operation {
    let rules = ["nowhere", "capacity", "unreachable", "datacenter", "primary"];
    Operation::Drain(DrainRequest {
        dc: datacenter_name(dc),
        change: DrainChange::Start(DrainOptions {
            over: if practice { Duration::ZERO } else { Duration::from_secs(20) },
            expires: Some(Duration::from_secs(40)),
            overrides: rules.map(str::to_owned).to_vec(),
            practice: practice.then(Vec::new),
            ..DrainOptions::default()
        }),
    })
}

/// Sends a random request of an operator to a random datacenter. It may fail for many reasons.
fn act(simulation: &mut FailoverSimulation) {
    let dc = simulation.random_datacenter();
    let by = simulation.random_datacenter();
    let change = |change| Operation::Drain(DrainRequest { dc: datacenter_name(dc), change });
    let operation = match simulation.rng.random_range(0..12) {
        0 => start(dc, simulation.rng.random()),
        1 => change(DrainChange::Pause { reason: "test".to_owned() }),
        2 => change(DrainChange::Resume),
        3 => change(DrainChange::Extend { by: Duration::from_secs(10) }),
        4 => change(DrainChange::Return { over: None }),
        5 => Operation::FederationPromote { force: true },
        _ => return,
    };
    let request = format!("{:?}: {operation:?} in dc{}", simulation.cluster.now(), by + 1);
    println!("{request}: {:?}", simulation.cluster.request(by, operation).err());
}

/// Returns the drains that each datacenter knows, without what changes while they are read.
fn drains(simulation: &mut FailoverSimulation) -> Vec<Value> {
    let known = (0..simulation.cluster.len()).map(|by| {
        let mut drains = simulation.ask(by, Operation::DrainStatus);
        for drain in drains.as_array_mut().unwrap() {
            let drain = drain.as_object_mut().unwrap();
            drain.retain(|name, _| {
                ["Datacenter", "Version", "State", "Share"].contains(&name.as_str())
            });
        }
        drains
    });
    known.collect()
}

fn resume_returns(simulation: &mut FailoverSimulation) {
    for drain in simulation.ask(0, Operation::DrainStatus).as_array().unwrap() {
        if drain["State"] == "returning" && drain["Paused"] == "test" {
            let dc = drain["Datacenter"].as_str().unwrap().parse().unwrap();
            simulation.ask(0, Operation::Drain(DrainRequest { dc, change: DrainChange::Resume }));
        }
    }
}

#[test]
fn every_drain_ends_and_no_lookup_is_empty() {
    for seed in seeds::of(0..2) {
        // A drain expires by the wall clock, so with some seeds it would last as long as a clock is wrong.
        let mut simulation = FailoverSimulation::new(seed, seeds::size(seed, i64::MAX, 20));
        simulation.check_healthy();
        let begin = simulation.cluster.now();
        let drained = simulation.random_datacenter();
        let by = simulation.random_datacenter();
        let practice = simulation.rng.random();
        let answer = simulation.ask(by, start(drained, practice));
        assert_eq!(answer["Drain"]["State"], "planned", "{answer}");
        let calm = simulation.rng.random_range(0..25);
        simulation.cluster.run(Duration::from_secs(calm));
        simulation.disturb(Duration::from_secs(40), act);
        // A return has no expiry, so its pause only ends on request.
        simulation.cluster.run(RECONNECT_MAX);
        resume_returns(&mut simulation);
        let end = simulation.cluster.now() + END_MAX;
        loop {
            simulation.cluster.run(Duration::from_secs(5));
            let known = drains(&mut simulation);
            let has_ended = known.iter().all(|it| *it == known[0])
                && known[0].as_array().unwrap().iter().all(|drain| drain["State"] == "returned");
            if has_ended {
                break;
            }
            assert!(simulation.cluster.now() < end, "the drain does not end: {known:?}");
        }
        for lookup in simulation.history.lookups_since(begin) {
            assert!(!lookup.instances.is_empty(), "{lookup:?}");
        }
        simulation.check_healthy();
    }
}

#[test]
fn a_status_that_waits_for_a_silent_datacenter_shows_the_end_of_the_drain() {
    for seed in seeds::of(0..1) {
        let mut simulation = FailoverSimulation::new(seed, 20);
        simulation.check_healthy();
        simulation.ask(0, start(1, false));
        simulation.cluster.run(Duration::from_secs(30));
        let silent = simulation.cluster.host(1);
        let reader = simulation.cluster.host(0);
        simulation.cluster.network.links().cut(&[silent], &[reader]);

        let client = simulation.cluster.client(0).unwrap();
        let change = DrainChange::Return { over: Some(Duration::ZERO) };
        let end = Operation::Drain(DrainRequest { dc: datacenter_name(1), change });
        let both = async move {
            let read = rpc_request(Uuid::from_u128(1), RECONNECT_MAX, Operation::DrainStatus);
            let end = rpc_request(Uuid::from_u128(2), RECONNECT_MAX, end);
            let end_later = async {
                tokio::time::sleep(Duration::from_millis(100)).await;
                client.call(end).await.unwrap()
            };
            tokio::join!(client.call(read), end_later).0.unwrap()
        };
        let answer = simulation.cluster.complete(0, both).unwrap();
        let drains: Value = serde_json::from_slice(&answer.body).unwrap();
        assert_eq!(drains[0]["State"], "returned", "{drains}");
    }
}

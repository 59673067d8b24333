//! The catalog compared with a simple model, and its rules one by one.

mod difference;
mod model;
mod rules;

use std::cell::Cell;

use api::catalog::CheckStatus;
use proptest::{
    prelude::*,
    test_runner::{Config, TestRunner},
};

use self::model::CatalogModel;
use super::{
    AddressTable, Catalog, CatalogHost, CatalogInstance, CatalogPart, IndexedRecord, connect_group,
    fold, groups_of,
};
use crate::{
    ApplyResult, ChangeSet, LogCommand, ReplicatedState, WriteOp, fixtures::catalog_commands,
};

/// All parts that the generated commands can change, and some that they cannot.
fn parts() -> Vec<CatalogPart> {
    let mut parts = vec![
        CatalogPart::Nodes,
        CatalogPart::Names,
        CatalogPart::Instances,
        CatalogPart::Checks(None),
    ];
    let all = [CheckStatus::Passing, CheckStatus::Warning, CheckStatus::Critical];
    parts.extend(all.map(|status| CatalogPart::Checks(Some(status))));
    for node in ["a", "b", "c", "none"] {
        parts.extend([CatalogPart::Node(node.into()), CatalogPart::NodeChecks(node.into())]);
    }
    for service in ["web", "db", "none"] {
        let key = || service.into();
        parts.extend([
            CatalogPart::Service(key()),
            CatalogPart::Health(key()),
            CatalogPart::ServiceChecks(key()),
        ]);
        let group = connect_group(service);
        parts.extend([CatalogPart::Service(group.clone()), CatalogPart::Health(group)]);
    }
    parts
}

/// Returns the content of a part, with one line per record.
fn part_lines(catalog: &Catalog, part: &CatalogPart) -> Vec<String> {
    let node = |host: &CatalogHost| line("node", &host.node);
    let checks = |host: &CatalogHost, checks: Vec<&IndexedRecord<_>>| -> Vec<String> {
        checks.into_iter().map(|check| check_line(host, check)).collect()
    };
    let services = |host: &CatalogHost| -> Vec<String> {
        host.instances().map(|instance| line("service", instance.service())).collect()
    };
    match part {
        CatalogPart::Nodes => catalog.hosts().map(node).collect(),
        CatalogPart::Node(name) => {
            catalog.host(name).map_or_else(Vec::new, |h| [vec![node(h)], services(h)].concat())
        }
        CatalogPart::NodeChecks(name) => {
            catalog.host(name).map_or_else(Vec::new, |host| checks(host, host.checks().collect()))
        }
        CatalogPart::Gateways => Vec::new(),
        CatalogPart::Names => {
            let tags = |tags: Vec<_>| tags.into_iter().cloned().collect::<Vec<_>>().join(",");
            let names = catalog.names().iter();
            names.map(|(name, usage)| format!("{name}: {}", tags(usage.tags().collect()))).collect()
        }
        CatalogPart::Instances => catalog.hosts().flat_map(services).collect(),
        CatalogPart::Service(name) => {
            let instances = catalog.instances_in(name);
            instances.flat_map(|(h, i)| [node(h), line("service", i.service())]).collect()
        }
        CatalogPart::Health(name) => {
            let instance_lines = |(host, instance): (&CatalogHost, &super::CatalogInstance)| {
                let record = vec![node(host), line("service", instance.service())];
                let node_checks = checks(host, host.own_checks().collect());
                [record, node_checks, checks(host, host.checks_of(instance).collect())].concat()
            };
            catalog.instances_in(name).flat_map(instance_lines).collect()
        }
        CatalogPart::ServiceChecks(name) => {
            let instances = catalog.instances(name);
            instances.flat_map(|(h, i)| checks(h, h.checks_of(i).collect())).collect()
        }
        CatalogPart::Checks(Some(status)) => {
            catalog.checks_in(*status).map(|(host, check)| check_line(host, check)).collect()
        }
        CatalogPart::Checks(None) => {
            catalog.hosts().flat_map(|host| checks(host, host.checks().collect())).collect()
        }
    }
}

fn line<T: std::fmt::Debug>(what: &str, record: &IndexedRecord<T>) -> String {
    format!("{what} {:?} {} {}", record.value, record.create_index, record.modify_index)
}

/// A check with the fields that depend on its node and its service.
fn check_line(host: &CatalogHost, check: &IndexedRecord<api::catalog::HealthCheck>) -> String {
    let instance = host.instance(&check.value.service_id);
    let tags = instance.map(|instance| instance.service().value.tags.clone()).unwrap_or_default();
    format!("{} {tags:?} {}", host.node.value.name, line("check", check))
}

fn apply(state: &mut ReplicatedState, index: u64, op: &WriteOp) -> (ApplyResult, Vec<CatalogPart>) {
    let mut touched = ChangeSet::default();
    let applied = state.apply(index, &LogCommand::new(None, op), &mut touched).unwrap();
    (applied, touched.catalog_parts)
}

/// Checks that redundant tables agree.
fn check_invariants(catalog: &Catalog) {
    let mut addresses = AddressTable::default();
    for (key, host) in &catalog.hosts {
        addresses.replace((key, &"".into()), None, Some(&host.node.value.address));
        for (id, instance) in &host.instances {
            addresses.replace((key, id), None, Some(&instance.record.value.address));
        }
    }
    assert_eq!(catalog.addresses, addresses);
    for (key, host) in &catalog.hosts {
        assert_eq!(*key, fold(&host.node.value.name));
        let listed: Vec<_> = host
            .own_checks
            .iter()
            .chain(host.instances().flat_map(|instance| instance.checks.iter()))
            .collect();
        assert_eq!(listed.len(), host.checks.len(), "every check is on one list");
        assert!(listed.iter().all(|id| host.checks.contains_key(*id)));
        for instance in host.instances() {
            let id = fold(&instance.record.value.id);
            let same = |check: &IndexedRecord<api::catalog::HealthCheck>| {
                fold(&check.value.service_id) == id
                    && check.value.service_name == instance.record.value.name
            };
            assert!(host.checks_of(instance).all(same));
        }
    }
    let ids = catalog.hosts().filter(|host| !host.node.value.id.is_empty()).count();
    assert_eq!(catalog.ids.len(), ids);
    for (id, key) in &catalog.ids {
        assert_eq!(fold(&catalog.hosts[key].node.value.id), *id);
    }
    let instances: usize = catalog.groups.values().map(|group| group.instances.len()).sum();
    let in_groups = |instance: &CatalogInstance| groups_of(&instance.record.value).count();
    let expected = catalog.hosts().flat_map(CatalogHost::instances).map(in_groups);
    assert_eq!(instances, expected.sum::<usize>());
    assert!(catalog.groups.values().all(|group| !group.instances.is_empty()));
}

/// How often watchers were woken, and how often although nothing had changed.
#[derive(Debug, Default)]
struct WakeCounts {
    total: Cell<u64>,
    unneeded: Cell<u64>,
}

/// Applies a command to the state and to the model, and compares them part by part.
fn step(
    state: &mut ReplicatedState,
    model: &mut CatalogModel,
    index: u64,
    op: &WriteOp,
    wakes: &WakeCounts,
) {
    let before = state.clone();
    let model_before = model.clone();
    let (applied, touched) = apply(state, index, op);
    let rejected = !model.apply(index, op);
    assert_eq!(matches!(applied, ApplyResult::Refused(_)), rejected, "{op:?}: {applied:?}");
    if rejected {
        assert_eq!(state.catalog(), before.catalog());
    }
    check_invariants(state.catalog());
    for part in &parts() {
        let now = part_lines(state.catalog(), part);
        assert_eq!(now, model.part_lines(part), "{part:?} after {op:?}");
        let changed = now != model_before.part_lines(part);
        let old_index = before.catalog().index_of(part);
        let new_index = state.catalog().index_of(part);
        assert!(
            new_index >= old_index,
            "the index of {part:?} fell from {old_index} to {new_index}"
        );
        let woken = touched.contains(part);
        assert!(woken || !changed, "{part:?} changed by {op:?}, but no watcher was woken");
        assert!(
            new_index == index || !changed,
            "{part:?} changed by {op:?}, but its index did not"
        );
        wakes.total.set(wakes.total.get() + u64::from(woken));
        wakes.unneeded.set(wakes.unneeded.get() + u64::from(woken && !changed));
    }
}

#[test]
fn the_catalog_matches_the_model_and_wakes_the_affected_watchers() {
    let wakes = WakeCounts::default();
    let mut runner = TestRunner::new(Config { failure_persistence: None, ..Config::default() });
    let done = runner.run(&prop::collection::vec(catalog_commands::ops(), 1..60), |ops| {
        let mut state = ReplicatedState::default();
        let mut model = CatalogModel::default();
        for (index, op) in (1..).zip(&ops) {
            step(&mut state, &mut model, index, op, &wakes);
        }
        Ok(())
    });
    done.unwrap_or_else(|error| panic!("{error}\n{runner}"));
    // A command may restore what it has changed, for example if it contains the same check twice.
    let total = wakes.total.get();
    let unneeded = wakes.unneeded.get();
    assert!(unneeded * 50 < total, "{unneeded} of {total} wake-ups were unneeded");
}

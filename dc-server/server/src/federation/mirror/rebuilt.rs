//! What a mirror shows of a rebuilt datacenter.
//!
//! The servers of a rebuilt datacenter start empty, although most of its services still run. Agents
//! register them again, and an operator imports the keys. Until then, the mirror completes the new state
//! with the last one from before: the missing nodes as unconfirmed, and the keys with their true age.

use std::time::Duration;

use api::catalog::Text;
use state::{ReplicatedState, catalog::Catalog};

/// Maximum time that the previous state is kept, unless the datacenter says that its agents have yet to register. Servers of
/// earlier versions never say so. Their agents compare their services with the catalog at least every two minutes.
pub const KEEP_PREVIOUS_MAX: Duration = Duration::from_secs(120);

/// Returns the new state, with what it still lacks of the previous one.
pub fn complete(before: &ReplicatedState, now: &ReplicatedState) -> ReplicatedState {
    let catalog = now.catalog().with_missing_nodes(before.catalog());
    let kv = if lacks_keys(before, now) { before.kv() } else { now.kv() };
    let applied = now.applied().max(kv.index());
    ReplicatedState::from_parts(applied, now.clock(), kv.clone(), catalog, Default::default())
}

pub fn lacks_keys(before: &ReplicatedState, now: &ReplicatedState) -> bool {
    now.kv().is_empty() && !before.kv().is_empty()
}

/// Returns whether the new state of a rebuilt datacenter can stand alone: it has at least half of the
/// instances of each service, and some keys if there were any. Not everything returns after a
/// disaster.
pub fn is_complete(before: &ReplicatedState, now: &ReplicatedState) -> bool {
    let count = |catalog: &Catalog, service: &Text| catalog.instances(service).count();
    let old = before.catalog();
    let new = now.catalog();
    let mut services = old.names().iter();
    services.all(|(name, _)| 2 * count(new, name) >= count(old, name)) && !lacks_keys(before, now)
}

#[cfg(test)]
mod tests {
    use api::catalog::{CatalogNode, CatalogService, Registration, Unconfirmed};
    use state::{ChangeSet, LogCommand, WriteOp};

    use super::*;

    fn state(instances: &[(&str, u8)], keys: usize) -> ReplicatedState {
        let mut state = ReplicatedState::default();
        let mut apply = |op: &WriteOp| {
            let index = state.applied() + 1;
            state.apply(index, &LogCommand::new(None, op), &mut ChangeSet::default()).unwrap();
        };
        for (service, count) in instances {
            for number in 0..*count {
                let node =
                    CatalogNode { name: format!("node-{number}").into(), ..CatalogNode::default() };
                let id = (*service).into();
                let name = (*service).into();
                let service = Some(CatalogService { id, name, ..CatalogService::default() });
                apply(&WriteOp::Register(
                    Registration { node, service, ..Default::default() }.into(),
                ));
            }
        }
        for number in 0..keys {
            let key = format!("k{number}").as_str().into();
            apply(&WriteOp::KvSet { key, value: Default::default(), flags: 0, cas: None });
        }
        state
    }

    #[test]
    fn only_the_nodes_that_have_not_returned_are_unconfirmed() {
        let shown = complete(&state(&[("web", 2), ("db", 2)], 3), &state(&[("web", 1)], 0));
        let describe = |name: &str| {
            let host = shown.catalog().host(&name.into()).unwrap();
            (host.node().value.unconfirmed, host.instances().count())
        };
        assert_eq!(
            [describe("node-0"), describe("node-1")],
            [(None, 1), (Some(Unconfirmed::AgentMissing), 2)]
        );
        assert_eq!(shown.kv().len(), 3);
    }

    #[test]
    fn a_datacenter_is_complete_with_half_of_each_service_and_some_keys() {
        let before = state(&[("web", 4), ("db", 1)], 3);
        for (instances, keys, expected) in [
            (&[][..], 0, false),
            (&[("web", 4)], 1, false),
            (&[("web", 1), ("db", 1)], 1, false),
            (&[("web", 2), ("db", 1)], 0, false),
            (&[("web", 2), ("db", 1)], 1, true),
        ] {
            assert_eq!(is_complete(&before, &state(instances, keys)), expected, "{instances:?}");
        }
        assert!(is_complete(&ReplicatedState::default(), &ReplicatedState::default()));
    }
}

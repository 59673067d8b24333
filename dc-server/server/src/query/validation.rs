//! Rejects requests that are invalid, or that exceed the limits of the state.

use std::collections::BTreeMap;

use api::{
    catalog::{CatalogLookup, CatalogService, HealthCheck, Text, fold},
    config_entry,
    filter::Filter,
    rpc::{
        CatalogRecord, CatalogVerb, Operation, RecordRead, RecordWrite, RpcError, TxnOp,
        session::{LockVerb, SessionDefinition, TTL_MAX, TTL_MIN},
    },
};
use serde::de::IgnoredAny;
use state::{ReplicatedState, WriteOp, catalog::Catalog};

use super::size;
use raft::coordinates;

/// Rejects invalid lookups.
pub fn check_lookup(lookup: &CatalogLookup) -> Result<(), RpcError> {
    Ok(Filter::check_lookup(lookup)?)
}

/// Rejects invalid requests before they wait or are written.
pub fn check(operation: &Operation) -> Result<(), RpcError> {
    match operation {
        Operation::Lookup(lookup) => check_lookup(lookup),
        Operation::CoordinateUpdate(update) => coordinates::check(update),
        Operation::Read(RecordRead::ConfigRead { kind: Some(kind), .. }) => {
            config_entry::check_kind(kind)
        }
        Operation::Write(RecordWrite::Register(registration)) => {
            registration.checks.iter().try_for_each(check_definition)
        }
        Operation::Txn { ops } => ops.iter().try_for_each(|op| match op {
            TxnOp::Catalog(op) => match &op.record {
                CatalogRecord::Check(_, check) => check_definition(check),
                CatalogRecord::Node(_) | CatalogRecord::Service(..) => Ok(()),
            },
            TxnOp::Kv(_) | TxnOp::Lock(_) => Ok(()),
        }),
        Operation::SessionCreate(definition) => check_session(definition),
        Operation::Write(RecordWrite::KvLock(lock)) if lock.verb == LockVerb::Check => {
            Err(RpcError::Bad("check-session is only possible in a transaction".to_owned()))
        }
        _ => Ok(()),
    }
}

/// Rejects writes that exceed the limits of the state.
pub fn check_room(state: &ReplicatedState, op: &WriteOp) -> Result<(), RpcError> {
    match op {
        WriteOp::ConfigSet { definition, .. } => {
            count_if_full("config_entries", state.config_entries().check_capacity(definition))
        }
        WriteOp::ConfigReplicate(changes) => {
            count_if_full("config_entries", state.config_entries().check_capacity_for(changes))
        }
        WriteOp::QuerySet { id, definition: Some(definition), .. } => {
            count_if_full("prepared_queries", state.queries().check_capacity(id, definition))
        }
        WriteOp::AclReplicate(changes) => {
            count_if_full("acl_records", state.acl().global().check_capacity_for(changes))
        }
        WriteOp::SessionCreate { definition, .. }
        | WriteOp::SessionCreateWithChecks { definition, .. } => {
            count_if_full("sessions", state.sessions().check_capacity(definition))
        }
        WriteOp::Register(new) => {
            let node = &new.node.name;
            let services = new.service.iter().map(|it| (node, it));
            check_instances(state.catalog(), services, new.checks.iter().map(|it| (node, it)))
        }
        WriteOp::Txn { ops } => {
            let mut services = Vec::new();
            let mut checks = Vec::new();
            for op in ops {
                let TxnOp::Catalog(op) = op else { continue };
                match &op.record {
                    _ if !matches!(op.verb, CatalogVerb::Set | CatalogVerb::Cas) => {}
                    CatalogRecord::Service(node, service) => services.push((node, service)),
                    CatalogRecord::Check(node, check) => checks.push((node, check)),
                    CatalogRecord::Node(_) => {}
                }
            }
            check_instances(state.catalog(), services, checks)?;
            size::check_tree_size(state, ops)
        }
        _ => Ok(()),
    }
}

/// Counts a write that a full table has rejected.
fn count_if_full(limit: &str, capacity: Result<(), RpcError>) -> Result<(), RpcError> {
    capacity.inspect_err(|_| api::limits::exceeded(limit))
}

/// Rejects a write of services and checks, each given with its node, if an instance would then have no room
/// for its checks. An instance that is already stored can still change, as long as it does not grow.
fn check_instances<'a>(
    catalog: &Catalog,
    services: impl IntoIterator<Item = (&'a Text, &'a CatalogService)>,
    checks: impl IntoIterator<Item = (&'a Text, &'a HealthCheck)>,
) -> Result<(), RpcError> {
    // By node and service ID: the new definitions of an instance, and the number of checks that it gains.
    let mut changed = BTreeMap::<_, (Vec<&CatalogService>, usize)>::new();
    for (node, service) in services {
        changed.entry((fold(node), fold(&service.id))).or_default().0.push(service);
    }
    for (node, check) in checks.into_iter().filter(|(_, check)| !check.service_id.is_empty()) {
        let stored = catalog.host(node).and_then(|host| host.check(&check.id));
        if stored.is_none_or(|it| it.value.service_id != check.service_id) {
            changed.entry((fold(node), fold(&check.service_id))).or_default().1 += 1;
        }
    }

    for ((node, id), (new, added)) in changed {
        let stored = catalog.host(&node).and_then(|host| {
            let instance = host.instance(&id)?;
            Some((&instance.service().value, host.checks_of(instance).count()))
        });

        let (len, count) =
            stored.map_or((0, 0), |(service, count)| (service.repeated_len(count), count));
        let service = new
            .into_iter()
            .max_by_key(|service| service.repeated_len(1))
            .or(stored.map(|(service, _)| service));
        if let Some(service) = service.filter(|it| it.repeated_len(count + added) > len) {
            service.check_room_for(count + added).map_err(RpcError::Bad)?;
        }
    }
    Ok(())
}

/// Check definitions are inserted into answers unchanged, so they must be valid JSON.
fn check_definition(check: &HealthCheck) -> Result<(), RpcError> {
    let text = &check.definition;
    if text.is_empty() || serde_json::from_str::<IgnoredAny>(text).is_ok() {
        return Ok(());
    }
    Err(RpcError::Bad(format!("a check definition must be valid JSON: {text:?}")))
}

fn check_session(definition: &SessionDefinition) -> Result<(), RpcError> {
    let SessionDefinition { node, remote, ttl_ms, node_checks, service_checks, .. } = definition;
    let range = TTL_MIN.as_millis() as u64..=TTL_MAX.as_millis() as u64;
    if let Some(ttl_ms) = ttl_ms.filter(|ttl_ms| !range.contains(ttl_ms)) {
        return Err(RpcError::Failed(format!(
            "Invalid Session TTL '{}', must be between [10s=24h0m0s]",
            u128::from(ttl_ms) * 1_000_000,
        )));
    }

    if !remote {
        return Ok(());
    }
    if ttl_ms.is_none() {
        return Err(RpcError::Bad(format!(
            "the session of {node} needs a TTL, because it is in another datacenter than its client: set TTL to 10s or more"
        )));
    }
    if !(node_checks.is_empty() && service_checks.is_empty()) {
        return Err(RpcError::Bad(format!(
            "the session of {node} cannot have checks, because it is in another datacenter than its client: leave NodeChecks and ServiceChecks empty"
        )));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rejection(definition: SessionDefinition) -> Option<String> {
        check(&Operation::SessionCreate(definition)).err().map(|error| error.to_string())
    }

    #[test]
    fn checks_cannot_repeat_more_than_the_limit_of_their_instance() {
        let register = |tag_len: Option<usize>, checks: std::ops::Range<usize>| {
            let service = |len| CatalogService {
                id: "a".into(),
                name: "a".into(),
                tags: vec!["t".repeat(len).into()],
                ..Default::default()
            };
            let check = |id: usize| HealthCheck {
                id: id.to_string().into(),
                service_id: "a".into(),
                ..Default::default()
            };
            WriteOp::Register(std::sync::Arc::new(api::catalog::Registration {
                node: api::catalog::CatalogNode { name: "n1".into(), ..Default::default() },
                service: tag_len.map(service),
                checks: checks.map(check).collect(),
                ..Default::default()
            }))
        };
        let mut state = ReplicatedState::default();
        assert!(check_room(&state, &register(Some(60_000), 0..69)).is_ok());
        let error = check_room(&state, &register(Some(60_000), 0..70)).unwrap_err().to_string();
        assert!(error.contains("use fewer checks or shorter tags"), "{error}");

        let stored = state::LogCommand::new(None, &register(Some(60_000), 0..80));
        state.apply(1, &stored, &mut Default::default()).unwrap();
        for (op, is_accepted) in [
            (register(Some(60_000), 0..80), true),
            (register(Some(10), 0..1000), true),
            (register(None, 80..81), false),
            (register(Some(60_001), 0..0), false),
        ] {
            assert_eq!(check_room(&state, &op).is_ok(), is_accepted);
        }
    }

    #[test]
    fn only_a_session_that_does_not_fit_is_counted() {
        let create = |len: usize| {
            let ttl_text = "0".repeat(len).as_str().into();
            let definition = SessionDefinition { ttl_text, ..SessionDefinition::default() };
            WriteOp::SessionCreate { id: "s1".into(), definition }
        };
        let empty = ReplicatedState::default();
        let registry = host::metrics::MetricsRegistry::default();
        metrics::with_local_recorder(&registry, || {
            assert!(check_room(&empty, &create(2 * state::sessions::BYTES_MAX)).is_err());
            assert!(check_room(&empty, &create(1)).is_ok());
        });
        let text = registry.prometheus();
        assert!(text.contains(r#"exceeded{limit="sessions"} 1"#), "{text}");
    }

    #[test]
    fn the_ttl_of_a_session_is_limited_as_in_consul() {
        let with_ttl = |ttl_ms| SessionDefinition { ttl_ms, ..SessionDefinition::default() };
        for valid in [None, Some(10_000), Some(86_400_000)] {
            assert_eq!(rejection(with_ttl(valid)), None);
        }
        for (invalid, nanoseconds) in [(9_999, "9999000000"), (86_400_001, "86400001000000")] {
            let expected =
                format!("Invalid Session TTL '{nanoseconds}', must be between [10s=24h0m0s]");
            assert_eq!(rejection(with_ttl(Some(invalid))), Some(expected));
        }
    }

    #[test]
    fn a_session_for_another_datacenter_has_a_ttl_and_no_checks() {
        let remote = SessionDefinition {
            node: "n1.dc2".into(),
            remote: true,
            ttl_ms: Some(15_000),
            ..SessionDefinition::default()
        };
        assert_eq!(rejection(remote.clone()), None);
        let without_ttl = SessionDefinition { ttl_ms: None, ..remote.clone() };
        assert!(rejection(without_ttl).unwrap().contains("n1.dc2 needs a TTL"));
        let with_checks = SessionDefinition { node_checks: vec!["serfHealth".into()], ..remote };
        assert!(rejection(with_checks).unwrap().contains("leave NodeChecks"));
    }
}

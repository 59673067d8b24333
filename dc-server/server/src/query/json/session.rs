//! Sessions as the HTTP API shows them.

use answers::kv::{self, ServiceCheck};
use state::{kv::KvKey, sessions::Session};

/// `locked_keys` are the keys that the session has locked.
pub fn describe_session(session: &Session, locked_keys: Vec<KvKey>) -> kv::Session {
    let definition = &session.definition;
    let ids = definition.service_checks.iter().cloned();
    let service_checks: Vec<_> =
        ids.map(|id| ServiceCheck { id, namespace: String::new() }).collect();
    kv::Session {
        id: session.id.clone(),
        name: definition.name.clone(),
        node: definition.node.clone(),
        lock_delay_ns: definition.lock_delay_ms.saturating_mul(1_000_000),
        behavior: definition.behavior,
        ttl: definition.ttl_text.clone(),
        node_checks: definition.node_checks.clone(),
        service_checks: Some(service_checks).filter(|checks| !checks.is_empty()),
        create_index: session.create_index,
        modify_index: session.create_index,
        locked_keys,
    }
}

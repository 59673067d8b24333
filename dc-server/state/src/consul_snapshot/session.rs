//! A session as Consul stores and lists it.

use std::time::Duration;

use api::{
    catalog::Text,
    rpc::session::{LOCK_DELAY_MAX, SessionBehavior, SessionDefinition},
};
use primitives::duration;
use serde::Deserialize;

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct SessionRecord {
    #[serde(rename = "ID")]
    pub id: Text,
    name: Text,
    node: Text,
    /// In nanoseconds.
    lock_delay: u64,
    behavior: SessionBehavior,
    #[serde(rename = "TTL")]
    ttl: Text,
    node_checks: Option<Vec<Text>>,
    service_checks: Option<Vec<ServiceCheckRecord>>,
    /// All checks, before Consul 1.7.
    checks: Option<Vec<Text>>,
    pub(super) create_index: u64,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct ServiceCheckRecord {
    #[serde(rename = "ID")]
    id: Text,
}

impl SessionRecord {
    pub fn definition(&self) -> Result<SessionDefinition, String> {
        let ttl = match &*self.ttl {
            "" => None,
            text => Some(duration::parse(text).map_err(|error| format!("invalid TTL: {error}"))?),
        };
        let lock_delay = Duration::from_nanos(self.lock_delay).min(LOCK_DELAY_MAX);
        let service_checks = self.service_checks.iter().flatten();
        Ok(SessionDefinition {
            name: self.name.clone(),
            node: self.node.clone(),
            remote: false,
            lock_delay_ms: lock_delay.as_millis() as u64,
            behavior: self.behavior,
            ttl_ms: ttl.map(|ttl| ttl.as_millis() as u64).filter(|ttl| *ttl > 0),
            ttl_text: self.ttl.clone(),
            node_checks: self
                .node_checks
                .as_ref()
                .or(self.checks.as_ref())
                .cloned()
                .unwrap_or_default(),
            service_checks: service_checks.map(|check| check.id.clone()).collect(),
        })
    }
}

//! Logs the checks of this node that become critical or passing again.
//!
//! The log does not have their outputs, which can contain the secrets of a URL or of a program.

use std::time::Duration;

use api::catalog::{CheckStatus, HealthCheck, Text};
use imbl::{OrdMap, ordmap::DiffItem};
use tokio::time::sleep;
use tracing::{info, warn};

use crate::local::{LocalServices, state::NodeState};

/// Minimum time between two comparisons, because the outputs of many checks may change all the time.
const PAUSE: Duration = Duration::from_secs(1);

/// The last known status of each check, by ID.
type Statuses = OrdMap<Text, CheckStatus>;

/// Logs changes until the agent stops.
pub async fn run(local: LocalServices) {
    let mut changes = local.changes();
    let mut known = Statuses::new();
    loop {
        changes.mark_unchanged();
        for check in local.read(|state| changed_checks(&mut known, state)) {
            let HealthCheck { id, service_name: service, status, .. } = &check;
            match status {
                CheckStatus::Passing => info!(check = %id, %service, "check is passing"),
                _ => {
                    warn!(check = %id, %service, "check is {}", status.as_str())
                }
            }
        }

        sleep(PAUSE).await;
        if changes.changed().await.is_err() {
            return;
        }
    }
}

/// Returns the checks whose status has changed, and updates the known ones. New checks are expected
/// to pass. They are critical until they have run, which is not a change.
fn changed_checks(known: &mut Statuses, state: &NodeState) -> Vec<HealthCheck> {
    let before = std::mem::replace(known, state.reported_checks().clone());
    let changed = before.diff(known).filter_map(|difference| match difference {
        DiffItem::Add(id, status) => (*status != CheckStatus::Passing).then_some(id),
        DiffItem::Update { old, new } => (old.1 != new.1).then_some(new.0),
        DiffItem::Remove(..) => None,
    });
    changed.filter_map(|id| state.check(id)).map(|entry| entry.check.clone()).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use api::{catalog::CatalogNode, definition};

    use super::*;
    use crate::{
        checks::CheckRunner,
        local::{self, state::DefinitionSource},
    };

    #[tokio::test(start_paused = true)]
    async fn each_new_status_is_reported_once() {
        let config = local::Config {
            node: CatalogNode::default(),
            output_delay: Duration::ZERO,
            discard_output: false,
            output_len_max: definition::OUTPUT_LEN_MAX,
            remote_scripts: false,
            sidecar_ports: api::definition::SIDECAR_PORTS,
            expose_ports: crate::local::EXPOSE_PORTS,
        };
        let local = LocalServices::new(config, None, Arc::new(CheckRunner::default()));
        let json = serde_json::json!({ "CheckID": "c", "Name": "c", "TTL": "1h" });
        local.register_check(definition::check(&json).unwrap(), DefinitionSource::Api).unwrap();
        let mut known = Statuses::new();
        let changed = |known: &mut Statuses| local.read(|state| changed_checks(known, state));
        assert!(changed(&mut known).is_empty(), "it has not reported yet");
        for (status, output, is_logged) in [
            (CheckStatus::Critical, "", true),
            (CheckStatus::Critical, "refused", false),
            (CheckStatus::Passing, "", true),
            (CheckStatus::Critical, "", true),
            (CheckStatus::Warning, "slow", true),
            (CheckStatus::Critical, "", true),
            (CheckStatus::Passing, "ok", true),
        ] {
            local.report(&"c".into(), status, output).unwrap();
            let logged: Vec<_> = changed(&mut known).iter().map(|check| check.status).collect();
            let expected = if is_logged { vec![status] } else { Vec::new() };
            assert_eq!(logged, expected, "{status:?} {output}");
            assert!(changed(&mut known).is_empty());
        }
        local.deregister_check(&"c".into()).unwrap();
        assert!(changed(&mut known).is_empty());
    }
}

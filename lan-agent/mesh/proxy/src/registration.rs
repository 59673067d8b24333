//! Follows the registration of a proxy or a gateway.

use discovery::{query::AgentApi, records::watch_registration, watch::Watched};
use serde_json::Value;

use crate::error::ProxyError;

/// Waits until the agent has a service, and follows it. The last registration stays if the service is
/// removed, or replaced by one of another kind.
pub(crate) async fn watch(
    agent: &AgentApi,
    id: &str,
    kind: &'static str,
) -> Result<Watched<Value>, ProxyError> {
    let mut all = watch_registration(agent, id);
    if all.get().await["Kind"] != kind {
        return Err(ProxyError::OtherKind { id: id.to_owned(), expected: kind });
    }
    Ok(Watched::computed(|publisher| async move {
        loop {
            let registration = all.latest().await;
            if registration["Kind"] == kind {
                publisher.set(Value::clone(&registration));
            }
            all.changed().await;
        }
    }))
}

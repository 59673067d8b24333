//! Follows the registration of a proxy or a gateway.

use discovery::{
    defaults::Defaults, records::watch_registration, settings::ProxySettings, watch::Watched,
};

use crate::{
    context::{Context, DEFAULTS_TIMEOUT},
    error::ProxyError,
};

/// Waits until the agent has a service, and follows it with its defaults. The last registration stays if
/// the service is removed, or replaced by one of another kind.
pub(crate) async fn watch(
    context: &Context,
    id: &str,
    kind: &'static str,
) -> Result<Watched<ProxySettings>, ProxyError> {
    let agent = context.agent.clone();
    let mut all = watch_registration(&agent, id);
    let mut registration = all.latest().await;
    if registration.kind != kind {
        return Err(ProxyError::OtherKind { id: id.to_owned(), expected: kind });
    }
    let services = all.clone().map(|latest| latest.represented_service().to_owned());
    let defaults = services.switch(move |service| Defaults::watch(&agent, service));
    let mut defaults = defaults.or_after(DEFAULTS_TIMEOUT, Defaults::default());
    let merged = Watched::computed(|publisher| async move {
        loop {
            registration =
                all.observe().filter(|latest| latest.kind == kind).unwrap_or(registration);
            publisher.set_if_different(defaults.latest().await.apply(&registration));
            tokio::select! {
                () = all.changed() => {}
                () = defaults.changed() => {}
            }
        }
    });
    context.access_log.follow(merged.clone().map(|settings| settings.access_logs.clone()));
    Ok(merged)
}

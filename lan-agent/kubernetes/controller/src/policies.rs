//! Writes the resolvers that annotations ask for, and deletes those that are no longer asked for.
//!
//! These writes need the primary datacenter. They have a task of their own, so that no failover waits
//! for a primary that is lost.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use decisions::{
    names::ObjectKey,
    policy::{self, PolicyError, PolicyWrite, Resolver, WantedPolicies, WantedPolicy},
};
use tokio::{
    sync::{mpsc, watch},
    time::sleep,
};
use tracing::warn;

use crate::{causeway::Causeway, context::Context, error::Result};

/// How soon a failed write is repeated, and a resolver that another cluster has deleted is replaced.
const INTERVAL: Duration = Duration::from_secs(10);

/// Limits the rate of comparisons while many Services are created.
const INTERVAL_MIN: Duration = Duration::from_millis(200);

pub(crate) type PolicyWarnings = BTreeMap<ObjectKey, Vec<String>>;

pub(crate) async fn run(
    context: Arc<Context>,
    mut wanted: watch::Receiver<WantedPolicies>,
    results: mpsc::Sender<PolicyWarnings>,
) {
    loop {
        let policies = wanted.borrow_and_update().clone();
        match reconcile(&context, &policies).await {
            Ok(warnings) => {
                let Ok(()) = results.send(warnings).await else { return };
            }
            Err(error) => warn!(%error, "cannot read the resolvers"),
        }
        sleep(INTERVAL_MIN).await;
        tokio::select! {
            Ok(()) = wanted.changed() => {}
            () = sleep(INTERVAL) => {}
        }
    }
}

async fn reconcile(
    Context { causeway, rules, .. }: &Context,
    wanted: &WantedPolicies,
) -> Result<PolicyWarnings> {
    let resolvers: Vec<Resolver> = causeway.get("/v1/config/service-resolver").await?.value;
    for Resolver { name, .. } in
        resolvers.iter().filter(|it| it.is_abandoned(&rules.datacenter, wanted))
    {
        if let Err(error) = causeway.delete(&format!("/v1/config/service-resolver/{name}")).await {
            warn!(name, %error, "cannot delete a resolver");
        }
    }
    let by_name: BTreeMap<_, _> = resolvers.iter().map(|it| (it.name.to_lowercase(), it)).collect();
    let datacenters: Vec<String> = causeway.get("/v1/catalog/datacenters").await?.value;
    let mut warnings = PolicyWarnings::new();
    for (key, policy) in wanted {
        let WantedPolicy::Known { names, exporters, text } = policy else { continue };
        let mut warning = None;
        for name in names {
            let existing = by_name.get(name).copied();
            warning = warning.or_else(|| existing?.foreign_origin(&rules.datacenter, exporters));
            let Some(text) = text else { continue };
            let decision = policy::decide(&rules.datacenter, key, name, text, existing);
            if let Err(cause) = write(causeway, decision).await {
                warning.get_or_insert(format!("causeway/policy is not applied: {cause}"));
            }
        }
        if let Some(warning) =
            warning.or_else(|| policy::unknown_datacenter(text.as_ref()?, &datacenters))
        {
            warnings.insert(key.clone(), vec![warning]);
        }
    }
    Ok(warnings)
}

/// Returns the cause if the policy is not applied.
async fn write(
    causeway: &Causeway,
    decision: std::result::Result<Option<PolicyWrite>, PolicyError>,
) -> std::result::Result<(), String> {
    let (path, entry) = match decision.map_err(|error| error.to_string())? {
        Some(PolicyWrite::Create(entry)) => ("/v1/config?cas=0", entry),
        Some(PolicyWrite::Update(entry)) => ("/v1/config", entry),
        None => return Ok(()),
    };
    causeway.put(path, &entry).await.map_err(|error| error.to_string())
}

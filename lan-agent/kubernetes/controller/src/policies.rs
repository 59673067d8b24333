//! Writes the resolvers that annotations ask for, and deletes those that are no longer asked for.
//!
//! These writes need the primary datacenter. They have a task of their own, so that no failover waits
//! for a primary that is lost.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use decisions::{
    names::ObjectKey,
    policy::{self, PolicyWrite, Resolver, WantedPolicies, WantedPolicy},
};
use tokio::{
    sync::{mpsc, watch},
    time::sleep,
};
use tracing::warn;

use crate::{context::Context, error::Result};

/// How soon a failed write is repeated, and a resolver that another cluster has deleted is replaced.
const INTERVAL: Duration = Duration::from_secs(10);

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
    let mut warnings = PolicyWarnings::new();
    for (key, policy) in wanted {
        let WantedPolicy::Policy { names, text } = policy else { continue };
        let mut report = |cause: String| {
            warnings
                .entry(key.clone())
                .or_insert(vec![format!("causeway/policy is not applied: {cause}")]);
        };
        for name in names {
            let (path, entry) = match policy::decide(
                &rules.datacenter,
                key,
                name,
                text,
                by_name.get(name).copied(),
            ) {
                Ok(Some(PolicyWrite::Create(entry))) => ("/v1/config?cas=0", entry),
                Ok(Some(PolicyWrite::Update(entry))) => ("/v1/config", entry),
                Ok(None) => continue,
                Err(error) => {
                    report(error.to_string());
                    continue;
                }
            };
            if let Err(error) = causeway.put(path, &entry).await {
                report(error.to_string());
            }
        }
    }
    Ok(warnings)
}

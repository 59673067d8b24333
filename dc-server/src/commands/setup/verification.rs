//! Checks that the running federation is the one that the inventory describes.
//!
//! Each machine is asked for its own node with its own token. An answer shows that its certificate is
//! trusted, that it reaches its servers, and that its token works. Its agent also has to have
//! loaded the current bundle, and registered the services in it. The machines of pools are unknown, so they are not checked.

use answers::status::{FederationStatus, Health};
use anyhow::{Context, ensure};
use cli::response::{ReadResponse, list};
use futures::{StreamExt, stream};
use serde_json::Value;
use topology::Datacenter;
use uuid::Uuid;

use super::{
    bundle::{Bundle, REVISION_KEY},
    connection::{MachineConnection, MachineConnector},
    inventory::{Agent, HTTPS_PORT, Inventory},
    revision::LockFile,
    secrets::Secrets,
};

/// Stays far below the usual limit of open files.
const CONNECTIONS_MAX: usize = 64;

pub(super) struct MachineChecks<'a> {
    pub connector: &'a MachineConnector<'a>,
    pub secrets: &'a Secrets,
    pub lock: &'a LockFile,
}

/// Fails if the datacenter is not healthy, or lacks a voter.
pub(super) async fn check_datacenter(
    server: &mut MachineConnection,
    status: &FederationStatus,
    inventory: &Inventory,
    dc: &Datacenter,
) -> anyhow::Result<()> {
    ensure!(
        status.removed.iter().all(|removed| removed.name != dc.as_str()),
        "was removed: delete it from the file, or run \"causeway federation remove -undo {dc}\""
    );
    let position = status
        .position(dc.as_str())
        .context("has not joined: start its servers, and open UDP port 8302 in both directions")?;
    let health = status.health(dc.as_str()).as_str();
    ensure!(
        health == Health::Healthy.as_str(),
        "{health}: {}",
        status.datacenters[position].evidence
    );

    let response = server.get("/v1/operator/raft/configuration", &[("dc", dc.as_str())]).await;
    let raft: Value = response.read_json("cannot list its servers")?;
    for (agent, _) in inventory.servers().filter(|(agent, _)| agent.dc == *dc) {
        let is_voter = |peer: &Value| peer["Node"] == agent.name && peer["Voter"] == true;
        ensure!(list(&raft, "Servers").iter().any(is_voter), "{} is not a voter yet", agent.name);
    }
    Ok(())
}

impl MachineChecks<'_> {
    /// Returns a line for each machine that does not work.
    pub(super) async fn problems<'b>(
        &self,
        bundles: impl Iterator<Item = &'b Bundle<'b>>,
    ) -> Vec<String> {
        let checks = bundles.map(|bundle| async move {
            let error = self.check(bundle).await.err()?;
            Some(format!("{}: {error:#}", bundle.agent.name))
        });
        let problems: Vec<_> = stream::iter(checks).buffered(CONNECTIONS_MAX).collect().await;
        problems.into_iter().flatten().collect()
    }

    pub(super) async fn check_revision(
        &self,
        machine: &mut MachineConnection,
        Agent { name, .. }: &Agent,
    ) -> anyhow::Result<()> {
        let loaded: Value = machine.get("/v1/agent/self", &[]).await?.json()?;
        ensure!(
            loaded["Meta"][REVISION_KEY] == self.lock.bundles[name].revision,
            "it has not loaded its current bundle: run ./install.sh {name}"
        );
        Ok(())
    }

    async fn check(&self, Bundle { agent, application, .. }: &Bundle<'_>) -> anyhow::Result<()> {
        let Some(address) = agent.address() else { return Ok(()) };
        let connect =
            |token: Uuid| self.connector.open((address, HTTPS_PORT).into(), &token.to_string());
        let name = &agent.name;

        self.check_revision(&mut connect(self.secrets.metrics_token.secret)?, agent).await?;

        let mut machine = connect(self.secrets.agents[name].token.secret)?;
        let checks: Vec<Value> =
            machine.get(&format!("/v1/health/node/{name}"), &[]).await?.json()?;
        ensure!(
            checks
                .iter()
                .any(|check| check["CheckID"] == "serfHealth" && check["Status"] == "passing"),
            "is not a live member of {}: open UDP ports 8300 and 8301",
            agent.dc
        );

        let node: Value = machine.get(&format!("/v1/catalog/node/{name}"), &[]).await?.json()?;
        for id in &application.service_ids {
            ensure!(node["Services"].get(id).is_some(), "has not registered the service {id}");
        }
        Ok(())
    }
}

//! Finds out from the servers of the inventory which datacenter is the primary, and which are lost.
//!
//! A datacenter only counts as lost if the federation says so, and none of its servers answers here
//! either. So the command waits for servers that are starting, and does not skip a mere partition.

use std::{collections::BTreeSet, net::SocketAddr};

use answers::status::{FederationStatus, Health};
use anyhow::bail;
use futures::future::join_all;
use topology::Datacenter;

use super::{connection::MachineConnector, inventory::Inventory};

pub(super) struct FederationView<'a> {
    /// As a server of the primary datacenter sees it, or else one that knows the latest promotion.
    pub status: FederationStatus,
    /// That server.
    pub address: SocketAddr,
    pub primary: String,
    pub lost: BTreeSet<&'a Datacenter>,
}

impl<'a> FederationView<'a> {
    pub(super) async fn find(
        connector: &MachineConnector<'_>,
        inventory: &'a Inventory,
        token: &str,
    ) -> anyhow::Result<Self> {
        let ask =
            async |address| connector.open(address, token)?.get("/v1/federation/status", &[]).await;
        let responses = join_all(inventory.servers().map(|(_, address)| ask(address))).await;

        let mut silent = BTreeSet::from_iter(&inventory.datacenters);
        let mut answers = Vec::new();
        let mut problems = Vec::new();
        for ((server, address), response) in inventory.servers().zip(responses) {
            if response.is_ok() {
                silent.remove(&server.dc);
            }
            match response.and_then(|response| response.json::<FederationStatus>()) {
                Ok(status) => answers.push((status, address)),
                Err(error) => problems.push(format!("{}: {error:#}", server.name)),
            }
        }

        let rank = |(status, _): &(FederationStatus, SocketAddr)| {
            let primary = status.primary.as_ref();
            let has_leader = status.health(&status.datacenter).as_str() == Health::Healthy.as_str();
            primary
                .map(|primary| (primary.epoch, has_leader, primary.datacenter == status.datacenter))
        };
        let Some((status, address)) = answers.into_iter().max_by_key(rank) else {
            bail!("no server is ready:\n  {}", problems.join("\n  "));
        };
        silent.retain(|dc| status.health(dc.as_str()).as_str() == Health::Lost.as_str());
        let primary =
            status.primary.as_ref().map_or(&status.datacenter, |primary| &primary.datacenter);
        Ok(Self { primary: primary.clone(), status, address, lost: silent })
    }

    pub(super) fn is_primary_lost(&self) -> bool {
        self.lost.iter().any(|dc| dc.as_str() == self.primary)
    }
}

//! The links between the containers of a test federation. Each node or gateway with an impaired link has a companion.
//!
//! A container that has stopped loses its companion, and gets a new one once it runs again. Its links are intact in between.

use std::{collections::BTreeMap, io, net::Ipv4Addr};

use futures::future::try_join_all;
use topology::link::LinkQuality;

use super::companion::{
    connection::{CompanionConnection, CompanionRole},
    image::CompanionImage,
    shaper::ImpairedRoute,
};
use crate::{
    drill::DrillError,
    processes::{
        LocalFederation,
        containers::NodeContainer,
        links::{LinkFault, LinkedNode},
    },
};

pub(super) struct ContainerLinks {
    image: CompanionImage,
    /// By the label of the node, each with the routes that it has.
    companions: BTreeMap<String, (CompanionConnection, Vec<ImpairedRoute>)>,
}

impl ContainerLinks {
    /// Returns `None` if the nodes are processes.
    pub(super) async fn open(federation: &LocalFederation) -> Result<Option<Self>, DrillError> {
        if federation.container_ids().is_empty() {
            return Ok(None);
        }
        let image = CompanionImage::provide(&std::env::current_exe()?).await?;
        Ok(Some(Self { image, companions: BTreeMap::new() }))
    }

    /// Gives all links the quality of the plan, or of these faults.
    pub(super) async fn set(
        &mut self,
        federation: &LocalFederation,
        faults: &[&LinkFault],
    ) -> Result<(), DrillError> {
        self.companions.retain(|label, _| federation.running_container(label).is_some());
        let nodes = LinkedNode::all(&federation.layout);
        let routes_of = |from: &LinkedNode| {
            let mut routes = Vec::new();
            for receiver in &nodes {
                let quality = federation.link_quality(from, receiver, faults);
                let route =
                    |to: Ipv4Addr| ImpairedRoute { to: to.into(), udp: quality, other: quality };
                if quality != LinkQuality::default() {
                    routes.extend(receiver.addresses().map(route));
                }
            }
            routes
        };
        let wanted = BTreeMap::from_iter(nodes.iter().map(|from| (&from.label, routes_of(from))));

        // All companions start first, so that all links change at the same time.
        let missing = wanted
            .iter()
            .filter(|(label, routes)| !routes.is_empty() && !self.companions.contains_key(**label));
        let missing =
            missing.filter_map(|(label, _)| Some((*label, federation.running_container(label)?)));
        let started =
            try_join_all(missing.map(|(label, container)| self.attach(label, container))).await?;
        for (label, companion) in started.into_iter().flatten() {
            self.companions.insert(label, (companion, Vec::new()));
        }

        let changed =
            self.companions.iter_mut().filter(|(label, (_, routes))| *routes != wanted[label]);
        let orders = changed.map(async |(label, (companion, routes))| {
            routes.clone_from(&wanted[label]);
            let result = companion.impair(routes.clone()).await;
            result.map_err(|reason| {
                io::Error::other(format!("cannot change the links of {label}: {reason}"))
            })
        });
        try_join_all(orders).await?;
        Ok(())
    }

    /// Returns `None` while Docker is still starting the container.
    async fn attach(
        &self,
        label: &str,
        container: &NodeContainer,
    ) -> io::Result<Option<(String, CompanionConnection)>> {
        if container.process().await.is_none() {
            return Ok(None);
        }
        let role = CompanionRole::Links { container: &container.0, has_ipv6: false };
        Ok(Some((label.to_owned(), CompanionConnection::start(&self.image, role).await?)))
    }
}

//! The links between the containers of a test federation. Each node or gateway with an impaired link has a companion.
//!
//! A container that has stopped loses its companion, and gets a new one once it runs again. Its links are intact in between.

use std::{collections::BTreeMap, io};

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
        let nodes = LinkedNode::all(federation.layout());
        let routes_of = |from: &LinkedNode| {
            let impaired = nodes.iter().map(|to| (to, federation.link_quality(from, to, faults)));
            let impaired = impaired.filter(|(_, quality)| *quality != LinkQuality::default());
            let addresses =
                impaired.flat_map(|(to, quality)| to.addresses().map(move |to| (to, quality)));
            Vec::from_iter(addresses.map(|(to, udp)| ImpairedRoute {
                to: to.into(),
                udp,
                other: udp,
            }))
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
        self.companions.extend(
            started
                .into_iter()
                .flatten()
                .map(|(label, companion)| (label, (companion, Vec::new()))),
        );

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
        let role = CompanionRole::Links { container: container.id(), has_ipv6: false };
        Ok(Some((label.to_owned(), CompanionConnection::start(&self.image, role).await?)))
    }
}

//! Injects faults into a test federation, whose nodes are processes or containers that the drill has started.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use super::{
    ClearedFault, FaultTarget, TargetEvent, agent::Agent, container_links::ContainerLinks,
};
use crate::{
    drill::{
        DrillError,
        blast_radius::{self, FederationInventory},
        history::AffectedTargets,
        inventory,
        live_status::LiveStatus,
        script::{DrillFault, NodeSelector},
        workload::{DrillTargets, LOCAL_LOCK},
    },
    processes::{
        LocalFederation,
        error::ExitedNode,
        faults::{FaultKind, FaultScope},
        links::LinkFault,
    },
};

pub(crate) struct TestFederation<'a> {
    pub(crate) nodes: &'a mut LocalFederation,
    agents: Vec<Agent>,
    /// The target reads the holders of the locks from it, and writes the links that are cut to it.
    live: Arc<LiveStatus>,
    inventory: FederationInventory,
    /// `None` for processes, whose packets pass a relay.
    container_links: Option<ContainerLinks>,
    active: BTreeMap<usize, SelectedFault>,
}

/// A fault whose selectors are resolved.
struct SelectedFault {
    kind: &'static FaultKind,
    /// Empty for a fault in links.
    labels: BTreeSet<String>,
    links: Option<LinkFault>,
    affected: AffectedTargets,
}

impl<'a> TestFederation<'a> {
    /// Gives the links between containers the quality that the plan describes.
    pub(crate) async fn open(
        nodes: &'a mut LocalFederation,
        targets: &DrillTargets,
        live: Arc<LiveStatus>,
    ) -> Result<Self, DrillError> {
        let agents = Agent::all_direct(&nodes.http, &targets.agents);
        let mut federation = Self {
            container_links: ContainerLinks::open(nodes).await?,
            nodes,
            agents,
            live,
            inventory: FederationInventory::new(),
            active: BTreeMap::new(),
        };
        federation.update_links().await?;
        Ok(federation)
    }

    /// Returns `None` if the fault selects no node.
    fn select(&self, fault: &DrillFault) -> Option<SelectedFault> {
        let kind = fault.kind();
        let (from, to, both, quality) = match fault {
            DrillFault::Link { from, to, both, quality, .. } => (from, to, *both, *quality),
            DrillFault::Nodes { nodes, .. } => {
                let mut labels = select(nodes, &self.inventory);
                // A selector also selects the proxies of an agent, but each proxy is restarted in a step of its own.
                if kind.scope.is_one_by_one() {
                    labels.retain(|label| nodes.iter().any(|node| node.to_string() == *label));
                }
                if kind.scope == FaultScope::EachOutdatedNode {
                    labels = self.nodes.outdated(&labels);
                }
                let down = self.unresponsive_nodes();
                let affected = blast_radius::of_node_fault(kind, &labels, &down, &self.inventory);
                let has_target = !labels.is_empty() || kind.scope == FaultScope::Federation;
                return has_target.then_some(SelectedFault { kind, labels, links: None, affected });
            }
        };

        let linked = self.inventory.iter().map(|(dc, all)| (dc.clone(), all.without_instances()));
        let linked = linked.collect();
        let from = select(from, &linked);
        let to = &select(to, &linked) - &from;
        if from.is_empty() || to.is_empty() {
            return None;
        }
        let affected = blast_radius::of_link_fault(&from, &to, quality, &self.inventory);
        let links = Some(LinkFault { from, to, both, quality });
        Some(SelectedFault { kind, labels: BTreeSet::new(), links, affected })
    }

    fn unresponsive_nodes(&self) -> BTreeSet<String> {
        self.active.values().flat_map(|fault| &fault.affected.unresponsive).cloned().collect()
    }

    /// Applies the active faults to the links between nodes, and to the requests of clients to service instances.
    async fn update_links(&mut self) -> Result<(), DrillError> {
        let faults = Vec::from_iter(self.active.values().filter_map(|fault| fault.links.as_ref()));
        match &mut self.container_links {
            Some(links) => links.set(self.nodes, &faults).await?,
            None => self.nodes.set_relayed_links(&faults)?,
        }
        let cut_links = self.active.values().flat_map(|fault| &fault.affected.cut_links);
        self.live.set_cut_links(cut_links.cloned().collect());
        Ok(())
    }
}

impl FaultTarget for TestFederation<'_> {
    fn agents(&self) -> &[Agent] {
        &self.agents
    }

    fn members(&self) -> Option<&FederationInventory> {
        Some(&self.inventory)
    }

    async fn locate(&mut self) -> Result<(), DrillError> {
        self.inventory = inventory::inventory(&self.nodes.http, &self.nodes.layout).await;
        for (dc, members) in &mut self.inventory {
            let holder = self.live.lock_holder(dc, LOCAL_LOCK);
            members.lock_holder = holder.and_then(|via| Some(via.label.rsplit_once('.')?.0.into()));
        }
        Ok(())
    }

    fn blast_radius(&self, fault: &DrillFault, now: Duration) -> Option<AffectedTargets> {
        let SelectedFault { kind, affected, .. } = self.select(fault)?;
        Some(if kind.scope.is_one_by_one() {
            blast_radius::until_elected(affected, now)
        } else {
            affected
        })
    }

    async fn inject(
        &mut self,
        number: usize,
        fault: &DrillFault,
    ) -> Result<BTreeSet<String>, DrillError> {
        let selected = self.select(fault).expect("the fault has a blast radius");
        let labels = selected.labels.clone();
        self.active.insert(number, selected);
        (fault.kind().inject)(self.nodes, &labels).await?;
        self.update_links().await?;
        Ok(BTreeSet::new())
    }

    async fn clear(&mut self, number: usize, _: &dyn Fn(&str)) -> Result<ClearedFault, DrillError> {
        if let Some(SelectedFault { kind, labels, .. }) = self.active.remove(&number)
            && let Some(clear) = kind.clear
        {
            // Processes that another fault has stopped stay down.
            let labels = &labels - &self.unresponsive_nodes();
            clear(self.nodes, &labels).await?;
        }
        self.update_links().await?;
        Ok(ClearedFault::default())
    }

    async fn inspect(&mut self) -> Result<Vec<TargetEvent>, DrillError> {
        // A container that has started again has intact links.
        if self.container_links.is_some() {
            self.update_links().await?;
        }
        let events =
            self.nodes.take_exited()?.into_iter().map(|ExitedNode { node, status, log }| {
                TargetEvent { who: node, what: format!("exited unexpectedly ({status}): {log}") }
            });
        Ok(events.collect())
    }
}

fn select(selectors: &[NodeSelector], inventory: &FederationInventory) -> BTreeSet<String> {
    let selected =
        selectors.iter().filter_map(|nodes| Some(nodes.select(inventory.get(&nodes.dc)?)));
    selected.flatten().collect()
}

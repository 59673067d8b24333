//! The containers of a project with their datacenters, and which of them a fault selects.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::Arc,
};

use topology::{Datacenter, NodeRole};

use super::container::{CausewayProcess, Container};
use crate::{
    application::{
        ApplicationError,
        agent::{Agent, AgentApi, AgentError},
        companion::connection::CompanionRole,
        origin::{ContainerOrigin, Origin},
    },
    drill::{
        blast_radius::FederationInventory,
        history::AgentEndpoint,
        script::{NodeSelection, NodeSelector},
    },
};

pub(super) const DATACENTER_LABEL: &str = "causeway.datacenter";

const HTTP_PORT: u16 = 8500;

/// A container that ran when the drill began.
#[derive(Debug)]
pub(super) struct Member {
    /// That of its service, with a number if the service has several containers.
    pub(super) name: String,
    /// As of the last inspection.
    pub(super) container: Container,
    /// Where it stands; `None` if the drill leaves it alone.
    pub(super) place: Option<Datacenter>,
    pub(super) process: Option<CausewayProcess>,
    pub(super) agent: Option<Agent>,
    pub(super) origin: Arc<ContainerOrigin>,
    /// Whether its health check has passed since the drill began.
    pub(super) was_healthy: bool,
    /// Whether it ran at the start of a fault. A job may have ended before that.
    pub(super) should_run: bool,
}

impl Member {
    /// Names the containers, and reads their labels.
    pub(super) fn from_containers(
        containers: Vec<Container>,
    ) -> Result<Vec<Self>, ApplicationError> {
        let services = Vec::from_iter(containers.iter().map(|it| it.service().to_owned()));
        let members = containers.into_iter().map(|container| {
            let service = container.service();
            let name = match container.label("com.docker.compose.container-number") {
                Some(number) if services.iter().filter(|it| *it == service).count() > 1 => {
                    format!("{service}-{number}")
                }
                _ => service.to_owned(),
            };
            let place = container.label(DATACENTER_LABEL).map(Datacenter::new).transpose();
            let place = place.map_err(|error| {
                ApplicationError::Project(format!(
                    "the label {DATACENTER_LABEL} of {name}: {error}"
                ))
            })?;
            let id = container.id.clone();
            let was_healthy = false;
            let origin = Arc::new(ContainerOrigin { id, name: name.clone(), ..Default::default() });
            Ok(Self {
                name,
                container,
                place,
                process: None,
                agent: None,
                origin,
                was_healthy,
                should_run: false,
            })
        });
        let mut members = members.collect::<Result<Vec<_>, ApplicationError>>()?;
        members.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(members)
    }

    pub(super) fn id(&self) -> &str {
        &self.container.id
    }

    /// Such as `web.dc2`.
    pub(super) fn label(&self) -> String {
        format!("{}.{}", self.name, self.place.as_ref().map_or("", Datacenter::as_str))
    }

    pub(super) fn has_agent_process(&self) -> bool {
        matches!(self.process, Some(CausewayProcess::Agent(_)))
    }

    /// Returns the ID of the container that owns its network namespace.
    pub(super) fn network(&self) -> &str {
        self.container.network_owner().unwrap_or(self.id())
    }

    /// Returns the role of a companion that can impair its packets.
    pub(super) fn link_role(&self) -> CompanionRole<'_> {
        let has_ipv6 = self.container.addresses().any(|address| address.is_ipv6());
        CompanionRole::Links { container: self.id(), has_ipv6 }
    }

    /// Asks the agent who it is, at the loopback address and then at `addresses`.
    pub(super) async fn identify(
        &self,
        addresses: Vec<IpAddr>,
        token: Option<&str>,
    ) -> Result<Agent, AgentError> {
        let configured = self.container.variable("CONSUL_HTTP_ADDR").unwrap_or_default();
        let port = match self.process {
            Some(CausewayProcess::Agent(Some(port))) => Some(port),
            _ => configured.trim_end_matches('/').rsplit(':').next().and_then(|it| it.parse().ok()),
        };
        let mut errors = Vec::new();
        for ip in [Ipv4Addr::LOCALHOST.into()].into_iter().chain(addresses) {
            let api = AgentApi {
                origin: Origin::Container(self.origin.clone()),
                address: SocketAddr::new(ip, port.unwrap_or(HTTP_PORT)),
                is_tls: configured.starts_with("https://"),
                token: token.map(str::to_owned),
            };
            match api.identify().await {
                Ok(agent) => return Ok(agent),
                Err(error @ AgentError::Denied(_)) => return Err(error),
                Err(error) => errors.push(error),
            }
        }
        Err(errors.swap_remove(0))
    }
}

/// Gives each agent without a label its place: the site of a server if a datacenter has that name, else its datacenter.
pub(super) fn place_agents(members: &mut [Member]) {
    let own = members.iter().filter_map(|it| Some(it.agent.as_ref()?.endpoint.dc.clone()));
    let known: BTreeSet<Datacenter> =
        own.chain(members.iter().filter_map(|it| it.place.clone())).collect();
    for member in members {
        let Some(agent) = member.agent.take() else { continue };
        let site = agent.site.clone().filter(|site| known.contains(site));
        member.place.get_or_insert(site.unwrap_or_else(|| agent.endpoint.dc.clone()));
        let endpoint = AgentEndpoint { label: member.label(), ..(*agent.endpoint).clone() };
        member.agent = Some(Agent { endpoint: Arc::new(endpoint), ..agent });
    }
}

/// Fails if a fault would reach a container of another place through a shared network namespace.
pub(super) fn check_shared_networks(members: &[Member]) -> Result<(), ApplicationError> {
    for member in members {
        let owner = members.iter().find(|owner| owner.id() == member.network());
        if let Some(owner) = owner.filter(|owner| owner.place != member.place) {
            return Err(ApplicationError::Project(format!(
                "{} shares the network of {}: give both the same label {DATACENTER_LABEL}",
                member.name, owner.name
            )));
        }
    }
    Ok(())
}

/// Returns the names in each datacenter. An agent that only has its site there counts as an instance.
pub(super) fn inventory(members: &[Member]) -> FederationInventory {
    let mut inventory = FederationInventory::new();
    for member in members {
        let Some(place) = &member.place else { continue };
        let names = inventory.entry(place.clone()).or_default();
        let endpoint = member.agent.as_ref().map(|it| &it.endpoint).filter(|it| it.dc == *place);
        let list = match endpoint.map(|endpoint| endpoint.role) {
            Some(NodeRole::Server) => &mut names.servers,
            Some(NodeRole::Client) => &mut names.clients,
            None => &mut names.instances,
        };
        list.push(member.name.clone());
    }
    inventory
}

/// Returns the indexes of the selected members, or why a selector does not apply. `leaders` has the names that are known.
pub(super) fn select(
    members: &[Member],
    selectors: &[NodeSelector],
    leaders: &BTreeMap<Datacenter, String>,
) -> Result<BTreeSet<usize>, String> {
    let mut inventory = inventory(members);
    let mut labels = BTreeSet::new();
    for selector in selectors {
        let dc = &selector.dc;
        let names = inventory.entry(dc.clone()).or_default();
        names.leader = leaders.get(dc).cloned();
        let servers_min = match selector.selection {
            NodeSelection::All
            | NodeSelection::Named(_)
            | NodeSelection::Clients
            | NodeSelection::Applications => 0,
            NodeSelection::Servers | NodeSelection::Leader | NodeSelection::Quorum => 1,
            NodeSelection::Follower => 2,
            NodeSelection::Minority => 3,
            NodeSelection::LockHolder => return Err("the drill holds no lock here".to_owned()),
        };
        if names.servers.len() < servers_min {
            return Err(format!("{dc} has too few servers of Causeway"));
        }
        let selected = selector.select(names);
        if selected.is_empty() {
            return Err(format!("{selector} selects no container"));
        }
        labels.extend(selected);
    }
    Ok((0..members.len()).filter(|index| labels.contains(&members[*index].label())).collect())
}

/// Adds the members that share a network namespace which one of the selected members owns.
pub(super) fn with_dependents(members: &[Member], selected: &BTreeSet<usize>) -> BTreeSet<usize> {
    let is_owned =
        |member: &Member| selected.iter().any(|it| members[*it].id() == member.network());
    (0..members.len()).filter(|it| selected.contains(it) || is_owned(&members[*it])).collect()
}

/// Lists members by their names.
pub(super) fn names<'a>(
    members: &[Member],
    indexes: impl IntoIterator<Item = &'a usize>,
) -> String {
    Vec::from_iter(indexes.into_iter().map(|index| members[*index].name.as_str())).join(", ")
}

//! The containers of a project with their datacenters, and which of them a fault selects.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::Arc,
};

use topology::{Datacenter, NodeRole};

use super::container::{CausewayProcess, Container};
use crate::{
    drill::DrillError,
    drill::{
        blast_radius::FederationInventory,
        history::AgentEndpoint,
        script::{NodeSelection, NodeSelector},
    },
    processes::containers::DATACENTER_LABEL,
    target::{
        agent::{Agent, AgentAccess, AgentApi, AgentError},
        companion::connection::CompanionRole,
        origin::{ContainerOrigin, Origin, Place},
    },
};

const HTTP_PORT: u16 = 8500;

const IMAGE_CHECK: [&str; 2] = ["/causeway", "health-check"];

/// A container of a project. Members are never removed, so their indexes stay valid.
#[derive(Debug, Default)]
pub(super) struct Member {
    /// The name of its service, with a number if the service has several containers.
    pub(super) name: String,
    /// As of the last inspection.
    pub(super) container: Container,
    /// Where it stands; `None` if the drill leaves it alone.
    pub(super) place: Option<Datacenter>,
    pub(super) process: Option<CausewayProcess>,
    pub(super) agent: Option<Agent>,
    pub(super) origin: Arc<ContainerOrigin>,
    /// What its companion must be able to do.
    pub(super) needs: CompanionNeed,
    /// The start time of the container when its companion was attached. After a restart, it needs a new companion.
    pub(super) attached_to: Option<String>,
    /// Whether the drill has ever found it running or restarting. Faults select only such containers.
    pub(super) has_run: bool,
    /// Whether the drill has looked for an agent among its processes.
    pub(super) is_examined: bool,
    /// Whether its health check has passed since the drill began.
    pub(super) was_healthy: bool,
    /// Whether it ran at the start of a fault. A job may have ended before that.
    pub(super) should_run: bool,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum CompanionNeed {
    #[default]
    None,
    Requests,
    Links,
}

impl Member {
    /// Names the containers, and reads their labels.
    pub(super) fn from_containers(containers: Vec<Container>) -> Result<Vec<Self>, DrillError> {
        let service_of = |it: &Container| (it.project().to_owned(), it.service().to_owned());
        let services = Vec::from_iter(containers.iter().map(service_of));
        let members = containers.into_iter().map(|container| {
            let service = container.service();
            let replicas =
                services.iter().filter(|other| **other == service_of(&container)).count();
            let name = match container.label("com.docker.compose.container-number") {
                Some(number) if replicas > 1 => format!("{service}-{number}"),
                _ => service.to_owned(),
            };
            let place = container.label(DATACENTER_LABEL).map(Datacenter::new).transpose();
            let place = place.map_err(|error| {
                DrillError::Project(format!("the label {DATACENTER_LABEL} of {name}: {error}"))
            })?;
            let id = container.id.clone();
            let origin = Arc::new(ContainerOrigin { id, name: name.clone(), ..Default::default() });
            let has_run = container.is_alive() && !container.state.paused;
            Ok(Self { name, has_run, container, place, origin, ..Self::default() })
        });
        let mut members = members.collect::<Result<Vec<_>, DrillError>>()?;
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

    /// Tells whether it has to be as before when the faults are over.
    pub(super) fn must_recover(&self) -> bool {
        self.place.is_some() && self.should_run
    }

    /// Tells whether it is a job that has done its work. Agents, gateways and what has passed a health check are servers.
    pub(super) fn has_finished(&self) -> bool {
        // The check of Causeway's image passes in every container that runs no agent.
        let check = self.container.health_check();
        let has_own_check = check.is_some_and(|(command, _)| !command.starts_with(&IMAGE_CHECK));
        let is_server = self.process.is_some() || (self.was_healthy && has_own_check);
        self.container.has_finished() && !is_server
    }

    pub(super) fn has_agent_process(&self) -> bool {
        matches!(self.process, Some(CausewayProcess::Agent(_)))
    }

    /// Returns the ID of the container that owns its network namespace.
    pub(super) fn network(&self) -> &str {
        self.container.network_owner().unwrap_or(self.id())
    }

    pub(super) fn to_place(&self) -> Place {
        Place { origin: Origin::Container(self.origin.clone()), dc: self.place.clone() }
    }

    pub(super) fn require(&mut self, need: CompanionNeed) {
        self.needs = self.needs.max(need);
    }

    /// Returns the role of a companion that it needs now, and does not have. Each start gives a container a new network.
    pub(super) fn missing_companion(&self) -> Option<CompanionRole<'_>> {
        let is_current = self.attached_to.as_ref() == Some(&self.container.state.started_at);
        let companion = self.origin.companion.load_full().filter(|_| is_current);
        match (self.needs, companion) {
            _ if !self.container.is_running() => None,
            (CompanionNeed::None, _) | (CompanionNeed::Requests, Some(_)) => None,
            (CompanionNeed::Requests, None) => Some(CompanionRole::Requests(self.id())),
            (CompanionNeed::Links, Some(companion)) if companion.can_impair => None,
            (CompanionNeed::Links, _) => {
                let has_ipv6 = self.container.addresses().any(|address| address.is_ipv6());
                Some(CompanionRole::Links { container: self.id(), has_ipv6 })
            }
        }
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
                access: AgentAccess::Companion {
                    is_tls: configured.starts_with("https://"),
                    token: token.map(str::to_owned),
                },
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
    let known: BTreeSet<Datacenter> = own
        .chain(members.iter().filter(|it| it.has_run).filter_map(|it| it.place.clone()))
        .collect();
    for member in members {
        let Some(agent) = member.agent.take() else { continue };
        let site = agent.site.clone().filter(|site| known.contains(site));
        member.place.get_or_insert(site.unwrap_or_else(|| agent.endpoint.dc.clone()));
        let endpoint = AgentEndpoint { label: member.label(), ..(*agent.endpoint).clone() };
        member.agent = Some(Agent { endpoint: Arc::new(endpoint), ..agent });
    }
}

/// Fails if a fault would reach a container of another place through a shared network namespace.
pub(super) fn check_shared_networks(members: &[Member]) -> Result<(), DrillError> {
    for member in members.iter().filter(|member| member.has_run) {
        let owner = members.iter().find(|owner| owner.id() == member.network());
        if let Some(owner) = owner.filter(|owner| owner.place != member.place) {
            return Err(DrillError::Project(format!(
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
    for member in members.iter().filter(|member| member.has_run) {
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
    let is_selected = |member: &Member| member.has_run && labels.contains(&member.label());
    Ok((0..members.len()).filter(|index| is_selected(&members[*index])).collect())
}

/// Adds the members that share a network namespace which one of the selected members owns.
pub(super) fn with_dependents(members: &[Member], selected: &BTreeSet<usize>) -> BTreeSet<usize> {
    let is_owned = |member: &Member| {
        member.has_run && selected.iter().any(|it| members[*it].id() == member.network())
    };
    (0..members.len()).filter(|it| selected.contains(it) || is_owned(&members[*it])).collect()
}

/// Lists members by their names.
pub(super) fn names<'a>(
    members: &[Member],
    indexes: impl IntoIterator<Item = &'a usize>,
) -> String {
    Vec::from_iter(indexes.into_iter().map(|index| title(members, *index))).join(", ")
}

/// Returns the name of a member, with its datacenter or its project if another project has the same name.
pub(super) fn title(members: &[Member], index: usize) -> String {
    let member = &members[index];
    let project = member.container.project();
    let is_ambiguous =
        members.iter().any(|it| it.name == member.name && it.container.project() != project);
    match &member.place {
        _ if !is_ambiguous => member.name.clone(),
        Some(_) => member.label(),
        None => format!("{project}/{}", member.name),
    }
}

/// Returns the member that the `from` of a probe names. A datacenter stands for its first container, preferably one without
/// an agent.
pub(super) fn find<'a>(members: &'a [Member], from: &str) -> Result<&'a Member, String> {
    let known = || (0..members.len()).filter(|index| members[*index].has_run);
    let there = known().map(|index| &members[index]);
    let there =
        there.filter(|member| member.place.as_ref().is_some_and(|place| place.as_str() == from));
    if let Some(first) = there.min_by_key(|member| member.process.is_some()) {
        return Ok(first);
    }

    let is_named = |index: &usize| {
        let member = &members[*index];
        [member.name.as_str(), member.container.service(), &member.label(), &title(members, *index)]
            .contains(&from)
    };
    let named = Vec::from_iter(known().filter(is_named));
    let Some(first) = named.first().map(|index| &members[*index]) else {
        let all = names(members, &Vec::from_iter(known()));
        return Err(format!(
            "{from:?} is neither a datacenter nor one of the running containers {all}"
        ));
    };
    if named.iter().any(|index| members[*index].container.project() != first.container.project()) {
        return Err(format!(
            "several projects have {from:?}: choose from {}",
            names(members, &named)
        ));
    }
    Ok(first)
}

/// Returns the most similar member in each other datacenter: the same service, or else the same image.
pub(super) fn stand_ins<'a>(members: &'a [Member], original: &Member) -> Vec<&'a Member> {
    let difference = |member: &&Member| {
        let Member { container, process, .. } = member;
        (
            !container.is_running(),
            container.service() != original.container.service(),
            container.image != original.container.image,
            process.is_some(),
        )
    };
    let others = inventory(members).into_keys().filter(|dc| original.place.as_ref() != Some(dc));
    let most_similar = |dc: Datacenter| {
        let there = members.iter().filter(|it| it.has_run && it.place.as_ref() == Some(&dc));
        there.min_by_key(difference)
    };
    others.filter_map(most_similar).collect()
}

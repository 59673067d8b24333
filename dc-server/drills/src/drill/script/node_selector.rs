//! Node selectors in drill files. They are resolved when the step is executed.

use std::collections::{BTreeMap, BTreeSet};

use topology::{
    Datacenter,
    document::{DocumentError, DocumentSection},
    plan::TopologyPlan,
};

use super::{KnownNames, ScriptContext};

/// Returns the valid names in a datacenter of a plan.
pub(super) type ListNames = fn(&TopologyPlan, &Datacenter) -> Vec<String>;

/// A selection of nodes in a datacenter.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeSelector {
    pub dc: Datacenter,
    pub selection: NodeSelection,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NodeSelection {
    /// `dc2`: everything that runs there.
    All,
    /// `server-1.dc2`, `web-*.dc2`: by name, with an optional trailing wildcard.
    Named(String),
    /// `server-*.dc2` and `client-*.dc2` in a Compose project, whose agents have any names.
    Servers,
    Clients,
    /// `applications.dc2` in a plan: the client agents, instances and proxies, but no servers or
    /// gateways.
    Applications,
    /// `leader.dc2`: the current leader.
    Leader,
    /// `follower.dc2`: one server that is not the leader.
    Follower,
    /// `lock-holder.dc2`: the node whose client holds the lock of the datacenter's own nodes.
    LockHolder,
    /// `quorum.dc2`: the leader and as many servers as needed to prevent an election.
    Quorum,
    /// `minority.dc2`: the leader and as many servers as the datacenter can lose, and the last
    /// client agent.
    Minority,
}

/// Names of everything that currently runs in a datacenter.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DatacenterInventory {
    pub servers: Vec<String>,
    /// Whether they have sites. Then clients must not notice an election.
    pub has_sites: bool,
    /// `None` if unknown.
    pub leader: Option<String>,
    /// `None` if unknown.
    pub lock_holder: Option<String>,
    pub clients: Vec<String>,
    pub gateways: Vec<String>,
    pub instances: Vec<String>,
    /// Sidecars and mesh gateways, each with the agent that registers it.
    pub proxies: BTreeMap<String, String>,
}

impl NodeSelection {
    pub(crate) fn depends_on_leader(&self) -> bool {
        matches!(self, Self::Leader | Self::Follower | Self::Quorum | Self::Minority)
    }
}

impl DatacenterInventory {
    pub(crate) fn names(&self) -> impl Iterator<Item = String> {
        let nodes = self.servers.iter().chain(&self.clients).chain(&self.gateways);
        nodes.chain(&self.instances).chain(self.proxies.keys()).cloned()
    }

    /// Returns the nodes whose links can be changed. Service instances use the links of clients,
    /// and proxies connect directly.
    pub fn without_instances(&self) -> Self {
        Self { instances: Vec::new(), proxies: BTreeMap::new(), ..self.clone() }
    }
}

impl NodeSelector {
    /// Parses one or several selectors. Named nodes must exist in the plan.
    pub(super) fn parse_all(
        section: &DocumentSection<'_, '_>,
        key: &str,
        context: ScriptContext<'_>,
        names: ListNames,
    ) -> Result<Vec<Self>, DocumentError> {
        let texts = section.texts(key)?.into_iter().flat_map(|text| context.expand(text));
        let all = texts.map(|name| {
            let parsed = match name.strip_prefix("site:") {
                Some(site) => Self::in_site(site, context.plan),
                None => Self::parse(&name, context, names).map(|one| vec![one]),
            };
            parsed.map_err(|reason| section.error(key, reason))
        });
        let all = all.collect::<Result<Vec<_>, _>>()?.concat();
        if all.is_empty() {
            Err(section
                .error(key, "is missing: specify a datacenter, or nodes such as server-1.dc2"))
        } else {
            Ok(all)
        }
    }

    /// Selects the datacenter with the name of a site, and the nodes of others that stand there.
    fn in_site(site: &str, plan: &TopologyPlan) -> Result<Vec<Self>, String> {
        let mut all = Vec::new();
        for planned in &plan.datacenters {
            let select = |selection| Self { dc: planned.name.clone(), selection };
            let mut nodes = planned.nodes().filter(|(.., place)| place.as_str() == site);
            if planned.sites.is_empty() {
                all.extend(nodes.next().map(|_| select(NodeSelection::All)))
            } else {
                all.extend(nodes.map(|(name, ..)| select(NodeSelection::Named(name.into()))))
            }
        }
        if all.is_empty() { Err(format!("nothing stands in the site {site:?}")) } else { Ok(all) }
    }

    fn parse(text: &str, context: ScriptContext<'_>, names: ListNames) -> Result<Self, String> {
        let (selection, dc) = match text.rsplit_once('.') {
            None => (None, text),
            Some((selection, dc)) => (Some(selection), dc),
        };
        let dc = context.find_datacenter(dc)?;
        let has_containers = matches!(context.names, KnownNames::Containers(_));
        let is_plan = matches!(context.names, KnownNames::Plan);
        let selection = match selection {
            None => NodeSelection::All,
            Some("leader") => NodeSelection::Leader,
            Some("follower") => NodeSelection::Follower,
            Some("lock-holder") => NodeSelection::LockHolder,
            Some("quorum") => NodeSelection::Quorum,
            Some("minority") => NodeSelection::Minority,
            Some("applications") if is_plan => NodeSelection::Applications,
            Some("server-*") if has_containers => NodeSelection::Servers,
            Some("client-*") if has_containers => NodeSelection::Clients,
            Some(name) => NodeSelection::Named(name.to_owned()),
        };
        let all = match context.names {
            KnownNames::Plan => Some(names(context.plan, &dc)),
            KnownNames::Containers(all) => all.get(&dc).map(|it| it.names().collect()),
            KnownNames::Datacenters | KnownNames::None => None,
        };
        if let (NodeSelection::Named(pattern), Some(all)) = (&selection, all)
            && !all.iter().any(|name| matches_pattern(pattern, name))
        {
            return Err(format!("{dc} has no node {pattern}; available: {}", all.join(", ")));
        }
        Ok(Self { dc, selection })
    }

    /// Returns one selector for each of the selected nodes.
    pub(crate) fn split(&self, members: &DatacenterInventory) -> Vec<Self> {
        let selected = self.select(members);
        let names =
            members.names().filter(|name| selected.contains(&format!("{name}.{}", self.dc)));
        names
            .map(|name| Self { dc: self.dc.clone(), selection: NodeSelection::Named(name) })
            .collect()
    }

    /// Selects running nodes, together with their proxies. Returns labels such as `server-1.dc2`.
    pub fn select(&self, members: &DatacenterInventory) -> BTreeSet<String> {
        let leader_first = |count: usize| {
            let followers =
                members.servers.iter().filter(|name| Some(*name) != members.leader.as_ref());
            members.leader.iter().chain(followers).take(count).cloned().collect::<Vec<_>>()
        };
        let servers = members.servers.len();
        let chosen: Vec<String> = match &self.selection {
            NodeSelection::All => members.names().collect(),
            NodeSelection::Named(pattern) => {
                members.names().filter(|name| matches_pattern(pattern, name)).collect()
            }
            NodeSelection::Servers => members.servers.clone(),
            NodeSelection::Clients => members.clients.clone(),
            NodeSelection::Applications => {
                let programs = members.instances.iter().chain(members.proxies.keys());
                members.clients.iter().chain(programs).cloned().collect()
            }
            NodeSelection::Leader => leader_first(1),
            NodeSelection::Follower => leader_first(2).into_iter().skip(1).collect(),
            NodeSelection::LockHolder => {
                let known = members.lock_holder.iter();
                known.chain(&members.clients).chain(&members.servers).take(1).cloned().collect()
            }
            NodeSelection::Quorum => leader_first(servers - servers / 2),
            NodeSelection::Minority => {
                let minority = leader_first(servers.saturating_sub(1) / 2);
                minority.into_iter().chain(members.clients.last().cloned()).collect()
            }
        };
        let proxies = members.proxies.iter().filter(|(_, agent)| chosen.contains(agent));
        let names = chosen.iter().chain(proxies.map(|(name, _)| name));
        names.map(|name| format!("{name}.{}", self.dc)).collect()
    }
}

impl std::fmt::Display for NodeSelector {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let dc = &self.dc;
        match &self.selection {
            NodeSelection::All => write!(f, "{dc}"),
            NodeSelection::Named(pattern) => write!(f, "{pattern}.{dc}"),
            NodeSelection::Servers => write!(f, "server-*.{dc}"),
            NodeSelection::Clients => write!(f, "client-*.{dc}"),
            NodeSelection::Applications => write!(f, "applications.{dc}"),
            NodeSelection::Leader => write!(f, "leader.{dc}"),
            NodeSelection::Follower => write!(f, "follower.{dc}"),
            NodeSelection::LockHolder => write!(f, "lock-holder.{dc}"),
            NodeSelection::Quorum => write!(f, "quorum.{dc}"),
            NodeSelection::Minority => write!(f, "minority.{dc}"),
        }
    }
}

fn matches_pattern(pattern: &str, name: &str) -> bool {
    match pattern.strip_suffix('*') {
        Some(head) => name.starts_with(head),
        None => name == pattern,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn inventory() -> DatacenterInventory {
        let names = |all: &[&str]| all.iter().map(|name| (*name).to_owned()).collect();
        DatacenterInventory {
            servers: names(&["server-1", "server-2", "server-3"]),
            leader: Some("server-2".to_owned()),
            lock_holder: Some("server-3".to_owned()),
            clients: names(&["client-1"]),
            instances: names(&["web-1", "web-2"]),
            ..DatacenterInventory::default()
        }
    }

    fn selected(selection: NodeSelection, members: &DatacenterInventory) -> String {
        let nodes = NodeSelector { dc: Datacenter::new("a").unwrap(), selection };
        nodes.select(members).into_iter().collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn roles_select_their_current_nodes() {
        let members = inventory();
        assert_eq!(selected(NodeSelection::Leader, &members), "server-2.a");
        assert_eq!(selected(NodeSelection::Follower, &members), "server-1.a");
        assert_eq!(selected(NodeSelection::LockHolder, &members), "server-3.a");
        assert_eq!(selected(NodeSelection::Quorum, &members), "server-1.a server-2.a");
        assert_eq!(selected(NodeSelection::Minority, &members), "client-1.a server-2.a");
    }

    #[test]
    fn applications_exclude_servers_and_gateways() {
        let members = DatacenterInventory { gateways: vec!["gateway-1".to_owned()], ..inventory() };
        assert_eq!(selected(NodeSelection::Applications, &members), "client-1.a web-1.a web-2.a");
    }

    #[test]
    fn names_support_a_trailing_wildcard() {
        let members = inventory();
        assert_eq!(selected(NodeSelection::Named("web-*".to_owned()), &members), "web-1.a web-2.a");
        assert_eq!(selected(NodeSelection::Named("web-2".to_owned()), &members), "web-2.a");
        assert_eq!(selected(NodeSelection::All, &members).split(' ').count(), 6);
    }

    #[test]
    fn proxies_are_selected_by_name_and_with_their_agent() {
        let proxies = [("sidecar-web-1".to_owned(), "client-1".to_owned())].into();
        let members = DatacenterInventory { proxies, ..inventory() };
        let named = |name: &str| selected(NodeSelection::Named(name.to_owned()), &members);
        assert_eq!(named("sidecar-*"), "sidecar-web-1.a");
        assert_eq!(named("client-1"), "client-1.a sidecar-web-1.a");
        assert_eq!(named("server-1"), "server-1.a");
        assert!(selected(NodeSelection::All, &members).contains("sidecar-web-1.a"));
        assert!(!selected(NodeSelection::All, &members.without_instances()).contains("sidecar"));
    }

    #[test]
    fn a_single_server_is_a_quorum_but_no_follower_and_no_minority() {
        let alone = DatacenterInventory {
            servers: vec!["server-1".to_owned()],
            ..DatacenterInventory::default()
        };
        assert_eq!(selected(NodeSelection::Quorum, &alone), "server-1.a");
        assert_eq!(selected(NodeSelection::Follower, &alone), "");
        assert_eq!(selected(NodeSelection::Minority, &alone), "");
    }
}

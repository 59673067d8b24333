//! Topology plans: test federations described by a TOML file.
//!
//! ```toml
//! primary = "dc1"    # primary datacenter; default: none
//!
//! [[datacenter]]
//! name = "dc1"
//! servers = 3
//! clients = 1    # client agents; default: 0
//! gateways = 2   # gateways in front of the servers; default: 0
//!
//! [[datacenter]]
//! name = "global"
//! servers = 5
//! sites = ["dc1", "dc2", "office"]    # its nodes stand in these places, in turn
//! witness = "office"                  # the site whose servers are witnesses
//!
//! [[service]]
//! name = "web"            # runs in every datacenter, unless `datacenters` lists some
//! failover = "nearest"    # datacenters to fail over to; default: none
//!
//! [[link]]
//! between = ["dc1", "dc2"]    # datacenters or sites
//! latency = "40ms"        # in each direction
//! ```
//!
//! Services can be part of a service mesh, see [`PlannedMesh`].
//!
//! A plan contains no addresses or certificates: the program that runs it assigns them.

mod links;
mod mesh;
mod service;

use std::collections::BTreeSet;

use crate::{
    NodeRole, Site,
    document::{self, DocumentError, DocumentSection},
    gateway,
    name::{Datacenter, NodeName},
    site::{SITES_MIN, TOO_FEW_SITES},
};

pub use self::{
    links::PlannedLinks,
    mesh::{PlannedIntention, PlannedMesh, PlannedSidecar, ProxyProgram},
    service::{INSTANCES_MAX, PlannedFailover, PlannedService, SERVICES_MAX},
};

/// Name of the default plan.
pub const DEFAULT_PLAN: &str = "three-dc";

/// Each datacenter needs a block of loopback addresses, of which there are 254.
pub const DATACENTERS_MAX: usize = 32;

/// More voters only slow Raft down.
pub const SERVERS_MAX: u16 = 9;

/// Clients and servers of a datacenter share 254 loopback addresses.
pub const CLIENTS_MAX: u16 = 200;

/// As for any server.
pub const GATEWAYS_MAX: u16 = gateway::GATEWAYS_MAX as u16;

/// Names and texts of the built-in plans.
const EMBEDDED_PLANS: [(&str, &str); 8] = [
    ("callers", include_str!("../plans/callers.toml")),
    ("five-dc-gateways", include_str!("../plans/five-dc-gateways.toml")),
    ("global", include_str!("../plans/global.toml")),
    ("mesh", include_str!("../plans/mesh.toml")),
    ("one", include_str!("../plans/one.toml")),
    ("primary-secondary", include_str!("../plans/primary-secondary.toml")),
    ("three-dc", include_str!("../plans/three-dc.toml")),
    ("two-dc", include_str!("../plans/two-dc.toml")),
];

/// A planned federation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopologyPlan {
    /// In the order of the file. At least one; names are unique.
    pub datacenters: Vec<PlannedDatacenter>,
    /// The primary datacenter, which manages configuration entries for all; `None`: each datacenter
    /// has its own.
    pub primary: Option<Datacenter>,
    /// In the order of the file; names are unique.
    pub services: Vec<PlannedService>,
    pub mesh: PlannedMesh,
    /// Link quality between the datacenters.
    pub links: PlannedLinks,
    /// Log entries between two snapshots of a server; `None` for the default. Drills set it.
    pub snapshot_threshold: Option<u32>,
    /// Whether agents check paths, and errors move lookups. Drills with callers set it.
    pub has_callers: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlannedDatacenter {
    pub name: Datacenter,
    /// 1 to [`SERVERS_MAX`].
    pub servers: u16,
    /// At most [`CLIENTS_MAX`].
    pub clients: u16,
    /// At most [`GATEWAYS_MAX`]. Without gateways, other datacenters connect directly to the
    /// servers.
    pub gateways: u16,
    /// Where its nodes stand, in turn. Empty: in the place of the datacenter, without the setting `site`.
    pub sites: Vec<Site>,
    /// The site whose servers are witnesses.
    pub witness: Option<Site>,
}

impl TopologyPlan {
    /// Parses the text of a plan file.
    pub fn parse(text: &str) -> Result<Self, DocumentError> {
        document::read(text, Self::from_document)
    }

    fn from_document(root: &DocumentSection<'_, '_>) -> Result<Self, DocumentError> {
        root.check_keys(&[
            "datacenter",
            "primary",
            "service",
            "link",
            "intention",
            "mesh_gateways",
        ])?;
        let sections = root.sections("datacenter")?;
        if sections.is_empty() {
            return Err(root.error("datacenter", "write at least one [[datacenter]]"));
        }
        if sections.len() > DATACENTERS_MAX {
            let reason = format!("{} exceed the limit of {DATACENTERS_MAX}", sections.len());
            return Err(root.error("datacenter", reason));
        }
        let datacenters =
            sections.iter().map(PlannedDatacenter::from_section).collect::<Result<Vec<_>, _>>()?;
        DocumentSection::check_unique(&sections, "name")?;
        let known: Vec<Datacenter> =
            datacenters.iter().map(|datacenter| datacenter.name.clone()).collect();
        let primary = if root.has("primary") {
            Some(known_datacenter(root, "primary", root.text("primary")?, &known)?)
        } else {
            None
        };
        let services = PlannedService::read_all(root, &known)?;
        let places = Vec::from_iter(BTreeSet::from_iter(
            datacenters.iter().flat_map(PlannedDatacenter::places).cloned(),
        ));
        let links = PlannedLinks::from_document(root, &places)?;
        let mesh = PlannedMesh::from_document(root, &services)?;
        if !mesh.is_empty() && primary.is_none() && datacenters.len() > 1 {
            let reason =
                "is missing: sidecars of several datacenters need one certificate authority";
            return Err(root.error("primary", reason));
        }
        Ok(Self {
            datacenters,
            primary,
            services,
            mesh,
            links,
            snapshot_threshold: None,
            has_callers: false,
        })
    }

    /// Returns the built-in plan with this name.
    pub fn embedded(name: &str) -> Option<Result<Self, DocumentError>> {
        Self::embedded_text(name).map(Self::parse)
    }

    /// Returns the file of the built-in plan with this name.
    pub fn embedded_text(name: &str) -> Option<&'static str> {
        EMBEDDED_PLANS.iter().find(|(known, _)| *known == name).map(|(_, text)| *text)
    }

    /// Returns the names of the built-in plans.
    pub fn embedded_names() -> impl Iterator<Item = &'static str> {
        EMBEDDED_PLANS.iter().map(|(name, _)| *name)
    }

    /// Returns the first datacenter whose nodes stand in sites.
    pub fn stretched(&self) -> Option<&PlannedDatacenter> {
        self.datacenters.iter().find(|datacenter| !datacenter.sites.is_empty())
    }

    pub fn datacenter(&self, name: &Datacenter) -> Option<&PlannedDatacenter> {
        self.datacenters.iter().find(|datacenter| datacenter.name == *name)
    }
}

impl PlannedDatacenter {
    fn from_section(section: &DocumentSection<'_, '_>) -> Result<Self, DocumentError> {
        section.check_keys(&["name", "servers", "clients", "gateways", "sites", "witness"])?;
        let name = Datacenter::new(section.text("name")?)
            .map_err(|error| section.error("name", error.to_string()))?;
        let servers = section
            .count("servers", 1..=SERVERS_MAX)?
            .ok_or_else(|| section.error("servers", "is missing"))?;
        let clients = section.count("clients", 0..=CLIENTS_MAX)?.unwrap_or(0);
        let gateways = section.count("gateways", 0..=GATEWAYS_MAX)?.unwrap_or(0);
        let sites =
            section.texts("sites")?.into_iter().map(Site::new).collect::<Result<Vec<_>, _>>();
        let sites = sites.map_err(|error| section.error("sites", error.to_string()))?;
        let occupied: BTreeSet<_> = sites.iter().take(servers.into()).collect();
        if section.has("sites") && occupied.len() < SITES_MIN {
            let reason = format!("the servers stand in {} sites; {TOO_FEW_SITES}", occupied.len());
            return Err(section.error("sites", reason));
        }
        if section.has("sites") && gateways > 0 {
            return Err(
                section.error("gateways", "cannot be used with sites: gateways do not carry Raft")
            );
        }
        let witness = section.optional_text("witness")?.map(|name| {
            let site = sites.iter().find(|site| site.as_str() == name).cloned();
            site.ok_or_else(|| {
                section.error("witness", format!("{name:?} is not one of the sites"))
            })
        });
        Ok(Self { name, servers, clients, gateways, witness: witness.transpose()?, sites })
    }

    /// Returns its sites, or else its own name.
    pub fn places(&self) -> &[Site] {
        if self.sites.is_empty() { std::slice::from_ref(&self.name) } else { &self.sites }
    }

    /// Returns the servers and then the client agents, each with its place.
    pub fn nodes(&self) -> impl Iterator<Item = (NodeName, NodeRole, &Site)> {
        let placed = |role| self.places().iter().cycle().map(move |place| (role, place));
        let servers = self.server_names().zip(placed(NodeRole::Server));
        let clients = self.client_names().zip(placed(NodeRole::Client));
        servers.chain(clients).map(|(name, (role, place))| (name, role, place))
    }

    /// Returns `server-1` and so on.
    pub fn server_names(&self) -> impl Iterator<Item = NodeName> + use<> {
        numbered_names("server", self.servers)
    }

    /// Returns `client-1` and so on.
    pub fn client_names(&self) -> impl Iterator<Item = NodeName> + use<> {
        numbered_names("client", self.clients)
    }

    /// Returns `gateway-1` and so on.
    pub fn gateway_names(&self) -> impl Iterator<Item = NodeName> + use<> {
        numbered_names("gateway", self.gateways)
    }
}

fn numbered_names(role: &str, count: u16) -> impl Iterator<Item = NodeName> {
    (1..=count).filter_map(move |n| NodeName::new(format!("{role}-{n}")).ok())
}

/// Returns the datacenter with this name, or an error if the plan has none.
fn known_datacenter(
    section: &DocumentSection<'_, '_>,
    key: &str,
    name: &str,
    known: &[Datacenter],
) -> Result<Datacenter, DocumentError> {
    known.iter().find(|dc| dc.as_str().eq_ignore_ascii_case(name)).cloned().ok_or_else(|| {
        let all: Vec<&str> = known.iter().map(Datacenter::as_str).collect();
        section
            .error(key, format!("unknown datacenter {name:?}, expected one of: {}", all.join(", ")))
    })
}

/// Returns the datacenters that are listed in a key; duplicates are errors.
fn known_datacenters(
    section: &DocumentSection<'_, '_>,
    key: &str,
    known: &[Datacenter],
) -> Result<Vec<Datacenter>, DocumentError> {
    let mut all = Vec::new();
    for name in section.texts(key)? {
        let datacenter = known_datacenter(section, key, name, known)?;
        if all.contains(&datacenter) {
            return Err(section.error(key, format!("{name:?} is listed twice")));
        }
        all.push(datacenter);
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error_of(text: &str) -> String {
        TopologyPlan::parse(text).unwrap_err().to_string()
    }

    #[test]
    fn every_embedded_plan_is_valid() {
        for name in TopologyPlan::embedded_names() {
            TopologyPlan::embedded(name).unwrap().unwrap();
        }
    }

    #[test]
    fn the_default_plan_has_three_datacenters() {
        let plan = TopologyPlan::embedded(DEFAULT_PLAN).unwrap().unwrap();
        let shape: Vec<_> = plan
            .datacenters
            .iter()
            .map(|datacenter| (datacenter.name.as_str(), datacenter.servers, datacenter.clients))
            .collect();
        assert_eq!(shape, [("dc1", 3, 1), ("dc2", 3, 1), ("dc3", 3, 1)]);
    }

    #[test]
    fn nodes_are_numbered_from_one() {
        let plan =
            TopologyPlan::parse("[[datacenter]]\nname = 'a'\nservers = 2\nclients = 1").unwrap();
        let datacenter = &plan.datacenters[0];
        let names: Vec<_> = datacenter.server_names().chain(datacenter.client_names()).collect();
        assert_eq!(
            names.iter().map(NodeName::as_str).collect::<Vec<_>>(),
            ["server-1", "server-2", "client-1"]
        );
    }

    #[test]
    fn clients_and_gateways_may_be_left_out() {
        let plan = TopologyPlan::parse("[[datacenter]]\nname = 'a'\nservers = 1\n").unwrap();
        let datacenter = &plan.datacenters[0];
        assert_eq!((datacenter.clients, datacenter.gateways), (0, 0));
    }

    #[test]
    fn errors_name_line_and_key() {
        let head = "[[datacenter]]\nname = 'dc1'\nservers = 3\n\n";
        let cases = [
            (
                "[[datacenter]]\nname = 'dc2'\nservers = 0\n",
                "line 7: datacenter[2].servers: must be a number from 1 to 9",
            ),
            (
                "[[datacenter]]\nname = 'dc2'\nservers = 'three'\n",
                "line 7: datacenter[2].servers: must be a number from 1 to 9",
            ),
            (
                "[[datacenter]]\nname = 'dc2'\nservers = '3'\n",
                "line 7: datacenter[2].servers: must be a number from 1 to 9, without quotes",
            ),
            ("[[datacenter]]\nname = 'dc2'\n", "line 5: datacenter[2].servers: is missing"),
            (
                "[[datacenter]]\nname = 'dc1'\nservers = 3\n",
                "line 6: datacenter[2].name: \"dc1\" is already defined in line 2",
            ),
            (
                "[[datacenter]]\nname = 'dc2'\nserver = 3\n",
                "line 7: datacenter[2].server: unknown key, expected one of: name, servers, clients, gateways, sites, witness",
            ),
            (
                "[[datacenter]]\nname = 7\nservers = 3\n",
                "line 6: datacenter[2].name: must be a string, not integer",
            ),
            (
                "[[datacentre]]\nname = 'x'\n",
                "line 5: datacentre: unknown key, expected one of: datacenter, primary, service, link, intention, mesh_gateways",
            ),
        ];
        for (text, error) in cases {
            assert_eq!(error_of(&format!("{head}{text}")), error);
        }
    }

    #[test]
    fn datacenters_are_named_in_any_letter_case() {
        let text =
            "primary = 'BJ'\n[[datacenter]]\nname = 'BJ'\nservers = 1\n[[service]]\nname = 'web'\n";
        let plan = TopologyPlan::parse(&format!("{text}datacenters = ['Bj']")).unwrap();
        assert_eq!(plan.primary, Some("bj".parse().unwrap()));
        let error = error_of(&format!("{text}datacenters = ['bj', 'BJ']"));
        assert!(error.ends_with("\"BJ\" is listed twice"), "{error}");
    }

    #[test]
    fn the_primary_must_be_a_datacenter_of_the_plan() {
        let rest =
            "[[datacenter]]\nname = 'a'\nservers = 1\n[[datacenter]]\nname = 'b'\nservers = 1\n";
        let plan = TopologyPlan::parse(&format!("primary = 'b'\n{rest}")).unwrap();
        assert_eq!(plan.primary, Some(plan.datacenters[1].name.clone()));
        assert_eq!(TopologyPlan::parse(rest).unwrap().primary, None);
        let error = error_of(&format!("\nprimary = 'c'\n{rest}"));
        assert_eq!(error, "line 2: primary: unknown datacenter \"c\", expected one of: a, b");
        assert_eq!(
            error_of(&format!("primary = 3\n{rest}")),
            "line 1: primary: must be a string, not integer"
        );
    }

    #[test]
    fn a_plan_needs_a_datacenter() {
        assert_eq!(error_of(""), "line 1: datacenter: write at least one [[datacenter]]");
        assert_eq!(
            error_of("datacenter = []"),
            "line 1: datacenter: write at least one [[datacenter]]"
        );
        assert_eq!(
            error_of("datacenter = 3"),
            "line 1: datacenter: must be written as [[datacenter]]"
        );
    }

    #[test]
    fn the_number_of_datacenters_is_limited() {
        let text: String = (0..=DATACENTERS_MAX)
            .map(|n| format!("[[datacenter]]\nname = 'dc{n}'\nservers = 1\n"))
            .collect();
        assert!(error_of(&text).contains("exceed the limit of 32"));
    }
}

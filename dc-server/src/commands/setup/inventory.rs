//! The file in which an operator lists datacenters, machines and their configuration files.
//!
//! Names end up in file names, scripts, configurations and ACL rules. They are therefore restricted to
//! characters that have no special meaning in any of these. Every error names its line.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr, SocketAddr},
};

use serde::{Deserialize, Serialize};
use topology::{
    Datacenter, NodeRole,
    document::{self, DocumentError, DocumentSection},
};

pub(super) const HTTPS_PORT: u16 = 8501;

/// A node name has to fit into one DNS label.
const NAME_LEN_MAX: usize = 63;

pub(super) struct Inventory {
    pub primary: Datacenter,
    /// In the order of the file, like the agents.
    pub datacenters: Vec<Datacenter>,
    pub agents: Vec<Agent>,
    /// The paths of the user's files, by the name of the agent that gets them.
    pub files: BTreeMap<String, BTreeSet<String>>,
}

/// The receiver of one bundle: a machine, or a pool of machines.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Agent {
    /// Names the bundle, and the node of a machine. Unique in the federation.
    pub name: String,
    pub dc: Datacenter,
    pub role: NodeRole,
    pub placement: Placement,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Placement {
    Machine(IpAddr),
    /// All machines whose host names have this prefix.
    Pool(String),
}

impl Inventory {
    pub(super) fn parse(text: &str) -> Result<Self, DocumentError> {
        // Text that was copied from a web page can have non-breaking spaces.
        document::read(&text.replace('\u{a0}', " "), |root| {
            root.check_keys(&["primary", "datacenter", "files"])?;
            let tables = root.section("datacenter").ok().flatten();
            let Some(tables) = tables.filter(|tables| !tables.keys().is_empty()) else {
                return Err(root.error(
                    "datacenter",
                    "write one table for each datacenter, such as [datacenter.dc1]",
                ));
            };

            let mut reader = InventoryReader::default();
            let read = tables.keys().into_iter().map(|key| reader.read_datacenter(&tables, key));
            let datacenters = read.collect::<Result<Vec<_>, _>>()?;

            let name = root.optional_text("primary")?.unwrap_or_default();
            let Some(primary) =
                datacenters.iter().find(|dc| dc.as_str().eq_ignore_ascii_case(name))
            else {
                let first = &datacenters[0];
                let reason =
                    format!("must name a datacenter of this file, as in primary = \"{first}\"");
                return Err(root.error("primary", reason));
            };
            let files = root.section("files")?.map(|table| read_files(&table, &reader.agents));
            let files = files.transpose()?.unwrap_or_default();
            Ok(Self { primary: primary.clone(), datacenters, agents: reader.agents, files })
        })
        .map_err(explain_syntax)
    }

    /// Returns all agents except pools, each with the address of its HTTPS API.
    pub(super) fn machines(&self) -> impl Iterator<Item = (&Agent, SocketAddr)> {
        self.agents.iter().filter_map(|agent| Some((agent, (agent.address()?, HTTPS_PORT).into())))
    }

    pub(super) fn servers(&self) -> impl Iterator<Item = (&Agent, SocketAddr)> {
        self.machines().filter(|(agent, _)| agent.role == NodeRole::Server)
    }
}

impl Agent {
    pub(super) fn address(&self) -> Option<IpAddr> {
        match self.placement {
            Placement::Machine(address) => Some(address),
            Placement::Pool(_) => None,
        }
    }

    /// Tells whether an agent with this bundle can have the node name.
    pub(super) fn has_node(&self, node: &str) -> bool {
        let node = node.to_ascii_lowercase();
        match &self.placement {
            Placement::Machine(_) => node == self.name,
            Placement::Pool(prefix) => node.starts_with(prefix),
        }
    }

    /// Tells whether a receiver in `[files]` includes this agent.
    fn is_selected_by(&self, receiver: &str) -> bool {
        let receiver = receiver.to_ascii_lowercase();
        [&self.name, self.dc.as_str(), &format!("{}s", self.role)].contains(&receiver.as_str())
            || self.placement == Placement::Pool(receiver)
    }

    /// Tells whether a node of this agent can have a name with the prefix.
    fn overlaps(&self, prefix: &str) -> bool {
        match &self.placement {
            Placement::Machine(_) => self.name.starts_with(prefix),
            Placement::Pool(own) => own.starts_with(prefix) || prefix.starts_with(own),
        }
    }
}

#[derive(Default)]
struct InventoryReader {
    agents: Vec<Agent>,
    /// The line of each name and address. Datacenters and machines cannot share a name, because
    /// `install.sh` accepts both.
    lines: BTreeMap<String, usize>,
}

impl InventoryReader {
    fn read_datacenter(
        &mut self,
        tables: &DocumentSection<'_, '_>,
        key: &str,
    ) -> Result<Datacenter, DocumentError> {
        let dc = Datacenter::new(key).map_err(|error| tables.error(key, error.to_string()))?;
        check_name(dc.as_str()).map_err(|reason| tables.error(key, reason))?;
        self.reserve(dc.as_str(), tables, key)?;
        let table = tables.section(key)?.expect("the key comes from this table");
        table.check_keys(&["servers", "clients", "pools"])?;

        for (list, role) in [("servers", NodeRole::Server), ("clients", NodeRole::Client)] {
            let example = format!("{list} = {{ {dc}-{role}1 = \"10.1.0.1\" }}");
            let invalid =
                || table.error(list, format!("must list names with addresses, as in {example}"));
            let machines = table.section(list).map_err(|_| invalid())?;
            match machines.filter(|machines| !machines.keys().is_empty()) {
                Some(machines) => self.read_machines(&machines, &dc, role)?,
                None if role == NodeRole::Server => return Err(invalid()),
                None => {}
            }
        }

        for prefix in table.texts("pools")? {
            self.read_pool(&table, &dc, prefix)?;
        }
        Ok(dc)
    }

    fn read_machines(
        &mut self,
        machines: &DocumentSection<'_, '_>,
        dc: &Datacenter,
        role: NodeRole,
    ) -> Result<(), DocumentError> {
        for name in machines.keys() {
            let error = |reason| machines.error(name, reason);
            check_name(name).map_err(error)?;
            self.reserve(name, machines, name)?;

            // TOML reads a name with dots as nested tables.
            let text = machines.text(name).map_err(|_| {
                error(format!("write a name without dots and an address in quotes, as in {name} = \"10.1.0.1\""))
            })?;
            let address = self.parse_address(text).map_err(error)?;
            self.reserve(&address.to_string(), machines, name)?;

            let placement = Placement::Machine(address);
            self.agents.push(Agent { name: name.to_owned(), dc: dc.clone(), role, placement });
        }
        Ok(())
    }

    fn parse_address(&self, text: &str) -> Result<IpAddr, String> {
        let parsed = text.trim().parse::<IpAddr>().ok();
        let is_of_machine =
            |ip: &IpAddr| !ip.is_unspecified() && !ip.is_multicast() && *ip != Ipv4Addr::BROADCAST;
        let Some(address) = parsed.filter(is_of_machine) else {
            return Err(format!(
                "{text:?} is not the IP address of a machine: write one like \"10.1.0.1\", without a port"
            ));
        };
        match self.agents.first().and_then(Agent::address) {
            Some(first) if first.is_ipv4() != address.is_ipv4() => Err(format!(
                "{address} cannot reach {first}: use either IPv4 or IPv6 for all machines"
            )),
            Some(first) if first.is_loopback() != address.is_loopback() => Err(format!(
                "{address} cannot reach {first}: other machines cannot connect to a loopback address"
            )),
            Some(_) | None => Ok(address),
        }
    }

    fn read_pool(
        &mut self,
        table: &DocumentSection<'_, '_>,
        dc: &Datacenter,
        prefix: &str,
    ) -> Result<(), DocumentError> {
        let stem = prefix.strip_suffix(['-', '_']).unwrap_or(prefix);
        check_name(stem).map_err(|reason| {
            table.error(
                "pools",
                format!("{reason}. A pool is a prefix of host names, such as \"batch-\""),
            )
        })?;
        if let Some(other) =
            self.agents.iter().find(|agent| agent.dc == *dc && agent.overlaps(prefix))
        {
            let other = &other.name;
            let reason = format!(
                "{prefix:?} also matches {other}, which the pool's token could then change: choose another prefix"
            );
            return Err(table.error("pools", reason));
        }

        let name = format!("{dc}-pool-{stem}");
        self.reserve(&name, table, "pools")?;
        let placement = Placement::Pool(prefix.to_owned());
        self.agents.push(Agent { name, dc: dc.clone(), role: NodeRole::Client, placement });
        Ok(())
    }

    fn reserve(
        &mut self,
        value: &str,
        table: &DocumentSection<'_, '_>,
        key: &str,
    ) -> Result<(), DocumentError> {
        let Some(line) = self.lines.insert(value.to_owned(), table.line(key)) else {
            return Ok(());
        };
        Err(table
            .error(key, format!("{value} is already used in line {line}: change one of the two")))
    }
}

fn read_files(
    table: &DocumentSection<'_, '_>,
    agents: &[Agent],
) -> Result<BTreeMap<String, BTreeSet<String>>, DocumentError> {
    let mut files = BTreeMap::<_, BTreeSet<_>>::new();
    for path in table.keys() {
        // TOML reads a name with dots as nested tables.
        let receivers = table.texts(path).map_err(|_| {
            let example = r#""web.hcl" = ["dc1-web1"]"#;
            table.error(path, format!("write the file in quotes, with its receivers: {example}"))
        })?;
        for receiver in receivers {
            let selected =
                Vec::from_iter(agents.iter().filter(|agent| agent.is_selected_by(receiver)));
            if selected.is_empty() && receiver != "clients" {
                let reason = format!(
                    "{receiver:?} is not in this file: name a machine, a pool or a datacenter, or write \
                     \"servers\" or \"clients\""
                );
                return Err(table.error(path, reason));
            }
            for agent in selected {
                files.entry(agent.name.clone()).or_default().insert(path.to_owned());
            }
        }
    }
    Ok(files)
}

/// The TOML parser names no remedy. For an address without quotes, it only reports an invalid number.
fn explain_syntax(mut error: DocumentError) -> DocumentError {
    if error.key.is_none() {
        error.reason += ". Write each key once, with values in straight quotes and commas between \
                         machines, as in servers = { s1 = \"10.1.0.1\", s2 = \"10.1.0.2\" }";
    }
    error
}

/// Accepts the names that the node identity of a token can have.
fn check_name(name: &str) -> Result<(), String> {
    let is_plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    let has_plain_ends = name.starts_with(is_plain) && name.ends_with(is_plain);
    if has_plain_ends
        && name.len() <= NAME_LEN_MAX
        && name.chars().all(|c| is_plain(c) || c == '-' || c == '_')
    {
        return Ok(());
    }
    Err(format!(
        "{name:?} is not a valid name: use up to {NAME_LEN_MAX} lower-case letters and digits, with dashes \
         or underscores between them"
    ))
}

//! `members`: lists the members of a gossip pool.

use std::{collections::BTreeMap, io::Write};

use anyhow::anyhow;
use regex::Regex;
use serde::Deserialize;
use serde_json::{Value, json};

use super::{
    CliCommand, FILTER, FORMAT, Invocation,
    response::ReadResponse,
    table::{columns, row},
};

/// Exit code if no member matches, as in Consul.
const NO_MEMBERS: u8 = 2;

pub(super) const COMMAND: CliCommand = CliCommand {
    name: "members",
    about: "List members",
    help: "Lists the members of the agent's datacenter, or of the WAN pool.\n\n\
           List all failed members:\n\n    $ % members -status=failed",
    flags: flags! {
        "detailed" => "Show all tags of the members.",
        "status=regex" => "Show only members whose status matches.",
        "wan" => "Show the servers of all datacenters.",
        "segment=name" => "Show only the members of this LAN segment. The default is all segments.",
        FILTER,
        FORMAT,
    },
    ..CliCommand::for_agent(run)
};

/// Entry of `/v1/agent/members`.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ListedMember {
    name: String,
    addr: String,
    port: u16,
    #[serde(default)]
    tags: BTreeMap<String, String>,
    status: u8,
}

fn run(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    let pattern = format!("^(?:{})$", call.args.value("status").unwrap_or(".*"));
    let status = Regex::new(&pattern)
        .map_err(|error| anyhow!("Failed to compile status regexp: {error}"))?;
    let filter = call.filter()?;
    let mut query: Vec<_> = filter.iter().map(|filter| ("filter", filter.as_str())).collect();
    match call.args.is_set("wan") {
        true => query.push(("wan", "1")),
        false => query.push(("segment", call.args.value("segment").unwrap_or("_all"))),
    }
    let mut members: Vec<ListedMember> =
        call.client()?.get("/v1/agent/members", &query).read_json("Error retrieving members")?;
    // An agent always lists at least itself.
    if filter.is_none() && members.is_empty() {
        let hint = match call.args.is_set("wan") {
            true => {
                "This agent is not in the WAN pool, only servers are: use -http-addr to send the \
                 request to one"
            }
            false => "No member is visible: the token lacks permission 'node:read'",
        };
        writeln!(call.io.err, "{hint}")?;
    }
    members.retain(|member| status.is_match(status_name(member.status)));
    members.sort_by(|a, b| a.name.cmp(&b.name));
    if members.is_empty() {
        call.exit_code = NO_MEMBERS;
    }
    match (call.wants_json()?, call.args.is_set("detailed")) {
        (true, _) => call.print_json(&members.iter().map(as_json).collect()),
        (false, _) if members.is_empty() => Ok(()),
        (false, true) => call.print(detailed(&members)),
        (false, false) => call.print(standard(&members)),
    }
}

/// Returns the name of a Serf status.
fn status_name(status: u8) -> &'static str {
    match status {
        1 => "alive",
        2 => "leaving",
        3 => "left",
        4 => "failed",
        _ => "none",
    }
}

impl ListedMember {
    fn tag(&self, name: &str) -> &str {
        self.tags.get(name).map_or("", String::as_str)
    }

    fn address(&self) -> String {
        match self.addr.contains(':') {
            true => format!("[{}]:{}", self.addr, self.port),
            false => format!("{}:{}", self.addr, self.port),
        }
    }

    fn kind(&self) -> &'static str {
        match self.tag("role") {
            "consul" => "server",
            "node" => "client",
            _ => "unknown",
        }
    }

    /// Returns the segment as Consul shows it: servers are in all segments, clients in the default
    /// one.
    fn segment(&self) -> &str {
        match (self.tag("segment"), self.kind()) {
            ("", "server") => "<all>",
            ("", _) => "<default>",
            (segment, _) => segment,
        }
    }

    /// Returns the version of Causeway. Other members only have the tag of Consul, with a revision
    /// after the colon.
    fn build(&self) -> &str {
        match self.tag("causeway_version") {
            "" => self.tag("build").split(':').next().unwrap_or_default(),
            version => version,
        }
    }
}

fn standard(members: &[ListedMember]) -> String {
    let mut rows =
        vec![row(["Node", "Address", "Status", "Type", "Build", "Protocol", "DC", "Segment"])];
    for member in members {
        rows.push(row([
            &member.name,
            &member.address(),
            status_name(member.status),
            member.kind(),
            member.build(),
            member.tag("vsn"),
            member.tag("dc"),
            member.segment(),
        ]));
    }
    columns(&rows)
}

fn detailed(members: &[ListedMember]) -> String {
    let mut rows = vec![row(["Node", "Address", "Status", "Tags"])];
    for member in members {
        let value = |name: &str, value| if name == "segment" { member.segment() } else { value };
        let tags: Vec<String> =
            member.tags.iter().map(|(k, v)| format!("{k}={}", value(k, v))).collect();
        rows.push(row([
            &member.name,
            &member.address(),
            status_name(member.status),
            &tags.join(","),
        ]));
    }
    columns(&rows)
}

fn as_json(member: &ListedMember) -> Value {
    json!({
        "Node": member.name,
        "Address": member.address(),
        "Status": status_name(member.status),
        "Type": member.kind(),
        "Build": member.build(),
        "DC": member.tag("dc"),
        "Tags": member.tags,
    })
}

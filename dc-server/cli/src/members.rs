//! `members`: lists the members of a gossip pool.

use std::io::Write;

use answers::agent::Member;
use anyhow::anyhow;
use regex::Regex;
use serde_json::{Value, json};
use topology::MemberStatus;

use super::{
    CliCommand, FILTER, FORMAT, Invocation,
    document::Document,
    table::{self, columns, row},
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

fn run(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    let pattern = format!("^(?:{})$", call.args.value("status").unwrap_or(".*"));
    let status = Regex::new(&pattern)
        .map_err(|error| anyhow!("Failed to compile status regexp: {error}"))?;
    let filter = call.filter()?;
    let mut query: Vec<_> = filter.iter().map(|filter| ("filter", filter.as_str())).collect();
    if call.args.is_set("wan") {
        query.push(("wan", "1"))
    } else {
        query.push(("segment", call.args.value("segment").unwrap_or("_all")))
    }
    let mut members: Vec<Member> =
        call.get_json("/v1/agent/members", &query, "Error retrieving members")?;
    // An agent always lists at least itself.
    if filter.is_none() && members.is_empty() {
        let hint = if call.args.is_set("wan") {
            "This agent is not in the WAN pool, only servers are: use -http-addr to send the \
             request to one"
        } else {
            "No member is visible: the token lacks permission 'node:read'"
        };
        writeln!(call.io.err, "{hint}")?;
    }
    members.retain(|member| status.is_match(status_name(member)));
    members.sort_by(|a, b| a.name.cmp(&b.name));
    if members.is_empty() {
        call.exit_code = NO_MEMBERS;
    }
    match (call.wants_json()?, call.args.is_set("detailed")) {
        (true, _) => call.print_json(&members.iter().map(as_json).collect()),
        (false, _) if members.is_empty() => Ok(()),
        (false, true) => call.show(detailed(&members)),
        (false, false) => call.show(standard(&members)),
    }
}

fn status_name(member: &Member) -> &'static str {
    member.status().map_or("none", MemberStatus::as_str)
}

fn address(Member { addr, port, .. }: &Member) -> String {
    if addr.contains(':') { format!("[{addr}]:{port}") } else { format!("{addr}:{port}") }
}

fn kind(member: &Member) -> &'static str {
    match member.tag("role") {
        "consul" => "server",
        "node" => "client",
        _ => "unknown",
    }
}

/// Returns the segment as Consul shows it: servers are in all segments, clients in the default one.
fn segment(member: &Member) -> &str {
    match member.tag("segment") {
        "" if member.is_server() => "<all>",
        "" => "<default>",
        segment => segment,
    }
}

/// Returns the version of Causeway. Other members only have the tag of Consul, with a revision after the colon.
fn build(member: &Member) -> &str {
    match member.tag("causeway_version") {
        "" => member.tag("build").split(':').next().unwrap_or_default(),
        version => version,
    }
}

fn standard(members: &[Member]) -> Document {
    table::format(
        members,
        &[
            ("Node", &|member| member.name.clone()),
            ("Address", &|member| address(member)),
            ("Status", &|member| status_name(member).to_owned()),
            ("Type", &|member| kind(member).to_owned()),
            ("Build", &|member| build(member).to_owned()),
            ("Protocol", &|member| member.tag("vsn").to_owned()),
            ("DC", &|member| member.tag("dc").to_owned()),
            ("Segment", &|member| segment(member).to_owned()),
        ],
    )
}

fn detailed(members: &[Member]) -> Document {
    let mut rows = vec![row(["Node", "Address", "Status", "Tags"])];
    for member in members {
        let value = |name: &str, value| if name == "segment" { segment(member) } else { value };
        let tags: Vec<String> =
            member.tags.iter().map(|(k, v)| format!("{k}={}", value(k, v))).collect();
        rows.push(row([&member.name, &address(member), status_name(member), &tags.join(",")]));
    }
    columns(&rows)
}

fn as_json(member: &Member) -> Value {
    json!({
        "Node": member.name,
        "Address": address(member),
        "Status": status_name(member),
        "Type": kind(member),
        "Build": build(member),
        "DC": member.tag("dc"),
        "Tags": member.tags,
    })
}

//! `rtt`: estimates the round-trip time between two nodes from their network coordinates.

use answers::{
    agent::AgentSelf,
    coordinates::{DatacenterCoordinates, NodeCoordinate},
};
use anyhow::{Context, bail};
use serde_json::json;
use topology::Coordinate;

use super::{ArgumentCount, CliCommand, FORMAT, Invocation, response::ReadResponse, usage_error};
use crate::api_client::ApiClient;

pub(super) const COMMAND: CliCommand = CliCommand {
    name: "rtt",
    about: "Estimate the round-trip time between two nodes",
    usage: "[options] NODE1 [NODE2]",
    arguments: ArgumentCount::OneOrTwo,
    help: "Estimates the round-trip time between two nodes from their network coordinates. The\n\
           default for the second node is that of the agent.\n\n    \
           $ % rtt web-1 web-2\n    $ % rtt -datacenter=dc2 db-1 db-2\n\n\
           Estimate it between servers of two datacenters:\n\n    \
           $ % rtt -wan s1.dc1 s1.dc2\n\n\
           No packets are sent. Coordinates become accurate within minutes after a node starts.",
    flags: flags! {
        "wan" => "Use the coordinates of the WAN pool.",
        FORMAT,
    },
    ..CliCommand::for_datacenter(run)
};

fn run(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    let wan = call.args.is_set("wan");
    if wan {
        call.args.positional.iter().try_for_each(|name| split_wan_name(name).map(drop))?;
    }
    let mut client = call.client()?;
    let (first, second) = match call.args.positional.as_slice() {
        [first] => (first.clone(), own_name(&mut client, wan)?),
        [first, second] => (first.clone(), second.clone()),
        _ => bail!(usage_error("One or two node names must be specified")),
    };
    let (a, b) = if wan {
        let response = client.get("/v1/coordinate/datacenters", &[]);
        let datacenters: Vec<_> = response.read_json("Error getting coordinates")?;
        (wan_coordinate(&datacenters, &first)?, wan_coordinate(&datacenters, &second)?)
    } else {
        (lan_coordinate(&mut client, &first)?, lan_coordinate(&mut client, &second)?)
    };
    let millis = a.distance(&b).as_secs_f64() * 1000.0;
    let pool = if wan { "WAN" } else { "LAN" };
    if call.wants_json()? {
        let rounded = (millis * 1000.0).round() / 1000.0;
        return call.print_json(
            &json!({ "Nodes": [first, second], "Milliseconds": rounded, "Coordinates": pool }),
        );
    }
    call.print(format!(
        "Estimated {first} <-> {second} rtt: {millis:.3} ms (using {pool} coordinates)"
    ))
}

/// Returns the name of the agent's node.
fn own_name(client: &mut ApiClient, wan: bool) -> anyhow::Result<String> {
    let AgentSelf { config, .. } =
        client.get("/v1/agent/self", &[]).read_json("Error retrieving the agent's name")?;
    Ok(if wan { format!("{}.{}", config.node_name, config.datacenter) } else { config.node_name })
}

fn lan_coordinate(client: &mut ApiClient, node: &str) -> anyhow::Result<Coordinate> {
    let coordinates: Vec<NodeCoordinate> = client
        .get(&format!("/v1/coordinate/node/{node}"), &[])
        .read_list("Error getting coordinates")?;
    coordinates.first().map(|entry| entry.coord).with_context(|| no_coordinate(node))
}

/// Returns the coordinate of a server by its name in the WAN pool.
fn wan_coordinate(datacenters: &[DatacenterCoordinates], name: &str) -> anyhow::Result<Coordinate> {
    let (node, dc) = split_wan_name(name)?;
    let datacenter = datacenters.iter().find(|datacenter| datacenter.datacenter == dc);
    let mut servers = datacenter.into_iter().flat_map(|datacenter| &datacenter.coordinates);
    let found = servers.find(|entry| entry.node == name || entry.node == node);
    found.map(|entry| entry.coord).with_context(|| no_coordinate(name))
}

/// Splits the name of a server in the WAN pool into node and datacenter.
fn split_wan_name(name: &str) -> anyhow::Result<(&str, &str)> {
    let form = "Node names must be specified as <node name>.<datacenter> with -wan";
    name.rsplit_once('.').context(usage_error(form))
}

fn no_coordinate(node: &str) -> String {
    format!("Could not find a coordinate for node {node:?}")
}

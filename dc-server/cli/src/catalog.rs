//! `catalog datacenters|nodes|services`.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::Write,
};

use answers::catalog::{Node, NodeWithServices};
use serde_json::json;

use super::{
    CliCommand, FILTER, FORMAT, Invocation,
    flags::ParsedArgs,
    table::{columns, row},
};

/// Characters of a node ID that are shown without `-detailed`.
const ID_LEN_SHORT: usize = 8;

pub(super) const DATACENTERS: CliCommand = CliCommand {
    name: "catalog datacenters",
    about: "List all known datacenters",
    help: "Lists all known datacenters, beginning with the local one.\n\n    \
           $ % catalog datacenters",
    flags: flags![FORMAT],
    ..CliCommand::for_datacenter(datacenters)
};

pub(super) const NODES: CliCommand = CliCommand {
    name: "catalog nodes",
    about: "List the nodes of a datacenter",
    help: "Lists all nodes of a datacenter, or only those that run a service.\n\n    \
           $ % catalog nodes\n    $ % catalog nodes -service=web -datacenter=dc2",
    flags: flags! {
        FORMAT,
        "detailed" => "Show full IDs, all addresses and metadata.",
        "near=node" => "Sort by round-trip time to this node.",
        "node-meta=key=value" => "Show only nodes with this metadata. Can be repeated.",
        "service=name" => "Show only nodes that run this service.",
        FILTER,
    },
    ..CliCommand::for_datacenter(nodes)
};

pub(super) const SERVICES: CliCommand = CliCommand {
    name: "catalog services",
    about: "List the services of a datacenter",
    help: "Lists all services of a datacenter, or only those of a node.\n\n    \
           $ % catalog services -tags\n    $ % catalog services -node=web-1",
    flags: flags! {
        FORMAT,
        "node=node" => "Show only services on this node.",
        "node-meta=key=value" => "Show only services on nodes with this metadata.",
        "tags" => "Show tags.",
        FILTER,
    },
    ..CliCommand::for_datacenter(services)
};

fn datacenters(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    let list: Vec<String> =
        call.get_json("/v1/catalog/datacenters", &[], "Error listing datacenters")?;
    if call.wants_json()? { call.print_json(&json!(list)) } else { call.print(list.join("\n")) }
}

fn nodes(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    let args = call.args;
    let path = match args.value("service") {
        Some(service) => format!("/v1/catalog/service/{service}"),
        None => "/v1/catalog/nodes".to_owned(),
    };
    let filter = call.filter()?;
    let mut query = query(args, filter.as_deref());
    query.extend(args.value("near").map(|node| ("near", node)));
    let failed = "Error listing nodes";
    if call.wants_json()? {
        return call.print_json(&call.get_json(&path, &query, failed)?);
    }
    let mut list: Vec<Node> = call.get_json(&path, &query, failed)?;
    // A node with several instances of a service is returned several times.
    let mut seen = BTreeSet::new();
    list.retain(|it| seen.insert(it.name.clone()));
    if args.value("near").is_none() {
        list.sort_by(|a, b| a.name.cmp(&b.name));
    }
    if list.is_empty() {
        return print_no_match(call, "nodes");
    }
    let detailed = args.is_set("detailed");
    let mut rows = vec![if detailed {
        row(["Node", "ID", "Address", "DC", "TaggedAddresses", "Meta"])
    } else {
        row(["Node", "ID", "Address", "DC"])
    }];
    for node in &list {
        let short = &node.id[..node.id.floor_char_boundary(ID_LEN_SHORT)];
        let id = if detailed { &node.id } else { short };
        let mut cells = row([&node.name, id, &node.address, &node.datacenter]);
        if detailed {
            cells.extend([format_pairs(&node.tagged_addresses), format_pairs(&node.meta)]);
        }
        rows.push(cells);
    }
    call.show(columns(&rows))
}

fn services(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    let args = call.args;
    let filter = call.filter()?;
    let query = query(args, filter.as_deref());
    let failed = "Error listing services";
    let list: BTreeMap<String, Vec<String>> = match args.value("node") {
        None => call.get_json("/v1/catalog/services", &query, failed)?,
        Some(node) => {
            let path = format!("/v1/catalog/node/{node}");
            let node: Option<NodeWithServices> = call.get_json(&path, &query, failed)?;
            services_on_node(&node.unwrap_or_default())
        }
    };
    if call.wants_json()? {
        return call.print_json(&json!(list));
    }
    let rows: Vec<Vec<String>> = list
        .into_iter()
        .map(|(name, mut tags)| {
            tags.sort();
            if args.is_set("tags") { vec![name, tags.join(",")] } else { vec![name] }
        })
        .collect();
    if rows.is_empty() {
        return print_no_match(call, "services");
    }
    call.show(columns(&rows))
}

fn print_no_match(call: &mut Invocation<'_>, kind: &str) -> anyhow::Result<()> {
    Ok(writeln!(call.io.err, "No {kind} match the given query - try expanding your search.")?)
}

fn query<'a>(args: &'a ParsedArgs, filter: Option<&'a str>) -> Vec<(&'static str, &'a str)> {
    let filter = filter.map(|filter| ("filter", filter));
    filter.into_iter().chain(args.values("node-meta").map(|pair| ("node-meta", pair))).collect()
}

/// Collects names and tags of the services on a node.
fn services_on_node(node: &NodeWithServices) -> BTreeMap<String, Vec<String>> {
    let mut list: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for service in node.services.values() {
        let tags = list.entry(service.name.clone()).or_default();
        for tag in &service.tags {
            if !tags.iter().any(|existing| **existing == **tag) {
                tags.push(tag.to_string());
            }
        }
    }
    list
}

fn format_pairs(pairs: &BTreeMap<String, String>) -> String {
    let pairs = pairs.iter().map(|(name, value)| format!("{name}={value}"));
    pairs.collect::<Vec<_>>().join(", ")
}

//! `operator usage`: counts services and their instances.

use std::collections::BTreeMap;

use answers::operator::{DatacenterUsage, Usage};

use crate::{CliCommand, Invocation, table::columns};

pub(crate) const INSTANCES: CliCommand = CliCommand {
    name: "operator usage instances",
    about: "Count the service instances of a datacenter",
    help: "Counts the services and service instances of a datacenter. Billable instances are\n\
           those of ordinary services. Instances of a service mesh are counted by their type.",
    flags: flags! {
        "all-datacenters" => "Count the instances of all datacenters.",
        "billable" => "Show only billable instances.",
        "connect" => "Show only instances of a service mesh.",
    },
    ..CliCommand::for_datacenter(instances)
};

fn instances(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    let [all, billable, connect] =
        ["all-datacenters", "billable", "connect"].map(|flag| call.args.is_set(flag));
    if billable && connect {
        anyhow::bail!("Cannot specify both -billable and -connect flags");
    }
    let query: &[(&str, &str)] = if all { &[("global", "")] } else { &[] };
    let Usage { usage, .. } =
        call.get_json("/v1/operator/usage", query, "Error fetching usage information")?;
    if !connect {
        let total: usize = usage.values().map(|dc| dc.billable_service_instances).sum();
        call.print(format!("Billable Service Instances Total: {total}"))?;
        for (name, dc) in &usage {
            let count = dc.billable_service_instances;
            call.print(format!("{name} Billable Service Instances: {count}"))?;
        }
        call.print(format!("\nBillable Services\n{}\n", billable_table(&usage, all)))?;
    }
    if !billable {
        call.print(format!("Connect Services\n{}", connect_table(&usage, all)))?;
    }
    Ok(())
}

fn billable_table(usage: &BTreeMap<String, DatacenterUsage>, all: bool) -> String {
    let mut services = 0;
    let mut instances = 0;
    let mut rows = vec![cells("Datacenter", "Services", "Service instances")];
    for (name, dc) in usage {
        services += dc.services;
        instances += dc.billable_service_instances;
        rows.push(cells(name, dc.services, dc.billable_service_instances));
    }
    table(rows, cells("Total", services, instances), all)
}

fn connect_table(usage: &BTreeMap<String, DatacenterUsage>, all: bool) -> String {
    let mut instances = 0;
    let mut rows = vec![cells("Datacenter", "Type", "Service instances")];
    for (name, dc) in usage {
        for (kind, count) in &dc.connect_service_instances {
            instances += count;
            rows.push(cells(name, kind, count));
        }
    }
    table(rows, cells("Total", "", instances), all)
}

fn cells(dc: impl ToString, what: impl ToString, count: impl ToString) -> [String; 3] {
    [dc.to_string(), what.to_string(), count.to_string()]
}

/// Aligns the columns with the distance that Consul uses. The datacenters and the total are only
/// shown if there may be several.
fn table(mut rows: Vec<[String; 3]>, total: [String; 3], all: bool) -> String {
    if all {
        rows.extend([Default::default(), total]);
    }
    let row = |[dc, what, count]: [String; 3]| {
        let dc = format!("{dc}    ");
        let what = format!("{what}    ");
        if all { vec![dc, what, count] } else { vec![what, count] }
    };
    columns(&rows.into_iter().map(row).collect::<Vec<_>>()).to_string()
}

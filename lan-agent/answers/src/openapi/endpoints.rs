//! The endpoints below `/v1/federation/`, with their parameters and the types of their answers.
//!
//! A test with real processes checks that no endpoint is missing, and that real answers match these types.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde_json::{Map, Value, json};

use super::{
    OpenApiFile, Parameter,
    ParameterKind::{Integer, Switch, Text},
    text_response,
};
use crate::{
    diagnosis::Diagnosis,
    drain::{DrainAnswer, DrainStatus},
    error_rates::ErrorRates,
    forecast::FailoverReport,
    mesh::{CaStatus, Rotation, ServiceUsage, UsageReport},
    promotion::LeftBehind,
    readiness::ReadinessReport,
    report::StatusReport,
    status::FederationStatus,
    timeline::Timeline,
};

const INDEX: Parameter = ("index", Text, "Wait until X-Consul-Index differs from this value");
const WAIT: Parameter = ("wait", Text, "Longest wait with index, such as 1m");
const DC: Parameter = ("dc", Text, "A datacenter");
const SERVICE: Parameter = ("service", Text, "Only this service");
const REASON: Parameter = ("reason", Text, "A text for other operators");
const UNDO: Parameter = ("undo", Switch, "Take it back");
const OVER: Parameter = ("over", Text, "Time in which all lookups move, such as 10m");
const NOW: Parameter = ("now", Switch, "Move all lookups at once");
const FORCE: Parameter =
    ("force", Switch, "Even if the affected datacenter is reachable or unknown");

/// A mesh gateway, as in /v1/health/service.
#[derive(JsonSchema)]
#[schemars(rename_all = "PascalCase")]
#[expect(dead_code, reason = "servers write Consul's format from the records of the catalog")]
struct Gateway {
    node: Map<String, Value>,
    service: Map<String, Value>,
    checks: Vec<Map<String, Value>>,
}

pub(super) fn add_all(file: &mut OpenApiFile) {
    add_datacenter_endpoints(file);
    add_failover_endpoints(file);
    add_drain_endpoints(file);
    add_mesh_endpoints(file);
}

fn add_datacenter_endpoints(file: &mut OpenApiFile) {
    file.add::<FederationStatus>(
        "GET status",
        "getStatus",
        "Health of all datacenters",
        &[INDEX, WAIT, DC],
    );
    file.add::<StatusReport>("GET report", "getReport", "The facts for `causeway status`", &[DC]);
    file.add::<Timeline>(
        "GET timeline",
        "getTimeline",
        "Events about all datacenters, or about `dc`",
        &[INDEX, DC, WAIT, ("latest", Integer, "Only this many events of each server")],
    );
    file.add::<Diagnosis>(
        "GET diagnose",
        "diagnosePaths",
        "Test the network paths from one server to all others, or to some addresses",
        &[("address", Text, "Hosts with optional ports, separated by commas"), DC],
    );
    file.add::<Vec<LeftBehind>>(
        "GET promote/{datacenter}",
        "checkPromotion",
        "What does not move there with a promotion",
        &[],
    );
    file.add::<bool>("PUT promote/{datacenter}", "promote", "Make it the primary", &[FORCE]);
    file.add::<bool>(
        "PUT remove/{datacenter}",
        "remove",
        "Remove or readmit a datacenter",
        &[FORCE, UNDO],
    );
}

fn add_failover_endpoints(file: &mut OpenApiFile) {
    file.add::<FailoverReport>(
        "GET failover",
        "getForecast",
        "Forecast of where lookups would go without some datacenters",
        &[
            ("lose", Text, "Datacenters to assume lost, separated by commas"),
            SERVICE,
            ("overload", Text, "Multiple of the present load that counts as overload"),
        ],
    );
    file.add::<ErrorRates>(
        "GET failover/errors",
        "getErrorRates",
        "The requests and errors that proxies have reported, in all datacenters",
        &[SERVICE],
    );
    file.add::<bool>(
        "PUT failover/return",
        "returnServices",
        "Permit the return of all services, for the callers in `dc`",
        &[DC],
    );
    file.add::<bool>(
        "PUT failover/return/{service}",
        "returnService",
        "Permit the return of one service, for the callers in `dc`",
        &[DC],
    );
    let serves = file.add::<String>(
        "GET serves/{service}",
        "serves",
        "200 if this datacenter serves the service itself, otherwise 503",
        &[
            ("tag", Text, "Only instances with this tag"),
            ("filter", Text, "Only instances that match this filter"),
            ("threshold", Integer, "The percentage of the lookups that local instances must get"),
            ("stale", Switch, "Any server may answer"),
        ],
    );
    serves["responses"]["200"] = text_response("The answer");
    serves["responses"]["503"] = text_response("No local instance answers");
}

fn add_drain_endpoints(file: &mut OpenApiFile) {
    file.add::<Vec<ReadinessReport>>(
        "GET readiness",
        "getReadiness",
        "Whether each datacenter, or `dc`, can be lost",
        &[INDEX, DC, WAIT, ("findings", Integer, "Only this many findings for each datacenter")],
    );
    file.add::<DrainAnswer>(
        "PUT accept/{datacenter}",
        "acceptFinding",
        "Accept a finding of its readiness",
        &[("finding", Text, "RULE:SUBJECT"), REASON, UNDO],
    );
    file.add::<Vec<DrainStatus>>(
        "GET drain",
        "listDrains",
        "The last drain of each datacenter, with the lookups that it still answers (`Remaining`)",
        &[],
    );
    file.add::<DrainAnswer>(
        "PUT drain/{datacenter}",
        "drain",
        "Start or change a drain. If a rule refuses it, the status is 200 and `Drain` is `null`",
        &[
            OVER,
            ("expires", Text, "Time after which the lookups return, such as 3h"),
            ("services", Text, "Only these services, separated by commas"),
            REASON,
            ("override", Text, "RULE or RULE:SERVICE to ignore, separated by commas"),
            NOW,
            ("dry-run", Switch, "Change nothing"),
            ("practice", Switch, "Practise the loss"),
            ("check", Text, "Checks that end a practice, separated by commas"),
            ("pause", Switch, "Stop at the present share"),
            ("resume", Switch, "Continue a paused drain"),
            ("extend", Text, "Postpone the expiry by this time"),
        ],
    );
    file.add::<DrainAnswer>(
        "PUT return/{datacenter}",
        "returnDatacenter",
        "Let the lookups of a drained datacenter return",
        &[OVER, NOW],
    );
}

fn add_mesh_endpoints(file: &mut OpenApiFile) {
    file.add::<CaStatus>(
        "GET mesh/ca",
        "getMeshCa",
        "Roots and intermediate of a datacenter, with their expiry",
        &[DC],
    );
    file.add::<Rotation>("PUT mesh/rotate-ca", "rotateMeshCa", "Replace the generated root", &[]);
    file.add::<BTreeMap<String, Vec<String>>>(
        "GET mesh/services",
        "listMeshServices",
        "Names of the services that have proxies or native instances",
        &[INDEX, WAIT, DC],
    );
    file.add::<Vec<Gateway>>(
        "GET mesh/gateways",
        "listMeshGateways",
        "Mesh gateways with their checks, whatever their names are",
        &[INDEX, WAIT, DC],
    );
    file.add::<Vec<ServiceUsage>>(
        "GET mesh/usage",
        "getMeshUsage",
        "Open connections and rates of each service",
        &[DC],
    );
    let body = file.content::<UsageReport>();
    let report =
        file.add::<bool>("PUT mesh/usage", "reportMeshUsage", "Report the traffic of a proxy", &[]);
    report["requestBody"] = json!({ "required": true, "content": body });
}

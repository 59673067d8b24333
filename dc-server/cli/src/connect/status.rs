//! `connect ca status`: the roots, and the intermediate certificate of every datacenter.

use api::acl_record::Timestamp;
use host::log::escape::escape;
use hyper::StatusCode;
use serde_json::{Value, json};

use crate::{
    CliCommand, FORMAT, Invocation,
    api_client::ApiClient,
    import::now_ms,
    response::{ReadResponse, list, text},
    table,
};

pub(crate) const COMMAND: CliCommand = CliCommand {
    name: "connect ca status",
    about: "Show the roots and the intermediate certificates",
    help: "Shows the root certificates, and the intermediate certificate with which each datacenter\n\
           signs. The exit code is 2 if a datacenter does not answer, or if its certificate is\n\
           missing, has expired or was not renewed in time.\n\n    \
           $ % connect ca status",
    flags: flags![FORMAT],
    ..CliCommand::for_agent(run)
};

const STATUS: &str = "/v1/federation/mesh/ca";

/// Exit code if a datacenter has a problem.
const NEEDS_ATTENTION: u8 = 2;

const EMPTY_CELL: &str = "-";

fn run(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    let is_json = call.wants_json()?;
    let mut client = call.client()?;
    let own: Value = client.get(STATUS, &[]).read_json("Error retrieving the status")?;
    let mut names: Vec<String> =
        client.get("/v1/catalog/datacenters", &[]).read_json("Error listing datacenters")?;
    names.sort();
    // A second answer of the own datacenter could already have another root.
    let status = |name: &String| {
        if own["Datacenter"] == **name { own.clone() } else { read(&mut client, name) }
    };
    let datacenters: Vec<Value> = names.iter().map(status).collect();
    let now = Timestamp(now_ms());
    if datacenters.iter().any(|dc| problem(dc, now).is_some()) {
        call.exit_code = NEEDS_ATTENTION;
    }
    if is_json {
        return call.print_json(&datacenters.into());
    }
    let origin = if own["IsExternal"] == true { "external" } else { "built-in" };
    let domain = escape(text(&own, "TrustDomain"));
    call.print(format!("Trust domain: {domain}\nAuthority: {origin}\n\n{}\n", roots(&own)))?;
    call.print(intermediates(&datacenters, text(&own, "ActiveRootID"), now))
}

/// Returns the status of a datacenter, or its name with an `Error`.
fn read(client: &mut ApiClient, dc: &str) -> Value {
    match client.get(STATUS, &[("dc", dc)]) {
        Ok(response) if response.status == StatusCode::NOT_FOUND => json!({ "Datacenter": dc }),
        response => response
            .read_json("unknown")
            .unwrap_or_else(|error| json!({ "Datacenter": dc, "Error": error.to_string() })),
    }
}

fn problem(dc: &Value, now: Timestamp) -> Option<&str> {
    let intermediate = &dc["Intermediate"];
    let has_passed =
        |field| Timestamp::parse(text(intermediate, field)).is_some_and(|time| time.0 < now.0);
    match dc["Error"].as_str() {
        Some(error) => Some(error),
        None if intermediate.is_null() => Some("no certificate"),
        None if has_passed("NotAfter") => Some("expired"),
        None if has_passed("RenewAt") => Some("renewal overdue"),
        None => None,
    }
}

fn roots(status: &Value) -> String {
    table::format(
        list(status, "Roots"),
        &[
            ("Root", &|root| short_id(text(root, "ID"))),
            ("Name", &|root| text(root, "Name").to_owned()),
            ("Active", &|root| (root["Active"] == true).to_string()),
            ("Expires", &|root| time(root, "NotAfter")),
            ("Trusted Until", &|root| time(root, "TrustedUntil")),
        ],
    )
}

fn intermediates(datacenters: &[Value], active_root: &str, now: Timestamp) -> String {
    let state = |dc: &&Value| match problem(dc, now) {
        Some(problem) => problem.to_owned(),
        None if dc["Intermediate"]["RootID"] != active_root => "signed by another root".to_owned(),
        None => "valid".to_owned(),
    };
    table::format(
        datacenters,
        &[
            ("Datacenter", &|dc| text(dc, "Datacenter").to_owned()),
            ("Signed By", &|dc| short_id(text(&dc["Intermediate"], "RootID"))),
            ("Renewal", &|dc| time(&dc["Intermediate"], "RenewAt")),
            ("Expires", &|dc| time(&dc["Intermediate"], "NotAfter")),
            ("State", &state),
        ],
    )
}

/// Returns the first four bytes of a fingerprint such as `c7:bd:55:4b:64:...`.
fn short_id(id: &str) -> String {
    if id.is_empty() { EMPTY_CELL.to_owned() } else { id.chars().take(11).collect() }
}

fn time(record: &Value, field: &str) -> String {
    record[field].as_str().unwrap_or(EMPTY_CELL).to_owned()
}

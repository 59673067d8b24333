//! `connect ca status`: the roots, and the intermediate certificate of every datacenter.

use answers::mesh::{CaStatus, Intermediate, Root};
use api::acl_record::Timestamp;
use host::log::escape::escape;
use hyper::StatusCode;
use serde_json::{Value, json};

use crate::{
    CliCommand, FORMAT, Invocation,
    api_client::ApiClient,
    document::Document,
    import::now_ms,
    response::{ReadResponse, plain},
    table::{self, EMPTY_CELL, known},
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

/// What one datacenter has answered.
struct DatacenterCa {
    name: String,
    /// `Ok(None)` if the datacenter has no authority yet.
    intermediate: Result<Option<Intermediate>, String>,
    /// For `-format=json`: the answer as it was sent, or the name with an `Error`.
    json: Value,
}

fn run(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    let is_json = call.wants_json()?;
    let mut client = call.client()?;
    let (own, own_json): (CaStatus, _) =
        client.get(STATUS, &[]).read_with_json("Error retrieving the status")?;
    let mut names: Vec<String> =
        client.get("/v1/catalog/datacenters", &[]).read_json("Error listing datacenters")?;
    names.sort();
    let status = |name: String| {
        // A second answer of the local datacenter could already have another root.
        if own.datacenter == name {
            return DatacenterCa {
                name,
                intermediate: Ok(own.intermediate.clone()),
                json: own_json.clone(),
            };
        }
        read(&mut client, name)
    };
    let datacenters: Vec<DatacenterCa> = names.into_iter().map(status).collect();
    let now = Timestamp(now_ms());
    if datacenters.iter().any(|dc| dc.problem(now).is_some()) {
        call.exit_code = NEEDS_ATTENTION;
    }
    if is_json {
        return call.print_json(&datacenters.iter().map(|dc| dc.to_json(now)).collect());
    }
    let origin = if own.is_external { "external" } else { "built-in" };
    let domain = escape(&own.trust_domain);
    call.print(format!("Trust domain: {domain}\nAuthority: {origin}\n"))?;
    call.show(roots(&own.roots) + "\n")?;
    call.show(intermediates(&datacenters, &own.active_root_id, now))
}

fn read(client: &mut ApiClient, name: String) -> DatacenterCa {
    let response = client.get(STATUS, &[("dc", &name)]);
    if response.as_ref().is_ok_and(|response| response.status == StatusCode::NOT_FOUND) {
        return DatacenterCa { json: json!({ "Datacenter": name }), name, intermediate: Ok(None) };
    }
    match response.read_with_json::<CaStatus>("unknown") {
        Ok((status, json)) => DatacenterCa { name, intermediate: Ok(status.intermediate), json },
        Err(error) => {
            let json = json!({ "Datacenter": name, "Error": error.to_string() });
            DatacenterCa { name, intermediate: Err(error.to_string()), json }
        }
    }
}

impl DatacenterCa {
    fn certificate(&self) -> Option<&Intermediate> {
        self.intermediate.as_ref().ok()?.as_ref()
    }

    fn to_json(&self, now: Timestamp) -> Value {
        let mut json = self.json.clone();
        if let Some(problem) = self.problem(now) {
            json["Problem"] = problem.into();
        }
        json
    }

    fn problem(&self, now: Timestamp) -> Option<&str> {
        match &self.intermediate {
            Err(error) => Some(error),
            Ok(None) => Some("no certificate"),
            Ok(Some(intermediate)) if intermediate.not_after < now => Some("expired"),
            Ok(Some(intermediate)) if intermediate.renew_at < now => Some("renewal overdue"),
            Ok(Some(_)) => None,
        }
    }
}

fn roots(roots: &[Root]) -> Document {
    table::format(
        roots,
        &[
            ("Root", &|root| short_id(&root.id)),
            ("Name", &|root| root.name.clone()),
            ("Active", &|root| root.active.to_string()),
            ("Expires", &|root| time(root.not_after)),
            ("Trusted Until", &|root| known(root.trusted_until, time)),
        ],
    )
}

fn intermediates(datacenters: &[DatacenterCa], active_root: &str, now: Timestamp) -> Document {
    let state = |dc: &&DatacenterCa| {
        let has_active_root = dc.certificate().is_some_and(|it| *it.root_id == *active_root);
        let state = if has_active_root { "valid" } else { "signed by another root" };
        dc.problem(now).unwrap_or(state).to_owned()
    };
    table::format(
        datacenters,
        &[
            ("Datacenter", &|dc| dc.name.clone()),
            ("Signed By", &|dc| known(dc.certificate(), |it| short_id(&it.root_id))),
            ("Renewal", &|dc| known(dc.certificate(), |it| time(it.renew_at))),
            ("Expires", &|dc| known(dc.certificate(), |it| time(it.not_after))),
            ("State", &state),
        ],
    )
}

/// Returns the first four bytes of a fingerprint such as `c7:bd:55:4b:64:...`.
fn short_id(id: &str) -> String {
    if id.is_empty() { EMPTY_CELL.to_owned() } else { id.chars().take(11).collect() }
}

/// Formats a time as the API does.
fn time(time: Timestamp) -> String {
    plain(&json!(time))
}

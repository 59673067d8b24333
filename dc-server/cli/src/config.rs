//! `config write|read|list|delete`: manage configuration entries.

use std::{collections::BTreeSet, fs, io::Write};

use anyhow::{anyhow, bail, ensure};
use api::config_entry::ConfigEntryDefinition;
use client::{go_error_text, response::ApiResponse};
use primitives::text;
use serde_json::Value;
use topology::Datacenter;

use super::{
    CliCommand, FILTER, Invocation, JSON_INDENT,
    api_client::ApiClient,
    config_text::SourceText,
    flags::{ArgumentCount, Flag},
    kv::{MODIFY_INDEX, strict_cas},
    response::{ReadResponse, text_field},
    usage_error,
};

const KIND: Flag = Flag::new(
    "kind=kind",
    "Kind of the entry, such as service-resolver, service-defaults or service-intentions.",
);
const NAME: Flag = Flag::new("name=name", "Name of the entry.");
const CAS: Flag = Flag::new("cas", "Only if the entry has not changed since -modify-index.");

pub(super) const WRITE: CliCommand = CliCommand {
    name: "config write",
    about: "Create or update a configuration entry",
    usage: "[options] FILE",
    arguments: ArgumentCount::One,
    help: "Writes an entry from an HCL or JSON file, or from standard input for \"-\". The entry\n\
           is written in the primary datacenter and replicated to all others.\n\n    \
           $ % config write web-resolver.hcl\n\n\
           Example: fail over to dc2 if fewer than two instances are healthy:\n\n    \
           Kind = \"service-resolver\"\n    Name = \"web\"\n    \
           Failover = {\n      \"*\" = { Datacenters = [\"dc2\"], MinHealthy = 2 }\n    }\n\n\
           Write the entry only if it has not changed since it was read:\n\n    \
           $ % config write -cas -modify-index=844 web-resolver.hcl",
    flags: flags![CAS, MODIFY_INDEX],
    ..CliCommand::for_datacenter(write)
};

fn write(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    let path = call.required_argument("FILE")?;
    let cas = strict_cas(call.args)?;
    let entry = read_entry(call, path)?;
    let kind = text_field(&entry, "kind");
    let name = text_field(&entry, "name");
    let query = cas.as_deref().map(|index| ("cas", index));
    let mut client = call.client()?;
    let is_written = client
        .put("/v1/config", query.as_slice(), entry.to_string())
        .read_success(format!("Error writing config entry {kind}/{name}"))?;
    ensure!(
        is_written,
        "Error! Config entry {kind}/{name} was not written: it has changed since -modify-index"
    );
    for field in api::config_entry::effects::of_entry(&entry) {
        writeln!(call.io.err, "Warning: {field} is stored, but has no effect in Causeway")?;
    }
    warn_of_unknown_datacenters(call, &mut client, &entry)?;
    // The entry `mesh` needs no name.
    let name = if name.is_empty() { &kind } else { &name };
    call.print(format!("Config entry written: {kind}/{name}"))
}

/// A resolver may name a datacenter that joins later, but more often such a name is a typing error.
fn warn_of_unknown_datacenters(
    call: &mut Invocation<'_>,
    client: &mut ApiClient,
    entry: &Value,
) -> anyhow::Result<()> {
    let definition = ConfigEntryDefinition::from_json(entry).ok();
    let resolver = definition.iter().filter_map(ConfigEntryDefinition::resolver);
    let mut named =
        BTreeSet::from_iter(resolver.flat_map(|it| it.datacenters()).map(Datacenter::as_str));
    if named.is_empty() {
        return Ok(());
    }
    // The entry is stored, so the command has succeeded in any case.
    let known =
        client.get("/v1/catalog/datacenters", &[]).and_then(ApiResponse::json::<Vec<String>>);
    let Ok(known) = known else { return Ok(()) };

    named.retain(|name| !known.iter().any(|dc| dc == name));
    for name in named {
        let known = known.join(", ");
        writeln!(
            call.io.err,
            "Warning: there is no datacenter {name}, so no lookup can go there. The federation has {known}"
        )?;
    }
    Ok(())
}

pub(super) const READ: CliCommand = CliCommand {
    name: "config read",
    about: "Show a configuration entry",
    usage: "-kind KIND -name NAME [options]",
    help: "Shows an entry as JSON. `config write` accepts the output.\n\n    \
           $ % config read -kind service-resolver -name web",
    flags: flags![KIND, NAME],
    ..CliCommand::for_datacenter(read)
};

fn read(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    let kind = call.required_flag("kind")?;
    let name = call.required_flag("name")?;
    let failed = format!("Error reading config entry {kind}/{name}");
    let entry: Value = call.get_json(&format!("/v1/config/{kind}/{name}"), &[], failed)?;
    call.print_indented(&entry, JSON_INDENT)
}

pub(super) const LIST: CliCommand = CliCommand {
    name: "config list",
    about: "List the configuration entries of a kind",
    usage: "-kind KIND [options]",
    help: "Lists the names of all entries of a kind.\n\n    \
           $ % config list -kind service-resolver",
    flags: flags![KIND, FILTER],
    ..CliCommand::for_datacenter(list)
};

fn list(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    let kind = call.required_flag("kind")?;
    let filter = call.filter()?;
    let query = filter.as_deref().map(|filter| ("filter", filter));
    let failed = format!("Error listing config entries of {kind}");
    let entries: Vec<Value> =
        call.get_json(&format!("/v1/config/{kind}"), query.as_slice(), failed)?;
    for entry in entries {
        call.print(text_field(&entry, "name"))?;
    }
    Ok(())
}

pub(super) const DELETE: CliCommand = CliCommand {
    name: "config delete",
    about: "Delete a configuration entry",
    usage: "-kind KIND -name NAME [options]",
    help: "Deletes an entry in all datacenters. Succeeds if the entry does not exist.\n\n    \
           $ % config delete -kind service-resolver -name web\n\n\
           Delete the entry that a file describes:\n\n    \
           $ % config delete -filename web-resolver.hcl",
    flags: flags! {
        CAS,
        "filename=path" => "HCL or JSON file that contains the entry.",
        KIND,
        MODIFY_INDEX,
        NAME,
    },
    ..CliCommand::for_datacenter(delete)
};

fn delete(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    let (kind, name) = kind_and_name(call)?;
    let cas = strict_cas(call.args)?;
    let query = cas.as_deref().map(|index| ("cas", index));
    let is_deleted = call
        .client()?
        .delete(&format!("/v1/config/{kind}/{name}"), query.as_slice())
        .read_success(format!("Error deleting config entry {kind}/{name}"))?;
    ensure!(
        is_deleted || cas.is_none(),
        "Error! Config entry {kind}/{name} was not deleted: it has changed since -modify-index"
    );
    call.print(format!("Config entry deleted: {kind}/{name}"))
}

/// Returns kind and name from the flags or from a file.
fn kind_and_name(call: &mut Invocation<'_>) -> anyhow::Result<(String, String)> {
    let Some(path) = call.args.value("filename") else {
        return Ok((call.required_flag("kind")?.into(), call.required_flag("name")?.into()));
    };
    if ["kind", "name"].iter().any(|flag| call.args.value(flag).is_some()) {
        bail!(usage_error("-filename cannot be combined with -kind or -name."));
    }
    let entry = read_entry(call, path)?;
    let kind = text_field(&entry, "kind");
    let name = text_field(&entry, "name");
    if kind.is_empty() || name.is_empty() {
        bail!("{path}: kind or name is missing");
    }
    Ok((kind.to_owned(), name.to_owned()))
}

/// Reads an entry in HCL or JSON from a file, or from standard input for `-`.
fn read_entry(call: &mut Invocation<'_>, path: &str) -> anyhow::Result<Value> {
    let failed = |error| anyhow!("Failed to load {path}: {}", go_error_text(&error));
    let (name, data) = match path {
        "-" => ("stdin", call.read_data(path)?),
        path => (path, fs::read(path).map_err(failed)?),
    };
    let body = text::decode_lossy(data);
    let is_resource = body.lines().any(|line| line.starts_with("apiVersion:"));
    ensure!(!is_resource, "{name}: {}", api::config_entry::NO_KUBERNETES);
    Ok(SourceText::new(name, body).parse_record()?)
}

//! `services register` and `services deregister`

use std::{io::Write, path::PathBuf};

use anyhow::{anyhow, bail, ensure};
use api::definition;
use client::response::ApiResponse;
use serde_json::{Map, Value, json};

use super::{
    ArgumentCount, CliCommand, Invocation, config_text,
    response::{ReadResponse, text_field},
    usage_error,
};

pub(super) const REGISTER: CliCommand = CliCommand {
    name: "services register",
    about: "Register services with the local agent",
    usage: "[options] [FILE...]",
    arguments: ArgumentCount::Any,
    help: "Registers services with the agent, described by flags or by definition files.\n\
           Includes the checks in the files.\n\n    \
           $ % services register web.json\n    \
           $ % services register -name=web -port=8080 -tag=v1",
    flags: flags! {
        "name=name" => "Name of the service.",
        "id=id" => "ID of the service. The default is its name.",
        "address=address" => "Address of the service. The default is that of the node.",
        "port=port" => "Port of the service.",
        "socket=path" => "Unix socket of the service, instead of address and port.",
        "tag=tag" => "Tag. Can be repeated.",
        "meta=key=value" => "Metadata. Can be repeated.",
        "kind=kind" => "Kind of the service. The default is an ordinary service.",
        "tagged-address=tag=address:port" =>
            "Additional address, such as lan or wan. Can be repeated.",
    },
    ..CliCommand::for_datacenter(register)
};

pub(super) const DEREGISTER: CliCommand = CliCommand {
    name: "services deregister",
    about: "Deregister services from the local agent",
    usage: "[options] [FILE...]",
    arguments: ArgumentCount::Any,
    help: "Deregisters services of the agent by ID or by definition file.\n\n    \
           $ % services deregister web.json\n    $ % services deregister -id=web",
    flags: flags! {
        "id=id" => "ID of the service.",
    },
    ..CliCommand::for_datacenter(deregister)
};

fn register(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    let by_flags = (REGISTER.flags)().iter().any(|flag| call.args.value(flag.name).is_some());
    let services = match (by_flags, call.args.positional.is_empty()) {
        (true, true) => vec![from_flags(call)?],
        (false, false) => from_files(call)?,
        (true, false) => {
            bail!(usage_error("Service registration accepts flags or files, not both."))
        }
        (false, true) => {
            bail!(usage_error("Service registration requires at least one argument or flags."))
        }
    };
    let mut client = call.client()?;
    for service in services {
        let name = text_field(&service, "name");
        let response = client.put("/v1/agent/service/register", &[], service.to_string());
        if let Some(warning) = response.as_ref().ok().and_then(ApiResponse::warning) {
            writeln!(call.io.err, "Warning: service {name:?}: {warning}")?;
        }
        response.read_body(format!("Error registering service {name:?}"))?;
        call.print(format!("Registered service: {name}"))?;
    }
    Ok(())
}

fn deregister(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    let ids = match (call.args.value("id"), call.args.positional.is_empty()) {
        (Some(id), true) => vec![id.to_owned()],
        (None, false) => from_files(call)?.iter().map(id_of).collect(),
        (Some(_), false) => {
            bail!(usage_error("Service deregistration accepts -id or files, not both."))
        }
        (None, true) => {
            bail!(usage_error("Service deregistration requires at least one argument or -id."))
        }
    };
    let mut client = call.client()?;
    for id in ids {
        client
            .put(&format!("/v1/agent/service/deregister/{id}"), &[], "")
            .read_body(format!("Error deregistering service {id:?}"))?;
        call.print(format!("Deregistered service: {id}"))?;
    }
    Ok(())
}

fn id_of(service: &Value) -> String {
    match text_field(service, "id") {
        "" => text_field(service, "name").to_owned(),
        id => id.to_owned(),
    }
}

fn from_flags(call: &Invocation<'_>) -> anyhow::Result<Value> {
    let args = call.args;
    let mut service = Map::new();
    for name in ["name", "id", "address", "kind"] {
        if let Some(value) = args.value(name) {
            service.insert(name.into(), json!(value));
        }
    }
    if let Some(path) = args.value("socket") {
        for flag in ["address", "port"] {
            ensure!(args.value(flag).is_none(), "-socket cannot be combined with -{flag}");
        }
        service.insert("socket_path".into(), json!(path));
    }
    if let Some(port) = args.value("port") {
        let port: u16 = port.parse().map_err(|_| anyhow!("-port: invalid port {port:?}"))?;
        service.insert("port".into(), json!(port));
    }
    service.insert("tags".into(), args.values("tag").collect());
    service.insert("meta".into(), call.metadata()?.into());
    let mut addresses = Map::new();
    for pair in args.values("tagged-address") {
        let invalid = || anyhow!("-tagged-address: {pair:?} is not of the form tag=address:port");
        let (tag, address_port) = pair.split_once('=').ok_or_else(invalid)?;
        let (address, port) = address_port.rsplit_once(':').ok_or_else(invalid)?;
        let port: u16 = port.parse().map_err(|_| invalid())?;
        addresses.insert(tag.into(), json!({ "address": address, "port": port }));
    }
    service.insert("tagged_addresses".into(), Value::Object(addresses));
    Ok(Value::Object(service))
}

/// Reads the service definitions in files without interpreting them.
fn from_files(call: &Invocation<'_>) -> anyhow::Result<Vec<Value>> {
    let paths: Vec<PathBuf> = call.args.positional.iter().map(PathBuf::from).collect();
    let services = read_services(&paths)?;
    ensure!(!services.is_empty(), "The files do not define any service.");
    Ok(services)
}

/// Returns the values of `service` and `services` in configuration files.
fn read_services(paths: &[PathBuf]) -> anyhow::Result<Vec<Value>> {
    let mut services = Vec::new();
    for text in config_text::read(paths, None)? {
        let content = text.parse()?;
        for (name, value) in content.value.as_object().into_iter().flatten() {
            if !["service", "services"].iter().any(|key| name.eq_ignore_ascii_case(key)) {
                continue;
            }
            let locations = content.block_locations(name, value);
            for (service, location) in config_text::blocks(value).iter().zip(locations) {
                // The agent would accept durations without a unit as nanoseconds.
                definition::service_in_file(service)
                    .map_err(|error| anyhow!("{location}: {}", error.message()))?;
                services.push(service.clone());
            }
        }
    }
    Ok(services)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_in_definitions_need_a_unit() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a.hcl");
        std::fs::write(&path, "service { name = \"web\" check { ttl = 30 } }").unwrap();
        let error = read_services(&[path]).unwrap_err().to_string();
        assert!(error.contains("a.hcl:1:9: service 1: ttl: 30 has no unit"), "{error}");
    }

    #[test]
    fn services_to_register_are_found_in_any_spelling() {
        let dir = tempfile::tempdir().unwrap();
        for (name, body) in [
            ("a.json", r#"{"Service": {"Name": "a"}, "Other": 1}"#),
            ("b.json", r#"{"services": [{"name": "b"}, {"name": "c"}]}"#),
            ("c.hcl", "service { name = \"d\" } service { name = \"e\" }"),
        ] {
            std::fs::write(dir.path().join(name), body).unwrap();
        }
        assert_eq!(read_services(&[dir.path().to_owned()]).unwrap().len(), 5);
    }
}

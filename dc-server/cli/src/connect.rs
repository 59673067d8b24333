//! `connect ca`: inspect and change the certificate authority of the service mesh.

pub(super) mod status;

use answers::mesh::Rotation;
use anyhow::{Context, bail};
use serde_json::{Map, Value};

use super::{CliCommand, Invocation, response::ReadResponse, usage_error};
use crate::api_client::ApiClient;

const CONFIGURATION: &str = "/v1/connect/ca/configuration";

pub(super) const GET_CONFIG: CliCommand = CliCommand {
    name: "connect ca get-config",
    about: "Show the configuration of the certificate authority",
    help: "Shows the configuration as JSON, without the private key. `connect ca set-config`\n\
           accepts the output.\n\n    $ % connect ca get-config",
    ..CliCommand::for_datacenter(get_config)
};

fn get_config(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    let configuration = read_configuration(&mut call.client()?)?;
    call.print_indented(&configuration, "\t")
}

fn read_configuration(client: &mut ApiClient) -> anyhow::Result<Map<String, Value>> {
    client.get(CONFIGURATION, &[]).read_json("Error querying CA configuration")
}

pub(super) const SET_CONFIG: CliCommand = CliCommand {
    name: "connect ca set-config",
    about: "Change the configuration of the certificate authority",
    help: "Sets the configuration from a JSON file, such as\n\
           {\"Provider\": \"consul\", \"Config\": {\"LeafCertTTL\": \"24h\"}}.\n\n    \
           $ % connect ca set-config -config-file=ca.json\n\n\
           Replace the root by an external authority, and keep all other settings. The present\n\
           root signs the new one, so that connections continue:\n\n    \
           $ % connect ca set-config -root-cert-file=ca.pem -private-key-file=ca-key.pem",
    flags: flags! {
        "config-file=path" => "JSON file with the configuration.",
        "force-without-cross-signing" =>
            "Replace the root without signing the new one. Connections may fail until all proxies have new certificates.",
        "private-key-file=path" => "PEM file with the key of -root-cert-file.",
        "root-cert-file=path" => "PEM file with the certificate of an external authority.",
    },
    ..CliCommand::for_datacenter(set_config)
};

fn set_config(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    let authority = external_authority(call)?;
    let mut client = call.client()?;
    let mut configuration = match call.args.text("config-file") {
        Some(path) => serde_json::from_str(&read_file(call, path)?)
            .with_context(|| format!("Error parsing config file {path}"))?,
        None if authority.is_empty() => bail!(usage_error(
            "The -config-file flag is required, or -root-cert-file and -private-key-file"
        )),
        None => read_configuration(&mut client)?,
    };
    if !authority.is_empty() {
        let settings = configuration.entry("Config").or_insert_with(|| Map::new().into());
        let invalid = "Error parsing config file: Config is not an object";
        settings.as_object_mut().context(invalid)?.extend(authority);
    }
    if call.args.is_set("force-without-cross-signing") {
        configuration.insert("ForceWithoutCrossSigning".to_owned(), true.into());
    }
    client
        .put(CONFIGURATION, &[], Value::Object(configuration).to_string())
        .read_body("Error setting CA configuration")?;
    call.print("Configuration updated!")
}

/// Returns the settings for the files of an external authority; empty without these flags.
fn external_authority(call: &mut Invocation<'_>) -> anyhow::Result<Map<String, Value>> {
    match (call.args.text("root-cert-file"), call.args.text("private-key-file")) {
        (None, None) => Ok(Map::new()),
        (Some(certificate), Some(key)) => Ok(Map::from_iter([
            ("RootCert".to_owned(), read_file(call, certificate)?.into()),
            ("PrivateKey".to_owned(), read_file(call, key)?.into()),
        ])),
        _ => bail!(usage_error("-root-cert-file and -private-key-file must be used together")),
    }
}

fn read_file(call: &mut Invocation<'_>, path: &str) -> anyhow::Result<String> {
    call.read_text(&format!("@{path}"))
}

pub(super) const ROTATE: CliCommand = CliCommand {
    name: "connect ca rotate",
    about: "Replace the root certificate",
    help: "Replaces the root certificate and its key in all datacenters. The present root signs the\n\
           new one, so that connections continue while proxies get new certificates.\n\
           `connect ca status` shows which datacenters use the new root.\n\n    \
           $ % connect ca rotate",
    ..CliCommand::for_agent(rotate)
};

fn rotate(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    let answer: Rotation = call
        .client()?
        .put("/v1/federation/mesh/rotate-ca", &[], "")
        .read_json("Error replacing the root certificate")?;
    call.print(format!("The active root is now {}", answer.active_root_id))
}

//! The user's own files in a bundle, and the permissions that they need.
//!
//! Each file is read by the code that reads it on the machine, so a mistake stops `render`. The name of
//! a file says which program it is for. Anything that has a token of its own needs no permission here.

use std::{collections::BTreeMap, path::Path};

use anyhow::{Context, bail, ensure};
use api::{
    definition::Probe,
    failover_policy::{DatacenterPreference, FailoverMode},
    intention::WILDCARD,
};
use cli::{
    api_client,
    config_text::{self, SourceText},
    flags::{self, ArgumentCount},
    snapshot,
};
use discovery::ingress_ports::IngressPort;
use proxy::Role;
use regex::Regex;
use serde_json::json;
use topology::NodeRole;

use super::{
    directory::SetupDirectory,
    inventory::{Agent, Inventory, Placement},
};
use crate::{
    commands::connect::ingress,
    config::{self, AgentConfig, HostInfo, flags::ConfigSources},
};

pub(super) const AGENT_FILE: &str = "agent.hcl";
pub(super) const GATEWAY_FILE: &str = "local-gateway.env";
pub(super) const SNAPSHOT_FILE: &str = "snapshot-agent.hcl";

pub(super) const TOKEN_VARIABLE: &str = "CONSUL_HTTP_TOKEN";

/// Matches an address template, such as `{{ GetInterfaceIP "eth0" }}`.
const TEMPLATE_PATTERN: &str = r"\{\{.*?\}\}";

#[derive(Default)]
pub(super) struct Application {
    /// The text of each file, by its name on the machine.
    pub files: BTreeMap<String, String>,
    /// The ACL rules of each token that the files need.
    pub rules: BTreeMap<TokenPurpose, String>,
    pub service_ids: Vec<String>,
    pub has_health_url: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, derive_more::Display)]
#[display(rename_all = "lowercase")]
pub(super) enum TokenPurpose {
    Services,
    Gateway,
    Snapshots,
}

impl Application {
    /// `base` is the text of the generated [`AGENT_FILE`].
    pub(super) fn read(
        directory: &SetupDirectory,
        inventory: &Inventory,
        agent: &Agent,
        base: String,
    ) -> anyhow::Result<Self> {
        let mut application = Self::default();
        let mut texts = BTreeMap::from([(AGENT_FILE, SourceText::new(AGENT_FILE, base))]);
        for path in inventory.files.get(&agent.name).into_iter().flatten() {
            let name = file_name(path)?;
            let location = directory.path(path);
            ensure!(!location.is_dir(), "{path} is a directory: list its files one by one");
            let text = config_text::read(std::slice::from_ref(&location), None)?.remove(0);
            // Git may check the file out with either kind of line end.
            let body = text.body.replace("\r\n", "\n");

            let (purpose, rules) = match name {
                GATEWAY_FILE => (TokenPurpose::Gateway, gateway_rules(&body)),
                SNAPSHOT_FILE => (TokenPurpose::Snapshots, snapshot_rules(&location, agent)),
                _ => {
                    texts.insert(name, SourceText::new(path, body.clone()));
                    (TokenPurpose::Services, Ok(None))
                }
            };
            application.rules.extend(rules.context(path.clone())?.map(|rules| (purpose, rules)));
            ensure!(
                application.files.insert(name.to_owned(), body).is_none(),
                "it gets two files with the name {name}: rename one, or give them to different machines"
            );
        }

        let config = build_config(texts.into_values().collect(), inventory, agent)?;
        application
            .rules
            .extend(service_rules(&config, agent).map(|rules| (TokenPurpose::Services, rules)));
        let services = config.definitions.services.iter();
        application.service_ids =
            services.map(|definition| definition.service.id.to_string()).collect();
        application.has_health_url = !config.addresses.serves.is_empty();
        Ok(application)
    }
}

fn file_name(path: &str) -> anyhow::Result<&str> {
    let name = path.rsplit('/').next().unwrap_or(path);
    ensure!(name != AGENT_FILE, "{path} would replace the generated {AGENT_FILE}: rename it");
    ensure!(
        name == GATEWAY_FILE || name.ends_with(".hcl") || name.ends_with(".json"),
        "{path} is not a configuration file: its name must end in .hcl or .json, or be {GATEWAY_FILE}"
    );
    Ok(name)
}

/// Checks the files like `validate -strict`, as far as that is possible without the machine.
fn build_config(
    mut texts: Vec<SourceText>,
    inventory: &Inventory,
    agent: &Agent,
) -> anyhow::Result<AgentConfig> {
    // The interfaces of the machine are unknown here, and so is the address of a machine in a pool.
    let address = agent.address().or_else(|| inventory.agents.iter().find_map(Agent::address));
    let address = address.expect("every inventory has a server").to_string();
    let template = Regex::new(TEMPLATE_PATTERN)?;
    for text in &mut texts {
        text.body = template.replace_all(&text.body, &address).into_owned();
    }
    let defaults = SourceText::new("", format!("advertise_addr = \"{address}\""));
    let sources = ConfigSources { defaults: Some(defaults), ..ConfigSources::default() };
    let host_name = match &agent.placement {
        Placement::Machine(_) => agent.name.clone(),
        Placement::Pool(prefix) => format!("{prefix}1"),
    };
    let host = HostInfo { name: Some(host_name), addresses: Vec::new() };
    let config = config::build(&sources, &texts, &host)?.agent;

    let insecure = config.insecure_settings();
    ensure!(insecure.is_empty(), "insecure settings:\n{}", insecure.join("\n"));
    ensure!(
        agent.has_node(config.node_name.as_str())
            && config.datacenter == agent.dc
            && config.role == agent.role,
        "a file sets node_name, datacenter or server: remove that key, because the list of machines decides it"
    );
    ensure!(
        !config.acl.tokens.default.is_empty()
            || config.definitions.watches.iter().all(|watch| !watch.token.is_empty()),
        "a watch has no token, so it would see nothing: give it one from \"causeway acl token create\""
    );
    if let Some(policy) = &config.failover {
        let mut targets = Vec::new();
        if let DatacenterPreference::These(ordered) = &policy.to {
            targets.extend(ordered);
        }
        if let FailoverMode::Weights(weights) = &policy.mode {
            targets.extend(weights.keys());
        }
        if let Some(dc) = targets.into_iter().find(|dc| !inventory.datacenters.contains(dc)) {
            bail!(
                "the failover block names {dc}, which is not a datacenter of the list: correct it"
            );
        }
    }
    Ok(config)
}

/// Returns the rules for registering the services and checks; `None` if there are none.
fn service_rules(config: &AgentConfig, agent: &Agent) -> Option<String> {
    let mut rules = Vec::new();
    let services = config.definitions.services.iter();
    let services =
        services.flat_map(|service| [Some(service), service.sidecar.as_deref()]).flatten();
    let mut checks = Vec::from_iter(&config.definitions.checks);
    for definition in services.clone().filter(|definition| definition.token.is_empty()) {
        rules.push(rule("service", &definition.service.name, "write"));
        checks.extend(&definition.checks);
        match definition.service.proxy.text("/DestinationServiceName") {
            "" => {}
            destination => rules.push(rule("service", destination, "write")),
        }
    }

    for check in config.definitions.checks.iter().filter(|check| check.token.is_empty()) {
        let mut services = services.clone().map(|definition| &definition.service);
        rules.push(
            match (services.find(|service| service.id == check.service_id), &agent.placement) {
                (Some(service), _) => rule("service", &service.name, "write"),
                (None, Placement::Machine(_)) => rule("node", &agent.name, "write"),
                (None, Placement::Pool(prefix)) => rule("node_prefix", prefix, "write"),
            },
        );
    }
    let reads_catalog =
        |probe: &Probe| matches!(probe, Probe::Alias { node, .. } if !node.is_empty());
    if checks.iter().any(|check| reads_catalog(&check.probe)) {
        rules.extend([rule("node_prefix", "", "read"), rule("service_prefix", "", "read")]);
    }
    (!rules.is_empty()).then(|| join_rules(rules))
}

/// Reads the options of the unit `causeway-local-gateway` from its environment file.
fn gateway_rules(text: &str) -> anyhow::Result<Option<String>> {
    let words = shlex::split(text).context("a quote is not closed")?;
    let variables = BTreeMap::from_iter(words.iter().filter_map(|word| word.split_once('=')));
    if let Some(word) = words.iter().find(|word| word.starts_with('-') || !word.contains('=')) {
        bail!(
            "{word:?} is no variable: write OPTIONS=\"-tcp=web:8080 -tcp=db:15432\", with the quotes"
        );
    }
    let options =
        variables.get("OPTIONS").context("OPTIONS is missing, as in OPTIONS=\"-tcp=web:8080\"")?;

    // The unit passes -service, and systemd splits the options at white space.
    let arguments = ["-service=local-gateway"].into_iter().chain(options.split_whitespace());
    let accepted = [(ingress::COMMAND.flags)(), api_client::flags(ingress::COMMAND.api)].concat();
    let args = flags::parse(
        &accepted,
        ArgumentCount::None,
        &Vec::from_iter(arguments.map(str::to_owned)),
    )?;
    let Role::Ingress(gateway) = ingress::role(&args)? else {
        unreachable!("the command runs an ingress gateway")
    };
    if variables.contains_key(TOKEN_VARIABLE) || variables.contains_key("CONSUL_HTTP_TOKEN_FILE") {
        return Ok(None);
    }

    let own_access = if gateway.register_as.is_some() { "write" } else { "read" };
    let mut rules =
        vec![rule("service", &gateway.service, own_access), rule("node_prefix", "", "read")];
    let mut services = Vec::new();
    for port in gateway.ports.values() {
        match port {
            IngressPort::Tcp(service) => services.push(service.as_str()),
            IngressPort::Http(routes) => {
                services
                    .extend(routes.hosts.values().chain(&routes.by_dns_name).map(String::as_str));
            }
        }
    }
    // Without ports, the gateway follows a configuration entry, which can name any service.
    if services.is_empty() || services.contains(&WILDCARD) {
        rules.push(rule("service_prefix", "", "read"));
    } else {
        rules.extend(services.into_iter().map(|service| rule("service", service, "read")));
    }
    Ok(Some(join_rules(rules)))
}

fn snapshot_rules(file: &Path, agent: &Agent) -> anyhow::Result<Option<String>> {
    let rules = snapshot::agent::acl_rules(file)?;
    ensure!(
        rules.is_none() || agent.role == NodeRole::Server,
        "a snapshot contains all tokens, so give this file only to servers, which have them anyway"
    );
    Ok(rules)
}

fn rule(resource: &str, name: &str, access: &str) -> String {
    format!("{resource} {} {{ policy = \"{access}\" }}", json!(name))
}

/// The order of services in the files must not change a policy.
fn join_rules(mut rules: Vec<String>) -> String {
    rules.sort();
    rules.dedup();
    rules.join("\n")
}

//! The files of one agent, and their form as a tar archive for `/etc/causeway.d`.
//!
//! A bundle depends only on its agent, its own files, the servers and the CAs, so adding a client changes
//! no other bundle. The archive has no entry for the directory, whose owner and mode the package sets.

use std::collections::BTreeMap;

use anyhow::Context;
use api::acl_record::sha256_hex;
use serde::{Deserialize, Serialize};
use serde_json::json;
use topology::NodeRole;

use super::{
    application::{
        AGENT_FILE, Application, GATEWAY_FILE, SNAPSHOT_FILE, TOKEN_VARIABLE, TokenPurpose,
    },
    directory::SetupDirectory,
    inventory::{Agent, HTTPS_PORT, Inventory, Placement},
    revision::{LockFile, RevisionHistory},
    secrets::{IssuedSerial, Secrets},
};

/// The key in the metadata of a node whose value is the revision of the bundle that its agent has loaded.
pub(super) const REVISION_KEY: &str = "causeway-bundle";

/// Agents only read files that end in `.hcl` or `.json`.
pub(super) const MANIFEST_FILE: &str = "bundle.manifest";

pub(super) const CA_FILE: &str = "ca.pem";

/// The files that every bundle has, besides the manifest.
pub(super) const GENERATED_FILES: [&str; 4] = [CA_FILE, "agent-key.pem", "agent.pem", AGENT_FILE];

/// The directory in the archive whose files belong in `/etc/causeway`.
pub(super) const UNITS_DIR: &str = "units/";

/// The further units of the package, each with its configuration files.
pub(super) const UNITS: [(&str, &[&str]); 2] = [
    ("causeway-local-gateway", &[GATEWAY_FILE]),
    ("causeway-snapshot-agent", &[SNAPSHOT_FILE, SNAPSHOT_TOKEN_FILE]),
];

const SNAPSHOT_TOKEN_FILE: &str = "snapshot-agent.env";

pub(super) struct Bundle<'a> {
    pub agent: &'a Agent,
    pub application: Application,
    /// The texts by their paths in the archive. They lack the revision, which follows from them.
    files: BTreeMap<String, String>,
    revoked: Vec<IssuedSerial>,
}

/// Describes a bundle to its machine, which keeps it until the next installation.
#[derive(Serialize, Deserialize)]
pub(super) struct Manifest {
    pub agent: Agent,
    pub revisions: RevisionHistory,
    /// The SHA-256 hash of each other file, by its path in the archive.
    pub files: BTreeMap<String, String>,
    /// The certificates in its revocation lists.
    pub revoked: Vec<IssuedSerial>,
}

impl<'a> Bundle<'a> {
    /// Returns the bundles of all agents, in the order of the inventory.
    pub(super) fn all(
        directory: &SetupDirectory,
        inventory: &'a Inventory,
        secrets: &Secrets,
        management_token: &str,
    ) -> anyhow::Result<Vec<Self>> {
        let build = |agent: &'a Agent| {
            let base = configuration(agent, inventory, secrets, management_token);
            let application = Application::read(directory, inventory, agent, base.clone())
                .with_context(|| format!("cannot render the bundle of {}", agent.name))?;
            Ok(Self::new(agent, application, base, inventory, secrets))
        };
        inventory.agents.iter().map(build).collect()
    }

    fn new(
        agent: &'a Agent,
        application: Application,
        base: String,
        inventory: &Inventory,
        secrets: &Secrets,
    ) -> Self {
        let mut files = BTreeMap::new();
        for (name, text) in &application.files {
            let is_for_unit = UNITS.iter().any(|(_, names)| names.contains(&name.as_str()));
            let directory = if is_for_unit { UNITS_DIR } else { "" };
            files.insert(format!("{directory}{name}"), text.clone());
        }

        let mut authorities = secrets.authorities.trusted();
        // Agents only connect to servers, so client agents need no lists.
        let mut revoked = Vec::new();
        if agent.role == NodeRole::Server {
            authorities += &secrets.revocation_lists;
            revoked.clone_from(&secrets.revoked);
        }
        let tls = secrets.agents[&agent.name].tls.clone();
        let generated = [authorities, tls.key, tls.certificate, base];
        files.extend(GENERATED_FILES.map(str::to_owned).into_iter().zip(generated));

        let mut append = |path: String, line: String| {
            *files.entry(path).or_default() += &format!("\n{line}\n");
        };
        for purpose in application.rules.keys() {
            let token = secrets.derived_token(agent, &purpose.to_string()).secret;
            let variable = format!("{TOKEN_VARIABLE}={token}");
            match purpose {
                TokenPurpose::Services => append(
                    AGENT_FILE.to_owned(),
                    format!(
                        "acl {{ tokens {{ config_file_service_registration = \"{token}\" }} }}"
                    ),
                ),
                TokenPurpose::Gateway => append(format!("{UNITS_DIR}{GATEWAY_FILE}"), variable),
                TokenPurpose::Snapshots => {
                    append(format!("{UNITS_DIR}{SNAPSHOT_TOKEN_FILE}"), variable)
                }
            }
        }
        if application.has_health_url {
            let address = any_address(inventory);
            append(AGENT_FILE.to_owned(), format!("addresses {{ serves = \"{address}\" }}"));
        }
        Self { agent, application, files, revoked }
    }

    /// Returns a hash of the content of each bundle, by its name.
    pub(super) fn digests(bundles: &[Self]) -> BTreeMap<&'a str, String> {
        let digest = |bundle: &Self| sha256_hex(json!(bundle.files).to_string().as_bytes());
        bundles.iter().map(|bundle| (bundle.agent.name.as_str(), digest(bundle))).collect()
    }

    pub(super) fn archive(&self, lock: &LockFile) -> anyhow::Result<Vec<u8>> {
        let stamp = &lock.bundles[&self.agent.name];
        let mut files = self.files.clone();
        *files.entry(AGENT_FILE.to_owned()).or_default() += &format!(
            "\n# By this revision, `causeway setup tokens` finds the machines that lack their current bundle.\n\
             node_meta {{ {REVISION_KEY} = \"{}\" }}\n",
            stamp.revision
        );
        let manifest = Manifest {
            agent: self.agent.clone(),
            revisions: lock.revisions.until(&stamp.revision),
            revoked: self.revoked.clone(),
            files: files
                .iter()
                .map(|(path, text)| (path.clone(), sha256_hex(text.as_bytes())))
                .collect(),
        };
        files.insert(MANIFEST_FILE.to_owned(), serde_json::to_string_pretty(&manifest)?);

        let mut archive = tar::Builder::new(Vec::new());
        for (path, text) in files {
            let mut header = tar::Header::new_gnu();
            header.set_entry_type(tar::EntryType::Regular);
            header.set_size(text.len() as u64);
            header.set_mtime(stamp.time);
            header.set_mode(file_mode(&path));

            // tar prefers the names to the numbers. On a machine without the group, only root can read the files.
            header.set_username("root")?;
            header.set_groupname("causeway")?;
            header.set_uid(0);
            header.set_gid(0);
            archive.append_data(&mut header, path, text.as_bytes())?;
        }
        Ok(archive.into_inner()?)
    }
}

/// systemd reads environment files as root, so the agent need not see their tokens.
pub(super) fn file_mode(path: &str) -> u32 {
    if path.ends_with(".env") { 0o600 } else { 0o640 }
}

fn configuration(
    agent: &Agent,
    inventory: &Inventory,
    secrets: &Secrets,
    management_token: &str,
) -> String {
    let mut local = Vec::new();
    let mut remote = Vec::new();
    for (server, address) in inventory.servers() {
        let list = if server.dc == agent.dc { &mut local } else { &mut remote };
        list.push(address.ip());
    }
    // Reordering the file must not change a bundle.
    local.sort();
    remote.sort();

    let any_address = any_address(inventory);
    let node = match &agent.placement {
        Placement::Machine(address) => {
            format!("node_name = \"{}\"\nbind_addr = \"{address}\"", agent.name)
        }
        Placement::Pool(prefix) => {
            format!("# The host name must begin with \"{prefix}\".\nbind_addr = \"{any_address}\"")
        }
    };
    let role = match agent.role {
        NodeRole::Client => "server = false".to_owned(),
        NodeRole::Server => format!(
            "server           = true\nbootstrap_expect = {}\nretry_join_wan   = {}\n\n\
             acl {{ bootstrap_sha256 = \"{}\" }}",
            local.len(),
            json!(remote),
            sha256_hex(management_token.as_bytes())
        ),
    };
    let dc = &secrets.datacenters[&agent.dc];
    let gossip_key = match (&dc.evictions, agent.role) {
        (Some(evictions), NodeRole::Server) => &evictions.gossip_key,
        (None, _) | (_, NodeRole::Client) => &dc.gossip_key,
    };

    format!(
        include_str!("templates/agent.hcl.in"),
        node = node,
        role = role,
        dc = agent.dc,
        primary = inventory.primary,
        servers = json!(local),
        gossip_key = gossip_key,
        token = secrets.agents[&agent.name].token.secret,
        any_address = any_address,
        https_port = HTTPS_PORT,
    )
}

fn any_address(inventory: &Inventory) -> &'static str {
    let mut addresses = inventory.agents.iter().filter_map(Agent::address);
    if addresses.any(|address| address.is_ipv6()) { "::" } else { "0.0.0.0" }
}

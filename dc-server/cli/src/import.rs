//! `import`: copies the state of a Consul datacenter through its API, and follows its changes.
//!
//! ```text
//! Consul ──────read──────┐
//! Causeway ────read──────┼──▶ decide for each record ──▶ write to Causeway, as the import
//! what its users wrote ──┘
//! ```
//!
//! Consul is never changed. The servers of Causeway record what their own users write. Such a record stays as it is
//! and is reported: see [`decision`].

mod authors;
mod catalog;
mod catalog_only;
mod cluster;
mod decision;
mod follow;
mod intentions;
mod key_tree;
mod lease;
mod locks;
mod plan;
mod preflight;
mod record;
mod report;
mod transfer;
mod writer;

use std::collections::BTreeMap;

use anyhow::ensure;
use time::OffsetDateTime;
use tokio::runtime::Runtime;

use self::{
    cluster::Cluster,
    decision::ConflictPolicy,
    locks::Locks,
    transfer::{Transfer, TransferMode, TransferResult},
};
use crate::{
    ArgumentCount, CliCommand, Invocation, api_client::ApiClient, flags::ParsedArgs, usage_error,
};

pub(super) const COMMAND: CliCommand = CliCommand {
    name: "import",
    about: "Copy the state of a Consul datacenter",
    usage: "-from=address [options]",
    arguments: ArgumentCount::None,
    help: "Copies keys, sessions, the catalog, prepared queries, configuration entries, intentions,\n\
           tokens, policies, roles, auth methods and binding rules from Consul. IDs and secrets\n\
           stay the same. With ACLs, this requires a management token of both clusters.\n\n    \
           $ % import -from=https://10.0.0.1:8501 -from-token-file=consul.token\n\n\
           Run it again to copy what has changed in Consul since then, also deletions. Records\n\
           that were created or changed in Causeway stay as they are, and are listed.\n\n\
           Show what an import would change, and what Causeway has no equivalent for:\n\n    \
           $ % import -from=https://10.0.0.1:8501 -dry-run\n\n\
           Copy all changes until Ctrl-C, which copies the last ones before it exits:\n\n    \
           $ % import -from=https://10.0.0.1:8501 -follow\n\n\
           Keep a copy of the catalog of a Consul datacenter that stays in use. The token of Consul\n\
           only needs to read nodes and services. If the command stops, the copied instances\n\
           become unconfirmed:\n\n    \
           $ % import -from=https://10.0.0.1:8501 -follow -catalog-only\n\n\
           Compare both clusters:\n\n    \
           $ % import -from=https://10.0.0.1:8501 -verify\n\n\
           The exit code is 0 if a full comparison finds no difference, otherwise 2. Records that\n\
           users have created in Causeway are no difference.",
    flags: flags! {
        "from=address" => "Address of an agent of Consul, in the forms of -http-addr.",
        "from-token=value" => "ACL token of Consul.",
        "from-token-file=path" => "File that contains the ACL token of Consul.",
        "from-ca-file=path" => "CA file for HTTPS to Consul. The default is the CA bundle of the system.",
        "from-ca-path=path" => "Directory of CA files for HTTPS to Consul.",
        "from-client-cert=path" => "Client certificate for HTTPS to Consul.",
        "from-client-key=path" => "Key of this client certificate.",
        "from-tls-server-name=name" => "Expected name in the certificate of Consul.",
        "follow" => "Continue to copy changes until interrupted.",
        "catalog-only" => "Copy only nodes, services and checks, and hold a lease on them. Needs -follow, -dry-run or -verify.",
        "dry-run" => "Only list what would change.",
        "verify" => "Only compare both clusters: counts, checksums and differences.",
        "overwrite" => "Also replace records that were changed in Causeway. Those that exist only there stay. Also permits another Consul cluster as the source.",
    },
    ..CliCommand::for_datacenter(run)
};

/// The flags for Consul, with the common flags that have the same meaning for Causeway.
const SOURCE_FLAGS: [(&str, &str); 8] = [
    ("from", "http-addr"),
    ("from-token", "token"),
    ("from-token-file", "token-file"),
    ("from-ca-file", "ca-file"),
    ("from-ca-path", "ca-path"),
    ("from-client-cert", "client-cert"),
    ("from-client-key", "client-key"),
    ("from-tls-server-name", "tls-server-name"),
];

/// Exit code if records of Consul are missing or differ.
const INCOMPLETE: u8 = 2;

fn run(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    call.required_flag("from")?;
    let modes = ["follow", "dry-run", "verify"].into_iter().filter(|mode| call.args.is_set(mode));
    let modes = modes.count();
    ensure!(modes <= 1, usage_error("Use only one of -follow, -dry-run and -verify"));
    let is_catalog_only = call.args.is_set("catalog-only");
    ensure!(
        modes == 1 || !is_catalog_only,
        usage_error(
            "-catalog-only needs -follow: the copy is only confirmed while the command runs"
        )
    );

    let (runtime, mut consul) = consul(call)?;
    let mut causeway = Cluster::new("Causeway", call.client()?.into_parts().1);
    let datacenter = call.args.text("datacenter");
    let preflight = if is_catalog_only {
        runtime.block_on(preflight::check_catalog(&mut consul, &mut causeway, datacenter))?
    } else {
        runtime.block_on(preflight::check(&mut consul, &mut causeway, datacenter))?
    };

    let mode = if call.args.is_set("verify") || call.args.is_set("dry-run") {
        TransferMode::DryRun
    } else {
        TransferMode::Write
    };
    let conflicts = if call.args.is_set("overwrite") {
        ConflictPolicy::Overwrite
    } else {
        ConflictPolicy::Keep
    };
    let locks = Locks::default();
    let mut transfer = Transfer { consul, causeway, preflight, conflicts, mode, locks };
    runtime.block_on(transfer.begin())?;
    let result = if call.args.is_set("follow") {
        if is_catalog_only {
            return runtime.block_on(catalog_only::run(call, &mut transfer));
        }
        runtime.block_on(follow::run(call, &mut transfer))?
    } else {
        let mut result = TransferResult::default();
        runtime.block_on(transfer.settle(&mut result))?;
        result
    };
    let is_complete = match (mode, call.args.is_set("verify")) {
        (TransferMode::DryRun, true) => {
            call.show(report::comparison(&result, &transfer.preflight.notes))?;
            result.is_complete()
        }
        (TransferMode::DryRun, false) => {
            call.show(report::summary(&result, &transfer.preflight.notes, mode))?;
            !result.has_problems()
        }
        (TransferMode::Write, _) => {
            call.show(report::summary(&result, &transfer.preflight.notes, mode))?;
            call.print(report::verdict(&result))?;
            result.is_complete()
        }
    };
    call.exit_code = if is_complete { 0 } else { INCOMPLETE };
    Ok(())
}

/// Returns the client for Consul. Environment variables are for Causeway.
fn consul(call: &Invocation<'_>) -> anyhow::Result<(Runtime, Cluster)> {
    let flags = SOURCE_FLAGS
        .into_iter()
        .filter_map(|(flag, common)| call.args.value(flag).map(|value| (common, value.to_owned())));
    let args = ParsedArgs { flags: flags.collect(), ..ParsedArgs::default() };
    let (runtime, connection) = ApiClient::new(&args, &BTreeMap::new())?.into_parts();
    Ok((runtime, Cluster::new("Consul", connection)))
}

/// Returns the Unix time in milliseconds.
pub(crate) fn now_ms() -> u64 {
    u64::try_from(OffsetDateTime::now_utc().unix_timestamp_nanos() / 1_000_000).unwrap_or_default()
}

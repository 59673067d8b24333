//! `import`: copies the state of a Consul datacenter through its API, and follows its changes.
//!
//! ```text
//! Consul ──read──┐                              ┌──▶ Causeway
//!                ├──▶ decide for each record ───┤
//! Causeway ─read─┤                              └──▶ journal: what was written
//! journal ───────┘
//! ```
//!
//! Consul is never changed. A record that users of Causeway have made or changed stays as it is and is reported:
//! see [`decision`].

mod cluster;
mod comparison;
mod decision;
mod follow;
mod intentions;
mod journal;
mod key_tree;
mod plan;
mod preflight;
mod record;
mod report;
mod transfer;
mod writer;

use std::{collections::BTreeMap, path::PathBuf};

use anyhow::{Context, ensure};
use time::OffsetDateTime;
use tokio::runtime::Runtime;

use self::{
    cluster::Cluster,
    decision::ConflictPolicy,
    journal::Journal,
    preflight::Preflight,
    transfer::{KindReport, Transfer, TransferMode},
};
use crate::{
    ArgumentCount, CliCommand, Invocation, client::ApiClient, flags::ParsedArgs, usage_error,
};

pub(super) const COMMAND: CliCommand = CliCommand {
    name: "import",
    about: "Copy the state of a Consul datacenter",
    usage: "-from=address [options]",
    arguments: ArgumentCount::None,
    help: "Copies keys, external services, prepared queries, configuration entries, intentions,\n\
           tokens, policies, roles, auth methods and binding rules from Consul. IDs and secrets\n\
           stay the same. With ACLs, this requires a management token of both clusters.\n\n    \
           $ % import -from=https://10.0.0.1:8501 -from-token-file=consul.token\n\n\
           Run it again to copy what has changed in Consul since then, also deletions. Records\n\
           that were created or changed in Causeway stay as they are, and are listed.\n\n\
           Show what an import would change, and what Causeway has no equivalent for:\n\n    \
           $ % import -from=https://10.0.0.1:8501 -dry-run\n\n\
           Copy all changes until Ctrl-C, which copies the last ones before it exits:\n\n    \
           $ % import -from=https://10.0.0.1:8501 -follow\n\n\
           Compare both clusters:\n\n    \
           $ % import -from=https://10.0.0.1:8501 -verify\n\n\
           The exit code is 2 if records of Consul are missing or differ.",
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
        "dry-run" => "Only list what would change.",
        "verify" => "Only compare both clusters: counts, checksums and differences.",
        "overwrite" => "Also replace records that were changed in Causeway. Those that exist only there stay.",
        "state=path" => "File that remembers what was imported. The default is in ~/.local/state/causeway/import.",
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
    ensure!(modes.count() <= 1, usage_error("Use only one of -follow, -dry-run and -verify"));
    let (runtime, mut consul) = consul(call)?;
    let mut causeway = Cluster::new("Causeway", call.client()?.into_parts().1);
    let datacenter = call.args.text("datacenter");
    let preflight = runtime.block_on(preflight::check(&mut consul, &mut causeway, datacenter))?;
    if call.args.is_set("verify") {
        let compared = comparison::compare(&mut consul, &mut causeway, &preflight.kinds, now_ms());
        let comparisons = runtime.block_on(compared)?;
        call.print(report::comparison(&comparisons))?;
        let is_equal = comparisons.iter().all(|it| it.differences.is_empty());
        call.exit_code = if is_equal { 0 } else { INCOMPLETE };
        return Ok(());
    }
    let mut transfer = transfer(call, consul, causeway, &preflight)?;
    if call.args.is_set("follow") {
        return follow::run(call, &runtime, &mut transfer, &preflight.kinds);
    }
    let mut reports = BTreeMap::new();
    for kind in preflight.kinds {
        reports.insert(kind, runtime.block_on(transfer.copy(kind, now_ms()))?);
    }
    let others = runtime.block_on(transfer.without_equivalent())?;
    if transfer.mode == TransferMode::DryRun {
        call.io.out.write_all(report::changes(&reports).as_bytes())?;
    }
    call.print(report::summary(&reports, &others, transfer.mode))?;
    call.exit_code = if reports.values().all(KindReport::is_complete) { 0 } else { INCOMPLETE };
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

fn transfer(
    call: &mut Invocation<'_>,
    consul: Cluster,
    causeway: Cluster,
    preflight: &Preflight,
) -> anyhow::Result<Transfer> {
    let mode = match call.args.is_set("dry-run") {
        true => TransferMode::DryRun,
        false => TransferMode::Write,
    };
    let conflicts = match call.args.is_set("overwrite") {
        true => ConflictPolicy::Overwrite,
        false => ConflictPolicy::Keep,
    };
    let path = journal_path(call, &preflight.datacenter)?;
    let mut journal = match Journal::read(&path, &preflight.clusters)? {
        Some(journal) => journal,
        None => {
            if path.exists() {
                let path = path.display();
                writeln!(call.io.err, "{path} was written for other clusters and is ignored")?;
            }
            Journal::default()
        }
    };
    if mode == TransferMode::Write {
        journal.save_to(&path, &preflight.clusters)?;
    }
    let clusters = preflight.clusters.clone();
    Ok(Transfer { consul, causeway, clusters, journal, conflicts, mode, keys: None })
}

/// Returns the file that remembers what was imported into a datacenter.
fn journal_path(call: &Invocation<'_>, datacenter: &str) -> anyhow::Result<PathBuf> {
    if let Some(path) = call.args.text("state") {
        return Ok(call.working_dir.join(path));
    }
    let directory = |name: &str| call.env.get(name).filter(|path| !path.is_empty());
    let state = directory("XDG_STATE_HOME").map(PathBuf::from);
    let home = || directory("HOME").map(|home| PathBuf::from(home).join(".local/state"));
    let state = state.or_else(home).context("HOME is not set: use -state")?;
    Ok(state.join("causeway/import").join(datacenter))
}

/// Returns the Unix time in milliseconds.
pub(crate) fn now_ms() -> u64 {
    u64::try_from(OffsetDateTime::now_utc().unix_timestamp_nanos() / 1_000_000).unwrap_or_default()
}

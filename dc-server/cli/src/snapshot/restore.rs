//! `snapshot restore`: verifies a file, and sends it to the servers.

use std::{
    collections::BTreeMap,
    fs::File,
    io::{Read, Write},
    path::Path,
    time::Duration,
};

use api::rpc::snapshot::{
    ChangedRecord, ConversionReport, GlobalChanges, GlobalOutcome, RestoreReport,
};
use bytes::Bytes;
use client::exchange::RequestBody;
use futures::stream;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;

use super::{
    consul,
    reader::{SnapshotReader, open_file},
};
use crate::{ArgumentCount, CliCommand, Invocation, response::ReadResponse};

/// Time for everything but the transfer.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(600);

/// Lowest throughput at which a transfer succeeds, in bytes per second.
const THROUGHPUT_MIN: u64 = 64 * 1024;

/// Size of the parts that are read from the file.
const CHUNK_LEN: usize = 256 * 1024;

pub(crate) const COMMAND: CliCommand = CliCommand {
    name: "snapshot restore",
    about: "Restore the state of a datacenter from a file",
    usage: "[options] FILE",
    arguments: ArgumentCount::One,
    help: "Replaces the state of a datacenter with the one in a file. Everything that was\n\
           written since then is lost. Servers need no restart. A damaged file, or one of a\n\
           newer version, is rejected and changes nothing. With ACLs, this requires the\n\
           permission acl:write.\n\n    \
           $ % snapshot restore backup.snap\n\n\
           The snapshot of another datacenter is rejected, unless -from-datacenter names it. So is\n\
           one of another cluster with the same name if it lacks keys that exist here, unless\n\
           this cluster is rebuilt.\n\n\
           In a federation, the configuration entries and the global ACL records stay as they are.\n\
           With -global-records, a restore of the primary datacenter replaces them in all\n\
           datacenters, so that revoked tokens become valid again. The command lists the changes\n\
           that it has undone or kept.\n\n\
           FILE can also be a snapshot of Consul. The output lists the records in it that Causeway\n\
           does not have. The primary datacenter of a federation then needs -global-records or\n\
           -global-records=false.",
    flags: flags! {
        "dry-run" => "Only list the changes of global records that would be undone or kept.",
        "from-datacenter=name" => "Accept a snapshot that another datacenter or cluster of this name has saved.",
        "global-records" => "Also restore the global records, in all datacenters.",
    },
    ..CliCommand::for_datacenter(run)
};

fn run(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    let path = call.file_argument()?;
    let len = verify(&path)?;
    let file = open_file(&path)?;

    let is_dry_run = call.args.is_set("dry-run");
    let route = if is_dry_run { "/v1/snapshot/dry-run" } else { "/v1/snapshot" };
    let query = call.args.parameters(&["from-datacenter", "global-records"]);
    let (runtime, mut agent) = call.client()?.into_parts();
    let timeout = RESPONSE_TIMEOUT + Duration::from_secs(len / THROUGHPUT_MIN);
    let restored = runtime.block_on(agent.upload(route, &query, body(file), timeout));
    let answer = restored.read_body("Error restoring snapshot")?;

    call.print(if is_dry_run {
        "The snapshot can be restored. Nothing was changed."
    } else {
        "Restored snapshot"
    })?;
    // The answer is empty if there is nothing to report.
    let report: RestoreReport = serde_json::from_slice(&answer).unwrap_or_default();
    if let Some(conversion) = &report.conversion {
        call.print(describe(conversion))?;
    }
    match report.global_changes {
        Some(changes) if is_dry_run => call.print(describe_changes(&changes, "would be")),
        Some(changes) => Ok(writeln!(call.io.err, "{}", describe_changes(&changes, "were"))?),
        None => Ok(()),
    }
}

/// Describes what happens to the global records. `tense` is `were` or `would be`.
fn describe_changes(changes: &GlobalChanges, tense: &str) -> String {
    let groups = [
        ("created", &changes.created),
        ("changed", &changes.changed),
        ("deleted", &changes.deleted),
    ];
    let mut list = String::new();
    for (change, records) in groups {
        for ChangedRecord { kind, name, description } in records {
            list += &format!("\n  {change}  {kind}/{name}");
            if !description.is_empty() {
                list += &format!("  {description:?}");
            }
        }
    }

    let advice = "Local tokens come from the snapshot: delete those again that were revoked since.\n\
                  To use the records of the snapshot in all datacenters, restore with -global-records.\n\
                  Tokens that were revoked since the snapshot then become valid again.";
    match changes.outcome {
        GlobalOutcome::NotPrimary => {
            "Configuration entries and global ACL records stay as they are: this is not the primary datacenter.\n\
             Local tokens come from the snapshot: delete those again that were revoked since.".to_owned()
        }
        GlobalOutcome::Undone | GlobalOutcome::Kept if changes.is_empty() => {
            "Configuration entries and global ACL records have not changed since the snapshot.".to_owned()
        }
        GlobalOutcome::Undone => format!(
            "Restoring makes revoked tokens valid again, also local ones, which are not listed.\n\
             These changes since the snapshot {tense} undone in all datacenters:{list}"
        ),
        GlobalOutcome::Kept if changes.incomplete => format!(
            "The snapshot is from an earlier cluster. Its configuration entries and global ACL records {tense}\n\
             skipped: datacenters that cannot be reached now may have newer records, which arrive when they\n\
             are connected. The changes since the snapshot that are known so far:{}\n{advice}",
            if list.is_empty() { " none" } else { &list }
        ),
        GlobalOutcome::Kept => format!(
            "Configuration entries and global ACL records stay as they are.\n\
             These changes since the snapshot {tense} kept:{list}\n{advice}"
        ),
    }
}

/// Returns the length of the content.
fn verify(path: &Path) -> anyhow::Result<u64> {
    if let Some(file) = consul::open(path)? {
        consul::inspect(&file, path, |_| {})?;
        return Ok(file.metadata()?.len());
    }

    SnapshotReader::open(path)?.verify()
}

/// Describes which records of Consul were restored.
fn describe(report: &ConversionReport) -> String {
    let counts = |counts: &BTreeMap<String, u64>| {
        let counts: Vec<_> = counts.iter().map(|(kind, count)| format!("{count} {kind}")).collect();
        if counts.is_empty() { "none".to_owned() } else { counts.join(", ") }
    };
    let converted = counts(&report.converted);
    let skipped = counts(&report.skipped);
    let mut text = format!("Records of Consul: {converted}\nSkipped: {skipped}");
    for note in &report.notes {
        text += &format!("\n  {note}");
    }
    text
}

/// Returns a body that is read from a file while it is sent.
fn body(file: File) -> RequestBody {
    let chunks = stream::try_unfold(file, |mut file| async move {
        let mut chunk = vec![0; CHUNK_LEN];
        let len = file.read(&mut chunk)?;
        chunk.truncate(len);
        Ok((len > 0).then(|| (Frame::data(Bytes::from(chunk)), file)))
    });
    StreamBody::new(chunks).boxed_unsync()
}

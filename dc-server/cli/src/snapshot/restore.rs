//! `snapshot restore`: verifies a file, and sends it to the servers.

use std::{
    collections::BTreeMap,
    fs::File,
    io::{Read, Write},
    path::{Path, PathBuf},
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
use serde::de::IgnoredAny;
use state::consul_snapshot::RecordKind;
use topology::Datacenter;

use super::{
    consul,
    reader::{self, Content, SnapshotReader},
    save::open_error,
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
           In the primary datacenter, this also replaces the configuration entries and the global\n\
           ACL records of all datacenters, so that revoked tokens become valid again. But a primary\n\
           that was rebuilt since the snapshot keeps the records that other datacenters have. The\n\
           command lists the changes that it has undone or kept.\n\n\
           FILE can also be a snapshot of Consul. The output lists the records in it that Causeway\n\
           does not have.",
    flags: flags! {
        "dry-run" => "Only list the changes of global records that would be undone or kept.",
        "global-records" => "Restore the global records even if the primary datacenter was rebuilt.",
    },
    ..CliCommand::for_datacenter(run)
};

struct VerifiedFile {
    len: u64,
    /// Where the snapshot was saved, if the file says so.
    datacenter: Option<Datacenter>,
}

fn run(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    let path = call.working_dir.join(PathBuf::from(call.required_argument("FILE")?));
    let VerifiedFile { len, datacenter } = verify(&path)?;
    let file = File::open(&path).map_err(|error| open_error(&path, &error))?;
    // Servers before version 0.4 take every compressed file for a snapshot of Consul.
    let content = reader::content(file, &path)?;

    let target = target_datacenter(call);
    let warning = target.and_then(|target| warn_of_origin(datacenter.as_ref(), &target));
    if let Some(warning) = &warning {
        writeln!(call.io.err, "{warning}")?;
    }

    if call.args.text("global-records").is_some() && !call.args.is_set("global-records") {
        writeln!(
            call.io.err,
            "Note: -global-records=false is the default. A primary datacenter that was not rebuilt still restores its global records."
        )?;
    }

    let is_dry_run = call.args.is_set("dry-run");
    let route = if is_dry_run { "/v1/snapshot/dry-run" } else { "/v1/snapshot" };
    let query = call.args.switches(&["global-records"]);
    let (runtime, mut agent) = call.client()?.into_parts();
    let timeout = RESPONSE_TIMEOUT + Duration::from_secs(len / THROUGHPUT_MIN);
    let restored = runtime.block_on(agent.upload(route, &query, body(content), timeout));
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
    let is_foreign = datacenter.is_some() && warning.is_some();
    match report.global_changes {
        // The usual advice, to add -global-records, would spread a mistake to all datacenters.
        Some(GlobalChanges { outcome: GlobalOutcome::Kept, .. }) if is_foreign => Ok(writeln!(
            call.io.err,
            "Configuration entries and global ACL records stay as they are: the snapshot is from another datacenter."
        )?),
        Some(changes) if is_dry_run => call.print(describe_changes(&changes, "would be")),
        Some(changes) => Ok(writeln!(call.io.err, "{}", describe_changes(&changes, "were"))?),
        None => Ok(()),
    }
}

/// Returns the datacenter whose state is replaced; `None` if no server answers, which the restore then reports.
fn target_datacenter(call: &Invocation<'_>) -> Option<String> {
    if let Some(name) = call.args.text("datacenter") {
        return Some(name.to_owned());
    }
    // This list needs no permission, and begins with the datacenter of the agent.
    let response = call.client().ok()?.get("/v1/catalog/datacenters", &[]).ok()?;
    let names: Vec<String> = response.json().ok()?;
    names.into_iter().next()
}

/// Returns `None` if the snapshot was saved in the target datacenter.
fn warn_of_origin(origin: Option<&Datacenter>, target: &str) -> Option<String> {
    match origin {
        Some(origin) if origin.as_str().eq_ignore_ascii_case(target) => None,
        Some(origin) => Some(format!(
            "Warning: this snapshot was saved in {origin}, not in {target}. Restoring it replaces the data of {target}\n\
             with the data of {origin}. To restore {origin} instead, use -datacenter={origin}.\n\
             Only a snapshot of {target} can undo this."
        )),
        None => Some(format!(
            "Note: this snapshot does not name its datacenter. Restoring it replaces the data of {target}."
        )),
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
            "Configuration entries and global ACL records stay as they are: this is not the primary datacenter.".to_owned()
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
            "The snapshot is from an earlier cluster, and other datacenters have newer configuration entries and\n\
             global ACL records. These changes since the snapshot {tense} kept:{list}\n{advice}"
        ),
    }
}

fn verify(path: &Path) -> anyhow::Result<VerifiedFile> {
    let mut datacenter: Option<Datacenter> = None;
    if let Some(file) = consul::open(path)? {
        consul::inspect(&file, path, |record| {
            if datacenter.is_none() && record.kind == RecordKind::REGISTER {
                datacenter =
                    record.to_json()["Datacenter"].as_str().and_then(|name| name.parse().ok());
            }
        })?;
        return Ok(VerifiedFile { len: file.metadata()?.len(), datacenter });
    }

    let mut snapshot = SnapshotReader::open(path)?;
    while let Some(frame) = snapshot.next_frame()? {
        // The servers decide whether they can decode the snapshot: they may have a later version.
        if let Ok(Some(header)) = frame.header::<IgnoredAny>() {
            datacenter = header.datacenter().cloned();
        }
    }
    Ok(VerifiedFile { len: snapshot.bytes_read(), datacenter })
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
fn body(file: Content) -> RequestBody {
    let chunks = stream::try_unfold(file, |mut file| async move {
        let mut chunk = vec![0; CHUNK_LEN];
        let len = file.read(&mut chunk)?;
        chunk.truncate(len);
        Ok((len > 0).then(|| (Frame::data(Bytes::from(chunk)), file)))
    });
    StreamBody::new(chunks).boxed_unsync()
}

#[cfg(test)]
mod tests {
    use state::{ReplicatedState, snapshot::SnapshotEncoder};

    use super::*;

    fn warning(saved_in: Option<&str>, target: &str) -> Option<String> {
        let origin = saved_in.map(|name| name.parse().unwrap());
        let mut encoder = SnapshotEncoder::with_datacenter(ReplicatedState::default(), (), origin);
        let mut file = tempfile::NamedTempFile::new().unwrap();
        while let Some(chunk) = encoder.next_chunk().unwrap() {
            file.write_all(&chunk).unwrap();
        }
        warn_of_origin(verify(file.path()).unwrap().datacenter.as_ref(), target)
    }

    #[test]
    fn only_a_snapshot_of_the_same_datacenter_has_no_warning() {
        assert_eq!(warning(Some("dc1"), "dc1"), None);
        assert!(warning(Some("dc2"), "dc1").unwrap().contains("saved in dc2, not in dc1"));
        assert!(warning(None, "dc1").unwrap().contains("does not name its datacenter"));
    }
}

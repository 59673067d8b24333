//! `snapshot restore`: verifies a file, and sends it to the servers.

use std::{
    collections::BTreeMap,
    fs::File,
    io::Read,
    path::{Path, PathBuf},
    time::Duration,
};

use api::rpc::snapshot::ConversionReport;
use bytes::Bytes;
use client::exchange::RequestBody;
use futures::stream;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;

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
           permission acl:write. Afterwards, the tokens of the snapshot are valid.\n\n    \
           $ % snapshot restore backup.snap\n\n\
           FILE can also be a snapshot of Consul. The output lists the records in it that Causeway\n\
           does not have.",
    ..CliCommand::for_datacenter(run)
};

fn run(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    let path = call.working_dir.join(PathBuf::from(call.required_argument("FILE")?));
    let len = verify(&path)?;
    let file = File::open(&path).map_err(|error| open_error(&path, &error))?;
    // Servers before version 0.4 take every compressed file for a snapshot of Consul.
    let content = reader::content(file, &path)?;
    let (runtime, mut agent) = call.client()?.into_parts();
    let timeout = RESPONSE_TIMEOUT + Duration::from_secs(len / THROUGHPUT_MIN);
    let restored = runtime.block_on(agent.upload("/v1/snapshot", body(content), timeout));
    let answer = restored.read_body("Error restoring snapshot")?;
    call.print("Restored snapshot")?;
    // Only the answer for a snapshot of Consul has a body.
    match serde_json::from_slice::<ConversionReport>(&answer) {
        Ok(report) => call.print(describe(&report)),
        Err(_) => Ok(()),
    }
}

/// Verifies a file, and returns its size.
fn verify(path: &Path) -> anyhow::Result<u64> {
    if let Some(file) = consul::open(path)? {
        consul::inspect(&file, path, |_| {})?;
        return Ok(file.metadata()?.len());
    }
    let mut snapshot = SnapshotReader::open(path)?;
    while snapshot.next_frame()?.is_some() {}
    Ok(snapshot.bytes_read())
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

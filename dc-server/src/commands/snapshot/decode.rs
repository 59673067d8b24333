//! `snapshot decode`: prints the records of a snapshot as JSON.

use cli::{
    CliCommand, Invocation,
    flags::ArgumentCount,
    snapshot::{consul, reader::SnapshotReader},
};
use serde_json::json;
use server::query::QueryEngine;
use topology::Datacenter;

use super::contents::{metadata, values};

pub(in crate::commands) const COMMAND: CliCommand = CliCommand {
    name: "snapshot decode",
    about: "Print the records of a snapshot as JSON",
    usage: "[options] FILE",
    arguments: ArgumentCount::One,
    help: "Prints the records of a snapshot, one JSON object per line, with the fields of the\n\
           HTTP API. The output contains all tokens, but no keys of the service mesh.\n\n    \
           $ % snapshot decode backup.snap\n    \
           {\"Type\":\"SnapshotHeader\",\"Data\":{...}}\n    \
           {\"Type\":\"KVS\",\"Data\":{\"Key\":\"a\",...}}",
    ..CliCommand::local(run)
};

fn run(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    let path = call.file_argument()?;
    if let Some(file) = consul::open(&path)? {
        let mut printed = Ok(());
        consul::inspect(&file, &path, |record| {
            if printed.is_ok() {
                let line = json!({ "Type": record.kind.to_string(), "Data": record.to_json() });
                printed = call.print(line.to_string());
            }
        })?;
        return printed;
    }
    let mut snapshot = SnapshotReader::open(&path)?;
    // The records do not contain the name of the datacenter.
    let queries = QueryEngine::for_mirror(Datacenter::new("unknown")?);
    while let Some((frame, content)) = snapshot.next_content()? {
        let header = metadata(&frame)?.map(|meta| ("SnapshotHeader", json!(meta)));
        for (kind, mut data) in header.into_iter().chain(values(content, &queries)?) {
            if let Some(fields) = data.as_object_mut() {
                fields.remove("Datacenter");
            }
            call.print(json!({ "Type": kind, "Data": data }).to_string())?;
        }
    }
    Ok(())
}

//! `snapshot save`: receives a snapshot, verifies it, and gives the file its name.

mod file_name;

use std::{
    io::{self, Sink, Write},
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context, anyhow, bail};
use bytes::Bytes;
use client::{AgentConnection, ApiRequest};
use flate2::{
    Compression,
    write::{GzDecoder, GzEncoder},
};
use host::files::{PRIVATE_FILE_MODE, new_file::NewFile};
use state::{consul_snapshot::RecordKind, snapshot::frames::FrameReader};

use super::{consul, reader::SnapshotReader};
use crate::{ArgumentCount, CliCommand, Invocation, flags::ParsedArgs};

/// Standard output, as a file name.
const STANDARD_OUTPUT: &str = "-";

/// Higher levels take much longer, and save little more.
const COMPRESSION: Compression = Compression::new(3);

/// How long the agent may send nothing: it may wait for the election of a leader.
const STALL_TIMEOUT: Duration = Duration::from_secs(90);

/// How long a server may convert the state before it sends anything.
const CONVERSION_TIMEOUT: Duration = Duration::from_secs(320);

pub(crate) const COMMAND: CliCommand = CliCommand {
    name: "snapshot save",
    about: "Save the state of a datacenter to a file",
    usage: "[options] FILE",
    arguments: ArgumentCount::One,
    help: "Saves the state of a datacenter at one moment: keys, catalog, sessions, ACLs,\n\
           configuration entries and prepared queries. The file gets its name when it is\n\
           complete and verified. It is compressed with gzip, and contains all tokens: keep it\n\
           secret. FILE can be a pipe or a device, or \"-\" for standard output. With ACLs, this\n\
           requires the permission acl:write.\n\n    \
           $ % snapshot save backup.snap\n\n\
           Without a leader, any server can save its state, which may be outdated:\n\n    \
           $ % snapshot save -stale backup.snap\n\n\
           Consul can restore the snapshot if it has its format:\n\n    \
           $ % snapshot save -format=consul consul.snap",
    flags: flags! {
        "format=format" =>
            "Format of the snapshot: causeway or consul. The default is causeway.",
        "append-filename=list" =>
            "Details to add to the file name before its extension: version, dc, node and status (leader or follower) of the agent, separated by commas.",
    },
    ..CliCommand::for_datacenter(run)
};

/// Header that lists which records Consul does not know.
const SKIPPED_RECORDS: &str = "x-causeway-skipped-records";
const SKIPPED_NAMES: &str = "x-causeway-skipped-names";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SnapshotFormat {
    Causeway,
    /// For Consul 1.8 and later versions.
    Consul,
}

impl SnapshotFormat {
    pub(crate) fn from_flags(args: &ParsedArgs) -> anyhow::Result<Self> {
        match args.value("format") {
            None | Some("causeway") => Ok(Self::Causeway),
            Some("consul") => Ok(Self::Consul),
            Some(other) => bail!("invalid -format {other:?}: use causeway or consul"),
        }
    }
}

/// Verifies a snapshot while it is received, and turns it into the content of its file.
enum SnapshotFilter {
    /// The agent sends it without compression.
    Causeway(Box<FrameReader>, GzEncoder<Vec<u8>>),
    /// The format of Consul is compressed already.
    Consul(GzDecoder<Sink>),
}

impl SnapshotFilter {
    fn new(format: SnapshotFormat) -> Self {
        match format {
            SnapshotFormat::Causeway => {
                Self::Causeway(Box::default(), GzEncoder::new(Vec::new(), COMPRESSION))
            }
            SnapshotFormat::Consul => Self::Consul(GzDecoder::new(io::sink())),
        }
    }

    /// Returns the next bytes of the file.
    fn feed(&mut self, data: Bytes) -> anyhow::Result<Bytes> {
        match self {
            Self::Causeway(frames, encoder) => {
                frames.feed(&data);
                while frames.next_frame()?.is_some() {}
                encoder.write_all(&data)?;
                Ok(std::mem::take(encoder.get_mut()).into())
            }
            Self::Consul(decoder) => {
                decoder.write_all(&data)?;
                Ok(data)
            }
        }
    }

    /// Returns the last bytes of the file.
    fn finish(self) -> anyhow::Result<Bytes> {
        match self {
            Self::Causeway(frames, encoder) => {
                frames.finish()?;
                Ok(encoder.finish()?.into())
            }
            Self::Consul(decoder) => {
                decoder.finish()?;
                Ok(Bytes::new())
            }
        }
    }
}

/// A snapshot that was received completely and verified.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SavedSnapshot {
    /// The index of the last change that it contains.
    pub(crate) index: u64,
    /// The size of the file in bytes.
    pub(crate) len: u64,
    /// The number of records that it lacks, by type.
    skipped: Option<String>,
    /// Separated by tabs.
    skipped_names: String,
}

fn run(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    let mut path = PathBuf::from(call.required_argument("FILE")?);
    let is_file = path.as_os_str() != STANDARD_OUTPUT;
    let format = SnapshotFormat::from_flags(call.args)?;
    if let Some(list) = call.args.value("append-filename") {
        let details = file_name::parse_details(list)?;
        if !is_file {
            bail!("-append-filename requires a file name, not standard output");
        }
        let agent = call.get_json("/v1/agent/self", &[], "Error querying agent")?;
        let datacenter = call.args.text("datacenter");
        path = file_name::with_details(&path, &details, &agent, datacenter);
    }
    let (runtime, mut agent) = call.client()?.into_parts();
    let saved = if is_file {
        runtime.block_on(to_file(&mut agent, &call.working_dir.join(&path), format))
    } else {
        let out = call.io.out.raw();
        runtime.block_on(receive(&mut agent, format, |data| {
            out.write_all(&data).context("cannot write to standard output")
        }))
    };
    let saved = saved.map_err(|error| anyhow!("Error saving snapshot: {error:#}"))?;
    let text = format!("Saved and verified snapshot to index {}", saved.index);
    if is_file {
        call.print(text)?;
    } else {
        writeln!(call.io.err, "{text}")?;
    }
    if let Some(skipped) = saved.skipped {
        writeln!(call.io.err, "Not in the snapshot, because Consul does not know it: {skipped}")?;
        for name in saved.skipped_names.split_terminator('\t') {
            writeln!(call.io.err, "  {name}")?;
        }
        if skipped.contains(&RecordKind::CA_ROOT.to_string()) {
            let advice = "Consul creates its own certificate authority: restart all proxies after the restore.";
            writeln!(call.io.err, "{advice}")?;
        }
    }
    Ok(())
}

/// Saves a snapshot. A file gets its name when it is complete, and valid as it is on the disk.
pub(crate) async fn to_file(
    agent: &mut AgentConnection,
    path: &Path,
    format: SnapshotFormat,
) -> anyhow::Result<SavedSnapshot> {
    let create = || NewFile::create(path, PRIVATE_FILE_MODE);
    let mut file = create().with_context(|| failure("create", path))?;
    let saved = receive(agent, format, |data| {
        file.write_all(&data).with_context(|| failure("write", path))
    });
    let saved = saved.await?;
    match (file.stored().with_context(|| failure("write", path))?, format) {
        (Some(stored), SnapshotFormat::Causeway) => {
            SnapshotReader::new(stored, path)?.verify()?;
        }
        (Some(stored), SnapshotFormat::Consul) => {
            consul::inspect(&stored, path, |_| {})?;
        }
        (None, _) => {}
    }
    file.publish().with_context(|| failure("write", path))?;
    Ok(saved)
}

/// Receives a snapshot, and verifies it on the way. The data is only valid if this succeeds.
pub(crate) async fn receive(
    agent: &mut AgentConnection,
    format: SnapshotFormat,
    mut write: impl FnMut(Bytes) -> anyhow::Result<()>,
) -> anyhow::Result<SavedSnapshot> {
    let (query, timeout): (&[_], _) = match format {
        SnapshotFormat::Causeway => (&[], STALL_TIMEOUT),
        SnapshotFormat::Consul => (&[("format", "consul")], CONVERSION_TIMEOUT),
    };
    let mut response = agent.open(ApiRequest::get("/v1/snapshot", query), timeout).await?;
    let mut filter = SnapshotFilter::new(format);
    let mut len = 0;
    let mut write_counted = |data: anyhow::Result<Bytes>| {
        let data =
            data.map_err(|error| anyhow!("the agent has sent an invalid snapshot: it is {error}"))?;
        len += data.len() as u64;
        write(data)
    };
    while let Some(data) = response.next(STALL_TIMEOUT).await? {
        write_counted(filter.feed(data))?;
    }
    write_counted(filter.finish())?;
    let index = response.number("x-consul-index").unwrap_or_default();
    let skipped_names = response.header(SKIPPED_NAMES).unwrap_or_default();
    Ok(SavedSnapshot { index, len, skipped: response.header(SKIPPED_RECORDS), skipped_names })
}

fn failure(what: &str, path: &Path) -> String {
    format!("cannot {what} {}", path.display())
}

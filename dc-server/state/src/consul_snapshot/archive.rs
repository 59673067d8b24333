//! The files in a snapshot of Consul.
//!
//! ```text
//! meta.json     what Raft knows about it
//! state.bin     the records
//! SHA256SUMS    checksums of both
//! ```

use std::{
    collections::BTreeMap,
    io::{self, BufRead, BufReader, Read, Write},
};

use api::rpc::snapshot::GZIP;
use aws_lc_rs::digest::{Context, SHA256};
use data_encoding::HEXLOWER;
use flate2::{Compression, read::GzDecoder, write::GzEncoder};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tar::{Archive, Entry, EntryType, Header};

use super::ConsulSnapshotError;
use crate::snapshot::MAGIC;

const META: &str = "meta.json";
const STATE: &str = "state.bin";
const SUMS: &str = "SHA256SUMS";

const OTHER_CONTENT: &str = "it is a gzip file with other content";

/// Largest accepted `state.bin`. Consul keeps the state in memory, and so does Causeway.
const STATE_LEN_MAX: u64 = 8 * 1024 * 1024 * 1024 - 1;

/// Largest accepted size of the other files.
const FILE_LEN_MAX: u64 = 1024 * 1024;

/// Largest accepted padding at the end of the archive.
const PADDING_MAX: u64 = 64 * 1024;

/// Tar files consist of blocks of this size.
const BLOCK_LEN: usize = 512;

/// The content of `meta.json`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ArchiveMeta {
    /// Version of Raft's format.
    pub version: u64,
    #[serde(rename = "ID")]
    pub id: String,
    /// Index and term of the last log entry.
    pub index: u64,
    pub term: u64,
    /// The servers. A restore ignores them.
    peers: Value,
    configuration: ArchiveServers,
    configuration_index: u64,
    /// Of `state.bin`.
    pub size: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct ArchiveServers {
    servers: Value,
}

impl ArchiveMeta {
    pub(super) fn new(index: u64, term: u64) -> Self {
        let servers = Value::Array(Vec::new());
        Self {
            version: 1,
            id: format!("{term}-{index}-0"),
            index,
            term,
            configuration: ArchiveServers { servers },
            configuration_index: 1,
            ..Self::default()
        }
    }
}

/// Computes the checksum of what is read or written, and counts the bytes.
struct Summed<T> {
    inner: T,
    digest: Context,
    len: u64,
}

impl<T> Summed<T> {
    fn new(inner: T) -> Self {
        Self { inner, digest: Context::new(&SHA256), len: 0 }
    }

    fn add(&mut self, data: &[u8]) {
        self.digest.update(data);
        self.len += data.len() as u64;
    }

    /// Returns the checksum in hexadecimal form.
    fn finish(self) -> String {
        HEXLOWER.encode(self.digest.finish().as_ref())
    }
}

impl<R: Read> Read for Summed<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let len = self.inner.read(buffer)?;
        self.add(&buffer[..len]);
        Ok(len)
    }
}

impl<W: Write> Write for Summed<W> {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        let len = self.inner.write(data)?;
        self.add(&data[..len]);
        Ok(len)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}

/// Reads an archive, and verifies its checksums. `read_state` gets the content of `state.bin`.
pub(super) fn read<T>(
    input: impl Read,
    mut read_state: impl FnMut(&mut dyn Read) -> Result<T, ConsulSnapshotError>,
) -> Result<(ArchiveMeta, T), ConsulSnapshotError> {
    let mut unpacked = BufReader::new(GzDecoder::new(input));
    if unpacked.fill_buf()?.starts_with(MAGIC) {
        return Err(ConsulSnapshotError::Compressed);
    }
    if unpacked.fill_buf()?.starts_with(GZIP) {
        return Err(ConsulSnapshotError::CompressedTwice);
    }
    let mut archive = Archive::new(unpacked);
    let mut files = ArchiveFiles::default();
    // Extensions of the format may have any size, and Consul does not use them.
    for entry in archive.entries()?.raw(true) {
        let entry = entry.map_err(|error| match error.kind() {
            // The errors of tar quote the content of the file.
            io::ErrorKind::Other => ConsulSnapshotError::OtherFile(OTHER_CONTENT.to_owned()),
            _ => error.into(),
        })?;
        files.add(entry, &mut read_state)?;
    }
    // Only the end of the compressed data has its checksum.
    let mut padding = archive.into_inner().take(PADDING_MAX + 1);
    if io::copy(&mut padding, &mut io::sink())? > PADDING_MAX {
        return Err(ConsulSnapshotError::Damaged("unexpected data after the end".to_owned()));
    }
    let ArchiveFiles { meta: Some(meta), state: Some(state), expected, sums } = files else {
        return Err(ConsulSnapshotError::OtherFile(format!("{META} or {STATE} is missing")));
    };
    verify(&sums, &expected)?;
    Ok((meta, state))
}

/// The files that were read so far.
struct ArchiveFiles<T> {
    meta: Option<ArchiveMeta>,
    state: Option<T>,
    /// The content of `SHA256SUMS`.
    expected: String,
    /// The checksums of the other files.
    sums: BTreeMap<String, String>,
}

impl<T> Default for ArchiveFiles<T> {
    fn default() -> Self {
        Self { meta: None, state: None, expected: String::new(), sums: BTreeMap::new() }
    }
}

impl<T> ArchiveFiles<T> {
    fn add(
        &mut self,
        entry: Entry<'_, impl Read>,
        read_state: impl FnOnce(&mut dyn Read) -> Result<T, ConsulSnapshotError>,
    ) -> Result<(), ConsulSnapshotError> {
        let name = String::from_utf8_lossy(&entry.path_bytes()).into_owned();
        let len = entry.size();
        let len_max = if name == STATE { STATE_LEN_MAX } else { FILE_LEN_MAX };
        if len > len_max {
            let text = format!("{name} has {len} bytes, the maximum is {len_max}");
            return Err(ConsulSnapshotError::TooLarge(text));
        }
        let mut content = Summed::new(entry);
        match &*name {
            META => {
                let meta = serde_json::from_reader(&mut content);
                self.meta = Some(meta.map_err(|error| {
                    ConsulSnapshotError::Damaged(format!("{META} is invalid: {error}"))
                })?);
            }
            STATE => self.state = Some(read_state(&mut content)?),
            SUMS => _ = content.read_to_string(&mut self.expected)?,
            _ => {
                return Err(ConsulSnapshotError::OtherFile(format!("it contains {name:?}")));
            }
        }
        io::copy(&mut content, &mut io::sink())?;
        if content.len != len {
            return Err(ConsulSnapshotError::Incomplete);
        }
        if name != SUMS && self.sums.insert(name.clone(), content.finish()).is_some() {
            return Err(ConsulSnapshotError::Damaged(format!("it contains {name} twice")));
        }
        Ok(())
    }
}

/// Compares checksums with the content of `SHA256SUMS`.
fn verify(sums: &BTreeMap<String, String>, expected: &str) -> Result<(), ConsulSnapshotError> {
    let expected: BTreeMap<_, _> = expected
        .lines()
        .filter_map(|line| line.split_once("  "))
        .map(|(sum, name)| (name.trim(), sum))
        .collect();
    for (name, sum) in sums {
        if !expected.get(&**name).is_some_and(|expected| expected.eq_ignore_ascii_case(sum)) {
            return Err(ConsulSnapshotError::Damaged(format!("the checksum of {name} is wrong")));
        }
    }
    Ok(())
}

/// Writes an archive. `write_state` writes the content of `state.bin`, and is called twice: the size
/// comes first.
pub(super) fn write(
    out: impl Write,
    meta: ArchiveMeta,
    write_state: impl Fn(&mut dyn Write) -> io::Result<()>,
) -> io::Result<()> {
    let mut state = Summed::new(io::sink());
    write_state(&mut state)?;
    let state_len = state.len;
    let meta = serde_json::to_vec(&ArchiveMeta { size: state_len, ..meta })?;
    let mut meta_sum = Summed::new(io::sink());
    meta_sum.write_all(&meta)?;
    let sums = format!("{}  {META}\n{}  {STATE}\n", meta_sum.finish(), state.finish());

    let mut out = GzEncoder::new(out, Compression::fast());
    write_file(&mut out, META, meta.len() as u64, |out| out.write_all(&meta))?;
    write_file(&mut out, STATE, state_len, |out| write_state(out))?;
    write_file(&mut out, SUMS, sums.len() as u64, |out| out.write_all(sums.as_bytes()))?;
    out.write_all(&[0; 2 * BLOCK_LEN])?;
    out.finish()?.flush()
}

fn write_file(
    out: &mut dyn Write,
    name: &str,
    len: u64,
    write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> io::Result<()> {
    let mut header = Header::new_ustar();
    header.set_path(name)?;
    header.set_entry_type(EntryType::Regular);
    header.set_mode(0o600);
    header.set_mtime(0);
    header.set_size(len);
    header.set_cksum();
    out.write_all(header.as_bytes())?;
    write(out)?;
    let padding = len.next_multiple_of(BLOCK_LEN as u64) - len;
    out.write_all(&[0; BLOCK_LEN][..padding as usize])
}

//! Snapshots of Consul as files.

use std::{fs::File, io::Seek, path::Path};

use anyhow::anyhow;
use api::rpc::snapshot::GZIP;
use state::{
    consul_snapshot::{self, ArchiveMeta, ConsulRecord},
    snapshot::gzip,
};

use super::reader::{open_file, read_start};

/// Opens a file if it is a snapshot of Consul. `None` for other files.
pub fn open(path: &Path) -> anyhow::Result<Option<File>> {
    let mut file = open_file(path)?;
    let start = read_start(&mut file, path)?;
    if !start.starts_with(GZIP) || gzip::is_gzipped(&start) {
        return Ok(None);
    }
    file.rewind()?;
    Ok(Some(file))
}

/// Verifies a file, and calls `visit` for each record.
pub fn inspect(
    file: &File,
    path: &Path,
    visit: impl FnMut(ConsulRecord<'_>),
) -> anyhow::Result<ArchiveMeta> {
    consul_snapshot::inspect(file, visit)
        .map_err(|error| anyhow!("Error reading snapshot: {} is {error}", path.display()))
}

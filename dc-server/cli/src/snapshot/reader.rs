//! Reads and verifies the frames of a snapshot file. Only one frame is in memory at a time.

use std::{
    fs::File,
    io::{self, Cursor, Read},
    path::Path,
};

use anyhow::{Context, anyhow};
use flate2::read::MultiGzDecoder;
use state::snapshot::{
    frames::{Frame, FrameReader, SnapshotFormatError},
    gzip,
    sections::FrameContent,
};

use super::save::open_error;

/// Size of the parts that are read from the file.
const CHUNK_LEN: usize = 256 * 1024;

/// The content of a file.
type Content = Box<dyn Read + Send>;

/// Returns the content of a file, decompressed if it is a compressed snapshot of Causeway.
fn content(mut file: File, path: &Path) -> anyhow::Result<Content> {
    let start = read_start(&mut file, path)?;
    let is_gzipped = gzip::is_gzipped(&start);
    let whole = Cursor::new(start).chain(file);
    Ok(if is_gzipped { Box::new(MultiGzDecoder::new(whole)) } else { Box::new(whole) })
}

/// Reads enough of a file to tell its format.
pub(super) fn read_start(file: &mut File, path: &Path) -> anyhow::Result<Vec<u8>> {
    let mut start = Vec::new();
    let read = file.take(gzip::START_LEN as u64).read_to_end(&mut start);
    read.with_context(|| format!("Error reading snapshot: {}", path.display()))?;
    Ok(start)
}

/// A file that is verified while it is read.
pub struct SnapshotReader {
    content: Content,
    name: String,
    frames: FrameReader,
    len: u64,
}

impl SnapshotReader {
    pub fn open(path: &Path) -> anyhow::Result<Self> {
        let file = File::open(path).map_err(|error| open_error(path, &error))?;
        Self::new(file, path)
    }

    /// Reads an open file. Errors contain `path`.
    pub fn new(file: File, path: &Path) -> anyhow::Result<Self> {
        let name = path.display().to_string();
        Ok(Self { content: content(file, path)?, name, frames: FrameReader::default(), len: 0 })
    }

    /// Returns the next frame; `None` after the last one, if the whole file is valid.
    pub fn next_frame(&mut self) -> anyhow::Result<Option<Frame>> {
        loop {
            let next = self.frames.next_frame().map_err(|error| self.invalid(&error))?;
            if next.is_some() {
                return Ok(next);
            }
            let mut chunk = vec![0; CHUNK_LEN];
            let len = self.content.read(&mut chunk).map_err(|error| self.unreadable(&error))?;
            if len == 0 {
                self.frames.finish().map_err(|error| self.invalid(&error))?;
                return Ok(None);
            }
            self.frames.feed(&chunk[..len]);
            self.len += len as u64;
        }
    }

    /// Returns the next frame, decoded.
    pub fn next_content(&mut self) -> anyhow::Result<Option<(Frame, FrameContent)>> {
        let Some(frame) = self.next_frame()? else { return Ok(None) };
        let content = frame.content().map_err(|error| self.invalid(&error))?;
        Ok(Some((frame, content)))
    }

    /// Returns the number of bytes that were read, after decompression.
    pub fn bytes_read(&self) -> u64 {
        self.len
    }

    fn unreadable(&self, error: &io::Error) -> anyhow::Error {
        if error.raw_os_error().is_some() {
            return anyhow!("Error reading snapshot: {}: {error}", self.name);
        }
        self.invalid(&gzip::damaged(self.len, error))
    }

    fn invalid(&self, error: &SnapshotFormatError) -> anyhow::Error {
        anyhow!("Error reading snapshot: {} is {error}", self.name)
    }
}

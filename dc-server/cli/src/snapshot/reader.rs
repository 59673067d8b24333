//! Reads and verifies the frames of a snapshot file. Only one frame is in memory at a time.

use std::{
    fs::File,
    io::{self, Cursor, Read},
    path::Path,
};

use anyhow::{Context, anyhow};
use client::go_error_text;
use flate2::read::MultiGzDecoder;
use state::snapshot::{
    frames::{Frame, FrameReader, SnapshotFormatError},
    gzip,
    sections::FrameContent,
};

/// Size of the parts that are read from the file.
const CHUNK_LEN: usize = 256 * 1024;

/// An error has the form of Consul's.
pub(super) fn open_file(path: &Path) -> anyhow::Result<File> {
    File::open(path).map_err(|error| {
        anyhow!("Error opening snapshot file: open {}: {}", path.display(), go_error_text(&error))
    })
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
    /// Decompressed if the file is a compressed snapshot of Causeway.
    content: Box<dyn Read + Send>,
    name: String,
    frames: FrameReader,
    len: u64,
}

impl SnapshotReader {
    pub fn open(path: &Path) -> anyhow::Result<Self> {
        Self::new(open_file(path)?, path)
    }

    /// Reads an open file. Errors contain `path`.
    pub fn new(mut file: File, path: &Path) -> anyhow::Result<Self> {
        let start = read_start(&mut file, path)?;
        let is_gzipped = gzip::is_gzipped(&start);
        let whole = Cursor::new(start).chain(file);
        let content: Box<dyn Read + Send> =
            if is_gzipped { Box::new(MultiGzDecoder::new(whole)) } else { Box::new(whole) };

        let name = path.display().to_string();
        Ok(Self { content, name, frames: FrameReader::default(), len: 0 })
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

    /// Reads the rest of the file, and returns the length of the whole content.
    pub(super) fn verify(mut self) -> anyhow::Result<u64> {
        while self.next_frame()?.is_some() {}
        Ok(self.len)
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

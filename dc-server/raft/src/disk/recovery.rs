//! Finds the end of the log. Distinguishes the remains of a power failure or a full disk from
//! damage.
//!
//! ```text
//! r-...0.wal   [records..............]
//! r-...4.wal   [records....][incomplete record][free space]    removed: never reported as durable
//! r-...8.wal   [] or [part of the first record]    file removed: it was just being created
//! ```
//!
//! A file gets its first record only after the previous file is durable. So files without a record
//! at the end of the log come from an interrupted change of files, and the last file before them is
//! the newest. What the last flush wrote into it may be incomplete, in any order of its pages, and
//! is removed from the first unreadable record on. An unreadable record anywhere else was durable
//! before: dropping it and the following records would lose acknowledged writes, so the server
//! refuses to start, and reports the file and the offset.
//!
//! Each flush begins with a vote, even if it has not changed. So an unreadable record before a vote
//! was durable. Version 0.1.0 did not write these votes, but only ever appended to files. There, an
//! unreadable record before any other one was durable.
//!
//! The newest file is rewritten before it is used. The contents that the operating system shows may
//! exist only in memory: the process was killed before a flush, or a flush failed, and the system
//! does not retry it.

use std::{io, path::Path};

use super::{
    DiskError,
    directory::{Directory, OpenFile},
    record::{LogRecord, RECORD_KINDS, RECORD_LEN_MIN},
};

/// A damaged log file.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{file} is damaged at offset {offset}: {why}. If a majority of the other servers is healthy, remove the data \
     directory, so that this server joins again as a new one. Otherwise, restore the file from a backup"
)]
pub struct DamagedLogFile {
    pub file: String,
    /// Where the first unreadable record starts.
    pub offset: u64,
    pub why: String,
}

/// Checks the files of a log, removes what an interrupted write has left at its end, and rewrites
/// the newest file durably. Returns the names of the remaining files, oldest first.
pub(super) fn recover(dir: &impl Directory) -> Result<Vec<String>, DiskError> {
    let mut files = dir.list().map_err(|source| DiskError::io(dir.path(), source))?;
    files.retain(|name| name.ends_with(".wal"));
    // The names contain the offset with a fixed number of digits, so this sorts the files by
    // offset.
    files.sort();
    remove_empty_files(dir, &mut files)?;

    let Some((newest, ended)) = files.split_last() else { return Ok(files) };
    for name in ended {
        let bytes = read(dir, name)?;
        if let Some(unreadable) = first_unreadable(&bytes) {
            return Err(damage(&dir.path().join(name), unreadable, "there are later files"));
        }
    }

    let path = dir.path().join(newest);
    let mut bytes = read(dir, newest)?;
    if let Some(unreadable) = first_unreadable(&bytes) {
        if let Some(valid) = proof_of_damage(&bytes, unreadable.offset) {
            let evidence = format!("there is a valid record at offset {valid}");
            return Err(damage(&path, unreadable, &evidence));
        }
        let offset = unreadable.offset;
        let removed = used_len(&bytes).saturating_sub(unreadable.offset);
        if removed > 0 {
            tracing::warn!(file = %path.display(), offset, removed, why = unreadable.why, "removing an incomplete record from the Raft log");
        }
        bytes.truncate(offset);
    }

    rewrite(dir, newest, &bytes).map_err(|source| DiskError::io(&path, source))?;
    Ok(files)
}

/// Removes the files at the end of the log that contain no readable record. Reports damage if that
/// would remove the only file, and earlier files have existed.
fn remove_empty_files(dir: &impl Directory, files: &mut Vec<String>) -> Result<(), DiskError> {
    while let Some(last) = files.last() {
        let path = dir.path().join(last);
        let bytes = read(dir, last)?;
        if LogRecord::decode(&bytes).is_ok() || readable_after(&bytes, 0).next().is_some() {
            return Ok(());
        }
        if files.len() == 1 && !file_start(last).is_ok_and(|start| start == 0) {
            let unreadable =
                UnreadableRecord { offset: 0, why: "it contains no record".to_owned() };
            return Err(damage(&path, unreadable, "the previous files are gone"));
        }
        tracing::warn!(file = %path.display(), len = bytes.len(), "removing a Raft log file without records");
        dir.remove(last).map_err(|source| DiskError::io(&path, source))?;
        dir.sync().map_err(|source| DiskError::io(dir.path(), source))?;
        files.pop();
    }
    Ok(())
}

/// Returns the name of the file that starts at an offset of the log: 20 digits in groups of three.
/// The offset 4,194,304 gives `r-00_000_000_000_004_194_304.wal`.
pub(super) fn file_name(start: u64) -> String {
    let digits = format!("{start:020}");
    let groups: Vec<&str> =
        (0..7_usize).map(|group| &digits[(group * 3).saturating_sub(1)..group * 3 + 2]).collect();
    format!("r-{}.wal", groups.join("_"))
}

/// Returns the offset in the log at which a file starts. It is encoded in the file's name.
pub(super) fn file_start(name: &str) -> io::Result<u64> {
    let digits: String = name.chars().filter(char::is_ascii_digit).collect();
    digits.parse().map_err(|_| io::Error::new(io::ErrorKind::InvalidData, "its name is no offset"))
}

struct UnreadableRecord {
    offset: usize,
    why: String,
}

/// Returns where and why decoding the records of a file first fails; `None` if it never does.
/// Preallocated space after the last record counts as unreadable, too.
fn first_unreadable(bytes: &[u8]) -> Option<UnreadableRecord> {
    let mut offset = 0;
    while offset < bytes.len() {
        match LogRecord::decode(&bytes[offset..]) {
            Ok((_, len)) => offset += len,
            Err(error) => return Some(UnreadableRecord { offset, why: error.to_string() }),
        }
    }
    None
}

/// Returns the offset of a later record which proves that the unreadable record at `offset` was
/// durable, and so is damaged. `None` if it may be part of an incomplete last flush.
fn proof_of_damage(bytes: &[u8], offset: usize) -> Option<usize> {
    let has_flush_marks =
        LogRecord::decode(bytes).is_ok_and(|(first, _)| first.announces_flush_marks());
    let mut later = readable_after(bytes, offset);
    later.find(|(_, record)| record.begins_flush() || !has_flush_marks).map(|(start, _)| start)
}

/// Returns the readable records that start after `offset`, with their offsets. It tries each byte,
/// so it also finds records behind a damaged one.
fn readable_after(bytes: &[u8], offset: usize) -> impl Iterator<Item = (usize, LogRecord)> {
    let end = used_len(bytes).min(bytes.len().saturating_sub(RECORD_LEN_MIN - 1));
    (offset + 1..end).filter_map(|start| {
        let candidate = &bytes[start..];
        let may_be_record = matches!(candidate, [0, 0, 0, kind, ..] if *kind < RECORD_KINDS);
        let record = may_be_record.then(|| LogRecord::decode(candidate).ok()).flatten();
        record.map(|(record, _)| (start, record))
    })
}

/// Returns the length without the zeros at the end, which is mostly free space.
fn used_len(bytes: &[u8]) -> usize {
    const ZEROS: [u8; 1024] = [0; 1024];
    let mut used = bytes;
    while let Some(rest) = used.strip_suffix(&ZEROS) {
        used = rest;
    }
    used.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1)
}

/// Replaces the contents of a file durably. Syncs the directory, too: a killed process may have
/// created or removed a file without doing so.
fn rewrite(dir: &impl Directory, name: &str, bytes: &[u8]) -> io::Result<()> {
    let file = dir.open(name)?;
    file.set_len(bytes.len() as u64)?;
    file.write(0, bytes)?;
    file.sync_all()?;
    dir.sync()
}

fn read(dir: &impl Directory, name: &str) -> Result<Vec<u8>, DiskError> {
    dir.read(name).map_err(|source| DiskError::io(&dir.path().join(name), source))
}

fn damage(path: &Path, unreadable: UnreadableRecord, evidence: &str) -> DiskError {
    let UnreadableRecord { offset, why } = unreadable;
    let file = path.display().to_string();
    DamagedLogFile { file, offset: offset as u64, why: format!("{why}, but {evidence}") }.into()
}

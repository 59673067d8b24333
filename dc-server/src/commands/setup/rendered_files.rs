//! Writes the rendered files without discarding an edit.
//!
//! A record has the hash of each file as `render` last wrote it in this copy of the directory. A file
//! with another hash was edited. The record is saved with the old and the new hashes before the first
//! write, so that an interrupted run does not look like an edit.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
};

use anyhow::{Context, ensure};
use api::acl_record::sha256_hex;
use host::files::PRIVATE_FILE_MODE;

use super::directory::SetupDirectory;

const RECORD_FILE: &str = "bundles/.hashes";

type FileHashes = BTreeMap<String, BTreeSet<String>>;

pub(super) struct RenderedFile {
    pub path: String,
    pub content: Vec<u8>,
    pub mode: u32,
    pub kind: FileKind,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum FileKind {
    /// Follows the inventory, so an edit stops the command.
    Data,
    /// The same in every federation, so an edited file stays.
    Template,
}

/// The files that `render` is about to write.
pub(super) struct PendingFiles<'a> {
    directory: &'a SetupDirectory,
    files: Vec<RenderedFile>,
    record: FileHashes,
    /// The edited templates whose present version this copy of the directory has not seen yet.
    pub outdated: Vec<String>,
}

impl RenderedFile {
    pub(super) fn private(path: String, content: impl Into<Vec<u8>>, kind: FileKind) -> Self {
        Self { path, content: content.into(), mode: PRIVATE_FILE_MODE, kind }
    }
}

impl<'a> PendingFiles<'a> {
    /// Changes nothing. Fails if a file with data was edited.
    pub(super) fn check(
        directory: &'a SetupDirectory,
        files: Vec<RenderedFile>,
    ) -> anyhow::Result<Self> {
        let record = directory.read_json(RECORD_FILE)?.unwrap_or_default();
        let mut pending = Self { directory, files: Vec::new(), record, outdated: Vec::new() };
        pending.add(files)?;
        Ok(pending)
    }

    pub(super) fn add(&mut self, files: Vec<RenderedFile>) -> anyhow::Result<()> {
        for file in files {
            let found =
                fs::read(self.directory.path(&file.path)).ok().map(|bytes| sha256_hex(&bytes));
            let new = sha256_hex(&file.content);
            let written = self.record.entry(file.path.clone()).or_default();
            let is_edited = found.is_some_and(|found| found != new && !written.contains(&found));

            match file.kind {
                FileKind::Template if is_edited => {
                    if !written.contains(&new) {
                        self.outdated.push(file.path);
                    }
                    *written = BTreeSet::from([new]);
                    continue;
                }
                FileKind::Template => {}
                // Without a record, the file comes from another copy of the directory.
                FileKind::Data => ensure!(
                    !is_edited || written.is_empty(),
                    "{} was edited, and would be replaced: move your change to a file of your own, delete \
                     this file, and repeat the command",
                    file.path
                ),
            }
            written.insert(new);
            self.files.push(file);
        }
        Ok(())
    }

    /// Returns the paths of the files that have changed.
    pub(super) fn write(mut self) -> anyhow::Result<BTreeSet<String>> {
        self.directory.write_json(RECORD_FILE, &self.record)?;
        let mut changed = BTreeSet::new();
        for RenderedFile { path, content, mode, .. } in self.files {
            if self.directory.write(&path, &content, mode)? {
                changed.insert(path.clone());
            }
            self.record.insert(path, BTreeSet::from([sha256_hex(&content)]));
        }
        self.directory.write_json(RECORD_FILE, &self.record)?;
        Ok(changed)
    }
}

/// Renames the scripts of version 0.6.0, which list the machines themselves. Returns their new names.
pub(super) fn set_aside(
    directory: &SetupDirectory,
    scripts: &[RenderedFile],
) -> anyhow::Result<Vec<String>> {
    let mut renamed = Vec::new();
    for script in scripts {
        let path = directory.path(&script.path);
        if fs::read_to_string(&path).is_ok_and(|text| !text.contains("bundles/.machines")) {
            let name = format!("{}.orig", script.path);
            fs::rename(path, directory.path(&name))
                .with_context(|| format!("cannot rename {}", script.path))?;
            renamed.push(name);
        }
    }
    Ok(renamed)
}

//! The files of a bundle on its machine.
//!
//! The manifest of the last installation says which files belong to `setup`. All others are the user's,
//! and are never changed. Each file is replaced atomically, with its owner and mode already set.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File, Permissions},
    io::{self, ErrorKind, Read},
    os::unix::fs::{MetadataExt, PermissionsExt, chown, symlink},
    path::{Path, PathBuf},
};

use anyhow::{Context, ensure};
use api::acl_record::sha256_hex;
use host::files::{self, PRIVATE_FILE_MODE, new_file};
use time::Date;
use topology::NodeRole;

use crate::commands::setup::bundle::{
    GENERATED_FILES, MANIFEST_FILE, Manifest, UNITS_DIR, file_mode,
};

/// The directory that the paths in a bundle refer to.
const CONFIG_DIR: &str = "/etc/causeway.d";

/// Agents ignore subdirectories.
const STAGE_DIR: &str = ".staged";

pub(super) struct ReceivedBundle {
    pub manifest: Manifest,
    /// By their paths in the archive, without the manifest.
    files: BTreeMap<String, String>,
}

pub(super) struct MachineFiles {
    directory: PathBuf,
    /// The group of the directory, which the package has set to that of the agent.
    group: u32,
    /// `None` before the first installation.
    pub manifest: Option<Manifest>,
    _lock: File,
}

/// The configuration directory as it will be. Dropping it deletes it.
pub(super) struct StagedDirectory(PathBuf);

impl ReceivedBundle {
    pub(super) fn read(input: impl Read) -> anyhow::Result<Self> {
        const INVALID: &str = "standard input is not a complete bundle of this version: render it again, and pass it with <";
        let mut files = read_archive(input).context(INVALID)?;
        let manifest = files.remove(MANIFEST_FILE).context(INVALID)?;
        let manifest: Manifest = serde_json::from_str(&manifest).context(INVALID)?;

        let hashes = files.iter().map(|(path, text)| (path.clone(), sha256_hex(text.as_bytes())));
        let has_plain_names =
            files.keys().all(|path| !path.strip_prefix(UNITS_DIR).unwrap_or(path).contains('/'));
        ensure!(has_plain_names && BTreeMap::from_iter(hashes) == manifest.files, INVALID);
        Ok(Self { manifest, files })
    }
}

fn read_archive(input: impl Read) -> io::Result<BTreeMap<String, String>> {
    let mut files = BTreeMap::new();
    for entry in tar::Archive::new(input).entries()? {
        let entry = entry?;
        files.insert(entry.path()?.to_string_lossy().into_owned(), io::read_to_string(entry)?);
    }
    Ok(files)
}

impl MachineFiles {
    /// Waits until another installation has ended.
    pub(super) fn open(directory: &Path) -> anyhow::Result<Self> {
        let lock = File::open(directory).with_context(|| {
            format!(
                "cannot open {}: install the package, and run this as root",
                directory.display()
            )
        })?;
        lock.lock()?;

        let path = directory.join(MANIFEST_FILE);
        let manifest =
            read_existing(&path)?.map(|bytes| serde_json::from_slice(&bytes)).transpose();
        let manifest =
            manifest.with_context(|| format!("{} is damaged: delete it", path.display()))?;
        Ok(Self {
            directory: directory.to_owned(),
            group: lock.metadata()?.gid(),
            manifest,
            _lock: lock,
        })
    }

    pub(super) fn check_revision(&self, bundle: &ReceivedBundle) -> anyhow::Result<()> {
        let Some(installed) = &self.manifest else { return Ok(()) };
        bundle.manifest.revisions.ensure_builds_on(installed.revisions.latest(), "this machine")
    }

    /// Fails if a server would accept a revoked certificate again. No option overrides this.
    pub(super) fn check_revocations(
        &self,
        bundle: &ReceivedBundle,
        today: Date,
    ) -> anyhow::Result<()> {
        let revoked = self.manifest.iter().flat_map(|installed| &installed.revoked);
        let dropped = revoked
            .filter(|issued| issued.expires > today && !bundle.manifest.revoked.contains(issued));
        let holders = BTreeSet::from_iter(dropped.map(|issued| issued.holder.as_str()));
        ensure!(
            holders.is_empty() || bundle.manifest.agent.role != NodeRole::Server,
            "nothing was changed, because the revoked certificate of {} would be valid again: render with \
             -evict=NAME, or remove the machine from the file. If your secrets have never had that certificate, \
             delete {} here, and replace the CA",
            Vec::from_iter(holders).join(", "),
            self.path(MANIFEST_FILE).display()
        );
        Ok(())
    }

    /// Returns the files that the bundle would replace or delete, although a user has written them here.
    pub(super) fn find_edited(&self, bundle: &ReceivedBundle) -> anyhow::Result<Vec<PathBuf>> {
        let mut edited = Vec::new();
        for name in BTreeSet::from_iter(bundle.files.keys().chain(self.installed_files())) {
            // The package has an agent.hcl, and the bundles of version 0.6.0 have no manifest.
            if self.manifest.is_none() && GENERATED_FILES.contains(&name.as_str()) {
                continue;
            }
            let path = self.path(name);
            let Some(hash) = read_existing(&path)?.map(|bytes| sha256_hex(&bytes)) else {
                continue;
            };
            let mut manifests = self.manifest.iter().chain([&bundle.manifest]);
            if !manifests.any(|manifest| manifest.files.get(name) == Some(&hash)) {
                edited.push(path);
            }
        }
        Ok(edited)
    }

    /// Combines the agent's files in the bundle with links to the user's files.
    pub(super) fn stage(&self, bundle: &ReceivedBundle) -> anyhow::Result<StagedDirectory> {
        let staged = StagedDirectory(self.directory.join(STAGE_DIR));
        // An interrupted run may have left it behind.
        staged.delete();
        self.create_dir(staged.path(), 0o750)?;

        for entry in fs::read_dir(&self.directory)? {
            let name = entry?.file_name();
            let mut replaced = bundle.files.keys().chain(self.installed_files());
            if name != STAGE_DIR && !replaced.any(|other| name == other.as_str()) {
                symlink(Path::new("..").join(&name), staged.path().join(&name))?;
            }
        }
        let staged_prefix = format!("{}/", staged.path().display());
        for (name, text) in bundle.files.iter().filter(|(name, _)| !name.starts_with(UNITS_DIR)) {
            let mut text = text.clone();
            for file in GENERATED_FILES {
                text = text
                    .replace(&format!("{CONFIG_DIR}/{file}"), &format!("{staged_prefix}{file}"));
            }
            self.write(&staged.path().join(name), &text, file_mode(name))?;
        }
        Ok(staged)
    }

    pub(super) fn replace(&self, bundle: &ReceivedBundle) -> anyhow::Result<()> {
        for (name, text) in &bundle.files {
            let path = self.path(name);
            if let Some(parent) = path.parent().filter(|parent| !parent.exists()) {
                self.create_dir(parent, 0o755)?;
            }
            self.write(&path, text, file_mode(name))?;
        }
        for name in self.installed_files().filter(|name| !bundle.files.contains_key(*name)) {
            files::remove(&self.path(name)).with_context(|| format!("cannot delete {name}"))?;
        }
        Ok(())
    }

    pub(super) fn save_manifest(&self, bundle: &ReceivedBundle) -> anyhow::Result<()> {
        let text = serde_json::to_string_pretty(&bundle.manifest)?;
        self.write(&self.path(MANIFEST_FILE), &text, file_mode(MANIFEST_FILE))
    }

    fn installed_files(&self) -> impl Iterator<Item = &String> {
        self.manifest.iter().flat_map(|manifest| manifest.files.keys())
    }

    /// Returns the place for a path in the archive. `/etc/causeway` is beside `/etc/causeway.d`.
    fn path(&self, name: &str) -> PathBuf {
        match name.strip_prefix(UNITS_DIR) {
            Some(name) => self.directory.with_file_name("causeway").join(name),
            None => self.directory.join(name),
        }
    }

    fn create_dir(&self, path: &Path, mode: u32) -> anyhow::Result<()> {
        let created = fs::create_dir(path).and_then(|()| self.share(path, mode));
        created.with_context(|| format!("cannot create {}", path.display()))
    }

    fn write(&self, path: &Path, text: &str, mode: u32) -> anyhow::Result<()> {
        let draft = path.with_added_extension("causeway-new");
        new_file::replace(&draft, text.as_bytes(), PRIVATE_FILE_MODE)
            .and_then(|()| self.share(&draft, mode))
            .and_then(|()| fs::rename(&draft, path))
            .with_context(|| format!("cannot write {}", path.display()))
    }

    /// Sets the mode regardless of the umask.
    fn share(&self, path: &Path, mode: u32) -> io::Result<()> {
        chown(path, None, Some(self.group))?;
        fs::set_permissions(path, Permissions::from_mode(mode))
    }
}

fn read_existing(path: &Path) -> anyhow::Result<Option<Vec<u8>>> {
    match fs::read(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        read => read.map(Some).with_context(|| format!("cannot read {}", path.display())),
    }
}

impl StagedDirectory {
    pub(super) fn path(&self) -> &Path {
        &self.0
    }

    /// A directory that stays does no harm to the agent, and the next run cannot create it and says so.
    fn delete(&self) {
        let _absent = fs::remove_dir_all(&self.0);
    }
}

impl Drop for StagedDirectory {
    fn drop(&mut self) {
        self.delete();
    }
}

#[cfg(test)]
mod tests;

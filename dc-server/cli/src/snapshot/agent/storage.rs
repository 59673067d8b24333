//! Where snapshots are stored.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use anyhow::Context;
use tokio_util::sync::CancellationToken;

use super::{names::StoredFile, s3::S3Storage, settings::StorageSettings};

pub(super) enum Storage {
    /// A directory.
    Local(PathBuf),
    S3(Box<S3Storage>),
}

impl Storage {
    pub(super) fn open(settings: &StorageSettings) -> anyhow::Result<Self> {
        match settings {
            StorageSettings::Local(dir) => {
                fs::create_dir_all(dir)
                    .with_context(|| format!("cannot create the directory {}", dir.display()))?;
                Ok(Self::Local(dir.clone()))
            }
            StorageSettings::S3(settings) => S3Storage::new(settings).map(Box::new).map(Self::S3),
        }
    }

    /// Returns the local file that a snapshot is received in before [`Self::store`].
    pub(super) fn local_file(&self, name: &str) -> PathBuf {
        match self {
            Self::Local(dir) => dir.join(name),
            Self::S3(storage) => storage.settings.scratch_dir.join(name),
        }
    }

    /// Stores a snapshot from its complete and verified local file. After an error or if `stop` is
    /// canceled, the storage does not contain it.
    pub(super) async fn store(
        &self,
        file: &Path,
        stored: &StoredFile,
        stop: &CancellationToken,
    ) -> anyhow::Result<()> {
        match self {
            // It is in its place.
            Self::Local(_) => Ok(()),
            Self::S3(storage) => {
                let uploaded = storage.upload(file, stored, stop).await;
                if let Err(error) = fs::remove_file(file) {
                    tracing::warn!(file = %file.display(), %error, "could not delete the local copy");
                }
                uploaded
            }
        }
    }

    /// Returns whether old snapshots can be deleted. Otherwise, each one replaces the last.
    pub(super) fn keeps_old_snapshots(&self) -> bool {
        match self {
            Self::Local(_) => true,
            Self::S3(storage) => storage.settings.static_name.is_none(),
        }
    }

    /// Lists the files whose names begin with `prefix`.
    pub(super) async fn list(&self, prefix: &str) -> anyhow::Result<Vec<StoredFile>> {
        match self {
            Self::Local(dir) => {
                list_dir(dir, prefix).with_context(|| format!("cannot list {}", dir.display()))
            }
            Self::S3(storage) => storage.list(prefix).await,
        }
    }

    pub(super) async fn delete(&self, name: &str) -> anyhow::Result<()> {
        match self {
            Self::Local(dir) => Ok(fs::remove_file(dir.join(name))?),
            Self::S3(storage) => storage.delete(name).await,
        }
    }
}

fn list_dir(dir: &Path, prefix: &str) -> io::Result<Vec<StoredFile>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if let Ok(name) = entry.file_name().into_string()
            && name.starts_with(prefix)
        {
            files.push(StoredFile { name, len: entry.metadata()?.len() });
        }
    }
    Ok(files)
}

//! The directory with captured files, and the archive that is created from it.

use std::{
    fs::{self, DirBuilder, File},
    io,
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
};

use anyhow::Context;
use flate2::{Compression, write::GzEncoder};
use host::files::{PRIVATE_FILE_MODE, new_file::NewFile};
use serde_json::Value;

/// A new directory that only its owner can read.
pub(super) struct CaptureDir(PathBuf);

impl CaptureDir {
    pub(super) fn create(path: PathBuf) -> anyhow::Result<Self> {
        match DirBuilder::new().mode(0o700).create(&path) {
            Ok(()) => Ok(Self(path)),
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                anyhow::bail!("output directory already exists: {}", path.display())
            }
            Err(error) => Err(error)
                .with_context(|| format!("cannot create the directory {}", path.display())),
        }
    }

    pub(super) fn create_file(&self, name: &str) -> io::Result<File> {
        File::create(self.0.join(name))
    }

    pub(super) fn write(&self, name: &str, content: &[u8]) -> io::Result<()> {
        fs::write(self.0.join(name), content)
    }

    pub(super) fn write_json(&self, name: &str, value: &Value) -> anyhow::Result<()> {
        Ok(self.write(name, &serde_json::to_vec_pretty(value)?)?)
    }

    /// Keeps the directory and returns its path.
    pub(super) fn keep(self) -> PathBuf {
        self.0
    }

    /// Creates the archive, removes the directory, and returns the path of the archive.
    pub(super) fn pack(self) -> anyhow::Result<PathBuf> {
        let mut archive = self.0.clone();
        archive.as_mut_os_string().push(".tar.gz");
        self.write_archive(&archive).with_context(|| {
            let archive = archive.display();
            let files = self.0.display();
            format!("cannot write {archive}; the files remain in {files}")
        })?;
        fs::remove_dir_all(&self.0)?;
        Ok(archive)
    }

    fn write_archive(&self, path: &Path) -> io::Result<()> {
        let file = NewFile::create(path, PRIVATE_FILE_MODE)?;
        let mut archive = tar::Builder::new(GzEncoder::new(file, Compression::default()));
        archive.append_dir_all(self.0.file_name().unwrap_or_default(), &self.0)?;
        archive.into_inner()?.finish()?.publish()
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use flate2::read::GzDecoder;

    use super::*;

    #[test]
    fn archive_replaces_the_directory() {
        let parent = tempfile::tempdir().unwrap();
        let path = parent.path().join("a.b");
        let dir = CaptureDir::create(path.clone()).unwrap();
        assert!(CaptureDir::create(path.clone()).is_err());
        dir.write("agent.json", b"{}").unwrap();
        let archive = dir.pack().unwrap();
        assert_eq!(archive, parent.path().join("a.b.tar.gz"));
        assert_eq!(fs::read_dir(parent.path()).unwrap().count(), 1);
        let mut files = tar::Archive::new(GzDecoder::new(File::open(archive).unwrap()));
        let files = files.entries().unwrap().map(|entry| {
            let mut entry = entry.unwrap();
            let mut text = String::new();
            entry.read_to_string(&mut text).unwrap();
            (entry.path().unwrap().into_owned(), text)
        });
        let files: Vec<_> =
            files.filter(|(path, _)| path.extension().is_some_and(|it| it == "json")).collect();
        assert_eq!(files, [("a.b/agent.json".into(), "{}".to_owned())]);
    }
}

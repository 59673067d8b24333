//! The PID file of an agent. It exists while the agent runs.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use anyhow::Context;
use tracing::error;

pub(super) struct PidFile(PathBuf);

impl PidFile {
    /// Writes into an existing file, because the agent may not be allowed to create one.
    pub(super) fn write(path: &Path) -> anyhow::Result<Self> {
        fs::write(path, format!("{}\n", std::process::id()))
            .with_context(|| format!("cannot write the PID file {}", path.display()))?;
        Ok(Self(path.to_owned()))
    }

    /// Removes the file, but no link, pipe or device.
    fn remove(&self) -> io::Result<()> {
        let file = fs::canonicalize(&self.0)?;
        if fs::metadata(&file)?.is_file() { fs::remove_file(file) } else { Ok(()) }
    }
}

impl Drop for PidFile {
    fn drop(&mut self) {
        match self.remove() {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => error!(path = %self.0.display(), %error, "could not remove the PID file"),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn only_files_are_removed() {
        let dir = tempfile::tempdir().unwrap();
        let [file, link, device] = ["file", "link", "device"].map(|name| dir.path().join(name));
        symlink("file", &link).unwrap();
        symlink("/dev/null", &device).unwrap();
        for path in [&file, &link] {
            let written = PidFile::write(path).unwrap();
            let text = fs::read_to_string(&file).unwrap();
            assert_eq!(text, format!("{}\n", std::process::id()));
            drop(written);
            assert!(!file.exists());
        }
        drop(PidFile::write(&device).unwrap());
        assert!(link.is_symlink() && device.exists());
    }
}

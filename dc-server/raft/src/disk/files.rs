//! A disk in a directory.
//!
//! The log has its own thread. Snapshot files are accessed in chunks of at most 1 MiB on tokio's
//! threads for blocking work.

use std::{
    fs::{self, File, OpenOptions},
    io,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    thread,
};

use api::rpc::SendFuture;
use bytes::Bytes;
use futures::executor::block_on;

use super::{Disk, DiskError, Wal, directory::SystemDirectory, wal::FileLog};

#[derive(Debug, Clone)]
pub struct FileDisk {
    log: PathBuf,
    snapshots: PathBuf,
}

impl FileDisk {
    /// Uses a directory. Creates it and its subdirectories if necessary.
    pub fn open(dir: &Path) -> Result<Self, DiskError> {
        let files = Self { log: dir.join("log"), snapshots: dir.join("snapshots") };
        for dir in [&files.log, &files.snapshots] {
            fs::create_dir_all(dir).map_err(|source| DiskError::io(dir, source))?;
        }
        sync_dir(dir).map_err(|source| DiskError::io(dir, source))?;
        Ok(files)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.snapshots.join(name)
    }
}

fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> SendFuture<io::Result<T>> {
    Box::pin(async move {
        tokio::task::spawn_blocking(work).await.unwrap_or_else(|error| Err(io::Error::other(error)))
    })
}

impl Disk for FileDisk {
    fn run(&self, task: SendFuture<()>) -> io::Result<()> {
        let thread = thread::Builder::new().name("raft-log".to_owned());
        thread.spawn(move || block_on(task)).map(drop)
    }

    fn open_log(&self) -> Result<Box<dyn Wal>, DiskError> {
        let directory =
            SystemDirectory::new(&self.log).map_err(|source| DiskError::io(&self.log, source))?;
        Ok(Box::new(FileLog::open(directory)?))
    }

    fn append(&self, name: &str, offset: u64, data: Bytes) -> SendFuture<io::Result<()>> {
        let path = self.path(name);
        blocking(move || {
            let start_over = offset == 0;
            let file =
                OpenOptions::new().write(true).create(true).truncate(start_over).open(path)?;
            file.write_all_at(&data, offset)
        })
    }

    fn publish(&self, from: &str, to: &str) -> SendFuture<io::Result<()>> {
        let from = self.path(from);
        let to = self.path(to);
        let dir = self.snapshots.clone();
        blocking(move || {
            File::open(&from)?.sync_all()?;
            fs::rename(from, to)?;
            sync_dir(&dir)
        })
    }

    fn read(&self, name: &str, offset: u64, len_max: usize) -> SendFuture<io::Result<Bytes>> {
        let path = self.path(name);
        blocking(move || {
            let file = File::open(path)?;
            let left = file.metadata()?.len().saturating_sub(offset);
            let mut data = vec![0; left.min(len_max as u64) as usize];
            file.read_exact_at(&mut data, offset)?;
            Ok(data.into())
        })
    }

    fn list(&self) -> SendFuture<io::Result<Vec<(String, u64)>>> {
        let dir = self.snapshots.clone();
        blocking(move || {
            let mut files = Vec::new();
            for entry in fs::read_dir(dir)? {
                let entry = entry?;
                if let Ok(name) = entry.file_name().into_string() {
                    files.push((name, entry.metadata()?.len()));
                }
            }
            files.sort();
            Ok(files)
        })
    }

    fn remove(&self, name: &str) -> SendFuture<io::Result<()>> {
        let path = self.path(name);
        blocking(move || match fs::remove_file(path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        })
    }

    fn location(&self, name: &str) -> String {
        self.path(name).display().to_string()
    }
}

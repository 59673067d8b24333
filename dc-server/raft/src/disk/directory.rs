//! The operations on files that the log needs, and their implementation by the operating system.
//!
//! The log uses nothing else, so simulations run it on a [`super::memory_directory`]. Every call may
//! block. Contents are durable after a sync of the file, and names after a sync of the directory.

use std::{
    fs::{self, File, OpenOptions},
    io,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
};

use rustix::fs::{FallocateFlags, fallocate};

/// Length in bytes at which the log starts a new file; the last record of a file may end beyond it.
/// Recovery reads one file at a time. This is small enough for a small server, and large enough
/// that new files are rare.
pub(super) const FILE_LEN_MAX: u64 = 4 * 1024 * 1024;

/// Number of file descriptors that are kept open in reserve. If the process runs out of
/// descriptors, the log can still start 8 files, which hold 32 MiB of entries.
const DESCRIPTORS_RESERVED: usize = 8;

pub(super) trait Directory: Send + 'static {
    type File: OpenFile;

    /// The location of the directory, for errors and log messages.
    fn path(&self) -> &Path;

    /// The length at which the log starts a new file.
    fn file_len_max(&self) -> u64;

    /// Returns the names of the files, in any order.
    fn list(&self) -> io::Result<Vec<String>>;

    fn read(&self, name: &str) -> io::Result<Vec<u8>>;

    fn open(&self, name: &str) -> io::Result<Self::File>;

    /// Fails if the file exists.
    fn create(&mut self, name: &str) -> io::Result<Self::File>;

    fn remove(&self, name: &str) -> io::Result<()>;

    fn sync(&self) -> io::Result<()>;

    /// Reserves file descriptors for [`Self::create`], as far as any are available. Has to be called when
    /// the log is opened, and after each `create`, which uses one up.
    fn reserve(&mut self) {}
}

pub(super) trait OpenFile: Send + 'static {
    fn read(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()>;

    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;

    fn set_len(&self, len: u64) -> io::Result<()>;

    /// Extends a shorter file with zeros, and reserves their space.
    fn allocate(&self, len: u64) -> io::Result<()>;

    /// Makes the contents and the length durable.
    fn sync_data(&self) -> io::Result<()>;

    /// Makes the contents, the length and all other metadata of the file durable, but not its name.
    fn sync_all(&self) -> io::Result<()>;
}

#[derive(Debug)]
pub(super) struct SystemDirectory {
    path: PathBuf,
    /// The open directory, so that syncing it needs no new descriptor.
    handle: File,
    /// Descriptors of `/dev/null`. One is closed before each new file, to make room for it.
    reserved: Vec<File>,
}

impl SystemDirectory {
    pub(super) fn new(path: &Path) -> io::Result<Self> {
        Ok(Self { path: path.to_owned(), handle: File::open(path)?, reserved: Vec::new() })
    }
}

impl Directory for SystemDirectory {
    type File = File;

    fn path(&self) -> &Path {
        &self.path
    }

    fn file_len_max(&self) -> u64 {
        FILE_LEN_MAX
    }

    fn list(&self) -> io::Result<Vec<String>> {
        let name = |entry: fs::DirEntry| entry.file_name().to_string_lossy().into_owned();
        fs::read_dir(&self.path)?.map(|entry| entry.map(name)).collect()
    }

    fn read(&self, name: &str) -> io::Result<Vec<u8>> {
        fs::read(self.path.join(name))
    }

    fn open(&self, name: &str) -> io::Result<File> {
        OpenOptions::new().read(true).write(true).open(self.path.join(name))
    }

    fn create(&mut self, name: &str) -> io::Result<File> {
        self.reserved.pop();
        OpenOptions::new().read(true).write(true).create_new(true).open(self.path.join(name))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        fs::remove_file(self.path.join(name))
    }

    fn sync(&self) -> io::Result<()> {
        self.handle.sync_all()
    }

    fn reserve(&mut self) {
        while self.reserved.len() < DESCRIPTORS_RESERVED
            && let Ok(file) = File::open("/dev/null")
        {
            self.reserved.push(file);
        }
    }
}

impl OpenFile for File {
    fn read(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        self.read_exact_at(bytes, offset)
    }

    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.write_all_at(bytes, offset)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        File::set_len(self, len)
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        Ok(fallocate(self, FallocateFlags::empty(), 0, len)?)
    }

    fn sync_data(&self) -> io::Result<()> {
        File::sync_data(self)
    }

    fn sync_all(&self) -> io::Result<()> {
        File::sync_all(self)
    }
}

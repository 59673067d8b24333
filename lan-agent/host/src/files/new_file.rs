//! Files that get their names when they are complete.
//!
//! ```text
//! NewFile::create ─▶ write ─▶ stored: synced, readable ─▶ publish: replaces the old file
//! ```
//!
//! Readers find the old or the new content, also after a crash. Processes that write the same file at
//! the same time do not affect each other: the last one replaces the file. Until then, the file has no
//! name, so nothing is left behind by a process that is killed. Only on file systems that do not
//! support this, such as NFS, it has a temporary name.
//!
//! A symbolic link remains, and the file that it leads to is replaced. A pipe or a device is not
//! replaced either: what is written goes directly into it.

use std::{
    fs::{self, File, OpenOptions, Permissions},
    io::{self, Seek, Write},
    os::{
        fd::AsRawFd,
        unix::fs::{OpenOptionsExt, PermissionsExt},
    },
    path::{Path, PathBuf},
};

use rustix::{
    fs::{Advice, AtFlags, CWD, OFlags, fadvise, linkat},
    io::Errno,
};
use tempfile::{Builder, NamedTempFile, TempPath};

/// Maximum number of symbolic links that lead to a file, as in Linux.
const LINKS_MAX: usize = 40;

#[derive(Debug)]
pub struct NewFile {
    file: File,
    /// `None` for a pipe or a device.
    target: Option<PathBuf>,
    /// `None` for a file without a name.
    temporary: Option<TempPath>,
}

impl NewFile {
    /// Creates a file that will replace `path`. Its mode is restricted by the umask.
    pub fn create(path: &Path, mode: u32) -> io::Result<Self> {
        match fs::metadata(path) {
            // Opening a pipe waits for its reader. A directory cannot be opened.
            Ok(found) if !found.is_file() => {
                let file = OpenOptions::new().write(true).open(path)?;
                return Ok(Self { file, target: None, temporary: None });
            }
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            Ok(_) | Err(_) => {}
        }
        let target = follow_links(path)?;
        if let Ok(file) = create_unnamed(directory(&target), mode) {
            return Ok(Self { file, target: Some(target), temporary: None });
        }
        let permissions = Permissions::from_mode(mode);
        let named = temporary_name().permissions(permissions).tempfile_in(directory(&target))?;
        let (file, name) = named.into_parts();
        Ok(Self { file, target: Some(target), temporary: Some(name) })
    }

    /// Makes the content durable, and returns it as it is on the disk. `None` for a pipe or a device,
    /// which cannot be read again.
    pub fn stored(&mut self) -> io::Result<Option<File>> {
        if self.target.is_none() {
            return Ok(None);
        }
        self.file.sync_all()?;
        // Otherwise, the content would be read from memory. File systems may ignore this.
        let _advice = fadvise(&self.file, 0, None, Advice::DontNeed);
        self.file.rewind()?;
        self.file.try_clone().map(Some)
    }

    /// Gives the file its name. It is durable then.
    pub fn publish(self) -> io::Result<()> {
        let Some(target) = self.target else { return Ok(()) };
        self.file.sync_all()?;
        let temporary = match self.temporary {
            Some(name) => name,
            None => link(&self.file, &target)?,
        };
        temporary.persist(&target)?;
        sync_directory(&target)
    }
}

impl Write for NewFile {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        self.file.write(data)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

/// Replaces the content of a file.
pub fn replace(path: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    let mut file = NewFile::create(path, mode)?;
    file.write_all(content)?;
    file.publish()
}

/// Makes the names in the directory of a file durable.
pub(crate) fn sync_directory(path: &Path) -> io::Result<()> {
    File::open(directory(path))?.sync_all()
}

/// Returns the file that symbolic links lead to. It may not exist yet.
fn follow_links(path: &Path) -> io::Result<PathBuf> {
    let mut path = path.to_owned();
    for _ in 0..LINKS_MAX {
        let Ok(next) = fs::read_link(&path) else { return Ok(path) };
        path = directory(&path).join(next);
    }
    Err(Errno::LOOP.into())
}

fn directory(path: &Path) -> &Path {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    parent.unwrap_or(Path::new("."))
}

/// Creates a file without a name, which disappears with the process.
fn create_unnamed(directory: &Path, mode: u32) -> io::Result<File> {
    let mut options = OpenOptions::new();
    let flags = OFlags::TMPFILE.bits().cast_signed();
    let file = options.read(true).write(true).mode(mode).custom_flags(flags).open(directory)?;
    // Needed for its name.
    fs::metadata(descriptor_path(&file))?;
    Ok(file)
}

fn descriptor_path(file: &File) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}

/// Gives a file a temporary name next to the final one: only a file with a name can replace another.
fn link(file: &File, target: &Path) -> io::Result<TempPath> {
    let unnamed = descriptor_path(file);
    let link = |name: &Path| Ok(linkat(CWD, &unnamed, CWD, name, AtFlags::SYMLINK_FOLLOW)?);
    temporary_name().make_in(directory(target), link).map(NamedTempFile::into_temp_path)
}

/// Programs that search for certain extensions ignore files with these names.
fn temporary_name() -> Builder<'static, 'static> {
    let mut builder = Builder::new();
    builder.prefix(".causeway-").suffix(".new");
    builder
}

#[cfg(test)]
mod tests {
    use std::{
        io::Read,
        os::unix::fs::{FileTypeExt, symlink},
        thread,
    };

    use rustix::fs::{FileType, Mode, mknodat};

    use super::*;

    fn names(dir: &Path) -> Vec<String> {
        let entries = fs::read_dir(dir).unwrap();
        let mut names: Vec<_> =
            entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
        names.sort();
        names
    }

    fn mode(path: &Path) -> u32 {
        fs::metadata(path).unwrap().permissions().mode() & 0o777
    }

    #[test]
    fn a_file_appears_when_it_is_complete() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a");
        let mut file = NewFile::create(&path, 0o600).unwrap();
        file.write_all(b"content").unwrap();
        assert_eq!(names(dir.path()), [""; 0]);
        let mut stored = String::new();
        file.stored().unwrap().unwrap().read_to_string(&mut stored).unwrap();
        assert_eq!(stored, "content");
        file.publish().unwrap();
        assert_eq!((names(dir.path()), mode(&path)), (vec!["a".to_owned()], 0o600));
    }

    #[test]
    fn concurrent_writers_do_not_damage_each_other() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a");
        let [mut long, mut short] = [0, 1].map(|_| NewFile::create(&path, 0o600).unwrap());
        long.write_all(b"first").unwrap();
        short.write_all(b"2nd").unwrap();
        long.write_all(b" content").unwrap();
        short.publish().unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"2nd");
        long.publish().unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"first content");
        assert_eq!(names(dir.path()), ["a"]);
    }

    #[test]
    fn symbolic_links_remain() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        fs::create_dir(path("sub")).unwrap();
        symlink("sub/b", path("a")).unwrap();
        symlink("c", path("sub/b")).unwrap();
        for content in ["new", "replaced"] {
            replace(&path("a"), content.as_bytes(), 0o600).unwrap();
            assert_eq!(fs::read_to_string(path("sub/c")).unwrap(), content);
        }
        assert!(path("a").is_symlink() && path("sub/b").is_symlink());
        symlink("loop", path("loop")).unwrap();
        assert!(replace(&path("loop"), b"", 0o600).is_err());
    }

    #[test]
    fn pipes_are_written_into() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("pipe");
        mknodat(CWD, &path, FileType::Fifo, Mode::RWXU, 0).unwrap();
        let reader = thread::spawn({
            let path = path.clone();
            move || fs::read_to_string(path).unwrap()
        });
        let mut file = NewFile::create(&path, 0o600).unwrap();
        file.write_all(b"content").unwrap();
        assert!(file.stored().unwrap().is_none());
        file.publish().unwrap();
        assert_eq!(reader.join().unwrap(), "content");
        assert!(fs::metadata(&path).unwrap().file_type().is_fifo());
    }

    #[test]
    fn directories_are_refused() {
        let dir = tempfile::tempdir().unwrap();
        let error = NewFile::create(dir.path(), 0o600).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::IsADirectory);
    }
}

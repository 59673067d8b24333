//! Log file with rotation.
//!
//! The current file keeps its name. A full one is renamed to `NAME-TIME.EXTENSION`, with the time
//! in nanoseconds since 1970, as in Consul. If this fails, the current file grows. A symbolic link
//! remains, and the file that it leads to is renamed. A pipe or a device is never renamed.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Write},
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use time::OffsetDateTime;
use tracing::error;

/// Name of the file if the configured path is a directory, as in Consul.
const DEFAULT_NAME: &str = "consul.log";

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LogFileConfig {
    /// A file or a directory.
    pub path: PathBuf,
    /// Size of a full file; `None`: unlimited.
    pub bytes_max: Option<u64>,
    /// Age of a full file; `None`: unlimited.
    pub age_max: Option<Duration>,
    pub retention: LogRetention,
}

/// Number of rotated files to keep.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum LogRetention {
    #[default]
    All,
    Latest(usize),
}

/// File that is opened for appending.
#[derive(Debug)]
pub struct LogFile {
    config: LogFileConfig,
    file: File,
    /// Whether it is a regular file, which can be rotated.
    is_regular: bool,
    len: u64,
    created: SystemTime,
}

impl LogFileConfig {
    /// Returns the path of the file, also if a directory is configured.
    pub fn file_path(&self) -> PathBuf {
        let is_directory = self.path.as_os_str().as_encoded_bytes().ends_with(b"/");
        if is_directory || self.path.is_dir() {
            self.path.join(DEFAULT_NAME)
        } else {
            self.path.clone()
        }
    }
}

impl LogFile {
    /// Opens the file, and creates it and its directory if needed.
    pub fn open(mut config: LogFileConfig) -> io::Result<Self> {
        config.path = config.file_path();
        if let Some(directory) = config.path.parent() {
            fs::create_dir_all(directory)?;
        }
        let file = OpenOptions::new().create(true).append(true).open(&config.path)?;
        let metadata = file.metadata()?;
        // Some file systems do not store the creation time.
        let created = metadata.created().or_else(|_| metadata.modified())?;
        let is_regular = metadata.is_file();
        let len = metadata.len();
        Ok(Self { config, file, is_regular, len, created })
    }

    pub fn path(&self) -> &Path {
        &self.config.path
    }

    /// Opens the file again, after it was renamed.
    pub fn reopen(&mut self) -> io::Result<()> {
        *self = Self::open(self.config.clone())?;
        Ok(())
    }

    /// Writes complete lines.
    pub fn write(&mut self, text: &[u8]) -> io::Result<()> {
        if self.is_regular && self.len > 0 && self.is_full() {
            let now = OffsetDateTime::now_utc();
            if let Err(error) = self.rotate(now) {
                error!(path = %self.path().display(), %error, "could not rotate the log file");
                // Try again when the file has grown by the same amount.
                (self.len, self.created) = (0, now.into());
            }
        }
        self.file.write_all(text)?;
        self.len += text.len() as u64;
        Ok(())
    }

    fn is_full(&self) -> bool {
        let age = self.created.elapsed().unwrap_or_default();
        self.config.bytes_max.is_some_and(|max| self.len >= max)
            || self.config.age_max.is_some_and(|max| age >= max)
    }

    fn rotate(&mut self, now: OffsetDateTime) -> io::Result<()> {
        let path = fs::canonicalize(self.path())?;
        let (stem, extension) = name_parts(&path);
        let rotated = format!("{stem}-{}{extension}", now.unix_timestamp_nanos());
        fs::rename(&path, path.with_file_name(rotated))?;
        self.reopen()?;
        self.remove_old_files(&path)
    }

    fn remove_old_files(&self, path: &Path) -> io::Result<()> {
        let LogRetention::Latest(count) = self.config.retention else { return Ok(()) };
        let mut rotated = rotated_files(path)?;
        rotated.sort();
        rotated.truncate(rotated.len().saturating_sub(count));
        rotated.into_iter().try_for_each(|(_, path)| fs::remove_file(path))
    }
}

/// Splits a file name before its extension.
fn name_parts(path: &Path) -> (String, String) {
    let stem = path.file_stem().unwrap_or_default().to_string_lossy().into_owned();
    let extension = match path.extension() {
        Some(extension) => format!(".{}", extension.to_string_lossy()),
        None => String::new(),
    };
    (stem, extension)
}

/// Returns the rotated files with their times.
fn rotated_files(path: &Path) -> io::Result<Vec<(u64, PathBuf)>> {
    let (stem, extension) = name_parts(path);
    let directory = path.parent().filter(|directory| !directory.as_os_str().is_empty());
    let mut files = Vec::new();
    for entry in fs::read_dir(directory.unwrap_or(Path::new(".")))? {
        let path = entry?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let time = name.strip_prefix(stem.as_str()).and_then(|name| name.strip_prefix('-'));
        let time = time.and_then(|name| name.strip_suffix(extension.as_str())?.parse().ok());
        files.extend(time.map(|time| (time, path.clone())));
    }
    Ok(files)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    fn names(directory: &Path) -> Vec<String> {
        let entries = fs::read_dir(directory).unwrap();
        let mut names: Vec<_> =
            entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
        names.sort();
        names
    }

    #[test]
    fn full_file_is_rotated_and_old_ones_are_removed() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("agent.log");
        fs::write(dir.path().join("agent-notes.log"), "").unwrap();
        let bytes_max = Some(4);
        let retention = LogRetention::Latest(2);
        let mut file = LogFile::open(LogFileConfig {
            path: path.clone(),
            bytes_max,
            retention,
            ..Default::default()
        })
        .unwrap();
        for line in ["a\n", "b\n", "c\n", "d\n", "e\n", "f\n", "g\n", "h\n", "i\n"] {
            file.write(line.as_bytes()).unwrap();
        }
        assert_eq!(fs::read_to_string(&path).unwrap(), "i\n");
        let mut rotated = rotated_files(&path).unwrap();
        rotated.sort();
        let texts = rotated.iter().map(|(_, path)| fs::read_to_string(path).unwrap());
        assert_eq!(texts.collect::<Vec<_>>(), ["e\nf\n", "g\nh\n"]);
        assert_eq!(names(dir.path()).len(), 4, "other files are kept");
    }

    #[test]
    fn old_file_is_rotated() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        let age_max = Some(Duration::ZERO);
        let config = LogFileConfig { path: path.clone(), age_max, ..Default::default() };
        let mut file = LogFile::open(config).unwrap();
        file.write(b"a\n").unwrap();
        file.write(b"b\n").unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), "b\n");
        assert_eq!(names(dir.path()).len(), 2);
    }

    #[test]
    fn links_remain_and_devices_are_not_rotated() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        symlink("current.log", path("link")).unwrap();
        symlink("/dev/null", path("device")).unwrap();
        for name in ["link", "device"] {
            let age_max = Some(Duration::ZERO);
            let config = LogFileConfig { path: path(name), age_max, ..Default::default() };
            let mut file = LogFile::open(config).unwrap();
            file.write(b"a\n").unwrap();
            file.write(b"b\n").unwrap();
        }
        assert_eq!(fs::read_link(path("link")).unwrap(), Path::new("current.log"));
        assert_eq!(fs::read_to_string(path("current.log")).unwrap(), "b\n");
        assert_eq!(names(dir.path()).len(), 4, "{:?}", names(dir.path()));
    }

    #[test]
    fn directory_contains_the_default_file() {
        let dir = tempfile::tempdir().unwrap();
        for path in [dir.path().to_owned(), dir.path().join("new/")] {
            let file = LogFile::open(LogFileConfig { path: path.clone(), ..Default::default() });
            assert_eq!(file.unwrap().path(), path.join(DEFAULT_NAME));
        }
    }
}

//! Small private files that are replaced atomically ([`new_file`]), and directories for them.
//! [`saved_file`] adds the handling of errors for state that a process can start without.

pub mod new_file;
pub mod saved_file;

use std::{
    fs::{self, DirBuilder, File},
    io::{self, Read},
    os::unix::fs::DirBuilderExt,
    path::Path,
};

use primitives::text;
use serde::{Serialize, de::DeserializeOwned};

/// The file in a data directory that an agent keeps locked while it uses the directory.
pub const DATA_DIR_LOCK: &str = "lock";

pub const PRIVATE_FILE_MODE: u32 = 0o600;

pub const PRIVATE_DIR_MODE: u32 = 0o700;

/// Creates a directory and its parents, if necessary.
pub fn create_dir(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(PRIVATE_DIR_MODE).create(path)
}

pub fn replace(path: &Path, content: &[u8]) -> io::Result<()> {
    new_file::replace(path, content, PRIVATE_FILE_MODE)
}

/// Removes a file if it exists.
pub fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Ok(()) => new_file::sync_directory(path),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

/// Reads a file of at most `len_max` bytes; `None` if it does not exist.
pub fn read(path: &Path, len_max: u64) -> io::Result<Option<Vec<u8>>> {
    let mut content = Vec::new();
    match File::open(path) {
        Ok(file) => file.take(len_max + 1).read_to_end(&mut content)?,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    if content.len() as u64 > len_max {
        let text = format!("longer than {len_max} bytes");
        return Err(io::Error::new(io::ErrorKind::InvalidData, text));
    }
    Ok(Some(content))
}

/// Reads a file with a JSON value; the default value if there is none.
pub fn read_json<T: DeserializeOwned + Default>(path: &Path, len_max: u64) -> io::Result<T> {
    match read(path, len_max)? {
        Some(content) => Ok(serde_json::from_str(&text::decode(content)?)?),
        None => Ok(T::default()),
    }
}

/// Replaces a file with a JSON value.
pub fn replace_json(path: &Path, value: &(impl Serialize + ?Sized)) -> io::Result<()> {
    replace(path, &serde_json::to_vec(value)?)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn files_are_replaced_read_and_removed() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("x.json");
        assert_eq!(read(&path, 10).unwrap(), None);
        replace(&path, b"one").unwrap();
        replace(&path, b"two").unwrap();
        assert_eq!(read(&path, 3).unwrap().unwrap(), b"two");
        assert!(read(&path, 2).unwrap_err().to_string().contains("longer than 2 bytes"));
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, PRIVATE_FILE_MODE);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
        remove(&path).unwrap();
        remove(&path).unwrap();
        assert_eq!(read(&path, 10).unwrap(), None);
    }
}

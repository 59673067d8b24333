//! A file with state that a process wants back after a restart, but can start without.
//!
//! A file that cannot be read is logged and ignored, and the next save replaces it. Of consecutive failures
//! to save, only the first is logged, because a full disk would otherwise fill the log.

use std::{
    io,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use bytes::Bytes;
use primitives::text;
use serde::{Serialize, de::DeserializeOwned};
use tokio::task::spawn_blocking;
use tracing::warn;

use crate::files;

/// Clones stand for the same file. The default value has no path.
#[derive(Debug, Clone, Default)]
pub struct SavedFile {
    /// `None` for a process without a data directory: nothing is loaded, and every save succeeds.
    path: Option<PathBuf>,
    /// Completes the log message "could not read ...", for example "the list of fallback servers".
    content: &'static str,
    /// A file with more bytes counts as damaged.
    len_max: u64,
    last_save_failed: Arc<AtomicBool>,
}

impl SavedFile {
    pub fn new(path: Option<PathBuf>, content: &'static str, len_max: u64) -> Self {
        Self { path, content, len_max, last_save_failed: Arc::default() }
    }

    /// Reads the file as JSON. Returns the default value if the file is missing or damaged.
    pub fn load<T: DeserializeOwned + Default>(&self) -> T {
        self.load_with(|bytes| Ok(serde_json::from_str(&text::decode(bytes)?)?)).unwrap_or_default()
    }

    /// Reads the file in another format. Returns `None` if the file is missing or damaged.
    pub fn load_with<T>(&self, parse: impl FnOnce(Vec<u8>) -> io::Result<T>) -> Option<T> {
        let path = self.path.as_ref()?;
        let loaded = files::read(path, self.len_max).transpose()?.and_then(parse);
        loaded.inspect_err(|error| self.log("read", error)).ok()
    }

    /// Replaces the file with JSON. Encoding and writing take place on another thread.
    pub async fn save(&self, value: impl Serialize + Send + 'static) -> io::Result<()> {
        self.on_blocking_thread(move |file| file.save_blocking(&value)).await
    }

    /// Replaces the file on another thread, or removes it if `content` is `None`.
    pub async fn save_bytes(&self, content: Option<Bytes>) -> io::Result<()> {
        self.on_blocking_thread(move |file| file.write(content.as_deref())).await
    }

    /// Replaces the file with JSON on this thread.
    pub fn save_blocking(&self, value: &impl Serialize) -> io::Result<()> {
        self.write(Some(&serde_json::to_vec(value)?))
    }

    /// Replaces the file on this thread, or removes it if `content` is `None`.
    pub fn write(&self, content: Option<&[u8]>) -> io::Result<()> {
        let Some(path) = &self.path else { return Ok(()) };
        let result = match content {
            Some(content) => files::replace(path, content),
            None => files::remove(path),
        };
        let failed_before = self.last_save_failed.swap(result.is_err(), Relaxed);
        if !failed_before && let Err(error) = &result {
            self.log(if content.is_some() { "save" } else { "remove" }, error);
        }
        result
    }

    async fn on_blocking_thread(
        &self,
        save: impl FnOnce(&Self) -> io::Result<()> + Send + 'static,
    ) -> io::Result<()> {
        if self.path.is_none() {
            // Simulations have no files, and another thread would make their order of events random.
            return Ok(());
        }
        let file = self.clone();
        spawn_blocking(move || save(&file)).await?
    }

    fn log(&self, action: &str, error: &io::Error) {
        let file = self.path.as_ref().map(|path| tracing::field::display(path.display()));
        warn!(file, %error, "could not {action} {}", self.content);
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn numbers(path: Option<PathBuf>) -> SavedFile {
        SavedFile::new(path, "the numbers", 10)
    }

    #[tokio::test]
    async fn a_saved_value_is_loaded_until_the_file_is_removed() {
        let dir = tempfile::tempdir().unwrap();
        let file = numbers(Some(dir.path().join("numbers.json")));
        file.save([1, 2]).await.unwrap();
        assert_eq!(file.load::<Vec<u8>>(), [1, 2]);
        file.save_bytes(None).await.unwrap();
        assert_eq!(file.load_with(Ok), None);
    }

    #[test]
    fn damaged_and_oversized_files_load_as_the_default() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("numbers.json");
        for content in ["", "[1,", "{}", "[1,2,3,4,5,6]"] {
            fs::write(&path, content).unwrap();
            assert!(numbers(Some(path.clone())).load::<Vec<u8>>().is_empty(), "{content}");
        }
    }

    #[tokio::test]
    async fn every_failure_to_save_is_returned() {
        let dir = tempfile::tempdir().unwrap();
        let file = numbers(Some(dir.path().join("missing/numbers.json")));
        assert!(file.save([1]).await.is_err() && file.save([1]).await.is_err());
        fs::create_dir(dir.path().join("missing")).unwrap();
        file.save([1]).await.unwrap();
    }

    #[tokio::test]
    async fn without_a_path_nothing_is_saved() {
        let file = numbers(None);
        file.save([1]).await.unwrap();
        assert_eq!(file.load_with(Ok), None);
    }
}

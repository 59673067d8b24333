//! A directory in memory that loses what POSIX allows it to lose.
//!
//! ```text
//! images   completed | write | sync | write | newest      one image after each operation
//!                            '-- the power fails at any of them
//! ```
//!
//! Operations return at once, and take simulated time afterwards: until [`MemoryDirectory::complete`],
//! a power failure may come before any of them. Of the changes that were not synced by then, any
//! subset survives: single sectors of a write, the length of a file, and each name. A failed sync
//! forgets which sectors it had to store, as Linux does.

use std::{collections::VecDeque, io, ops::Range, path::Path, sync::Arc};

use imbl::OrdMap;
use parking_lot::Mutex;
use rand::{RngExt, SeedableRng, rngs::SmallRng};

use super::directory::{Directory, OpenFile};

/// The unit that a disk writes completely or not at all.
const SECTOR_LEN: usize = 512;

/// Length at which the log starts a new file. It is small, because each write copies its file, and
/// so that even short simulations create and remove many files.
const FILE_LEN_MAX: u64 = 8 * 1024;

/// A handle to a directory in memory; clones share the contents. All existing handles stop working
/// at the next power failure or [`Self::reopen`].
#[derive(Clone)]
pub(super) struct MemoryDirectory {
    state: Arc<Mutex<DirectoryState>>,
    /// The handle works while this equals the generation of the state.
    generation: u64,
}

pub(super) struct MemoryFile {
    directory: MemoryDirectory,
    id: FileId,
}

struct DirectoryState {
    /// The contents after all operations so far, which is what reads see.
    newest: DirectoryImage,
    /// The contents before each operation that is not completed yet, oldest first. A power failure
    /// can go back to any of them.
    earlier: VecDeque<DirectoryImage>,
    /// Number of completed operations.
    completed: u64,
    /// ID of the file that was created last.
    created: FileId,
    /// Incremented by each power failure and each reopening, which invalidates older handles.
    generation: u64,
    is_full: bool,
    rng: SmallRng,
}

type FileId = u64;

#[derive(Clone, Default)]
struct DirectoryImage {
    names: OrdMap<String, FileId>,
    /// The names at the last sync of the directory.
    durable_names: OrdMap<String, FileId>,
    files: OrdMap<FileId, FileImage>,
}

#[derive(Clone, Default)]
struct FileImage {
    written: Arc<Vec<u8>>,
    durable: Arc<Vec<u8>>,
    /// Byte ranges that have changed since the last sync, and that the next sync makes durable.
    dirty: Vec<Range<usize>>,
}

impl MemoryDirectory {
    /// Returns a separate directory with the present contents.
    pub(super) fn copy(&self) -> Self {
        let mut state = self.state.lock();
        let copy = Self::new(state.rng.random());
        let mut copied = copy.state.lock();
        copied.newest = state.newest.clone();
        copied.created = state.created;
        drop(copied);
        copy
    }

    pub(super) fn new(seed: u64) -> Self {
        let state = DirectoryState {
            newest: DirectoryImage::default(),
            earlier: VecDeque::new(),
            completed: 0,
            created: 0,
            generation: 0,
            is_full: false,
            rng: SmallRng::seed_from_u64(seed),
        };
        Self { state: Arc::new(Mutex::new(state)), generation: 0 }
    }

    /// Returns a handle of the current generation, even if this handle has stopped working.
    pub(super) fn current(&self) -> Self {
        Self { state: self.state.clone(), generation: self.state.lock().generation }
    }

    /// Returns a handle that replaces all earlier ones, as after the end of a process.
    pub(super) fn reopen(&self) -> Self {
        self.state.lock().generation += 1;
        self.current()
    }

    /// Returns the number of changes and syncs so far, completed or not. Reads do not count.
    pub(super) fn operations(&self) -> u64 {
        let state = self.state.lock();
        state.completed + state.earlier.len() as u64
    }

    /// Returns whether all operations are completed.
    pub(super) fn is_idle(&self) -> bool {
        self.state.lock().earlier.is_empty()
    }

    /// Completes operations until `operations` of them are completed, so that no power failure goes
    /// back to before them. Returns `false` if this handle has stopped working.
    pub(super) fn complete(&self, operations: u64) -> bool {
        let mut state = self.state.lock();
        if state.generation != self.generation {
            return false;
        }
        while state.completed < operations && state.earlier.pop_front().is_some() {
            state.completed += 1;
        }
        true
    }

    /// Simulates a power failure before a random operation that is not completed, or after the last
    /// one. Loses a random part of what was not synced by then, and invalidates all handles.
    pub(super) fn fail_power(&self) {
        let state = &mut *self.state.lock();
        let moment = state.rng.random_range(0..=state.earlier.len());
        let image = state.earlier.get(moment).unwrap_or(&state.newest);
        state.newest = image.after_power_failure(&mut state.rng);
        state.earlier.clear();
        state.generation += 1;
    }

    /// While the disk is full, writes store a random part and fail. Creating, allocating and
    /// syncing a file fail, too.
    pub(super) fn set_full(&self, is_full: bool) {
        self.state.lock().is_full = is_full;
    }

    /// Renames a file, and replaces a file named `to` if there is one. Does not sync the directory.
    pub(super) fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.change(|state| {
            let id = state.newest.names.remove(from).ok_or(io::ErrorKind::NotFound)?;
            state.newest.names.insert(to.to_owned(), id);
            Ok(())
        })
    }

    fn access<T>(
        &self,
        access: impl FnOnce(&mut DirectoryState) -> io::Result<T>,
    ) -> io::Result<T> {
        let mut state = self.state.lock();
        if state.generation != self.generation {
            return Err(io::Error::other("the directory was opened again"));
        }
        access(&mut state)
    }

    fn change<T>(
        &self,
        change: impl FnOnce(&mut DirectoryState) -> io::Result<T>,
    ) -> io::Result<T> {
        self.access(|state| {
            state.earlier.push_back(state.newest.clone());
            change(state)
        })
    }
}

impl Directory for MemoryDirectory {
    type File = MemoryFile;

    fn path(&self) -> &Path {
        Path::new("memory")
    }

    fn file_len_max(&self) -> u64 {
        FILE_LEN_MAX
    }

    fn list(&self) -> io::Result<Vec<String>> {
        self.access(|state| Ok(state.newest.names.keys().cloned().collect()))
    }

    fn read(&self, name: &str) -> io::Result<Vec<u8>> {
        Ok(self.open(name)?.contents()?.to_vec())
    }

    fn open(&self, name: &str) -> io::Result<MemoryFile> {
        let id = self.access(|state| Ok(state.newest.names.get(name).copied()))?;
        Ok(MemoryFile { directory: self.clone(), id: id.ok_or(io::ErrorKind::NotFound)? })
    }

    fn create(&mut self, name: &str) -> io::Result<MemoryFile> {
        self.change(|state| {
            state.check_space()?;
            if state.newest.names.contains_key(name) {
                return Err(io::ErrorKind::AlreadyExists.into());
            }
            state.created += 1;
            state.newest.names.insert(name.to_owned(), state.created);
            state.newest.files.insert(state.created, FileImage::default());
            Ok(())
        })?;
        self.open(name)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let removed = self.change(|state| Ok(state.newest.names.remove(name)))?;
        removed.map(drop).ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    fn sync(&self) -> io::Result<()> {
        self.change(|state| {
            let image = &mut state.newest;
            image.durable_names = image.names.clone();
            // Drop the contents of removed files: they are the only files without a name.
            if image.files.len() > image.names.len() {
                image.files =
                    image.names.values().map(|id| (*id, image.files[id].clone())).collect();
            }
            Ok(())
        })
    }
}

impl MemoryFile {
    pub(super) fn contents(&self) -> io::Result<Arc<Vec<u8>>> {
        self.directory.access(|state| Ok(state.newest.file(self.id)?.written.clone()))
    }
}

impl OpenFile for MemoryFile {
    fn read(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        let contents = self.contents()?;
        let part = contents.get(offset as usize..offset as usize + bytes.len());
        bytes.copy_from_slice(part.ok_or(io::ErrorKind::UnexpectedEof)?);
        Ok(())
    }

    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.directory.change(|state| {
            let len =
                if state.is_full { state.rng.random_range(0..=bytes.len()) } else { bytes.len() };
            state.newest.file(self.id)?.write(offset as usize, &bytes[..len]);
            state.check_space()
        })
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.directory.change(|state| {
            let file = state.newest.file(self.id)?;
            let len = len as usize;
            file.dirty.push(len..file.written.len());
            resize(Arc::make_mut(&mut file.written), len);
            Ok(())
        })
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        self.directory.access(|state| state.check_space())?;
        self.set_len(len.max(self.contents()?.len() as u64))
    }

    fn sync_data(&self) -> io::Result<()> {
        self.directory.change(|state| {
            let space = state.check_space();
            let file = state.newest.file(self.id)?;
            if space.is_ok() {
                let stored = file.stored(file.written.len(), file.dirty.iter().cloned());
                file.durable =
                    if stored == *file.written { file.written.clone() } else { stored.into() };
            }
            file.dirty.clear();
            space
        })
    }

    fn sync_all(&self) -> io::Result<()> {
        self.sync_data()
    }
}

impl DirectoryState {
    fn check_space(&self) -> io::Result<()> {
        if self.is_full { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
    }
}

impl DirectoryImage {
    fn file(&mut self, id: FileId) -> io::Result<&mut FileImage> {
        self.files.get_mut(&id).ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    fn after_power_failure(&self, rng: &mut SmallRng) -> Self {
        let mut after = Self::default();
        for name in self.names.clone().union(self.durable_names.clone()).keys() {
            let names = if rng.random() { &self.names } else { &self.durable_names };
            let Some(id) = names.get(name) else { continue };
            after.names.insert(name.clone(), *id);
            after.files.insert(*id, self.files[id].after_power_failure(rng));
        }
        after.durable_names = after.names.clone();
        after
    }
}

impl FileImage {
    fn write(&mut self, offset: usize, bytes: &[u8]) {
        let written = Arc::make_mut(&mut self.written);
        let end = offset + bytes.len();
        resize(written, end.max(written.len()));
        written[offset..end].copy_from_slice(bytes);
        self.dirty.push(offset..end);
    }

    /// Returns what the disk would contain if it stored the length `len` and these `parts` of the
    /// written data on top of the durable data.
    fn stored(&self, len: usize, parts: impl Iterator<Item = Range<usize>>) -> Vec<u8> {
        let mut stored = self.durable.to_vec();
        resize(&mut stored, len);
        for part in parts {
            let part = part.start..part.end.min(len).min(self.written.len());
            if !part.is_empty() {
                stored[part.clone()].copy_from_slice(&self.written[part]);
            }
        }
        stored
    }

    fn after_power_failure(&self, rng: &mut SmallRng) -> Self {
        let len = if rng.random() { self.written.len() } else { self.durable.len() };
        let sectors = |part: &Range<usize>| part.start / SECTOR_LEN..part.end.div_ceil(SECTOR_LEN);
        let torn = self.dirty.iter().flat_map(sectors).filter(|_| rng.random());
        let parts = torn.map(|sector| sector * SECTOR_LEN..(sector + 1) * SECTOR_LEN);
        let contents = Arc::new(self.stored(len, parts));
        Self { written: contents.clone(), durable: contents, dirty: Vec::new() }
    }
}

/// Like `Vec::resize`, which is slow without optimisations.
fn resize(bytes: &mut Vec<u8>, len: usize) {
    bytes.truncate(len);
    bytes.extend_from_slice(&vec![0; len - bytes.len()]);
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// Returns what can remain of the file `a`, as the first byte of each sector.
    fn outcomes(change: impl Fn(&mut MemoryDirectory)) -> BTreeSet<Option<Vec<u8>>> {
        let outcome = |seed| {
            let mut directory = MemoryDirectory::new(seed);
            change(&mut directory);
            directory.complete(directory.operations());
            directory.fail_power();
            let contents = directory.current().read("a").ok()?;
            Some(contents.into_iter().step_by(SECTOR_LEN).collect())
        };
        (0..100).map(outcome).collect()
    }

    fn create_durably(directory: &mut MemoryDirectory) -> MemoryFile {
        let file = directory.create("a").unwrap();
        file.write(0, &[1; 2 * SECTOR_LEN]).unwrap();
        file.sync_data().unwrap();
        directory.sync().unwrap();
        file
    }

    #[test]
    fn synced_file_survives() {
        assert_eq!(
            outcomes(|directory| drop(create_durably(directory))),
            [Some(vec![1, 1])].into()
        );
    }

    #[test]
    fn any_sectors_of_an_unsynced_write_survive() {
        let found = outcomes(|it| create_durably(it).write(0, &[2; 2 * SECTOR_LEN]).unwrap());
        assert_eq!(found, [[1, 1], [1, 2], [2, 1], [2, 2]].map(|it| Some(it.to_vec())).into());
    }

    #[test]
    fn name_can_be_lost_without_a_sync_of_the_directory() {
        let found = outcomes(|directory| directory.create("a").unwrap().sync_all().unwrap());
        assert_eq!(found, [None, Some(Vec::new())].into());
    }

    #[test]
    fn repeated_sync_does_not_store_what_a_failed_one_lost() {
        let found = outcomes(|directory| {
            let file = create_durably(directory);
            file.write(0, &[2]).unwrap();
            directory.set_full(true);
            file.sync_data().unwrap_err();
            directory.set_full(false);
            file.sync_data().unwrap();
        });
        assert_eq!(found, [Some(vec![1, 1])].into());
    }
}

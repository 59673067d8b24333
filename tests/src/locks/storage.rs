//! A storage system that verifies fencing numbers, as docs/use/locks.md recommends.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use parking_lot::Mutex;

use super::Hold;

/// A client that has acquired a lock. It may not know yet that it has lost it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LockHolder {
    pub hold: Hold,
    /// When it sent the request, and when it got the answer.
    pub requested_at: Duration,
    pub acquired_at: Duration,
}

/// One object for each lock. Clones share the same storage.
#[derive(Clone, Default)]
pub struct FencedStorage(Arc<Mutex<BTreeMap<String, StoredObject>>>);

#[derive(Default)]
struct StoredObject {
    /// The highest fencing number of a write.
    fence: u64,
    /// The authors of all accepted writes, in their order.
    authors: Vec<LockHolder>,
    rejected: usize,
}

impl FencedStorage {
    /// Writes the object of a lock. Returns `false` if a later holder has already written it.
    pub fn write(&self, key: &str, author: LockHolder) -> bool {
        let mut objects = self.0.lock();
        let object = objects.entry(key.to_owned()).or_default();
        if author.hold.fence < object.fence {
            object.rejected += 1;
            return false;
        }
        object.fence = author.hold.fence;
        object.authors.push(author);
        true
    }

    /// Returns the number of writes that were rejected.
    pub fn rejected(&self) -> usize {
        self.0.lock().values().map(|object| object.rejected).sum()
    }

    /// Checks that no write of a former holder was accepted after one of a later holder.
    pub fn check(&self) -> Result<(), String> {
        let objects = self.0.lock();
        objects.iter().try_for_each(|(key, object)| {
            check_authors(&object.authors).map_err(|violation| format!("object {key}: {violation}"))
        })
    }
}

fn check_authors(authors: &[LockHolder]) -> Result<(), String> {
    for (index, author) in authors.iter().enumerate() {
        let later = authors[..index].iter().find(|other| {
            other.hold.session != author.hold.session && author.acquired_at < other.requested_at
        });
        if let Some(later) = later {
            return Err(format!("{author:?} wrote after the later holder {later:?}"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn holder(session: usize, fence: u64, acquired_at: u64) -> LockHolder {
        let at = Duration::from_secs(acquired_at);
        LockHolder { hold: Hold { session, fence }, requested_at: at, acquired_at: at }
    }

    #[test]
    fn former_holder_cannot_write_after_a_later_one() {
        let storage = FencedStorage::default();
        let former = holder(0, 5, 1);
        let later = holder(1, 9, 2);
        assert!([former, later, later].iter().all(|author| storage.write("key", *author)));
        assert!(!storage.write("key", former));
        assert!(storage.write("other", former));
        assert_eq!((storage.rejected(), storage.check()), (1, Ok(())));
    }

    #[test]
    fn wrong_fencing_numbers_are_a_violation() {
        for fence in [4, 5] {
            let storage = FencedStorage::default();
            let former = holder(0, 5, 1);
            let later = holder(1, fence, 2);
            storage.write("key", later);
            storage.write("key", former);
            assert!(storage.check().is_err(), "fence {fence}");
        }
    }
}

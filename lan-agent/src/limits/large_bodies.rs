//! Shares the bodies of large answers in memory and limits their total size.
//!
//! An answer stays in memory until its last client has read it. Without sharing, many or slow
//! clients would need one copy each. A body counts from [`LargeBodies::add`] until its last
//! [`Bytes`] is dropped.

use std::{
    collections::HashMap,
    sync::{Arc, Weak},
};

use api::rpc::{Answer, RpcError};
use bytes::Bytes;
use parking_lot::Mutex;

/// Shorter bodies are not counted. Memory suffices for one per connection.
pub const LARGE_LEN: usize = 64 * 1024;

/// Maximum size of all large bodies: ten different lists of 300,000 keys.
pub const TOTAL_LEN_MAX: usize = 512 * 1024 * 1024;

/// Maximum number of bodies of the same length that a new one is compared with.
const COMPARED_MAX: usize = 4;

/// The large bodies in memory. Clones share them.
#[derive(Clone, derive_more::Debug)]
#[debug("LargeBodies {{ total_len: {:?} }}", _0.table.lock().total_len)]
pub struct LargeBodies(Arc<LargeBodiesInner>);

struct LargeBodiesInner {
    table: Mutex<BodyTable>,
    total_len_max: usize,
}

#[derive(Default)]
struct BodyTable {
    total_len: usize,
    by_len: HashMap<usize, Vec<BodyEntry>>,
}

/// Removed from the table before its memory is freed, so addresses are unique.
struct BodyEntry {
    address: usize,
    body: Weak<LargeBody>,
}

struct LargeBody {
    bytes: Bytes,
    shared: Arc<LargeBodiesInner>,
}

/// Adapter for [`Bytes::from_owner`].
struct BodyOwner(Arc<LargeBody>);

/// A reference that does not keep the body in memory.
#[derive(Clone)]
pub struct WeakBody(Weak<LargeBody>);

impl LargeBodies {
    /// Sets the limit for the total size. A single body may exceed it if it is the only one.
    pub fn new(total_len_max: usize) -> Self {
        Self(Arc::new(LargeBodiesInner { table: Mutex::default(), total_len_max }))
    }

    /// Adds the body of a large answer. If an equal one is in memory, the returned answer shares
    /// it.
    ///
    /// Returns [`RpcError::Busy`] if the total size would exceed the limit.
    pub fn add(&self, answer: Answer) -> Result<Answer, RpcError> {
        if answer.body.len() < LARGE_LEN {
            return Ok(answer);
        }
        let found = self.find(&answer.body);
        let body = found.map_or_else(|| self.insert(answer.body), Ok)?;
        Ok(Answer { body: Bytes::from_owner(BodyOwner(body)), ..answer })
    }

    /// Returns a weak reference to a body that was added; `None` for small bodies.
    pub fn downgrade(&self, body: &Bytes) -> Option<WeakBody> {
        let table = self.0.table.lock();
        let address = body.as_ptr().addr();
        let found = table.by_len.get(&body.len())?.iter().find(|it| it.address == address)?;
        Some(WeakBody(found.body.clone()))
    }

    fn find(&self, body: &Bytes) -> Option<Arc<LargeBody>> {
        let candidates: Vec<Arc<LargeBody>> = {
            let table = self.0.table.lock();
            let same_len = table.by_len.get(&body.len())?;
            let newest = same_len.iter().rev().take(COMPARED_MAX);
            newest.filter_map(|it| it.body.upgrade()).collect()
        };
        // Dropping the last reference locks the table, so it must not be locked here.
        let same = |it: &Arc<LargeBody>| it.bytes.as_ptr() == body.as_ptr() || it.bytes == body;
        candidates.into_iter().find(same)
    }

    fn insert(&self, bytes: Bytes) -> Result<Arc<LargeBody>, RpcError> {
        let len = bytes.len();
        let mut table = self.0.table.lock();
        if table.total_len > 0 && table.total_len + len > self.0.total_len_max {
            api::limits::exceeded("large_answers");
            let total = table.total_len >> 20;
            let max = self.0.total_len_max >> 20;
            return Err(RpcError::Busy(format!(
                "Too many large answers are being read ({total} MiB, max: {max} MiB): retry \
                 later, or request less"
            )));
        }
        table.total_len += len;
        let body = Arc::new(LargeBody { bytes, shared: self.0.clone() });
        let entry = BodyEntry { address: body.bytes.as_ptr().addr(), body: Arc::downgrade(&body) };
        table.by_len.entry(len).or_default().push(entry);
        Ok(body)
    }
}

impl WeakBody {
    /// Returns the body if it is still in memory.
    pub fn upgrade(&self) -> Option<Bytes> {
        Some(Bytes::from_owner(BodyOwner(self.0.upgrade()?)))
    }

    pub fn is_dropped(&self) -> bool {
        self.0.strong_count() == 0
    }
}

impl Drop for LargeBody {
    fn drop(&mut self) {
        let mut table = self.shared.table.lock();
        table.total_len -= self.bytes.len();
        if let Some(same_len) = table.by_len.get_mut(&self.bytes.len()) {
            same_len.retain(|it| it.body.strong_count() > 0);
            if same_len.is_empty() {
                table.by_len.remove(&self.bytes.len());
            }
        }
    }
}

impl AsRef<[u8]> for BodyOwner {
    fn as_ref(&self) -> &[u8] {
        &self.0.bytes
    }
}

impl Default for LargeBodies {
    fn default() -> Self {
        Self::new(TOTAL_LEN_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(byte: u8, len: usize) -> Answer {
        Answer::plain(vec![byte; len])
    }

    #[test]
    fn equal_bodies_are_stored_once() {
        let bodies = LargeBodies::new(3 * LARGE_LEN);
        let first = bodies.add(answer(1, 2 * LARGE_LEN)).unwrap();
        for _ in 0..10 {
            let same = bodies.add(answer(1, 2 * LARGE_LEN)).unwrap();
            assert_eq!(same.body.as_ptr(), first.body.as_ptr());
        }
        assert_eq!(bodies.0.table.lock().total_len, 2 * LARGE_LEN);
    }

    #[test]
    fn bodies_count_until_their_last_reader_is_dropped() {
        let bodies = LargeBodies::new(3 * LARGE_LEN);
        let first = bodies.add(answer(1, 2 * LARGE_LEN)).unwrap();
        let part = first.body.slice(5..6);
        let refused = bodies.add(answer(2, 2 * LARGE_LEN)).unwrap_err();
        assert!(matches!(refused, RpcError::Busy(_)), "{refused}");
        assert!(bodies.add(answer(2, LARGE_LEN - 1)).is_ok());
        drop(first);
        assert!(bodies.add(answer(2, 2 * LARGE_LEN)).is_err(), "a part of it is still in use");
        drop(part);
        assert!(bodies.add(answer(2, 9 * LARGE_LEN)).is_ok(), "it is the only one");
        assert!(bodies.0.table.lock().by_len.is_empty());
    }

    #[test]
    fn weak_handle_upgrades_while_the_body_is_read() {
        let bodies = LargeBodies::default();
        let read = bodies.add(answer(1, LARGE_LEN)).unwrap();
        let weak = bodies.downgrade(&read.body).unwrap();
        assert_eq!(weak.upgrade().unwrap(), read.body);
        assert!(bodies.downgrade(&Bytes::from(vec![1; LARGE_LEN])).is_none());
        drop(read);
        assert!(weak.is_dropped() && weak.upgrade().is_none());
    }
}

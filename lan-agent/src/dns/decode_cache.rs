//! A cache of decoded responses: identical bytes are not decoded twice.
//!
//! A server returns the same body as long as its content is unchanged, so usually comparing
//! pointers is enough. Bodies from a remote server are compared byte by byte, which is still much
//! faster than decoding. The cache is set-associative with two slots per set. A cached entry is
//! never outdated, because it is only used if its body is equal to the new one.

use std::{
    hash::{DefaultHasher, Hash, Hasher},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use api::{
    catalog::CatalogLookup,
    rpc::{Answer, RpcError},
};
use arc_swap::ArcSwapOption;
use bytes::Bytes;
use topology::Datacenter;

use super::records::LookupRecords;

/// Number of sets: far more than the names that the applications of a machine look up.
const SETS: usize = 512;

/// Slots per set.
const WAYS: usize = 2;

/// Most bytes of all bodies. The decoded records take about the same again.
const BYTES_MAX: usize = 16 * 1024 * 1024;

/// Longest body that is cached, so that one does not evict all others.
const BODY_LEN_MAX: usize = BYTES_MAX / 4;

/// The cache.
pub(super) struct DecodeCache {
    slots: Box<[ArcSwapOption<DecodedBody>]>,
    bytes: AtomicUsize,
    eviction_counter: AtomicUsize,
}

struct DecodedBody {
    dc: Option<Datacenter>,
    lookup: CatalogLookup,
    body: Bytes,
    found: Arc<LookupRecords>,
}

impl DecodeCache {
    /// Returns the decoded body of a response.
    pub(super) fn read(
        &self,
        dc: Option<&Datacenter>,
        lookup: &CatalogLookup,
        Answer { body, meta, .. }: Answer,
    ) -> Result<Arc<LookupRecords>, RpcError> {
        let mut hasher = DefaultHasher::new();
        (dc, lookup).hash(&mut hasher);
        let set_index = hasher.finish() as usize % SETS;
        let set = &self.slots[set_index * WAYS..(set_index + 1) * WAYS];
        let turn = self.eviction_counter.fetch_add(1, Ordering::Relaxed);
        let mut chosen = &set[turn % WAYS];
        for slot in set {
            let entry_guard = slot.load();
            let Some(entry) = entry_guard.as_ref() else {
                chosen = slot;
                continue;
            };
            if entry.dc.as_ref() == dc && entry.lookup == *lookup {
                if same_bytes(&entry.body, &body) {
                    return Ok(entry.found.clone());
                }
                chosen = slot;
                break;
            }
        }
        let found =
            Arc::new(LookupRecords::read(&lookup.subject, &body)?.with_shares(&meta.served));
        if body.len() <= BODY_LEN_MAX {
            let (dc, lookup) = (dc.cloned(), lookup.clone());
            self.swap(
                chosen,
                Some(Arc::new(DecodedBody { dc, lookup, body, found: found.clone() })),
            );
            self.evict();
        }
        Ok(found)
    }

    fn evict(&self) {
        for _ in 0..self.slots.len() {
            if self.bytes.load(Ordering::Relaxed) <= BYTES_MAX {
                return;
            }
            let turn = self.eviction_counter.fetch_add(1, Ordering::Relaxed);
            self.swap(&self.slots[turn % self.slots.len()], None);
        }
    }

    /// Replaces a slot and updates the size.
    fn swap(&self, slot: &ArcSwapOption<DecodedBody>, entry: Option<Arc<DecodedBody>>) {
        let len = |entry: &Arc<DecodedBody>| entry.body.len();
        self.bytes.fetch_add(entry.as_ref().map_or(0, len), Ordering::Relaxed);
        let before = slot.swap(entry);
        self.bytes.fetch_sub(before.as_ref().map_or(0, len), Ordering::Relaxed);
    }
}

fn same_bytes(one: &Bytes, other: &Bytes) -> bool {
    (one.as_ptr() == other.as_ptr() && one.len() == other.len()) || one == other
}

impl Default for DecodeCache {
    fn default() -> Self {
        let slots = (0..SETS * WAYS).map(|_| ArcSwapOption::empty()).collect();
        Self { slots, bytes: AtomicUsize::new(0), eviction_counter: AtomicUsize::new(0) }
    }
}

#[cfg(test)]
mod tests {
    use api::catalog::{AnswerFormat, CatalogService, LookupSubject, Selection};

    use super::{
        super::records::tests::{node, row, service},
        *,
    };

    fn lookup(service: &str) -> CatalogLookup {
        let subject = LookupSubject::Health { service: service.into(), passing: false };
        CatalogLookup { subject, selection: Selection::default(), format: AnswerFormat::Records }
    }

    fn body(ports: &[u16]) -> Bytes {
        let one = |port: &u16| row(node("n1", "10.0.0.1"), service("", *port), &[]);
        let rows: Vec<_> = ports.iter().map(one).collect();
        rmp_serde::to_vec_named(&rows).unwrap().into()
    }

    #[test]
    fn equal_bodies_are_decoded_once() {
        let cache = DecodeCache::default();
        let read =
            |ports: &[u16]| cache.read(None, &lookup("web"), Answer::plain(body(ports))).unwrap();
        let first = read(&[1]);
        assert!(Arc::ptr_eq(&first, &read(&[1])));
        assert!(!Arc::ptr_eq(&first, &read(&[2])));
        let dc2 = "dc2".parse().unwrap();
        let remote = cache.read(Some(&dc2), &lookup("web"), Answer::plain(body(&[2]))).unwrap();
        assert!(!Arc::ptr_eq(&remote, &read(&[2])), "the datacenter is part of the key");
    }

    #[test]
    fn invalid_bodies_are_errors_and_not_cached() {
        let cache = DecodeCache::default();
        let refused = cache.read(None, &lookup("web"), Answer::plain("junk"));
        assert!(matches!(refused, Err(RpcError::Failed(_))));
        assert_eq!(cache.bytes.load(Ordering::Relaxed), 0);
    }

    #[test]
    fn cached_bodies_stay_within_the_size_limit() {
        let cache = DecodeCache::default();
        let large_service =
            CatalogService { tags: vec!["x".repeat(BYTES_MAX / 20).into()], ..service("", 1) };
        let rows = [row(node("n1", "10.0.0.1"), large_service, &[])];
        let large = Bytes::from(rmp_serde::to_vec_named(&rows).unwrap());
        for number in 0..40 {
            cache.read(None, &lookup(&number.to_string()), Answer::plain(large.clone())).unwrap();
        }
        assert!(cache.bytes.load(Ordering::Relaxed) <= BYTES_MAX);
        let entry_guard = cache.slots.iter().filter_map(|slot| slot.load_full());
        let sum: usize = entry_guard.map(|entry| entry.body.len()).sum();
        assert_eq!(sum, cache.bytes.load(Ordering::Relaxed));
        assert!(sum > BYTES_MAX / 2, "{sum}");
    }
}

//! A cache of decoded responses: identical bytes are not decoded twice.
//!
//! A server returns the same body as long as its content is unchanged, so usually comparing
//! pointers is enough. Bodies from a remote server are compared byte by byte, which is still much
//! faster than decoding. A cached entry is never outdated, because it is only used if its body is
//! equal to the new one.

use std::sync::Arc;

use api::{
    catalog::CatalogLookup,
    rpc::{Answer, RpcError},
};
use bytes::Bytes;
use host::cache_table::{CacheEntry, CacheTable};
use topology::Datacenter;

use super::records::LookupRecords;

/// Far more than the names that the applications of a machine look up.
const ENTRIES_MAX: usize = 1024;

/// Most bytes of all bodies. The decoded records take about the same again.
const BYTES_MAX: usize = 16 * 1024 * 1024;

pub(super) struct DecodeCache(CacheTable<DecodedBody>);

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
        let if_unchanged =
            |entry: &DecodedBody| same_bytes(&entry.body, &body).then(|| entry.found.clone());
        if let Some(found) = self.0.get(&(dc, lookup), if_unchanged) {
            return Ok(found);
        }
        let found =
            Arc::new(LookupRecords::read(&lookup.subject, &body)?.with_shares(&meta.served));
        self.0.insert(DecodedBody {
            dc: dc.cloned(),
            lookup: lookup.clone(),
            body,
            found: found.clone(),
        });
        Ok(found)
    }
}

impl CacheEntry for DecodedBody {
    type Key<'a> = (Option<&'a Datacenter>, &'a CatalogLookup);

    fn key(&self) -> Self::Key<'_> {
        (self.dc.as_ref(), &self.lookup)
    }

    fn has_key(&self, (dc, lookup): &Self::Key<'_>) -> bool {
        self.dc.as_ref() == *dc && self.lookup == **lookup
    }

    fn size(&self) -> usize {
        self.body.len()
    }
}

fn same_bytes(one: &Bytes, other: &Bytes) -> bool {
    (one.as_ptr() == other.as_ptr() && one.len() == other.len()) || one == other
}

impl Default for DecodeCache {
    fn default() -> Self {
        Self(CacheTable::new(ENTRIES_MAX, BYTES_MAX))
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
        primitives::msgpack::encode(&rows).unwrap().into()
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
        assert_eq!(cache.0.bytes(), 0);
    }

    #[test]
    fn cached_bodies_stay_within_the_size_limit() {
        let cache = DecodeCache::default();
        let large_service =
            CatalogService { tags: vec!["x".repeat(BYTES_MAX / 20).into()], ..service("", 1) };
        let rows = [row(node("n1", "10.0.0.1"), large_service, &[])];
        let large = Bytes::from(primitives::msgpack::encode(&rows).unwrap());
        for number in 0..40 {
            cache.read(None, &lookup(&number.to_string()), Answer::plain(large.clone())).unwrap();
        }
        assert!((BYTES_MAX / 2..=BYTES_MAX).contains(&cache.0.bytes()), "{}", cache.0.bytes());
    }
}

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
use host::byte_cache::{ByteCache, byte_cache};
use topology::Datacenter;

use super::records::LookupRecords;

/// Most bytes of all bodies. The decoded records take about the same again.
const BYTES_MAX: usize = 16 * 1024 * 1024;

pub(super) struct DecodeCache(ByteCache<(Option<Datacenter>, CatalogLookup), DecodedBody>);

#[derive(Clone)]
struct DecodedBody {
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
        let key = (dc.cloned(), lookup.clone());
        let has_shares = meta.served.len() > 1;
        if let Some(cached) = self.0.get(&key)
            && same_bytes(&cached.body, &body)
            && cached.found.instances.has_shares == has_shares
        {
            return Ok(cached.found);
        }
        let mut records = LookupRecords::read(&lookup.subject, &body)?;
        records.instances.has_shares = has_shares;
        let found = Arc::new(records);
        self.0.insert(key, DecodedBody { body, found: found.clone() });
        Ok(found)
    }
}

fn same_bytes(one: &Bytes, other: &Bytes) -> bool {
    (one.as_ptr() == other.as_ptr() && one.len() == other.len()) || one == other
}

impl Default for DecodeCache {
    fn default() -> Self {
        Self(byte_cache(BYTES_MAX, |cached| cached.body.len()))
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
    fn shares_follow_the_answer_although_the_body_is_equal() {
        let cache = DecodeCache::default();
        let has_shares = |served: &[&str]| {
            let mut answer = Answer::plain(body(&[1]));
            answer.meta.served = served.iter().map(|dc| dc.parse().unwrap()).collect();
            cache.read(None, &lookup("web"), answer).unwrap().instances.has_shares
        };
        assert!(!has_shares(&["dc1"]));
        assert!(has_shares(&["dc1", "dc2"]));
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
        assert!(cache.0.is_empty());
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
        let bytes = cache.0.weight() as usize;
        assert!((BYTES_MAX / 2..=BYTES_MAX).contains(&bytes), "{bytes}");
    }
}

//! Cache of encoded answers to catalog lookups.
//!
//! An entry is only valid for the version of the data that it was encoded from, so changes need no
//! invalidation.

use api::catalog::CatalogLookup;
use bytes::Bytes;
use host::byte_cache::{ByteCache, byte_cache};

use super::InstancePortion;
use crate::metrics::EncodingMetrics;

/// Default size limit: a hundred services with a thousand instances each.
pub(super) const BYTES_MAX: usize = 64 * 1024 * 1024;

/// The version of the data that a body was encoded from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct StateVersion {
    /// Number of times that the whole state was replaced. Indexes of different lineages can't be
    /// compared.
    pub lineage: u64,
    /// Index of the last change of the data.
    pub index: u64,
}

/// The answer to a lookup, for all tokens that can see the same.
#[derive(Debug, Clone)]
pub(super) struct CachedAnswer {
    /// Index of the last visible change.
    pub(super) index: u64,
    pub(super) body: Bytes,
    /// Whether records were hidden.
    pub(super) has_hidden: bool,
}

/// Identifies one variant of a body: what the token can see, and which portion of the instances the body contains.
pub(super) type BodyView = (u64, InstancePortion);

#[derive(derive_more::Debug)]
#[debug("Bodies {{ bytes: {} }}", table.weight())]
pub(super) struct BodyCache {
    table: ByteCache<(CatalogLookup, BodyView), (StateVersion, CachedAnswer)>,
    metrics: EncodingMetrics,
}

impl BodyCache {
    /// `bytes_max` limits the total size.
    pub(super) fn new(bytes_max: usize) -> Self {
        let len = |(_, answer): &(_, CachedAnswer)| answer.body.len();
        Self { table: byte_cache(bytes_max, len), metrics: EncodingMetrics::resolve() }
    }

    /// Returns the cached answer to a lookup for a version, or encodes and caches it. Errors are not
    /// cached.
    pub(super) fn get_or_encode<E>(
        &self,
        lookup: &CatalogLookup,
        view: BodyView,
        version: StateVersion,
        encode: impl FnOnce() -> Result<CachedAnswer, E>,
    ) -> Result<CachedAnswer, E> {
        if let Some(answer) = self.get(lookup, view, version) {
            return Ok(answer);
        }
        let answer = encode()?;
        self.metrics.encoded.increment(1);
        let key = (lookup.clone(), view);
        if self.table.peek(&key).is_none_or(|(cached, _)| cached <= version) {
            self.table.insert(key, (version, answer.clone()));
        }
        Ok(answer)
    }

    pub(super) fn get(
        &self,
        lookup: &CatalogLookup,
        view: BodyView,
        version: StateVersion,
    ) -> Option<CachedAnswer> {
        let (cached, answer) = self.table.get(&(lookup.clone(), view))?;
        (cached == version).then_some(answer).inspect(|_| self.metrics.cached.increment(1))
    }
}

impl Default for BodyCache {
    fn default() -> Self {
        Self::new(BYTES_MAX)
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use api::catalog::{AnswerFormat, LookupSubject, Selection};

    use super::*;

    const ALL: BodyView = (0, InstancePortion::ALL);

    fn lookup(service: usize) -> CatalogLookup {
        let subject = LookupSubject::Service(service.to_string().into());
        CatalogLookup { subject, selection: Selection::default(), format: AnswerFormat::Json }
    }

    fn version(index: u64) -> StateVersion {
        StateVersion { lineage: 0, index }
    }

    fn cached(body: impl Into<Bytes>) -> CachedAnswer {
        CachedAnswer { index: 1, body: body.into(), has_hidden: false }
    }

    /// Returns the body, and whether it had to be encoded.
    fn get(
        bodies: &BodyCache,
        lookup: &CatalogLookup,
        version: StateVersion,
        body: &'static str,
    ) -> (Bytes, bool) {
        let mut encoded = false;
        let answer = bodies.get_or_encode(lookup, ALL, version, || {
            encoded = true;
            Ok::<_, Infallible>(cached(body))
        });
        (answer.unwrap().body, encoded)
    }

    #[test]
    fn a_body_is_encoded_once_for_each_version() {
        let bodies = BodyCache::default();
        assert_eq!(get(&bodies, &lookup(1), version(5), "a"), ("a".into(), true));
        assert_eq!(get(&bodies, &lookup(1), version(5), "b"), ("a".into(), false));
        assert_eq!(get(&bodies, &lookup(1), version(6), "b"), ("b".into(), true));
        assert_eq!(get(&bodies, &lookup(1), version(6), "c"), ("b".into(), false));
    }

    #[test]
    fn equal_indexes_of_different_lineages_are_different_versions() {
        let bodies = BodyCache::default();
        get(&bodies, &lookup(1), version(5), "a");
        let replaced = StateVersion { lineage: 1, index: 5 };
        assert_eq!(get(&bodies, &lookup(1), replaced, "b"), ("b".into(), true));
    }

    #[test]
    fn different_lookups_have_separate_bodies() {
        let bodies = BodyCache::default();
        let mut other = lookup(1);
        other.selection.tags = vec!["v1".into()];
        let records = CatalogLookup { format: AnswerFormat::Records, ..lookup(1) };
        for (lookup, body) in [(&lookup(1), "a"), (&other, "b"), (&records, "c")] {
            assert_eq!(get(&bodies, lookup, version(5), body), (body.into(), true));
        }
        assert_eq!(get(&bodies, &other, version(5), "x"), ("b".into(), false));
    }

    #[test]
    fn tokens_share_bodies_only_with_those_that_see_the_same() {
        let bodies = BodyCache::default();
        let get = |view, body: &'static str| {
            let encode = || Ok::<_, Infallible>(cached(body));
            bodies
                .get_or_encode(&lookup(1), (view, InstancePortion::ALL), version(5), encode)
                .unwrap()
                .body
        };
        assert_eq!(
            [get(0, "all"), get(7, "some"), get(7, "x"), get(0, "x")],
            ["all", "some", "some", "all"]
        );
    }

    #[test]
    fn errors_are_not_cached() {
        let bodies = BodyCache::default();
        for reason in ["a", "b"] {
            let encoded = bodies.get_or_encode(&lookup(1), ALL, version(5), || Err(reason));
            assert_eq!(encoded.unwrap_err(), reason);
        }
    }

    #[test]
    fn an_older_version_does_not_replace_a_newer_one() {
        let bodies = BodyCache::default();
        get(&bodies, &lookup(1), version(6), "new");
        assert_eq!(get(&bodies, &lookup(1), version(5), "old"), ("old".into(), true));
        assert_eq!(get(&bodies, &lookup(1), version(6), "x"), ("new".into(), false));
    }

    #[test]
    fn the_total_size_is_limited_and_oversized_bodies_are_not_cached() {
        let bodies = BodyCache::default();
        let body = |len: usize| move || Ok::<_, Infallible>(cached(vec![b' '; len]));
        for number in 0..200 {
            bodies.get_or_encode(&lookup(number), ALL, version(1), body(1 << 20)).unwrap();
        }
        assert!((40 << 20..=BYTES_MAX).contains(&(bodies.table.weight() as usize)), "{bodies:?}");
        bodies.get_or_encode(&lookup(0), ALL, version(2), body(BYTES_MAX + 1)).unwrap();
        assert!(get(&bodies, &lookup(0), version(2), "x").1);
    }

    #[test]
    fn many_lookups_fit_into_the_cache() {
        let bodies = BodyCache::default();
        for _ in 0..2 {
            (0..1000).for_each(|number| drop(get(&bodies, &lookup(number), version(1), "a")));
        }
        assert!((0..1000).all(|number| !get(&bodies, &lookup(number), version(1), "a").1));
    }
}

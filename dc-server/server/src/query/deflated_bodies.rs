//! Deflates long answers for other datacenters, each one only once.
//!
//! A short answer needs fewer round trips while the congestion window is small, and has fewer packets to lose.

use std::{ops::RangeInclusive, sync::Arc};

use api::rpc::wire::{BodyDigest, DEFLATED_LEN_MAX};
use bytes::Bytes;
use host::byte_cache::{ByteCache, byte_cache};
use lan_agent::limits::long_work::LongWork;
use primitives::deflate::deflate;

/// The lengths of the bodies that are deflated. A shorter body only takes a few packets anyway.
pub(super) const BODY_LENS: RangeInclusive<usize> = 8 << 10..=DEFLATED_LEN_MAX;

/// Limit for all bodies together, in their plain and their deflated form.
const BYTES_MAX: usize = 128 << 20;

/// A cache of deflated bodies. Clones share the cache.
#[derive(Clone)]
pub(super) struct DeflatedBodies {
    by_plain_body: Arc<ByteCache<Bytes, Arc<DeflatedBody>>>,
    work: LongWork<()>,
}

pub(super) struct DeflatedBody {
    plain_len: usize,
    pub(super) digest: BodyDigest,
    /// The deflated body; `None` if deflating saves less than 10 %.
    pub(super) deflated: Option<Bytes>,
}

impl DeflatedBodies {
    /// Returns the cached result for a body, or deflates it; `None` if too many bodies are already queued.
    pub(super) async fn get(&self, body: &Bytes) -> Option<Arc<DeflatedBody>> {
        if let Some(known) = self.by_plain_body.get(body) {
            return Some(known);
        }
        let bodies = self.clone();
        let body = body.clone();
        // Check the cache again: blocking queries that one change has woken have the same body, and
        // only the first needs to deflate it.
        let work = move || bodies.by_plain_body.get(&body).unwrap_or_else(|| bodies.add(&body));
        self.work.run(&(), work).await.ok()
    }

    fn add(&self, body: &[u8]) -> Arc<DeflatedBody> {
        let deflated = Some(deflate(body)).filter(|short| short.len() < body.len() / 10 * 9);
        let digest = BodyDigest::of(body);
        let deflated = deflated.map(Bytes::from);
        let new = Arc::new(DeflatedBody { plain_len: body.len(), digest, deflated });
        // Copy the key, because `body` may keep a larger buffer or a memory permit alive.
        self.by_plain_body.insert(Bytes::copy_from_slice(body), new.clone());
        new
    }
}

impl Default for DeflatedBodies {
    fn default() -> Self {
        let len = |body: &Arc<DeflatedBody>| {
            body.plain_len + body.deflated.as_ref().map_or(0, Bytes::len)
        };
        Self { by_plain_body: Arc::new(byte_cache(BYTES_MAX, len)), work: LongWork::default() }
    }
}

#[cfg(test)]
mod tests {
    use primitives::deflate::inflate;
    use rand::{RngExt, SeedableRng, rngs::SmallRng};

    use super::*;

    #[tokio::test]
    async fn equal_bodies_are_deflated_once_and_random_ones_not_at_all() {
        let bodies = DeflatedBodies::default();
        let body = |word: &str| Bytes::from(word.repeat(4096));
        let first = bodies.get(&body("web")).await.unwrap();
        let other = bodies.get(&body("api")).await.unwrap();
        assert_eq!(
            inflate(other.deflated.as_ref().unwrap(), DEFLATED_LEN_MAX).unwrap(),
            body("api")
        );
        assert_ne!(first.digest, other.digest);
        assert!(Arc::ptr_eq(&bodies.get(&body("web")).await.unwrap(), &first));
        let noise: Bytes = SmallRng::seed_from_u64(1).random_iter::<u8>().take(16 << 10).collect();
        assert_eq!(bodies.get(&noise).await.unwrap().deflated, None);
    }
}

//! Indentation (`?pretty`) and compression of response bodies.
//!
//! Slow clients may share a body. Long bodies are therefore encoded in parts while the client reads
//! them, and the encoded form never exists as a whole.

use std::{convert::Infallible, io::Write, sync::Arc};

use axum::body::Body;
use bytes::Bytes;
use flate2::{Compression, write::GzEncoder};
use futures::stream;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    task::yield_now,
};

use super::json::Indenter;

/// Bytes that are encoded before other tasks may run.
const PART_LEN: usize = 64 * 1024;

/// Maximum number of long bodies that are compressed at the same time, each with 300 KiB of state.
/// Others are sent uncompressed.
pub(super) const COMPRESSORS_MAX: usize = 512;

pub(super) struct BodyEncoder {
    indenter: Option<Indenter>,
    gzip: Option<GzEncoder<Vec<u8>>>,
    _compressor: Option<OwnedSemaphorePermit>,
}

pub(super) enum Gzip {
    No,
    /// Long bodies need a permit.
    Yes(Option<OwnedSemaphorePermit>),
}

impl Gzip {
    /// Decides whether to compress a body for a client that accepts it.
    pub(super) fn choose(len: usize, compressors: &Arc<Semaphore>) -> Self {
        if len <= PART_LEN {
            return Self::Yes(None);
        }
        compressors.clone().try_acquire_owned().map_or(Self::No, |permit| Self::Yes(Some(permit)))
    }
}

impl BodyEncoder {
    pub(super) fn new(pretty: bool, gzip: Gzip) -> Self {
        let (gzip, compressor) = match gzip {
            Gzip::No => (None, None),
            Gzip::Yes(permit) => (Some(GzEncoder::new(Vec::new(), Compression::fast())), permit),
        };
        Self { indenter: pretty.then(Indenter::default), gzip, _compressor: compressor }
    }

    pub(super) fn encode(mut self, body: Bytes) -> Body {
        if self.indenter.is_none() && self.gzip.is_none() {
            return Body::from(body);
        }
        if body.len() <= PART_LEN {
            let mut encoded = self.encode_part(&body);
            encoded.extend(self.finish());
            return Body::from(encoded);
        }
        Body::from_stream(stream::unfold((Some(self), body), |(encoder, mut rest)| async move {
            let mut encoder = encoder?;
            yield_now().await;
            let mut encoded = encoder.encode_part(&rest.split_to(rest.len().min(PART_LEN)));
            let encoder = if rest.is_empty() {
                encoded.extend(encoder.finish());
                None
            } else {
                Some(encoder)
            };
            Some((Ok::<_, Infallible>(Bytes::from(encoded)), (encoder, rest)))
        }))
    }

    fn encode_part(&mut self, part: &[u8]) -> Vec<u8> {
        let Some(indenter) = &mut self.indenter else { return self.compress(part) };
        let mut indented = Vec::with_capacity(part.len() * 2);
        indenter.indent(part, &mut indented);
        if self.gzip.is_some() { self.compress(&indented) } else { indented }
    }

    fn finish(mut self) -> Vec<u8> {
        let mut last = Vec::new();
        if let Some(indenter) = self.indenter.take() {
            indenter.finish(&mut last);
        }
        let mut encoded = self.compress(&last);
        if let Some(gzip) = self.gzip {
            encoded.extend(gzip.finish().expect("writing to a vector cannot fail"));
        }
        encoded
    }

    /// Returns the compressed output so far.
    fn compress(&mut self, part: &[u8]) -> Vec<u8> {
        let Some(gzip) = &mut self.gzip else { return part.to_vec() };
        gzip.write_all(part).expect("writing to a vector cannot fail");
        std::mem::take(gzip.get_mut())
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use http_body_util::BodyExt;

    use super::*;

    async fn encoded(body: &str, pretty: bool, gzip: Gzip) -> Bytes {
        let body = BodyEncoder::new(pretty, gzip).encode(Bytes::copy_from_slice(body.as_bytes()));
        body.collect().await.unwrap().to_bytes()
    }

    #[tokio::test]
    async fn long_bodies_are_encoded_as_short_ones() {
        for count in [3, 30_000] {
            let compact = format!("[{}]", vec!["\"abc\""; count].join(","));
            let indented = format!("[\n    {}\n]\n", vec!["\"abc\""; count].join(",\n    "));
            assert_eq!(encoded(&compact, false, Gzip::No).await, compact);
            assert_eq!(encoded(&compact, true, Gzip::No).await, indented);
            for (pretty, expected) in [(false, &compact), (true, &indented)] {
                let zipped = encoded(&compact, pretty, Gzip::Yes(None)).await;
                let mut text = String::new();
                flate2::read::GzDecoder::new(&*zipped).read_to_string(&mut text).unwrap();
                assert!(text == *expected && zipped.len() < expected.len() + 30);
            }
        }
    }

    #[test]
    fn long_body_is_not_compressed_above_the_limit() {
        let compressors = Arc::new(Semaphore::new(1));
        let Gzip::Yes(Some(permit)) = Gzip::choose(PART_LEN + 1, &compressors) else { panic!() };
        assert!(matches!(Gzip::choose(PART_LEN + 1, &compressors), Gzip::No));
        assert!(matches!(Gzip::choose(PART_LEN, &compressors), Gzip::Yes(None)));
        drop(permit);
        assert!(matches!(Gzip::choose(PART_LEN + 1, &compressors), Gzip::Yes(Some(_))));
    }
}

//! Encoding of replies.

use std::time::Duration;

use aws_lc_rs::digest::{SHA256, digest};
use bytes::{BufMut, Bytes};
use primitives::{deflate::inflate, msgpack};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{encode_head, error_head::ErrorHead, split_head};
use crate::rpc::{Answer, AnswerMeta, AnswerOutcome, RpcError};

/// Longest body that may be deflated: as long as the longest reply of a link.
pub const DEFLATED_LEN_MAX: usize = 256 << 20;

/// The SHA-256 of a body.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BodyDigest([u64; 4]);

impl BodyDigest {
    pub fn of(body: &[u8]) -> Self {
        let digest = digest(&SHA256, body);
        let (words, _) = digest.as_ref().as_chunks();
        Self(std::array::from_fn(|index| u64::from_be_bytes(words[index])))
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct ReplyHead<'a> {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) answer: Option<EncodedAnswer>,
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    pub(super) error: Option<ErrorHead<'a>>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct EncodedAnswer {
    outcome: AnswerOutcome,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    deflated: bool,
    #[serde(flatten)]
    meta: AnswerMeta,
}

pub fn encode_reply(reply: &Result<Answer, RpcError>) -> Bytes {
    match reply {
        Ok(answer) => encode_answer(answer, false),
        Err(error) => {
            let head = ReplyHead { answer: None, error: Some(ErrorHead::from_error(error)) };
            encode_head(&head, 0).into()
        }
    }
}

/// Encodes an answer whose body is deflated.
pub fn encode_deflated_reply(answer: &Answer) -> Bytes {
    encode_answer(answer, true)
}

fn encode_answer(answer: &Answer, deflated: bool) -> Bytes {
    let encoded = EncodedAnswer { outcome: answer.outcome, deflated, meta: answer.meta.clone() };
    let head = ReplyHead { answer: Some(encoded), error: None };
    let mut out = encode_head(&head, answer.body.len());
    out.put_slice(&answer.body);
    out.into()
}

/// Decodes a reply. A body that is not deflated references `bytes` and is not copied.
pub fn decode_reply(bytes: Bytes) -> Result<Answer, RpcError> {
    let malformed =
        |why: &str| RpcError::Failed(format!("cannot decode the server's answer: {why}"));
    let (head, body) = split_head(&bytes).ok_or_else(|| malformed("it is truncated"))?;
    let head: ReplyHead<'_> =
        msgpack::decode(head).map_err(|error| malformed(&error.to_string()))?;
    match (head.answer, head.error) {
        (Some(EncodedAnswer { outcome, deflated: false, meta }), None) => {
            Ok(Answer { outcome, meta, body: bytes.slice(bytes.len() - body.len()..) })
        }
        (Some(EncodedAnswer { outcome, deflated: true, meta }), None) => {
            let body = inflate(body, DEFLATED_LEN_MAX).map_err(|it| malformed(&it.to_string()))?;
            Ok(Answer { outcome, meta, body: body.into() })
        }
        (None, Some(error)) => Err(error.into_error()),
        _ => Err(malformed("it contains neither an answer nor an error")),
    }
}

/// Durations as whole microseconds.
pub(in crate::rpc) mod microseconds {
    use super::{Deserialize, Deserializer, Duration, Serializer};

    pub(in crate::rpc) fn serialize<S: Serializer>(
        time: &Duration,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        serializer.serialize_u64(u64::try_from(time.as_micros()).unwrap_or(u64::MAX))
    }

    pub(in crate::rpc) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Duration, D::Error> {
        u64::deserialize(deserializer).map(Duration::from_micros)
    }
}

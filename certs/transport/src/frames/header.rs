//! Wire format of a call on a stream of its own.
//!
//! ```text
//! request:   version u8 = 1 | kind u16 | deadline u32 (ms) | body ... FIN
//! reply:     status u16 (0: success, else rejection code)  | body or reason ... FIN
//! ```
//!
//! Numbers are big-endian, and the deadline is the remaining time.

use std::time::Duration;

use bytes::{Buf, BufMut, Bytes};

use crate::service::{DEADLINE_MAX, RequestKind};

const VERSION: u8 = 1;

/// Bytes of the version, the kind and the deadline that precede the body of a request.
pub(crate) const HEADER_LEN: usize = 7;

/// Bytes of the status that precedes the body of a reply.
pub(crate) const STATUS_LEN: usize = 2;

/// Status of a successful reply.
pub(crate) const STATUS_OK: [u8; STATUS_LEN] = [0, 0];

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct RequestHeader {
    pub(crate) kind: RequestKind,
    pub(crate) time_left: Duration,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("unsupported request version {found}: this node supports version {VERSION}, upgrade it")]
pub(crate) struct UnsupportedVersion {
    found: u8,
}

impl RequestHeader {
    pub(crate) fn encode(&self) -> Bytes {
        let time_left = self.time_left.min(DEADLINE_MAX).as_millis();
        let mut header = [0; HEADER_LEN];
        let mut to = header.as_mut_slice();
        to.put_u8(VERSION);
        to.put_u16(self.kind.0);
        to.put_u32(u32::try_from(time_left).unwrap_or(u32::MAX));
        Bytes::copy_from_slice(&header)
    }

    /// Decodes the first [`HEADER_LEN`] bytes of a request. Panics with fewer bytes.
    pub(crate) fn decode(mut header: &[u8]) -> Result<Self, UnsupportedVersion> {
        assert!(header.len() >= HEADER_LEN, "incomplete header");
        let found = header.get_u8();
        if found != VERSION {
            return Err(UnsupportedVersion { found });
        }
        let kind = RequestKind(header.get_u16());
        let time_left = Duration::from_millis(header.get_u32().into()).min(DEADLINE_MAX);
        Ok(Self { kind, time_left })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_request_header_format_is_stable() {
        let header =
            RequestHeader { kind: RequestKind(0x0102), time_left: Duration::from_millis(0x0304) };
        let bytes = header.encode();
        assert_eq!(bytes.as_ref(), [1, 1, 2, 0, 0, 3, 4]);
        assert_eq!(RequestHeader::decode(&bytes), Ok(header));
    }

    #[test]
    fn requests_of_another_version_are_rejected_with_a_reason() {
        let error = RequestHeader::decode(&[9, 0, 1, 0, 0, 0, 1]).unwrap_err();
        assert!(error.to_string().contains("version 9"), "{error}");
    }
}

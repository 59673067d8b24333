//! Wire format of a channel, which is a long-lived stream that carries many short calls.
//!
//! ```text
//! hello:    version u8 = 2 | instance u64 of the sender    first bytes in each direction
//! request:  length u32 | id u32 | kind u16 | deadline u32 (ms) | body
//! cancel:   length u32 | id u32 | kind u16 = 0
//! reply:    length u32 | id u32 | more u8 | part of the reply: status u16 | body
//! ```
//!
//! `id` identifies a call, and the deadline is the remaining time. Numbers are big-endian, and the
//! length does not include itself and the ID. A reply is complete when `more` is 0; if it has no
//! status, the deadline has passed at the peer. An empty part with `more` = 1 says that the peer is
//! still working on the request; with `more` = 2, that it waits for a transfer that advances.

use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::header::RequestHeader;
use crate::service::{DEADLINE_MAX, RequestKind};

/// Version of a stream that carries a channel. Streams of single calls have version 1.
pub(crate) const VERSION: u8 = 2;

pub(crate) const HELLO_LEN: usize = 9;

/// Longest request body on a channel. A longer request gets a stream of its own, so that it does
/// not delay other calls.
pub(crate) const REQUEST_LEN_MAX: usize = 64 << 10;

/// Most bytes of a reply's body in one part. Parts of several replies alternate.
pub(crate) const PART_LEN_MAX: usize = 32 << 10;

/// Bytes of the length and the ID that start each frame.
const FRAME_HEADER_LEN: usize = 8;

/// Bytes of the kind and the deadline that precede the body of a request.
const REQUEST_HEADER_LEN: usize = 6;

/// Kind of a frame that cancels a request.
const CANCEL: u16 = 0;

/// Longest frame without its header.
pub(crate) const FRAME_LEN_MAX: usize = REQUEST_HEADER_LEN + REQUEST_LEN_MAX;

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid frame")]
pub(crate) struct InvalidFrame;

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum RequestFrame<'a> {
    Call(RequestHeader, &'a [u8]),
    Cancel,
}

/// The field `more` of a part of a reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PartKind {
    Last = 0,
    More = 1,
    /// Like `More`, and a long request or reply for this call is still arriving at the peer. The
    /// caller therefore waits beyond its deadline ([`crate::progress`]).
    Advancing = 2,
}

pub(crate) fn encode_hello(instance: u64) -> [u8; HELLO_LEN] {
    let mut hello = [VERSION; HELLO_LEN];
    hello[1..].copy_from_slice(&instance.to_be_bytes());
    hello
}

/// Returns the random number that the sender chose at its start; `None` if the bytes are no hello,
/// as from a peer that does not support channels.
pub(crate) fn decode_hello(mut hello: &[u8]) -> Option<u64> {
    (hello.try_get_u8().ok()? == VERSION).then(|| hello.try_get_u64().ok()).flatten()
}

pub(crate) fn put_request(to: &mut BytesMut, id: u32, header: &RequestHeader, body: &[u8]) {
    put_header(to, id, REQUEST_HEADER_LEN + body.len());
    to.put_u16(header.kind.0);
    let time_left = header.time_left.min(DEADLINE_MAX).as_millis();
    to.put_u32(u32::try_from(time_left).unwrap_or(u32::MAX));
    to.put_slice(body);
}

pub(crate) fn put_cancel(to: &mut BytesMut, id: u32) {
    put_header(to, id, size_of_val(&CANCEL));
    to.put_u16(CANCEL);
}

/// Moves up to [`PART_LEN_MAX`] bytes from the start of `rest` into a frame at the end of `to`.
/// `status` must be empty except in the first part of a reply.
pub(crate) fn put_part(to: &mut BytesMut, id: u32, status: &[u8], rest: &mut Bytes) {
    let part = rest.split_to(rest.len().min(PART_LEN_MAX));
    put_header(to, id, 1 + status.len() + part.len());
    to.put_u8(u8::from(!rest.is_empty()));
    to.put_slice(status);
    to.put_slice(&part);
}

/// Appends an empty part of a reply, which tells the caller that its request is still in progress.
pub(crate) fn put_progress(to: &mut BytesMut, id: u32, kind: PartKind) {
    put_header(to, id, 1);
    to.put_u8(kind as u8);
}

fn put_header(to: &mut BytesMut, id: u32, len: usize) {
    // The cast loses nothing, because no frame is longer than `FRAME_LEN_MAX`.
    to.put_u32(len as u32);
    to.put_u32(id);
}

/// Returns the ID of the next frame and its length without the header; `None` until it is complete.
/// Fails if that length exceeds `FRAME_LEN_MAX`.
pub(crate) fn next_frame(mut received: &[u8]) -> Result<Option<(u32, usize)>, InvalidFrame> {
    if received.len() < FRAME_HEADER_LEN {
        return Ok(None);
    }
    let len = received.get_u32() as usize;
    let id = received.get_u32();
    if len > FRAME_LEN_MAX {
        return Err(InvalidFrame);
    }
    Ok((received.len() >= len).then_some((id, len)))
}

/// Removes the next frame and returns it without its header. `len` comes from [`next_frame`].
pub(crate) fn take_frame(received: &mut BytesMut, len: usize) -> BytesMut {
    received.advance(FRAME_HEADER_LEN);
    received.split_to(len)
}

pub(crate) fn decode_request(mut frame: &[u8]) -> Result<RequestFrame<'_>, InvalidFrame> {
    let kind = frame.try_get_u16().map_err(|_| InvalidFrame)?;
    if kind == CANCEL {
        return Ok(RequestFrame::Cancel);
    }
    let time_left = frame.try_get_u32().map_err(|_| InvalidFrame)?;
    let time_left = Duration::from_millis(time_left.into()).min(DEADLINE_MAX);
    Ok(RequestFrame::Call(RequestHeader { kind: RequestKind(kind), time_left }, frame))
}

pub(crate) fn decode_part(frame: &[u8]) -> Result<(PartKind, &[u8]), InvalidFrame> {
    let (more, part) = frame.split_first().ok_or(InvalidFrame)?;
    let kind = match more {
        0 => PartKind::Last,
        2 => PartKind::Advancing,
        _ => PartKind::More,
    };
    Ok((kind, part))
}

/// Tells whether bytes start with a valid request or reply. For fuzz tests.
pub(crate) fn parses(received: &[u8]) -> bool {
    let Ok(Some((_, len))) = next_frame(received) else { return false };
    let frame = take_frame(&mut received.into(), len);
    decode_request(&frame).is_ok() || decode_part(&frame).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn header() -> RequestHeader {
        RequestHeader { kind: RequestKind(0x0102), time_left: Duration::from_millis(0x0304) }
    }

    #[test]
    fn the_format_is_stable() {
        assert_eq!(encode_hello(7), [2, 0, 0, 0, 0, 0, 0, 0, 7]);
        let mut frames = BytesMut::new();
        put_request(&mut frames, 5, &header(), b"ab");
        assert_eq!(frames.split()[..], [0, 0, 0, 8, 0, 0, 0, 5, 1, 2, 0, 0, 3, 4, b'a', b'b']);
        put_cancel(&mut frames, 5);
        assert_eq!(frames.split()[..], [0, 0, 0, 2, 0, 0, 0, 5, 0, 0]);
        put_part(&mut frames, 5, &[0, 0], &mut Bytes::from_static(b"ab"));
        assert_eq!(frames.split()[..], [0, 0, 0, 5, 0, 0, 0, 5, 0, 0, 0, b'a', b'b']);
        put_progress(&mut frames, 5, PartKind::More);
        assert_eq!(frames.split()[..], [0, 0, 0, 1, 0, 0, 0, 5, 1]);
    }

    #[test]
    fn frames_are_read_when_they_are_complete() {
        let mut frames = BytesMut::new();
        put_request(&mut frames, 9, &header(), b"body");
        assert_eq!(next_frame(&frames[..frames.len() - 1]), Ok(None));
        let (id, len) = next_frame(&frames).unwrap().unwrap();
        let frame = take_frame(&mut frames, len);
        assert_eq!((id, frames.len()), (9, 0));
        assert_eq!(decode_request(&frame), Ok(RequestFrame::Call(header(), b"body")));
    }

    #[test]
    fn a_long_reply_is_divided() {
        let mut rest = Bytes::from(vec![7; PART_LEN_MAX + 1]);
        let mut frames = BytesMut::new();
        put_part(&mut frames, 1, &[0, 0], &mut rest);
        put_part(&mut frames, 1, &[], &mut rest);
        let mut parts = Vec::new();
        while let Some((_, len)) = next_frame(&frames).unwrap() {
            let frame = take_frame(&mut frames, len);
            let (kind, part) = decode_part(&frame).unwrap();
            let more = kind != PartKind::Last;
            parts.push((more, part.len()));
        }
        assert_eq!(parts, [(true, PART_LEN_MAX + 2), (false, 1)]);
    }

    #[test]
    fn other_versions_and_too_long_frames_are_rejected() {
        assert_eq!(decode_hello(&[0, 1, b'u', b'n', b's', b'u', b'p', b'p', b'o']), None);
        assert_eq!(next_frame(&[0xff; 8]), Err(InvalidFrame));
        assert_eq!(decode_request(&[1, 2, 3]), Err(InvalidFrame));
    }
}

//! Calls and datagrams.

use std::{sync::atomic::Ordering, time::Duration};

use bytes::Bytes;
use tokio::time::Instant;

use super::nodes::{ECHO, HANG, LENGTH, REJECT, network, network_with_latency, pair};
use crate::{
    error::{CallError, ConnectError, DatagramError},
    service::{DEADLINE_MAX, LinkRequest, REQUEST_LEN_MAX},
};

#[tokio::test(start_paused = true)]
async fn a_call_is_answered() {
    let (a, b) = pair(&network());
    assert_eq!(a.call(&b, ECHO, b"hello").await.unwrap(), "hello");
    assert_eq!(a.call(&b, ECHO, b"").await.unwrap(), "");
}

#[tokio::test(start_paused = true)]
async fn large_bodies_are_transferred_in_both_directions() {
    let (a, b) = pair(&network());
    let body: Vec<u8> = (0..3_000_000_u32).map(|n| (n % 251) as u8).collect();
    assert_eq!(a.call(&b, ECHO, &body).await.unwrap(), body);
}

#[tokio::test(start_paused = true)]
async fn oversized_requests_are_not_sent() {
    let (a, b) = pair(&network());
    let largest = Bytes::from(vec![7; REQUEST_LEN_MAX]);
    let reply = a.call_target(&b.target(), LENGTH, largest).await.unwrap();
    assert_eq!(reply, REQUEST_LEN_MAX.to_string());
    let error = a.call(&b, LENGTH, &vec![7; REQUEST_LEN_MAX + 1]).await.unwrap_err();
    assert!(matches!(error, CallError::TooLarge { .. }), "{error}");
    assert!(error.is_safe_to_retry());
}

#[tokio::test(start_paused = true)]
async fn a_rejection_carries_its_code_and_reason() {
    let (a, b) = pair(&network());
    let error = a.call(&b, REJECT, b"").await.unwrap_err();
    let CallError::Rejected { code, ref message, .. } = error else { panic!("{error}") };
    assert_eq!((code, message.as_str()), (99, "no such kind"));
    assert!(error.is_safe_to_retry());
}

#[tokio::test(start_paused = true)]
async fn a_dropped_call_is_cancelled_at_the_peer() {
    let (a, b) = pair(&network());
    a.call(&b, ECHO, b"").await.unwrap();
    let target = b.target();
    let call = a.call_target(&target, HANG, Bytes::new());
    let given_up = tokio::time::timeout(Duration::from_millis(100), call).await;
    assert!(given_up.is_err());
    b.service.dropped.notified().await;
    assert_eq!(b.service.hanging.load(Ordering::SeqCst), 0);
}

#[tokio::test(start_paused = true)]
async fn a_call_ends_at_its_deadline_on_both_sides() {
    let (a, b) = pair(&network());
    a.call(&b, ECHO, b"").await.unwrap();
    let began = Instant::now();
    let deadline = began + Duration::from_millis(300);
    let request = LinkRequest { kind: HANG, deadline, body: Bytes::new() };
    let error = a.endpoint.call(&b.target(), request).await.unwrap_err();
    assert!(matches!(error, CallError::Deadline { sent: true }), "{error}");
    assert!(!error.is_safe_to_retry());
    b.service.dropped.notified().await;
    assert!(began.elapsed() < Duration::from_millis(320), "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_reset_just_before_the_deadline_counts_as_a_timeout() {
    let (a, b) = pair(&network_with_latency(Duration::ZERO));
    a.call(&b, ECHO, b"").await.unwrap();
    // The peer does not know fractions of a millisecond and responds faster than that.
    for micros in (0..1000).step_by(100) {
        let deadline = Instant::now() + Duration::from_millis(30) + Duration::from_micros(micros);
        let request = LinkRequest { kind: HANG, deadline, body: Bytes::new() };
        let error = a.endpoint.call(&b.target(), request).await.unwrap_err();
        assert!(matches!(error, CallError::Deadline { sent: true }), "{micros}: {error}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_call_to_an_unreachable_peer_fails_early_and_is_safe_to_retry() {
    let (a, b) = pair(&network());
    let mut target = b.target();
    target.addr = "10.0.0.9:8300".parse().unwrap();
    let error = a.call_target(&target, ECHO, Bytes::new()).await.unwrap_err();
    assert!(matches!(error, CallError::Dial(ConnectError::Timeout { .. })), "{error}");
    assert!(error.is_safe_to_retry());
    let error = a.call_target(&target, ECHO, Bytes::new()).await.unwrap_err();
    assert!(matches!(error, CallError::Dial(ConnectError::BackingOff { .. })), "{error}");
}

#[tokio::test(start_paused = true)]
async fn hundreds_of_calls_share_one_connection() {
    let (a, b) = pair(&network());
    let target = b.target();
    let deadline = Instant::now() + DEADLINE_MAX;
    let mut calls = tokio::task::JoinSet::new();
    for _ in 0..700 {
        let endpoint = a.endpoint.clone();
        let target = target.clone();
        let request = LinkRequest { kind: HANG, deadline, body: Bytes::new() };
        calls.spawn(async move { endpoint.call(&target, request).await });
    }
    while b.service.hanging.load(Ordering::SeqCst) < 700 {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert_eq!(a.call(&b, ECHO, b"still").await.unwrap(), "still");
    assert_eq!(b.endpoint.paths().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_datagram_opens_a_connection_for_later_ones() {
    let (a, mut b) = pair(&network());
    let target = b.target();
    let result = a.endpoint.datagram(&target, Bytes::from_static(b"one"));
    assert_eq!(result, Err(DatagramError::NoPath));
    a.path_when(target.addr, |path| path.is_up()).await;
    a.endpoint.datagram(&target, Bytes::from_static(b"two")).unwrap();
    let (peer, data) = b.datagrams.recv().await.unwrap();
    assert_eq!((peer, data.as_ref()), (a.me.clone(), &b"two"[..]));
}

#[tokio::test(start_paused = true)]
async fn oversized_datagrams_are_rejected_with_the_limit() {
    let (a, b) = pair(&network());
    a.call(&b, ECHO, b"").await.unwrap();
    let large = Bytes::from(vec![0; 1 << 16]);
    let Err(DatagramError::TooLarge { len_max }) = a.endpoint.datagram(&b.target(), large) else {
        panic!("sent");
    };
    assert!(len_max >= 1150, "{len_max}");
}

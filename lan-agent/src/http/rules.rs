//! Access rules and request limits from the agent's configuration.

use std::{borrow::Cow, net::SocketAddr, path::Path, sync::Arc, time::Duration};

use api::rpc::operation::{VALUE_LEN_MAX, WRITE_LEN_MAX};
use axum::http::{Method, StatusCode};

use super::{error::RequestError, network::Network, query_params::decode_path};
use crate::sockets::ClientKey;

/// Default limit for the request line and headers, in bytes.
pub const HEAD_LEN_MAX: usize = 64 * 1024;

/// Default wait of a blocking query.
pub const WAIT_DEFAULT: Duration = Duration::from_secs(300);

/// Default maximum wait of a blocking query.
pub const WAIT_MAX: Duration = Duration::from_secs(600);

/// Access rules, as in Consul's `http_config`.
#[derive(Debug, Clone, Default)]
pub struct AccessRules {
    /// Path prefixes that are blocked (`block_endpoints`).
    pub blocked: Vec<String>,
    /// Networks that may write (`allow_write_http_from`); empty for all.
    pub writers: Vec<Network>,
}

/// Request limits, as in Consul's `limits`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HttpLimits {
    /// Maximum bytes of the request line and headers (`max_header_bytes`).
    pub head_len_max: usize,
    /// Maximum bytes of a KV value (`kv_max_value_size`).
    pub value_len_max: usize,
    /// Maximum bytes of a transaction body (`txn_max_req_len`).
    pub txn_len_max: usize,
    /// Wait of blocking queries that specify none (`default_query_time`).
    pub wait_default: Duration,
    /// Maximum wait of blocking queries (`max_query_time`).
    pub wait_max: Duration,
}

impl Default for HttpLimits {
    fn default() -> Self {
        Self {
            head_len_max: HEAD_LEN_MAX,
            value_len_max: VALUE_LEN_MAX,
            txn_len_max: VALUE_LEN_MAX,
            wait_default: WAIT_DEFAULT,
            wait_max: WAIT_MAX,
        }
    }
}

impl HttpLimits {
    /// Reduces the configured limits to the maximum size of a write.
    pub(super) fn capped(self) -> Self {
        Self {
            value_len_max: self.value_len_max.min(WRITE_LEN_MAX),
            txn_len_max: self.txn_len_max.min(WRITE_LEN_MAX),
            ..self
        }
    }

    /// Returns the actual wait for a requested one; zero requests the default.
    pub(super) fn wait(&self, wait: Duration) -> Duration {
        let wait = if wait.is_zero() { self.wait_default } else { wait };
        wait.min(self.wait_max)
    }
}

/// The client's end of a connection.
#[derive(Debug, Clone, derive_more::Display)]
pub enum PeerAddress {
    #[display("{_0}")]
    Addr(SocketAddr),
    /// The path of the socket file. Its clients have no address.
    #[display("unix://{}", _0.display())]
    Socket(Arc<Path>),
}

impl PeerAddress {
    /// Identifies the client for limits.
    pub(super) fn key(&self) -> ClientKey {
        match self {
            PeerAddress::Addr(addr) => ClientKey::Addr(addr.ip()),
            PeerAddress::Socket(path) => ClientKey::Socket(path.clone()),
        }
    }
}

impl AccessRules {
    /// Returns an error if the rules forbid the request.
    ///
    /// Clients without an address belong to no network and may not write if writes are restricted.
    pub(super) fn check(
        &self,
        method: &Method,
        path: &str,
        peer: Option<&PeerAddress>,
    ) -> Result<(), RequestError> {
        self.check_blocked(path, without_empty_segments)?;
        if is_read(method) || self.writers.is_empty() {
            return Ok(());
        }
        match peer {
            Some(PeerAddress::Addr(addr))
                if self.writers.iter().any(|net| net.contains(addr.ip())) =>
            {
                Ok(())
            }
            _ => Err(RequestError::new(StatusCode::FORBIDDEN, "Access is restricted")),
        }
    }

    /// Returns an error if a page is blocked. Unlike endpoints, pages are found in any letter case.
    pub(super) fn check_page(&self, path: &str) -> Result<(), RequestError> {
        self.check_blocked(path, |path| without_empty_segments(path).to_lowercase())
    }

    /// Compares paths after `normalize`, which removes differences that do not matter.
    fn check_blocked(
        &self,
        path: &str,
        normalize: impl Fn(&str) -> String,
    ) -> Result<(), RequestError> {
        if self.blocked.is_empty() {
            return Ok(());
        }
        // Handlers decode the path, too.
        let path = normalize(&decode_path(path).unwrap_or(Cow::Borrowed(path)));
        if self.blocked.iter().any(|prefix| path.starts_with(&normalize(prefix))) {
            let text = "Endpoint is blocked by agent configuration";
            Err(RequestError::new(StatusCode::FORBIDDEN, text))
        } else {
            Ok(())
        }
    }
}

/// Tells whether requests with this method change nothing.
pub(super) fn is_read(method: &Method) -> bool {
    matches!(*method, Method::GET | Method::HEAD | Method::OPTIONS)
}

/// Returns a path with single slashes only.
fn without_empty_segments(path: &str) -> String {
    let mut single = String::with_capacity(path.len());
    for letter in path.chars() {
        if letter != '/' || !single.ends_with('/') {
            single.push(letter);
        }
    }
    single
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_are_capped_by_the_largest_write() {
        let all = HttpLimits {
            value_len_max: usize::MAX,
            txn_len_max: usize::MAX,
            ..HttpLimits::default()
        };
        let capped = all.capped();
        assert_eq!((capped.value_len_max, capped.txn_len_max), (WRITE_LEN_MAX, WRITE_LEN_MAX));
        assert_eq!(HttpLimits::default().capped(), HttpLimits::default());
    }

    fn peer(addr: &str) -> PeerAddress {
        PeerAddress::Addr(addr.parse().unwrap())
    }

    #[test]
    fn blocked_paths_are_rejected_in_any_encoding() {
        let rules = AccessRules { blocked: vec!["/v1/kv/s".to_owned()], ..AccessRules::default() };
        let peer = peer("10.0.0.1:1");
        let blocked = [
            "/v1/kv/s",
            "/v1/kv/secret",
            "/v1/kv/%73ecret",
            "/v1/k%76/s",
            "/v1//kv/%2F/s",
            "//v1/kv/s",
        ];
        for path in blocked {
            let refusal = rules.check(&Method::GET, path, Some(&peer)).unwrap_err();
            assert_eq!(refusal.status, StatusCode::FORBIDDEN, "{path}");
        }
        for path in ["/v1/kv/", "/v1/kv/S", "/v1/agent/self"] {
            assert_eq!(rules.check(&Method::PUT, path, Some(&peer)), Ok(()), "{path}");
        }
    }

    #[test]
    fn blocked_pages_are_rejected_in_any_letter_case() {
        let blocked = vec!["/ui/dc1/kv/Secret".to_owned()];
        let rules = AccessRules { blocked, ..AccessRules::default() };
        for path in ["/ui/dc1/kv/Secret", "/ui/DC1/kv/secret", "/ui//%44c1/kv/Secret/a"] {
            assert!(rules.check_page(path).is_err(), "{path}");
        }
        assert!(rules.check_page("/ui/dc2/kv/Secret").is_ok());
    }

    #[test]
    fn only_allowed_networks_may_write() {
        let writers = ["10.0.0.0/8", "fd00::/8"].map(|net| net.parse().unwrap()).to_vec();
        let rules = AccessRules { writers, ..AccessRules::default() };
        let check =
            |method: Method, peer: &PeerAddress| rules.check(&method, "/v1/kv/a", Some(peer));
        let socket = PeerAddress::Socket(Path::new("/run/a.sock").into());
        let inside = [peer("10.9.9.9:1"), peer("[fd00::1]:1"), peer("[::ffff:10.1.1.1]:1")];
        let outside = [peer("127.0.0.1:1"), peer("[::1]:1"), socket];
        for method in [Method::PUT, Method::DELETE, Method::POST] {
            inside.iter().for_each(|peer| assert_eq!(check(method.clone(), peer), Ok(())));
            outside.iter().for_each(|peer| {
                let refusal = check(method.clone(), peer).unwrap_err();
                assert_eq!(refusal.text, "Access is restricted", "{peer}");
            });
        }
        for method in [Method::GET, Method::HEAD, Method::OPTIONS] {
            outside.iter().for_each(|peer| assert_eq!(check(method.clone(), peer), Ok(())));
        }
    }
}

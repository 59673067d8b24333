//! Parses and resolves addresses from the configuration and from users.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use arc_swap::ArcSwapOption;

/// Configured addresses, and those that auto-join has found last. Clones share the latter.
#[derive(Debug, Clone)]
pub struct AddressList {
    configured: Vec<String>,
    /// `None` until auto-join has a result.
    discovered: Arc<ArcSwapOption<Vec<String>>>,
}

impl AddressList {
    /// Returns a list that is not complete before [`Self::set_discovered`].
    pub fn incomplete(configured: Vec<String>) -> Self {
        Self { configured, discovered: Arc::default() }
    }

    pub fn set_discovered(&self, addresses: Vec<String>) {
        self.discovered.store(Some(Arc::new(addresses)));
    }

    pub fn is_complete(&self) -> bool {
        self.discovered.load().is_some()
    }

    pub fn current(&self) -> Vec<String> {
        let discovered = self.discovered.load_full().unwrap_or_default();
        self.configured.iter().chain(discovered.iter()).cloned().collect()
    }
}

impl FromIterator<String> for AddressList {
    fn from_iter<I: IntoIterator<Item = String>>(configured: I) -> Self {
        let list = Self::incomplete(configured.into_iter().collect());
        list.set_discovered(Vec::new());
        list
    }
}

/// Resolves `host`, `host:port`, `1.2.3.4`, `::1` or `[::1]:port`.
///
/// Returns an error if a name has no address.
pub async fn resolve(text: &str, default_port: u16) -> io::Result<Vec<SocketAddr>> {
    let (host, port) = split(text, default_port).ok_or_else(|| {
        io::Error::new(io::ErrorKind::InvalidInput, format!("{text:?} is not an address"))
    })?;
    if let Ok(ip) = host.parse::<IpAddr>() {
        return Ok(vec![SocketAddr::new(ip, port)]);
    }
    let found = tokio::net::lookup_host((host, port)).await?;
    let mut addrs: Vec<SocketAddr> = found.collect();
    addrs.sort();
    addrs.dedup();
    if addrs.is_empty() {
        return Err(io::Error::new(io::ErrorKind::NotFound, format!("{host} has no address")));
    }
    Ok(addrs)
}

/// Splits an address into host and port; `None` if the port is invalid or the host is empty.
pub fn split(text: &str, default_port: u16) -> Option<(&str, u16)> {
    let text = text.trim();
    if let Some(rest) = text.strip_prefix('[') {
        let (host, tail) = rest.split_once(']')?;
        host.parse::<std::net::Ipv6Addr>().ok()?;
        return match tail.strip_prefix(':') {
            Some(port) => Some((host, port.parse().ok()?)),
            None if tail.is_empty() => Some((host, default_port)),
            None => None,
        };
    }
    // Several colons without brackets are an IPv6 address without a port.
    let (host, port) = match text.split_once(':') {
        Some((_, rest)) if rest.contains(':') => (text, default_port),
        Some((host, port)) => (host, port.parse().ok()?),
        None => (text, default_port),
    };
    (!host.is_empty()).then_some((host, port))
}

#[cfg(test)]
mod tests {
    use super::*;

    const LAN_PORT: u16 = 8301;

    #[test]
    fn all_address_forms_are_parsed() {
        for (text, host, port) in [
            ("10.0.0.1", "10.0.0.1", 8301),
            ("10.0.0.1:9", "10.0.0.1", 9),
            ("consul.example", "consul.example", 8301),
            ("consul.example:9", "consul.example", 9),
            ("::1", "::1", 8301),
            ("[::1]", "::1", 8301),
            ("[::1]:9", "::1", 9),
            (" a ", "a", 8301),
        ] {
            assert_eq!(split(text, LAN_PORT), Some((host, port)), "{text}");
        }
    }

    #[test]
    fn invalid_addresses_are_rejected() {
        for text in ["", ":9", "a:", "a:x", "a:70000", "[::1", "[::1]9", "[a]:9"] {
            assert_eq!(split(text, LAN_PORT), None, "{text}");
        }
    }

    #[tokio::test]
    async fn ip_addresses_need_no_resolver() {
        let found = resolve("[::1]:9", LAN_PORT).await.unwrap();
        assert_eq!(found, ["[::1]:9".parse().unwrap()]);
    }
}

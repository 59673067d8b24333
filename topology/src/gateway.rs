//! Conventions between gateways, the servers behind them and their clients.
//!
//! A server behind gateways has two identifiers, both derived from a hash of its datacenter and
//! name. The first bytes of its QUIC connection IDs ([`connection_id_prefix`]) tell every gateway
//! of the datacenter where to forward a packet. Its virtual address ([`virtual_addr`]) identifies
//! it in the WAN pool. No packet is ever sent to that address: real addresses behind gateways can
//! be the same in two datacenters.

use std::net::{Ipv6Addr, SocketAddr};

use primitives::hash;

use crate::name::{Datacenter, NodeName};

/// Member tag with the gateways of a server, as comma-separated `host:port`.
pub const GATEWAYS_TAG: &str = "gateways";

/// The maximum number of gateways of a server.
pub const GATEWAYS_MAX: usize = 8;

/// Length of the connection IDs that a node generates: shorter than the initial ID that a client
/// chooses for a server (8 bytes or more, RFC 9000, section 7.2), and long enough that it can't be
/// guessed.
pub const CONNECTION_ID_LEN: usize = 7;

/// Length of the part of a connection ID that identifies the server.
pub const SERVER_PREFIX_LEN: usize = 2;

/// First 16 bits of a virtual address.
const VIRTUAL_ADDR_PREFIX: u16 = 0xfdca;

/// Returns the first bytes of a node's connection IDs. Two nodes can have the same prefix.
pub fn connection_id_prefix(dc: &Datacenter, node: &NodeName) -> [u8; SERVER_PREFIX_LEN] {
    let [first, second, ..] = hash_name(b"tag", dc, node).to_be_bytes();
    [first, second]
}

/// Returns the address that identifies a server behind gateways in the WAN pool: a unique local
/// address (RFC 4193) with 112 bits of a hash.
pub fn virtual_addr(dc: &Datacenter, node: &NodeName, port: u16) -> SocketAddr {
    let high = u128::from(hash_name(b"high", dc, node));
    let low = u128::from(hash_name(b"low", dc, node));
    let hashed = (high << 64 | low) & ((1 << 112) - 1);
    SocketAddr::from((Ipv6Addr::from_bits(u128::from(VIRTUAL_ADDR_PREFIX) << 112 | hashed), port))
}

/// Tells whether an address is virtual, so that no packet can be sent to it.
pub fn is_virtual(addr: SocketAddr) -> bool {
    matches!(addr, SocketAddr::V6(addr) if addr.ip().segments()[0] == VIRTUAL_ADDR_PREFIX)
}

/// Hashes a node's name. Ignores case, because Consul's certificates contain lower-case names.
fn hash_name(salt: &[u8], dc: &Datacenter, node: &NodeName) -> u64 {
    let parts = [salt, dc.as_str().as_bytes(), node.as_str().as_bytes()];
    let bytes = parts.into_iter().flat_map(|part| part.iter().chain(&[0]));
    hash::hash(bytes.map(u8::to_ascii_lowercase))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn dc(name: &str) -> Datacenter {
        Datacenter::new(name).unwrap()
    }

    fn node(name: &str) -> NodeName {
        NodeName::new(name).unwrap()
    }

    #[test]
    fn prefixes_and_virtual_addresses_are_stable() {
        assert_eq!(connection_id_prefix(&dc("dc2"), &node("dc2-s1")), [234, 56]);
        let addr = virtual_addr(&dc("dc2"), &node("dc2-s1"), 8302);
        assert!(is_virtual(addr) && !is_virtual("[fd00::1]:8302".parse().unwrap()));
        assert_eq!(addr.to_string(), "[fdca:b930:d7c:1404:bcfb:805e:f2bd:cef]:8302");
    }

    #[test]
    fn prefixes_and_virtual_addresses_ignore_case() {
        assert_eq!(
            connection_id_prefix(&dc("dc2"), &node("S1")),
            connection_id_prefix(&dc("dc2"), &node("s1"))
        );
        let addr = |name| virtual_addr(&dc("dc2"), &node(name), 1);
        assert_eq!(addr("S1"), addr("s1"));
    }

    #[test]
    fn virtual_addresses_of_ten_thousand_servers_are_unique() {
        let addrs: BTreeSet<SocketAddr> = (0..10_000)
            .map(|n| {
                virtual_addr(&dc(&format!("dc{}", n % 100)), &node(&format!("s{}", n / 100)), 1)
            })
            .collect();
        assert_eq!(addrs.len(), 10_000);
    }
}

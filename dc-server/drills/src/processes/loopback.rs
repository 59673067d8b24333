//! Loopback addresses: each topology gets its own block `127.<x>.0.0/16`.
//!
//! Linux accepts all addresses in 127.0.0.0/8, so every node can have its own address with the
//! standard ports. A block is reserved by listening on an otherwise unused port while the topology
//! runs, so topologies that start at the same time get different blocks.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, TcpListener},
};

use procfs_core::{FromReadSI, net::UdpNetEntries};

use crate::{
    SYSTEM,
    processes::{RelayScope, layout::NodeAddresses},
};

/// Available blocks. 127.0 is used by other programs.
const BLOCKS: std::ops::RangeInclusive<u8> = 16..=250;

/// Offset of relay addresses from node addresses, above the maximum number of datacenters.
const RELAY_OFFSET: usize = 128;

/// Offset of a node's alternate address, above the maximum number of datacenters and below the
/// relay addresses.
const ALTERNATE_OFFSET: u8 = 64;

/// A listener on this port of the first address reserves the block.
const CLAIM_PORT: u16 = 8299;

/// A block of loopback addresses, reserved until dropped.
#[derive(Debug)]
pub struct LoopbackBlock {
    pub(super) second_octet: u8,
    _claim: TcpListener,
}

impl LoopbackBlock {
    /// Reserves a free block, starting the search at `start`. Blocks in which `port` or any UDP port is in
    /// use are skipped: the agents of a killed run outlive its reservation for a moment.
    pub fn claim(start: u32, port: u16) -> io::Result<Self> {
        let count = u32::from(*BLOCKS.end() - *BLOCKS.start()) + 1;
        let mut last = io::Error::from(io::ErrorKind::AddrInUse);
        for nth in 0..count {
            let second = BLOCKS.start() + ((start.wrapping_add(nth)) % count) as u8;
            match Self::claim_exact(second, port) {
                Ok(_) if has_udp_socket(second) => {}
                Ok(block) => return Ok(block),
                Err(error) => last = error,
            }
        }
        Err(last)
    }

    /// Reserves the block with this second octet.
    pub fn claim_exact(second: u8, port: u16) -> io::Result<Self> {
        let first = Ipv4Addr::new(127, second, 1, 1);
        let claim = TcpListener::bind((first, CLAIM_PORT))?;
        TcpListener::bind((first, port))?;
        Ok(Self { second_octet: second, _claim: claim })
    }

    /// Returns the address of a node; both indexes start at 0 and are below 254.
    pub fn address(&self, datacenter: usize, node: usize) -> Ipv4Addr {
        assert!(datacenter < 254 && node < 254, "plans are bounded");
        Ipv4Addr::new(127, self.second_octet, datacenter as u8 + 1, node as u8 + 1)
    }

    /// Returns the addresses of each node: one for everything, and `127.x.(128 + datacenter).node`
    /// on which the relay listens for it.
    pub fn addresses(&self, relayed: RelayScope) -> impl Fn(usize, usize) -> NodeAddresses + '_ {
        move |datacenter, node| {
            let own = self.address(datacenter, node);
            let relay = self.address(RELAY_OFFSET + datacenter, node);
            match relayed {
                RelayScope::Off => NodeAddresses { own, lan: own, wan: own },
                RelayScope::Wan => NodeAddresses { own, lan: own, wan: relay },
                RelayScope::All => NodeAddresses { own, lan: relay, wan: relay },
            }
        }
    }
}

/// Returns whether a UDP socket is bound to an address of the block with this second octet.
fn has_udp_socket(second: u8) -> bool {
    let Ok(UdpNetEntries(sockets)) = UdpNetEntries::from_file("/proc/net/udp", &SYSTEM) else {
        return false;
    };
    let mut addresses = sockets.iter().map(|socket| socket.local_address.ip());
    addresses.any(|ip| matches!(ip, IpAddr::V4(ip) if ip.octets().starts_with(&[127, second])))
}

/// Returns the other one of a node's two possible addresses.
pub(super) fn alternate(address: Ipv4Addr) -> Ipv4Addr {
    let [first, block, datacenter, node] = address.octets();
    Ipv4Addr::new(first, block, datacenter ^ ALTERNATE_OFFSET, node)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn claimed_block_is_not_reused() {
        let first = LoopbackBlock::claim(7, 8298).unwrap();
        let second = LoopbackBlock::claim(7, 8298).unwrap();
        assert_ne!(first.address(0, 0), second.address(0, 0));
    }

    #[test]
    fn block_of_an_agent_that_is_still_stopping_is_skipped() {
        let ended = LoopbackBlock::claim(150, 8298).unwrap();
        let agent = ended.address(0, 1);
        let _link = std::net::UdpSocket::bind((agent, 8300)).unwrap();
        drop(ended);
        assert_ne!(LoopbackBlock::claim(150, 8298).unwrap().address(0, 1), agent);
    }

    #[test]
    fn each_node_has_its_own_address() {
        let block = LoopbackBlock::claim(99, 8298).unwrap();
        assert_eq!(block.address(1, 2).octets()[2..], [2, 3]);
        let NodeAddresses { own, lan, wan } = block.addresses(RelayScope::Wan)(1, 2);
        assert_eq!((own, wan.octets()[2..].to_vec()), (lan, vec![130, 3]));
        assert_eq!(alternate(own).octets()[2..], [66, 3]);
        assert_eq!(alternate(alternate(own)), own);
    }
}

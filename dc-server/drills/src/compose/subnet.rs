//! Addresses of containers: one subnet, divided among the datacenters and the WAN.

use std::{net::Ipv4Addr, str::FromStr};

use crate::processes::layout::NodeAddresses;

/// The default subnet, which is rarely used by others.
pub const DEFAULT: Subnet = Subnet([10, 77]);

/// Second octets of subnets for drills.
const TEMPORARY: std::ops::RangeInclusive<u8> = 78..=127;

/// Host part of the first node. Docker reserves the lowest addresses.
const FIRST_HOST: usize = 10;

/// Maximum number of containers per datacenter.
pub const HOSTS_MAX: usize = 255 - FIRST_HOST;

/// Third octet of the first WAN network.
const WAN: u8 = 128;

/// A private /16 network.
#[derive(Debug, Clone, Copy, PartialEq, Eq, derive_more::Display)]
#[display("{}.{}.0.0/16", _0[0], _0[1])]
pub struct Subnet([u8; 2]);

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a private /16 network such as 10.77.0.0/16")]
pub struct SubnetError(String);

impl Subnet {
    /// Returns a subnet for a temporary plan. Different numbers give different subnets.
    pub fn temporary(number: u32) -> Self {
        let second = TEMPORARY.start() + (number % TEMPORARY.len() as u32) as u8;
        Self([10, second])
    }

    /// Returns the addresses of a node; both indexes start at 0. Datacenter 0 has the third octet
    /// 1, and 129 on the WAN.
    pub fn addresses(self, dc: usize, node: usize) -> NodeAddresses {
        let lan = self.at(Self::network_of(dc), node);
        NodeAddresses { own: lan, lan, wan: self.at(WAN + Self::network_of(dc), node) }
    }

    pub fn datacenter(self, dc: usize) -> String {
        format!("{}/24", Ipv4Addr::new(self.0[0], self.0[1], Self::network_of(dc), 0))
    }

    pub fn wan(self) -> String {
        format!("{}/17", Ipv4Addr::new(self.0[0], self.0[1], WAN, 0))
    }

    fn network_of(dc: usize) -> u8 {
        u8::try_from(dc + 1).unwrap_or(u8::MAX)
    }

    fn at(self, network: u8, node: usize) -> Ipv4Addr {
        let last = u8::try_from(FIRST_HOST + node).unwrap_or(u8::MAX);
        Ipv4Addr::new(self.0[0], self.0[1], network, last)
    }
}

impl FromStr for Subnet {
    type Err = SubnetError;

    fn from_str(text: &str) -> Result<Self, SubnetError> {
        let network = text.strip_suffix("/16").and_then(|addr| addr.parse::<Ipv4Addr>().ok());
        match network.map(|addr| (addr, addr.octets())) {
            Some((addr, [first, second, 0, 0])) if addr.is_private() => Ok(Self([first, second])),
            _ => Err(SubnetError(text.to_owned())),
        }
    }
}

#[cfg(test)]
mod tests {
    use topology::plan::{CLIENTS_MAX, DATACENTERS_MAX, GATEWAYS_MAX, SERVERS_MAX};

    use super::*;

    #[test]
    fn largest_plan_fits() {
        let dc = DATACENTERS_MAX - 1;
        let node = usize::from(SERVERS_MAX + CLIENTS_MAX + GATEWAYS_MAX) - 1;
        let NodeAddresses { lan, wan, .. } = DEFAULT.addresses(dc, node);
        assert_eq!(
            (lan.to_string(), wan.to_string()),
            ("10.77.32.226".into(), "10.77.160.226".into())
        );
        assert_eq!(DEFAULT.datacenter(dc), "10.77.32.0/24");
        assert_eq!(DEFAULT.wan(), "10.77.128.0/17");
    }

    #[test]
    fn only_private_16_bit_subnets_are_accepted() {
        assert_eq!("10.77.0.0/16".parse(), Ok(DEFAULT));
        assert_eq!("192.168.0.0/16".parse::<Subnet>().unwrap().to_string(), "192.168.0.0/16");
        for wrong in ["8.8.0.0/16", "10.77.0.0/24", "10.77.1.0/16", "10.77.0.0", "x"] {
            assert!(wrong.parse::<Subnet>().is_err(), "{wrong}");
        }
    }
}

//! The addresses at which other datacenters reach a node or a service.
//!
//! Agents fill in the tags of the address families with the usual address. So a WAN tag that only
//! repeats a LAN address does not hide another one.

use std::{
    borrow::Cow,
    collections::BTreeMap,
    net::{IpAddr, Ipv6Addr},
};

use super::{CatalogNode, CatalogService, Presentation, Text};

const WAN_TAG: &str = "wan";

/// The tags of an address family, for the LAN and for the WAN.
const IPV4_TAGS: (&str, &str) = ("lan_ipv4", "wan_ipv4");
const IPV6_TAGS: (&str, &str) = ("lan_ipv6", "wan_ipv6");

impl CatalogNode {
    /// Returns the node with its WAN address if `wan` is set and it has one.
    pub fn translate_address(&self, wan: bool) -> Cow<'_, CatalogNode> {
        let found = || wan_address(&self.address, |tag| self.tagged_addresses.get(tag));
        match wan.then(found).flatten() {
            Some(address) => Cow::Owned(CatalogNode { address: address.clone(), ..self.clone() }),
            None => Cow::Borrowed(self),
        }
    }

    /// Like [`Self::translate_address`], but also for the tags that DNS reads.
    pub fn translate_for_dns(&self, wan: bool) -> Cow<'_, CatalogNode> {
        let mut shown = self.translate_address(wan);
        if wan {
            let CatalogNode { address, tagged_addresses, .. } = shown.to_mut();
            translate_families(tagged_addresses, &self.address, address);
        }
        shown
    }
}

impl CatalogService {
    /// Returns the service with its WAN address and its WAN port, as far as it has them.
    pub(super) fn with_wan_address(&self) -> Cow<'_, CatalogService> {
        let tagged = |tag: &str| self.tagged_addresses.get(tag);
        let address = wan_address(&self.address, |tag| tagged(tag).map(|it| &it.address));
        let port = tagged(WAN_TAG).map(|it| it.port).filter(|port| *port != 0);
        if address.is_none() && port.is_none() {
            return Cow::Borrowed(self);
        }
        let address = address.unwrap_or(&self.address).clone();
        Cow::Owned(CatalogService { address, port: port.unwrap_or(self.port), ..self.clone() })
    }

    /// Like [`Self::present`], but also translates the tags that DNS reads.
    pub fn present_for_dns(&self, presentation: Presentation) -> Cow<'_, CatalogService> {
        let mut shown = self.present(presentation);
        if presentation.wan {
            let CatalogService { address, tagged_addresses, .. } = shown.to_mut();
            translate_families(tagged_addresses, &self.address, address);
        }
        shown
    }
}

/// Returns the address with the tag `wan`, or else the WAN address in the family of `own`.
fn wan_address<'a>(own: &Text, tagged: impl Fn(&str) -> Option<&'a Text>) -> Option<&'a Text> {
    let (lan, wan) = if own.parse::<Ipv6Addr>().is_ok() { IPV6_TAGS } else { IPV4_TAGS };
    let of_family = tagged(wan).filter(|address| tagged(lan) != Some(*address));
    tagged(WAN_TAG)
        .into_iter()
        .chain(of_family)
        .find(|address| !address.is_empty() && *address != own)
}

/// Puts the WAN address of each family under its LAN tag, which agents of all versions read. As in
/// Consul, a family without one keeps its LAN address, unless that would hide a host name for the WAN.
fn translate_families<T: Clone + PartialEq>(
    tagged: &mut BTreeMap<Text, T>,
    own: &Text,
    shown: &Text,
) {
    let has_wan_name = shown != own && shown.parse::<IpAddr>().is_err();
    for (lan, wan) in [IPV4_TAGS, IPV6_TAGS] {
        match tagged.get(wan).filter(|address| tagged.get(lan) != Some(*address)).cloned() {
            Some(address) => _ = tagged.insert(lan.into(), address),
            None if has_wan_name => _ = tagged.remove(lan),
            None => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::ServiceAddress;

    const WAN: Presentation = Presentation { wan: true, weight: None, qualifies_nodes: false };

    /// A service at 10.0.0.1:80, as an agent registers it.
    fn service(tags: &[(&str, &str, u16)]) -> CatalogService {
        let filled = [("lan_ipv4", "10.0.0.1", 80), ("wan_ipv4", "10.0.0.1", 80)];
        let tagged = filled.iter().chain(tags).map(|&(tag, address, port)| {
            (tag.into(), ServiceAddress { address: address.into(), port })
        });
        CatalogService {
            address: "10.0.0.1".into(),
            port: 80,
            tagged_addresses: tagged.collect(),
            ..CatalogService::default()
        }
    }

    #[test]
    fn a_service_has_the_most_specific_wan_address_and_port() {
        for (tags, expected) in [
            (&[][..], "10.0.0.1:80"),
            (&[("wan", "192.0.2.1", 0)][..], "192.0.2.1:80"),
            (&[("wan", "", 81)][..], "10.0.0.1:81"),
            (&[("wan_ipv4", "192.0.2.2", 82)][..], "192.0.2.2:80"),
            (&[("wan", "192.0.2.1", 81), ("wan_ipv4", "192.0.2.2", 82)][..], "192.0.2.1:81"),
            (&[("wan_ipv6", "2001:db8::1", 80)][..], "10.0.0.1:80"),
            (&[("lan_ipv4", "10.0.0.9", 80), ("wan_ipv4", "10.0.0.9", 80)][..], "10.0.0.1:80"),
        ] {
            let shown = service(tags).present(WAN).into_owned();
            assert_eq!(format!("{}:{}", shown.address, shown.port), expected, "{tags:?}");
        }
    }

    #[test]
    fn dns_gets_the_wan_address_of_each_family() {
        let tags = [
            ("wan", "10.0.0.1"),
            ("wan_ipv4", "192.0.2.1"),
            ("lan_ipv6", "fd00::1"),
            ("wan_ipv6", "2001:db8::1"),
        ];
        let tagged_addresses = tags.map(|(tag, address)| (tag.into(), address.into())).into();
        let node =
            CatalogNode { address: "10.0.0.1".into(), tagged_addresses, ..CatalogNode::default() };
        assert_eq!(*node.translate_for_dns(false), node);
        let shown = node.translate_for_dns(true);
        assert_eq!(
            (&*shown.address, &*shown.tagged_addresses["lan_ipv6"]),
            ("192.0.2.1", "2001:db8::1")
        );
    }

    #[test]
    fn a_host_name_for_the_wan_hides_lan_addresses_from_dns() {
        let shown = service(&[("wan", "web.example", 0)]).present_for_dns(WAN).into_owned();
        assert_eq!(
            (&*shown.address, shown.tagged_addresses.get("lan_ipv4")),
            ("web.example", None)
        );
    }
}

//! Parses the name in a question.
//!
//! ```text
//! NODE.node[.DC].ZONE                    address of a node
//! [TAG.]SERVICE.service[.DC].ZONE        instances of a service
//! _SERVICE._TAG[.service][.DC].ZONE      the same as in RFC 2782; the tag _tcp is ignored
//! PORT.port.SERVICE.service[.DC].ZONE    instances with a port of this name; also written
//!                                        SERVICE.service.PORT.port[.DC].ZONE
//! SERVICE.connect[.DC].ZONE              instances that accept mesh connections for the service
//! SERVICE.ingress[.DC].ZONE              ingress gateways of the service
//! [TAG.]SERVICE.no-failover[.DC].ZONE    the same as `service`, without policies and drains
//! QUERY.query[.DC].ZONE                  result of a prepared query; also written _QUERY._tcp.query
//! HEX.addr[.DC].ZONE                     address that is encoded in the name
//! ZONE, DC.ZONE, service[.DC].ZONE ...   exist, but have no records (RFC 8020)
//! D.C.B.A.in-addr.arpa, ...ip6.arpa      nodes or services with an address
//! ```
//!
//! `.DC` may also be written `.DC.dc`. Names of nodes and tags may contain dots. Names are
//! case-insensitive and converted to lower case, so that caches see equal questions as equal.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use api::catalog::Text;
use hickory_proto::rr::{Name, RecordType};
use topology::Datacenter;

use super::settings::{DnsSettings, Zone};

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum ParsedName<'a> {
    /// A name in one of the zones.
    InZone(&'a Zone, ZoneQuestion),
    /// A reverse lookup of an address.
    Reverse(IpAddr),
    /// A name outside the zones.
    External,
}

/// A question about a name in a zone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum ZoneQuestion {
    /// A node; `None` for the local datacenter.
    Node(Text, Option<Datacenter>),
    Service(ServiceQuestion),
    /// A prepared query; `None` for the local datacenter.
    Query(Text, Option<Datacenter>),
    /// The virtual address of a service in the mesh.
    Virtual(Text),
    /// An address that is encoded in the name.
    Address(IpAddr),
    /// A name that only exists because other names are below it; `None` for the local datacenter.
    Parent(Option<Datacenter>),
    /// An invalid name.
    Invalid,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ServiceQuestion {
    pub(super) name: Text,
    pub(super) tag: Option<Text>,
    /// Name of the port.
    pub(super) port: Option<Text>,
    pub(super) scope: ServiceScope,
    /// `None` for the local datacenter.
    pub(super) dc: Option<Datacenter>,
}

/// The instances that answer for a service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ServiceScope {
    Instances,
    NoFailover,
    /// Those that accept mesh connections for it.
    Mesh,
    Ingress,
}

impl ZoneQuestion {
    /// Returns the question with its labels in Punycode decoded (RFC 5890); `None` if it has no such label.
    pub(super) fn to_unicode(&self) -> Option<Self> {
        let is_encoded = |text: &Text| text.contains("xn--");
        let decode = |text: &Text| Text::from(idna::domain_to_unicode(text).0);
        match self {
            Self::Node(name, dc) if is_encoded(name) => Some(Self::Node(decode(name), dc.clone())),
            Self::Query(name, dc) if is_encoded(name) => {
                Some(Self::Query(decode(name), dc.clone()))
            }
            Self::Virtual(name) if is_encoded(name) => Some(Self::Virtual(decode(name))),
            Self::Service(service @ ServiceQuestion { name, tag, port, .. })
                if is_encoded(name) || tag.iter().chain(port).any(is_encoded) =>
            {
                Some(Self::Service(ServiceQuestion {
                    name: decode(name),
                    tag: tag.as_ref().map(decode),
                    port: port.as_ref().map(decode),
                    ..service.clone()
                }))
            }
            _ => None,
        }
    }
}

/// Parses a name.
pub(super) fn parse<'a>(
    name: &Name,
    kind: RecordType,
    settings: &'a DnsSettings,
) -> ParsedName<'a> {
    let labels: Vec<&[u8]> = name.iter().collect();
    let zones = [Some(&settings.domain), settings.alt_domain.as_ref()];
    // One zone may be within the other: use the longest match.
    let zone = zones
        .into_iter()
        .flatten()
        .filter(|zone| ends_with(&labels, zone.name()))
        .max_by_key(|zone| zone.name().num_labels());
    if let Some(zone) = zone {
        let own = labels.len() - zone.name().iter().len();
        let question = parse_in_zone(&labels[..own], kind).unwrap_or(ZoneQuestion::Invalid);
        return ParsedName::InZone(zone, question);
    }

    match parse_reverse_name(&labels) {
        Some(addr) if matches!(kind, RecordType::PTR | RecordType::ANY) => {
            ParsedName::Reverse(addr)
        }
        _ => ParsedName::External,
    }
}

fn ends_with(labels: &[&[u8]], zone: &Name) -> bool {
    let zone = zone.iter();
    let Some(before) = labels.len().checked_sub(zone.len()) else { return false };
    labels[before..].iter().zip(zone).all(|(label, wanted)| label.eq_ignore_ascii_case(wanted))
}

/// The label that defines the type of a name.
enum NameKind {
    Node,
    Service(ServiceScope),
    Address,
    Query,
    Virtual,
}

impl NameKind {
    fn of(label: &[u8]) -> Option<Self> {
        let words: [(&[u8], NameKind); 8] = [
            (b"node", NameKind::Node),
            (b"service", NameKind::Service(ServiceScope::Instances)),
            (b"addr", NameKind::Address),
            (b"connect", NameKind::Service(ServiceScope::Mesh)),
            (b"ingress", NameKind::Service(ServiceScope::Ingress)),
            (b"no-failover", NameKind::Service(ServiceScope::NoFailover)),
            (b"query", NameKind::Query),
            (b"virtual", NameKind::Virtual),
        ];
        words.into_iter().find(|(word, _)| label.eq_ignore_ascii_case(word)).map(|(_, kind)| kind)
    }
}

/// Parses the labels before the zone; `None` if they are invalid.
fn parse_in_zone(labels: &[&[u8]], kind: RecordType) -> Option<ZoneQuestion> {
    // The last such label counts: names before it may contain the same word.
    let found = labels.iter().rposition(|label| {
        NameKind::of(label).is_some() || (kind == RecordType::SRV && label.starts_with(b"_"))
    });
    let Some(found) = found else { return datacenter(labels).map(ZoneQuestion::Parent) };

    let name_kind = NameKind::of(labels[found]);
    let before = match name_kind {
        Some(_) => &labels[..found],
        // `_web._tcp.consul`: RFC 2782 without `service`.
        None => &labels[..=found],
    };
    let name_kind = name_kind.unwrap_or(NameKind::Service(ServiceScope::Instances));

    let (port, after) = match (&name_kind, &labels[found + 1..]) {
        (NameKind::Service(ServiceScope::Instances), [port, word, after @ ..]) if is_port(word) => {
            (Some(*port), after)
        }
        (_, after) => (None, after),
    };
    let dc = datacenter(after)?;
    if before.is_empty() {
        return Some(ZoneQuestion::Parent(dc));
    }

    match name_kind {
        NameKind::Node => Some(ZoneQuestion::Node(join_labels(before)?, dc)),
        NameKind::Service(scope) => service(before, port, scope, dc).map(ZoneQuestion::Service),
        NameKind::Virtual => Some(ZoneQuestion::Virtual(join_labels(before)?)),
        NameKind::Query => {
            let name = match before {
                [[b'_', name @ ..], protocol] if is_tcp(protocol) => join_labels(&[name])?,
                _ => join_labels(before)?,
            };
            Some(ZoneQuestion::Query(name, dc))
        }
        NameKind::Address => match before {
            [hex] => parse_hex_address(hex).map(ZoneQuestion::Address),
            _ => None,
        },
    }
}

fn is_port(label: &[u8]) -> bool {
    label.eq_ignore_ascii_case(b"port")
}

fn is_tcp(label: &[u8]) -> bool {
    label.eq_ignore_ascii_case(b"_tcp")
}

/// Parses the labels between the type and the zone; `None` if they are not a datacenter.
fn datacenter(labels: &[&[u8]]) -> Option<Option<Datacenter>> {
    let name = match labels {
        [] => return Some(None),
        [name] => name,
        [name, word] if word.eq_ignore_ascii_case(b"dc") => name,
        _ => return None,
    };
    let name = std::str::from_utf8(name).ok()?.to_ascii_lowercase();
    Datacenter::new(&name).ok().map(Some)
}

/// Parses the labels before `service`. `port` comes from the labels after it.
fn service(
    labels: &[&[u8]],
    port: Option<&[u8]>,
    scope: ServiceScope,
    dc: Option<Datacenter>,
) -> Option<ServiceQuestion> {
    if let [b"_", ..] | [_, b"_"] = labels {
        return None;
    }
    let (name, port, tag): (&[u8], _, Vec<&[u8]>) = match labels {
        [[b'_', name @ ..], protocol] if is_tcp(protocol) => (name, port, Vec::new()),
        [[b'_', name @ ..], [b'_', tag @ ..]] => (name, port, vec![tag]),
        [tag @ .., port, word, name] if is_port(word) => (name, Some(*port), tag.to_vec()),
        [tag @ .., name] => (name, port, tag.to_vec()),
        [] => return None,
    };
    let joined = |labels: &[&[u8]]| match labels {
        [] => Some(None),
        _ => join_labels(labels).map(Some),
    };
    let port = joined(port.as_slice())?;
    Some(ServiceQuestion { name: join_labels(&[name])?, tag: joined(&tag)?, port, scope, dc })
}

/// Joins labels with dots; `None` if there are none or they are not UTF-8.
fn join_labels(labels: &[&[u8]]) -> Option<Text> {
    if labels.is_empty() {
        return None;
    }
    if let [one] = labels {
        let text = std::str::from_utf8(one).ok()?;
        return Some(if text.bytes().any(|byte| byte.is_ascii_uppercase()) {
            text.to_ascii_lowercase().into()
        } else {
            text.into()
        });
    }
    let mut bytes = labels.join(&b'.');
    bytes.make_ascii_lowercase();
    String::from_utf8(bytes).ok().map(Text::from)
}

/// Parses an address of 8 or 32 hexadecimal digits.
fn parse_hex_address(hex: &[u8]) -> Option<IpAddr> {
    let text = std::str::from_utf8(hex).ok().filter(|text| !text.starts_with('+'))?;
    match text.len() {
        8 => u32::from_str_radix(text, 16).ok().map(|bits| Ipv4Addr::from_bits(bits).into()),
        32 => u128::from_str_radix(text, 16).ok().map(|bits| Ipv6Addr::from_bits(bits).into()),
        _ => None,
    }
}

/// Parses the address in a name below `arpa` (RFC 1035, section 3.5; RFC 3596, section 2.5).
fn parse_reverse_name(labels: &[&[u8]]) -> Option<IpAddr> {
    let (zone, [digits @ .., kind]) = labels.split_last()? else { return None };
    if !zone.eq_ignore_ascii_case(b"arpa") {
        return None;
    }
    let text = |label: &&[u8]| std::str::from_utf8(label).ok().map(str::to_owned);
    let digits: Option<Vec<String>> = digits.iter().rev().map(text).collect();
    let digits = digits?;
    if kind.eq_ignore_ascii_case(b"in-addr") && digits.len() == 4 {
        return digits.join(".").parse().ok().map(IpAddr::V4);
    }
    let hex = |digit: &String| digit.len() == 1 && digit.as_bytes()[0].is_ascii_hexdigit();
    if kind.eq_ignore_ascii_case(b"ip6") && digits.len() == 32 && digits.iter().all(hex) {
        let bits = u128::from_str_radix(&digits.concat(), 16).ok()?;
        return Some(Ipv6Addr::from_bits(bits).into());
    }
    None
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn settings() -> DnsSettings {
        DnsSettings {
            alt_domain: Some("sd.example.com".parse().unwrap()),
            ..DnsSettings::default()
        }
    }

    /// Formats the parsed name.
    fn shown(text: &str, kind: RecordType) -> String {
        let settings = settings();
        let name = Name::from_labels(text.split('.').map(str::as_bytes)).unwrap();
        let dc = |dc: Option<Datacenter>| dc.map_or(String::new(), |dc| format!(" in {dc}"));
        match parse(&name, kind, &settings) {
            ParsedName::InZone(_, ZoneQuestion::Node(node, at)) => format!("node {node}{}", dc(at)),
            ParsedName::InZone(_, ZoneQuestion::Service(service)) => {
                let ServiceQuestion { name, tag, port, scope, dc: at } = service;
                let failover =
                    if scope == ServiceScope::NoFailover { " without failover" } else { "" };
                let tag = tag.map_or(String::new(), |tag| format!(" with {tag}"));
                let port = port.map_or(String::new(), |port| format!(" port {port}"));
                let kind = match scope {
                    ServiceScope::Mesh => "mesh of",
                    ServiceScope::Ingress => "ingress of",
                    _ => "service",
                };
                format!("{kind} {name}{tag}{port}{failover}{}", dc(at))
            }
            ParsedName::InZone(_, ZoneQuestion::Query(name, at)) => {
                format!("query {name}{}", dc(at))
            }
            ParsedName::InZone(_, ZoneQuestion::Virtual(name)) => {
                format!("virtual address of {name}")
            }
            ParsedName::InZone(_, ZoneQuestion::Address(addr)) => format!("address {addr}"),
            ParsedName::InZone(_, ZoneQuestion::Parent(at)) => format!("parent{}", dc(at)),
            ParsedName::InZone(_, ZoneQuestion::Invalid) => "nothing".to_owned(),
            ParsedName::Reverse(addr) => format!("owner of {addr}"),
            ParsedName::External => "external".to_owned(),
        }
    }

    #[test]
    fn all_name_forms_are_parsed() {
        let v6 = "1.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.8.b.d.0.1.0.0.2.ip6.arpa";
        let table = [
            ("n1.node.consul", "node n1"),
            ("N1.Node.CONSUL", "node n1"),
            ("n1.node.dc2.consul", "node n1 in dc2"),
            ("n1.node.DC2.dc.consul", "node n1 in dc2"),
            ("n1.rack2.node.consul", "node n1.rack2"),
            ("n1.node.sd.example.com", "node n1"),
            ("node.node.consul", "node node"),
            ("web.service.consul", "service web"),
            ("web.service.dc2.consul", "service web in dc2"),
            ("v1.web.service.consul", "service web with v1"),
            ("v1.2.web.service.dc2.consul", "service web with v1.2 in dc2"),
            ("_web._tcp.service.consul", "service web"),
            ("_web._TCP.service.consul", "service web"),
            ("_web._udp.service.consul", "service web with udp"),
            ("_web._v1.service.dc2.consul", "service web with v1 in dc2"),
            ("service.service.consul", "service service"),
            ("node.service.consul", "service node"),
            ("0a090001.addr.consul", "address 10.9.0.1"),
            ("0A090001.addr.dc2.consul", "address 10.9.0.1"),
            ("fd000000000000000000000000000005.addr.consul", "address fd00::5"),
            ("http.port.web.service.dc2.consul", "service web port http in dc2"),
            ("v1.http.port.web.service.consul", "service web with v1 port http"),
            ("v1.web.service.http.port.dc2.dc.consul", "service web with v1 port http in dc2"),
            ("port.web.service.consul", "service web with port"),
            ("consul", "parent"),
            ("service.consul", "parent"),
            ("dc2.consul", "parent in dc2"),
            ("v1.web.no-failover.consul", "service web with v1 without failover"),
            ("node.dc2.dc.consul", "parent in dc2"),
            ("query.consul", "parent"),
            ("web.more.consul", "nothing"),
            ("zz.addr.consul", "nothing"),
            ("+a090001.addr.consul", "nothing"),
            ("x.0a090001.addr.consul", "nothing"),
            ("web.service.dc2.more.consul", "nothing"),
            ("web.service.b@d.consul", "nothing"),
            ("web.connect.consul", "mesh of web"),
            ("web.ingress.dc2.consul", "ingress of web in dc2"),
            ("ingress.service.consul", "service ingress"),
            ("web.virtual.consul", "virtual address of web"),
            ("web.connect.dc2.consul", "mesh of web in dc2"),
            ("web.query.consul", "query web"),
            ("a.Web.query.dc2.dc.consul", "query a.web in dc2"),
            ("_Web._tcp.query.consul", "query web"),
            ("_web._udp.query.consul", "query _web._udp"),
            ("_._tcp.service.consul", "nothing"),
            ("1.0.9.10.in-addr.arpa", "external"),
            ("example.com", "external"),
            ("notconsul", "external"),
        ];
        for (name, expected) in table {
            assert_eq!(shown(name, RecordType::A), expected, "{name}");
        }
        let table = [
            ("1.0.9.10.IN-ADDR.arpa", "owner of 10.9.0.1"),
            (v6, "owner of 2001:db8::1"),
            ("9.10.in-addr.arpa", "external"),
            ("300.0.9.10.in-addr.arpa", "external"),
            ("arpa", "external"),
        ];
        for (name, expected) in table {
            assert_eq!(shown(name, RecordType::PTR), expected, "{name}");
        }
    }

    #[test]
    fn only_srv_queries_may_omit_service_label() {
        let table = [
            ("_web._tcp.consul", "service web"),
            ("_web._v1.dc2.consul", "service web with v1 in dc2"),
        ];
        for (name, expected) in table {
            assert_eq!(shown(name, RecordType::SRV), expected, "{name}");
            assert_eq!(shown(name, RecordType::A), "nothing", "{name}");
        }
    }

    #[test]
    fn longest_matching_zone_wins() {
        let mut settings = settings();
        settings.alt_domain = Some("eu.consul".parse().unwrap());
        let name = Name::from_labels(["web", "service", "eu", "consul"]).unwrap();
        let ParsedName::InZone(zone, what) = parse(&name, RecordType::A, &settings) else {
            panic!()
        };
        assert_eq!(zone.to_string(), "eu.consul");
        assert!(matches!(what, ZoneQuestion::Service(service) if &*service.name == "web"));
    }

    proptest! {
        #[test]
        fn arbitrary_names_do_not_panic(
            labels in prop::collection::vec(prop::collection::vec(any::<u8>(), 1..12), 0..8),
            word in prop::sample::select(vec!["node", "service", "addr", "_x", "dc"]),
        ) {
            let tail = [word.as_bytes(), b"consul"];
            let labels = labels.iter().map(Vec::as_slice).chain(tail);
            let name = Name::from_labels(labels).unwrap();
            for kind in [RecordType::A, RecordType::SRV, RecordType::PTR] {
                parse(&name, kind, &settings());
            }
        }
    }
}

//! Catalog records as they are needed for DNS answers: addresses parsed, critical instances
//! removed, weights selected.
//!
//! This is done once for each response of the servers (see [`super::decode_cache`]). Creating an
//! answer only selects and copies.

use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
};

use api::{
    catalog::{
        self, CheckStatus, LookupSubject, NodeServices, PreparedQueryResult, ServicePort, StrMap,
        Text,
    },
    rpc::RpcError,
};
use hickory_proto::rr::{Name, RecordType, rdata::TXT};
use primitives::msgpack;
use serde::Deserialize;
use topology::Datacenter;

/// Longest string in a TXT record; a longer value becomes several (RFC 1035, section 3.3).
const TEXT_LEN_MAX: usize = 255;

/// Values of metadata keys with this prefix become TXT records without the key.
const VERBATIM_PREFIX: &str = "rfc1035-";

/// The result of a lookup. Only the field for its subject is filled.
#[derive(Debug, Default)]
pub(super) struct LookupRecords {
    /// `None` if the node does not exist.
    pub(super) node: Option<DnsNode>,
    /// The instances that are not critical.
    pub(super) instances: ServiceInstances,
    /// Nodes and services with an address.
    pub(super) owners: ReverseOwners,
}

#[derive(Debug)]
pub(super) struct DnsNode {
    /// Labels to prepend to a zone; `None` if the name is not valid in DNS.
    pub(super) name: Option<Name>,
    pub(super) addresses: HostAddresses,
    pub(super) txt: Vec<TXT>,
}

/// The instances of a service that are not critical.
#[derive(Debug, Default)]
pub(super) struct ServiceInstances {
    pub(super) all: Vec<DnsInstance>,
    /// All have the same weight.
    pub(super) equal_weights: bool,
    /// All have different addresses.
    pub(super) unique_addresses: bool,
    /// They are sorted by distance from the client.
    pub(super) sorted: bool,
    /// They belong to several failover targets, and their weights carry the shares of these.
    pub(super) has_shares: bool,
    /// For prepared queries: the service that was found, and the TTL of the query.
    pub(super) prepared_query: Option<(Text, Option<u32>)>,
}

/// Nodes and services with an address, as labels to prepend to a zone.
#[derive(Debug, Default)]
pub(super) struct ReverseOwners {
    pub(super) nodes: Vec<Name>,
    pub(super) services: Vec<Name>,
}

impl ReverseOwners {
    fn new(found: &catalog::AddressMatches) -> Self {
        let names =
            |texts: &[Text]| texts.iter().filter_map(|text| parse_host_name(text)).collect();
        Self { nodes: names(&found.nodes), services: names(&found.services) }
    }
}

#[derive(Debug)]
pub(super) struct DnsInstance {
    pub(super) node: DnsNode,
    /// `None` for the datacenter that was queried.
    pub(super) dc: Option<Datacenter>,
    /// `None` if it uses the address of its node.
    pub(super) own_addresses: Option<HostAddresses>,
    pub(super) port: u16,
    named_ports: Vec<ServicePort>,
    /// The weight for the status of its checks.
    pub(super) weight: u16,
}

/// The addresses of a node or service.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct HostAddresses {
    /// As registered; `None` if invalid.
    pub(super) primary: Option<HostAddress>,
    /// Used for questions of this address family.
    v4: Option<Ipv4Addr>,
    v6: Option<Ipv6Addr>,
}

/// An IP address or a host name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum HostAddress {
    Ip(IpAddr),
    Host(Name),
}

impl LookupRecords {
    /// Decodes the body of a response.
    pub(super) fn read(subject: &LookupSubject, body: &[u8]) -> Result<Self, RpcError> {
        let mut found = Self::default();
        match subject {
            LookupSubject::Health { .. } => {
                found.instances = ServiceInstances::new(&decode::<Vec<_>>(body)?)
            }
            LookupSubject::Query(_) if body.is_empty() => {}
            LookupSubject::Query(_) => {
                let PreparedQueryResult { service, ttl, sorted, instances } = decode(body)?;
                let prepared_query = Some((service, ttl));
                found.instances = ServiceInstances {
                    prepared_query,
                    sorted,
                    ..ServiceInstances::new(&instances)
                };
            }
            LookupSubject::Address(_) => found.owners = ReverseOwners::new(&decode(body)?),
            _ => {
                let inventory: Option<NodeServices> = decode(body)?;
                found.node = inventory.map(|inventory| DnsNode::new(&inventory.node));
            }
        }
        Ok(found)
    }
}

fn decode<'a, T: Deserialize<'a>>(body: &'a [u8]) -> Result<T, RpcError> {
    msgpack::decode(body)
        .map_err(|error| RpcError::Failed(format!("cannot decode the records: {error}")))
}

impl DnsNode {
    fn new(node: &catalog::CatalogNode) -> Self {
        let tagged = |tag| node.tagged_addresses.get(tag);
        // Some resolvers, such as that of Node.js, reject a whole answer for one name with other characters.
        let is_plain =
            node.name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
        Self {
            name: parse_host_name(&node.name).filter(|_| is_plain),
            addresses: HostAddresses::new(&node.address, tagged("lan_ipv4"), tagged("lan_ipv6")),
            txt: meta_to_txt(&node.meta),
        }
    }
}

impl ServiceInstances {
    fn new(rows: &[catalog::InstanceWithChecks]) -> Self {
        let all: Vec<DnsInstance> = rows.iter().filter_map(DnsInstance::new).collect();
        let equal_weights = all.windows(2).all(|pair| pair[0].weight == pair[1].weight);
        let host_addresses = || all.iter().map(DnsInstance::addresses);
        let unique_addresses = all_unique(host_addresses().map(|at| &at.primary))
            && all_unique(host_addresses().filter_map(|at| at.v4))
            && all_unique(host_addresses().filter_map(|at| at.v6));
        Self { all, equal_weights, unique_addresses, ..Self::default() }
    }
}

impl DnsInstance {
    /// Returns `None` for a critical instance.
    fn new(row: &catalog::InstanceWithChecks) -> Option<Self> {
        let worst =
            row.checks.iter().map(|check| check.status).max().unwrap_or(CheckStatus::Passing);
        let service = &row.service;
        let weight = match worst {
            CheckStatus::Passing => service.weights.passing,
            CheckStatus::Warning => service.weights.warning,
            CheckStatus::Critical => return None,
        };

        let tagged = |tag| service.tagged_addresses.get(tag).map(|at| &at.address);
        let addresses =
            || HostAddresses::new(&service.address, tagged("lan_ipv4"), tagged("lan_ipv6"));
        Some(Self {
            node: DnsNode::new(&row.node),
            dc: row.dc.clone(),
            own_addresses: (!service.address.is_empty()).then(addresses),
            port: service.port,
            named_ports: service.ports.clone(),
            weight,
        })
    }

    /// Returns the port with a name, or the default port.
    pub(super) fn port(&self, name: Option<&Text>) -> Option<u16> {
        let Some(name) = name else { return Some(self.port) };
        let named = self.named_ports.iter().find(|port| port.name.eq_ignore_ascii_case(name))?;
        Some(named.port)
    }

    /// Returns its own addresses or those of its node.
    pub(super) fn addresses(&self) -> &HostAddresses {
        self.own_addresses.as_ref().unwrap_or(&self.node.addresses)
    }
}

impl HostAddresses {
    fn new(address: &Text, v4: Option<&Text>, v6: Option<&Text>) -> Self {
        let primary = match address.parse() {
            Ok(ip) => Some(HostAddress::Ip(ip)),
            Err(_) => parse_host_name(address).map(HostAddress::Host),
        };
        let mut v4 = parsed(v4);
        let mut v6 = parsed(v6);
        match primary {
            Some(HostAddress::Ip(IpAddr::V4(ip))) => v4 = Some(ip),
            Some(HostAddress::Ip(IpAddr::V6(ip))) => v6 = Some(ip),
            Some(HostAddress::Host(_)) | None => {}
        }
        Self { primary, v4, v6 }
    }

    /// Returns the address for a record type.
    pub(super) fn for_record_type(&self, kind: RecordType) -> Option<HostAddress> {
        let only = match kind {
            RecordType::A => self.v4.map(IpAddr::V4),
            RecordType::AAAA => self.v6.map(IpAddr::V6),
            RecordType::ANY => return self.primary.clone(),
            _ => None,
        };
        let host = || self.primary.clone().filter(|first| matches!(first, HostAddress::Host(_)));
        let wants_host = matches!(kind, RecordType::A | RecordType::AAAA | RecordType::CNAME);
        only.map(HostAddress::Ip).or_else(|| host().filter(|_| wants_host))
    }
}

fn all_unique<T: Ord>(mut items: impl Iterator<Item = T>) -> bool {
    let mut seen = BTreeSet::new();
    items.all(|item| seen.insert(item))
}

fn parsed<T: std::str::FromStr>(text: Option<&Text>) -> Option<T> {
    text?.parse().ok()
}

/// Parses a name with or without a trailing dot. Labels outside of ASCII become Punycode.
fn parse_host_name(text: &str) -> Option<Name> {
    if !text.is_ascii() {
        return parse_host_name(&idna::domain_to_ascii(text).ok()?);
    }
    let labels = text.strip_suffix('.').unwrap_or(text).split('.');
    Name::from_labels(labels.map(str::as_bytes)).ok()
}

/// Converts metadata to TXT records (RFC 1464).
fn meta_to_txt(meta: &StrMap) -> Vec<TXT> {
    let text = |(key, value): (&Text, &Text)| {
        let verbatim = key
            .get(..VERBATIM_PREFIX.len())
            .is_some_and(|start| start.eq_ignore_ascii_case(VERBATIM_PREFIX));
        let text =
            if verbatim { value.to_string() } else { format!("{}={value}", escape_meta_key(key)) };
        let parts: Vec<&[u8]> = if text.is_empty() {
            vec![b""]
        } else {
            text.as_bytes().chunks(TEXT_LEN_MAX).collect()
        };
        TXT::try_new(parts.into_iter()).ok()
    };
    meta.iter().filter_map(text).collect()
}

/// Escapes characters that would end the key.
fn escape_meta_key(key: &str) -> String {
    key.replace('`', "``").replace('=', "`=")
}

#[cfg(test)]
pub(super) mod tests {
    use std::sync::Arc;

    use api::catalog::{CatalogService, HealthCheck, Weights};

    use super::*;

    /// A node with an address.
    pub(in crate::dns) fn node(name: &str, address: &str) -> catalog::CatalogNode {
        catalog::CatalogNode { name: name.into(), address: address.into(), ..Default::default() }
    }

    /// A service `web` with an address and a port.
    pub(in crate::dns) fn service(address: &str, port: u16) -> CatalogService {
        CatalogService { name: "web".into(), address: address.into(), port, ..Default::default() }
    }

    /// An instance whose checks have these statuses.
    pub(in crate::dns) fn row(
        node: catalog::CatalogNode,
        service: CatalogService,
        checks: &[CheckStatus],
    ) -> catalog::InstanceWithChecks {
        let check =
            |status: &CheckStatus| Arc::new(HealthCheck { status: *status, ..Default::default() });
        catalog::InstanceWithChecks {
            node: Arc::new(node),
            service: Arc::new(service),
            checks: checks.iter().map(check).collect(),
            dc: None,
        }
    }

    /// Decodes a response with these instances.
    pub(in crate::dns) fn read(rows: &[catalog::InstanceWithChecks]) -> ServiceInstances {
        let subject = LookupSubject::Health { service: "web".into(), passing: false };
        LookupRecords::read(&subject, &msgpack::encode(rows).unwrap()).unwrap().instances
    }

    /// Converts a node.
    pub(in crate::dns) fn read_node(node: catalog::CatalogNode) -> DnsNode {
        DnsNode::new(&node)
    }

    /// Converts the result of a reverse lookup.
    pub(in crate::dns) fn reverse_owners(nodes: &[&str], services: &[&str]) -> ReverseOwners {
        let texts = |texts: &[&str]| texts.iter().map(|text| Text::from(*text)).collect();
        ReverseOwners::new(&catalog::AddressMatches {
            nodes: texts(nodes),
            services: texts(services),
        })
    }

    #[test]
    fn critical_instances_are_omitted_and_warning_ones_have_their_own_weight() {
        let weights = Weights { passing: 5, warning: 2 };
        let weighted = || CatalogService { weights, ..service("10.0.0.1", 1) };
        let n1 = || node("n1", "10.0.0.9");
        let [p, w, c] = [CheckStatus::Passing, CheckStatus::Warning, CheckStatus::Critical];
        let rows = [[p, p], [p, w], [w, c], [c, p]].map(|checks| row(n1(), weighted(), &checks));
        let found = read(&rows);
        let weights: Vec<u16> = found.all.iter().map(|instance| instance.weight).collect();
        assert_eq!(weights, [5, 2]);
        assert!(!found.equal_weights && !found.unique_addresses);
        let unchecked = read(&[row(n1(), weighted(), &[])]);
        assert_eq!(unchecked.all[0].weight, 5);
    }

    #[test]
    fn address_is_chosen_by_record_type() {
        let v6: Text = "fd00::1".into();
        let at = HostAddresses::new(&"10.0.0.1".into(), None, Some(&v6));
        let ip = |text: &str| Some(HostAddress::Ip(text.parse().unwrap()));
        assert_eq!(at.for_record_type(RecordType::A), ip("10.0.0.1"));
        assert_eq!(at.for_record_type(RecordType::AAAA), ip("fd00::1"));
        assert_eq!(at.for_record_type(RecordType::ANY), ip("10.0.0.1"));
        assert_eq!(at.for_record_type(RecordType::TXT), None);
        let named = HostAddresses::new(&"www.example.com.".into(), None, Some(&v6));
        assert!(matches!(named.for_record_type(RecordType::A), Some(HostAddress::Host(_))));
        assert_eq!(named.for_record_type(RecordType::AAAA), ip("fd00::1"));
        assert_eq!(named.for_record_type(RecordType::MX), None);
        assert_eq!(HostAddresses::new(&"".into(), None, None).primary, None);
    }

    #[test]
    fn meta_is_written_as_rfc_1464_pairs_except_rfc1035_keys() {
        let mut meta = StrMap::new();
        for (key, value) in [("env", "prod"), ("a=b", "c"), ("RFC1035-spf", "v=spf1"), ("e", "")] {
            meta.insert(key.into(), value.into());
        }
        meta.insert("long".into(), "x".repeat(300).into());
        let texts: Vec<Vec<usize>> = meta_to_txt(&meta)
            .iter()
            .map(|text| text.txt_data.iter().map(|part| part.len()).collect())
            .collect();
        assert_eq!(texts, [vec![6], vec![6], vec![2], vec![8], vec![255, 50]]);
        assert_eq!(escape_meta_key("a=b`"), "a`=b``");
    }
}

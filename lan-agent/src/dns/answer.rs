//! Creates the answer from the question, the catalog records, the settings and a random number
//! generator.
//!
//! ```text
//! node, service, addr names                 A, AAAA, CNAME
//! instances of a service                    SRV, with the addresses of their targets
//! metadata of a node                        TXT
//! the zone itself                           SOA, NS
//! name without records of this type         no answers, with SOA
//! unknown name                              NXDOMAIN, with SOA
//! ```
//!
//! The target of an SRV record is the address of the instance if it has its own
//! (`0a090001.addr.dc1.consul`), otherwise the name of its node, as in Consul. An instance whose
//! address is a host name has this name as its target, because targets must not be aliases (RFC
//! 2782). [`super::aliases`] adds what such names lead to.

use std::{collections::BTreeSet, net::IpAddr};

use api::catalog::Text;
use hickory_proto::{
    op::{Message, Query, ResponseCode},
    rr::{
        Name, RData, Record, RecordType,
        rdata::{A, AAAA, CNAME, NS, PTR, SOA, SRV},
    },
};
use rand::rngs::SmallRng;
use topology::Datacenter;

use super::{
    order::{WeightedOrder, draw, merge_equal},
    records::{DnsInstance, DnsNode, HostAddress, HostAddresses, ReverseOwners, ServiceInstances},
    settings::{DnsSettings, Zone, seconds},
};

/// Most addresses in an answer over TCP, as in Consul.
const ADDRESSES_MAX: usize = 4096;

/// Most instances in an answer over TCP, as in Consul.
const TARGETS_MAX: usize = 1024;

/// Most name servers of the zone, as in Consul.
const NAME_SERVERS_MAX: usize = 3;

/// Priority of all SRV records, as in Consul.
const PRIORITY: u16 = 1;

/// Shortest length of a record without its name: type, class, TTL and length.
const RECORD_LEN_MIN: usize = 10;

/// Length of a compressed name.
const POINTER_LEN: usize = 2;

/// The question and everything that its answer depends on.
pub(super) struct AnswerContext<'a> {
    pub(super) query: &'a Query,
    /// The zone of the question.
    pub(super) zone: &'a Zone,
    /// The datacenter in the question, or the local one.
    pub(super) dc: &'a Datacenter,
    pub(super) settings: &'a DnsSettings,
    /// Longest message that the client accepts.
    pub(super) len_max: usize,
    /// Seconds since 1970; the serial number of the zone.
    pub(super) now: u32,
}

/// Where an answer comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum AnswerOrigin {
    /// From the catalog; the answer is authoritative.
    Catalog,
    /// From a recursor, or an error.
    #[default]
    External,
}

/// An answer before it is truncated to the size limit.
#[derive(Debug, Clone, PartialEq, Default)]
pub(super) struct DnsReply {
    pub(super) code: ResponseCode,
    pub(super) origin: AnswerOrigin,
    pub(super) answers: Vec<Record>,
    pub(super) authorities: Vec<Record>,
    /// Additional records, each with the index of the answer that it belongs to.
    pub(super) additionals: Vec<(usize, Record)>,
    /// Targets of SRV answers that are host names, each with the index of its first answer. Their
    /// addresses are not in the catalog records.
    pub(super) host_targets: Vec<(usize, Name)>,
    /// Whether the recursor omitted records (TC).
    pub(super) truncated: bool,
    /// Whether the recursor has validated the records with DNSSEC (AD).
    pub(super) authentic: bool,
    /// Whether clients with other addresses may get other answers.
    pub(super) client_specific: bool,
    /// Set for SRV records whose weights carry shares: the number of first answers that carry the shares
    /// without weights.
    pub(super) drawn_len: Option<usize>,
}

impl DnsReply {
    /// Creates a reply without records.
    pub(super) fn code(code: ResponseCode) -> Self {
        Self { code, ..Self::default() }
    }

    /// Converts the response of a recursor.
    pub(super) fn from_recursor(message: Message) -> Self {
        let Message { metadata, answers, authorities, additionals, .. } = message;
        Self {
            answers,
            authorities,
            additionals: additionals.into_iter().map(|record| (0, record)).collect(),
            truncated: metadata.truncation,
            authentic: metadata.authentic_data,
            ..Self::code(metadata.response_code)
        }
    }

    /// Returns the reply for a client that cannot get all answers: a part of the weights would express other
    /// shares. `None` if the weights carry no shares.
    pub(super) fn without_weights(&self) -> Option<Self> {
        let even = |record: &Record| match &record.data {
            RData::SRV(srv) => {
                let data = RData::SRV(SRV::new(PRIORITY, 1, srv.port, srv.target.clone()));
                Record::from_rdata(record.name.clone(), record.ttl, data)
            }
            _ => record.clone(),
        };
        let answers = self.answers.iter().take(self.drawn_len?).map(even).collect();
        Some(Self { answers, ..self.clone() })
    }

    fn from_catalog(answers: Vec<Record>, additionals: Vec<(usize, Record)>) -> Self {
        let origin = AnswerOrigin::Catalog;
        Self { origin, answers, additionals, ..Self::code(ResponseCode::NoError) }
    }
}

impl AnswerContext<'_> {
    /// Answers NXDOMAIN: the name does not exist.
    pub(super) fn nxdomain(&self) -> DnsReply {
        DnsReply { code: ResponseCode::NXDomain, ..self.no_data() }
    }

    /// Answers NODATA: the name exists, but has no records of this type (RFC 2308).
    pub(super) fn no_data(&self) -> DnsReply {
        DnsReply { authorities: vec![self.soa()], ..DnsReply::from_catalog(Vec::new(), Vec::new()) }
    }

    /// Returns the answers, or NODATA if there are none.
    fn answers_or_no_data(
        &self,
        answers: Vec<Record>,
        additionals: Vec<(usize, Record)>,
    ) -> DnsReply {
        if answers.is_empty() {
            self.no_data()
        } else {
            DnsReply::from_catalog(answers, additionals)
        }
    }

    /// Answers a question about a node.
    pub(super) fn node(&self, node: Option<&DnsNode>) -> DnsReply {
        let Some(node) = node else { return self.nxdomain() };
        let kind = self.query.query_type;
        let name = &self.query.name;
        let ttl = seconds(self.settings.node_ttl);
        let texts = || {
            let texts = node.txt.iter();
            texts.map(|text| Record::from_rdata(name.clone(), ttl, RData::TXT(text.clone())))
        };

        let address =
            node.addresses.for_record_type(kind).map(|address| record(name.clone(), ttl, &address));
        let mut answers: Vec<Record> = address.into_iter().collect();
        let mut additionals = Vec::new();
        match kind {
            RecordType::ANY | RecordType::TXT => answers.extend(texts()),
            _ if self.settings.enable_additional_node_meta_txt && !answers.is_empty() => {
                additionals.extend(texts().map(|text| (0, text)));
            }
            _ => {}
        }

        self.answers_or_no_data(answers, additionals)
    }

    /// Answers a question for an address that is encoded in the name.
    pub(super) fn address(&self, address: IpAddr) -> DnsReply {
        let kind = self.query.query_type;
        let name = &self.query.name;
        let ttl = seconds(self.settings.node_ttl);
        let fits = match address {
            IpAddr::V4(_) => matches!(kind, RecordType::A | RecordType::ANY),
            IpAddr::V6(_) => matches!(kind, RecordType::AAAA | RecordType::ANY),
        };
        let record = fits.then(|| record(name.clone(), ttl, &HostAddress::Ip(address)));
        self.answers_or_no_data(record.into_iter().collect(), Vec::new())
    }

    /// Answers a question about the instances of a service or of a prepared query. With `port`, only
    /// instances with a port of this name are considered.
    pub(super) fn service(
        &self,
        name: &Text,
        port: Option<&Text>,
        instances: &ServiceInstances,
        random: &mut SmallRng,
    ) -> DnsReply {
        let offers = |instance: &&DnsInstance| instance.port(port).is_some();
        if !instances.all.iter().any(|instance| offers(&instance)) {
            return self.nxdomain();
        }

        let ttl = match &instances.prepared_query {
            None => self.settings.ttl_of_service(name),
            Some((_, Some(ttl))) => *ttl,
            Some((service, None)) => self.settings.ttl_of_service(service),
        };
        if instances.has_shares {
            return self.shared_service(instances.all.iter().filter(offers), port, ttl, random);
        }

        let ordered = weighted_order(instances, random).filter(offers);
        match self.query.query_type {
            // Remote instances may stand behind one WAN address. Like Consul, ignore local duplicates.
            RecordType::SRV
                if !instances.unique_addresses
                    && instances.all.iter().any(|it| it.dc.is_some()) =>
            {
                self.srv_records(self.merge_addresses(ordered, port).into_iter(), port, ttl)
            }
            RecordType::SRV => self.srv_records(ordered.map(|it| (it, it.weight)), port, ttl),
            _ => {
                let unique = instances.unique_addresses;
                self.answers_or_no_data(self.address_records(ordered, unique, ttl), Vec::new())
            }
        }
    }

    /// Answers with instances of several failover targets. Addresses have no weights, and a resolver asks for
    /// many callers. So each answer has its own draw, and the shares hold for the sum of the answers.
    fn shared_service<'i>(
        &self,
        instances: impl Iterator<Item = &'i DnsInstance>,
        port: Option<&Text>,
        ttl: u32,
        random: &mut SmallRng,
    ) -> DnsReply {
        let kind = self.query.query_type;
        let usable = instances.filter(|instance| {
            kind == RecordType::SRV || self.addresses_of(instance).for_record_type(kind).is_some()
        });
        let (drawn, others) =
            draw(self.merge_addresses(usable, port), |(_, weight)| *weight, random);
        if kind == RecordType::SRV {
            let drawn_len = Some(drawn.len());
            let all = drawn.into_iter().chain(others);
            return DnsReply { drawn_len, ..self.srv_records(all, port, ttl) };
        }
        let drawn = drawn.into_iter().map(|(instance, _)| instance);
        self.answers_or_no_data(self.address_records(drawn, false, ttl), Vec::new())
    }

    /// Returns the first of the instances that would get equal records, with the sum of their weights.
    fn merge_addresses<'i>(
        &self,
        instances: impl Iterator<Item = &'i DnsInstance>,
        port: Option<&Text>,
    ) -> Vec<(&'i DnsInstance, u16)> {
        let kind = self.query.query_type;
        let weighted = instances.map(|instance| (instance, instance.weight));
        merge_equal(weighted, |instance| {
            let addresses = self.addresses_of(instance);
            match kind {
                RecordType::SRV => (&instance.dc, addresses.primary.clone(), instance.port(port)),
                _ => (&None, addresses.for_record_type(kind), None),
            }
        })
    }

    /// `unique`: all instances have different addresses.
    fn address_records<'i>(
        &self,
        instances: impl Iterator<Item = &'i DnsInstance>,
        unique: bool,
        ttl: u32,
    ) -> Vec<Record> {
        let kind = self.query.query_type;
        let name = &self.query.name;
        let count_max = self.addresses_max();

        let mut answers = Vec::new();
        let mut host = None;
        let mut seen = BTreeSet::new();
        for instance in instances {
            if answers.len() >= count_max {
                break;
            }
            let Some(address) = self.addresses_of(instance).for_record_type(kind) else { continue };
            match &address {
                HostAddress::Ip(ip) if !unique && !seen.insert(*ip) => {}
                HostAddress::Ip(_) => answers.push(record(name.clone(), ttl, &address)),
                // A CNAME must be the only record of its name.
                HostAddress::Host(_) => host = host.or(Some(address)),
            }
        }

        if answers.is_empty() {
            answers.extend(host.map(|host| record(name.clone(), ttl, &host)));
        }
        answers
    }

    /// Returns how many addresses to select: at most one more than the client accepts.
    fn addresses_max(&self) -> usize {
        let len = match self.query.query_type {
            RecordType::AAAA => 16,
            _ => 4,
        };
        let fitting = self.len_max / (POINTER_LEN + RECORD_LEN_MIN + len);
        let limit = match self.settings.a_record_limit {
            0 => ADDRESSES_MAX,
            limit => limit.min(ADDRESSES_MAX),
        };
        // One more than fits, to detect that some are omitted.
        limit.min(fitting + 1)
    }

    /// Returns the addresses of an instance. If they refer to the name in the question, returns
    /// those of its node.
    fn addresses_of<'i>(&self, instance: &'i DnsInstance) -> &'i HostAddresses {
        match &instance.own_addresses {
            Some(HostAddresses { primary: Some(HostAddress::Host(host)), .. })
                if *host == self.query.name =>
            {
                &instance.node.addresses
            }
            Some(own) => own,
            None => &instance.node.addresses,
        }
    }

    fn srv_records<'i>(
        &self,
        instances: impl Iterator<Item = (&'i DnsInstance, u16)>,
        port: Option<&Text>,
        ttl: u32,
    ) -> DnsReply {
        let own_names = DatacenterNames::new(self.zone, self.dc);
        let len_min = POINTER_LEN + RECORD_LEN_MIN + 6 + POINTER_LEN;
        let count_max = TARGETS_MAX.min(self.len_max / len_min + 1);

        let mut answers = Vec::new();
        let mut additionals = Vec::new();
        let mut host_targets = Vec::new();
        let mut seen = BTreeSet::new();
        let mut seen_targets = BTreeSet::new();
        let mut seen_nodes = BTreeSet::new();
        for (instance, weight) in instances {
            if answers.len() >= count_max {
                break;
            }

            let of_other = instance.dc.as_ref().filter(|dc| *dc != self.dc);
            let of_other = of_other.map(|dc| DatacenterNames::new(self.zone, dc));
            let names = of_other.as_ref().unwrap_or(&own_names);
            let Some((target, address)) = names.target(self, instance) else { continue };
            let port = instance.port(port).unwrap_or_default();
            if !seen.insert((target.clone(), port)) {
                continue;
            }

            let number = answers.len();
            if seen_targets.insert(target.clone()) {
                match address {
                    HostAddress::Ip(_) => {
                        additionals.push((number, record(target.clone(), ttl, address)));
                    }
                    HostAddress::Host(_) => host_targets.push((number, target.clone())),
                }
            }

            let node = names.node(&instance.node);
            if let Some(node) = node.filter(|_| self.settings.enable_additional_node_meta_txt)
                && !instance.node.txt.is_empty()
                && seen_nodes.insert(node.clone())
            {
                let texts = instance.node.txt.iter().cloned().map(RData::TXT);
                let texts = texts.map(|text| Record::from_rdata(node.clone(), ttl, text));
                additionals.extend(texts.map(|text| (number, text)));
            }

            let data = SRV::new(PRIORITY, weight, port, target);
            answers.push(Record::from_rdata(self.query.name.clone(), ttl, RData::SRV(data)));
        }
        DnsReply { host_targets, ..self.answers_or_no_data(answers, additionals) }
    }

    /// Answers a question about the zone itself.
    pub(super) fn zone(&self, servers: &ServiceInstances, random: &mut SmallRng) -> DnsReply {
        let names = DatacenterNames::new(self.zone, self.dc);
        let ttl = seconds(self.settings.node_ttl);

        let mut name_servers = Vec::new();
        let mut additionals = Vec::new();
        let mut seen = BTreeSet::new();
        for server in weighted_order(servers, random) {
            if name_servers.len() >= NAME_SERVERS_MAX {
                break;
            }
            let Some(name) = names.node(&server.node).filter(is_host_name) else { continue };
            if !seen.insert(name.clone()) {
                continue;
            }
            if let Some(address) = &server.addresses().primary {
                additionals.push((name_servers.len(), record(name.clone(), ttl, address)));
            }
            let zone = self.zone.name().clone();
            name_servers.push(Record::from_rdata(zone, ttl, RData::NS(NS(name))));
        }

        if self.query.query_type == RecordType::NS {
            return self.answers_or_no_data(name_servers, additionals);
        }
        let additionals = additionals.into_iter().map(|(_, record)| (0, record)).collect();
        DnsReply {
            authorities: name_servers,
            ..DnsReply::from_catalog(vec![self.soa()], additionals)
        }
    }

    /// Answers a reverse lookup: with nodes, or with services if there are none.
    pub(super) fn reverse(&self, owners: &ReverseOwners) -> DnsReply {
        let (label, names) = if owners.nodes.is_empty() {
            ("service", &owners.services)
        } else {
            ("node", &owners.nodes)
        };
        let domain =
            with_label(self.zone.name(), self.dc.as_str()).and_then(|dc| with_label(&dc, label));
        let Some(domain) = domain.filter(|_| !names.is_empty()) else { return self.nxdomain() };
        let name = &self.query.name;
        let owners = names.iter().filter_map(|owner| owner.clone().append_domain(&domain).ok());
        let answers =
            owners.map(|owner| Record::from_rdata(name.clone(), 0, RData::PTR(PTR(owner))));
        self.answers_or_no_data(answers.collect(), Vec::new())
    }

    fn soa(&self) -> Record {
        let zone = self.zone.name();
        let name_in_zone = |label: &str| with_label(zone, label).unwrap_or_else(|| zone.clone());
        let soa = self.settings.soa;
        let signed = |number: u32| i32::try_from(number).unwrap_or(i32::MAX);
        let data = SOA::new(
            name_in_zone("ns"),
            name_in_zone("hostmaster"),
            self.now,
            signed(soa.refresh),
            signed(soa.retry),
            signed(soa.expire),
            soa.min_ttl,
        );
        Record::from_rdata(zone.clone(), soa.min_ttl, RData::SOA(data))
    }
}

/// Returns the instances in random order by weight, unless they are sorted by distance.
fn weighted_order<'i>(
    instances: &'i ServiceInstances,
    random: &mut SmallRng,
) -> impl Iterator<Item = &'i DnsInstance> {
    let weights = instances.all.iter().map(|instance| instance.weight);
    let order = if instances.sorted {
        WeightedOrder::Unchanged(0..weights.len())
    } else {
        WeightedOrder::new(weights, instances.equal_weights, random)
    };
    order.filter_map(|number| instances.all.get(number))
}

/// Names for the nodes and addresses of a datacenter.
struct DatacenterNames {
    nodes: Option<Name>,
    addresses: Option<Name>,
}

impl DatacenterNames {
    fn new(zone: &Zone, dc: &Datacenter) -> Self {
        let dc = with_label(zone.name(), dc.as_str());
        let within = |label| dc.as_ref().and_then(|dc| with_label(dc, label));
        Self { nodes: within("node"), addresses: within("addr") }
    }

    fn node(&self, node: &DnsNode) -> Option<Name> {
        node.name.clone()?.append_domain(self.nodes.as_ref()?).ok()
    }

    fn address(&self, address: IpAddr) -> Option<Name> {
        let hex = match address {
            IpAddr::V4(ip) => format!("{:08x}", ip.to_bits()),
            IpAddr::V6(ip) => format!("{:032x}", ip.to_bits()),
        };
        with_label(self.addresses.as_ref()?, &hex)
    }

    /// Returns the target of an SRV record and its address. The target of an instance whose address is
    /// a host name is this name.
    fn target<'i>(
        &self,
        context: &AnswerContext<'_>,
        instance: &'i DnsInstance,
    ) -> Option<(Name, &'i HostAddress)> {
        let addresses = context.addresses_of(instance);
        let address = addresses.primary.as_ref()?;
        let of_node = std::ptr::eq(addresses, &instance.node.addresses);
        let target = match address {
            HostAddress::Host(name) => name.clone(),
            HostAddress::Ip(ip) => {
                let node = if of_node { self.node(&instance.node) } else { None };
                node.or_else(|| self.address(*ip))?
            }
        };
        Some((target, address))
    }
}

/// Prepends a label; `None` if the name gets too long.
fn with_label(name: &Name, label: &str) -> Option<Name> {
    name.prepend_label(label.as_bytes()).ok()
}

/// Returns whether a name is a valid host name (RFC 952).
fn is_host_name(name: &Name) -> bool {
    name.iter().flatten().all(|byte| byte.is_ascii_alphanumeric() || *byte == b'-')
}

fn record(name: Name, ttl: u32, address: &HostAddress) -> Record {
    let data = match address {
        HostAddress::Ip(IpAddr::V4(ip)) => RData::A(A(*ip)),
        HostAddress::Ip(IpAddr::V6(ip)) => RData::AAAA(AAAA(*ip)),
        HostAddress::Host(host) => RData::CNAME(CNAME(host.clone())),
    };
    Record::from_rdata(name, ttl, data)
}

#[cfg(test)]
mod tests;

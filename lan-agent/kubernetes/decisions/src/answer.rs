//! The answers to the lookups of a Service, and what is known about their age.
//!
//! All times count from the start of the controller.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use serde::Deserialize;

use crate::{
    export::{PENDING_ADDRESS, Record},
    names::{self, ObjectKey},
};

/// Servers that have just started may not know the other datacenters yet. An empty answer offers the
/// callers nothing better, so it only replaces the imports when it has lasted this long.
const EMPTY_ANSWER_DELAY: Duration = Duration::from_secs(20);

/// The answers of `/v1/health/service/NAME?passing&weighted`, by name.
pub type Answers = BTreeMap<String, Answer>;

/// The last answer to a lookup. It stays while the lookup fails.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Answer {
    pub entries: Vec<Entry>,
    /// The IP addresses of the host names in `entries`, and when DNS last returned them.
    pub hosts: BTreeMap<String, (Vec<IpAddr>, Duration)>,
    pub state: AnswerState,
    pub failing_since: Option<Duration>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub enum AnswerState {
    /// The lookup has never succeeded.
    #[default]
    Missing,
    Empty {
        since: Duration,
    },
    /// Nobody vouches for the instances. They are only better than no endpoints at all.
    Unconfirmed,
    /// The oldest data in the answer was up to date at this time.
    Confirmed {
        at: Duration,
    },
}

/// What a server has sent.
#[derive(Debug, Clone, Default)]
pub struct Response {
    pub entries: Vec<Entry>,
    /// `X-Causeway-Unconfirmed`.
    pub is_unconfirmed: bool,
    /// `X-Consul-LastContact`.
    pub age: Duration,
}

#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Entry {
    pub node: EntryNode,
    pub service: EntryService,
}

#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct EntryNode {
    pub node: String,
    pub address: String,
    pub datacenter: String,
}

#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct EntryService {
    #[serde(flatten)]
    pub record: Record,
    #[serde(default)]
    pub weights: Weights,
}

/// The weights of each datacenter in an answer add up to its share.
#[derive(Debug, Clone, Copy, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Weights {
    pub passing: u32,
}

impl Answer {
    /// `resolved` has the host names of the response that DNS knows. The other ones keep their last
    /// addresses, and the answer is as old as these.
    pub fn record_response(
        &mut self,
        response: Response,
        mut resolved: BTreeMap<String, Vec<IpAddr>>,
        now: Duration,
    ) {
        let addresses = |host: &str| {
            let known = resolved.remove(host).map(|ips| (ips, now)).or(self.hosts.remove(host))?;
            Some((host.to_owned(), known))
        };
        self.hosts = response.host_names().into_iter().filter_map(addresses).collect();
        let resolved_at = self.hosts.values().map(|(_, at)| *at).min().unwrap_or(now);

        self.state = match (self.state, now.checked_sub(response.age)) {
            (AnswerState::Empty { .. }, _) if response.entries.is_empty() => self.state,
            _ if response.entries.is_empty() => AnswerState::Empty { since: now },
            (_, Some(at)) if !response.is_unconfirmed => {
                AnswerState::Confirmed { at: at.min(resolved_at) }
            }
            _ => AnswerState::Unconfirmed,
        };
        self.entries = response.entries;
        self.failing_since = None;
    }

    pub fn record_failure(&mut self, now: Duration) {
        self.failing_since.get_or_insert(now);
        if let AnswerState::Empty { .. } = self.state {
            self.state = AnswerState::Missing;
        }
    }

    /// Tells whether the answer may replace the present imports of a Service without ready pods.
    pub(crate) fn is_settled(&self, now: Duration) -> bool {
        match self.state {
            AnswerState::Missing => false,
            AnswerState::Empty { since } => now >= since + EMPTY_ANSWER_DELAY,
            AnswerState::Unconfirmed | AnswerState::Confirmed { .. } => {
                let awaits_dns = |entry: &Entry| {
                    entry.host_name().is_some_and(|name| !self.hosts.contains_key(name))
                };
                !self.entries.iter().all(awaits_dns)
            }
        }
    }

    /// Tells whether the answer has instances other than the pods of the Service `key`.
    pub fn leads_away(&self, datacenter: &str, key: &ObjectKey) -> bool {
        self.entries.iter().any(|entry| !entry.is_pod_of(datacenter, key))
    }
}

impl Response {
    /// Returns the addresses that have to be resolved, such as the names of load balancers on AWS.
    pub fn host_names(&self) -> BTreeSet<&str> {
        self.entries.iter().filter_map(Entry::host_name).collect()
    }
}

impl Entry {
    pub(crate) fn host(&self) -> &str {
        let address = &self.service.record.address;
        if address.is_empty() { &self.node.address } else { address }
    }

    fn host_name(&self) -> Option<&str> {
        Some(self.host()).filter(|host| host.parse::<IpAddr>().is_err() && *host != PENDING_ADDRESS)
    }

    /// Returns `None` if the instance has a host name.
    pub(crate) fn address(&self) -> Option<SocketAddr> {
        let ip: IpAddr = self.host().parse().ok()?;
        Some(SocketAddr::new(ip.to_canonical(), self.service.record.port))
    }

    /// Returns `None` for an instance that no controller has exported, such as a virtual machine.
    pub(crate) fn exported_by(&self) -> Option<ObjectKey> {
        let is_pod = self.node.node == names::catalog_node(&self.node.datacenter);
        ObjectKey::parse(&self.service.record.id).filter(|_| is_pod)
    }

    pub(crate) fn is_pod_of(&self, datacenter: &str, key: &ObjectKey) -> bool {
        self.node.datacenter == datacenter && self.exported_by().as_ref() == Some(key)
    }
}

//! The incremental protocol of xDS: what one Envoy has, and what to send to it next. A pure state
//! machine.
//!
//! ```text
//! secrets, clusters, endpoints ─▶ clusters acknowledged ─▶ listeners, routes ─▶ acknowledged
//!                                                                     remove clusters ◀──┘
//! ```
//!
//! - Each kind has at most one response in flight. Acknowledgements of other ones are ignored.
//! - Envoy waits for the endpoints of a changed cluster, and for the routes of a changed listener. They
//!   are sent again. It acknowledges a cluster only when it has these endpoints and its secrets.
//! - A resource is sent whenever Envoy subscribes to it, also after a reconnect.
//! - The resources of a rejected response are sent again one by one. One that is rejected alone is not
//!   sent until it changes, or until [`DeltaStream::retry_rejected`].
//! - A rejected listener is sent once more without its access logs, which only Envoy can check. Otherwise Envoy would
//!   keep the former version, and with it the former intentions.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    config::{RELAY_PREFIX, UPSTREAM_PREFIX, access_log},
    messages::{
        Any, DeltaDiscoveryRequest, DeltaDiscoveryResponse, DeltaResource, RouteConfiguration,
    },
    snapshot::{
        Resource,
        ResourceKind::{self, Cluster, Endpoints, Listener, Routes},
        Snapshot,
    },
};

const WILDCARD: &str = "*";

#[derive(Debug, Default)]
pub(crate) struct DeltaStream {
    /// The kinds that Envoy has asked for.
    kinds: BTreeMap<ResourceKind, Subscription>,
    last_nonce: u64,
    /// A listener that has just been rejected.
    rejected_listener: Option<String>,
}

/// A resource that Envoy does not accept.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Rejection {
    pub(crate) kind: ResourceKind,
    pub(crate) name: String,
    pub(crate) reason: String,
}

#[derive(Debug, Default)]
struct Subscription {
    names: BTreeSet<String>,
    /// What Envoy has, or will have after the response in flight.
    sent: BTreeMap<String, SentResource>,
    /// To be sent even if Envoy has them.
    awaited: BTreeSet<String>,
    /// Were part of a rejected response, and are sent one by one.
    suspected: BTreeSet<String>,
    rejected: BTreeSet<String>,
    /// The nonce of a response, and its resources.
    in_flight: Option<(String, Vec<String>)>,
    has_responded: bool,
}

#[derive(Debug)]
struct SentResource {
    version: String,
    is_provisional: bool,
}

impl DeltaStream {
    /// Ignores requests for other kinds of resources.
    pub(crate) fn handle(&mut self, request: DeltaDiscoveryRequest) -> Option<Rejection> {
        let kind = ResourceKind::from_type_url(&request.type_url)?;
        let subscription =
            self.kinds.entry(kind).or_insert_with(|| Subscription::new(kind, &request));
        for name in request.resource_names_unsubscribe {
            subscription.forget(&name);
            subscription.names.remove(&name);
        }
        let named = request.resource_names_subscribe.iter().filter(|name| *name != WILDCARD);
        subscription.awaited.extend(named.cloned());
        subscription.names.extend(request.resource_names_subscribe);
        let (_, mut names) = subscription.in_flight.take_if(|it| it.0 == request.response_nonce)?;
        let reason = request.error_detail?.message;
        if names.len() > 1 {
            subscription.awaited.extend(names.iter().cloned());
            subscription.suspected.extend(names);
            return None;
        }
        let name = names.pop()?;
        if subscription.rejected.insert(name.clone()) && kind == Listener {
            self.rejected_listener = Some(name.clone());
        }
        Some(Rejection { kind, name, reason })
    }

    /// Makes the rejected resources due again. The cause may be gone, such as a port that was in use.
    pub(crate) fn retry_rejected(&mut self) {
        for Subscription { rejected, awaited, suspected, .. } in self.kinds.values_mut() {
            awaited.extend(rejected.iter().cloned());
            suspected.extend(rejected.iter().cloned());
        }
    }

    /// Returns what can be sent now, in order.
    pub(crate) fn respond(&mut self, snapshot: &Snapshot) -> Vec<DeltaDiscoveryResponse> {
        let mut responses = Vec::new();
        for kind in ResourceKind::ALL {
            let needs_clusters = matches!(kind, Listener | Routes);
            if !(needs_clusters && self.is_in_flight(Cluster)) {
                if kind == Listener {
                    responses.extend(self.listener_without_logs(snapshot));
                }
                responses.extend(self.update(kind, snapshot));
            }
        }
        responses
    }

    /// Closes the ports for other machines, and denies the requests of their open connections. Upstreams
    /// stay.
    pub(crate) fn lock_out(&mut self) -> Vec<DeltaDiscoveryResponse> {
        let is_inbound =
            |name: &&String| !name.starts_with(UPSTREAM_PREFIX) && !name.starts_with(RELAY_PREFIX);
        let inbound = |kind| {
            let sent = self.kinds.get(&kind).into_iter().flat_map(|it| it.sent.keys());
            Vec::from_iter(sent.filter(is_inbound).cloned())
        };
        let mut empty = Snapshot::default();
        let removed = inbound(Listener);
        for name in inbound(Routes) {
            let routes = RouteConfiguration { name, ..Default::default() };
            empty.add(&routes.name, &routes, false);
        }
        let mut responses = Vec::from_iter(self.update(Routes, &empty));
        if !removed.is_empty() && !self.is_in_flight(Listener) {
            responses.extend(self.response(Listener, Vec::new(), removed));
        }
        responses
    }

    /// Tells whether Envoy has clusters or listeners, from this stream or an earlier one.
    pub(crate) fn has_configuration(&self) -> bool {
        [Cluster, Listener]
            .iter()
            .any(|it| self.kinds.get(it).is_some_and(|it| !it.sent.is_empty()))
    }

    /// Tells whether Envoy has accepted all listeners and routes of a snapshot.
    fn has_listeners_of(&self, snapshot: &Snapshot) -> bool {
        [Listener, Routes].into_iter().all(|kind| {
            let wanted = snapshot.of(kind);
            self.kinds.get(&kind).map_or(wanted.is_empty() && kind == Routes, |it| {
                let is_removed = |name: &String| kind == Listener && !wanted.contains_key(name);
                it.in_flight.is_none()
                    && !it.sent.keys().any(is_removed)
                    && wanted.iter().all(|(name, resource)| {
                        !it.is_outdated(name, resource) && !it.rejected.contains(name)
                    })
            })
        })
    }

    /// Returns how many names are stored for the client.
    pub(crate) fn len(&self) -> usize {
        self.kinds.values().map(|it| it.names.len() + it.sent.len()).sum()
    }

    fn is_in_flight(&self, kind: ResourceKind) -> bool {
        self.kinds.get(&kind).is_some_and(|it| it.in_flight.is_some())
    }

    fn update(
        &mut self,
        kind: ResourceKind,
        snapshot: &Snapshot,
    ) -> Option<DeltaDiscoveryResponse> {
        let subscription = self.kinds.get(&kind).filter(|it| it.in_flight.is_none())?;
        let mut due: Vec<_> = snapshot.of(kind).iter().collect();
        due.retain(|(name, resource)| subscription.is_due(name, resource));
        if kind == Endpoints {
            // They may need the next version of their cluster.
            due.retain(|(name, _)| {
                subscription.awaited.contains(*name) || !self.is_cluster_due(name, snapshot)
            });
        }
        if let Some(suspect) = due.iter().find(|(name, _)| subscription.suspected.contains(*name)) {
            due = vec![*suspect];
        }
        let removed = self.obsolete(kind, snapshot);
        // Envoy does not start before it has an answer about clusters and listeners.
        let is_first = !subscription.has_responded && subscription.names.contains(WILDCARD);
        if due.is_empty() && removed.is_empty() && !(is_first && snapshot.is_complete) {
            return None;
        }
        self.response(kind, due, removed)
    }

    /// The listener still counts as rejected, so that its logs are tried again.
    fn listener_without_logs(&mut self, snapshot: &Snapshot) -> Option<DeltaDiscoveryResponse> {
        let name = self.rejected_listener.take()?;
        let subscription = self.kinds.get(&Listener).filter(|it| it.in_flight.is_none())?;
        let complete = snapshot.of(Listener).get(&name)?;
        if subscription.sent.get(&name)?.version != complete.version {
            return None;
        }
        let reduced =
            Resource { content: access_log::remove(&complete.content)?, ..complete.clone() };
        let mut response = self.response(Listener, vec![(&name, &reduced)], Vec::new())?;
        // After a reconnect, Envoy must not claim to have the complete one.
        response.resources.iter_mut().for_each(|it| it.version.push_str("-without-logs"));
        self.kinds.get_mut(&Listener)?.rejected.insert(name);
        Some(response)
    }

    fn response(
        &mut self,
        kind: ResourceKind,
        due: Vec<(&String, &Resource)>,
        removed: Vec<String>,
    ) -> Option<DeltaDiscoveryResponse> {
        self.last_nonce += 1;
        let nonce = self.last_nonce.to_string();
        self.kinds.get_mut(&kind)?.record(&nonce, &due, &removed);
        self.await_parts(kind, &due);
        let type_url = kind.type_url().to_owned();
        let resources = due.into_iter().map(|(name, resource)| DeltaResource {
            name: name.clone(),
            version: resource.version.clone(),
            resource: Some(Any { type_url: type_url.clone(), value: resource.content.clone() }),
        });
        Some(DeltaDiscoveryResponse {
            resources: resources.collect(),
            type_url,
            removed_resources: removed,
            nonce,
        })
    }

    fn is_cluster_due(&self, name: &str, snapshot: &Snapshot) -> bool {
        let cluster = self.kinds.get(&Cluster).zip(snapshot.of(Cluster).get(name));
        cluster.is_some_and(|(subscription, resource)| subscription.is_outdated(name, resource))
    }

    /// Returns what Envoy should remove, or stop waiting for. It unsubscribes from the rest by itself.
    fn obsolete(&self, kind: ResourceKind, snapshot: &Snapshot) -> Vec<String> {
        let Some(subscription) = self.kinds.get(&kind).filter(|_| snapshot.is_complete) else {
            return Vec::new();
        };
        let names: Vec<_> = match kind {
            Listener => subscription.sent.keys().collect(),
            Cluster if self.has_listeners_of(snapshot) => subscription.sent.keys().collect(),
            // Their cluster has left the snapshot since it was sent.
            Endpoints if self.is_in_flight(Cluster) => subscription.awaited.iter().collect(),
            _ => Vec::new(),
        };
        names.into_iter().filter(|name| !snapshot.of(kind).contains_key(*name)).cloned().collect()
    }

    /// Notes the resources that Envoy needs again after it has received these.
    fn await_parts(&mut self, kind: ResourceKind, sent: &[(&String, &Resource)]) {
        if let (Cluster, Some(endpoints)) = (kind, self.kinds.get_mut(&Endpoints)) {
            let subscribed = sent.iter().map(|it| it.0).filter(|it| endpoints.names.contains(*it));
            endpoints.awaited.extend(subscribed.cloned());
        }
        if let (Listener, [_, ..], Some(routes)) = (kind, sent, self.kinds.get_mut(&Routes)) {
            routes.awaited.extend(routes.names.difference(&routes.rejected).cloned());
        }
    }
}

impl Subscription {
    fn new(kind: ResourceKind, first: &DeltaDiscoveryRequest) -> Self {
        let is_wildcard =
            matches!(kind, Cluster | Listener) && first.resource_names_subscribe.is_empty();
        let known = first.initial_resource_versions.iter().map(|(name, version)| {
            (name.clone(), SentResource { version: version.clone(), is_provisional: false })
        });
        let names = is_wildcard.then(|| WILDCARD.to_owned()).into_iter().collect();
        Self { names, sent: known.collect(), ..Self::default() }
    }

    fn is_due(&self, name: &str, resource: &Resource) -> bool {
        let is_subscribed = self.names.contains(WILDCARD) || self.names.contains(name);
        let is_awaited = self.awaited.contains(name) && self.may_send(name, resource);
        is_subscribed && (is_awaited || self.is_outdated(name, resource))
    }

    fn is_outdated(&self, name: &str, resource: &Resource) -> bool {
        self.may_send(name, resource)
            && self.sent.get(name).is_none_or(|it| it.version != resource.version)
    }

    fn may_send(&self, name: &str, resource: &Resource) -> bool {
        !resource.is_provisional || self.sent.get(name).is_none_or(|it| it.is_provisional)
    }

    fn record(&mut self, nonce: &str, sent: &[(&String, &Resource)], removed: &[String]) {
        removed.iter().for_each(|name| self.forget(name));
        for (name, Resource { version, is_provisional, .. }) in sent {
            self.forget(name);
            let resource =
                SentResource { version: version.clone(), is_provisional: *is_provisional };
            self.sent.insert((*name).clone(), resource);
        }
        self.in_flight = Some((nonce.to_owned(), sent.iter().map(|it| it.0.clone()).collect()));
        self.has_responded = true;
    }

    fn forget(&mut self, name: &str) {
        self.sent.remove(name);
        for names in [&mut self.awaited, &mut self.suspected, &mut self.rejected] {
            names.remove(name);
        }
    }
}

#[cfg(test)]
mod tests;

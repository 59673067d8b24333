//! Ingress and terminating gateways in the lookups of the services that they are linked to.
//!
//! A terminating gateway stands for the instances behind it: a selection applies to these, and it is
//! only returned while one of them is not critical. So subsets and failover work as with sidecars.

use std::{borrow::Cow, collections::BTreeMap};

use api::{
    catalog::{CheckStatus, Selection, Text, fold},
    config_entry::{INGRESS_GATEWAY, TERMINATING_GATEWAY},
    go_json,
    intention::WILDCARD,
};
use bytes::Bytes;
use serde_json::json;
use state::catalog::{Catalog, CatalogHost, CatalogInstance, connect_group};
use topology::letter_case::is_same_name;

use super::{PlacedInstance, RecordSelector, ServiceTags, checks_at};
use crate::query::visibility::Visibility;

/// Returns the kind of the gateways that a lookup returns.
pub(super) fn kind(selection: &Selection) -> Option<&'static str> {
    match selection {
        Selection { ingress: true, .. } => Some(INGRESS_GATEWAY),
        Selection { connect: true, .. } => Some(TERMINATING_GATEWAY),
        _ => None,
    }
}

/// Returns the instances of the gateways whose entries link a service.
pub(super) fn linked<'a>(
    catalog: &'a Catalog,
    kind: &str,
    service: &Text,
) -> Vec<PlacedInstance<'a>> {
    let mut names: Vec<_> = catalog.links_of(kind, service).iter().map(|it| &it.gateway).collect();
    names.sort();
    names.dedup();
    let follows_entry = |(_, instance): &PlacedInstance<'_>| {
        let gateway = &instance.service().value;
        *gateway.kind == *kind && gateway.linked_services().next().is_none()
    };
    names.into_iter().flat_map(|name| catalog.instances(name)).filter(follows_entry).collect()
}

impl RecordSelector<'_> {
    /// Tells whether an instance is a gateway that stands for the instances of the service.
    pub(super) fn is_terminating(&self, (_, instance): &PlacedInstance<'_>) -> bool {
        self.selection.connect && *instance.service().value.kind == *TERMINATING_GATEWAY
    }

    /// Returns the status of the best selected instance behind the terminating gateways, if there is one.
    pub(super) fn status_behind_gateways(
        &self,
        catalog: &Catalog,
        service: &Text,
    ) -> Option<CheckStatus> {
        let Selection { filter, node_meta, ignored_checks, .. } = self.selection;
        // A selection must not reveal the fields of hidden nodes.
        let reads_nodes = !(filter.is_empty() && node_meta.is_empty());
        let status = |found: PlacedInstance<'_>| {
            let checks = checks_at(&found).filter(|it| !ignored_checks.contains(&it.value.id));
            checks.map(|check| check.value.status).max().unwrap_or(CheckStatus::Passing)
        };
        // Gateways only connect over TCP.
        let is_reachable = |(_, instance): &PlacedInstance<'_>| {
            let service = &instance.service().value;
            service.socket_path.is_empty() || service.port != 0
        };
        let all = catalog.instances(service).filter(is_reachable);
        let visible = all.filter(|(host, _)| !reads_nodes || self.visibility.shows_host(host));
        visible.filter(|it| self.is_selected(it)).map(status).min()
    }

    /// Encodes instances. Terminating gateways are shown as proxies of the service, because callers derive
    /// the identity that they expect from the proxy's destination, also after a redirect or a failover.
    pub(super) fn with_destinations(
        &self,
        catalog: &Catalog,
        service: &Text,
        found: &[PlacedInstance<'_>],
        encode: impl FnOnce(&[PlacedInstance<'_>]) -> Bytes,
    ) -> Bytes {
        if !found.iter().any(|it| self.is_terminating(it)) {
            return encode(found);
        }

        // Lookups ignore case, but the gateway's certificate spells the service as its link does, so that spelling is shown.
        let links = catalog.links_of(TERMINATING_GATEWAY, service);
        let registered =
            catalog.instances(service).next().map(|(_, instance)| &*instance.service().value.name);
        let shown = found.iter().map(|placed @ &(host, instance)| {
            if !self.is_terminating(placed) {
                return (host, Cow::Borrowed(instance));
            }
            let gateway = &instance.service().value;
            let own = links.iter().filter(|link| is_same_name(&link.gateway, &gateway.name));
            let mut names = gateway.linked_services().chain(own.map(|link| &*link.service));
            let name = names.find(|name| is_same_name(name, service)).or(registered);
            (host, Cow::Owned(instance.with_destination(name.unwrap_or(service))))
        });

        let shown: Vec<(_, Cow<'_, CatalogInstance>)> = shown.collect();
        encode(&Vec::from_iter(shown.iter().map(|(host, instance)| (*host, &**instance))))
    }

    /// Adds the services behind terminating gateways to the names of those in the mesh.
    pub(super) fn add_linked_names<'a>(&self, catalog: &'a Catalog, names: &mut ServiceTags<'a>) {
        for (name, _) in catalog.names().iter() {
            let by_entry = linked(catalog, TERMINATING_GATEWAY, name);
            let all = catalog.instances_in(&connect_group(name)).chain(by_entry);
            let mut gateways = all.filter(|it| self.is_terminating(it));
            if gateways.any(|it| self.visibility.shows_instance(&it) && self.is_selected(&it))
                && self.visibility.shows_service(name)
            {
                names.entry(name).or_default();
            }
        }
    }
}

/// `catalog/gateway-services`: the links of a gateway, with the wildcard replaced by its services.
pub(super) fn services(catalog: &Catalog, gateway: &Text, visibility: &Visibility<'_>) -> Bytes {
    let is_own = |name: &str| is_same_name(name, gateway) && visibility.shows_service(name);
    let own = catalog.gateways().all().filter(|it| is_own(&it.gateway));
    let mut names: BTreeMap<_, _> = own.map(|it| (fold(&it.service), it.service.clone())).collect();
    if names.remove(WILDCARD).is_some() {
        for instance in catalog.hosts().flat_map(CatalogHost::instances) {
            let service = &instance.service().value;
            let name = service.connect_service().map_or_else(|| service.name.clone(), Text::from);
            names.entry(fold(&name)).or_insert(name);
        }
    }

    let mut rows = Vec::new();
    for name in names.values() {
        let kinds = [INGRESS_GATEWAY, TERMINATING_GATEWAY].into_iter();
        let links = kinds.flat_map(|kind| catalog.links_of(kind, name));
        for link in links.filter(|it| is_own(&it.gateway) && visibility.shows_service(name)) {
            let mut row = json!({
                "Gateway": { "Name": link.gateway },
                "Service": { "Name": name },
                "GatewayKind": link.kind,
            });
            link.settings.iter().for_each(|(field, value)| row[field] = value.clone());
            if *link.service == *WILDCARD {
                row["FromWildcard"] = true.into();
            }
            rows.push(row);
        }
    }

    go_json::to_string(&rows).into()
}

/// Tells whether a list of the services of a gateway reads all instances.
pub(in crate::query) fn has_wildcard(catalog: &Catalog, gateway: &str) -> bool {
    catalog
        .gateways()
        .all()
        .any(|it| *it.service == *WILDCARD && is_same_name(&it.gateway, gateway))
}

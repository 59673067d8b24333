//! Which services the ingress and terminating gateways serve.
//!
//! The links are computed from the configuration entries, and are not stored. They are no part of
//! [`Catalog::version`], which must be the same on servers that do not know them. Mirrors get them
//! as a whole.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use api::{
    catalog::{CONSUL_SERVICE, Text},
    config_entry::{INGRESS_GATEWAY, TERMINATING_GATEWAY},
    intention::WILDCARD,
};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::{Catalog, CatalogPart, FoldedKey, connect_group, fold, linked_group};
use crate::{ChangeSet, config_entries::ConfigEntryTable};

/// The fields of a listener that its links have.
const LISTENER_FIELDS: [&str; 2] = ["Port", "Protocol"];

/// The fields of a service in an entry that its link has.
const SERVICE_FIELDS: [&str; 6] =
    ["Hosts", "CAFile", "CertFile", "KeyFile", "SNI", "DisableAutoHostRewrite"];

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GatewayLinks {
    index: u64,
    /// Includes the wildcard.
    by_service: Arc<BTreeMap<FoldedKey, Vec<GatewayLink>>>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GatewayLink {
    /// That of the entry, and of the gateway's instances.
    pub kind: Text,
    pub gateway: Text,
    /// May be the wildcard.
    pub service: Text,
    /// With the field names of Consul.
    pub settings: Map<String, Value>,
}

impl GatewayLinks {
    /// Returns the index of the last change of an entry; 0 if there was none.
    pub fn index(&self) -> u64 {
        self.index
    }

    pub fn all(&self) -> impl Iterator<Item = &GatewayLink> {
        self.by_service.values().flatten()
    }

    fn named<'a>(&'a self, kind: &str, key: &str) -> Vec<&'a GatewayLink> {
        self.by_service.get(key).into_iter().flatten().filter(|it| *it.kind == *kind).collect()
    }
}

impl Catalog {
    pub fn gateways(&self) -> &GatewayLinks {
        &self.gateways
    }

    pub fn with_gateways(self, gateways: GatewayLinks) -> Self {
        Self { gateways, ..self }
    }

    /// Returns the index of the last change of records or links.
    pub fn last_change(&self) -> u64 {
        self.version().max(self.gateways.index)
    }

    /// Returns the links of a service to gateways of a kind. One with its name replaces the wildcard
    /// of the same gateway and port.
    pub fn links_of(&self, kind: &str, service: &Text) -> Vec<&GatewayLink> {
        let mut links = self.gateways.named(kind, &fold(service));
        let mut wildcards = self.gateways.named(kind, WILDCARD);
        wildcards.retain(|wildcard| links.iter().all(|it| it.listener() != wildcard.listener()));
        if !wildcards.is_empty() && self.matches_wildcard(kind, service) {
            links.extend(wildcards);
        }
        links
    }

    /// Returns the groups whose changes may change the gateways of a kind for a service.
    pub fn gateway_dependencies(&self, kind: &str, service: &Text) -> BTreeSet<FoldedKey> {
        let key = fold(service);
        let links = [&*key, WILDCARD].into_iter().flat_map(|key| self.gateways.named(kind, key));
        let mut groups: BTreeSet<_> = links.map(|link| fold(&link.gateway)).collect();
        if !groups.is_empty() || self.groups.contains_key(&linked_group(service)) {
            groups.extend([key, connect_group(service)]);
        }
        groups
    }

    /// Terminating gateways get the services outside of the mesh, ingress gateways those within it.
    fn matches_wildcard(&self, kind: &str, service: &Text) -> bool {
        let has_proxies = self.groups.contains_key(&connect_group(service));
        if kind == INGRESS_GATEWAY {
            return has_proxies || !self.links_of(TERMINATING_GATEWAY, service).is_empty();
        }
        !has_proxies
            && !service.eq_ignore_ascii_case(CONSUL_SERVICE)
            && self.instances(service).any(|(_, it)| it.service().value.kind.is_empty())
    }

    /// Computes the links again if the entries of gateways have changed.
    pub(crate) fn link_gateways(&mut self, entries: &ConfigEntryTable, touched: &mut ChangeSet) {
        let kinds = [INGRESS_GATEWAY, TERMINATING_GATEWAY];
        let index = kinds.iter().filter_map(|it| entries.last_change_of_kind(it)).fold(0, u64::max);
        if index == self.gateways.index {
            return;
        }
        let mut by_service = BTreeMap::<_, Vec<_>>::new();
        for entry in kinds.iter().flat_map(|kind| entries.of_kind(kind)) {
            let entry = &entry.definition;
            let body: Value = serde_json::from_str(&entry.body).unwrap_or_default();
            // A terminating gateway has its services in the entry itself.
            for listener in list(&body["Listeners"]).chain([&body]) {
                for service in list(&listener["Services"]) {
                    let Some(name) = service["Name"].as_str() else { continue };
                    let of_listener = select(listener, &LISTENER_FIELDS);
                    let link = GatewayLink {
                        kind: entry.kind.clone(),
                        gateway: entry.name.clone(),
                        service: name.into(),
                        settings: of_listener.chain(select(service, &SERVICE_FIELDS)).collect(),
                    };
                    by_service.entry(fold(&link.service)).or_default().push(link);
                }
            }
        }
        self.gateways = GatewayLinks { index, by_service: Arc::new(by_service) };
        touched.catalog_parts.push(CatalogPart::Gateways);
    }
}

impl GatewayLink {
    fn listener(&self) -> (&str, Option<&Value>) {
        (&self.gateway, self.settings.get("Port"))
    }
}

fn list(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

fn select(object: &Value, names: &[&str]) -> impl Iterator<Item = (String, Value)> {
    names.iter().filter_map(|name| Some(((*name).to_owned(), object.get(name)?.clone())))
}

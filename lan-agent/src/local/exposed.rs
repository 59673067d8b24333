//! Checks that run through a proxy (`Proxy.Expose.Checks`), for services that only their proxy can reach.
//!
//! Each HTTP or gRPC check without TLS gets a port. The agent adds it to the exposed paths of the proxy's
//! registration, and sends the check there. Saved definitions do not change. The port follows from the ID of
//! the check, so it is the same after a restart unless two checks compete for it.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::RangeInclusive,
};

use api::{
    catalog::{CatalogService, Text},
    definition::{CheckDefinition, Probe},
};
use axum::http::Uri;
use primitives::hash::short_hash;
use serde_json::{Value, json};
use tracing::warn;

use super::state::NodeState;

/// Default ports, as in Consul.
pub const EXPOSE_PORTS: RangeInclusive<u16> = 21500..=21755;

const GRPC_PATH: &str = "/grpc.health.v1.Health/Check";

#[derive(Debug, Default)]
pub(super) struct ExposedChecks {
    /// IDs of the services that were registered with `Expose.Checks`.
    proxies: BTreeSet<Text>,
    /// The host and the port of the proxy, by the ID of the check.
    listeners: BTreeMap<Text, (String, u16)>,
    /// The version of the definitions that the listeners are for.
    version: u64,
}

impl ExposedChecks {
    pub(super) fn add_service(&mut self, service: &CatalogService) {
        if service.proxy.value("/Expose/Checks").is_some_and(|it| *it == true) {
            self.proxies.insert(service.id.clone());
        } else {
            self.proxies.remove(&service.id);
        }
    }

    /// Returns a check as it is run.
    pub(super) fn route(&self, check: &CheckDefinition) -> CheckDefinition {
        let mut routed = check.clone();
        if let Some((host, port)) = self.listeners.get(&check.id)
            && let Some(uri) = target(&check.probe)
            && let Some(direct) = uri.authority().and_then(|it| it.as_str().rsplit('@').next())
        {
            let replace = |text: &str| text.replacen(direct, &format!("{host}:{port}"), 1);
            match &mut routed.probe {
                Probe::Http(http) => {
                    http.url = format!("http:{}", replace(&http.url["http:".len()..])).into()
                }
                Probe::Grpc(grpc) => grpc.target = replace(&grpc.target).into(),
                _ => {}
            }
        }
        routed
    }
}

impl NodeState {
    /// Updates the exposed paths after registrations. Returns the checks that now have another target.
    pub(super) fn expose_checks(&mut self, ports: &RangeInclusive<u16>) -> Vec<CheckDefinition> {
        let exposed = &mut self.exposed;
        if exposed.version == self.definitions_version {
            return Vec::new();
        }
        exposed.version = self.definitions_version;
        exposed.proxies.retain(|id| self.services.contains_key(id));
        let before = std::mem::take(&mut exposed.listeners);
        let mut taken: BTreeSet<u16> = before.values().map(|(_, port)| *port).collect();
        let proxies = exposed.proxies.iter().filter_map(|id| self.services.get(id));
        let defined = proxies.flat_map(|it| defined_paths(&it.service));
        taken.extend(defined.filter_map(|it| u16::try_from(it["ListenerPort"].as_u64()?).ok()));
        for id in &exposed.proxies {
            let Some(proxy) = self.services.get_mut(id).map(|it| &mut it.service) else { continue };
            let mut paths: Vec<Value> = defined_paths(proxy).cloned().collect();
            // The proxy's token only has to permit the name, so the ID must belong to it.
            let checks = self.checks.of_service(proxy.proxy.text("/DestinationServiceID"));
            for entry in
                checks.filter(|it| Some(&*it.check.service_name) == proxy.connect_service())
            {
                let CheckDefinition { id: check, probe, .. } = &entry.definition;
                let Some(uri) = target(probe).filter(|_| !exposed.listeners.contains_key(check))
                else {
                    continue;
                };
                let known = before.get(check).map(|(_, port)| *port);
                let Some(port) = known.or_else(|| take_port(check, ports, &mut taken)) else {
                    warn!(%check, "check not exposed: no free port; increase ports.expose_max_port");
                    continue;
                };
                paths.push(exposed_path(probe, &uri, port));
                exposed.listeners.insert(check.clone(), (host(proxy), port));
            }
            let mut expose = json!({ "Checks": true });
            if !paths.is_empty() {
                expose["Paths"] = paths.into();
            }
            if proxy.proxy.value("/Expose") != Some(&expose) {
                proxy.proxy = proxy.proxy.with("Expose", expose);
                self.unsynced_services.insert(id.clone());
                self.changed.insert(id.clone());
            }
        }
        let all: BTreeSet<&Text> = before.keys().chain(exposed.listeners.keys()).collect();
        let moved = all.into_iter().filter(|id| before.get(*id) != exposed.listeners.get(*id));
        moved.filter_map(|id| Some(exposed.route(&self.checks.get(id)?.definition))).collect()
    }
}

/// Returns `None` for probes that a proxy cannot forward.
fn target(probe: &Probe) -> Option<Uri> {
    match probe {
        Probe::Http(http) if http.url.starts_with("http://") => http.url.parse().ok(),
        Probe::Grpc(grpc) if !grpc.use_tls => format!("http://{}", grpc.target).parse().ok(),
        _ => None,
    }
}

fn defined_paths(proxy: &CatalogService) -> impl Iterator<Item = &Value> {
    let paths = proxy.proxy.value("/Expose/Paths").and_then(Value::as_array);
    paths.into_iter().flatten().filter(|path| path["ParsedFromCheck"] != true)
}

fn exposed_path(probe: &Probe, target: &Uri, port: u16) -> Value {
    let (path, protocol) = match probe {
        Probe::Grpc(_) => (GRPC_PATH, "http2"),
        _ => (target.path(), "http"),
    };
    json!({
        "ListenerPort": port,
        "Path": path,
        "LocalPathPort": target.port_u16().unwrap_or(80),
        "Protocol": protocol,
        "ParsedFromCheck": true,
    })
}

fn take_port(check: &str, ports: &RangeInclusive<u16>, taken: &mut BTreeSet<u16>) -> Option<u16> {
    let first = (short_hash(check.as_bytes()) as usize).checked_rem(ports.len())?;
    ports.clone().skip(first).chain(ports.clone()).find(|port| taken.insert(*port))
}

fn host(proxy: &CatalogService) -> String {
    match &*proxy.address {
        "" => "127.0.0.1".to_owned(),
        address if address.contains(':') => format!("[{address}]"),
        address => address.to_owned(),
    }
}

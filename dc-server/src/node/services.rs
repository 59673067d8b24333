//! Services and checks of the node, and its entry in the catalog.

use std::{collections::BTreeMap, sync::Arc};

use api::catalog::{CatalogNode, StrMap, Text, fold};
use lan_agent::{
    checks::{self, CheckCredentials, CheckRunner, DockerHost},
    local::{self, LocalServices, store::RegistrationStore},
};
use server::query::lan_segment::SEGMENT_META;
use state::{catalog::CatalogPart, view::StateView, watch::WatchTopic};
use topology::MemberProfile;

use super::Environment;
use crate::config::{AgentConfig, agent::services::Definitions};

/// Restores services and checks that were registered through the API, and adds those from the
/// configuration.
pub(super) fn open(
    config: &AgentConfig,
    me: &MemberProfile,
    runner: &CheckRunner,
) -> anyhow::Result<LocalServices> {
    let settings = local::Config {
        node: node(config, me),
        output_delay: config.checks.update_interval,
        discard_output: config.checks.discard_output,
        output_len_max: config.checks.output_len_max,
        remote_scripts: config.checks.remote_scripts,
        sidecar_ports: config.mesh.sidecar_ports.clone(),
        expose_ports: config.mesh.expose_ports.clone(),
    };
    let store = config.data_dir.as_deref().map(RegistrationStore::open).transpose()?;
    let local = LocalServices::new(settings, store, Arc::new(runner.clone()));
    let Definitions { services, checks, .. } = config.definitions.clone();
    local.reload(services, checks)?;
    Ok(local)
}

/// Returns the settings for checks. TLS checks trust the system's certificate authorities, or those
/// of the node if `agent_tls` is set.
pub(super) fn checks(config: &AgentConfig, environment: &Environment) -> checks::Config {
    let credentials = match config.agent_certificate() {
        Some(pem) if config.checks.agent_tls => CheckCredentials {
            authorities: pem.ca,
            client_certificate: Some((pem.cert_file, pem.key_file)),
            ..CheckCredentials::default()
        },
        _ => CheckCredentials::default(),
    };
    checks::Config {
        seed: environment.seed,
        credentials,
        docker: DockerHost::parse(&environment.docker_host),
        proxies: environment.proxies.clone(),
        connections: Default::default(),
    }
}

/// Returns the node's entry in the catalog.
fn node(config: &AgentConfig, me: &MemberProfile) -> CatalogNode {
    let advertised =
        config.addresses.tagged.iter().map(|(tag, ip)| (Text::from(&**tag), ip.to_string().into()));
    CatalogNode {
        name: me.name.as_str().into(),
        id: me.id.to_string().into(),
        address: me.addr.ip().to_string().into(),
        // As in Consul, `tagged_addresses` cannot change the advertised addresses.
        tagged_addresses: pairs(&config.tagged_addresses).chain(advertised).collect(),
        meta: meta(config),
        unconfirmed: None,
        sync_failure: None,
    }
}

/// Returns the node's metadata for the catalog.
pub(super) fn meta(config: &AgentConfig) -> StrMap {
    let mut meta: StrMap = pairs(&config.node_meta).collect();
    meta.insert(SEGMENT_META.into(), config.segment.as_str().into());
    meta
}

fn pairs(map: &BTreeMap<String, String>) -> impl Iterator<Item = (Text, Text)> {
    map.iter().map(|(name, value)| (name.as_str().into(), value.as_str().into()))
}

/// Registers the services of a server again as soon as its node is replaced in the catalog: by a restore, and
/// afterwards by the leader if the snapshot has another ID for it.
pub(super) fn sync_after_restores(
    view: StateView,
    local: LocalServices,
) -> impl Future<Output = ()> {
    let name = local.read(|state| state.node().name.clone());
    let watch = view.watches().watch(vec![WatchTopic::Catalog(CatalogPart::Node(fold(&name)))]);
    let version = move || {
        let state = view.load();
        (state.lineage(), state.catalog().host(&name).map(|host| host.node().create_index))
    };
    async move {
        let mut known = version();
        loop {
            let changed = watch.changed();
            let current = version();
            if std::mem::replace(&mut known, current) != current {
                local.compare_with_catalog();
            }
            changed.await;
        }
    }
}

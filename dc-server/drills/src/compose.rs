//! Renders a plan as files for `docker-compose up`, without images from a registry.
//!
//! ```text
//! DIR/docker-compose.yml    one network per datacenter, and a WAN for servers and gateways
//! DIR/Dockerfile            adds the binary to an empty image, or to another one
//! DIR/causeway              the binary
//! DIR/libraries.tar         what a dynamically linked binary needs in an empty image
//! DIR/plan.toml             the plan, for the job that waits until the federation answers
//! DIR/authority/            certificate of the authority: /authority in every container
//! DIR/dc1/server-1/         configuration, certificate and key: /config in its container
//! ```
//!
//! Addresses are assigned like those of `topology up`, from one subnet, so both are the same
//! federation.

pub mod elf;
mod image;
pub mod program;
pub mod project;
pub mod subnet;
pub mod wait;

use std::{
    fs,
    path::{Path, PathBuf},
};

use api::versions::ENVOY_VERSIONS;
use host::files;
use serde_json::{Value, json};
use time::OffsetDateTime;
use topology::{
    Datacenter, NodeRole,
    plan::{ProxyProgram, TopologyPlan},
};

use self::{
    image::ProjectImage,
    program::ProgramError,
    project::ProjectSettings,
    subnet::{HOSTS_MAX, Subnet},
};
use crate::processes::{
    LocalFederation,
    config::{self, NodeCredentials, NodeTlsFiles},
    containers::ComposeProject,
    credentials::{CertificateIssuer, new_gossip_key, replace_file, write_config, write_services},
    error::ProcessesError,
    layout::{FederationLayout, NodeLayout, WAN_PORT},
    proxies::ProxyRole,
    run_dir::RunDir,
};

/// Paths in the containers.
const CONFIG: &str = "/config";
const AUTHORITY: &str = "/authority";
const DATA: &str = crate::processes::containers::DATA_DIR;

/// File names in the output directory.
const PROJECT_FILE: &str = "docker-compose.yml";
const PLAN_FILE: &str = "plan.toml";

/// Who uses the containers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Audience {
    /// Publishes an agent of each datacenter on fixed ports of this machine, and enables Docker
    /// health checks for all nodes.
    Users,
    /// Neither published ports nor health checks: the drill connects to each node directly and
    /// needs the CPU time.
    Drill,
}

#[derive(Debug, Clone)]
pub struct RenderSettings {
    pub plan: TopologyPlan,
    /// The file of the plan. With it, `docker-compose up -d` [waits](wait) until the federation answers.
    pub plan_text: Option<String>,
    /// Output directory, new or empty.
    pub dir: PathBuf,
    /// The binary for the containers.
    pub binary: PathBuf,
    /// Image to which the binary is added, for example with its libraries; `None`: an empty one,
    /// or that of Envoy.
    pub base: Option<String>,
    pub subnet: Subnet,
    pub audience: Audience,
    /// Start of the certificates' validity.
    pub now: OffsetDateTime,
}

#[derive(Debug, thiserror::Error)]
pub enum RenderError {
    #[error(transparent)]
    Files(#[from] ProcessesError),
    #[error(transparent)]
    Program(#[from] ProgramError),
    #[error(
        "{path} is not empty: use a new or empty directory. To replace an earlier project, run docker-compose down -v in it, \
         and delete it"
    )]
    NotEmpty { path: PathBuf },
    #[error(
        "proxies in containers reach other datacenters only through mesh gateways: add \
         mesh_gateways = 1 to the plan"
    )]
    NoMeshGateways,
    #[error(
        "{dc} has more than {HOSTS_MAX} nodes, gateways, proxies and service instances, which \
         exceeds its network"
    )]
    TooManyNodes { dc: Datacenter },
}

#[derive(Debug)]
pub struct RenderedPlan {
    pub layout: FederationLayout,
    /// Issuer of the node certificates. Its private key is not stored.
    pub(crate) issuer: CertificateIssuer,
}

pub fn render(settings: &RenderSettings) -> Result<RenderedPlan, RenderError> {
    let RenderSettings { plan, plan_text, dir, binary, base, subnet, audience, now } = settings;
    let envoy_image = || format!("envoyproxy/envoy:v{}", ENVOY_VERSIONS[0]);
    let base =
        base.clone().or_else(|| (plan.mesh.program == ProxyProgram::Envoy).then(envoy_image));
    let image = ProjectImage::new(binary, base.as_deref())?;

    files::create_dir(dir).map_err(|source| ProcessesError::File { path: dir.clone(), source })?;
    let is_empty = fs::read_dir(dir).is_ok_and(|mut entries| entries.next().is_none());
    if !is_empty {
        return Err(RenderError::NotEmpty { path: dir.clone() });
    }

    let layout = create_layout(plan, *subnet, dir)?;
    let issuer = CertificateIssuer::create(&dir.join("authority"), *now)?;
    let gossip_key = new_gossip_key();
    for node in &layout.nodes {
        issuer.issue(node)?;
        let mut config = configuration(node, &layout, &gossip_key);
        // The clients of a drill call the instances from the host, which has the paths that the containers lack.
        if *audience == Audience::Drill {
            config["path_checks"] = json!({ "enabled": false });
        }
        write_config(&node.dir, &config)?;
    }
    for gateway in &layout.gateways {
        let mut config = config::render_gateway(gateway, &layout);
        config["bind"] = json!(format!("0.0.0.0:{WAN_PORT}"));
        write_config(&gateway.dir, &config)?;
    }
    write_services(&layout)?;

    image.write(dir)?;
    if let Some(text) = plan_text {
        replace_file(&dir.join(PLAN_FILE), text.as_bytes())?;
    }
    let project = ProjectSettings {
        image: &image.name(),
        subnet: *subnet,
        audience: *audience,
        waits: plan_text.is_some(),
    };
    replace_file(&dir.join(PROJECT_FILE), project::text(&layout, project).as_bytes())?;
    Ok(RenderedPlan { layout, issuer })
}

/// Creates the layout. Service instances and proxies get their own addresses after those of the
/// nodes: a container that shares the network of another one loses it when that one stops.
pub fn create_layout(
    plan: &TopologyPlan,
    subnet: Subnet,
    dir: &Path,
) -> Result<FederationLayout, RenderError> {
    if !plan.mesh.is_empty() && plan.mesh.gateways == 0 && plan.datacenters.len() > 1 {
        return Err(RenderError::NoMeshGateways);
    }
    let mut layout = FederationLayout::new(plan, |dc, node| subnet.addresses(dc, node), dir);
    for (nth, site) in plan.datacenters.iter().enumerate() {
        let mut places = usize::from(site.servers + site.clients + site.gateways)..HOSTS_MAX;
        let mut next_addresses = || {
            let full = || RenderError::TooManyNodes { dc: site.name.clone() };
            places.next().map(|place| subnet.addresses(nth, place)).ok_or_else(full)
        };
        for instance in layout.instances.iter_mut().filter(|it| it.dc == site.name) {
            instance.ip = next_addresses()?.own;
        }
        for proxy in layout.proxies.iter_mut().filter(|it| it.dc == site.name) {
            let addresses = next_addresses()?;
            proxy.ip = addresses.own;
            if let ProxyRole::Gateway { wan } = &mut proxy.role {
                *wan = addresses.wan;
            }
        }
    }
    Ok(layout)
}

fn configuration(node: &NodeLayout, layout: &FederationLayout, gossip_key: &str) -> Value {
    let tls = NodeTlsFiles::in_dir(Path::new(CONFIG), Path::new(AUTHORITY).join("ca.pem"));
    let credentials = NodeCredentials { gossip_key: gossip_key.to_owned(), tls: Some(tls) };
    let mut config = config::render(node, layout, &credentials);
    config["bind_addr"] = json!("0.0.0.0");
    config["client_addr"] = json!("0.0.0.0");
    config["advertise_addr"] = json!(node.ip.to_string());
    config["data_dir"] = json!(DATA);
    if node.role == NodeRole::Server {
        config["advertise_addr_wan"] = json!(node.wan.to_string());
    }
    config
}

/// Renders a plan into a temporary directory and starts its containers. They
/// are not ready yet. `number` selects the subnet and should be unique on this machine.
pub async fn start(
    plan: TopologyPlan,
    binary: PathBuf,
    number: u32,
    now: OffsetDateTime,
) -> Result<LocalFederation, RenderError> {
    let run = RunDir::create(None, &std::env::temp_dir(), now)?;
    let dir = run.path().join("compose");
    let settings = RenderSettings {
        plan,
        plan_text: None,
        dir: dir.clone(),
        binary,
        base: None,
        subnet: Subnet::temporary(number),
        audience: Audience::Drill,
        now,
    };
    let RenderedPlan { layout, issuer } = render(&settings)?;
    let name = run.path().file_name().unwrap_or_default().to_string_lossy().into_owned();
    let project = ComposeProject::create(&name, &layout, &dir).await?;
    Ok(LocalFederation::start_in_containers(layout, issuer, project, run)?)
}

#[cfg(test)]
mod tests;

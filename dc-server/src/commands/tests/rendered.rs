//! Agents accept the configuration files of test federations without a warning.

use std::{fs, path::Path};

use cli::config_text::{ConfigFormat, SourceText};
use drills::{
    compose::{self, Audience, subnet},
    processes::{
        RelayScope,
        config::{NodeCredentials, NodeTlsFiles, render},
        layout::{FederationLayout, NodeLayout},
        loopback::LoopbackBlock,
        process::CONFIG_FILE,
    },
};
use time::OffsetDateTime;
use topology::{NodeRole, plan::TopologyPlan};

use crate::config::{self, LoadedConfig, flags::ConfigSources};

const PLAN: &str = "
primary = 'b'
mesh_gateways = 1
[[datacenter]]
name = 'a'
servers = 3
clients = 1
[[datacenter]]
name = 'b'
servers = 3
gateways = 1
[[service]]
name = 'web'
upstreams = 'web'
[[intention]]
source = '*'
destination = '*'
action = 'deny'
";

/// Loads the configuration of a node as its agent does.
fn load(node: &NodeLayout, body: String) -> LoadedConfig {
    let text = SourceText { name: "config.json".into(), format: ConfigFormat::Json, body };
    let host = config::HostInfo { name: None, addresses: Vec::new() };
    let loaded = config::build(&ConfigSources::default(), &[text], &host).unwrap();
    assert_eq!(loaded.agent.is_server(), node.role == NodeRole::Server);
    assert!(loaded.agent.tls.link.is_some());
    assert_eq!(loaded.agent.primary().as_str(), "b");
    assert_eq!(loaded.warnings, Vec::<String>::new());
    loaded
}

#[test]
fn agents_accept_the_configuration_of_local_processes() {
    let block = LoopbackBlock::claim(40, 8298).unwrap();
    let plan = TopologyPlan::parse(PLAN).unwrap();
    let layout = FederationLayout::new(&plan, block.addresses(RelayScope::Off), Path::new("/run"));
    let tls = NodeTlsFiles { ca: "ca.pem".into(), cert: "cert.pem".into(), key: "key.pem".into() };
    let credentials = NodeCredentials {
        gossip_key: "AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA=".to_owned(),
        tls: Some(tls),
    };
    for node in &layout.nodes {
        load(node, render(node, &layout, &credentials).to_string());
    }
}

#[test]
fn agents_accept_the_configuration_of_containers() {
    let temp = tempfile::tempdir().unwrap();
    let binary = temp.path().join("program");
    // ELF header of a static binary.
    let mut header = vec![0; 64];
    header[..7].copy_from_slice(b"\x7fELF\x02\x01\x01");
    fs::write(&binary, header).unwrap();
    let settings = compose::RenderSettings {
        plan: TopologyPlan::parse(PLAN).unwrap(),
        plan_text: None,
        dir: temp.path().join("out"),
        binary,
        base: None,
        subnet: subnet::DEFAULT,
        audience: Audience::Users,
        now: OffsetDateTime::now_utc(),
    };
    for node in &compose::render(&settings).unwrap().layout.nodes {
        load(node, fs::read_to_string(node.dir.join(CONFIG_FILE)).unwrap());
    }
}

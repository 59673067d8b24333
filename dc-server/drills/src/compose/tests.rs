//! Rendered files.

use std::os::unix::fs::MetadataExt;

use expect_test::expect;

use super::*;
use crate::{
    compose::{
        elf::tests::program,
        image::{DOCKERFILE, LIBRARIES, PROGRAM},
        subnet::DEFAULT,
    },
    processes::layout::NodeAddresses,
};

/// Two datacenters: one with a client agent, one with a gateway.
const PLAN: &str = "
[[datacenter]]
name = 'a'
servers = 1
clients = 1
[[datacenter]]
name = 'b'
servers = 1
gateways = 1
";

const PROJECT: ProjectSettings<'static> =
    ProjectSettings { image: "test", subnet: DEFAULT, audience: Audience::Users, waits: true };

fn static_binary() -> Vec<u8> {
    program(&[1])
}

fn settings(dir: &Path) -> RenderSettings {
    let binary = dir.join("program");
    fs::write(&binary, static_binary()).unwrap();
    RenderSettings {
        plan: TopologyPlan::parse(PLAN).unwrap(),
        plan_text: Some(PLAN.to_owned()),
        dir: dir.join("out"),
        binary,
        base: None,
        subnet: DEFAULT,
        audience: Audience::Users,
        now: OffsetDateTime::now_utc(),
    }
}

fn project_text(settings: ProjectSettings<'_>) -> String {
    let plan = TopologyPlan::parse(PLAN).unwrap();
    project::text(&create_layout(&plan, DEFAULT, Path::new("/nowhere")).unwrap(), settings)
}

#[test]
fn project_has_one_network_per_datacenter_and_a_wan() {
    let text = project_text(ProjectSettings { waits: false, ..PROJECT });
    let services = &text[text.find("services:").unwrap()..];
    expect![[r#"
        services:
          a-server-1:
            <<: *node
            hostname: a-server-1
            labels: { causeway.datacenter: "a" }
            volumes: ["./a/server-1:/config:ro,z", "./authority:/authority:ro,z", "a-server-1:/data"]
            networks:
              a: { ipv4_address: 10.77.1.10 }
              wan: { ipv4_address: 10.77.129.10 }
            build: .
          a-client-1:
            <<: *node
            hostname: a-client-1
            labels: { causeway.datacenter: "a" }
            volumes: ["./a/client-1:/config:ro,z", "./authority:/authority:ro,z", "a-client-1:/data"]
            networks:
              a: { ipv4_address: 10.77.1.11 }
            ports: ["127.0.0.1:8501:8500", "127.0.0.1:8601:8600/udp", "127.0.0.1:8601:8600/tcp"]
          b-server-1:
            <<: *node
            hostname: b-server-1
            labels: { causeway.datacenter: "b" }
            volumes: ["./b/server-1:/config:ro,z", "./authority:/authority:ro,z", "b-server-1:/data"]
            networks:
              b: { ipv4_address: 10.77.2.10 }
              wan: { ipv4_address: 10.77.130.10 }
            ports: ["127.0.0.1:8502:8500", "127.0.0.1:8602:8600/udp", "127.0.0.1:8602:8600/tcp"]
          b-gateway-1:
            <<: *node
            hostname: b-gateway-1
            labels: { causeway.datacenter: "b" }
            command: ["gateway", "-config-file", "/config/config.json"]
            healthcheck: { disable: true }
            volumes: ["./b/gateway-1:/config:ro,z"]
            networks:
              b: { ipv4_address: 10.77.2.11 }
              wan: { ipv4_address: 10.77.130.11 }

        volumes:
          a-server-1: {}
          a-client-1: {}
          b-server-1: {}

        networks:
          a: { ipam: { config: [{ subnet: 10.77.1.0/24 }] } }
          b: { ipam: { config: [{ subnet: 10.77.2.0/24 }] } }
          wan: { ipam: { config: [{ subnet: 10.77.128.0/17 }] } }
    "#]]
    .assert_eq(services);
}

#[test]
fn a_service_depends_on_the_job_that_waits_for_all_agents() {
    let text = project_text(PROJECT);
    let services = text[text.find("  wait:").unwrap()..text.find("\nvolumes:").unwrap()].lines();
    let unindented: String = services.map(|line| format!("{}\n", &line[2..])).collect();
    expect![[r#"
        wait:
          <<: *node
          command: ["topology", "wait", "-subnet=10.77.0.0/16", "/plan.toml"]
          restart: "no"
          stop_signal: SIGKILL
          healthcheck: { disable: true }
          volumes: ["./plan.toml:/plan.toml:ro,z"]
          networks: ["a", "b"]
          depends_on: ["a-server-1", "a-client-1", "b-server-1"]
        # `docker-compose logs status` shows each change of `causeway status`.
        status:
          <<: *node
          command: ["status", "-watch", "-http-addr=10.77.1.11:8500"]
          stop_signal: SIGKILL
          healthcheck: { disable: true }
          networks: ["a"]
          depends_on: { wait: { condition: service_completed_successfully } }
    "#]]
    .assert_eq(&unindented);
}

#[test]
fn only_the_owner_reads_keys() {
    let temp = tempfile::tempdir().unwrap();
    let settings = settings(temp.path());
    let RenderedPlan { layout, .. } = render(&settings).unwrap();
    for node in &layout.nodes {
        assert_eq!(fs::metadata(node.dir.join("key.pem")).unwrap().mode() & 0o777, 0o600);
    }
    assert!(settings.dir.join("authority/ca.pem").exists());
    assert!(!settings.dir.join("authority/ca-key.pem").exists());
    assert_eq!(fs::read(settings.dir.join(PROGRAM)).unwrap(), static_binary());
    let error = render(&settings).unwrap_err().to_string();
    assert!(error.contains("is not empty"), "{error}");
}

#[test]
fn a_binary_whose_libraries_are_missing_needs_a_base_image() {
    let temp = tempfile::tempdir().unwrap();
    let mut settings = settings(temp.path());
    fs::write(&settings.binary, "#!/bin/sh\n").unwrap();
    let error = render(&settings).unwrap_err().to_string();
    assert!(error.contains("is not a Linux program"), "{error}");
    // The header of the type 3 names a dynamic linker.
    fs::write(&settings.binary, program(&[3])).unwrap();
    let error = render(&settings).unwrap_err().to_string();
    assert!(error.contains("/no/ld.so") && error.contains("-base"), "{error}");
    assert!(!settings.dir.exists());
    settings.base = Some("debian:12".to_owned());
    render(&settings).unwrap();
    let dockerfile = fs::read_to_string(settings.dir.join(DOCKERFILE)).unwrap();
    assert!(dockerfile.starts_with("ARG BASE=debian:12\n"), "{dockerfile}");
    assert!(!settings.dir.join(LIBRARIES).exists());
}

#[test]
fn different_images_have_different_names() {
    let temp = tempfile::tempdir().unwrap();
    let binary = temp.path().join("program");
    let name = |kinds: &[u32], base| {
        fs::write(&binary, program(kinds)).unwrap();
        ProjectImage::new(&binary, base).unwrap().name()
    };
    assert!(name(&[1], None).starts_with("causeway-topology:"));
    assert_eq!(name(&[1], None), name(&[1], None));
    assert_ne!(name(&[1], None), name(&[1, 1], None));
    assert_ne!(name(&[1], None), name(&[1], Some("debian:12")));
}

#[test]
fn servers_have_the_label_of_the_datacenter_at_their_site() {
    let plan = TopologyPlan::embedded("global").unwrap().unwrap();
    let text = project::text(&create_layout(&plan, DEFAULT, Path::new("/run")).unwrap(), PROJECT);
    let labelled = "hostname: global-server-4\n    labels: { causeway.datacenter: \"dc1\" }";
    assert!(text.contains(labelled), "{text}");
}

/// Returns the configuration of nodes and gateways with labels instead of addresses, without paths
/// and listen addresses.
fn node_configurations(layout: &FederationLayout, of: impl Fn(&NodeLayout) -> Value) -> Vec<Value> {
    let mut named: Vec<(String, String)> = Vec::new();
    for node in &layout.nodes {
        named.push((node.wan.to_string(), format!("wan of {}", node.label())));
        named.push((node.ip.to_string(), node.label()));
    }
    for gateway in &layout.gateways {
        named.push((gateway.wan.to_string(), format!("wan of {}", gateway.label())));
        named.push((gateway.ip.to_string(), gateway.label()));
    }
    named.extend(layout.instances.iter().map(|it| (it.ip.to_string(), it.label())));
    let name = |value: &Value| {
        let mut text = value.to_string();
        for (addr, name) in &named {
            text = text.replace(&format!("\"{addr}\""), &format!("\"{name}\""));
            text = text.replace(&format!("{addr}:"), &format!("{name}:"));
        }
        serde_json::from_str(&text).unwrap()
    };
    let nodes = layout.nodes.iter().map(|node| {
        let mut config = of(node);
        let places =
            ["bind_addr", "client_addr", "advertise_addr", "advertise_addr_wan", "data_dir", "tls"];
        places.iter().for_each(|key| drop(config.as_object_mut().unwrap().remove(*key)));
        name(&config)
    });
    let gateways = layout.gateways.iter().map(|gateway| {
        let mut config = config::render_gateway(gateway, layout);
        config.as_object_mut().unwrap().remove("bind");
        name(&config)
    });
    nodes.chain(gateways).collect()
}

#[test]
fn containers_and_processes_get_the_same_configuration() {
    for plan in TopologyPlan::embedded_names() {
        let plan = TopologyPlan::embedded(plan).unwrap().unwrap();
        let containers = create_layout(&plan, DEFAULT, Path::new("/run")).unwrap();
        let local = |dc: usize, node: usize| {
            let at = |net| std::net::Ipv4Addr::new(127, net, dc as u8 + 1, node as u8 + 1);
            NodeAddresses { own: at(20), lan: at(20), wan: at(21) }
        };
        let mut processes = FederationLayout::new(&plan, local, Path::new("/run"));
        // Local instances share the address of their agent, containers have their own.
        for (instance, other) in processes.instances.iter_mut().zip(&containers.instances) {
            assert_eq!((&instance.name, &instance.agent), (&other.name, &other.agent));
            instance.ip = other.ip;
        }
        for (proxy, other) in processes.proxies.iter_mut().zip(&containers.proxies) {
            assert_eq!((&proxy.name, &proxy.agent), (&other.name, &other.agent));
            (proxy.ip, proxy.role) = (other.ip, other.role.clone());
        }
        let tls = NodeTlsFiles { ca: "ca".into(), cert: "cert".into(), key: "key".into() };
        let credentials = NodeCredentials { gossip_key: "key".to_owned(), tls: Some(tls) };
        let as_processes =
            node_configurations(&processes, |it| config::render(it, &processes, &credentials));
        let in_containers =
            node_configurations(&containers, |it| configuration(it, &containers, "key"));
        assert_eq!(as_processes, in_containers);
    }
}

#[test]
fn only_mesh_gateways_connect_the_proxies_of_datacenters() {
    let mut plan = TopologyPlan::embedded("mesh").unwrap().unwrap();
    let layout = create_layout(&plan, DEFAULT, Path::new("/run")).unwrap();
    let text = project::text(&layout, PROJECT);
    let services = &text[text.find("  dc1-sidecar-web-1:").unwrap()..];
    let services = services[..services.find("  dc2-server-1:").unwrap()].lines();
    let unindented: String = services.map(|line| format!("{}\n", &line[2..])).collect();
    expect_test::expect![[r#"
        dc1-sidecar-web-1:
          <<: *node
          hostname: dc1-sidecar-web-1
          labels: { causeway.datacenter: "dc1" }
          command: ["connect", "proxy", "-sidecar-for=web-1", "-http-addr=10.77.1.11:8500"]
          healthcheck: { disable: true }
          networks:
            dc1: { ipv4_address: 10.77.1.14 }
          ports: ["127.0.0.1:10001:10001", "127.0.0.1:10002:10002"]
        dc1-sidecar-db-1:
          <<: *node
          hostname: dc1-sidecar-db-1
          labels: { causeway.datacenter: "dc1" }
          command: ["connect", "proxy", "-sidecar-for=db-1", "-http-addr=10.77.1.11:8500"]
          healthcheck: { disable: true }
          networks:
            dc1: { ipv4_address: 10.77.1.15 }
        dc1-mesh-gateway-1:
          <<: *node
          hostname: dc1-mesh-gateway-1
          labels: { causeway.datacenter: "dc1" }
          command: ["connect", "gateway", "-proxy-id=mesh-gateway-1", "-http-addr=10.77.1.11:8500", "-bind-address=0.0.0.0:8443"]
          healthcheck: { disable: true }
          networks:
            dc1: { ipv4_address: 10.77.1.16 }
            wan: { ipv4_address: 10.77.129.16 }
    "#]].assert_eq(&unindented);
    plan.mesh.gateways = 0;
    let error = create_layout(&plan, DEFAULT, Path::new("/run")).unwrap_err();
    assert!(matches!(error, RenderError::NoMeshGateways), "{error}");
}

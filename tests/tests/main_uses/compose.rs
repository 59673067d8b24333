//! `topology render` writes a Compose project. `make compose` runs such a project in Docker.

use std::{fs, process::Command};

use tests::harness::binary;

#[test]
fn the_project_of_three_datacenters_has_a_configuration_for_each_server() {
    let dir = tempfile::tempdir().unwrap();
    let project = dir.path().join("federation");
    let rendered = Command::new(binary())
        .args(["topology", "render"])
        .arg(format!("-dir={}", project.display()))
        .output()
        .unwrap();
    assert!(rendered.status.success(), "{}", String::from_utf8_lossy(&rendered.stderr));

    let compose_file = fs::read_to_string(project.join("docker-compose.yml")).unwrap();
    for dc in ["dc1", "dc2", "dc3"] {
        for server in ["server-1", "server-2", "server-3"] {
            assert!(compose_file.contains(&format!("./{dc}/{server}:")), "{compose_file}");
            let config = fs::read(project.join(dc).join(server).join("config.json")).unwrap();
            let config: serde_json::Value = serde_json::from_slice(&config).unwrap();
            assert_eq!((&config["datacenter"], &config["server"]), (&dc.into(), &true.into()));
            assert_eq!(config["primary_datacenter"], "dc1");
        }
    }
    assert_eq!(compose_file.matches("build:").count(), 1, "{compose_file}");
}

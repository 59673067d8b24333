//! The configuration files and entries in the documentation are valid, and the bundles of docs/start/three-datacenters.md are secure.

use std::{fs, io, process::Command};

use super::*;

const SETUP: &str = "docs/start/three-datacenters.md";
const CONFIG_ENTRIES: &str = "docs/reference/entries.md";
const MESH: &str = "docs/mesh/introduction.md";
const FAILOVER: &str = "docs/failover/policies.md";

/// Returns the example in a page that begins with this text.
fn example(path: &str, beginning: &str) -> String {
    let page = fs::read_to_string(format!("{}/../{path}", env!("CARGO_MANIFEST_DIR"))).unwrap();
    let start = page.find(&format!("\n{beginning}\n")).unwrap() + 1;
    page[start..].split("```").next().unwrap().to_owned()
}

#[test]
fn configurations_in_the_documentation_are_valid_and_secure() {
    let dir = tempfile::tempdir().unwrap();
    let inventory =
        example(SETUP, "# federation.toml").replace("[files]", "pools = ['batch-']\n[files]");
    for name in ["web.hcl", "app.hcl", "local-gateway.env", "failover.hcl", "snapshot-agent.hcl"] {
        fs::write(dir.path().join(name), example(SETUP, &format!("# {name}"))).unwrap();
    }
    fs::write(dir.path().join("federation.toml"), inventory).unwrap();
    let args = ["setup", "render", "federation.toml"].map(Into::into).into();
    let start = cli::StartContext {
        args,
        working_dir: dir.path().into(),
        commands: crate::commands::COMMANDS,
        ..Default::default()
    };
    cli::execute(&start, cli::Io::new(&mut io::empty(), &mut io::sink(), &mut io::stderr()));

    let service = example(SETUP, "# web.hcl");
    for name in ["dc1-s1", "dc2-web1", "dc3-pool-batch"] {
        let bundle = dir.path().join(format!("bundles/{name}.tar"));
        let tar = Command::new("tar").arg("-xOf").arg(bundle).arg("agent.hcl").output().unwrap();
        let agent = String::from_utf8(tar.stdout).unwrap();
        let loaded = built(&[], &[("agent.hcl", &agent), ("web.hcl", &service)]).unwrap();
        assert_eq!(loaded.warnings, Vec::<String>::new(), "{name}");
        assert_eq!(loaded.agent.insecure_settings(), Vec::<String>::new(), "{name}");
    }
}

#[test]
fn the_first_example_of_the_mesh_has_two_sidecars() {
    let loaded = built(&["-dev"], &[("services.hcl", &example(MESH, "# services.hcl"))]).unwrap();
    let sidecars = loaded.agent.definitions.services.iter().filter(|it| it.sidecar.is_some());
    assert_eq!((loaded.warnings, sidecars.count()), (Vec::new(), 2));
}

#[test]
fn configuration_entries_in_the_documentation_are_valid() {
    for entry in [
        example(CONFIG_ENTRIES, "# web.hcl"),
        example(MESH, "# db-intentions.hcl"),
        example(FAILOVER, "Kind = \"service-resolver\""),
    ] {
        let body = format!("config_entries {{ bootstrap = [{{\n{entry}}}] }}");
        let loaded = built(&["-dev"], &[("a.hcl", &body)]).unwrap();
        assert_eq!(
            (loaded.warnings, loaded.agent.config_entries.len()),
            (Vec::new(), 1),
            "{entry}"
        );
    }
}

//! The configuration files and entries in the documentation are valid, and those in docs/start/three-datacenters.md are secure.

use std::fs;

use super::*;

const SETUP: &str = "docs/start/three-datacenters.md";
const CONFIG_ENTRIES: &str = "docs/reference/entries.md";
const MESH: &str = "docs/mesh/introduction.md";
const FAILOVER: &str = "docs/failover/policies.md";

/// The file that the commands of the page create for each datacenter.
const DATACENTER: &str = r#"
    datacenter = "dc1"
    encrypt = "qDOPBEr+/oUVeOFQOnVypxwDaHzLrD+lvjo5vCEBbZ0="
    retry_join = ["10.1.0.1"]
"#;

/// Returns the example in a page that begins with this text.
fn example(path: &str, beginning: &str) -> String {
    let page = fs::read_to_string(format!("{}/../{path}", env!("CARGO_MANIFEST_DIR"))).unwrap();
    let start = page.find(&format!("```hcl\n{beginning}\n")).unwrap() + "```hcl\n".len();
    page[start..].split("```").next().unwrap().to_owned()
}

#[test]
fn configurations_in_the_documentation_are_valid_and_secure() {
    let [agent, server, service] =
        ["# agent.hcl", "# server.hcl", "# web.hcl"].map(|name| example(SETUP, name));
    for last in [server, service] {
        let files = [
            ("agent.hcl", agent.as_str()),
            ("datacenter.hcl", DATACENTER),
            ("last.hcl", last.as_str()),
        ];
        let loaded = built(&[], &files).unwrap();
        assert_eq!(loaded.warnings, Vec::<String>::new(), "{last}");
        assert_eq!(loaded.agent.insecure_settings(), Vec::<String>::new(), "{last}");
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

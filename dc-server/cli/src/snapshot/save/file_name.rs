//! The names that `-append-filename` creates: `backup.snap` becomes `backup-dc1-leader.snap`.

use std::path::{Path, PathBuf};

use answers::agent::AgentSelf;
use anyhow::bail;

/// What can be added to the name, always in this order.
const DETAILS: [&str; 4] = ["version", "dc", "node", "status"];

/// Parses the value of the flag.
pub(super) fn parse_details(list: &str) -> anyhow::Result<Vec<&str>> {
    let details: Vec<&str> = list.split(',').map(str::trim).collect();
    match details.iter().find(|detail| !DETAILS.contains(detail)) {
        Some(other) => {
            bail!("-append-filename accepts version, dc, node and status, not {other:?}")
        }
        None => Ok(details),
    }
}

/// Adds details before the extension. `datacenter` is the one that is saved, if it is not that of the agent.
pub(super) fn with_details(
    path: &Path,
    details: &[&str],
    agent: &AgentSelf,
    datacenter: Option<&str>,
) -> PathBuf {
    let config = &agent.config;
    let values = [
        config.causeway_version.as_deref(),
        Some(datacenter.unwrap_or(config.datacenter.as_str())),
        Some(&config.node_name),
        agent.is_leader().map(|is_leader| if is_leader { "leader" } else { "follower" }),
    ];
    let mut name = path.file_stem().unwrap_or_default().to_owned();
    for (detail, value) in DETAILS.iter().zip(values) {
        if let Some(value) = value.filter(|_| details.contains(detail)) {
            name.push("-");
            // Names of nodes can contain any character.
            name.push(value.replace('/', "_"));
        }
    }
    if let Some(extension) = path.extension() {
        name.push(".");
        name.push(extension);
    }
    path.with_file_name(name)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn details_precede_the_extension_in_a_fixed_order() {
        let config = json!({ "CausewayVersion": "1.2.3", "Datacenter": "dc1", "NodeName": "a/b" });
        let server = json!({ "Config": config, "Stats": { "consul": { "leader": "false" } } });
        let client = json!({ "Config": config, "Stats": { "consul": {} } });
        let name = |path: &str, details: &str, agent: &Value, dc| {
            let details = parse_details(details).unwrap();
            let agent = serde_json::from_value(agent.clone()).unwrap();
            with_details(Path::new(path), &details, &agent, dc).display().to_string()
        };
        let all = "status, node,dc,version";
        assert_eq!(name("/a.b/c.snap", all, &server, None), "/a.b/c-1.2.3-dc1-a_b-follower.snap");
        assert_eq!(name("backup", all, &client, None), "backup-1.2.3-dc1-a_b");
        assert_eq!(name("x.tar.gz", "dc", &server, Some("dc2")), "x.tar-dc2.gz");
        assert!(parse_details("dc,date").unwrap_err().to_string().contains("not \"date\""));
        assert!(parse_details("").is_err());
    }
}

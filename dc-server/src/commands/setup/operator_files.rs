//! The operator's two scripts, and the configuration files for Prometheus and Grafana.

use serde_json::json;

use super::{
    inventory::Inventory,
    rendered_files::{FileKind, RenderedFile},
    secrets::Secrets,
};

const PROMETHEUS: &str = include_str!("../../../../docs/examples/prometheus.yml");
const ALERTS: &str = include_str!("../../../../docs/examples/alerts.yml");
const DASHBOARD: &str = include_str!("../../../../docs/examples/grafana-dashboard.json");

/// The scripts read the machines from a file, so that operators can adapt them.
pub(super) fn scripts() -> Vec<RenderedFile> {
    let script = |path: &str, text: &str, mode| RenderedFile {
        path: path.to_owned(),
        content: text.into(),
        mode,
        kind: FileKind::Template,
    };
    vec![
        script("connect.sh", include_str!("templates/connect.sh"), 0o644),
        script("install.sh", include_str!("templates/install.sh"), 0o755),
    ]
}

/// Returns the files that the scripts and Prometheus read.
pub(super) fn settings(
    inventory: &Inventory,
    secrets: &Secrets,
    inventory_path: &str,
) -> Vec<RenderedFile> {
    let machines = inventory.machines().map(|(agent, address)| {
        format!("{} {} {} {} {address}\n", agent.dc, agent.name, agent.role, address.ip())
    });
    // JSON is valid YAML, and its quotes keep a datacenter named `no` or `1` a string.
    let targets = inventory.machines().map(|(agent, address)| {
        let labels = json!({ "datacenter": agent.dc, "role": agent.role });
        format!("- {}\n", json!({ "targets": [address], "labels": labels }))
    });

    let inventory_name = inventory_path.rsplit('/').next().unwrap_or(inventory_path);
    let files = [
        ("bundles/.inventory", format!("{inventory_name}\n"), FileKind::Data),
        ("bundles/.machines", machines.collect(), FileKind::Data),
        // With one file for all datacenters, a new copy also removes the targets of a removed datacenter.
        ("prometheus/datacenters/all.yml", targets.collect(), FileKind::Data),
        ("prometheus/causeway-ca.pem", secrets.authorities.trusted(), FileKind::Data),
        (
            "prometheus/causeway.token",
            format!("{}\n", secrets.metrics_token.secret),
            FileKind::Data,
        ),
        ("prometheus/prometheus.yml", PROMETHEUS.to_owned(), FileKind::Template),
        ("prometheus/alerts.yml", ALERTS.to_owned(), FileKind::Template),
        ("prometheus/grafana-dashboard.json", DASHBOARD.to_owned(), FileKind::Template),
    ];
    files.map(|(path, text, kind)| RenderedFile::private(path.to_owned(), text, kind)).into()
}

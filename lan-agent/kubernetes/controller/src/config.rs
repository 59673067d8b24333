//! The configuration file, which the chart writes from its values.

use std::{collections::BTreeMap, path::PathBuf};

use decisions::{admission::ImportRules, cluster::Scope};
use serde::Deserialize;

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Config {
    #[serde(flatten)]
    pub(crate) rules: ImportRules,
    /// The URL of the servers' HTTP API.
    pub(crate) address: String,
    /// Changes of both files take effect without a restart.
    pub(crate) ca_file: Option<PathBuf>,
    pub(crate) token_file: Option<PathBuf>,
    /// The name of the Lease and of the ConfigMap that owns it, in the namespace of the pod.
    pub(crate) lease: String,
    /// Empty for all namespaces.
    namespaces: Vec<String>,
    /// Whether to give all Services back to their pods, for tools that cannot run the hook `uninstall`.
    #[serde(default)]
    release_services: bool,
    /// The ACL rules of each token that the chart sets up.
    pub(crate) tokens: BTreeMap<String, String>,
}

impl Config {
    pub(crate) fn scope(&self) -> Scope {
        if self.release_services {
            Scope::Nothing
        } else if self.namespaces.is_empty() {
            Scope::All
        } else {
            Scope::Namespaces(self.namespaces.clone())
        }
    }
}

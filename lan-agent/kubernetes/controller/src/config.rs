//! The configuration file, which the chart writes from its values.

use std::{collections::BTreeMap, path::PathBuf};

use decisions::{cluster::Scope, import::ImportRules};
use serde::Deserialize;

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Config {
    #[serde(flatten)]
    pub(crate) rules: ImportRules,
    /// The URL of the servers' HTTP API.
    pub(crate) address: String,
    /// Both files are read again every minute.
    pub(crate) ca_file: Option<PathBuf>,
    pub(crate) token_file: Option<String>,
    /// The name of the Lease, in the namespace of the pod.
    pub(crate) lease: String,
    /// Empty for all namespaces.
    namespaces: Vec<String>,
    /// The ACL rules of each token that the chart sets up.
    pub(crate) tokens: BTreeMap<String, String>,
}

impl Config {
    pub(crate) fn scope(&self) -> Scope {
        if self.namespaces.is_empty() {
            Scope::All
        } else {
            Scope::Namespaces(self.namespaces.clone())
        }
    }
}

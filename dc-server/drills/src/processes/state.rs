//! The state file of a run, read by `topology down` and the next run in the same directory.

use std::{collections::BTreeMap, fs, io, path::Path};

use serde::{Deserialize, Serialize};

use crate::{
    processes::{
        credentials::{new_gossip_key, replace_file},
        error::ProcessesError,
        layout::FederationLayout,
    },
    wording::{counted, join},
};

pub(super) const FILE: &str = "run.json";

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunState {
    /// PID of the run. It is alive only if the directory is locked.
    pub process: u32,
    /// Second octet of the nodes' addresses.
    pub(super) block: u8,
    /// Key of the LAN gossip pools.
    pub(super) gossip_key: String,
    /// Role of each node.
    pub(super) nodes: BTreeMap<String, String>,
}

impl RunState {
    /// Describes a run of this process. Reuses the gossip key of the last run.
    pub(super) fn new(layout: &FederationLayout, block: u8, previous: Option<&Self>) -> Self {
        let gossip_key =
            previous.map_or_else(new_gossip_key, |previous| previous.gossip_key.clone());
        let nodes = layout.nodes.iter().map(|node| (node.label(), node.role.to_string()));
        let gateways = layout.gateways.iter().map(|it| (it.label(), "gateway".to_owned()));
        let nodes = nodes.chain(gateways).collect();
        Self { process: std::process::id(), block, gossip_key, nodes }
    }

    /// Reads the state of the last run in a directory; `None` if there was none.
    pub(super) fn read(dir: &Path) -> Result<Option<Self>, ProcessesError> {
        let path = dir.join(FILE);
        let read = match fs::read(&path) {
            Ok(text) => serde_json::from_slice(&text).map(Some).map_err(io::Error::from),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        };
        read.map_err(|source| ProcessesError::Unreadable { path, source })
    }

    pub(super) fn write(&self, dir: &Path) -> Result<(), ProcessesError> {
        let path = dir.join(FILE);
        let text = serde_json::to_vec_pretty(self)
            .map_err(|error| ProcessesError::File { path: path.clone(), source: error.into() })?;
        replace_file(&path, &text)
    }

    /// Summarises the nodes, such as `3 servers in dc1, 1 client in dc1`.
    pub fn summary(&self) -> String {
        let mut counts: BTreeMap<(&str, &str), usize> = BTreeMap::new();
        for (label, role) in &self.nodes {
            let dc = label.split_once('.').map_or(label.as_str(), |(_, dc)| dc);
            *counts.entry((dc, role)).or_default() += 1;
        }
        let parts =
            counts.iter().map(|((dc, role), count)| format!("{} in {dc}", counted(*count, role)));
        join(parts, ", ")
    }
}

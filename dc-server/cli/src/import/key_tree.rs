//! The keys of a cluster. Reading them again costs little, because most of them do not change: for each first part of their
//! names (`config/`), it returns the index of the last change below it.

use std::{collections::BTreeMap, sync::Arc};

use answers::kv::KvEntry;
use anyhow::Context;
use hyper::StatusCode;
use serde_json::Value;

use super::{cluster::Cluster, record::Record};

/// Maximum number of names at the top. With more of them, one request for all keys is faster.
const NAMES_MAX: usize = 100;

#[derive(Debug, Default)]
pub(super) struct KeyTree {
    /// By name.
    pub(super) records: Arc<BTreeMap<String, Record>>,
    /// The index of each name at the top.
    indexes: BTreeMap<String, u64>,
    is_read: bool,
}

impl KeyTree {
    pub(super) fn last_read(&self) -> Option<&Arc<BTreeMap<String, Record>>> {
        self.is_read.then_some(&self.records)
    }

    /// Reads the keys that have changed since the last time.
    pub(super) async fn update(&mut self, cluster: &mut Cluster) -> anyhow::Result<()> {
        let names = cluster.items("/v1/kv/?keys&separator=/").await?;
        let names: Vec<&str> = names.iter().filter_map(Value::as_str).collect();
        let mut indexes = BTreeMap::new();
        if names.len() <= NAMES_MAX && names.iter().all(|name| is_addressable(name)) {
            for name in names {
                // The index comes before the keys, so that no change is missed.
                let response = cluster.get(&format!("/v1/kv/{name}?keys&separator=/")).await?;
                let index = response.number("x-consul-index").unwrap_or_default();
                indexes.insert(name.to_owned(), index);
            }
        }
        if self.indexes.is_empty() || indexes.is_empty() {
            self.records = Arc::new(read(cluster, "/v1/kv/?recurse").await?);
        } else {
            let is_unchanged = |name: &str| {
                let index = indexes.get(name);
                index.is_some() && self.indexes.get(name) == index
            };
            let records = Arc::make_mut(&mut self.records);
            records.retain(|key, _| is_unchanged(top_name(key)));
            for name in indexes.keys().filter(|name| !is_unchanged(name)) {
                let recurse = if name.ends_with('/') { "?recurse" } else { "" };
                records.extend(read(cluster, &format!("/v1/kv/{name}{recurse}")).await?);
            }
        }
        (self.indexes, self.is_read) = (indexes, true);
        Ok(())
    }
}

/// Reads keys without parsing them as general JSON: there may be millions.
async fn read(cluster: &mut Cluster, path: &str) -> anyhow::Result<BTreeMap<String, Record>> {
    let response = cluster.get(path).await?;
    if response.status == StatusCode::NOT_FOUND {
        return Ok(BTreeMap::new());
    }
    let entries: Vec<KvEntry> = response.json().with_context(|| cluster.name)?;
    let records = entries.into_iter().map(Record::from);
    Ok(records.map(|record| (record.id.clone(), record)).collect())
}

/// Returns the first part of a key with its slash, or the whole key.
fn top_name(key: &str) -> &str {
    key.split_inclusive('/').next().unwrap_or_default()
}

/// Returns whether a name can be the end of a path without a query. Consul removes empty and dot segments.
fn is_addressable(name: &str) -> bool {
    !name.contains(['?', char::REPLACEMENT_CHARACTER])
        && !matches!(name, "/" | "." | ".." | "./" | "../")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_belong_to_the_first_part_of_their_names() {
        for (key, top) in [("a/b/c", "a/"), ("a", "a"), ("/a", "/"), ("a//b", "a/")] {
            assert_eq!(top_name(key), top);
        }
        assert!(is_addressable("a/"));
        assert!(!["/", "../", "a?b/"].into_iter().any(is_addressable));
    }
}

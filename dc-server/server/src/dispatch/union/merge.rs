//! Merges the answers of several datacenters. Pure functions.

use std::collections::{BTreeMap, BTreeSet};

use api::{
    catalog::{CatalogLookup, LookupSubject},
    rpc::RpcError,
};
use bytes::Bytes;
use serde::de::IgnoredAny;

use crate::failover::answers::merge;

type TagsByService = BTreeMap<String, BTreeSet<String>>;

/// Concatenates lists, and merges the tags of services with the same name.
pub(crate) fn merge_bodies(lookup: &CatalogLookup, bodies: Vec<Bytes>) -> Result<Bytes, RpcError> {
    if lookup.subject != LookupSubject::Services {
        return merge::lists(lookup.format, bodies);
    }
    let mut all = TagsByService::new();
    for body in &bodies {
        for (name, tags) in serde_json::from_slice::<TagsByService>(body).map_err(unreadable)? {
            all.entry(name).or_default().extend(tags);
        }
    }
    Ok(serde_json::to_vec(&all).map_err(unreadable)?.into())
}

/// Counts the records in a body; 0 if it can't be parsed.
pub(crate) fn count_records(lookup: &CatalogLookup, body: &Bytes) -> usize {
    let count = match lookup.subject {
        LookupSubject::Services => {
            serde_json::from_slice::<BTreeMap<String, IgnoredAny>>(body).map(|names| names.len())
        }
        _ => serde_json::from_slice::<Vec<IgnoredAny>>(body).map(|rows| rows.len()),
    };
    count.unwrap_or_default()
}

fn unreadable(error: serde_json::Error) -> RpcError {
    RpcError::Failed(format!("could not merge the answers of several datacenters: {error}"))
}

#[cfg(test)]
mod tests {
    use api::catalog::{AnswerFormat, Selection};

    use super::*;

    fn lookup(subject: LookupSubject) -> CatalogLookup {
        CatalogLookup { subject, selection: Selection::default(), format: AnswerFormat::Json }
    }

    #[test]
    fn tags_of_equal_services_are_merged() {
        let bodies = [r#"{"a":["x"],"b":[]}"#, r#"{"a":["y","x"],"c":["z"]}"#];
        let bodies: Vec<Bytes> = bodies.map(Bytes::from).to_vec();
        let names = lookup(LookupSubject::Services);
        assert_eq!(bodies.iter().map(|body| count_records(&names, body)).sum::<usize>(), 4);
        assert_eq!(merge_bodies(&names, bodies).unwrap(), r#"{"a":["x","y"],"b":[],"c":["z"]}"#);
        let invalid = merge_bodies(&names, vec![Bytes::from_static(b"[]")]);
        assert!(matches!(invalid, Err(RpcError::Failed(_))));
    }

    #[test]
    fn lists_are_concatenated() {
        let bodies: Vec<Bytes> = ["[1,2]", "[]", "[3]"].map(Bytes::from).to_vec();
        let nodes = lookup(LookupSubject::Nodes);
        assert_eq!(
            bodies.iter().map(|body| count_records(&nodes, body)).collect::<Vec<_>>(),
            [2, 0, 1]
        );
        assert_eq!(merge_bodies(&nodes, bodies).unwrap(), "[1,2,3]");
    }
}

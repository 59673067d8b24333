//! `?dc=*` and `?dc=dc1,dc2`: merged results from several datacenters.

use std::{collections::BTreeMap, fmt::Write};

use api::{
    catalog::CatalogLookup,
    rpc::{Answer, UnionLookup, UnionPart, union::DATACENTERS_MAX},
};
use axum::http::{HeaderName, HeaderValue};
use topology::Datacenter;

use super::{
    error::RequestError,
    reply::{ApiReply, IndexHeader},
};

const ALL: &str = "*";

const DATACENTERS_HEADER: HeaderName = HeaderName::from_static("x-causeway-datacenters");
const INDEX_HEADER: HeaderName = HeaderName::from_static("x-causeway-index");

/// The datacenters of a lookup.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct DatacenterSelection {
    /// Empty for all.
    pub(super) datacenters: Vec<Datacenter>,
    /// The last known index of each datacenter, for blocking queries.
    pub(super) seen: BTreeMap<Datacenter, u64>,
}

impl DatacenterSelection {
    /// Returns whether the `dc` parameter names several datacenters.
    pub(super) fn is_multiple(value: &str) -> bool {
        value == ALL || value.contains(',')
    }

    pub(super) fn parse(value: &str) -> Result<Self, RequestError> {
        if value == ALL {
            return Ok(Self::default());
        }
        let mut of = Vec::new();
        for name in value.split(',').map(str::trim).filter(|name| !name.is_empty()) {
            let dc = Datacenter::new(name)?;
            if !of.contains(&dc) {
                of.push(dc);
            }
        }
        match of.len() {
            0 => Err(RequestError::bad_request("?dc names no datacenter")),
            1..=DATACENTERS_MAX => Ok(Self { datacenters: of, seen: BTreeMap::new() }),
            len => Err(RequestError::bad_request(format!(
                "Too many datacenters: {len}, max: {DATACENTERS_MAX}"
            ))),
        }
    }
}

/// Parses the format of [`INDEX_HEADER`]; `None` for anything else, including a single index.
pub(super) fn parse_index_vector(text: &str) -> Option<BTreeMap<Datacenter, u64>> {
    let one = |pair: &str| {
        let (dc, index) = pair.trim().split_once(':')?;
        Some((Datacenter::new(dc).ok()?, index.parse().ok()?))
    };
    text.split(',').map(one).collect()
}

/// Returns an error for lookups whose results cannot be merged.
pub(super) fn check_mergeable(lookup: &CatalogLookup) -> Result<(), RequestError> {
    if UnionLookup::can_merge(&lookup.subject) {
        Ok(())
    } else {
        Err(RequestError::bad_request(
            "Each datacenter may have a node of that name: specify one in ?dc, or request a list",
        ))
    }
}

/// Creates a response with the merged records and the metadata of each datacenter.
pub(super) fn reply(answer: Answer) -> ApiReply {
    let parts = answer.meta.parts.clone();
    let mut reply = ApiReply::answer(answer, IndexHeader::Yes);
    for (name, text) in
        [(DATACENTERS_HEADER, parts_header(&parts)), (INDEX_HEADER, index_vector(&parts))]
    {
        if let Ok(value) = HeaderValue::try_from(text) {
            reply = reply.with_header(name, value);
        }
    }
    reply
}

/// Formats the metadata as a structured header: `dc1;index=7;age_ms=0;rows=3;status=healthy, ...`.
fn parts_header(parts: &[UnionPart]) -> String {
    let mut text = String::new();
    for UnionPart { dc, index, age, rows, status, mirrored, error } in parts {
        let gap = if text.is_empty() { "" } else { ", " };
        let age = age.as_millis();
        write!(text, "{gap}{dc};index={index};age_ms={age};rows={rows};status={status}")
            .expect("writing to a String cannot fail");
        if *mirrored {
            text.push_str(";source=mirror");
        }
        if let Some(error) = error {
            let _ = write!(text, ";error=\"{}\"", quote(error));
        }
    }
    text
}

/// Escapes a text for a quoted string in a header.
fn quote(text: &str) -> String {
    let fit = text.chars().map(|c| if c.is_ascii_graphic() || c == ' ' { c } else { '?' });
    fit.collect::<String>().replace('\\', "\\\\").replace('"', "\\\"")
}

/// Formats the indexes for [`parse_index_vector`]. Sorted by name, because the order of `parts`
/// depends on the current distances.
fn index_vector(parts: &[UnionPart]) -> String {
    let indexes: BTreeMap<_, _> = parts.iter().map(|part| (&part.dc, part.index)).collect();
    let pairs = indexes.iter().map(|(dc, index)| format!("{dc}:{index}"));
    pairs.collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn part(dc: &str, index: u64, error: Option<&str>) -> UnionPart {
        UnionPart {
            dc: dc.parse().unwrap(),
            index,
            age: Duration::from_millis(12),
            rows: 3,
            status: "healthy".to_owned(),
            mirrored: error.is_none(),
            error: error.map(str::to_owned),
        }
    }

    #[test]
    fn parts_are_listed_in_the_header() {
        let parts = [part("dc1", 7, None), part("dc2", 0, Some("it \"is\" löst"))];
        assert_eq!(
            parts_header(&parts),
            "dc1;index=7;age_ms=12;rows=3;status=healthy;source=mirror, \
             dc2;index=0;age_ms=12;rows=3;status=healthy;error=\"it \\\"is\\\" l?st\""
        );
    }

    #[test]
    fn index_vector_round_trips() {
        let shown = index_vector(&[part("dc2", 0, None), part("dc1", 7, None)]);
        assert_eq!(shown, "dc1:7,dc2:0");
        let seen = parse_index_vector(&shown).unwrap();
        assert_eq!(seen.into_values().collect::<Vec<_>>(), [7, 0]);
        for text in ["", "7", "dc1", "dc1:", "dc1:x", "dc1:7,8", ":7", "dc1:-1"] {
            assert_eq!(parse_index_vector(text), None, "{text}");
        }
    }

    #[test]
    fn datacenter_names_are_unique_and_limited() {
        assert_eq!(DatacenterSelection::parse("*").unwrap(), DatacenterSelection::default());
        assert_eq!(DatacenterSelection::parse("dc2, dc1,dc2,").unwrap().datacenters.len(), 2);
        assert!(
            DatacenterSelection::is_multiple("dc1,")
                && !DatacenterSelection::is_multiple("dc1")
                && !DatacenterSelection::is_multiple("")
        );
        let many: Vec<String> = (0..=DATACENTERS_MAX).map(|number| format!("dc{number}")).collect();
        for refused in [",", "dc1,a b", &many.join(",")] {
            assert!(DatacenterSelection::parse(refused).is_err(), "{refused}");
        }
    }
}

//! Estimates the size of an answer before it is encoded. Counting stops at the limit.

use api::{
    catalog::{CatalogLookup, CheckStatus, LookupSubject},
    filter,
    rpc::{KvVerb, RpcError, TxnOp},
};
use state::{
    ReplicatedState,
    catalog::{Catalog, CatalogHost},
    kv::{KvEntry, KvKey},
};

use super::lookup::{gateways::has_wildcard, group_key, is_filtered};

/// Answers above this size count as large. Encoding them takes about a millisecond.
const LARGE_LEN: usize = 512 * 1024;

/// Maximum number of bytes that a transaction may read with `get-tree`. Each of its 128 operations
/// could read all keys.
const TREES_LEN_MAX: usize = 64 * 1024 * 1024;

/// Length of an entry in JSON without key and value.
const ENTRY_LEN: usize = 100;

/// Length of a catalog record in JSON.
const RECORD_LEN: usize = 512;

/// Cost of evaluating one byte of a filter for one record, expressed in encoded bytes.
const FILTER_COST: usize = 4;

/// Tells whether encoding records of these lengths takes long.
pub(super) fn are_large(lens: impl Iterator<Item = usize>) -> bool {
    exceeds(LARGE_LEN, lens)
}

/// Tells whether processing this many bytes takes long.
pub(super) fn is_large_len(len: usize) -> bool {
    len > LARGE_LEN
}

/// Rejects a transaction that would read too much.
pub(super) fn check_tree_size(state: &ReplicatedState, ops: &[TxnOp]) -> Result<(), RpcError> {
    if !exceeds(TREES_LEN_MAX, tree_sizes(state, ops)) {
        return Ok(());
    }
    api::limits::exceeded("txn_trees");
    Err(RpcError::TooLarge(format!(
        "The keys that the transaction reads with get-tree take more than {} MiB: read them in several transactions",
        TREES_LEN_MAX >> 20
    )))
}

pub(super) fn tree_sizes<'a>(
    state: &'a ReplicatedState,
    ops: &'a [TxnOp],
) -> impl Iterator<Item = usize> + 'a {
    let prefixes = ops.iter().filter_map(|op| match op {
        TxnOp::Kv(op) if op.verb == KvVerb::GetTree => Some(op.key.as_str()),
        TxnOp::Kv(_) | TxnOp::Lock(_) | TxnOp::Catalog(_) => None,
    });
    prefixes.flat_map(|prefix| state.kv().entries_below(prefix).map(entry_len))
}

pub(super) fn entry_len((key, entry): (&KvKey, &std::sync::Arc<KvEntry>)) -> usize {
    ENTRY_LEN + key.len() + entry.value.len().div_ceil(3) * 4
}

pub(super) fn is_large_lookup(catalog: &Catalog, lookup: &CatalogLookup) -> bool {
    let filter = &lookup.selection.filter;
    let of_record = RECORD_LEN + filter.len() * FILTER_COST;
    if filter::has_patterns(filter) {
        return true;
    }

    let large = |records: &mut dyn Iterator<Item = ()>| are_large(records.map(|()| of_record));
    match &lookup.subject {
        LookupSubject::Nodes => large(&mut catalog.hosts().map(drop)),
        LookupSubject::Services if !is_filtered(&lookup.selection) => {
            large(&mut catalog.names().iter().map(drop))
        }
        LookupSubject::GatewayServices(name) if !has_wildcard(catalog, name) => {
            large(&mut catalog.gateways().all().map(drop))
        }
        LookupSubject::Services
        | LookupSubject::ServiceSummaries
        | LookupSubject::GatewayServices(_) => {
            large(&mut catalog.hosts().flat_map(CatalogHost::instances).map(drop))
        }
        LookupSubject::State(Some(status)) if *status != CheckStatus::Passing => {
            large(&mut catalog.checks_in(*status).map(drop))
        }
        LookupSubject::State(_) => {
            large(&mut catalog.hosts().flat_map(CatalogHost::checks).map(drop))
        }
        LookupSubject::Service(name) | LookupSubject::Health { service: name, .. } => {
            let own = catalog.instances_in(&group_key(name, &lookup.selection));
            // A filter also reads the instances behind terminating gateways.
            let behind =
                (lookup.selection.connect && !filter.is_empty()).then(|| catalog.instances(name));
            large(&mut own.chain(behind.into_iter().flatten()).map(drop))
        }
        LookupSubject::ServiceChecks(name) => large(&mut catalog.instances(name).map(drop)),
        LookupSubject::Node(name)
        | LookupSubject::NodeServices(name)
        | LookupSubject::NodeChecks(name) => {
            large(&mut catalog.host(name).into_iter().flat_map(CatalogHost::instances).map(drop))
        }
        LookupSubject::Address(_) | LookupSubject::Query(_) => false,
    }
}

/// Tells whether the sum exceeds the limit.
fn exceeds(limit: usize, mut lens: impl Iterator<Item = usize>) -> bool {
    let mut sum = 0;
    lens.any(|len| {
        sum += len;
        sum > limit
    })
}

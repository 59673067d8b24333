//! The response to a mirror that asks for changes: created from a view and encoded for the wire.
//!
//! ```text
//! batch = [0][named map]  or  [1][the same, deflated]
//! ```

use std::{
    io::{Read, Write},
    time::Duration,
};

use api::{
    catalog::Text,
    rpc::{FeedRequest, RpcRequest},
};
use bytes::Bytes;
use flate2::{Compression, read::DeflateDecoder, write::DeflateEncoder};
use primitives::{duration, msgpack};
use serde::{Deserialize, Serialize};
use state::{
    ReplicatedState,
    catalog::{self, Catalog, CatalogPart, FoldedKey},
    failovers::{FailoverTable, ServiceFailover},
    kv,
    service_table::ServiceRow,
    view::StateView,
    watch::WatchTopic,
};
use tokio::time::{Instant, timeout_at};

/// Approximate size of a page of records: a few thousand nodes.
pub const PAGE_LEN: usize = 1024 * 1024;

/// The same for keys. Each batch also has the latest changes of the catalog, which wait for one page at most.
const KEYS_PAGE_LEN: usize = 256 * 1024;

/// Largest accepted batch: a page, the largest records that can end it, and the indexes of all
/// services.
const BATCH_LEN_MAX: u64 = 256 * 1024 * 1024;

/// Longest time that a response waits for changes, whatever the request says.
const WAIT_MAX: Duration = Duration::from_secs(10);

/// Shorter batches fit in one or two packets anyway.
const DEFLATE_LEN_MIN: usize = 512;

const PLAIN: u8 = 0;
const DEFLATED: u8 = 1;

/// A page of changes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicationBatch {
    /// Time of the datacenter's first command. It identifies the datacenter among all that ever had
    /// its name.
    #[serde(rename = "b")]
    pub created_ms: u64,
    /// The catalog version that this is the difference from; 0 for the empty catalog.
    #[serde(rename = "s")]
    pub since: u64,
    /// The catalog version that all pages together lead to.
    #[serde(rename = "v")]
    pub version: u64,
    /// The node after which the page begins; `None` for the first page.
    #[serde(rename = "a", default, skip_serializing_if = "Option::is_none")]
    pub after: Option<Text>,
    #[serde(rename = "d", default)]
    pub catalog: catalog::CatalogDiff,
    #[serde(rename = "k", default)]
    pub kv: kv::KvDiff,
    /// All links of gateways, if they are newer than those of the mirror.
    #[serde(rename = "g", default, skip_serializing_if = "Option::is_none")]
    pub gateways: Option<catalog::GatewayLinks>,
    /// All failovers whose return has not begun, if they differ from those of the mirror.
    #[serde(rename = "f", default, skip_serializing_if = "Option::is_none")]
    pub failovers: Option<Vec<(FoldedKey, ServiceRow<ServiceFailover>)>>,
    /// Whether the responding server has an older state than the mirror. The batch is empty then.
    #[serde(rename = "l", default, skip_serializing_if = "std::ops::Not::not")]
    pub behind: bool,
    /// Whether the responding server answers from a mirror, and has no working connection of its
    /// own to the mirrored datacenter.
    #[serde(rename = "i", default, skip_serializing_if = "std::ops::Not::not")]
    pub indirect: bool,
    /// How long the response waited for changes. The state was still current that much later than
    /// the request.
    #[serde(rename = "w", default)]
    pub waited_ms: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid replication data: {0}")]
pub struct BatchDecodeError(String);

impl ReplicationBatch {
    /// Returns the changes that a mirror does not have yet, at most about `len_aim` bytes.
    pub fn build(view: &StateView, feed: &FeedRequest, len_aim: usize) -> Self {
        let state = view.load();
        let created_ms = state.clock().created_ms();
        let same_datacenter = feed.created_ms == created_ms;
        let newest = state.catalog();
        let (from, kv) = if same_datacenter {
            (feed.catalog, kv::KvProgress { index: feed.kv_index, reaped: feed.kv_reaped })
        } else {
            (0, kv::KvProgress::default())
        };
        if from > newest.version() || kv.index > state.kv().index() {
            return Self { created_ms, behind: true, ..Self::default() };
        }
        let kv = state.kv().diff(&feed.prefixes, kv, len_aim.min(KEYS_PAGE_LEN));
        let known = feed.gateways.map(|index| if same_datacenter { index } else { 0 });
        let gateways = has_newer_links(newest, known).then(|| newest.gateways().clone());
        let is_outdated = |known| !same_datacenter || known != failovers_version(state.failovers());
        let failovers = feed.failovers.is_some_and(is_outdated).then(|| {
            let rows = mirrored_failovers(state.failovers());
            rows.map(|(service, row)| (service.clone(), row.clone())).collect()
        });
        let batch = |since, version, after, catalog| Self {
            created_ms,
            since,
            version,
            after,
            catalog,
            kv,
            gateways,
            failovers,
            ..Self::default()
        };
        let catalog_at = |version| match version {
            0 => Some(Catalog::default()),
            version if version == newest.version() => Some(newest.clone()),
            version => view.version(version),
        };
        // Continue a started page if both versions are still available.
        if let Some(page) = feed.page.as_ref().filter(|_| same_datacenter)
            && let (Some(since), Some(to)) = (catalog_at(from), catalog_at(page.version))
        {
            let diff = to.diff(&since, Some(&page.after), len_aim);
            return batch(from, page.version, Some(page.after.clone()), diff);
        }
        let (from, since) = match catalog_at(from) {
            Some(since) => (from, since),
            None => (0, Catalog::default()),
        };
        let diff = newest.diff(&since, None, len_aim);
        batch(from, newest.version(), None, diff)
    }

    /// Waits for changes as long as the request permits, and returns them with the age of the view.
    /// The age is determined before the state is read, so the state is never older than that.
    pub async fn wait_for_changes(
        view: &StateView,
        feed: &FeedRequest,
        request: &RpcRequest,
        age: impl FnOnce() -> Duration,
    ) -> (Self, Duration) {
        let started = Instant::now();
        let wait = request.blocking.map_or(Duration::ZERO, |blocking| blocking.wait);
        // After a timeout, an empty batch confirms that nothing has changed.
        let _changed = timeout_at(started + wait.min(WAIT_MAX), changed(view, feed)).await;
        let waited_ms = duration::millis(started.elapsed());
        let age = age();
        (Self { waited_ms, ..Self::build(view, feed, PAGE_LEN) }, age)
    }

    /// Returns whether no further pages follow.
    pub fn is_last(&self) -> bool {
        self.catalog.last().is_none() && self.kv.target().is_none()
    }

    pub fn encode(&self) -> Bytes {
        let plain = msgpack::encode(self).expect("maps of text and numbers can always be encoded");
        if plain.len() < DEFLATE_LEN_MIN {
            return [&[PLAIN], &*plain].concat().into();
        }

        let mut encoder = DeflateEncoder::new(vec![DEFLATED], Compression::fast());
        let deflated = encoder.write_all(&plain).and_then(|()| encoder.finish());
        deflated.expect("compressing into memory cannot fail").into()
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, BatchDecodeError> {
        let invalid = |reason: &dyn ToString| BatchDecodeError(reason.to_string());
        let read = |plain: &[u8]| msgpack::decode(plain).map_err(|error| invalid(&error));
        match bytes.split_first() {
            Some((&PLAIN, plain)) => read(plain),
            Some((&DEFLATED, deflated)) => {
                let mut plain = Vec::new();
                let mut decoder = DeflateDecoder::new(deflated).take(BATCH_LEN_MAX);
                decoder.read_to_end(&mut plain).map_err(|error| invalid(&error))?;
                read(&plain)
            }
            Some((format, _)) => Err(invalid(&format_args!("unknown format {format}"))),
            None => Err(invalid(&"no data")),
        }
    }
}

/// Returns a number that changes with the failovers that mirrors copy. A write raises the sum of their indexes, unless it also
/// lowers their number.
pub(super) fn failovers_version(table: &FailoverTable) -> u64 {
    let rows = mirrored_failovers(table);
    rows.fold(0, |sum: u64, (_, row)| sum.wrapping_add(row.modify_index).wrapping_add(1 << 48))
}

/// Leaves out the steps of returns, each of which would send all records again.
fn mirrored_failovers(
    table: &FailoverTable,
) -> impl Iterator<Item = (&FoldedKey, &ServiceRow<ServiceFailover>)> {
    table.rows().filter(|(_, row)| !row.record.is_returning())
}

/// Returns when there are changes for a mirror. Failovers can wait for the next heartbeat.
async fn changed(view: &StateView, feed: &FeedRequest) {
    let tables = [
        CatalogPart::Nodes,
        CatalogPart::Instances,
        CatalogPart::Checks(None),
        CatalogPart::Gateways,
    ];
    let prefixes = feed.prefixes.iter().map(|prefix| WatchTopic::Prefix(prefix.as_str().into()));
    let topics = tables.into_iter().map(WatchTopic::Catalog).chain(prefixes).collect();
    let watch = view.watches().watch(topics);
    loop {
        let changed = watch.changed();
        if has_changes(&view.load(), feed) {
            return;
        }
        changed.await;
    }
}

fn has_changes(state: &ReplicatedState, feed: &FeedRequest) -> bool {
    state.clock().created_ms() != feed.created_ms
        || state.catalog().version() > feed.catalog
        || has_newer_links(state.catalog(), feed.gateways)
        || state.kv().changed_since(&feed.prefixes, feed.kv_index)
}

fn has_newer_links(catalog: &Catalog, known: Option<u64>) -> bool {
    known.is_some_and(|index| catalog.gateways().index() > index)
}

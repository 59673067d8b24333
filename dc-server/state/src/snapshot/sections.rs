//! The sections of a snapshot between its header and its end, in this order: one row for each.
//!
//! ```text
//! /// What it contains.
//! NUMBER => NAME(CONTENT) { write: NEXT FRAME, read: WHAT HAPPENS TO THE CONTENT }
//! ```
//!
//! - The number identifies the frames of the section. With [`OPTIONAL`], older versions may ignore
//!   them.
//! - `write` returns the next frame of `state`, after the position where the last one ended; `None`
//!   if the section is complete.
//! - `read` adds the content of a frame to `snapshot`.

use api::{
    catalog::{CatalogNode, CatalogService, HealthCheck, Text},
    rpc::RequestId,
};
use bytes::Bytes;
use primitives::msgpack;
use serde::{Serialize, de::DeserializeOwned};
use topology::drain::TEXT_LEN_MAX;

use super::{
    FRAME_LEN_AIM, HEADER, MaintenanceFrame, OPTIONAL, SnapshotHeader,
    columns::{RequestColumns, RequestRows},
    decode::DecodedSections,
    frames::{Frame, SnapshotFormatError},
};
use crate::{
    ReplicatedState,
    caller_limits::{CallerLimit, LimitKey},
    catalog::{FoldedKey, NodeRow, OrphanRecord, RecordRow, ServiceGroupRow},
    coordinates::StoredCoordinate,
    drains::StoredDrain,
    failovers::ServiceFailover,
    import::ImportState,
    kv::{KeyRow, KvKey, TombstoneRow},
    mesh_ca::MeshCaRecord,
    prepared_queries::QueryRow,
    record_table::{RecordDefinition, RecordTable, StoredRecord},
    service_table::ServiceRow,
    sessions::Session,
    sizes::ServiceSizes,
};

/// Typical size of a node, a service or a check.
const RECORD_LEN_TYPICAL: usize = 256;

/// Typical size of a coordinate.
const COORDINATE_LEN_TYPICAL: usize = 160;

/// Typical size of a session.
const SESSION_LEN_TYPICAL: usize = 256;

/// Typical size of a failover with its service.
const FAILOVER_LEN_TYPICAL: usize = 96;

/// Typical size of a lock delay without its key.
const LOCK_DELAY_LEN_TYPICAL: usize = 16;

/// Typical size of the indexes of a service.
const SERVICE_INDEXES_LEN_TYPICAL: usize = 64;

/// Maximum number of requests in a frame.
const REQUESTS_MAX: usize = 8192;

pub(super) type Encoded<T> = Result<T, msgpack::EncodeError>;

/// The payload of a frame, and the position of its end in the section.
type NextFrame<P> = Encoded<Option<(P, Vec<u8>)>>;

/// Returns the payload of the next frame of a section; `None` if it is complete.
pub(super) type SectionWriter =
    Box<dyn FnMut(&ReplicatedState) -> Encoded<Option<Vec<u8>>> + Send + Sync>;

/// Generates the type of a frame's content, its encoding, and its decoding.
macro_rules! sections {
    (
        |$state:ident, $after:ident, $snapshot:ident|
        $(
            $(#[$attribute:meta])*
            $number:literal $(| $optional:ident)? => $name:ident($content:ident: $type:ty) {
                write: $write:expr,
                read: $read:expr,
            }
        )*
    ) => {
        /// What a frame of a snapshot contains.
        #[derive(Debug)]
        pub enum FrameContent {
            /// See [`Frame::header`].
            Header,
            $($(#[$attribute])* $name($type),)*
            /// Written by a newer version, and not needed.
            Unknown,
        }

        impl Frame {
            /// Decodes the payload.
            pub fn content(&self) -> Result<FrameContent, SnapshotFormatError> {
                if self.kind == HEADER {
                    return Ok(FrameContent::Header);
                }
                $(if self.kind == ($number $(| $optional)?) {
                    return self.read().map(FrameContent::$name);
                })*
                if self.kind & OPTIONAL != 0 {
                    return Ok(FrameContent::Unknown);
                }
                let what = format!("an unknown kind of frame ({})", self.kind);
                Err(SnapshotFormatError::Newer { what })
            }
        }

        /// Returns the numbers of all sections, with the functions that encode them.
        pub(super) fn writers() -> Vec<(u8, SectionWriter)> {
            vec![$(($number $(| $optional)?, writer(|$state, $after| $write)),)*]
        }

        impl DecodedSections {
            /// Adds the content of a frame.
            pub(super) fn add(&mut self, content: FrameContent) -> Result<(), OrphanRecord> {
                let $snapshot = self;
                match content {
                    $(FrameContent::$name($content) => $read,)*
                    FrameContent::Header | FrameContent::Unknown => {}
                }
                Ok(())
            }
        }
    };
}

sections! {
    |state, after, snapshot|

    2 => Keys(rows: Vec<KeyRow>) {
        write: next_rows(state.kv.rows_after(after), KeyRow::size),
        read: rows.into_iter().for_each(|row| snapshot.state.kv.restore(row)),
    }

    3 => Tombstones(rows: Vec<TombstoneRow>) {
        write: next_rows(state.kv.tombstones_after(after), TombstoneRow::size),
        read: rows.into_iter().for_each(|row| snapshot.state.kv.restore_tombstone(row)),
    }

    5 => Nodes(rows: Vec<NodeRow<CatalogNode>>) {
        write: next_rows(state.catalog.nodes_after(after), |_| RECORD_LEN_TYPICAL),
        read: rows.into_iter().for_each(|row| snapshot.state.catalog.restore_node(row)),
    }

    6 => Services(rows: Vec<RecordRow<CatalogService>>) {
        write: next_rows(state.catalog.services_after(after), |_| RECORD_LEN_TYPICAL),
        read: rows.into_iter().try_for_each(|row| snapshot.state.catalog.restore_service(row))?,
    }

    7 => Checks(rows: Vec<RecordRow<HealthCheck>>) {
        write: next_rows(state.catalog.checks_after(after), |_| RECORD_LEN_TYPICAL),
        read: rows.into_iter().try_for_each(|row| snapshot.state.catalog.restore_check(row))?,
    }

    8 => ServiceIndexes(rows: Vec<ServiceGroupRow>) {
        write: next_rows(state.catalog.groups_after(after), |_| SERVICE_INDEXES_LEN_TYPICAL),
        read: rows.into_iter().for_each(|row| snapshot.state.catalog.restore_group(row)),
    }

    9 => ConfigEntries(rows: Vec<StoredRecord>) {
        write: next_records(&state.config_entries, after),
        read: rows.into_iter().for_each(|row| snapshot.state.config_entries.restore(row)),
    }

    10 => Queries(rows: Vec<QueryRow>) {
        write: next_rows(state.queries.after(after), QueryRow::size),
        read: rows.into_iter().for_each(|row| snapshot.state.queries.restore(row)),
    }

    /// Optional, like the command: older versions continue without coordinates.
    12 | OPTIONAL => Coordinates(rows: Vec<StoredCoordinate>) {
        write: next_rows(state.coordinates.after(after), |_| COORDINATE_LEN_TYPICAL),
        read: rows.into_iter().for_each(|row| snapshot.state.coordinates.restore(row)),
    }

    11 => AclGlobal(rows: Vec<StoredRecord>) {
        write: next_records(state.acl.global(), after),
        read: rows.into_iter().for_each(|row| snapshot.acl_global.restore(row)),
    }

    13 => AclLocal(rows: Vec<StoredRecord>) {
        write: next_records(state.acl.local(), after),
        read: rows.into_iter().for_each(|row| snapshot.acl_local.restore(row)),
    }

    14 => Sessions(rows: Vec<Session>) {
        write: {
            let sessions = state.sessions.after(after);
            next_rows(sessions.map(|row| (row.id.clone(), row)), |_| SESSION_LEN_TYPICAL)
        },
        read: rows.into_iter().for_each(|row| snapshot.state.sessions.restore(row)),
    }

    /// The ends are in the time that the servers agree on.
    15 => LockDelays(rows: Vec<(KvKey, u64)>) {
        write: {
            let delays = state.lock_delays.after(after).map(|row| (row.0.clone(), row));
            next_rows(delays, |(key, _)| LOCK_DELAY_LEN_TYPICAL + key.len())
        },
        read: for (key, end_ms) in rows {
            snapshot.state.lock_delays.insert(key, end_ms);
        },
    }

    /// Optional, like the command.
    18 | OPTIONAL => Failovers(rows: Vec<(FoldedKey, ServiceRow<ServiceFailover>)>) {
        write: next_rows(state.failovers.after(after), |_| FAILOVER_LEN_TYPICAL),
        read: rows.into_iter().for_each(|row| snapshot.state.failovers.restore(row)),
    }

    /// Optional, like the command.
    19 | OPTIONAL => Drains(rows: Vec<StoredDrain>) {
        write: next_rows(state.drains.after(after), |_| TEXT_LEN_MAX),
        read: rows.into_iter().for_each(|row| snapshot.state.drains.restore(row)),
    }

    /// Optional, like the command.
    22 | OPTIONAL => CallerLimits(rows: Vec<(LimitKey, CallerLimit)>) {
        write: next_rows(state.caller_limits.after(after), |_| RECORD_LEN_TYPICAL),
        read: rows.into_iter().for_each(|row| snapshot.state.caller_limits.restore(row)),
    }

    /// Optional, like the command.
    23 | OPTIONAL => Sizes(rows: Vec<(FoldedKey, ServiceRow<ServiceSizes>)>) {
        write: next_rows(state.sizes.after(after), |(_, row)| FAILOVER_LEN_TYPICAL * row.record.targets.len()),
        read: rows.into_iter().for_each(|row| snapshot.state.sizes.restore(row)),
    }

    /// With the keys of the authority.
    20 => MeshCa(record: MeshCaRecord) {
        write: {
            let is_needed = after.is_none() && state.mesh_ca.get().is_some();
            is_needed.then(|| Ok(((), msgpack::encode(&state.mesh_ca)?))).transpose()
        },
        read: snapshot.state.mesh_ca = record,
    }

    /// Without it, an import takes all records for those of users.
    21 | OPTIONAL => Import(import: ImportState) {
        write: {
            let import = state.import.as_ref().filter(|_| after.is_none());
            import.map(|import| Ok(((), msgpack::encode(import)?))).transpose()
        },
        read: snapshot.state.import = Some(import),
    }

    4 => Requests(requests: RequestRows) {
        write: next_requests(state, after.copied()),
        read: snapshot.requests.extend(requests.0),
    }

    16 => Maintenance(content: Box<MaintenanceFrame>) {
        write: MaintenanceFrame::of(state, after),
        read: snapshot.maintenance = *content,
    }

    /// A part of another snapshot, which was being restored.
    17 => StagedPart(part: Bytes) {
        write: {
            let number = after.map_or(0, |last| last + 1);
            let part = state.staged().and_then(|staged| staged.parts().get(number));
            part.map(|part| Ok((number, msgpack::encode(part)?))).transpose()
        },
        read: snapshot.staged_parts.push_back(part),
    }
}

impl Frame {
    /// Decodes the header; `None` if this is another frame.
    pub fn header<M: DeserializeOwned>(
        &self,
    ) -> Result<Option<SnapshotHeader<M>>, SnapshotFormatError> {
        if self.kind == HEADER { self.read().map(Some) } else { Ok(None) }
    }

    fn read<T: DeserializeOwned>(&self) -> Result<T, SnapshotFormatError> {
        msgpack::decode(&self.payload).map_err(|error| self.damaged(error))
    }
}

impl MaintenanceFrame {
    /// Returns the only frame of its section. There is none for the default.
    fn of(state: &ReplicatedState, written: Option<&()>) -> NextFrame<()> {
        let content = Self {
            gossip_keys: state.gossip_keys.clone(),
            autopilot: state.autopilot.clone(),
            fence_offset: state.kv.fence_offset(),
            staged: state.staged().map(|staged| (staged.id(), staged.at_ms())),
        };
        let is_needed = written.is_none() && content != Self::default();
        is_needed.then(|| Ok(((), msgpack::encode(&content)?))).transpose()
    }
}

/// Continues a section after the last position.
fn writer<P: Send + Sync + 'static>(
    next: fn(&ReplicatedState, Option<&P>) -> NextFrame<P>,
) -> SectionWriter {
    let mut after = None;
    Box::new(move |state| {
        let Some((last, payload)) = next(state, after.as_ref())? else { return Ok(None) };
        after = Some(last);
        Ok(Some(payload))
    })
}

/// Encodes the next rows, each of which has a position and a size.
fn next_rows<P, R: Serialize>(
    rows: impl Iterator<Item = (P, R)>,
    size: impl Fn(&R) -> usize,
) -> NextFrame<P> {
    let mut frame = Vec::new();
    let mut last = None;
    let mut bytes = 0;
    for (position, row) in rows {
        bytes += size(&row);
        frame.push(row);
        last = Some(position);
        if bytes >= FRAME_LEN_AIM {
            break;
        }
    }
    last.map(|last| Ok((last, msgpack::encode(&frame)?))).transpose()
}

fn next_records<D: RecordDefinition>(
    table: &RecordTable<D>,
    after: Option<&(Text, Text)>,
) -> NextFrame<(Text, Text)> {
    let rows = table.after(after).map(|(position, record)| (position, StoredRecord::of(record)));
    next_rows(rows, StoredRecord::size)
}

fn next_requests(state: &ReplicatedState, after: Option<RequestId>) -> NextFrame<RequestId> {
    let (columns, last) = RequestColumns::write(state.requests.after(after).take(REQUESTS_MAX));
    last.map(|last| Ok((last, msgpack::encode(&columns)?))).transpose()
}

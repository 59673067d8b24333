//! Decodes a snapshot from chunks of any size.

use std::num::NonZeroU64;

use api::{acl_record::AclDefinition, rpc::RequestId};
use bytes::Bytes;
use imbl::Vector;
use serde::de::DeserializeOwned;
use topology::Datacenter;

use super::{
    MaintenanceFrame, SnapshotHeader,
    frames::{FrameReader, SnapshotFormatError},
};
use crate::{
    ReplicatedState,
    acl::AclTable,
    record_table::RecordTable,
    requests::{RecentRequest, RecentRequests},
    restore::StagedSnapshot,
};

/// Turns the chunks of a snapshot file into a state, and the metadata of Raft (`M`). Clones share the
/// records.
#[derive(Debug, Clone, Default)]
pub struct SnapshotDecoder<M> {
    frames: FrameReader,
    header: Option<SnapshotHeader<M>>,
    sections: DecodedSections,
}

/// What the sections have contained so far.
#[derive(Debug, Clone, Default)]
pub(super) struct DecodedSections {
    /// The tables that are complete without the header, except for their indexes.
    pub(super) state: ReplicatedState,
    pub(super) acl_global: RecordTable<AclDefinition>,
    pub(super) acl_local: RecordTable<AclDefinition>,
    pub(super) requests: Vector<(RequestId, RecentRequest)>,
    pub(super) maintenance: MaintenanceFrame,
    pub(super) staged_parts: Vector<Bytes>,
}

impl<M: DeserializeOwned> SnapshotDecoder<M> {
    /// Processes the next bytes.
    pub fn feed(&mut self, data: &[u8]) -> Result<(), SnapshotFormatError> {
        self.frames.feed(data);
        while let Some(frame) = self.frames.next_frame()? {
            if let Some(header) = frame.header()? {
                self.header = Some(header);
            }
            let added = self.sections.add(frame.content()?);
            added.map_err(|orphan| frame.damaged(orphan))?;
        }
        Ok(())
    }

    /// Returns where the snapshot was saved, if its header has arrived and says so.
    pub fn datacenter(&self) -> Option<&Datacenter> {
        self.header.as_ref()?.datacenter()
    }

    /// Returns the state and the metadata, after all bytes have been processed.
    pub fn finish(self) -> Result<(ReplicatedState, M), SnapshotFormatError> {
        self.frames.finish()?;
        let header = self.header.ok_or_else(missing_header)?;
        let DecodedSections { mut state, acl_global, acl_local, requests, .. } = self.sections;
        state.applied = header.applied;
        state.clock = header.clock;
        state.cluster = header.cluster;
        state.primary = header.primary;
        state.rebuild = header.rebuild;
        state.kv.restore_indexes(header.kv_index, header.kv_reaped);
        state.catalog.restore_indexes(header.catalog);
        state.config_entries.restore_indexes(header.config_entries);
        state.catalog.link_gateways(&state.config_entries, &mut Default::default());
        state.queries.restore_index(header.queries_index);
        state.coordinates.restore_index(header.coordinates_index);
        state.sessions.restore_index(header.sessions_index.map_or(0, NonZeroU64::get));
        state.acl = AclTable::from_parts(acl_global, acl_local, header.acl);
        state.requests = RecentRequests::from_parts(requests.into_iter().collect(), header.ages);

        let MaintenanceFrame { gossip_keys, autopilot, fence_offset, staged } =
            self.sections.maintenance;
        state.gossip_keys = gossip_keys;
        state.autopilot = autopilot;
        state.kv.restore_fence_offset(fence_offset);
        let parts = self.sections.staged_parts;
        state.staged = staged.map(|(id, at_ms)| StagedSnapshot::new(id, at_ms, parts).into());
        Ok((state, header.meta))
    }
}

fn missing_header() -> SnapshotFormatError {
    SnapshotFormatError::Damaged { offset: 0, why: "no header".to_owned() }
}

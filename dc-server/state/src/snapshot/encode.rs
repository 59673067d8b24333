//! Encodes a state as a snapshot, one chunk at a time.

use std::{collections::VecDeque, num::NonZeroU64};

use bytes::Bytes;
use primitives::msgpack;
use serde::Serialize;
use topology::Datacenter;

use super::{
    END, FRAME_HEAD_LEN, FrameTotals, HEADER, MAGIC, SnapshotHeader, checksum,
    sections::{self, Encoded, SectionWriter},
};
use crate::ReplicatedState;

/// Turns a state into the chunks of a snapshot file.
#[derive(derive_more::Debug)]
#[debug("SnapshotEncoder({sum:?})")]
pub struct SnapshotEncoder {
    state: ReplicatedState,
    /// `None` after it was returned.
    header: Option<Encoded<Vec<u8>>>,
    /// What is left to write. `None` after the end frame.
    sections: Option<VecDeque<(u8, SectionWriter)>>,
    sum: FrameTotals,
}

impl SnapshotEncoder {
    /// `meta` is the metadata of Raft.
    pub fn new(state: ReplicatedState, meta: impl Serialize) -> Self {
        Self::with_datacenter(state, meta, None)
    }

    /// Also names the datacenter of the state, so that another datacenter can refuse to restore it.
    pub fn with_datacenter(
        state: ReplicatedState,
        meta: impl Serialize,
        datacenter: Option<Datacenter>,
    ) -> Self {
        let header = SnapshotHeader {
            meta,
            applied: state.applied,
            kv_index: state.kv.index(),
            kv_reaped: state.kv.reaped(),
            clock: state.clock,
            cluster: state.cluster,
            primary: state.primary.clone(),
            rebuild: state.rebuild,
            ages: state.requests.ages().collect(),
            catalog: state.catalog.indexes().clone(),
            config_entries: state.config_entries.indexes(),
            coordinates_index: state.coordinates.index(),
            queries_index: state.queries.index(),
            acl: state.acl.indexes(),
            sessions_index: NonZeroU64::new(state.sessions.index()),
            datacenter,
        };
        let header = Some(msgpack::encode(&header));
        let sections = Some(sections::writers().into());
        Self { state, header, sections, sum: FrameTotals::default() }
    }

    /// Returns the next chunk; `None` after the last one.
    pub fn next_chunk(&mut self) -> Encoded<Option<Bytes>> {
        if let Some(payload) = self.header.take() {
            return Ok(Some([MAGIC.as_slice(), &self.frame(HEADER, &payload?)].concat().into()));
        }
        let Some(sections) = &mut self.sections else { return Ok(None) };
        while let Some((kind, write)) = sections.front_mut() {
            if let Some(payload) = write(&self.state)? {
                let kind = *kind;
                return Ok(Some(self.frame(kind, &payload)));
            }
            sections.pop_front();
        }
        self.sections = None;
        let totals = msgpack::encode(&self.sum)?;
        Ok(Some(self.frame(END, &totals)))
    }

    fn frame(&mut self, kind: u8, payload: &[u8]) -> Bytes {
        let crc = checksum(kind, payload);
        let mut frame = Vec::with_capacity(FRAME_HEAD_LEN + payload.len());
        frame.push(kind);
        frame.extend_from_slice(&(payload.len() as u32).to_be_bytes());
        frame.extend_from_slice(&crc.to_be_bytes());
        frame.extend_from_slice(payload);
        self.sum.add(frame.len(), crc);
        frame.into()
    }
}

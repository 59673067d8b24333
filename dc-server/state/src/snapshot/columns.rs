//! The recent requests of a state, in a format that is compact and fast to write: every snapshot
//! may contain a million of them.
//!
//! Requests are sorted by ID, and an agent numbers its requests consecutively. So the differences
//! between neighbours are small numbers. They are written as LEB128 (seven bits per byte, the
//! lowest first).

use std::sync::Arc;

use api::{catalog::Text, rpc::RequestId};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::{
    ApplyResult, acl::AclRecordId, catalog::WriteRejection, requests::RecentRequest,
    txn::TxnOutcome,
};

/// The result of a request, as a number.
const NOTHING: u8 = 0;
const UNCHANGED: u8 = 1;
const DONE: u8 = 2;
const FORGOTTEN: u8 = 3;
const OUTCOME: u8 = 4;
const REFUSED: u8 = 5;
const ACL_RECORD: u8 = 6;
const SESSION: u8 = 7;
const LOCKED: u8 = 8;

/// Requests, with one column for each attribute.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct RequestColumns {
    /// Differences between consecutive IDs; the first one is the difference from 0.
    ids: Bytes,
    /// Differences between consecutive log indexes, with the sign in the lowest bit.
    indexes: Bytes,
    /// The results, one byte each.
    applied: Bytes,
    /// The outcomes of the transactions.
    #[serde(default)]
    outcomes: Vec<Arc<TxnOutcome>>,
    /// The reasons of the rejected requests.
    #[serde(default)]
    refusals: Vec<WriteRejection>,
    /// The records of access control that were written.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    acl_records: Vec<AclRecordId>,
    /// The IDs of the sessions that were created.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    sessions: Vec<Text>,
    /// The fencing numbers of the locks that were acquired.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    fences: Vec<u64>,
}

/// Requests with their results, sorted by ID.
#[derive(Debug, Deserialize)]
#[serde(try_from = "RequestColumns")]
pub struct RequestRows(pub Vec<(RequestId, RecentRequest)>);

impl TryFrom<RequestColumns> for RequestRows {
    type Error = &'static str;

    fn try_from(columns: RequestColumns) -> Result<Self, Self::Error> {
        columns.read().map(Self).ok_or("inconsistent columns")
    }
}

impl RequestColumns {
    /// Encodes requests that are sorted by ID. Returns the last ID, if there is one.
    pub(super) fn write<'a>(
        requests: impl Iterator<Item = (RequestId, &'a RecentRequest)>,
    ) -> (Self, Option<RequestId>) {
        let mut ids = Vec::new();
        let mut indexes = Vec::new();
        let mut applied = Vec::new();
        let mut columns = Self::default();
        let mut last = None::<RequestId>;
        let mut last_index = 0_u64;
        for (id, remembered) in requests {
            let before = last.map_or(0, |id| id.0.as_u128());
            write_varint(&mut ids, id.0.as_u128().wrapping_sub(before));
            write_varint(&mut indexes, zigzag(remembered.index.wrapping_sub(last_index)).into());
            applied.push(match &remembered.applied {
                ApplyResult::Nothing | ApplyResult::PrimaryChanged => NOTHING,
                ApplyResult::Done(false) => UNCHANGED,
                ApplyResult::Done(true) => DONE,
                ApplyResult::Forgotten => FORGOTTEN,
                ApplyResult::Txn(outcome) => {
                    columns.outcomes.push(outcome.clone());
                    OUTCOME
                }
                ApplyResult::Refused(refusal) => {
                    columns.refusals.push(refusal.clone());
                    REFUSED
                }
                ApplyResult::AclRecord(id) => {
                    columns.acl_records.push(id.clone());
                    ACL_RECORD
                }
                ApplyResult::Session(id) => {
                    columns.sessions.push(id.clone());
                    SESSION
                }
                ApplyResult::Locked(fence) => {
                    columns.fences.push(*fence);
                    LOCKED
                }
            });
            (last, last_index) = (Some(id), remembered.index);
        }
        let ids = ids.into();
        let indexes = indexes.into();
        let applied = applied.into();
        (Self { ids, indexes, applied, ..columns }, last)
    }

    /// Decodes the requests; `None` if the columns do not match.
    fn read(self) -> Option<Vec<(RequestId, RecentRequest)>> {
        let mut ids = &*self.ids;
        let mut indexes = &*self.indexes;
        let mut outcomes = self.outcomes.into_iter();
        let mut refusals = self.refusals.into_iter();
        let mut acl_records = self.acl_records.into_iter();
        let mut sessions = self.sessions.into_iter();
        let mut fences = self.fences.into_iter();
        let mut id = 0_u128;
        let mut index = 0_u64;
        let mut requests = Vec::with_capacity(self.applied.len());
        for number in &self.applied {
            id = id.wrapping_add(read_varint(&mut ids)?);
            let difference = u64::try_from(read_varint(&mut indexes)?).ok()?;
            index = index.wrapping_add(unzigzag(difference));
            let applied = match *number {
                NOTHING => ApplyResult::Nothing,
                UNCHANGED => ApplyResult::Done(false),
                DONE => ApplyResult::Done(true),
                FORGOTTEN => ApplyResult::Forgotten,
                OUTCOME => ApplyResult::Txn(outcomes.next()?),
                REFUSED => ApplyResult::Refused(refusals.next()?),
                ACL_RECORD => ApplyResult::AclRecord(acl_records.next()?),
                SESSION => ApplyResult::Session(sessions.next()?),
                LOCKED => ApplyResult::Locked(fences.next()?),
                _ => return None,
            };
            requests.push((RequestId(Uuid::from_u128(id)), RecentRequest { index, applied }));
        }
        let unread_results =
            outcomes.len() + refusals.len() + acl_records.len() + sessions.len() + fences.len();
        (ids.is_empty() && indexes.is_empty() && unread_results == 0).then_some(requests)
    }
}

/// Moves the sign to the lowest bit, so that small negative numbers remain small.
fn zigzag(number: u64) -> u64 {
    (number << 1) ^ (number.cast_signed() >> 63).cast_unsigned()
}

fn unzigzag(number: u64) -> u64 {
    (number >> 1) ^ (number & 1).wrapping_neg()
}

fn write_varint(out: &mut Vec<u8>, mut number: u128) {
    while number >= 0x80 {
        out.push((number & 0x7f) as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

fn read_varint(bytes: &mut &[u8]) -> Option<u128> {
    let mut number = 0;
    for shift in (0..u128::BITS).step_by(7) {
        let (&byte, rest) = bytes.split_first()?;
        *bytes = rest;
        let bits = u128::from(byte & 0x7f);
        let shifted = bits << shift;
        if shifted >> shift != bits {
            return None;
        }
        number |= shifted;
        if byte & 0x80 == 0 {
            return Some(number);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::catalog::RejectionCause;

    fn applied() -> impl Strategy<Value = ApplyResult> {
        prop_oneof![
            Just(ApplyResult::Nothing),
            any::<bool>().prop_map(ApplyResult::Done),
            Just(ApplyResult::Forgotten),
            Just(ApplyResult::Txn(Arc::default())),
            Just(ApplyResult::Refused(refusal())),
            "[a-z]{1,3}".prop_map(|id| ApplyResult::AclRecord(acl_record(&id))),
            "[a-z]{1,3}".prop_map(|id| ApplyResult::Session(id.into())),
            any::<u64>().prop_map(ApplyResult::Locked),
        ]
    }

    fn acl_record(id: &str) -> AclRecordId {
        AclRecordId { kind: "acl-token".into(), id: id.into() }
    }

    fn refusal() -> WriteRejection {
        WriteRejection { fault: RejectionCause::Catalog, sentence: "no".into() }
    }

    proptest! {
        #[test]
        fn requests_read_back_as_written(
            requests in prop::collection::btree_map(any::<u128>(), (any::<u64>(), applied()), 0..50),
        ) {
            let rows: Vec<_> = requests
                .into_iter()
                .map(|(id, (index, applied))| {
                    (RequestId(Uuid::from_u128(id)), RecentRequest { index, applied })
                })
                .collect();
            let (columns, last) = RequestColumns::write(rows.iter().map(|(id, row)| (*id, row)));
            prop_assert_eq!(last, rows.last().map(|(id, _)| *id));
            prop_assert_eq!(columns.read(), Some(rows));
        }

        #[test]
        fn invalid_bytes_do_not_panic(
            ids: Vec<u8>,
            indexes: Vec<u8>,
            applied in prop::collection::vec(0..10_u8, 0..20),
        ) {
            let columns = RequestColumns {
                ids: ids.into(),
                indexes: indexes.into(),
                applied: applied.into(),
                outcomes: vec![Arc::default()],
                refusals: vec![refusal()],
                acl_records: vec![acl_record("a")],
                sessions: vec!["s".into()],
                fences: vec![7],
            };
            let _read_or_not = columns.read();
        }
    }

    #[test]
    fn requests_of_an_agent_take_three_bytes_each() {
        let base = u128::from(u64::MAX) << 64;
        let rows: Vec<_> = (0..1_000_u64)
            .map(|n| {
                let id = RequestId(Uuid::from_u128(base + u128::from(n)));
                (id, RecentRequest { index: 3 * n, applied: ApplyResult::Done(true) })
            })
            .collect();
        let (columns, _) = RequestColumns::write(rows.iter().map(|(id, row)| (*id, row)));
        let bytes = primitives::msgpack::encode(&columns).unwrap();
        assert!(bytes.len() < 3_100, "{}", bytes.len());
    }
}

//! The encoding of Raft messages. The servers of a datacenter are upgraded one at a time, so it
//! must not change.

use std::collections::BTreeMap;

use api::rpc::RequestId;
use expect_test::{Expect, expect};
use openraft::{EntryPayload, LogId as AnyLogId, Membership as Members, vote::RaftLeaderId};
use parking_lot::Mutex;
use primitives::msgpack;
use state::{LogCommand, WriteOp};
use uuid::Uuid;

use super::*;
use crate::{
    disk::MemoryDisk,
    protocol::{LeaderId, LogEntry, LogId, Membership, SnapshotMeta},
    snapshot::receive::{ChunkResponse, SnapshotChunk},
};

/// Records the messages that are sent, and never responds.
#[derive(Default)]
struct RecordingTransport(Mutex<Vec<(u16, Bytes)>>);

impl RaftTransport for RecordingTransport {
    fn call(
        &self,
        _id: u64,
        _peer: &RaftNode,
        kind: u16,
        body: Bytes,
        _deadline: Instant,
    ) -> SendFuture<Result<Bytes, RaftTransportError>> {
        self.0.lock().push((kind, body));
        let error = RaftTransportError::Unreachable("no server".to_owned());
        Box::pin(std::future::ready(Err(error)))
    }
}

fn peer() -> RaftNode {
    RaftNode::new("s1".parse().unwrap(), "10.0.0.1:8300".parse().unwrap())
}

fn id(index: u64) -> LogId {
    AnyLogId::new(LeaderId::new(3, 7), index)
}

fn members() -> Members<u64, RaftNode> {
    Members::new(vec![[1].into()], BTreeMap::from([(1, peer())])).unwrap()
}

/// Sends something over a connection. Returns the kind and the bytes of the message.
async fn sent(send: impl AsyncFnOnce(&mut PeerConnection)) -> (u16, Bytes) {
    let transport = Arc::new(RecordingTransport::default());
    let mut network = RaftNetwork {
        transport: transport.clone(),
        store: SnapshotStore::new(Arc::new(MemoryDisk::default()), 0),
        local_leader: LocalLeader::default(),
        pace: ElectionPace::new(0),
        known_commit: KnownCommit::default(),
    };
    let mut connection = network.new_client(1, &peer()).await;
    send(&mut connection).await;
    let mut messages = transport.0.lock();
    messages.pop().expect("a message was sent")
}

fn option() -> RPCOption {
    RPCOption::new(Duration::from_secs(1))
}

/// Returns printable characters as they are, and all other bytes escaped.
fn text(bytes: &[u8]) -> String {
    bytes.escape_ascii().to_string()
}

/// Checks the encoding of a response, and that decoding it gives the same value.
fn check_answer_bytes<T: Serialize + DeserializeOwned>(answer: &T, expected: Expect) {
    let bytes = msgpack::encode(answer).unwrap();
    expected.assert_eq(&text(&bytes));
    let read: T = msgpack::decode(&bytes).unwrap();
    assert_eq!(msgpack::encode(&read).unwrap(), bytes);
}

/// The entries of a message: one of each kind.
fn entries() -> Vec<LogEntry> {
    let request = Some(RequestId(Uuid::from_u128(2)));
    let set = WriteOp::KvSet { key: "k".into(), value: "v".into(), flags: 0, cas: None };
    let payloads = [
        EntryPayload::Blank,
        EntryPayload::Normal(LogCommand::new(request, &set)),
        EntryPayload::Membership(members()),
    ];
    let entries = payloads.into_iter().zip(4..);
    entries.map(|(payload, index)| LogEntry { log_id: id(index), payload }).collect()
}

#[tokio::test]
async fn encoding_of_append_entries_is_stable() {
    let (kind, bytes) = sent(async |connection| {
        let request = AppendEntriesRequest {
            vote: Vote::new_committed(3, 7),
            prev_log_id: Some(id(3)),
            entries: entries(),
            leader_commit: Some(id(2)),
        };
        assert!(connection.append_entries(request, option()).await.is_err());
    })
    .await;
    assert_eq!(kind, 16);
    expect![[r#"\x85\xa4vote\x82\xa9leader_id\x82\xa4term\x03\xa7node_id\x07\xa9committed\xc3\xabprev_log_id\x82\xa9leader_id\x82\xa4term\x03\xa7node_id\x07\xa5index\x03\xa7entries\x93\x82\xa6log_id\x82\xa9leader_id\x82\xa4term\x03\xa7node_id\x07\xa5index\x04\xa7payload\xa5Blank\x82\xa6log_id\x82\xa9leader_id\x82\xa4term\x03\xa7node_id\x07\xa5index\x05\xa7payload\x81\xa6Normal\x83\xa1r\xc4\x10\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x02\xa1k\x01\xa1b\xc4\x10\x82\xa3key\xa1k\xa5value\xc4\x01v\x82\xa6log_id\x82\xa9leader_id\x82\xa4term\x03\xa7node_id\x07\xa5index\x06\xa7payload\x81\xaaMembership\x82\xa7configs\x91\x91\x01\xa5nodes\x81\x01\x82\xa4name\xa2s1\xa4addr\x81\xa2V4\x92\x94\n\x00\x00\x01\xcd l\xadleader_commit\x82\xa9leader_id\x82\xa4term\x03\xa7node_id\x07\xa5index\x02\xa7sent_us\x01\x01"#]].assert_eq(&text(&bytes));
    let read: AppendEntriesRequest<TypeConfig> = msgpack::decode(&bytes).unwrap();
    assert_eq!(read.entries, entries());
}

#[test]
fn encoding_of_append_responses_is_stable() {
    type Answer = AppendResponse;
    check_answer_bytes(&Answer::Success, expect![[r#"\xa7Success"#]]);
    check_answer_bytes(
        &Answer::PartialSuccess(Some(id(5))),
        expect![[
            r#"\x81\xaePartialSuccess\x82\xa9leader_id\x82\xa4term\x03\xa7node_id\x07\xa5index\x05"#
        ]],
    );
    check_answer_bytes(&Answer::Conflict, expect![[r#"\xa8Conflict"#]]);
    check_answer_bytes(
        &Answer::HigherVote(Vote::new(4, 8)),
        expect![[
            r#"\x81\xaaHigherVote\x82\xa9leader_id\x82\xa4term\x04\xa7node_id\x08\xa9committed\xc2"#
        ]],
    );
}

#[tokio::test]
async fn encoding_of_votes_is_stable() {
    let request = || VoteRequest::new(Vote::new(4, 8), Some(id(5)));
    let (kind, bytes) =
        sent(async |connection| drop(connection.vote(request(), option()).await)).await;
    assert_eq!(kind, 17);
    expect![[r#"\x82\xa4vote\x82\xa9leader_id\x82\xa4term\x04\xa7node_id\x08\xa9committed\xc2\xablast_log_id\x82\xa9leader_id\x82\xa4term\x03\xa7node_id\x07\xa5index\x05\x01"#]].assert_eq(&text(&bytes));
    let (kind, pre_vote) =
        sent(async |connection| drop(connection.pre_vote(request(), option()).await)).await;
    assert_eq!((kind, pre_vote), (18, bytes.clone()));
    assert_eq!(msgpack::decode::<VoteRequest<TypeConfig>>(&bytes).unwrap(), request());
    let granted = VoteResponse::<TypeConfig> {
        vote: Vote::new(4, 8),
        vote_granted: true,
        last_log_id: Some(id(5)),
    };
    check_answer_bytes(
        &granted,
        expect![[
            r#"\x83\xa4vote\x82\xa9leader_id\x82\xa4term\x04\xa7node_id\x08\xa9committed\xc2\xacvote_granted\xc3\xablast_log_id\x82\xa9leader_id\x82\xa4term\x03\xa7node_id\x07\xa5index\x05"#
        ]],
    );
}

#[tokio::test]
async fn a_vote_after_a_transfer_names_the_former_leader() {
    let leadership_transfer_from = Some(Vote::new_committed(3, 7));
    let request =
        VoteRequest { vote: Vote::new(4, 8), last_log_id: None, leadership_transfer_from };
    let (_, bytes) =
        sent(async |connection| drop(connection.vote(request.clone(), option()).await)).await;
    assert_eq!(VoteRequest::from(msgpack::decode::<VoteMessage>(&bytes).unwrap()), request);
}

#[tokio::test]
async fn encoding_of_leadership_transfers_is_stable() {
    let (kind, bytes) = sent(async |connection| {
        let request = TransferLeaderRequest::new(Vote::new_committed(3, 7), 8, Some(id(5)));
        drop(connection.transfer_leader(request, option()).await);
    })
    .await;
    assert_eq!(kind, 20);
    expect![[r#"\x83\xabfrom_leader\x82\xa9leader_id\x82\xa4term\x03\xa7node_id\x07\xa9committed\xc3\xaato_node_id\x08\xablast_log_id\x82\xa9leader_id\x82\xa4term\x03\xa7node_id\x07\xa5index\x05\x01"#]].assert_eq(&text(&bytes));
}

#[tokio::test]
async fn encoding_of_snapshot_chunks_is_stable() {
    let chunk = || SnapshotChunk {
        vote: Vote::new_committed(3, 7),
        meta: SnapshotMeta {
            last_log_id: Some(id(9)),
            last_membership: Membership::new(Some(id(1)), members()),
        },
        len: 300,
        offset: 40,
        data: "data".into(),
        crc: 5,
    };
    let (kind, bytes) = sent(async |connection| {
        let timeout = Duration::from_secs(1);
        assert!(connection.call::<_, ChunkResponse>(SNAPSHOT, &chunk(), timeout).await.is_err());
    })
    .await;
    assert_eq!(kind, 19);
    expect![[r#"\x86\xa4vote\x82\xa9leader_id\x82\xa4term\x03\xa7node_id\x07\xa9committed\xc3\xa4meta\x83\xablast_log_id\x82\xa9leader_id\x82\xa4term\x03\xa7node_id\x07\xa5index\t\xaflast_membership\x82\xa6log_id\x82\xa9leader_id\x82\xa4term\x03\xa7node_id\x07\xa5index\x01\xaamembership\x82\xa7configs\x91\x91\x01\xa5nodes\x81\x01\x82\xa4name\xa2s1\xa4addr\x81\xa2V4\x92\x94\n\x00\x00\x01\xcd l\xabsnapshot_id\xa0\xa3len\xcd\x01,\xa6offset(\xa4data\xc4\x04data\xa3crc\x05\x01"#]].assert_eq(&text(&bytes));
    let read: SnapshotChunk = msgpack::decode(&bytes).unwrap();
    assert_eq!((read.meta, read.offset), (chunk().meta, 40));
    check_answer_bytes(&ChunkResponse::GoOn(44), expect![[r#"\x81\xa5go_on,"#]]);
    check_answer_bytes(
        &ChunkResponse::Done(Vote::new(4, 8)),
        expect![[
            r#"\x81\xa4done\x82\xa9leader_id\x82\xa4term\x04\xa7node_id\x08\xa9committed\xc2"#
        ]],
    );
    check_answer_bytes(&ChunkResponse::Busy, expect![[r#"\xa4busy"#]]);
}

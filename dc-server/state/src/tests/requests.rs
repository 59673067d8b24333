//! A write with a request ID is applied once.

use super::*;

#[test]
fn a_repeated_request_gets_its_first_result() {
    let mut state = ReplicatedState::default();
    let request = Some(RequestId(Uuid::from_u128(1)));
    let once = LogCommand::new(
        request,
        &WriteOp::KvSet { key: "a".into(), value: "1".into(), flags: 0, cas: Some(0) },
    );
    let mut touched = ChangeSet::default();
    assert_eq!(state.apply(1, &once, &mut touched), Ok(ApplyResult::Done(true)));
    touched = ChangeSet::default();
    assert_eq!(state.apply(2, &once, &mut touched), Ok(ApplyResult::Done(true)));
    assert!(touched.keys.is_empty());
    assert_eq!(state.kv().get("a").unwrap().modify_index, 1);
}

#[test]
fn a_request_is_remembered_for_a_minute_of_the_leaders_clocks() {
    let mut state = ReplicatedState::default();
    let id = |n: u64| Some(RequestId(Uuid::from_u128(u128::from(n))));
    let mut write = |index: u64, request: u64, stamp_ms: u64| {
        let value = index.to_string().into();
        let op = WriteOp::KvSet { key: "a".into(), value, flags: 0, cas: None };
        let command = LogCommand { stamp_ms: Some(stamp_ms), ..LogCommand::new(id(request), &op) };
        state.apply(index, &command, &mut ChangeSet::default()).unwrap();
        state.kv().get("a").unwrap().modify_index
    };
    let one = 1_800_000_000_000;
    let other = 1_700_000_000_000;
    assert_eq!(write(1, 1, one), 1);
    // Twenty thousand writes per second. Meanwhile, the leader changes, and the clock of the new
    // one is far behind.
    for n in 2..=100_000 {
        let leader = if n < 50_000 { one } else { other };
        write(n, n, leader + n / 20);
    }
    assert_eq!(write(100_001, 1, other + 5_001), 100_000, "it is still remembered");
    for second in 1..=70 {
        let n = 200_000 + second;
        write(n, n, other + 6_000 + second * 1_000);
    }
    assert_eq!(write(300_000, 1, other + 77_000), 300_000, "it is forgotten");
}

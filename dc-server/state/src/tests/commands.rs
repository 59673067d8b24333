//! The encoding of commands never changes, and every command reads back.

use super::*;

fn entry() -> ConfigEntryDefinition {
    ConfigEntryDefinition::parse(
        r#"{"Kind":"service-resolver","Name":"web","DefaultSubset":"a","Subsets":{"a":{}}}"#,
    )
    .unwrap()
}

fn config_delete(cas: Option<u64>) -> WriteOp {
    WriteOp::ConfigDelete { kind: "service-resolver".into(), name: "web".into(), cas }
}

/// As written by earlier versions, without the times of the changes.
fn config_replicate() -> WriteOp {
    let create_index = 5;
    let modify_index = 7;
    let changed_index = 0;
    let created = ChangeTime::UNKNOWN;
    let modified = ChangeTime::UNKNOWN;
    let definition = entry();
    let entry =
        ConfigEntry { definition, create_index, modify_index, changed_index, created, modified };
    let mut changes: RecordChanges =
        serde_json::from_str(r#"{"gone":[["service-defaults","db"]]}"#).unwrap();
    changes.set(&entry);
    WriteOp::ConfigReplicate(changes)
}

fn coordinates() -> WriteOp {
    WriteOp::Coordinates {
        updates: vec![CoordinateUpdate { node: "n1".into(), coordinate: Coordinate::ORIGIN }],
    }
}

/// Returns the encoded command in hexadecimal.
fn hex(command: &LogCommand) -> String {
    let bytes = msgpack::encode(command).unwrap();
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn kv_set() -> WriteOp {
    let value = Bytes::from_static(b"v\0");
    WriteOp::KvSet { key: "k".into(), value, flags: 7, cas: Some(9) }
}

#[test]
fn encoding_of_commands_is_stable() {
    let request = Some(RequestId(Uuid::from_u128(0x1122_3344)));
    let set = kv_set();
    let golden = [
        (
            LogCommand { stamp_ms: Some(1_800_000_000_000), ..LogCommand::new(request, &set) },
            "84a172c41000000000000000000000000011223344a174cf000001a3185c5000a16b01a162c41d84a36b6579a16ba576616c7565c4027600a5666c61677307a363617309",
        ),
        (
            LogCommand::new(request, &set),
            "83a172c41000000000000000000000000011223344a16b01a162c41d84a36b6579a16ba576616c7565c4027600a5666c61677307a363617309",
        ),
        (
            LogCommand::new(None, &WriteOp::KvDelete { key: "k".into(), cas: None }),
            "82a16b02a162c40781a36b6579a16b",
        ),
        (
            LogCommand::new(None, &WriteOp::KvDeleteTree { prefix: "p/".into() }),
            "82a16b03a162c40b81a6707265666978a2702f",
        ),
        (
            LogCommand::new(None, &WriteOp::ReapTombstones { upto: 300 }),
            "82a16b05a162c40981a47570746fcd012c",
        ),
        (
            LogCommand::new(None, &WriteOp::Register(Arc::new(registration()))),
            "82a16b06a162c4de84a16e85a16ea26e31a26964a23061a161a831302e302e302e31a2746181a36c616ea831302e302e302e31a16d81a47261636ba27231a4736b6970c3a1738aa26964a57765622d31a16ea3776562a16ba16ba161a831302e302e302e32a2746181a377616e82a161a7312e322e332e34a17051a17050a17491a27631a16d81a47465616da161a17782a17005a17702a16fc3a1639189a26964a26b31a16ea470696e67a173a77761726e696e67a26e6fa26e6fa36f7574a36f7574a3736964a57765622d31a2736ea3776562a16ba374746ca164a97b2254544c223a317d",
        ),
        (
            LogCommand::new(
                None,
                &WriteOp::Deregister(deregistration(DeregistrationTarget::Service("web-1".into()))),
            ),
            "82a16b07a162c41782a16ea26e31a17781a773657276696365a57765622d31",
        ),
        (
            LogCommand::new(None, &WriteOp::Deregister(deregistration(DeregistrationTarget::Node))),
            "82a16b07a162c40d82a16ea26e31a177a46e6f6465",
        ),
        (
            LogCommand::new(None, &WriteOp::ConfigSet { definition: entry(), cas: Some(3) }),
            "82a16b08a162c47284a16bb0736572766963652d7265736f6c766572a16ea3776562a162d94f7b224b696e64223a22736572766963652d7265736f6c766572222c224e616d65223a22776562222c2244656661756c74537562736574223a2261222c2253756273657473223a7b2261223a7b7d7d7da363617303",
        ),
        (
            LogCommand::new(None, &config_delete(None)),
            "82a16b09a162c41a82a16bb0736572766963652d7265736f6c766572a16ea3776562",
        ),
        (
            LogCommand::new(None, &config_replicate()),
            "82a16b0aa162c49482a37365749185a16bb0736572766963652d7265736f6c766572a16ea3776562a162d94f7b224b696e64223a22736572766963652d7265736f6c766572222c224e616d65223a22776562222c2244656661756c74537562736574223a2261222c2253756273657473223a7b2261223a7b7d7d7da16305a16d07a4676f6e659192b0736572766963652d64656661756c7473a26462",
        ),
        (
            LogCommand::new(None, &WriteOp::SetClusterId { cluster: Uuid::from_u128(0x1122_3344) }),
            "82a16b0ba162c41b81a7636c7573746572c41000000000000000000000000011223344",
        ),
        (
            LogCommand::new(None, &coordinates()),
            "82a16bcd8014a162c49381a7757064617465739182a16ea26e31a16384a356656398cb0000000000000000cb0000000000000000cb0000000000000000cb0000000000000000cb0000000000000000cb0000000000000000cb0000000000000000cb0000000000000000a54572726f72cb3ff8000000000000aa41646a7573746d656e74cb0000000000000000a6486569676874cb3ee4f8b588e368f1",
        ),
    ];
    for (command, expected) in golden {
        assert_eq!(hex(&command), expected);
        let bytes = msgpack::encode(&command).unwrap();
        let read: LogCommand = msgpack::decode(&bytes).unwrap();
        assert_eq!((read.op(), read.stamp_ms), (command.op(), command.stamp_ms));
    }
}

#[test]
fn encoding_of_prepared_query_commands_is_stable() {
    let set = "82a16b0ca162c5013c83a26964a169a162da012c7b224e616d65223a2271222c2253657373696f6e223a22222c22546f6b656e223a22222c2254656d706c617465223a7b2254797065223a22222c22526567657870223a22222c2252656d6f7665456d70747954616773223a66616c73657d2c2253657276696365223a7b2253657276696365223a22776562222c224661696c6f766572223a7b224e6561726573744e223a302c224461746163656e74657273223a6e756c6c7d2c224f6e6c7950617373696e67223a66616c73652c2249676e6f7265436865636b494473223a6e756c6c2c224e656172223a22222c2254616773223a6e756c6c2c224e6f64654d657461223a6e756c6c2c22536572766963654d657461223a6e756c6c2c22436f6e6e656374223a66616c73657d2c22444e53223a7b2254544c223a22227d7da36e6577c3";
    assert_eq!(hex(&LogCommand::new(None, &query_set(true))), set);
    let delete = LogCommand::new(None, &WriteOp::QueryDelete { id: "i".into() });
    assert_eq!(hex(&delete), "82a16b0da162c40681a26964a169");
}

/// One command of each kind.
fn acl_commands() -> [WriteOp; 5] {
    let record = |kind: &str, id: &str, body: &str| {
        AclDefinition::from_stored(kind.into(), id.into(), body.into())
    };
    let token = record("acl-token", "t", r#"{"AccessorID":"t","SecretID":"s"}"#);
    let mut changes = RecordChanges::default();
    changes.delete("acl-role".into(), "r".into(), ChangeTime::at(7));
    [
        WriteOp::AclSet { definition: record("acl-role", "r", r#"{"ID":"r"}"#), new: true },
        WriteOp::AclSet { definition: token.clone(), new: false },
        WriteOp::AclDelete { keys: vec![RecordKey::new(&"acl-token".into(), "t")] },
        WriteOp::AclReplicate(changes),
        WriteOp::bootstrap_acl(&token, 3),
    ]
}

#[test]
fn encoding_of_acl_commands_is_stable() {
    let encoded = acl_commands().map(|op| hex(&LogCommand::new(None, &op)));
    expect_test::expect![[r#"
        82a16b0ea162c42284a16ba861636c2d726f6c65a16ea172a162aa7b224944223a2272227da36e6577c3
        82a16b0ea162c43683a16ba961636c2d746f6b656ea16ea174a162d9217b224163636573736f724944223a2274222c225365637265744944223a2273227d
        82a16b0fa162c41481a46b6579739192a961636c2d746f6b656ea174
        82a16b10a162c42483a373657490a4676f6e659192a861636c2d726f6c65a172a964656c6574696f6e739107
        82a16b11a162c43183a16ea174a162d9217b224163636573736f724944223a2274222c225365637265744944223a2273227da5726573657403"#]].assert_eq(&encoded.join("\n"));
}

/// One command of each kind.
fn session_commands() -> [WriteOp; 5] {
    let definition = SessionDefinition {
        name: "n".into(),
        node: "n1".into(),
        remote: false,
        lock_delay_ms: 15_000,
        behavior: SessionBehavior::Delete,
        ttl_ms: Some(10_000),
        ttl_text: "10s".into(),
        node_checks: vec!["c1".into()],
        service_checks: vec!["c2".into()],
    };
    let lock = KvLock {
        verb: LockVerb::Acquire,
        key: "k".to_owned(),
        session: "s".into(),
        value: "v".into(),
        flags: 7,
    };
    [
        WriteOp::SessionCreate { id: "s".into(), definition },
        WriteOp::SessionDestroy { ids: vec!["s".into()] },
        WriteOp::KvLock(lock.clone()),
        WriteOp::Txn { ops: vec![TxnOp::Lock(lock)] },
        WriteOp::EndLockDelays {},
    ]
}

#[test]
fn encoding_of_session_commands_is_stable() {
    let encoded = session_commands().map(|op| hex(&LogCommand::new(None, &op)));
    expect_test::expect![[r#"
        82a16b12a162c43882a26964a173a16488a16ea16ea16fa26e31a164cd3a98a162a664656c657465a174cd2710a27474a3313073a16391a26331a17391a26332
        82a16b13a162c40881a369647391a173
        82a16b17a162c42e85a46c6f636ba761637175697265a36b6579a16ba773657373696f6ea173a576616c7565c40176a5666c61677307
        82a16b18a162c43481a36f70739185a46c6f636ba761637175697265a36b6579a16ba773657373696f6ea173a576616c7565c40176a5666c61677307
        82a16b19a162c40180"#]].assert_eq(&encoded.join("\n"));
}

#[test]
fn encoding_of_stored_locks_and_sessions_is_stable() {
    let mut state = ReplicatedState::default();
    let [create, _, lock, ..] = session_commands();
    let WriteOp::SessionCreate { id, definition } = create else { panic!("not a session") };
    let definition = SessionDefinition {
        remote: true,
        node_checks: vec![],
        service_checks: vec![],
        ..definition
    };
    apply(&mut state, 1, &WriteOp::SessionCreate { id, definition });
    apply(&mut state, 2, &set("a", "1"));
    apply(&mut state, 3, &lock);
    let rows = state.kv().entries_below("").map(|(key, entry)| KeyRow::of(key, entry));
    let rows = rows.map(|row| msgpack::encode(&row).unwrap());
    let session = msgpack::encode(state.sessions().get("s").unwrap()).unwrap();
    let lines: Vec<String> = rows
        .chain([session])
        .map(|row| row.iter().map(|byte| format!("{byte:02x}")).collect())
        .collect();
    expect_test::expect![[r#"
        85a16ba161a176c40131a16600a16302a16d02
        86a16ba16ba176c40176a16607a16303a16d03a16c82a16e01a16882a173a173a16603
        83a169a173a16487a16ea16ea16fa26e31a172c3a164cd3a98a162a664656c657465a174cd2710a27474a3313073a16301"#]].assert_eq(&lines.join("\n"));
}

#[test]
fn encoding_of_promotion_commands_is_stable() {
    let [promote, report] = promotion_ops().map(|op| hex(&LogCommand::new(None, &op)));
    assert_eq!(promote, "82a16bcd8015a162c40f82a565706f636803a26463a3646332");
    assert_eq!(
        report,
        "82a16bcd8016a162c41d81a56e616d657391b4736572766963652d7265736f6c7665722f776562"
    );
}

#[test]
fn a_write_of_the_primary_applies_unless_a_later_promotion_is_known() {
    let mut state = ReplicatedState::default();
    let mut is_applied = |index, epoch| {
        let command = LogCommand { epoch: Some(epoch), ..LogCommand::new(None, &set("k", "1")) };
        let applied = state.apply(index, &command, &mut ChangeSet::default()).unwrap();
        let [promote, _] = promotion_ops().map(|op| LogCommand::new(None, &op));
        state.apply(index + 1, &promote, &mut ChangeSet::default()).unwrap();
        applied != ApplyResult::PrimaryChanged
    };
    assert!(is_applied(1, 3), "an earlier version has skipped the promotion");
    assert!(is_applied(3, 3));
    assert!(!is_applied(5, 2));
}

fn promotion_ops() -> [WriteOp; 2] {
    let primary = topology::Primary { epoch: 3, dc: "dc2".parse().unwrap() };
    let names = vec!["service-resolver/web".into()];
    [WriteOp::Promote(primary), WriteOp::ReportRestored { names }]
}

/// One command of each kind.
fn restore_commands() -> [WriteOp; 3] {
    let id = Uuid::from_u128(0x1122_3344);
    [
        WriteOp::StageSnapshot { id, part: 3, data: Bytes::from_static(b"x").into() },
        WriteOp::RestoreSnapshot {
            id,
            parts: 4,
            scope: RestoreScope::Primary,
            now_ms: None,
            marks_nodes: false,
            notes_sizes: false,
        },
        WriteOp::CancelRestore { id },
    ]
}

#[test]
fn encoding_of_restore_commands_is_stable() {
    let encoded = restore_commands().map(|op| hex(&LogCommand::new(None, &op)));
    expect_test::expect![[r#"
        82a16b21a162c41e83a26964c41000000000000000000000000011223344a16e03a164c40178
        82a16b22a162c41c83a26964c41000000000000000000000000011223344a16e04a170c3
        82a16b23a162c41681a26964c41000000000000000000000000011223344"#]]
    .assert_eq(&encoded.join("\n"));
}

fn query_set(new: bool) -> WriteOp {
    let query = r#"{"Name":"q","Service":{"Service":"web"}}"#;
    let definition = prepared_query::PreparedQueryDefinition::parse(query, new).unwrap();
    WriteOp::QuerySet { id: "i".into(), definition: Some(Box::new(definition)), new }
}

#[test]
fn every_command_reads_back() {
    let mut deleted = RecordChanges::default();
    deleted.delete("service-defaults".into(), "db".into(), ChangeTime::at(7));
    let ops = [
        set("k", "v"),
        WriteOp::KvDelete { key: "k".into(), cas: Some(3) },
        WriteOp::KvDeleteTree { prefix: "".into() },
        WriteOp::Txn {
            ops: vec![op(KvVerb::DeleteCas, "k", "", 4), op(KvVerb::GetTree, "", "", 0)],
        },
        WriteOp::Txn { ops: catalog_ops() },
        WriteOp::ReapTombstones { upto: 1 },
        WriteOp::Register(Arc::new(registration())),
        WriteOp::Register(Arc::default()),
        WriteOp::Deregister(deregistration(DeregistrationTarget::Node)),
        WriteOp::Deregister(deregistration(DeregistrationTarget::Service("web-1".into()))),
        WriteOp::Deregister(deregistration(DeregistrationTarget::Check("k".into()))),
        WriteOp::ConfigSet { definition: entry(), cas: None },
        config_delete(Some(4)),
        config_replicate(),
        WriteOp::ConfigReplicate(RecordChanges::default()),
        WriteOp::ConfigReplicate(deleted.recovered()),
        query_set(false),
        WriteOp::QueryDelete { id: "i".into() },
        WriteOp::SetClusterId { cluster: Uuid::from_u128(u128::MAX) },
    ];
    for op in ops
        .into_iter()
        .chain(promotion_ops())
        .chain(acl_commands())
        .chain(session_commands())
        .chain(restore_commands())
    {
        assert_eq!(LogCommand::new(None, &op).op(), Ok(op));
    }
}

#[test]
fn the_largest_transaction_is_far_below_the_command_size_limit() {
    let value = Bytes::from(vec![0xff; WRITE_LEN_MAX / TXN_OPS_MAX - 1]);
    let numbers = u64::MAX;
    let set = KvOp {
        verb: KvVerb::CheckNotExists,
        key: "k".to_owned(),
        value,
        flags: numbers,
        index: numbers,
    };
    let ops = vec![TxnOp::Kv(set); TXN_OPS_MAX];
    assert_eq!(Operation::Txn { ops: ops.clone() }.content_len(), WRITE_LEN_MAX);
    let request = Some(RequestId(Uuid::from_u128(u128::MAX)));
    let command = LogCommand::new(request, &WriteOp::Txn { ops });
    assert!(command.body.len() < COMMAND_LEN_MAX * 6 / 10, "{command}");
}

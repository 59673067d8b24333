//! Encoding of operations on sessions, locks and events.

use expect_test::expect;
use uuid::Uuid;

use super::{golden, request};
use crate::rpc::{
    Operation, RecordRead, RecordWrite, TxnOp,
    event::UserEvent,
    session::{KvLock, LockVerb, SessionBehavior, SessionDefinition, SessionSelect},
};

fn lock(verb: LockVerb) -> KvLock {
    KvLock { verb, key: "k".to_owned(), session: "s".into(), value: "v".into(), flags: 3 }
}

pub(super) fn operations() -> Vec<Operation> {
    let definition = SessionDefinition {
        name: "a".into(),
        node: "n1".into(),
        remote: true,
        lock_delay_ms: 15_000,
        behavior: SessionBehavior::Delete,
        ttl_ms: Some(10_000),
        ttl_text: "10s".into(),
        node_checks: vec!["c".into()],
        service_checks: vec!["d".into()],
    };
    let event = UserEvent {
        id: Uuid::from_u128(3),
        name: "deploy".into(),
        payload: "v2".into(),
        node_filter: "n".into(),
        service_filter: "web".into(),
        tag_filter: "".into(),
    };
    let ops = [LockVerb::Acquire, LockVerb::Release, LockVerb::Check];
    vec![
        Operation::Write(RecordWrite::KvLock(lock(LockVerb::Acquire))),
        Operation::SessionCreate(definition),
        Operation::SessionCreate(SessionDefinition {
            node: "n1".into(),
            ..SessionDefinition::default()
        }),
        Operation::Write(RecordWrite::SessionDestroy { id: "s".into() }),
        Operation::SessionRenew { id: "s".into() },
        Operation::Read(RecordRead::SessionRead(SessionSelect::All)),
        Operation::Read(RecordRead::SessionRead(SessionSelect::Node("n1".into()))),
        Operation::Read(RecordRead::SessionRead(SessionSelect::Id("s".into()))),
        Operation::EventFire(event),
        Operation::Txn { ops: ops.map(|verb| TxnOp::Lock(lock(verb))).into() },
    ]
}

#[test]
fn session_encoding_is_stable() {
    let bytes: Vec<String> =
        operations().into_iter().map(|operation| golden(&request(operation))).collect();
    expect![[r#"
        0000005c85a46b696e6446ab636f6e73697374656e6379a764656661756c74a5 ...\..kindF.consistency.default.
        7472616365c41000000000000000000000000000000001a772657175657374c4 trace...................request.
        1000000000000000000000000000000002ab646561646c696e655f6d73cd2710 ..................deadline_ms.'.
        85a46c6f636ba761637175697265a36b6579a16ba773657373696f6ea173a576 ..lock.acquire.key.k.session.s.v
        616c7565c40176a5666c61677303                                     alue..v.flags.

        0000005c85a46b696e6447ab636f6e73697374656e6379a764656661756c74a5 ...\..kindG.consistency.default.
        7472616365c41000000000000000000000000000000001a772657175657374c4 trace...................request.
        1000000000000000000000000000000002ab646561646c696e655f6d73cd2710 ..................deadline_ms.'.
        89a16ea161a16fa26e31a172c3a164cd3a98a162a664656c657465a174cd2710 ..n.a.o.n1.r..d.:..b.delete.t.'.
        a27474a3313073a16391a163a17391a164                               .tt.10s.c..c.s..d

        0000005c85a46b696e6447ab636f6e73697374656e6379a764656661756c74a5 ...\..kindG.consistency.default.
        7472616365c41000000000000000000000000000000001a772657175657374c4 trace...................request.
        1000000000000000000000000000000002ab646561646c696e655f6d73cd2710 ..................deadline_ms.'.
        83a16fa26e31a16400a162a772656c65617365                           ..o.n1.d..b.release

        0000005c85a46b696e6448ab636f6e73697374656e6379a764656661756c74a5 ...\..kindH.consistency.default.
        7472616365c41000000000000000000000000000000001a772657175657374c4 trace...................request.
        1000000000000000000000000000000002ab646561646c696e655f6d73cd2710 ..................deadline_ms.'.
        81a26964a173                                                     ..id.s

        0000005c85a46b696e6449ab636f6e73697374656e6379a764656661756c74a5 ...\..kindI.consistency.default.
        7472616365c41000000000000000000000000000000001a772657175657374c4 trace...................request.
        1000000000000000000000000000000002ab646561646c696e655f6d73cd2710 ..................deadline_ms.'.
        81a26964a173                                                     ..id.s

        0000005c85a46b696e644aab636f6e73697374656e6379a764656661756c74a5 ...\..kindJ.consistency.default.
        7472616365c41000000000000000000000000000000001a772657175657374c4 trace...................request.
        1000000000000000000000000000000002ab646561646c696e655f6d73cd2710 ..................deadline_ms.'.
        a3616c6c                                                         .all

        0000005c85a46b696e644aab636f6e73697374656e6379a764656661756c74a5 ...\..kindJ.consistency.default.
        7472616365c41000000000000000000000000000000001a772657175657374c4 trace...................request.
        1000000000000000000000000000000002ab646561646c696e655f6d73cd2710 ..................deadline_ms.'.
        81a46e6f6465a26e31                                               ..node.n1

        0000005c85a46b696e644aab636f6e73697374656e6379a764656661756c74a5 ...\..kindJ.consistency.default.
        7472616365c41000000000000000000000000000000001a772657175657374c4 trace...................request.
        1000000000000000000000000000000002ab646561646c696e655f6d73cd2710 ..................deadline_ms.'.
        81a26964a173                                                     ..id.s

        0000005c85a46b696e644bab636f6e73697374656e6379a764656661756c74a5 ...\..kindK.consistency.default.
        7472616365c41000000000000000000000000000000001a772657175657374c4 trace...................request.
        1000000000000000000000000000000002ab646561646c696e655f6d73cd2710 ..................deadline_ms.'.
        85a169c41000000000000000000000000000000003a16ea66465706c6f79a170 ..i...................n.deploy.p
        c4027632a2666ea16ea26673a3776562                                 ..v2.fn.n.fs.web

        0000005c85a46b696e6407ab636f6e73697374656e6379a764656661756c74a5 ...\..kind..consistency.default.
        7472616365c41000000000000000000000000000000001a772657175657374c4 trace...................request.
        1000000000000000000000000000000002ab646561646c696e655f6d73cd2710 ..................deadline_ms.'.
        81a36f70739385a46c6f636ba761637175697265a36b6579a16ba77365737369 ..ops...lock.acquire.key.k.sessi
        6f6ea173a576616c7565c40176a5666c6167730385a46c6f636ba772656c6561 on.s.value..v.flags...lock.relea
        7365a36b6579a16ba773657373696f6ea173a576616c7565c40176a5666c6167 se.key.k.session.s.value..v.flag
        730385a46c6f636ba5636865636ba36b6579a16ba773657373696f6ea173a576 s...lock.check.key.k.session.s.v
        616c7565c40176a5666c61677303                                     alue..v.flags.
    "#]].assert_eq(&bytes.join("\n"));
}

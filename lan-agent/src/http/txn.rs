//! `/v1/txn`: transactions of KV and catalog operations.

use api::{
    definition::{self, DefinitionError, OPERATION_KINDS},
    json_record::{FieldError, RecordFields, RecordFormat, ignored::IgnoredFields},
    rpc::{
        KvOp, KvVerb, Operation, TxnOp,
        operation::TXN_OPS_MAX,
        session::{KvLock, LockVerb},
    },
    wrapped_base64,
};
use axum::http::StatusCode;
use bytes::Bytes;
use serde_json::{Deserializer, Value, json};

use super::{
    context::RequestContext,
    error::RequestError,
    kv::TREE_SELECTION,
    reply::{ApiReply, ApiResult},
};

/// `PUT`: applies all operations of a JSON list or none.
pub(super) async fn put(mut cx: RequestContext) -> ApiResult {
    let setting = "It is set by limits.txn_max_req_len.";
    let body = cx.receive_body(cx.bounds.txn_len_max, setting).await?;
    let parsed = parse(&body, &cx.ignored)?;
    cx.guard_destination(None)?;
    let ops = match parsed {
        ParsedTxn::Ops(ops) => ops,
        ParsedTxn::Rejected(errors) => {
            let body = json!({ "Results": null, "Errors": errors });
            return Ok(ApiReply::value(&body).with_status(StatusCode::CONFLICT));
        }
    };
    let deletes_all = |op: &TxnOp| matches!(op, TxnOp::Kv(KvOp { verb: KvVerb::DeleteTree, key, .. }) if key.is_empty());
    if ops.iter().any(deletes_all) {
        cx.ignored.guard(TREE_SELECTION, &Value::Null)?;
    }
    if ops.is_empty() {
        return Ok(ApiReply::value(&json!({ "Results": [], "Errors": null })));
    }
    cx.answer_call(Operation::Txn { ops }).await
}

#[derive(Debug, PartialEq, Eq)]
enum ParsedTxn {
    Ops(Vec<TxnOp>),
    /// Errors of operations that can never succeed, in the format of a rolled back transaction.
    Rejected(Vec<Value>),
}

fn parse(body: &[u8], ignored: &IgnoredFields) -> Result<ParsedTxn, RequestError> {
    let failed = |why: String| RequestError::bad_request(format!("Failed to parse body: {why}"));
    // Like Go, ignores everything after the first value.
    let first = Deserializer::from_slice(body).into_iter::<Option<Vec<Value>>>().next();
    let list = first.ok_or_else(|| failed("EOF".to_owned()))?;
    let list = list.map_err(|error| failed(error.to_string()))?.unwrap_or_default();
    if list.len() > TXN_OPS_MAX {
        let text =
            format!("Transaction contains too many operations ({} > {TXN_OPS_MAX})", list.len());
        return Err(RequestError::new(StatusCode::PAYLOAD_TOO_LARGE, text));
    }
    let mut ops = Vec::with_capacity(list.len());
    let mut errors = Vec::new();
    for (at, entry) in list.iter().enumerate() {
        let of_operation = IgnoredFields::default();
        match operation(entry, &of_operation) {
            Ok(op) => ops.extend(op),
            Err(DefinitionError::Malformed(error)) => return Err(failed(error.to_string())),
            Err(DefinitionError::Invalid(what)) => {
                errors.push(json!({ "OpIndex": at, "What": what }))
            }
        }
        ignored.extend(of_operation);
    }
    Ok(if errors.is_empty() { ParsedTxn::Ops(ops) } else { ParsedTxn::Rejected(errors) })
}

/// Parses an operation; `None` for an empty one.
fn operation(entry: &Value, ignored: &IgnoredFields) -> Result<Option<TxnOp>, DefinitionError> {
    let mut fields = RecordFields::new(entry, RecordFormat::Agent)?.reporting_to(ignored);
    if let Some(kv) = fields.object("kv")? {
        fields.ignore_rest(&[]);
        ignored.guard(OPERATION_KINDS, &Value::Null)?;
        return kv_operation(kv, ignored).map(Some);
    }
    if let Some(op) = definition::operation_with_warnings(entry, ignored)? {
        return Ok(Some(TxnOp::Catalog(Box::new(op))));
    }
    let unknown = |error| FieldError::new(format!("{error}: expected KV, Node, Service or Check"));
    fields.finish(OPERATION_KINDS).map_err(unknown)?;
    Ok(None)
}

fn kv_operation(
    fields: RecordFields<'_>,
    ignored: &IgnoredFields,
) -> Result<TxnOp, DefinitionError> {
    let of_kv = IgnoredFields::default();
    let mut fields = fields.reporting_to(&of_kv);
    let name = fields.text("verb")?;
    let key = fields.get::<String>("key")?;
    let value = wrapped_base64::decode(fields.get::<String>("value")?)
        .map_err(|error| FieldError::new(format!("illegal base64 data: {error}")))?;
    let value = Bytes::from(value);
    let flags = fields.get("flags")?;
    let session = fields.text("session");
    let index = fields.get("index");
    fields.ignore_rest(&[]);

    // Any unknown field inside of `KV` may be meant as the prefix, without which these select all keys.
    if matches!(&*name, "delete-tree" | "get-tree") && key.is_empty() {
        of_kv.guard_all()?;
        ignored.guard(TREE_SELECTION, &Value::Null)?;
    }
    ignored.extend(of_kv);

    // The operation would erase the value of the key.
    if matches!(&*name, "set" | "cas" | "lock" | "unlock") && value.is_empty() {
        ignored.guard(&["value", "val", "data"], &Value::Null)?;
    }
    if matches!(&*name, "cas" | "delete-cas" | "check-index") {
        ignored.guard(&["index", "cas"], &json!(index.as_ref().ok()))?;
    } else {
        ignored.guard(&["cas"], &Value::Null)?;
    }

    let lock = match &*name {
        "lock" => Some(LockVerb::Acquire),
        "unlock" => Some(LockVerb::Release),
        "check-session" => Some(LockVerb::Check),
        _ => None,
    };
    let missing_key = || DefinitionError::invalid("Must provide key");
    if let Some(verb) = lock {
        let session = session?;
        return if key.is_empty() {
            Err(missing_key())
        } else {
            Ok(TxnOp::Lock(KvLock { verb, key, session, value, flags }))
        };
    }
    let unknown = || DefinitionError::invalid(format!("unknown KV verb {name:?}"));
    let verb = KvVerb::from_name(&name).ok_or_else(unknown)?;
    if key.is_empty() && !verb.is_read_only() && verb != KvVerb::DeleteTree {
        return Err(missing_key());
    }
    Ok(TxnOp::Kv(KvOp { verb, key, value, flags, index: index? }))
}

#[cfg(test)]
mod tests {
    use api::{
        catalog::{CatalogNode, CatalogService, HealthCheck},
        rpc::{CatalogOp, CatalogRecord, CatalogVerb},
    };
    use proptest::prelude::*;

    use super::*;

    fn parse(body: &[u8]) -> Result<ParsedTxn, RequestError> {
        super::parse(body, &IgnoredFields::default())
    }

    fn ops(body: &str) -> Vec<TxnOp> {
        match parse(body.as_bytes()).unwrap() {
            ParsedTxn::Ops(ops) => ops,
            ParsedTxn::Rejected(errors) => panic!("{errors:?}"),
        }
    }

    fn refusals(body: &str) -> Value {
        match parse(body.as_bytes()).unwrap() {
            ParsedTxn::Ops(ops) => panic!("{ops:?}"),
            ParsedTxn::Rejected(errors) => Value::from(errors),
        }
    }

    #[test]
    fn field_names_are_case_insensitive() {
        let body = r#"[{"kv":{"VERB":"set","key":"a","Value":"aGk=","flags":3,"Index":9}}]"#;
        let value = b"hi".as_slice().into();
        let op = KvOp { verb: KvVerb::Set, key: "a".to_owned(), value, flags: 3, index: 9 };
        assert_eq!(ops(body), [TxnOp::Kv(op)]);
    }

    #[test]
    fn value_may_fill_the_transaction() {
        let body =
            json!([{ "KV": { "Verb": "set", "Key": "a", "Value": "eHh4".repeat(1 << 18) } }]);
        let value = vec![b'x'; 3 << 18].into();
        let op = KvOp { verb: KvVerb::Set, key: "a".to_owned(), value, flags: 0, index: 0 };
        assert!(ops(&body.to_string()) == [TxnOp::Kv(op)]);
    }

    #[test]
    fn fields_whose_loss_would_do_harm_are_rejected() {
        for body in [
            r#"[{"KV":{"Verb":"set","Key":"a","Vaule":"aGk="}}]"#,
            r#"[{"KV":{"Verb":"delete-tree","Prefix":"a/"}}]"#,
            r#"[{"KV":{"Verb":"get-tree"},"Key":"a/"}]"#,
            r#"[{"KV":{"Verb":"set","Key":"a","Val":"aGk="}}]"#,
            r#"[{"KV":{"Verb":"cas","Key":"a"},"Index":7}]"#,
            r#"[{"KV":{"Verb":"get","Key":"a"},"Node":{"Verb":"get"}}]"#,
            r#"[{"Node":{"Verb":"get","Node":{"Node":"n"}},"Check":{"Verb":"delete"}}]"#,
            r#"[{"Service":{"Verb":"set","Node":"n","Service":{"Service":"s","Check":{"Name":"c"}}}}]"#,
            r#"[{"Check":{"Verb":"set","Check":{"Node":"n","Name":"c"},"ServiceID":"s"}}]"#,
        ] {
            let error = parse(body.as_bytes()).unwrap_err();
            assert!(error.text.contains("unknown field"), "{body}: {}", error.text);
        }
    }

    #[test]
    fn empty_operations_are_skipped() {
        assert_eq!(ops("[{}, {\"KV\": null}]"), []);
    }

    #[test]
    fn invalid_kv_operations_are_reported_with_their_index() {
        let body = r#"[
            {"KV":{"Verb":"get","Key":"a"}}, {"KV":{"Verb":"frob","Key":"a"}},
            {"KV":{"Verb":"set"}}, {"KV":{"Verb":"lock","Session":"s"}}
        ]"#;
        let expected = json!([
            { "OpIndex": 1, "What": "unknown KV verb \"frob\"" },
            { "OpIndex": 2, "What": "Must provide key" },
            { "OpIndex": 3, "What": "Must provide key" },
        ]);
        assert_eq!(refusals(body), expected);
    }

    #[test]
    fn lock_operations_are_parsed() {
        let body = r#"[
            {"KV":{"Verb":"lock","Key":"a","Value":"aGk=","Flags":3,"Session":"s"}},
            {"KV":{"Verb":"unlock","Key":"a","Session":"s"}},
            {"KV":{"Verb":"check-session","Key":"a"}}
        ]"#;
        let lock = |verb, session: &str, value: &'static [u8], flags| {
            let key = "a".to_owned();
            let session = session.into();
            let value = value.into();
            TxnOp::Lock(KvLock { verb, key, session, value, flags })
        };
        let expected = [
            lock(LockVerb::Acquire, "s", b"hi", 3),
            lock(LockVerb::Release, "s", b"", 0),
            lock(LockVerb::Check, "", b"", 0),
        ];
        assert_eq!(ops(body), expected);
    }

    #[test]
    fn catalog_operations_are_parsed() {
        let body = r#"[
            {"Node":{"Verb":"cas","Node":{"Node":"n1","Address":"a","Meta":{"k":"v"},"ModifyIndex":7}}},
            {"Service":{"Verb":"delete","Node":"n1","Service":{"ID":"web"}}},
            {"check":{"verb":"get","check":{"node":"n1","check_id":"k","Bogus":1}}},
            {"KV":{"Verb":"get","Key":"a"}}
        ]"#;
        let read = ops(body);
        let node = CatalogNode {
            name: "n1".into(),
            address: "a".into(),
            meta: [("k".into(), "v".into())].into(),
            ..CatalogNode::default()
        };
        let service = CatalogService { id: "web".into(), ..CatalogService::default() };
        let check = HealthCheck { id: "k".into(), ..HealthCheck::default() };
        let expected = [
            (CatalogVerb::Cas, CatalogRecord::Node(node), 7),
            (CatalogVerb::Delete, CatalogRecord::Service("n1".into(), service), 0),
            (CatalogVerb::Get, CatalogRecord::Check("n1".into(), check), 0),
        ]
        .map(|(verb, record, index)| TxnOp::Catalog(Box::new(CatalogOp { verb, record, index })));
        assert_eq!(read[..3], expected);
        assert!(matches!(&read[3], TxnOp::Kv(_)));
    }

    #[test]
    fn invalid_catalog_operations_are_reported_with_their_index() {
        let body = r#"[
            {"Node":{"Verb":"set","Node":{}}}, {"Node":{"Verb":"frob"}},
            {"Service":{"Verb":"set","Node":"n1","Service":{"ID":"web"}}}
        ]"#;
        let expected = json!([
            { "OpIndex": 0, "What": "Must provide node" },
            { "OpIndex": 1, "What": "unknown Node verb \"frob\"" },
            { "OpIndex": 2, "What": "Must provide service name with ID" },
        ]);
        assert_eq!(refusals(body), expected);
    }

    #[test]
    fn too_many_operations_are_too_large() {
        let body = serde_json::to_vec(&vec![json!({}); TXN_OPS_MAX + 1]).unwrap();
        let failure = parse(&body).unwrap_err();
        assert_eq!(failure.status, StatusCode::PAYLOAD_TOO_LARGE);
        assert_eq!(failure.text, "Transaction contains too many operations (129 > 128)");
    }

    #[test]
    fn invalid_transactions_are_rejected() {
        for body in [
            "",
            "{",
            "{}",
            "[1]",
            r#"[{"KV":1}]"#,
            r#"[{"Session":{}}]"#,
            r#"[{"Node":1}]"#,
            r#"[{"KV":{"Verb":"set","Key":"a","Value":"***"}}]"#,
            r#"[{"KV":{"Verb":"set","Key":"a","Flags":-1}}]"#,
        ] {
            let failure = parse(body.as_bytes()).unwrap_err();
            assert_eq!(failure.status, StatusCode::BAD_REQUEST, "{body}");
        }
    }

    proptest! {
        #[test]
        fn accepts_any_text(body: String) {
            let _parsed = parse(body.as_bytes());
        }
    }
}

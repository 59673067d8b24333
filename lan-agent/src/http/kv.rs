//! `/v1/kv/`: the key-value store.
//!
//! Like Consul, redirects `/v1/kv//a` to `/v1/kv/a`, which programs send that put the prefix before a
//! path. The key `/a` is `/v1/kv/%2Fa`.

use api::rpc::{
    AnswerOutcome, Operation, RecordRead, RecordWrite,
    session::{KvLock, LockVerb},
};

use super::{
    context::RequestContext,
    error::RequestError,
    go_json,
    query_params::QueryParams,
    reply::{ApiReply, ApiResult, IndexHeader},
    unsupported::redirect_to_clean_path,
};

/// The names by which a client may mean the keys that a request deletes.
pub(super) const TREE_SELECTION: &[&str] = &["prefix", "key", "filter"];

/// `GET`: one key, all entries below it with `?recurse`, or only the keys with `?keys`.
pub(super) async fn get(cx: RequestContext) -> ApiResult {
    if let Some(redirect) = redirect_empty_segments(&cx) {
        return Ok(redirect);
    }
    let key = cx.path_end()?;
    let query = &cx.query;
    let read = if query.has("keys") {
        let separator = query.get("separator").unwrap_or_default().to_owned();
        RecordRead::KvKeys { prefix: key, separator }
    } else if query.has("recurse") {
        RecordRead::KvList { prefix: key }
    } else {
        RecordRead::KvGet { key: require_key(key)?, raw: query.has("raw") }
    };
    let raw = matches!(read, RecordRead::KvGet { raw: true, .. });
    let lists_all_keys = matches!(&read, RecordRead::KvKeys { prefix, .. } if prefix.is_empty());
    let mut answer = cx.read(Operation::Read(read)).await?;
    if lists_all_keys && answer.outcome == AnswerOutcome::Absent {
        // As in Consul, only prefixes can be missing.
        (answer.outcome, answer.body) = (AnswerOutcome::Found, "[]".into());
    }
    Ok(if raw { ApiReply::raw(answer) } else { ApiReply::answer(answer, IndexHeader::Yes) })
}

/// `PUT`: sets a key; with `?cas` only if its index matches. With `?acquire` or `?release`, also locks
/// or unlocks it.
pub(super) async fn put(mut cx: RequestContext) -> ApiResult {
    if let Some(redirect) = redirect_empty_segments(&cx) {
        return Ok(redirect);
    }
    let key = require_key(cx.path_end()?)?;
    let query = &cx.query;
    check_exclusive(query, &["cas", "acquire", "release"])?;
    guard_lock(&cx, query.get("acquire").or(query.get("release")))?;
    let lock = [("acquire", LockVerb::Acquire), ("release", LockVerb::Release)];
    let lock = lock.into_iter().find_map(|(name, verb)| Some((verb, query.get(name)?.into())));
    let flags = query.number("flags")?.unwrap_or(0);
    let cas = query.number("cas")?;
    let value =
        cx.receive_body(cx.bounds.value_len_max, "It is set by limits.kv_max_value_size.").await?;
    let write = match lock {
        Some((verb, session)) => RecordWrite::KvLock(KvLock { verb, key, session, value, flags }),
        None => RecordWrite::KvPut { key, value, flags, cas },
    };
    cx.answer_call(Operation::Write(write)).await
}

/// `DELETE`: deletes a key, with `?cas` only if its index matches, or a tree with `?recurse`.
pub(super) async fn delete(mut cx: RequestContext) -> ApiResult {
    if let Some(redirect) = redirect_empty_segments(&cx) {
        return Ok(redirect);
    }
    let key = cx.path_end()?;
    if cx.query.has("recurse") {
        guard_tree(&mut cx, &key).await?;
    }
    let query = &cx.query;
    check_exclusive(query, &["recurse", "cas"])?;
    guard_lock(&cx, None)?;
    let write = if query.has("recurse") {
        RecordWrite::KvDeleteTree { prefix: key }
    } else {
        RecordWrite::KvDelete { key: require_key(key)?, cas: query.number("cas")? }
    };
    cx.answer_call(Operation::Write(write)).await
}

/// Fails if a parameter or the body selects other keys than the path, which alone decides what is deleted.
async fn guard_tree(cx: &mut RequestContext, prefix: &str) -> Result<(), RequestError> {
    let body = cx.receive_body(cx.bounds.value_len_max, "").await.unwrap_or_default();
    if let Ok(fields) = serde_json::from_slice(&body) {
        go_json::find_ignored(&fields, &[], &cx.ignored);
    }
    Ok(cx.ignored.guard(TREE_SELECTION, &prefix.into())?)
}

/// Fails if `?lock` or `?session` names another session than the request uses: the client would believe that the lock
/// protects its write.
fn guard_lock(cx: &RequestContext, session: Option<&str>) -> Result<(), RequestError> {
    if cx.ignored.is_empty() {
        return Ok(());
    }
    Ok(cx.ignored.guard(&["lock", "session"], &session.into())?)
}

fn redirect_empty_segments(cx: &RequestContext) -> Option<ApiReply> {
    let has_empty = cx.parts.uri.path().contains("//");
    has_empty.then(|| redirect_to_clean_path(&cx.parts.method, &cx.parts.uri)).flatten()
}

fn require_key(key: String) -> Result<String, RequestError> {
    if key.is_empty() { Err(RequestError::bad_request("Missing key name")) } else { Ok(key) }
}

/// Rejects mutually exclusive parameters.
fn check_exclusive(query: &QueryParams, exclusive: &[&str]) -> Result<(), RequestError> {
    if exclusive.iter().filter(|name| query.has(name)).count() < 2 {
        return Ok(());
    }
    let mut pairs: Vec<String> =
        query.pairs().map(|(name, value)| format!("{name}={value}")).collect();
    pairs.sort();
    Err(RequestError::bad_request(format!("Conflicting flags: {}", pairs.join("&"))))
}

#[cfg(test)]
mod tests {
    use api::rpc::{Answer, AnswerMeta, AnswerOutcome, Operation, RecordRead};

    use crate::http::tests::fake::{FakeRpcClient, HttpFixture, found};

    #[tokio::test]
    async fn paths_with_empty_segments_are_redirected() {
        let client = FakeRpcClient::answering(found(AnswerMeta::default(), "true"));
        let fixture = HttpFixture::start(client);
        for (method, status) in [("GET", 301), ("PUT", 308), ("DELETE", 308)] {
            let got = fixture.client.send(method, "/v1/kv//a//b?raw", &[], "1").await;
            assert_eq!((got.status, got.header("location")), (status, "/v1/kv/a/b?raw"));
        }
        assert_eq!(fixture.fake.count(), 0);
        fixture.client.get("/v1/kv/%2Fa/%2Fb").await;
        let read = Operation::Read(RecordRead::KvGet { key: "/a//b".to_owned(), raw: false });
        assert_eq!(fixture.fake.last_request().operation, read);
    }

    #[tokio::test]
    async fn only_prefixes_without_keys_are_missing() {
        let meta = AnswerMeta { known_leader: Some(true), index: 7, ..AnswerMeta::default() };
        let absent = Answer { outcome: AnswerOutcome::Absent, meta, body: "".into() };
        let fixture = HttpFixture::start(FakeRpcClient::answering(Ok(absent)));
        for (path, status, body) in [("", 200, "[]"), ("a", 404, "")] {
            let got = fixture.client.get(&format!("/v1/kv/{path}?keys")).await;
            assert_eq!((got.status, &*got.body), (status, body), "{path}");
            assert_eq!(got.header("x-consul-index"), "7");
        }
    }
}

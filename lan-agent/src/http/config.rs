//! `/v1/config`: configuration entries. The servers validate their content.

use api::{
    catalog::Text,
    config_entry::{effects, is_kind},
    error_text::UNKNOWN_ENTRY_KIND,
    rpc::{
        Answer, AnswerOutcome, Operation, RecordRead, RecordWrite, operation::CONFIG_ENTRY_LEN_MAX,
    },
};
use serde_json::Value;

use super::{
    context::RequestContext,
    error::RequestError,
    json_filter::{JsonFilter, MissingField},
    lookup::CachePolicy,
    reply::{ApiReply, ApiResult, IndexHeader},
};
use crate::cache::CachedRead;

/// `PUT`: sets an entry; with `?cas` only if its index matches.
pub(super) async fn put(mut cx: RequestContext) -> ApiResult {
    let cas = cx.query.number("cas")?;
    let setting = "The limit for config entries is not configurable.";
    let entry = cx.receive_json(CONFIG_ENTRY_LEN_MAX, setting).await?;
    let answer =
        cx.call(Operation::Write(RecordWrite::ConfigSet { entry: entry.clone(), cas })).await?;
    let fields = effects::of_entry(&serde_json::from_str(&entry).unwrap_or_default());
    if !fields.is_empty() {
        tracing::warn!(?fields, "config entry written with fields that have no effect");
    }
    Ok(ApiReply::answer(answer, IndexHeader::No))
}

/// `GET`: one entry, or all entries of a kind or of all kinds, with `?filter` and `?cached`.
pub(super) async fn get(cx: RequestContext) -> ApiResult {
    let (kind, name) = kind_and_name(&cx)?;
    if !kind.is_empty() && !is_kind(&kind) {
        return Err(RequestError::bad_request(format!("{UNKNOWN_ENTRY_KIND}: {kind}")));
    }
    let filter = JsonFilter::from_request(&cx, MissingField::Empty).await?;
    let operation = Operation::Read(RecordRead::ConfigRead {
        kind: Some(kind.clone()).filter(|kind| !kind.is_empty()),
        name: name.clone(),
        replicate: false,
        known: None,
    });
    let mut answer = if cx.query.has("cached") && !kind.is_empty() {
        let read = CachedRead::Config { kind: kind.clone(), name: name.clone() };
        cx.look_up(read, CachePolicy::IfRequested).await?.answer
    } else {
        cx.read(operation).await?
    };
    if name.is_none() && !filter.is_empty() {
        let entries = serde_json::from_slice(&answer.body)
            .map_err(|error| RequestError::internal(format!("cannot filter entries: {error}")))?;
        answer.body = Value::from(filter.select(entries)?).to_string().into();
    }
    let absent = answer.outcome == AnswerOutcome::Absent;
    let reply = ApiReply::answer(answer, IndexHeader::Yes);
    Ok(match name {
        Some(name) if absent => {
            reply.with_text(format!("Config entry not found for {kind:?} / {name:?}"))
        }
        _ => reply,
    })
}

/// `DELETE`: deletes an entry. With `?cas` only if its index matches; the response then tells
/// whether it was deleted.
pub(super) async fn delete(cx: RequestContext) -> ApiResult {
    let (kind, Some(name)) = kind_and_name(&cx)? else {
        return Err(RequestError::bad_request("Must specify a kind and a name of a config entry"));
    };
    let cas = cx.query.number("cas")?;
    let answer = cx.call(Operation::Write(RecordWrite::ConfigDelete { kind, name, cas })).await?;
    Ok(match cas {
        Some(_) => ApiReply::answer(answer, IndexHeader::No),
        None => ApiReply::answer(Answer { body: "{}".into(), ..answer }, IndexHeader::No),
    })
}

/// Parses the kind and the name at the end of the path. Both may be empty.
fn kind_and_name(cx: &RequestContext) -> Result<(Text, Option<Text>), RequestError> {
    let path = cx.path_end()?;
    let (kind, name) = path.split_once('/').unwrap_or((&path, ""));
    if kind.is_empty() && !name.is_empty() {
        return Err(RequestError::bad_request("Missing kind of config entry"));
    }
    Ok((kind.into(), Some(name).filter(|name| !name.is_empty()).map(Text::from)))
}

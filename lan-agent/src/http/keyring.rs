//! `/v1/operator/keyring`: the gossip keys of all datacenters, or with `?local-only` those of the local
//! one.
//!
//! Each datacenter has its own keys. The agent sends a request to all of them. If one fails, the
//! others are changed nevertheless, and the error names it. Repeating the request completes it.
//! Consul accepts `local-only` only for listing keys, because its datacenters share the keys of the WAN
//! pool.

use api::{
    catalog::Text,
    json_record::ignored::DATACENTER,
    rpc::{
        Answer, Operation,
        acl::Confidential,
        keyring::{KeyringRequest, PoolKeys},
    },
};
use futures::future::join_all;
use primitives::boolean;
use serde::Deserialize;
use serde_json::Value;
use topology::Datacenter;

use super::{
    context::RequestContext,
    error::RequestError,
    go_json,
    operator::{datacenters, decode},
    reply::{ApiReply, ApiResult},
};

/// Much longer than a key.
const BODY_LEN_MAX: usize = 4096;

/// Maximum value of `relay-factor`, as in Consul.
const RELAY_FACTOR_MAX: u8 = 5;

#[derive(Deserialize)]
struct KeyBody {
    #[serde(default)]
    key: Text,
}

/// `GET /v1/operator/keyring`.
pub(super) async fn list(cx: RequestContext) -> ApiResult {
    check_relay_factor(&cx)?;
    let dcs = selected_datacenters(&cx).await?;
    let mut pools: Vec<PoolKeys> = Vec::new();
    for answer in call_all(&cx, dcs, KeyringRequest::List).await? {
        pools.extend(decode::<Vec<PoolKeys>>(&answer)?);
    }
    let body = serde_json::to_vec(&pools);
    Ok(ApiReply::json(body.map_err(|error| RequestError::internal(error.to_string()))?))
}

/// Adds, selects or removes a key.
pub(super) async fn change(
    mut cx: RequestContext,
    request: fn(Confidential<Text>) -> KeyringRequest,
) -> ApiResult {
    check_relay_factor(&cx)?;
    let setting = "A gossip key has 16, 24 or 32 bytes.";
    let KeyBody { key } =
        go_json::decode(&cx.receive_body(BODY_LEN_MAX, setting).await?, &["key"], &cx.ignored)?;
    // The request changes all datacenters, whichever one it names.
    cx.ignored.guard(DATACENTER, &Value::Null)?;
    if key.is_empty() {
        return Err(RequestError::bad_request("Missing Key in the request body"));
    }
    let dcs = selected_datacenters(&cx).await?;
    let change = request(Confidential(key));
    call_all(&cx, dcs, if cx.query.is_true("force") { change.into_forced() } else { change })
        .await?;
    Ok(ApiReply::empty())
}

/// Relaying is not necessary here, but invalid values are rejected as in Consul.
fn check_relay_factor(cx: &RequestContext) -> Result<(), RequestError> {
    match cx.query.non_empty("relay-factor").map(str::parse::<u8>) {
        None | Some(Ok(0..=RELAY_FACTOR_MAX)) => Ok(()),
        Some(_) => Err(RequestError::bad_request(format!(
            "relay-factor must be a number from 0 to {RELAY_FACTOR_MAX}"
        ))),
    }
}

/// Returns the datacenters that a request is about.
async fn selected_datacenters(cx: &RequestContext) -> Result<Vec<Datacenter>, RequestError> {
    let invalid = || RequestError::bad_request("local-only must be true or false");
    let local_only = cx.query.non_empty("local-only").map_or(Some(false), boolean::parse);
    if local_only.ok_or_else(invalid)? {
        Ok(vec![cx.agent.config.me.dc.clone()])
    } else {
        datacenters(cx).await
    }
}

/// Sends a request to datacenters. Fails if one of them does.
async fn call_all(
    cx: &RequestContext,
    dcs: Vec<Datacenter>,
    request: KeyringRequest,
) -> Result<Vec<Answer>, RequestError> {
    let call = |dc: &Datacenter| cx.call_in(Some(dc.clone()), Operation::Keyring(request.clone()));
    let answers = join_all(dcs.iter().map(call)).await;
    combine(dcs.iter().zip(answers), &request)
}

fn combine<'a>(
    outcomes: impl Iterator<Item = (&'a Datacenter, Result<Answer, RequestError>)>,
    request: &KeyringRequest,
) -> Result<Vec<Answer>, RequestError> {
    let mut answers = Vec::new();
    let mut failures = Vec::new();
    let mut completed = Vec::new();
    for (dc, outcome) in outcomes {
        match outcome {
            Ok(answer) => {
                completed.push(dc.as_str());
                answers.push(answer);
            }
            Err(error) => failures.push((dc, error)),
        }
    }
    let Some((_, first)) = failures.first() else { return Ok(answers) };
    if completed.is_empty() && failures.iter().all(|(_, error)| error == first) {
        return Err(first.clone());
    }
    let texts: Vec<String> =
        failures.iter().map(|(dc, error)| format!("{dc}: {}", error.text)).collect();
    let hint = match (request.is_read_only(), completed.is_empty()) {
        (true, _) => ". Set local-only to list only the keys of the local datacenter".to_owned(),
        (false, true) => String::new(),
        (false, false) => format!(
            ". The change was applied in {}. Repeat it to complete it in the other datacenters",
            completed.join(", ")
        ),
    };
    Err(RequestError::new(first.status, format!("{}{hint}", texts.join("; "))))
}

#[cfg(test)]
mod tests {
    use axum::http::StatusCode;

    use super::*;

    fn combined(
        outcomes: &[(&str, Result<(), &'static str>)],
        request: &KeyringRequest,
    ) -> Result<usize, RequestError> {
        let dcs: Vec<Datacenter> = outcomes.iter().map(|(dc, _)| dc.parse().unwrap()).collect();
        let outcomes = outcomes.iter().map(|(_, outcome)| {
            outcome.map(|()| Answer::plain("")).map_err(RequestError::internal)
        });
        combine(dcs.iter().zip(outcomes), request).map(|answers| answers.len())
    }

    #[test]
    fn partial_failure_names_the_datacenters() {
        let install = KeyringRequest::Install(Confidential("key".into()));
        assert_eq!(combined(&[("dc1", Ok(())), ("dc2", Ok(()))], &install), Ok(2));
        let outcomes = [("dc1", Ok(())), ("dc2", Err("no server")), ("dc3", Ok(()))];
        let error = combined(&outcomes, &install).unwrap_err();
        assert_eq!(error.status, StatusCode::INTERNAL_SERVER_ERROR);
        assert_eq!(
            error.text,
            "dc2: no server. The change was applied in dc1, dc3. Repeat it to complete it in the \
             other datacenters"
        );
        let error = combined(&outcomes, &KeyringRequest::List).unwrap_err();
        assert!(error.text.starts_with("dc2: no server. Set local-only"), "{}", error.text);
        let error = combined(&[("dc1", Err("no leader"))], &install).unwrap_err();
        assert_eq!(error.text, "no leader");
        let error = combined(&[("dc1", Err("invalid")), ("dc2", Err("invalid"))], &install);
        assert_eq!(error.unwrap_err().text, "invalid");
    }
}

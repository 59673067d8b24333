//! Tokens: created by clients, by cloning another one, or by a login.

use std::time::Duration;

use api::{
    acl::Secret,
    acl_record::{self, AclDefinition, Grants, NodeIdentity, Timestamp, Token, fields},
    catalog::Text,
    rpc::{
        Operation, RpcError,
        acl::{AclKind, AclVerb, AclWrite},
    },
};
use primitives::duration;
use rand::rngs::StdRng;
use serde_json::{Map, Value};
use state::{WriteOp, acl::AclRecordId, record_table::RecordKey};
use topology::Datacenter;
use uuid::Uuid;

use super::{Prepared, WriteContext, check_same_id, grants, new_id, set};

/// Limits for the lifetime of tokens that expire, as in Consul.
const TTL_MIN: Duration = Duration::from_secs(60);
const TTL_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// A token as clients write it. Only new tokens can have a lifetime.
struct TokenFields {
    token: Token,
    ttl: Option<Duration>,
    /// Whether the field was given: some clients omit it in updates.
    has_local: bool,
}

pub(super) fn prepare(
    change: &AclWrite,
    existing: Option<&AclDefinition>,
    cx: WriteContext<'_>,
    random: &mut StdRng,
) -> Result<AclDefinition, RpcError> {
    let fields = fields::parse(&change.body, fields::TOKEN)?;
    let token = match (change.verb, existing.and_then(|it| Some((it, it.as_token()?)))) {
        (AclVerb::Clone, Some((_, original))) => clone(original, fields, cx, random)?,
        (_, Some((definition, original))) => update(definition, original, fields, cx)?,
        (_, None) => {
            let given = TokenFields::parse(fields)?;
            if !given.token.local && !cx.is_primary {
                return Err(bad("Cannot upsert global tokens within this datacenter"));
            }
            if change.verb == AclVerb::Import {
                import(&change.id, given.token, cx)?
            } else if given.token.auth_method.is_empty() {
                create(given, cx, random)?
            } else {
                return Err(bad("AuthMethod field is disallowed outside of login"));
            }
        }
    };
    Ok(AclDefinition::token(token))
}

/// Returns the command that creates the token of a login. `token` is JSON like that of a client. Outside
/// the primary datacenter, the command for a global token belongs to [`crate::acl::global_logins`].
pub fn prepare_login(
    token: Value,
    cx: WriteContext<'_>,
    random: &mut StdRng,
) -> Result<WriteOp, RpcError> {
    let fields = fields::parse(&token.to_string(), fields::TOKEN)?;
    let token = create(TokenFields::parse(fields)?, cx, random)?;
    set(AclDefinition::token(token), true, cx)
}

/// Returns the command that creates a token for the agent of a node, which a server configures
/// (`auto_config`). An agent that starts again gets the same token.
pub fn prepare_agent_token(
    node: &Text,
    datacenter: &Datacenter,
    cx: WriteContext<'_>,
    random: &mut StdRng,
) -> Result<Prepared, RpcError> {
    let identity = NodeIdentity { node_name: node.clone(), datacenter: datacenter.as_str().into() };
    let token = Token {
        description: acl_record::AUTO_CONFIG.into(),
        grants: Grants { node_identities: vec![identity], ..Grants::default() },
        local: true,
        ..Token::default()
    };
    let existing = cx.acl.local().of_kind(acl_record::TOKEN).find(|record| {
        record.definition.as_token().is_some_and(|it| {
            it.description == token.description && it.grants == token.grants && it.roles.is_empty()
        })
    });
    if let Some(record) = existing {
        return Ok(Prepared::Existing(AclRecordId::of(&record.definition)));
    }
    let token = create(TokenFields { token, ttl: None, has_local: true }, cx, random)?;
    set(AclDefinition::token(token), true, cx).map(Prepared::Write)
}

/// Returns the command that deletes the token of the request, if a login has created it.
pub fn prepare_logout(cx: WriteContext<'_>) -> Result<Prepared, RpcError> {
    let record = cx.acl.token(cx.token).ok_or_else(RpcError::token_not_found)?;
    let login = record.definition.as_token().filter(|token| !token.auth_method.is_empty());
    let Some(token) = login else {
        let text = "Permission denied: token wasn't created via login";
        return Err(RpcError::Denied(text.to_owned()));
    };
    if !token.local && !cx.is_primary {
        return Ok(Prepared::ForPrimary(Operation::AclLogout));
    }
    let keys = vec![RecordKey::new(record.definition.kind(), record.definition.id())];
    Ok(Prepared::Write(WriteOp::AclDelete { keys }))
}

impl TokenFields {
    fn parse(mut fields: Map<String, Value>) -> Result<Self, RpcError> {
        let ttl = match fields.remove("ExpirationTTL") {
            Some(Value::String(text)) => {
                Some(duration::parse(&text).map_err(|error| bad(error.to_string()))?)
            }
            _ => None,
        };
        let has_local = fields.contains_key("Local");
        Ok(Self { token: fields::convert(fields)?, ttl, has_local })
    }
}

fn create(
    given: TokenFields,
    cx: WriteContext<'_>,
    random: &mut StdRng,
) -> Result<Token, RpcError> {
    let TokenFields { token, ttl, .. } = given;
    let mut id = |given: &str, field: &str| -> Result<Text, RpcError> {
        match given {
            "" => Ok(new_id(random).to_string().into()),
            given => check_new_id(given, field, cx),
        }
    };
    let accessor_id = id(&token.accessor_id, "AccessorID")?;
    let secret_id = Secret::new(id(token.secret_id.expose(), "SecretID")?);
    let expiration_time = expiration(token.expiration_time, ttl, cx.now_ms)?;
    let create_time = Timestamp(cx.now_ms);
    linked(Token { accessor_id, secret_id, expiration_time, create_time, ..token }, cx)
}

/// Creates a token of another cluster with its IDs, its auth method, and the rest of its lifetime.
fn import(id: &Text, token: Token, cx: WriteContext<'_>) -> Result<Token, RpcError> {
    if token.is_expired(cx.now_ms) {
        return Err(bad("ExpirationTime cannot be before CreateTime"));
    }
    let accessor_id = check_new_id(id, "AccessorID", cx)?;
    let secret_id = Secret::new(check_new_id(token.secret_id.expose(), "SecretID", cx)?);
    linked(Token { accessor_id, secret_id, create_time: Timestamp(cx.now_ms), ..token }, cx)
}

fn clone(
    original: &Token,
    fields: Map<String, Value>,
    cx: WriteContext<'_>,
    random: &mut StdRng,
) -> Result<Token, RpcError> {
    if !original.auth_method.is_empty() {
        return Err(bad("Cannot clone a token created from an auth method"));
    }
    let given = fields.get("Description").and_then(Value::as_str);
    Ok(Token {
        accessor_id: new_id(random).to_string().into(),
        secret_id: Secret::new(new_id(random).to_string()),
        description: given.map_or_else(|| original.description.clone(), Text::from),
        create_time: Timestamp(cx.now_ms),
        ..original.clone()
    })
}

fn update(
    definition: &AclDefinition,
    original: &Token,
    mut fields: Map<String, Value>,
    cx: WriteContext<'_>,
) -> Result<Token, RpcError> {
    check_same_id(&mut fields, "AccessorID", "Token Accessor ID", definition)?;
    let id = definition.id();
    let TokenFields { token, ttl, has_local } = TokenFields::parse(fields)?;
    if !token.secret_id.is_empty() && token.secret_id != original.secret_id {
        return Err(bad("Changing a token's SecretID is not permitted"));
    }
    if has_local && token.local != original.local {
        return Err(bad(format!("Cannot toggle local mode of {id}")));
    }
    if !token.auth_method.is_empty() && token.auth_method != original.auth_method {
        return Err(bad(format!("Cannot change AuthMethod of {id}")));
    }
    let is_other_time =
        token.expiration_time.is_some_and(|_| token.expiration_time != original.expiration_time);
    if ttl.is_some() || is_other_time {
        return Err(bad(format!("Cannot change expiration time of {id}")));
    }
    let changed = Token {
        // Clients that do not know the name must not remove it.
        name: if token.name.is_empty() { original.name.clone() } else { token.name },
        description: token.description,
        grants: token.grants,
        roles: token.roles,
        ..original.clone()
    };
    linked(changed, cx)
}

/// Validates the links of a token.
fn linked(token: Token, cx: WriteContext<'_>) -> Result<Token, RpcError> {
    let mut identities = token.grants.service_identities.iter();
    if token.local
        && let Some(identity) = identities.find(|it| !it.datacenters.is_empty())
    {
        return Err(bad(format!(
            "Service identity {:?} cannot specify a list of datacenters on a local token",
            identity.service_name
        )));
    }
    let roles = grants::resolve_links(AclKind::Role, &token.roles, cx)?;
    let grants = grants::resolve(token.grants, cx)?;
    Ok(Token { roles, grants, ..token })
}

/// Validates an accessor ID or a secret that the client has chosen.
pub(super) fn check_new_id(id: &str, field: &str, cx: WriteContext<'_>) -> Result<Text, RpcError> {
    let reason = match Uuid::try_parse(id) {
        Err(_) => "not a valid UUID",
        Ok(_) if acl_record::is_reserved(id) => "UUIDs with this prefix are reserved",
        Ok(_)
            if cx.acl.get(AclKind::Token, id).is_some()
                || cx.acl.token(&Secret::new(id)).is_some() =>
        {
            return Err(bad(format!("Invalid Token: {field} is already in use")));
        }
        Ok(_) => return Ok(id.into()),
    };
    Err(bad(format!("Invalid Token: {field} - {reason}")))
}

fn expiration(
    time: Option<Timestamp>,
    ttl: Option<Duration>,
    now_ms: u64,
) -> Result<Option<Timestamp>, RpcError> {
    let left = match (time, ttl) {
        (None, None) => return Ok(None),
        (Some(_), Some(_)) => {
            return Err(bad("Token Expiration TTL and Expiration Time cannot both be set"));
        }
        (None, Some(ttl)) => ttl,
        (Some(time), None) if time.0 < now_ms => {
            return Err(bad("ExpirationTime cannot be before CreateTime"));
        }
        (Some(time), None) => Duration::from_millis(time.0 - now_ms),
    };
    let [left_text, min, max] = [left, TTL_MIN, TTL_MAX].map(duration::format);
    let limit = match left {
        left if left > TTL_MAX => format!("more than {max}"),
        left if left < TTL_MIN => format!("less than {min}"),
        left => {
            let left_ms = duration::millis(left);
            return Ok(Some(Timestamp(now_ms.saturating_add(left_ms))));
        }
    };
    Err(bad(format!("ExpirationTime cannot be {limit} in the future (was {left_text})")))
}

fn bad(text: impl Into<String>) -> RpcError {
    RpcError::Bad(text.into())
}

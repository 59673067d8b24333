//! Auth methods and binding rules.

use api::{
    acl_record::{AclDefinition, LoginRecord, fields},
    error_text::ALREADY_EXISTS,
    rpc::{
        RpcError,
        acl::{AclKind, AclWrite},
    },
};
use rand::rngs::StdRng;
use serde_json::{Map, Value};

use super::{WriteContext, check_name, check_same_id, set_new_id};
use crate::acl::login::{AuthMethod, BindingRule, TokenLocality};

/// Longest name of an auth method, as in Consul.
const NAME_LEN_MAX: usize = 128;

pub(super) fn prepare_auth_method(
    change: &AclWrite,
    existing: Option<&AclDefinition>,
    cx: WriteContext<'_>,
) -> Result<AclDefinition, RpcError> {
    let mut fields = fields::parse(&change.body, fields::AUTH_METHOD)?;
    if let Some(existing) = existing {
        check_same_id(&mut fields, "Name", "Auth method name", existing)?;
        keep(&mut fields, existing, "Type", "Changing an auth method's type is not permitted")?;
    }
    let record = Value::Object(fields);
    let method = AuthMethod::parse(&record)?;
    check_name("Auth Method", &method.name, NAME_LEN_MAX)?;
    if existing.is_none() && cx.acl.get(AclKind::AuthMethod, &method.name).is_some() {
        let text = format!("Invalid Auth Method: {:?} {ALREADY_EXISTS}", method.name);
        return Err(RpcError::Bad(text));
    }
    // A former primary keeps its auth methods, and must be able to replace their keys.
    let stored = existing.and_then(AclDefinition::as_login_record);
    let was_global = stored.is_some_and(|stored| stored.has_global_tokens());
    if method.locality == TokenLocality::Global && !cx.is_primary && !was_global {
        let text = "Invalid Auth Method: TokenLocality 'global' can only be used in the primary datacenter";
        return Err(RpcError::Bad(text.to_owned()));
    }
    Ok(AclDefinition::auth_method(to_record(record)))
}

pub(super) fn prepare_binding_rule(
    change: &AclWrite,
    existing: Option<&AclDefinition>,
    cx: WriteContext<'_>,
    random: &mut StdRng,
) -> Result<AclDefinition, RpcError> {
    let invalid = |reason: String| RpcError::Bad(format!("Invalid Binding Rule: {reason}"));
    let mut fields = fields::parse(&change.body, fields::BINDING_RULE)?;
    match existing {
        Some(existing) => {
            check_same_id(&mut fields, "ID", "Binding rule ID", existing)?;
            let refusal = "the AuthMethod field of an existing binding rule is immutable";
            keep(&mut fields, existing, "AuthMethod", refusal)?;
        }
        None => set_new_id(&mut fields, change, "Binding rule ID", random)?,
    }
    let name = fields.get("AuthMethod").and_then(Value::as_str).unwrap_or_default();
    if name.is_empty() {
        return Err(invalid("no AuthMethod is set".to_owned()));
    }
    let method = cx.acl.auth_method(name);
    let method = method.ok_or_else(|| invalid(format!("cannot find auth method {name:?}")))?;
    let method = AuthMethod::parse(&Value::Object(method.0.clone()))?;
    let record = Value::Object(fields);
    BindingRule::parse(&record, &method)?;
    Ok(AclDefinition::binding_rule(to_record(record)))
}

/// Keeps a field that cannot be changed.
fn keep(
    fields: &mut Map<String, Value>,
    existing: &AclDefinition,
    field: &str,
    refusal: &str,
) -> Result<(), RpcError> {
    let value = existing.as_login_record().map(|record| record.text(field)).unwrap_or_default();
    match fields.insert(field.to_owned(), value.into()) {
        Some(Value::String(given)) if given != value => Err(RpcError::Bad(refusal.to_owned())),
        _ => Ok(()),
    }
}

fn to_record(record: Value) -> LoginRecord {
    match record {
        Value::Object(fields) => LoginRecord(fields),
        _ => LoginRecord(Map::new()),
    }
}

//! Turns requests that change records into commands.
//!
//! The leader validates a request, and chooses IDs, secrets and times, so that all servers apply the
//! same command. The state checks again whether the record still exists and its name is free, because
//! other requests may have been applied in the meantime.

mod grants;
mod login_record;
mod policy;
mod token;

pub mod bootstrap;

use api::{
    acl::Secret,
    acl_record::{self, AclDefinition},
    rpc::{
        Operation, RpcError,
        acl::{AclKind, AclScope, AclVerb, AclWrite},
    },
};
use rand::{RngExt, SeedableRng, rngs::StdRng, rngs::SysRng};
use serde_json::{Map, Value};
use state::{
    WriteOp,
    acl::{AclRecordId, AclTable},
    record_table::RecordKey,
};
use uuid::{Builder, Uuid};

pub use token::{prepare_agent_token, prepare_login, prepare_logout};

/// Longest names, as in Consul.
pub(super) const POLICY_NAME_LEN_MAX: usize = 128;
pub(super) const ROLE_NAME_LEN_MAX: usize = 256;

/// What a write depends on besides the request.
#[derive(Debug, Clone, Copy)]
pub struct WriteContext<'a> {
    pub acl: &'a AclTable,
    /// Whether this is the primary datacenter, which writes global records.
    pub is_primary: bool,
    /// The token of the request.
    pub token: &'a Secret,
    /// Unix time in milliseconds.
    pub now_ms: u64,
}

/// What to do for a request.
#[derive(Debug, PartialEq)]
pub enum Prepared {
    Write(WriteOp),
    /// Send this to the primary datacenter, because it writes the token.
    ForPrimary(Operation),
    /// There is no such record.
    Absent,
    /// Nothing has to be written: answer with this record.
    Existing(AclRecordId),
}

/// Creates the source of IDs and secrets. It must not be predictable.
pub fn secure_random() -> Result<StdRng, RpcError> {
    StdRng::try_from_rng(&mut SysRng).map_err(|error| {
        RpcError::Failed(format!("the system provides no random numbers: {error}"))
    })
}

/// Validates a request, and returns the command for it.
pub fn prepare(
    change: &AclWrite,
    cx: WriteContext<'_>,
    random: &mut StdRng,
) -> Result<Prepared, RpcError> {
    if change.verb == AclVerb::Clone && change.kind != AclKind::Token {
        return Err(RpcError::Bad("only tokens can be cloned".to_owned()));
    }
    let existing = match change.verb {
        AclVerb::Create => None,
        AclVerb::Import => cx.acl.get(change.kind, &change.id),
        AclVerb::Update | AclVerb::Delete | AclVerb::Clone => {
            let found = cx.acl.get(change.kind, &change.id);
            let is_here = found.as_ref().is_some_and(|record| is_local(&record.definition));
            // Auth methods and binding rules of other datacenters are never changed from here.
            if change.kind == AclKind::Token && !is_here && !cx.is_primary {
                let change = AclWrite { scope: AclScope::Global, ..change.clone() };
                return Ok(Prepared::ForPrimary(Operation::AclWrite(change)));
            }
            match found {
                None => return Ok(Prepared::Absent),
                found => found,
            }
        }
    };
    let existing = existing.as_ref().map(|record| &record.definition);
    if let (AclVerb::Delete, Some(record)) = (change.verb, existing) {
        return delete(change.kind, record, cx).map(Prepared::Write);
    }
    let definition = match change.kind {
        AclKind::Token => token::prepare(change, existing, cx, random)?,
        AclKind::Policy => policy::prepare_policy(change, existing, cx, random)?,
        AclKind::Role => policy::prepare_role(change, existing, cx, random)?,
        AclKind::AuthMethod => login_record::prepare_auth_method(change, existing, cx)?,
        AclKind::BindingRule => login_record::prepare_binding_rule(change, existing, cx, random)?,
    };
    let new = match change.verb {
        AclVerb::Create | AclVerb::Clone => true,
        AclVerb::Import => existing.is_none(),
        AclVerb::Update | AclVerb::Delete => false,
    };
    set(definition, new, cx).map(Prepared::Write)
}

/// Returns the command that writes a record, if there is enough room for it.
fn set(definition: AclDefinition, new: bool, cx: WriteContext<'_>) -> Result<WriteOp, RpcError> {
    cx.acl.check_capacity(&definition).inspect_err(|_| api::limits::exceeded("acl_records"))?;
    Ok(WriteOp::AclSet { definition, new })
}

fn delete(
    kind: AclKind,
    record: &AclDefinition,
    cx: WriteContext<'_>,
) -> Result<WriteOp, RpcError> {
    let refuse = |reason: &str| Err(RpcError::Bad(reason.to_owned()));
    if acl_record::builtin(record.kind(), record.id()).is_some() {
        return refuse(match kind {
            AclKind::Token => "Delete operation not permitted on the anonymous token",
            _ => "Delete operation not permitted on the builtin policies",
        });
    }
    if record.as_token().is_some_and(|token| token.secret_id == *cx.token) {
        return refuse("Deletion of the request's authorization token is not permitted");
    }
    let keys = vec![RecordKey::new(record.kind(), record.id())];
    Ok(WriteOp::AclDelete { keys })
}

/// Tells whether a token is only valid in this datacenter.
fn is_local(definition: &AclDefinition) -> bool {
    definition.as_token().is_some_and(|token| token.local)
}

fn new_id(random: &mut StdRng) -> Uuid {
    Builder::from_random_bytes(random.random()).into_uuid()
}

/// Sets the ID of a new record: a random one, or that of an imported record.
fn set_new_id(
    fields: &mut Map<String, Value>,
    change: &AclWrite,
    id_name: &str,
    random: &mut StdRng,
) -> Result<(), RpcError> {
    let id = match change.verb {
        AclVerb::Import if Uuid::try_parse(&change.id).is_err() => {
            return Err(RpcError::Bad(format!("{id_name} {:?} is not a valid UUID", change.id)));
        }
        AclVerb::Import => (*change.id).into(),
        _ if fields.contains_key("ID") => {
            return Err(RpcError::Bad(format!("Cannot specify the {id_name} of a new record")));
        }
        _ => new_id(random).to_string().into(),
    };
    fields.insert("ID".to_owned(), id);
    Ok(())
}

/// Compares the ID in the body of an update with the one in the path, and returns the latter.
fn check_same_id(
    fields: &mut Map<String, Value>,
    field: &str,
    what: &str,
    existing: &AclDefinition,
) -> Result<(), RpcError> {
    let id = &**existing.id();
    match fields.insert(field.to_owned(), id.into()) {
        Some(Value::String(given)) if !given.eq_ignore_ascii_case(id) => {
            Err(RpcError::Bad(format!("{what} in URL and payload do not match")))
        }
        _ => Ok(()),
    }
}

/// Tells whether a name only has letters, digits, `-` and `_`, and a permitted length.
pub(super) fn is_record_name(name: &str, len_max: usize) -> bool {
    (1..=len_max).contains(&name.len())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '_'))
}

fn check_name(what: &str, name: &str, len_max: usize) -> Result<(), RpcError> {
    let reason = match name {
        "" => "no Name is set".to_owned(),
        name if !is_record_name(name, len_max) => format!(
            "invalid Name. Only alphanumeric characters, '-' and '_' are allowed, at most {len_max}"
        ),
        _ => return Ok(()),
    };
    Err(RpcError::Bad(format!("Invalid {what}: {reason}")))
}

#[cfg(test)]
mod tests;

//! Policies and roles.

use std::sync::Arc;

use api::{
    acl_record::{self, AclDefinition, Policy, Role, fields, rules},
    error_text::ALREADY_EXISTS,
    json_record::ObjectSchema,
    rpc::{RpcError, acl::AclWrite},
};
use rand::rngs::StdRng;
use serde_json::{Map, Value};

use super::{
    POLICY_NAME_LEN_MAX, ROLE_NAME_LEN_MAX, WriteContext, check_name, check_same_id, grants,
    set_new_id,
};

pub(super) fn prepare_policy(
    change: &AclWrite,
    existing: Option<&AclDefinition>,
    cx: WriteContext<'_>,
    random: &mut StdRng,
) -> Result<AclDefinition, RpcError> {
    let fields = parse(change, fields::POLICY, "Policy ID", existing, random)?;
    let policy: Policy = fields::convert(fields)?;
    if let Some(builtin) = acl_record::builtin(acl_record::POLICY, &policy.id) {
        let rules = builtin.as_policy().map(|builtin| &builtin.rules);
        if rules != Some(&policy.rules) || !policy.datacenters.is_empty() {
            let text = "Changing the Rules or Datacenters of a builtin policy is not permitted";
            return Err(RpcError::Bad(text.to_owned()));
        }
    }
    let is_renamed = existing.and_then(AclDefinition::unique_name) != Some(&policy.name);
    if is_renamed {
        check_name("Policy", &policy.name, POLICY_NAME_LEN_MAX)?;
    }
    grants::check_datacenters("Invalid Policy: Datacenters", &policy.datacenters)?;
    let parsed = rules::parse(&policy.rules).map_err(|error| RpcError::Bad(error.to_string()))?;
    // Such a rule may restrict the other rules of a token, which would grant too much without it.
    if let Some(name) = parsed.enterprise.first() {
        return Err(RpcError::Bad(format!(
            "Invalid Policy: {name} is a feature of Consul Enterprise, and would not be enforced: remove \
             the block, and write the rules that you need without it"
        )));
    }
    let policy = Policy { rule_set: Arc::new(parsed.rules), ..policy };
    check_is_free(AclDefinition::policy(policy), "Policy: A Policy", cx)
}

pub(super) fn prepare_role(
    change: &AclWrite,
    existing: Option<&AclDefinition>,
    cx: WriteContext<'_>,
    random: &mut StdRng,
) -> Result<AclDefinition, RpcError> {
    let fields = parse(change, fields::ROLE, "Role ID", existing, random)?;
    let role: Role = fields::convert(fields)?;
    check_name("Role", &role.name, ROLE_NAME_LEN_MAX)?;
    let grants = grants::resolve(role.grants, cx)?;
    check_is_free(AclDefinition::role(Role { grants, ..role }), "Role: A Role", cx)
}

/// Parses the fields of a record, and sets its ID.
fn parse(
    change: &AclWrite,
    schema: ObjectSchema,
    id_name: &str,
    existing: Option<&AclDefinition>,
    random: &mut StdRng,
) -> Result<Map<String, Value>, RpcError> {
    let mut fields = fields::parse(&change.body, schema)?;
    match existing {
        Some(existing) => check_same_id(&mut fields, "ID", id_name, existing)?,
        None => set_new_id(&mut fields, change, id_name, random)?,
    }
    Ok(fields)
}

/// Rejects a name that another record has.
fn check_is_free(
    definition: AclDefinition,
    what: &str,
    cx: WriteContext<'_>,
) -> Result<AclDefinition, RpcError> {
    match cx.acl.namesake(&definition) {
        None => Ok(definition),
        Some(name) => {
            Err(RpcError::Bad(format!("Invalid {what} with Name {name:?} {ALREADY_EXISTS}")))
        }
    }
}

//! Validates what tokens and roles link to.

use api::{
    acl_record::{Grants, Link, template},
    catalog::Text,
    rpc::{RpcError, acl::AclKind},
};
use topology::Datacenter;

use super::WriteContext;

/// Resolves names to IDs, and removes duplicates.
pub(super) fn resolve(grants: Grants, cx: WriteContext<'_>) -> Result<Grants, RpcError> {
    for identity in &grants.service_identities {
        let name = &identity.service_name;
        check_identity("Service identity", name)?;
        check_datacenters("Service identity's datacenter", &identity.datacenters)?;
    }
    for identity in &grants.node_identities {
        check_identity("Node identity", &identity.node_name)?;
        let datacenter = std::slice::from_ref(&identity.datacenter);
        check_datacenters("Node identity's datacenter", datacenter)?;
    }
    for policy in &grants.templated_policies {
        template::check(&policy.template_name, policy.name()).map_err(RpcError::Bad)?;
        check_datacenters("Templated policy's datacenter", &policy.datacenters)?;
    }
    Ok(Grants {
        policies: resolve_links(AclKind::Policy, &grants.policies, cx)?,
        service_identities: without_duplicates(grants.service_identities),
        node_identities: without_duplicates(grants.node_identities),
        templated_policies: without_duplicates(grants.templated_policies),
    })
}

/// Resolves links by name to links by ID, so that records can be renamed.
pub(super) fn resolve_links(
    kind: AclKind,
    links: &[Link],
    cx: WriteContext<'_>,
) -> Result<Vec<Link>, RpcError> {
    let what = if kind == AclKind::Policy { "policy" } else { "role" };
    let resolved = links.iter().map(|link| {
        let (found, by) = match &*link.id {
            "" => (cx.acl.find(kind, &link.name), format!("name {:?}", link.name)),
            id => (cx.acl.get(kind, id), format!("ID {id:?}")),
        };
        let missing = || RpcError::Bad(format!("No such ACL {what} with {by}"));
        Ok(Link::to_id(found.ok_or_else(missing)?.definition.id()))
    });
    Ok(without_duplicates(resolved.collect::<Result<_, RpcError>>()?))
}

fn check_identity(what: &str, name: &str) -> Result<(), RpcError> {
    if template::is_valid_name(name) {
        return Ok(());
    }
    Err(RpcError::Bad(match name {
        "" => format!("{what} is missing the name"),
        name => format!(
            "{what} {name:?} has an invalid name. Only lowercase alphanumeric characters, '-' and \
             '_' are allowed"
        ),
    }))
}

pub(super) fn check_datacenters(what: &str, datacenters: &[Text]) -> Result<(), RpcError> {
    for name in datacenters {
        Datacenter::new(&**name).map_err(|error| RpcError::Bad(format!("{what}: {error}")))?;
    }
    Ok(())
}

fn without_duplicates<T: PartialEq>(items: Vec<T>) -> Vec<T> {
    let mut unique = Vec::with_capacity(items.len());
    for item in items {
        if !unique.contains(&item) {
            unique.push(item);
        }
    }
    unique
}

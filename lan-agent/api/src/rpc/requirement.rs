//! The permissions that operations require. They are those of Consul's API documentation.

use crate::{
    acl::{Access, Permission, Resource},
    intention::WILDCARD,
};

/// What the token of a request must permit. The dispatch of the answering datacenter checks it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Requirement<'a> {
    /// Nothing: the answer is public, or the request contains its own credentials.
    Public,
    Permission(Permission<'a>),
    /// Everyone may ask. The answer contains only what the token may read.
    Filtered,
    /// Depends on records in the state, and is checked where they are read or changed.
    Records,
    /// Only servers may send the request.
    Server,
}

pub(super) fn exact(resource: Resource, access: Access, name: &str) -> Requirement<'_> {
    Requirement::Permission(Permission::exact(resource, access, name))
}

/// Changes all keys below a prefix.
pub(super) fn keys_below(prefix: &str) -> Requirement<'_> {
    Requirement::Permission(Permission::below(Resource::Key, Access::Write, prefix))
}

/// Changes a configuration entry.
pub(super) fn config_write<'a>(kind: &str, name: &'a str) -> Requirement<'a> {
    Requirement::Permission(config_entry_permission(Access::Write, kind, name))
}

/// Reads one configuration entry, or lists several.
pub(super) fn config_read<'a>(kind: Option<&str>, name: Option<&'a str>) -> Requirement<'a> {
    let (Some(kind), Some(name)) = (kind, name) else { return Requirement::Filtered };
    let permission = config_entry_read_permission(kind, name);
    permission.map_or(Requirement::Public, Requirement::Permission)
}

/// Concerns a resource as a whole.
pub(super) fn whole(resource: Resource, access: Access) -> Requirement<'static> {
    Requirement::Permission(Permission::new(resource, access))
}

/// Returns the permission to read a configuration entry; `None` if everyone may.
pub fn config_entry_read_permission<'a>(kind: &str, name: &'a str) -> Option<Permission<'a>> {
    match kind {
        "proxy-defaults" | "mesh" => None,
        "ingress-gateway" | "terminating-gateway" | "bound-api-gateway" => {
            Some(Permission::exact(Resource::Service, Access::Read, name))
        }
        _ => Some(config_entry_permission(Access::Read, kind, name)),
    }
}

/// Returns the permission for a configuration entry. [`config_entry_read_permission`] has the
/// exceptions for reading.
pub fn config_entry_permission<'a>(access: Access, kind: &str, name: &'a str) -> Permission<'a> {
    match kind {
        "service-defaults" | "service-resolver" | "service-router" | "service-splitter" => {
            Permission::exact(Resource::Service, access, name)
        }
        // Its intentions apply to every service.
        "service-intentions" if name == WILDCARD && access == Access::Write => {
            Permission::below(Resource::Intention, access, "")
        }
        "service-intentions" => Permission::exact(Resource::Intention, access, name),
        // Without a rule for the mesh, those for operators apply.
        _ => Permission::new(Resource::Mesh, access),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn config_entries_require_the_documented_permissions() {
        let write = |kind| config_entry_permission(Access::Write, kind, "a").to_string();
        let read = |kind| config_entry_read_permission(kind, "a").map(|it| it.to_string());
        for (kind, writes, reads) in [
            ("service-defaults", "'service:write' on \"a\"", Some("'service:read' on \"a\"")),
            ("service-resolver", "'service:write' on \"a\"", Some("'service:read' on \"a\"")),
            ("service-intentions", "'intention:write' on \"a\"", Some("'intention:read' on \"a\"")),
            ("proxy-defaults", "'mesh:write'", None),
            ("ingress-gateway", "'mesh:write'", Some("'service:read' on \"a\"")),
            ("api-gateway", "'mesh:write'", Some("'mesh:read'")),
        ] {
            assert_eq!((write(kind).as_str(), read(kind).as_deref()), (writes, reads), "{kind}");
        }
    }
}

//! A permission that a request requires.

use std::{borrow::Cow, fmt};

use serde::{Deserialize, Serialize};

primitives::named_enum! {
    /// What a rule is about, with the names of Consul's rules.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
    #[serde(rename_all = "snake_case")]
    pub enum Resource {
        Acl = "acl",
        Agent = "agent",
        Event = "event",
        /// Set within the rules of services. Without it, `read` and `write` of a service permit
        /// reading.
        Intention = "intention",
        Key = "key",
        Keyring = "keyring",
        /// Without a rule, those of `operator` apply.
        Mesh = "mesh",
        Node = "node",
        Operator = "operator",
        /// Without a rule, those of `operator` apply.
        Peering = "peering",
        Query = "query",
        Service = "service",
        Session = "session",
    }
}

impl Resource {
    /// Returns the form in which names are compared. Those of nodes and services are
    /// case-insensitive, as in the catalog.
    pub(crate) fn fold_name(self, name: &str) -> Cow<'_, str> {
        use Resource::{Agent, Intention, Node, Service, Session};
        let ignores_case = matches!(self, Agent | Intention | Node | Service | Session);
        let is_folded = || name.bytes().all(|byte| byte.is_ascii() && !byte.is_ascii_uppercase());
        if ignores_case && !is_folded() { name.to_lowercase().into() } else { name.into() }
    }

    /// Tells whether rules are about names of this resource, and not about all of it.
    pub fn has_names(self) -> bool {
        match self {
            Resource::Acl
            | Resource::Keyring
            | Resource::Mesh
            | Resource::Operator
            | Resource::Peering => false,
            Resource::Agent
            | Resource::Event
            | Resource::Intention
            | Resource::Key
            | Resource::Node
            | Resource::Query
            | Resource::Service
            | Resource::Session => true,
        }
    }
}

primitives::named_enum! {
    /// Each level includes the lower ones.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
    pub enum Access {
        Read = "read",
        /// Only for keys.
        List = "list",
        Write = "write",
    }
}

/// The names that a request is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Name<'a> {
    /// For resources without names ([`Resource::has_names`]).
    None,
    Exact(&'a str),
    /// Every name with this prefix. Empty for all names.
    Below(&'a str),
    /// At least one name.
    Any,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Permission<'a> {
    pub resource: Resource,
    pub access: Access,
    pub name: Name<'a>,
}

impl<'a> Permission<'a> {
    /// For resources without names.
    pub fn new(resource: Resource, access: Access) -> Self {
        Self { resource, access, name: Name::None }
    }

    pub fn exact(resource: Resource, access: Access, name: &'a str) -> Self {
        Self { resource, access, name: Name::Exact(name) }
    }

    /// For every name with a prefix.
    pub fn below(resource: Resource, access: Access, prefix: &'a str) -> Self {
        Self { resource, access, name: Name::Below(prefix) }
    }
}

/// As in permission errors: `'key:read' on "name"`.
impl fmt::Display for Permission<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "'{}:{}'", self.resource.as_str(), self.access.as_str())?;
        match self.name {
            Name::None => Ok(()),
            Name::Exact(name) => write!(f, " on {name:?}"),
            Name::Below("") => write!(f, " on every {}", self.resource.as_str()),
            Name::Below(prefix) => write!(f, " on everything below {prefix:?}"),
            Name::Any => write!(f, " on any {}", self.resource.as_str()),
        }
    }
}

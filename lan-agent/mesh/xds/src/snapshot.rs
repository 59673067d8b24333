//! The resources that one Envoy should have.

use std::{
    collections::BTreeMap,
    hash::{DefaultHasher, Hash, Hasher},
};

use bytes::Bytes;

use crate::messages::{
    Cluster, ClusterLoadAssignment, Listener, Named, RouteConfiguration, Secret,
};

/// In the order in which they are sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ResourceKind {
    Secret,
    Cluster,
    Endpoints,
    Listener,
    Routes,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Resource {
    /// A hash of the content, so that a restarted agent has the same one.
    pub(crate) version: String,
    pub(crate) content: Bytes,
    /// Whether it lacks something that the agent does not know yet. It is better than nothing, but
    /// does not replace a resource that lacks nothing.
    pub(crate) is_provisional: bool,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Snapshot {
    resources: [BTreeMap<String, Resource>; ResourceKind::ALL.len()],
    /// Otherwise, resources may only be missing because the agent does not know them yet.
    pub(crate) is_complete: bool,
}

impl ResourceKind {
    pub(crate) const ALL: [Self; 5] =
        [Self::Secret, Self::Cluster, Self::Endpoints, Self::Listener, Self::Routes];

    pub(crate) fn from_type_url(url: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.type_url() == url)
    }

    pub(crate) fn type_url(self) -> &'static str {
        match self {
            Self::Secret => Secret::TYPE_URL,
            Self::Cluster => Cluster::TYPE_URL,
            Self::Endpoints => ClusterLoadAssignment::TYPE_URL,
            Self::Listener => Listener::TYPE_URL,
            Self::Routes => RouteConfiguration::TYPE_URL,
        }
    }
}

impl Snapshot {
    pub(crate) fn of(&self, kind: ResourceKind) -> &BTreeMap<String, Resource> {
        &self.resources[kind as usize]
    }

    /// Adds a message of one of the [`ResourceKind`]s.
    pub(crate) fn add<M: Named>(&mut self, name: &str, message: &M, is_provisional: bool) {
        let Some(kind) = ResourceKind::from_type_url(M::TYPE_URL) else {
            unreachable!("only resources are added, not {}", M::TYPE_URL)
        };
        let content = Bytes::from(message.encode_to_vec());
        let mut hasher = DefaultHasher::new();
        content.hash(&mut hasher);
        let resource =
            Resource { version: format!("{:016x}", hasher.finish()), content, is_provisional };
        self.resources[kind as usize].insert(name.to_owned(), resource);
    }
}

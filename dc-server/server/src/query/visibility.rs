//! What a token can see of the records in an answer.
//!
//! Records are hidden before any other selection applies, so that filters reveal nothing about them.

use std::cell::Cell;

use api::{
    acl::{Access, Authorizer, Permission, Resource},
    catalog::Text,
};
use state::{
    catalog::CatalogHost,
    txn::{TxnCatalogResult, TxnResult},
};

use super::lookup::{PlacedCheck, PlacedInstance};

/// The kinds of ACL resources that decide which records of the catalog are visible.
pub(crate) const CATALOG: [Resource; 2] = [Resource::Node, Resource::Service];

/// Decides which records an answer contains, and notes whether any were hidden.
pub(super) struct Visibility<'a> {
    /// The token's permissions; `None` shows all records.
    authorizer: Option<&'a Authorizer>,
    /// Identifies what the token can see; 0 for everything.
    view: u64,
    hidden: Cell<bool>,
}

impl<'a> Visibility<'a> {
    /// `resources` are those that the records of the answer belong to.
    pub(super) fn new(authorizer: &'a Authorizer, resources: &[Resource]) -> Self {
        let view = authorizer.view(resources);
        Self { authorizer: Some(authorizer), view, hidden: Cell::new(false) }
    }

    /// Shows all records. Use it only for work whose result is not sent to a client.
    pub(super) fn unrestricted() -> Self {
        Self { authorizer: None, view: 0, hidden: Cell::new(false) }
    }

    /// Identifies what the token can see; 0 for everything.
    pub(super) fn view(&self) -> u64 {
        self.view
    }

    pub(super) fn shows_all(&self) -> bool {
        self.view == 0
    }

    /// Returns whether a record was hidden.
    pub(super) fn has_hidden(&self) -> bool {
        self.hidden.get()
    }

    /// Returns whether the client learns that records were hidden. Without a token it does not, as
    /// in Consul.
    pub(super) fn is_filtered(&self) -> bool {
        self.has_hidden() && self.authorizer.is_some_and(|it| !it.token().is_anonymous())
    }

    pub(super) fn shows(&self, permission: &Permission<'_>) -> bool {
        let visible = self.shows_all() || self.authorizer.is_none_or(|it| it.allows(permission));
        if !visible {
            self.hidden.set(true);
        }
        visible
    }

    /// Tells whether a key may be named in another record. Does not count as a hidden record.
    pub(super) fn may_name_key(&self, key: &str) -> bool {
        let permission = Permission::exact(Resource::Key, Access::Read, key);
        self.shows_all() || self.authorizer.is_none_or(|it| it.allows(&permission))
    }

    pub(super) fn shows_key(&self, key: &str) -> bool {
        self.shows(&Permission::exact(Resource::Key, Access::Read, key))
    }

    pub(super) fn shows_node(&self, node: &str) -> bool {
        self.shows(&Permission::exact(Resource::Node, Access::Read, node))
    }

    pub(super) fn shows_service(&self, service: &str) -> bool {
        self.shows(&Permission::exact(Resource::Service, Access::Read, service))
    }

    pub(super) fn shows_host(&self, host: &CatalogHost) -> bool {
        self.shows_all() || self.shows_node(&host.node().value.name)
    }

    pub(super) fn shows_instance(&self, (host, instance): &PlacedInstance<'_>) -> bool {
        self.shows_all()
            || self.shows_host(host) && self.shows_service(&instance.service().value.name)
    }

    /// Tells whether a result of a transaction is visible.
    pub(super) fn shows_result(&self, result: &TxnResult) -> bool {
        match result {
            TxnResult::Entry(entry) => self.shows_key(&entry.key),
            TxnResult::Record(TxnCatalogResult::Node(node)) => self.shows_node(&node.value.name),
            TxnResult::Record(TxnCatalogResult::Service(service)) => {
                self.shows_service(&service.value.name)
            }
            TxnResult::Record(TxnCatalogResult::Check { node, check, .. }) => {
                match &*check.value.service_name {
                    "" => self.shows_node(node),
                    service => self.shows_service(service),
                }
            }
        }
    }

    /// The checks of a node are visible with the node, those of a service also require the service.
    pub(super) fn shows_check(&self, (host, check): &PlacedCheck<'_>) -> bool {
        let service: &Text = &check.value.service_name;
        self.shows_all()
            || self.shows_host(host) && (service.is_empty() || self.shows_service(service))
    }
}

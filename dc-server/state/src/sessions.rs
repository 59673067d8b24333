//! The sessions of a datacenter.
//!
//! A session belongs to a node and depends on some of its checks. It does not change: it is created
//! once, and ends when its node, its checks or its TTL do, or when it is destroyed. Only the leader
//! knows when the TTL expires.

use std::sync::Arc;

use api::{
    catalog::{CheckStatus, Text, fold},
    rpc::{RpcError, session::SessionDefinition},
};
use imbl::{OrdMap, OrdSet, ordmap::DiffItem};
use serde::{Deserialize, Serialize};

use super::{
    ChangeSet,
    catalog::{Catalog, CatalogHost, CatalogPart, FoldedKey, WriteRejection},
    range_after,
};

/// Maximum size of all sessions together: more than a hundred thousand.
pub const BYTES_MAX: usize = 64 * 1024 * 1024;

/// Approximate size of a session without its texts.
const FRAME_LEN: usize = 512;

/// Approximate size of a dependency on a check without its texts.
const CHECK_LEN: usize = 128;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Session {
    /// A UUID.
    #[serde(rename = "i")]
    pub id: Text,
    #[serde(rename = "d")]
    pub definition: SessionDefinition,
    #[serde(rename = "c")]
    pub create_index: u64,
    /// Whether checks of the type `session` follow it.
    #[serde(rename = "k", default, skip_serializing_if = "std::ops::Not::not")]
    pub sets_checks: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SessionTable {
    sessions: OrdMap<Text, Arc<Session>>,
    /// Nodes and the IDs of their sessions.
    by_node: OrdSet<(FoldedKey, Text)>,
    by_check: OrdSet<CheckDependency>,
    index: u64,
    bytes: usize,
}

/// A session that ends when a check is critical.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct CheckDependency {
    node: FoldedKey,
    check: FoldedKey,
    session: Text,
}

/// A difference between two versions of the table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SessionChange<'a> {
    Created(&'a Session),
    Ended(&'a Session),
}

impl Session {
    pub fn new(id: Text, definition: SessionDefinition, create_index: u64) -> Self {
        Self { id, definition, create_index, sets_checks: false }
    }

    fn check_ids(&self) -> impl Iterator<Item = &Text> {
        self.definition.node_checks.iter().chain(&self.definition.service_checks)
    }

    fn dependencies(&self) -> impl Iterator<Item = CheckDependency> {
        self.check_ids().map(|check| CheckDependency {
            node: fold(&self.definition.node),
            check: fold(check),
            session: self.id.clone(),
        })
    }
}

impl SessionTable {
    /// Returns the size as a percentage of the limit.
    pub fn used_percent(&self) -> usize {
        100 * self.bytes / BYTES_MAX
    }

    /// Returns the index at which a session was last created or ended, or acquired or lost a lock; 0
    /// before the first one.
    pub fn index(&self) -> u64 {
        self.index
    }

    pub fn len(&self) -> usize {
        self.sessions.len()
    }

    pub fn is_empty(&self) -> bool {
        self.sessions.is_empty()
    }

    pub fn get(&self, id: &str) -> Option<&Arc<Session>> {
        self.sessions.get(id)
    }

    /// Returns all sessions, sorted by ID.
    pub fn all(&self) -> impl Iterator<Item = &Arc<Session>> {
        self.sessions.values()
    }

    /// Returns the sessions of a node, whose name is case-insensitive, sorted by ID.
    pub fn of_node(&self, node: &Text) -> impl Iterator<Item = &Arc<Session>> + use<'_> {
        let node = fold(node);
        let from = (node.clone(), Text::default());
        let ids = self.by_node.range(from..).take_while(move |(other, _)| *other == node);
        ids.filter_map(|(_, id)| self.sessions.get(id))
    }

    /// Returns the sessions that were created or have ended since an earlier version of the table.
    /// This only visits the parts that differ, so it is cheap after each change.
    pub fn changes_since<'a>(
        &'a self,
        earlier: &'a Self,
    ) -> impl Iterator<Item = SessionChange<'a>> {
        earlier.sessions.diff(&self.sessions).map(|item| match item {
            DiffItem::Add(_, session) | DiffItem::Update { new: (_, session), .. } => {
                SessionChange::Created(session)
            }
            DiffItem::Remove(_, session) => SessionChange::Ended(session),
        })
    }

    /// Refuses a session that does not fit.
    pub fn check_capacity(&self, definition: &SessionDefinition) -> Result<(), RpcError> {
        if self.bytes + len(definition) > BYTES_MAX {
            Err(RpcError::TooLarge(format!(
                "too many sessions: together they may have at most {BYTES_MAX} bytes"
            )))
        } else {
            Ok(())
        }
    }

    /// Refuses a session whose node or checks are missing, or whose checks are critical.
    pub(super) fn check(
        Session { definition, sets_checks, .. }: &Session,
        catalog: &Catalog,
    ) -> Result<(), WriteRejection> {
        if definition.remote {
            return Ok(());
        }
        let Some(host) = catalog.host(&definition.node) else {
            return Err(WriteRejection::conflict("Missing node registration"));
        };
        let mut checks = definition.node_checks.iter().chain(&definition.service_checks);
        let is_own = |id: &str| {
            *sets_checks
                && host.check(id).is_some_and(|it| it.value.follows_session(&definition.name))
        };
        checks.try_for_each(|id| match host.check(id).map(|check| check.value.status) {
            None => Err(WriteRejection::conflict(format!("Missing check '{id}' registration"))),
            Some(CheckStatus::Critical) if !is_own(id) => {
                Err(WriteRejection::conflict(format!("Check '{id}' is in critical state")))
            }
            Some(_) => Ok(()),
        })
    }

    pub(super) fn create(&mut self, session: Session, touched: &mut ChangeSet) {
        debug_assert!(self.get(&session.id).is_none(), "a session is created only once");

        self.index = session.create_index;
        let session = Arc::new(session);
        touched.sessions.push(session.clone());
        self.insert(session);
    }

    /// Removes a session, and returns it if it existed.
    pub(super) fn remove(
        &mut self,
        index: u64,
        id: &str,
        touched: &mut ChangeSet,
    ) -> Option<Arc<Session>> {
        let session = self.sessions.remove(id)?;
        let listed = self.by_node.remove(&(fold(&session.definition.node), session.id.clone()));
        debug_assert!(listed.is_some(), "every session is listed under its node");
        for dependency in session.dependencies() {
            self.by_check.remove(&dependency);
        }
        self.bytes -= len(&session.definition);

        self.index = index;
        touched.sessions.push(session.clone());
        Some(session)
    }

    /// Counts a change of the keys that a session has locked as a change of the session, because
    /// answers about sessions list these keys.
    pub(super) fn record_lock_changes(&mut self, index: u64, touched: &mut ChangeSet) {
        touched.lock_holders.dedup();
        for session in touched.lock_holders.drain(..).filter_map(|id| self.sessions.get(&id)) {
            self.index = index;
            touched.sessions.push(session.clone());
        }
    }

    /// Returns the IDs of the sessions that the changed parts of the catalog have invalidated. May
    /// contain duplicates.
    pub(super) fn invalidated(&self, catalog: &Catalog, changed: &[CatalogPart]) -> Vec<Text> {
        let mut ids = Vec::new();
        if self.sessions.is_empty() {
            return ids;
        }
        for part in changed {
            match part {
                CatalogPart::Node(node) if catalog.host(node).is_none() => {
                    let local = self.of_node(node).filter(|session| !session.definition.remote);
                    ids.extend(local.map(|session| session.id.clone()));
                }
                CatalogPart::NodeChecks(node) => {
                    if let Some(host) = catalog.host(node) {
                        self.add_dependents_of_failed_checks(node, host, &mut ids);
                    }
                }
                _ => {}
            }
        }
        ids
    }

    /// Visits each check once, not each session: a node may have thousands of sessions.
    fn add_dependents_of_failed_checks(
        &self,
        node: &FoldedKey,
        host: &CatalogHost,
        ids: &mut Vec<Text>,
    ) {
        let from = |check| {
            let first = CheckDependency { node: node.clone(), check, session: Text::default() };
            self.by_check.range(first..).take_while(|found| found.node == *node)
        };
        let mut next = from(FoldedKey::default()).next();
        while let Some(CheckDependency { check, .. }) = next {
            let status = host.check(check).map(|check| check.value.status);
            if status.is_none_or(|status| status == CheckStatus::Critical) {
                let dependents = from(check.clone()).take_while(|found| found.check == *check);
                // The copy of a session of Consul keeps its checks only for the way back.
                let is_local = |id: &Text| self.get(id).is_some_and(|it| !it.definition.remote);
                ids.extend(dependents.map(|found| found.session.clone()).filter(is_local));
            }
            next = from(format!("{check}\0").into()).next();
        }
    }

    /// Returns the sessions after an ID, or all sessions, sorted by ID.
    pub fn after(&self, id: Option<&Text>) -> impl Iterator<Item = &Arc<Session>> {
        self.sessions.range::<_, str>(range_after(id)).map(|(_, session)| session)
    }

    pub fn restore(&mut self, session: Session) {
        self.insert(Arc::new(session));
    }

    pub fn restore_index(&mut self, index: u64) {
        self.index = index;
    }

    /// Returns the same sessions, created at `index`. This restarts their TTL.
    pub(super) fn restored(&self, index: u64) -> Self {
        let restore = |(id, session): (&Text, &Arc<Session>)| {
            let session = Session { create_index: index, ..Session::clone(session) };
            (id.clone(), Arc::new(session))
        };
        Self { sessions: self.sessions.iter().map(restore).collect(), index, ..self.clone() }
    }

    fn insert(&mut self, session: Arc<Session>) {
        self.by_node.insert((fold(&session.definition.node), session.id.clone()));
        for dependency in session.dependencies() {
            self.by_check.insert(dependency);
        }
        self.bytes += len(&session.definition);
        self.sessions.insert(session.id.clone(), session);
    }
}

fn len(definition: &SessionDefinition) -> usize {
    let checks = definition.node_checks.len() + definition.service_checks.len();
    FRAME_LEN + checks * CHECK_LEN + definition.written_len() + definition.ttl_text.len()
}

//! The records of access control: tokens, policies, roles, auth methods and binding rules.
//!
//! ```text
//! global   policies, roles, global tokens              written in the primary datacenter, replicated
//! local    local tokens, auth methods, binding rules   written here
//! ```
//!
//! Both are tables like that of configuration entries ([`super::record_table`]). Tokens are also
//! found by secret, policies and roles by name. After two clusters were joined, two records may have
//! the same name or secret. Then the one with the lowest ID is found.
//!
//! Built-in records exist without being stored ([`api::acl_record::builtin`]).

mod resolve;

use std::{ops::Bound, sync::Arc};

use api::{
    acl::Secret,
    acl_record::{
        self, AUTH_METHOD, AclContent, AclDefinition, BINDING_RULE, LoginRecord, POLICY, ROLE,
        TOKEN, Token,
    },
    catalog::{Text, fold},
    error_text::{ALREADY_EXISTS, UNKNOWN_TOKEN},
    rpc::{RpcError, acl::AclKind},
};
use imbl::OrdSet;
use serde::{Deserialize, Serialize};

pub use resolve::ResolvedToken;

use super::{
    catalog::{FoldedKey, WriteRejection},
    record_table::{
        Record, RecordDefinition, RecordKey, RecordTable, TableIndexes,
        changes::{ChangeTime, RecordChanges},
    },
    restore::RestoreScope,
};

pub type AclRecord = Record<AclDefinition>;

/// Identifies the record that a command has written.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AclRecordId {
    /// As in [`RecordKey`].
    #[serde(rename = "k")]
    pub kind: Text,
    #[serde(rename = "id")]
    pub id: Text,
}

#[derive(Debug, Clone, Default, PartialEq)]
pub struct AclTable {
    global: RecordTable<AclDefinition>,
    local: RecordTable<AclDefinition>,
    /// Secrets with accessor IDs.
    secrets: OrdSet<(Secret, FoldedKey)>,
    /// Kinds and names of policies and roles, with IDs.
    names: OrdSet<(Text, FoldedKey, FoldedKey)>,
    /// Expiration times of tokens, with accessor IDs.
    expirations: OrdSet<(u64, FoldedKey)>,
    /// Index at which the first management token was created; 0 if there is none.
    bootstrapped: u64,
}

/// The content of the table other than its records, for snapshots.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AclIndexes {
    #[serde(rename = "g", default)]
    global: TableIndexes,
    #[serde(rename = "l", default)]
    local: TableIndexes,
    #[serde(rename = "b", default)]
    bootstrapped: u64,
}

impl RecordDefinition for AclDefinition {
    const RECORDS: &'static str = "ACL records";

    /// About sixty thousand tokens.
    const BYTES_MAX: usize = 32 * 1024 * 1024;

    fn kind(&self) -> &Text {
        self.kind()
    }

    fn name(&self) -> &Text {
        self.id()
    }

    fn body(&self) -> &Text {
        self.body()
    }

    /// The IDs of policies and roles.
    fn links(&self) -> Vec<Text> {
        let links = match self.content() {
            AclContent::Token(token) => [&token.grants.policies[..], &token.roles].concat(),
            AclContent::Role(role) => role.grants.policies.to_vec(),
            AclContent::Policy(_) | AclContent::Login(_) | AclContent::Unknown => Vec::new(),
        };
        links.into_iter().map(|link| link.id).collect()
    }

    fn from_stored(kind: Text, name: Text, body: Text) -> Self {
        AclDefinition::from_stored(kind, name, body)
    }
}

impl AclRecordId {
    pub fn of(definition: &AclDefinition) -> Self {
        Self { kind: definition.kind().clone(), id: definition.id().clone() }
    }
}

impl AclIndexes {
    /// Returns the indexes of a table in which the first management token was created at `index`.
    pub(crate) fn bootstrapped_at(index: u64) -> Self {
        Self { bootstrapped: index, ..Self::default() }
    }

    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

impl AclTable {
    /// Returns the index of the last change of any record; 0 before the first one. It identifies the
    /// content for caches.
    pub fn index(&self) -> u64 {
        self.global.index().max(self.local.index())
    }

    /// Returns the index of the last change of a kind; 0 before the first one.
    pub fn index_of_kind(&self, kind: AclKind) -> u64 {
        let kind = acl_record::kind_name(kind);
        let indexes = [&self.global, &self.local].map(|table| table.last_change_of_kind(kind));
        indexes.into_iter().flatten().max().unwrap_or_default()
    }

    /// Returns the approximate size of all records in bytes.
    pub fn size(&self) -> usize {
        self.global.size() + self.local.size()
    }

    /// Returns the records that are the same in all datacenters.
    pub fn global(&self) -> &RecordTable<AclDefinition> {
        &self.global
    }

    /// Returns the records that only exist in this datacenter.
    pub fn local(&self) -> &RecordTable<AclDefinition> {
        &self.local
    }

    /// Returns the index that allows to create a management token again; `None` if none was created
    /// yet.
    pub fn reset_index(&self) -> Option<u64> {
        Some(self.bootstrapped).filter(|index| *index > 0)
    }

    /// Returns a record by its ID, including built-in ones.
    pub fn get(&self, kind: AclKind, id: &str) -> Option<Arc<AclRecord>> {
        let kind = acl_record::kind_name(kind);
        let stored = self.stored(kind, id).cloned();
        stored.or_else(|| acl_record::builtin(kind, &fold(&id.into())).map(builtin_record))
    }

    /// Returns a policy or a role by its name, including built-in ones.
    pub fn find(&self, kind: AclKind, name: &str) -> Option<Arc<AclRecord>> {
        let name = fold(&name.into());
        let stored = self.id_of_name(acl_record::kind_name(kind), &name);
        if let Some(id) = stored {
            return self.get(kind, &id);
        }
        self.builtins(kind).find(|record| {
            record.definition.unique_name().is_some_and(|built_in| fold(built_in) == name)
        })
    }

    /// Returns all records of a kind, including built-in ones.
    pub fn all(&self, kind: AclKind) -> impl Iterator<Item = Arc<AclRecord>> {
        let name = acl_record::kind_name(kind);
        let stored = self.global.of_kind(name).chain(self.local.of_kind(name)).cloned();
        self.builtins(kind).chain(stored)
    }

    /// Returns the stored records of a kind that have the policy or the role with this ID.
    pub fn linked_to(&self, kind: AclKind, id: &str) -> Vec<Arc<AclRecord>> {
        let kind = acl_record::kind_name(kind);
        let tables = [&self.global, &self.local];
        tables.into_iter().flat_map(|table| table.linked_to(kind, id)).cloned().collect()
    }

    /// Returns the built-in records that were not changed.
    fn builtins(&self, kind: AclKind) -> impl Iterator<Item = Arc<AclRecord>> {
        let kind = acl_record::kind_name(kind);
        let definitions = acl_record::builtins(kind).into_iter();
        let unchanged = definitions.filter(|built_in| self.stored(kind, built_in.id()).is_none());
        unchanged.map(builtin_record)
    }

    /// Returns the accessor IDs of all tokens with a secret.
    pub fn accessors_of<'a>(&'a self, secret: &'a Secret) -> impl Iterator<Item = &'a FoldedKey> {
        let from = Bound::Included((secret.clone(), FoldedKey::default()));
        let following = self.secrets.range((from, Bound::Unbounded));
        following.take_while(move |(found, _)| found == secret).map(|(_, accessor)| accessor)
    }

    /// Returns the token with a secret, even if it is expired. The empty secret belongs to the
    /// anonymous token.
    pub fn token(&self, secret: &Secret) -> Option<Arc<AclRecord>> {
        if secret.is_empty() || secret.expose() == acl_record::ANONYMOUS_SECRET {
            return self.get(AclKind::Token, api::acl::ANONYMOUS_ACCESSOR);
        }
        self.stored(TOKEN, self.accessors_of(secret).next()?).cloned()
    }

    /// Returns the accessor IDs of expired tokens that can be deleted in this datacenter. Only the
    /// primary one deletes global tokens.
    pub fn expired(&self, now_ms: u64, is_primary: bool) -> impl Iterator<Item = &FoldedKey> {
        let expired = self.expirations.iter().take_while(move |(time, _)| *time <= now_ms);
        let own = move |id: &&FoldedKey| is_primary || self.local.get(TOKEN, id).is_some();
        expired.map(|(_, id)| id).filter(own)
    }

    /// Refuses a record that does not fit.
    pub fn check_capacity(&self, definition: &AclDefinition) -> Result<(), RpcError> {
        if is_local(definition) {
            self.local.check_capacity(definition)
        } else {
            self.global.check_capacity(definition)
        }
    }

    /// Creates a record, or changes an existing one.
    pub fn set(
        &mut self,
        index: u64,
        time: ChangeTime,
        definition: &AclDefinition,
        is_new: bool,
        touched: &mut Vec<RecordKey>,
    ) -> Result<AclRecordId, WriteRejection> {
        self.check(definition, is_new)?;
        self.change(touched, |table, touched| {
            let records = if is_local(definition) { &mut table.local } else { &mut table.global };
            records.set(index, time, definition, None, touched);
        });
        Ok(AclRecordId::of(definition))
    }

    /// Creates the first management token. Later ones require the index of the last time.
    pub(super) fn bootstrap(
        &mut self,
        index: u64,
        time: ChangeTime,
        token: &AclDefinition,
        reset_index: u64,
        touched: &mut Vec<RecordKey>,
    ) -> Result<AclRecordId, WriteRejection> {
        let bootstrapped = self.bootstrapped;
        if bootstrapped != reset_index {
            return Err(WriteRejection::invalid(format!(
                "ACL bootstrap no longer allowed (reset index: {bootstrapped})"
            )));
        }
        let created = self.set(index, time, token, true, touched)?;
        self.bootstrapped = index;
        Ok(created)
    }

    /// Deletes records. Those that do not exist are skipped. With an auth method, its binding rules
    /// and the tokens of its logins are deleted.
    pub(super) fn delete(
        &mut self,
        index: u64,
        time: ChangeTime,
        keys: &[RecordKey],
        touched: &mut Vec<RecordKey>,
    ) {
        let methods = keys.iter().filter(|key| &*key.kind == AUTH_METHOD);
        let dependent: Vec<_> = methods.flat_map(|method| self.dependents(&method.name)).collect();
        self.change(touched, |table, touched| {
            for key in keys.iter().chain(&dependent) {
                table.local.delete(index, time, key, None, touched);
                table.local.forget_deletions();
                table.global.delete(index, time, key, None, touched);
            }
        });
    }

    /// Applies changes of global records from another datacenter.
    pub(super) fn replicate(
        &mut self,
        index: u64,
        changes: &RecordChanges,
        touched: &mut Vec<RecordKey>,
    ) {
        self.change(touched, |table, touched| table.global.replicate(index, changes, touched));
        // Otherwise everyone could create a management token after this datacenter was promoted.
        if self.bootstrapped == 0 && self.global.of_kind(TOKEN).next().is_some() {
            self.bootstrapped = index;
        }
    }

    /// Returns everything that is not part of a record.
    pub fn indexes(&self) -> AclIndexes {
        let global = self.global.indexes();
        let local = self.local.indexes();
        AclIndexes { global, local, bootstrapped: self.bootstrapped }
    }

    /// Restores the table from its parts, as stored in a snapshot.
    pub fn from_parts(
        mut global: RecordTable<AclDefinition>,
        mut local: RecordTable<AclDefinition>,
        indexes: AclIndexes,
    ) -> Self {
        global.restore_indexes(indexes.global);
        local.restore_indexes(indexes.local);
        local.forget_deletions();
        let bootstrapped = indexes.bootstrapped;
        let mut table = Self { global, local, bootstrapped, ..Self::default() };
        let records: Vec<_> = table.global.all().chain(table.local.all()).cloned().collect();
        records.iter().for_each(|record| table.update_lookups(record, true));
        table
    }

    /// Returns the records of `snapshot` as changes of this table at `time`.
    pub fn replaced(
        &self,
        index: u64,
        time: ChangeTime,
        snapshot: &Self,
        scope: RestoreScope,
    ) -> Self {
        let local = self.local.replaced(index, time, &snapshot.local);
        let (global, is_bootstrapped) = match scope {
            RestoreScope::Primary => {
                let global = self.global.replaced(index, time, &snapshot.global);
                (global, self.bootstrapped > 0 || snapshot.bootstrapped > 0)
            }
            RestoreScope::Secondary => (self.global.clone(), self.bootstrapped > 0),
        };
        // Without this, everyone could create a management token after an early snapshot.
        let bootstrapped = if is_bootstrapped { index } else { 0 };
        let indexes = AclIndexes { global: global.indexes(), local: local.indexes(), bootstrapped };
        Self::from_parts(global, local, indexes)
    }

    /// Adds the tokens that `auto_config` has created in the `replaced` table. After a rebuild, the agents enrol again at
    /// once, so a snapshot of the earlier cluster does not have the tokens that they use now.
    pub(super) fn keep_agent_tokens(&mut self, index: u64, time: ChangeTime, replaced: &Self) {
        for record in replaced.local.of_kind(TOKEN) {
            let token = record.definition.as_token();
            if token.is_some_and(|token| &*token.description == acl_record::AUTO_CONFIG) {
                // It only fails if the snapshot has a token with the same ID or secret.
                let _ = self.set(index, time, &record.definition, true, &mut Vec::new());
            }
        }
    }

    /// Returns a stored record. IDs are case-insensitive.
    pub fn stored(&self, kind: &str, id: &str) -> Option<&Arc<AclRecord>> {
        self.local.get(kind, id).or_else(|| self.global.get(kind, id))
    }

    fn id_of_name(&self, kind: &str, name: &FoldedKey) -> Option<FoldedKey> {
        let from = Bound::Included((kind.into(), name.clone(), FoldedKey::default()));
        let (found_kind, found, id) = self.names.range((from, Bound::Unbounded)).next()?;
        (&**found_kind == kind && found == name).then(|| id.clone())
    }

    /// Returns the name of a policy or a role if another one has it.
    pub fn namesake<'a>(&self, definition: &'a AclDefinition) -> Option<&'a Text> {
        let name = definition.unique_name()?;
        let kind = if &**definition.kind() == POLICY { AclKind::Policy } else { AclKind::Role };
        let other = self.find(kind, name)?;
        (fold(other.definition.id()) != fold(definition.id())).then_some(name)
    }

    /// Rejects records that conflict with others.
    fn check(&self, definition: &AclDefinition, is_new: bool) -> Result<(), WriteRejection> {
        let kind = definition.kind();
        let id = definition.id();
        let stored = self.stored(kind, id);
        if stored.is_some_and(|record| is_local(&record.definition) != is_local(definition)) {
            return Err(WriteRejection::invalid(format!("Cannot toggle local mode of {id}")));
        }
        let exists = stored.is_some() || acl_record::builtin(kind, id).is_some();
        match (is_new, exists) {
            (true, true) => {
                return Err(WriteRejection::invalid(format!("{kind} {id} {ALREADY_EXISTS}")));
            }
            (false, false) => {
                return Err(WriteRejection::invalid(format!("cannot find {kind} {id}")));
            }
            _ => {}
        }
        if let Some(method) = auth_method_of(definition).filter(|_| is_new)
            && self.auth_method(method).is_none()
        {
            return Err(WriteRejection::invalid(format!(
                "{UNKNOWN_TOKEN}: auth method {method:?} not found"
            )));
        }
        if let Some(name) = self.namesake(definition) {
            return Err(WriteRejection::invalid(format!("another {kind} has the name {name:?}")));
        }
        if let Some(token) = definition.as_token()
            && let Some(other) = self.token(&token.secret_id)
            && fold(other.definition.id()) != fold(id)
        {
            return Err(WriteRejection::invalid("Invalid Token: SecretID is already in use"));
        }
        Ok(())
    }

    /// Returns the binding rules of an auth method, and the tokens of its logins.
    fn dependents(&self, method: &str) -> Vec<RecordKey> {
        let is_of_method = |record: &&Arc<AclRecord>| {
            auth_method_of(&record.definition).is_some_and(|it| *fold(&it.into()) == *method)
        };
        // Otherwise, a global token belongs to an auth method of another datacenter with the same name.
        let is_global = self.auth_method(method).is_some_and(|method| method.has_global_tokens());
        let global = self.global.of_kind(TOKEN).filter(|_| is_global);
        let local = self.local.of_kind(BINDING_RULE).chain(self.local.of_kind(TOKEN));
        local.chain(global).filter(is_of_method).map(|record| record.key()).collect()
    }

    /// Changes records, and updates the lookups for those that were touched.
    fn change(
        &mut self,
        touched: &mut Vec<RecordKey>,
        apply: impl FnOnce(&mut Self, &mut Vec<RecordKey>),
    ) {
        let global = self.global.clone();
        let local = self.local.clone();
        let first = touched.len();
        apply(self, touched);
        for key in &touched[first..] {
            for before in [&global, &local] {
                if let Some(record) = before.get(&key.kind, &key.name) {
                    self.update_lookups(record, false);
                }
            }
        }
        for key in &touched[first..] {
            let tables = [&self.global, &self.local];
            let records = tables.map(|table| table.get(&key.kind, &key.name).cloned());
            records.iter().flatten().for_each(|record| self.update_lookups(record, true));
        }
    }

    /// Adds a record to the lookups, or removes it.
    fn update_lookups(&mut self, record: &AclRecord, is_stored: bool) {
        let id = record.key().name;
        let definition = &record.definition;
        if let Some(name) = definition.unique_name() {
            let entry = (definition.kind().clone(), fold(name), id.clone());
            set_member(&mut self.names, entry, is_stored);
        }
        if let Some(token) = definition.as_token() {
            if let Some(time) = token.expiration_time {
                set_member(&mut self.expirations, (time.0, id.clone()), is_stored);
            }
            set_member(&mut self.secrets, (token.secret_id.clone(), id), is_stored);
        }
    }

    /// Returns an auth method.
    pub fn auth_method(&self, name: &str) -> Option<Arc<LoginRecord>> {
        self.local.get(AUTH_METHOD, name)?.definition.as_login_record().cloned()
    }

    /// Returns the binding rules of an auth method.
    pub fn binding_rules(&self, method: &str) -> Vec<Arc<LoginRecord>> {
        let all = self.local.of_kind(BINDING_RULE);
        let rules = all.filter_map(|record| record.definition.as_login_record());
        let method = fold(&method.into());
        rules.filter(|rule| fold(&rule.text("AuthMethod").into()) == method).cloned().collect()
    }
}

fn set_member<T: Ord + Clone>(set: &mut OrdSet<T>, item: T, is_member: bool) {
    if is_member {
        set.insert(item);
    } else {
        set.remove(&item);
    }
}

/// Tells whether a record is only valid in this datacenter.
pub(crate) fn is_local(definition: &AclDefinition) -> bool {
    match &**definition.kind() {
        POLICY | ROLE => false,
        TOKEN => definition.as_token().is_some_and(|token: &Arc<Token>| token.local),
        _ => true,
    }
}

/// Returns the auth method that a binding rule or the token of a login belongs to. It may be deleted
/// while the record is prepared.
fn auth_method_of(definition: &AclDefinition) -> Option<&str> {
    let method = match definition.as_token() {
        Some(token) => &token.auth_method,
        None => definition.as_login_record()?.text("AuthMethod"),
    };
    Some(method).filter(|method| !method.is_empty())
}

/// Built-in records have the lowest index, because they are older than all others.
fn builtin_record(definition: AclDefinition) -> Arc<AclRecord> {
    Arc::new(Record {
        definition,
        create_index: 1,
        modify_index: 1,
        changed_index: 1,
        created: ChangeTime::CONFIGURED,
        modified: ChangeTime::CONFIGURED,
    })
}

#[cfg(test)]
mod tests;

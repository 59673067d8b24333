//! The prepared queries of a datacenter, by id and name.
//!
//! ```text
//! queries    ID ──▶ PreparedQueryEntry
//! names      name in lower case ──▶ ID
//! templates  name in lower case ──▶ ID; the longest one that is a prefix of the name is used
//! sessions   session ──▶ IDs of the queries that end with it
//! ```

use std::sync::Arc;

use api::{
    catalog::{Text, fold},
    prepared_query::PreparedQueryDefinition,
    rpc::RpcError,
};
use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};

use super::{
    ApplyResult, ChangeSet, ReplicatedState, apply_result,
    catalog::{FoldedKey, WriteRejection},
    range_after,
};

/// Maximum size of all definitions together: tens of thousands of queries.
pub const BYTES_MAX: usize = 8 * 1024 * 1024;

/// Approximate size of a query without its text.
const FRAME_LEN: usize = 256;

/// A query with its indexes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PreparedQueryEntry {
    /// A UUID.
    pub id: Text,
    pub definition: PreparedQueryDefinition,
    pub create_index: u64,
    pub modify_index: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PreparedQueryTable {
    queries: OrdMap<Text, Arc<PreparedQueryEntry>>,
    names: OrdMap<FoldedKey, Text>,
    templates: OrdMap<FoldedKey, Text>,
    sessions: OrdSet<(Text, Text)>,
    index: u64,
    bytes: usize,
}

/// A query as stored in snapshots.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueryRow {
    id: Text,
    #[serde(rename = "b")]
    body: Text,
    #[serde(rename = "c")]
    create_index: u64,
    #[serde(rename = "m")]
    modify_index: u64,
}

impl ReplicatedState {
    /// Sets a query. Without `new`, it must exist. Its session must exist, if it has one.
    pub(super) fn set_query(
        &mut self,
        index: u64,
        id: &Text,
        definition: Option<&PreparedQueryDefinition>,
        new: bool,
        touched: &mut ChangeSet,
    ) -> ApplyResult {
        // An older version, with other rules, has accepted this query.
        let Some(definition) = definition else { return ApplyResult::Nothing };
        let session = definition.session();
        let set = if session.is_empty() || self.sessions.get(session).is_some() {
            self.queries.set(index, id, definition, new, touched)
        } else {
            Err(WriteRejection::conflict(format!("invalid session {session:?}")))
        };
        apply_result(set)
    }
}

impl PreparedQueryTable {
    /// Returns the size as a percentage of the limit.
    pub fn used_percent(&self) -> usize {
        100 * self.bytes / BYTES_MAX
    }

    /// Returns the index of the last change of any query; 0 if there was none.
    pub fn index(&self) -> u64 {
        self.index
    }

    /// Returns all queries, sorted by ID.
    pub fn all(&self) -> impl Iterator<Item = &Arc<PreparedQueryEntry>> {
        self.queries.values()
    }

    pub fn get(&self, id: &str) -> Option<&Arc<PreparedQueryEntry>> {
        self.queries.get(id)
    }

    /// Returns the query that is executed for a name or an ID.
    pub fn find(&self, name: &Text) -> Option<&Arc<PreparedQueryEntry>> {
        let key = fold(name);
        let by_name = || self.queries.get(self.names.get(&key)?);
        self.get(name).or_else(by_name).or_else(|| self.queries.get(self.template(&key)?))
    }

    /// Returns the template with the longest name that is a prefix of `name`.
    fn template(&self, name: &str) -> Option<&Text> {
        let ends = name.char_indices().map(|(at, _)| at).rev();
        let prefixes = [name.len()].into_iter().chain(ends).map(|end| &name[..end]);
        prefixes.into_iter().find_map(|prefix| self.templates.get(prefix))
    }

    /// Refuses a query that does not fit.
    pub fn check_capacity(
        &self,
        id: &str,
        definition: &PreparedQueryDefinition,
    ) -> Result<(), RpcError> {
        let replaced = self.get(id).map_or(0, |entry| len(&entry.definition));
        if self.bytes - replaced + len(definition) > BYTES_MAX {
            Err(RpcError::TooLarge(format!(
                "too many prepared queries: together they may have at most {BYTES_MAX} bytes"
            )))
        } else {
            Ok(())
        }
    }

    /// Sets a query. Without `new`, it must exist.
    pub fn set(
        &mut self,
        index: u64,
        id: &Text,
        definition: &PreparedQueryDefinition,
        new: bool,
        touched: &mut ChangeSet,
    ) -> Result<(), WriteRejection> {
        let previous = self.queries.get(id).cloned();
        if previous.is_none() && !new {
            return Err(missing(id));
        }
        let key = fold(&definition.name().into());
        let others = if definition.is_template() { &self.templates } else { &self.names };
        if others.get(&key).is_some_and(|other| other != id) {
            let what = if definition.is_template() { "template" } else { "name" };
            let name = definition.name();
            return Err(WriteRejection::conflict(format!(
                "{what} '{name}' aliases an existing query {what}"
            )));
        }
        let create_index = previous.as_ref().map_or(index, |entry| entry.create_index);
        let entry = PreparedQueryEntry {
            id: id.clone(),
            definition: definition.clone(),
            create_index,
            modify_index: index,
        };
        self.remove(id);
        self.insert(entry);
        self.mark_changed(index, touched);
        Ok(())
    }

    pub fn delete(
        &mut self,
        index: u64,
        id: &Text,
        touched: &mut ChangeSet,
    ) -> Result<(), WriteRejection> {
        if !self.remove(id) {
            return Err(missing(id));
        }
        self.mark_changed(index, touched);
        Ok(())
    }

    /// Deletes the queries that end with a session.
    pub(super) fn delete_with_session(
        &mut self,
        index: u64,
        session: &Text,
        touched: &mut ChangeSet,
    ) {
        let from = (session.clone(), Text::default());
        let bound = self.sessions.range(from..).take_while(|(other, _)| other == session);
        let ids: Vec<Text> = bound.map(|(_, id)| id.clone()).collect();
        for id in &ids {
            self.remove(id);
            self.mark_changed(index, touched);
        }
    }

    /// Returns the queries after an ID, or all queries, as rows sorted by ID.
    pub fn after(&self, id: Option<&Text>) -> impl Iterator<Item = (Text, QueryRow)> {
        self.queries.range::<_, str>(range_after(id)).map(|(id, entry)| {
            let PreparedQueryEntry { definition, create_index, modify_index, .. } = &**entry;
            let create_index = *create_index;
            let modify_index = *modify_index;
            let body = definition.body().clone();
            (id.clone(), QueryRow { id: id.clone(), body, create_index, modify_index })
        })
    }

    /// Restores a query from a snapshot. Skips it if this version cannot read it.
    pub fn restore(&mut self, row: QueryRow) {
        let QueryRow { id, body, create_index, modify_index } = row;
        match PreparedQueryDefinition::from_stored(&body) {
            Some(definition) => {
                self.insert(PreparedQueryEntry { id, definition, create_index, modify_index })
            }
            None => tracing::warn!(%id, "skipping a prepared query that this version cannot read"),
        }
    }

    pub fn restore_index(&mut self, index: u64) {
        self.index = index;
    }

    /// Returns the same queries, created at `index`.
    pub(super) fn restored(&self, index: u64) -> Self {
        let restore = |(id, entry): (&Text, &Arc<PreparedQueryEntry>)| {
            let entry = PreparedQueryEntry::clone(entry);
            let entry = PreparedQueryEntry { create_index: index, modify_index: index, ..entry };
            (id.clone(), Arc::new(entry))
        };
        Self { queries: self.queries.iter().map(restore).collect(), index, ..self.clone() }
    }

    fn mark_changed(&mut self, index: u64, touched: &mut ChangeSet) {
        self.index = index;
        touched.queries = true;
    }

    fn insert(&mut self, entry: PreparedQueryEntry) {
        self.bytes += len(&entry.definition);
        if let Some((names, key)) = self.names_of(&entry.definition) {
            names.insert(key, entry.id.clone());
        }
        if !entry.definition.session().is_empty() {
            self.sessions.insert((entry.definition.session().into(), entry.id.clone()));
        }
        self.queries.insert(entry.id.clone(), Arc::new(entry));
    }

    /// Removes a query. Returns whether it existed.
    fn remove(&mut self, id: &Text) -> bool {
        let Some(entry) = self.queries.remove(id) else { return false };
        self.bytes -= len(&entry.definition);
        if let Some((names, key)) = self.names_of(&entry.definition) {
            names.remove(&key);
        }
        self.sessions.remove(&(entry.definition.session().into(), id.clone()));
        true
    }

    /// Returns the table that contains the name of a query, and its key there; `None` if the query has
    /// no name.
    fn names_of(
        &mut self,
        definition: &PreparedQueryDefinition,
    ) -> Option<(&mut OrdMap<FoldedKey, Text>, FoldedKey)> {
        let key = fold(&definition.name().into());
        if definition.is_template() {
            return Some((&mut self.templates, key));
        }
        (!key.is_empty()).then_some((&mut self.names, key))
    }
}

/// The encoding of a definition in commands: as text. A later version may have written a query that
/// this one cannot read.
pub(crate) mod stored_definition {
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    use super::{PreparedQueryDefinition, Text};

    type StoredDefinition = Option<Box<PreparedQueryDefinition>>;

    pub(crate) fn serialize<S: Serializer>(
        definition: &StoredDefinition,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        definition.as_ref().map(|it| it.body().clone()).unwrap_or_default().serialize(serializer)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<StoredDefinition, D::Error> {
        let body = Text::deserialize(deserializer)?;
        Ok(PreparedQueryDefinition::from_stored(&body).map(Box::new))
    }
}

impl QueryRow {
    /// Returns the query as JSON, with its ID and indexes.
    pub fn value(&self) -> serde_json::Result<serde_json::Value> {
        let mut value: serde_json::Value = serde_json::from_str(&self.body)?;
        value["ID"] = (*self.id).into();
        value["CreateIndex"] = self.create_index.into();
        value["ModifyIndex"] = self.modify_index.into();
        Ok(value)
    }

    /// Returns the approximate size in bytes.
    pub fn size(&self) -> usize {
        FRAME_LEN + self.body.len()
    }
}

fn len(definition: &PreparedQueryDefinition) -> usize {
    FRAME_LEN + definition.body().len()
}

fn missing(id: &Text) -> WriteRejection {
    WriteRejection::conflict(format!("Cannot modify non-existent prepared query: '{id}'"))
}

#[cfg(test)]
mod tests;

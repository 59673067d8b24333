//! Asks the servers of Causeway which records their own users have written.

use std::collections::BTreeMap;

use anyhow::Context;
use api::{
    acl_record::{AUTH_METHOD, BINDING_RULE, POLICY, ROLE, TOKEN},
    rpc::import::{Authorship, KEY, NODE, QUERY},
};

use super::{
    cluster::Cluster,
    decision::Author,
    record::{Record, RecordKind},
};

pub(super) const PATH: &str = "/v1/operator/import";

/// Kinds and names. `None` if there are too many, so that any record may be one of the users.
#[derive(Debug, Default)]
pub(super) struct Authors(pub(super) Option<BTreeMap<(String, String), Author>>);

impl Authors {
    pub(super) async fn read(causeway: &mut Cluster) -> anyhow::Result<Self> {
        let found: Authorship = causeway.get(PATH).await?.json().context(
            "Causeway does not tell what its users have written: all agents need the version of this command",
        )?;
        let names = found.written_by_users.map(|names| {
            let changed = found.changed_copies.iter().map(|name| (name, Author::Both));
            let all = names.iter().map(|name| (name, Author::Users)).chain(changed);
            all.map(|((kind, name), author)| ((kind.to_string(), name.to_string()), author))
                .collect()
        });
        Ok(Self(names))
    }

    pub(super) fn of(&self, kind: RecordKind, record: &Record) -> Author {
        let id = record.id.as_str();
        let (kind, name) = match kind {
            RecordKind::Policy => (POLICY, id),
            RecordKind::Role => (ROLE, id),
            RecordKind::AuthMethod => (AUTH_METHOD, id),
            RecordKind::BindingRule => (BINDING_RULE, id),
            RecordKind::Token => (TOKEN, id),
            RecordKind::ConfigEntry | RecordKind::Intention => {
                id.split_once('/').unwrap_or_default()
            }
            RecordKind::Catalog => (NODE, record.node()),
            RecordKind::Key => (KEY, id),
            RecordKind::Query => (QUERY, id),
        };
        let name = if kind == KEY { name.to_owned() } else { name.to_lowercase() };
        match &self.0 {
            Some(names) => names.get(&(kind.to_owned(), name)).copied().unwrap_or(Author::Import),
            None => Author::Users,
        }
    }
}

//! The changes that make the records of Causeway equal to those of Consul.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    authors::Authors,
    decision::{Author, ConflictPolicy, Decision, Difference, decide},
    record::{Record, RecordKind},
    writer::{Change, ChangeVerb},
};

#[derive(Debug, Default)]
pub(super) struct Plan<'a> {
    /// In an order in which Causeway accepts them.
    pub(super) changes: Vec<Change<'a>>,
    /// Come before the changes, which would otherwise be rejected: a token cannot get another secret, scope or end, and two
    /// records cannot exchange their names.
    pub(super) obstacles: Vec<(ChangeVerb, Record)>,
    /// Keys that another session holds, or none.
    pub(super) locks: Vec<&'a Record>,
    pub(super) kept: Vec<(Difference, String)>,
}

impl<'a> Plan<'a> {
    /// Compares all records of a kind, by their IDs.
    pub(super) fn new(
        kind: RecordKind,
        [consul, causeway]: [&'a BTreeMap<String, Record>; 2],
        authors: &Authors,
        conflicts: ConflictPolicy,
    ) -> Self {
        let mut plan = Self::default();
        let mut deletions = Vec::new();
        let only_here = causeway.iter().filter(|(id, _)| !consul.contains_key(*id));
        for (id, record) in consul.iter().chain(only_here) {
            let source = consul.get(id);
            let target = causeway.get(id);
            let content = |record: Option<&Record>| record.map(|record| record.fingerprint);
            let has_other_holder =
                source.is_some_and(|it| it.holder() != target.map_or("", Record::holder));
            if content(source) == content(target) && !has_other_holder {
                continue;
            }
            let is_default = target.is_some_and(|it| it.is_default);
            let author = if is_default { Author::Import } else { authors.of(kind, record) };
            let overwrites = is_default || conflicts == ConflictPolicy::Overwrite;
            let change = |verb| Change { verb, record, overwrites };
            match decide(content(source), content(target), author, conflicts) {
                Decision::Write => plan.changes.push(change(ChangeVerb::Write)),
                Decision::Delete if is_default => {}
                Decision::Delete => deletions.push(change(ChangeVerb::Delete)),
                Decision::Keep(difference) => plan.kept.push((difference, record.name().into())),
                Decision::Nothing if author == Author::Import => plan.locks.push(record),
                Decision::Nothing => plan.kept.push((Difference::Locked, record.name().into())),
            }
        }
        let wanted_names: BTreeSet<_> =
            plan.changes.iter().filter_map(|it| it.record.unique_name(kind)).collect();
        for Change { record, .. } in &plan.changes {
            let Some(old) = causeway.get(&record.id) else { continue };
            let old_name = old
                .unique_name(kind)
                .filter(|name| Some(name) != record.unique_name(kind).as_ref());
            let differs = |field: &&str| old.json()[field] != record.json()[field];
            if kind == RecordKind::Token
                && ["SecretID", "Local", "ExpirationTime"].iter().any(differs)
            {
                plan.obstacles.push((ChangeVerb::Delete, old.clone()));
            } else if old_name.is_some_and(|name| wanted_names.contains(&name)) {
                plan.obstacles.push((ChangeVerb::Write, old.named_by_id()));
            }
        }
        // A new record may have the name of a deleted one.
        let is_wanted = |it: &&Change<'_>| {
            it.record.unique_name(kind).is_some_and(|name| wanted_names.contains(&name))
        };
        let in_the_way = deletions.iter().filter(is_wanted);
        plan.obstacles.extend(in_the_way.map(|it| (ChangeVerb::Write, it.record.named_by_id())));
        // The services and checks of a node before the node.
        plan.changes.extend(deletions.into_iter().rev());
        plan
    }
}

#[cfg(test)]
mod tests {
    use answers::kv::KvEntry;
    use serde_json::json;

    use super::*;

    /// Takes `KEY=VALUE@SESSION` for each key.
    fn keys(entries: &str) -> BTreeMap<String, Record> {
        let entry = |text: &str| {
            let (key, rest) = text.split_once('=').unwrap();
            let (value, session) = rest.split_once('@').unwrap_or((rest, ""));
            let json = json!({ "Key": key, "Value": value, "Flags": 0, "Session": session });
            (key.to_owned(), serde_json::from_value::<KvEntry>(json).unwrap().into())
        };
        entries.split(' ').map(entry).collect()
    }

    #[test]
    fn everything_that_users_have_not_written_follows_consul() {
        let consul = keys("a=1 b=2 d=2 e=1 free=1 taken=1@s");
        let causeway = keys("a=1 b=1 c=1 d=3 free=1@s own=1 taken=1@t");
        let by_users =
            ["d", "own", "taken"].map(|key| (("key".to_owned(), key.to_owned()), Author::Users));
        let authors = Authors(Some(by_users.into()));
        let Plan { changes, locks, kept, .. } =
            Plan::new(RecordKind::Key, [&consul, &causeway], &authors, ConflictPolicy::Keep);
        let changes: Vec<_> = changes.iter().map(|it| (it.verb, it.record.name())).collect();
        let write = ChangeVerb::Write;
        let delete = ChangeVerb::Delete;
        assert_eq!(changes, [(write, "b"), (write, "e"), (delete, "c")]);
        assert_eq!(locks, [&consul["free"]]);
        let expected = [
            (Difference::Changed, "d"),
            (Difference::Locked, "taken"),
            (Difference::OnlyHere, "own"),
        ];
        assert_eq!(kept, expected.map(|(difference, name)| (difference, name.to_owned())));
    }
}

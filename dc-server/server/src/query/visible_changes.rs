//! Tracks when the answers that restricted tokens see last changed.
//!
//! The index of a part of the state also grows with changes that a token can't see. So an answer
//! for such a token gets the index of the last change of its own content instead, and blocking
//! queries neither return nor reveal anything when hidden records change.
//!
//! Only content that was requested recently is remembered. Any other answer has the index of the whole table, which is
//! the same for hidden and for missing records, and a blocking query may then return once without a visible change.
//!
//! Each server remembers the changes that it has seen. A client that comes from another server may
//! have content that this one has missed, because the change was undone in the meantime. Its next
//! blocking query returns immediately if any record has changed since the client's index.

use std::hash::{DefaultHasher, Hash, Hasher};

use api::{
    catalog::{CatalogLookup, Text},
    rpc::{
        Operation, RecordRead, coordinate::CoordinateRead, mesh::MeshRead, session::SessionSelect,
    },
};
use arc_swap::ArcSwap;
use host::metrics::count_overflow;
use imbl::HashMap;

use super::StateVersion;

/// Maximum number of remembered answers. Each one takes a few hundred bytes.
const ANSWERS_MAX: usize = 16 * 1024;

/// The length of an empty list in JSON. Other formats need less.
const EMPTY_LEN: usize = 2;

/// What an answer is about.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) enum AnswerSubject {
    Lookup(Box<CatalogLookup>),
    /// The configuration entries of a kind, or of all kinds.
    ConfigEntries(Option<Text>),
    Coordinates,
    Intentions,
    Sessions(SessionSelect),
}

impl AnswerSubject {
    /// Returns the subject of a request for several records. `None` if the index of the answer does
    /// not depend on hidden ones.
    pub(super) fn of(operation: &Operation) -> Option<Self> {
        match operation {
            Operation::Lookup(lookup) => Some(AnswerSubject::Lookup(Box::new(lookup.clone()))),
            Operation::Read(RecordRead::ConfigRead { kind, name: None, .. }) => {
                Some(AnswerSubject::ConfigEntries(kind.clone()))
            }
            Operation::Read(RecordRead::CoordinateRead(CoordinateRead { node: None })) => {
                Some(AnswerSubject::Coordinates)
            }
            Operation::Read(RecordRead::SessionRead(select)) => {
                Some(AnswerSubject::Sessions(select.clone()))
            }
            Operation::Read(RecordRead::MeshRead(MeshRead::Intentions)) => {
                Some(AnswerSubject::Intentions)
            }
            _ => None,
        }
    }
}

/// A subject, and what the token can see in each datacenter.
type AnswerKey = (AnswerSubject, Box<[u64]>);

#[derive(Debug, Default)]
pub(crate) struct VisibleChanges(ArcSwap<HashMap<AnswerKey, SeenAnswer>>);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct SeenAnswer {
    /// The version of the state that it was last compared with.
    version: StateVersion,
    digest: u64,
    /// The index of its last change.
    index: u64,
    /// Whether it has no records, like the answers about names that do not exist.
    is_empty: bool,
}

impl VisibleChanges {
    /// Returns the index of the last change of an answer. `views` identify what the token can see in
    /// each datacenter that the answer is about. `index` is that of the last change in all records
    /// of the kind, visible or not.
    pub(crate) fn index(
        &self,
        subject: AnswerSubject,
        views: &[u64],
        version: StateVersion,
        index: u64,
        body: &[u8],
    ) -> u64 {
        let key = (subject, views.into());
        let seen = self.0.load().get(&key).copied();
        let seen = seen.filter(|seen| seen.version.lineage == version.lineage);
        if let Some(seen) = seen.filter(|seen| seen.version >= version) {
            return seen.index.min(index);
        }

        let mut hasher = DefaultHasher::new();
        body.hash(&mut hasher);
        let digest = hasher.finish();
        let seen = seen.filter(|seen| seen.digest == digest);
        let index = seen.map_or(index, |seen| seen.index.min(index));

        let answer = SeenAnswer { version, digest, index, is_empty: body.len() <= EMPTY_LEN };
        self.0.rcu(|all| {
            if all.len() >= ANSWERS_MAX && !all.contains_key(&key) {
                make_room(all).update(key.clone(), answer)
            } else {
                all.update(key.clone(), answer)
            }
        });
        index
    }

    /// Returns the index of the last change for a client that has an answer with the index
    /// `client_index`. If that is above the remembered one, it is from another server, and the content
    /// counts as changed with the last record of the kind, whose index is `index`.
    pub(crate) fn index_for_client(
        &self,
        subject: AnswerSubject,
        views: &[u64],
        lineage: u64,
        index: u64,
        client_index: u64,
    ) -> u64 {
        let key = (subject, views.into());
        let find = |all: &HashMap<AnswerKey, SeenAnswer>| {
            all.get(&key).copied().filter(|seen| seen.version.lineage == lineage)
        };
        match find(&self.0.load()) {
            Some(seen) if client_index <= seen.index => return seen.index,
            Some(_) => {}
            None => return index,
        }
        self.0.rcu(|all| match find(all) {
            Some(seen) => {
                all.update(key.clone(), SeenAnswer { index: seen.index.max(index), ..seen })
            }
            None => HashMap::clone(all),
        });
        index
    }
}

/// Forgets the empty answers, or all answers if that frees less than a quarter of the table.
fn make_room(all: &HashMap<AnswerKey, SeenAnswer>) -> HashMap<AnswerKey, SeenAnswer> {
    let with_records = || all.iter().filter(|(_, seen)| !seen.is_empty);
    if with_records().count() > ANSWERS_MAX / 4 * 3 {
        count_overflow("visible_changes");
        return HashMap::new();
    }
    with_records().map(|(key, seen)| (key.clone(), *seen)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn version(index: u64) -> StateVersion {
        StateVersion { lineage: 0, index }
    }

    #[test]
    fn index_grows_only_with_the_content() {
        let changes = VisibleChanges::default();
        let index = |at, body: &str| {
            changes.index(AnswerSubject::Coordinates, &[1], version(at), at, body.as_bytes())
        };
        assert_eq!(index(5, "a"), 5);
        assert_eq!(index(6, "a"), 5);
        assert_eq!(index(8, "b"), 8);
        assert_eq!(index(9, "b"), 8);
        assert_eq!(index(7, "a"), 7, "a server may still answer from an older state");
    }

    #[test]
    fn a_change_that_only_another_server_has_seen_counts_once() {
        let changes = VisibleChanges::default();
        let index = |at| changes.index(AnswerSubject::Coordinates, &[1], version(at), at, b"a");
        let for_client = |at, client_index| {
            changes.index_for_client(AnswerSubject::Coordinates, &[1], 0, at, client_index)
        };
        assert_eq!(index(90), 90);
        assert_eq!(for_client(102, 90), 90, "the client knows the same content");
        assert_eq!(for_client(102, 101), 102);
        assert_eq!(index(103), 102);
        assert_eq!(for_client(104, 102), 102, "later queries wait");
    }

    #[test]
    fn empty_answers_do_not_displace_others() {
        let changes = VisibleChanges::default();
        let index = |view: u64, at: u64, body: &str| {
            changes.index(AnswerSubject::Coordinates, &[view], version(at), at, body.as_bytes())
        };
        assert_eq!(index(0, 5, "[1]"), 5);
        for view in 1..=2 * ANSWERS_MAX as u64 {
            index(view, 6, "[]");
        }
        assert_eq!(index(0, 7, "[1]"), 5);
        assert!(changes.0.load().len() <= ANSWERS_MAX);
    }

    #[test]
    fn views_and_lineages_are_separate() {
        let changes = VisibleChanges::default();
        let index = |view, version| {
            changes.index(AnswerSubject::ConfigEntries(None), &[view], version, version.index, b"a")
        };
        assert_eq!(index(1, version(5)), 5);
        assert_eq!(index(2, version(6)), 6);
        assert_eq!(index(1, StateVersion { lineage: 1, index: 3 }), 3);
    }
}

//! What to do with a record, depending on both clusters, and on who has written the content in Causeway.
//!
//! ```text
//! Consul    Causeway    written by    decision
//! a         a                         nothing
//! a         b or -      import        write
//! -         b           import        delete
//! a         b or -      users         keep: they have made, changed or deleted it
//! -         b           users         keep, same
//! -         b           both          keep: they have changed it, and it was deleted in Consul
//! ```

use super::record::Fingerprint;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Decision {
    Nothing,
    Write,
    Delete,
    Keep(Difference),
}

/// Why a record of Causeway stays as it is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Difference {
    /// It exists only in Causeway.
    OnlyHere,
    /// Its content is not that of Consul.
    Changed,
    Missing,
    /// Users have changed the copy of a record that Consul no longer has.
    DeletedInConsul,
    /// A key has the same value, but not the same holder.
    Locked,
}

/// Who has written the content that Causeway has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Author {
    /// Also for a record that never existed.
    Import,
    Users,
    /// Users have changed a copy.
    Both,
}

/// What to do with records that differ because users of Causeway have changed them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ConflictPolicy {
    Keep,
    /// Replaces or deletes them. Records that users have created and Consul lacks stay.
    Overwrite,
}

pub(super) fn decide(
    consul: Option<Fingerprint>,
    causeway: Option<Fingerprint>,
    author: Author,
    conflicts: ConflictPolicy,
) -> Decision {
    match (consul, causeway, author) {
        _ if consul == causeway => Decision::Nothing,
        (Some(_), _, Author::Import) => Decision::Write,
        (None, _, Author::Import) => Decision::Delete,
        (None, _, Author::Users) => Decision::Keep(Difference::OnlyHere),
        (None, _, Author::Both) if conflicts == ConflictPolicy::Overwrite => Decision::Delete,
        (None, _, Author::Both) => Decision::Keep(Difference::DeletedInConsul),
        (Some(_), _, _) if conflicts == ConflictPolicy::Overwrite => Decision::Write,
        (Some(_), Some(_), _) => Decision::Keep(Difference::Changed),
        (Some(_), None, _) => Decision::Keep(Difference::Missing),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_of_users_are_never_lost() {
        use {Author::*, Decision::*, Difference::*};
        let content = |text: &str| (!text.is_empty()).then(|| Fingerprint::of(&[text.as_bytes()]));
        for (consul, causeway, author, kept, overwritten) in [
            ("", "", Import, Nothing, Nothing),
            ("a", "a", Import, Nothing, Nothing),
            ("a", "a", Users, Nothing, Nothing),
            ("a", "", Import, Write, Write),
            ("a", "b", Import, Write, Write),
            ("", "b", Import, Delete, Delete),
            ("a", "b", Users, Keep(Changed), Write),
            ("a", "", Users, Keep(Missing), Write),
            ("", "b", Users, Keep(OnlyHere), Keep(OnlyHere)),
            ("a", "b", Both, Keep(Changed), Write),
            ("", "b", Both, Keep(DeletedInConsul), Delete),
        ] {
            let decided = |policy| decide(content(consul), content(causeway), author, policy);
            let found = (decided(ConflictPolicy::Keep), decided(ConflictPolicy::Overwrite));
            assert_eq!(found, (kept, overwritten), "{consul:?} {causeway:?} {author:?}");
        }
    }
}

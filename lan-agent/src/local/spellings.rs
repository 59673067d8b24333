//! Finds a service or check by its ID in any letter case.
//!
//! Agents compare IDs exactly, but the catalog ignores their case. So whoever registers or removes `API`
//! changes the record `api` there, and needs the permission for it.

use std::collections::{BTreeMap, BTreeSet};

use api::catalog::{Text, fold};

/// The IDs of a table that are not in lower case, each after its folded form.
#[derive(Debug, Default)]
pub(super) struct Spellings(BTreeSet<(Text, Text)>);

impl Spellings {
    pub(super) fn insert(&mut self, id: &Text) {
        let folded = fold(id);
        if folded != *id {
            self.0.insert((folded, id.clone()));
        }
    }

    pub(super) fn remove(&mut self, id: &Text) {
        self.0.remove(&(fold(id), id.clone()));
    }

    /// Prefers the entry with exactly this ID.
    pub(super) fn find<'a, T>(&self, table: &'a BTreeMap<Text, T>, id: &str) -> Option<&'a T> {
        table.get(id).or_else(|| {
            let folded = fold(&id.into());
            let next = self.0.range((folded.clone(), Text::default())..).next();
            let spelled = next.filter(|(other, _)| *other == folded).map(|(_, spelled)| spelled);
            table.get(spelled.unwrap_or(&folded))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_is_found_in_any_case_until_it_is_removed() {
        let mut table = BTreeMap::new();
        let mut spellings = Spellings::default();
        for id in ["api", "Db", "db", "Übel"] {
            table.insert(Text::from(id), id);
            spellings.insert(&id.into());
        }
        let found = ["API", "db", "Db", "übel", "d"].map(|id| spellings.find(&table, id).copied());
        assert_eq!(found, [Some("api"), Some("db"), Some("Db"), Some("Übel"), None]);
        table.remove("Db");
        spellings.remove(&"Db".into());
        assert_eq!(spellings.find(&table, "DB"), Some(&"db"));
    }
}

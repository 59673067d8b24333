//! The configuration entries of a datacenter, by kind and name. They are written in the primary
//! datacenter and replicated to all others.

use api::{
    catalog::Text,
    config_entry::{ConfigEntries, ConfigEntryDefinition, SERVICE_INTENTIONS},
    intention::entry::ServiceIntentions,
};

use super::record_table::{Record, RecordDefinition, RecordTable};

pub type ConfigEntry = Record<ConfigEntryDefinition>;

pub type ConfigEntryTable = RecordTable<ConfigEntryDefinition>;

impl RecordDefinition for ConfigEntryDefinition {
    const RECORDS: &'static str = "config entries";

    /// About ten thousand services with a resolver each.
    const BYTES_MAX: usize = 8 * 1024 * 1024;

    fn kind(&self) -> &Text {
        &self.kind
    }

    fn name(&self) -> &Text {
        &self.name
    }

    fn body(&self) -> &Text {
        &self.body
    }

    /// The sources of intentions.
    fn links(&self) -> Vec<Text> {
        if &*self.kind != SERVICE_INTENTIONS {
            return Vec::new();
        }
        ServiceIntentions::from_stored(&self.name, &self.body).source_names()
    }

    fn from_stored(kind: Text, name: Text, body: Text) -> Self {
        ConfigEntryDefinition::from_stored(kind, name, body)
    }
}

impl ConfigEntries for ConfigEntryTable {
    fn entry(&self, kind: &str, name: &str) -> Option<&ConfigEntryDefinition> {
        Some(&self.get(kind, name)?.definition)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ChangeSet, LogCommand, ReplicatedState, WriteOp, record_table::Link};

    #[test]
    fn intentions_are_found_and_reported_by_their_sources() {
        let mut state = ReplicatedState::default();
        let mut allow = |source: &str, destination: &str| {
            let body = format!(
                r#"{{"Kind":"service-intentions","Name":"{destination}","Sources":[{{"Name":"{source}","Action":"allow"}}]}}"#
            );
            let definition = ConfigEntryDefinition::parse(&body).unwrap();
            let command = LogCommand::new(None, &WriteOp::ConfigSet { definition, cas: None });
            let mut touched = ChangeSet::default();
            state.apply(state.applied() + 1, &command, &mut touched).unwrap();
            touched.links
        };
        allow("Web", "db");
        assert_eq!(allow("web", "cache"), [Link::new("web")]);
        assert_eq!(allow("api", "cache"), [Link::new("web"), Link::new("api")]);

        for (source, expected) in [("WEB", &["db"][..]), ("api", &["cache"]), ("db", &[])] {
            let linked = state.config_entries().linked_to(SERVICE_INTENTIONS, source);
            assert_eq!(
                Vec::from_iter(linked.iter().map(|entry| &*entry.definition.name)),
                expected
            );
        }
    }

    #[test]
    fn resolvers_are_found_case_insensitively() {
        let mut state = ReplicatedState::default();
        let read = ConfigEntryDefinition::parse(
            r#"{"Kind":"service-resolver","Name":"Web","Redirect":{"Service":"alt"}}"#,
        );
        let set = WriteOp::ConfigSet { definition: read.unwrap(), cas: None };
        state.apply(1, &LogCommand::new(None, &set), &mut ChangeSet::default()).unwrap();
        for name in ["web", "WEB"] {
            let resolver = state.config_entries().resolver(name).unwrap();
            assert_eq!(resolver.redirect.as_ref().unwrap().service.as_deref(), Some("alt"));
        }
        assert!(state.config_entries().resolver("db").is_none());
    }
}

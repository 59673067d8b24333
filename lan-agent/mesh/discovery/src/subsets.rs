//! The subsets of all resolvers. Gateways find one in the server name of a connection.

use std::collections::BTreeMap;

use api::{
    config_entry::SERVICE_RESOLVER,
    discovery_chain::{SubsetSelection, WHOLE_SERVICE},
};
use serde::Deserialize;

use crate::{
    instance::{InstanceQuery, Scope, Subject, Subset},
    query::AgentApi,
    source::Read,
    watch::Watched,
};

/// By the name of the service. All names are in lower case, like server names.
#[derive(Debug, Default, PartialEq)]
pub struct Subsets(BTreeMap<String, Vec<Subset>>);

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ResolverFields {
    name: String,
    #[serde(default)]
    subsets: BTreeMap<String, SubsetSelection>,
}

impl Subsets {
    pub fn watch(agent: &AgentApi) -> Watched<Self> {
        let query = Read::Entry { kind: SERVICE_RESOLVER.to_owned(), name: None };
        query.watch(agent, |response| {
            let subset =
                |(name, selection): (String, _)| Subset { name: name.to_lowercase(), selection };
            let resolvers = response.json::<Vec<ResolverFields>>()?.into_iter();
            let with_subsets = resolvers.filter(|resolver| !resolver.subsets.is_empty());
            let entries = with_subsets
                .map(|it| (it.name.to_lowercase(), it.subsets.into_iter().map(subset).collect()));
            Ok(Self(entries.collect()))
        })
    }

    /// Returns the lookups of a gateway for a service and its subsets, each with its label in server names.
    /// The source has chosen this datacenter, and only accepts its identities.
    pub fn lookups(&self, subject: Subject, service: &str) -> Vec<(String, InstanceQuery)> {
        let name = service.to_lowercase();
        let all = InstanceQuery::new(subject, service, Scope::Local);
        let whole = if self.split(&name).1.is_some() { WHOLE_SERVICE } else { "" };
        let part = |it: &Subset| {
            (it.name.clone(), InstanceQuery { subset: Some(it.clone()), ..all.clone() })
        };
        self.of(&name).iter().map(part).chain([(whole.to_owned(), all.clone())]).collect()
    }

    fn of(&self, service: &str) -> &[Subset] {
        self.0.get(service).map_or(&[], Vec::as_slice)
    }

    /// Splits `SUBSET.SERVICE`. Any other name is that of a service.
    pub fn split<'a>(&self, name: &'a str) -> (&'a str, Option<Subset>) {
        let found = name.split_once('.').and_then(|(label, service)| {
            let subset = self.of(service).iter().find(|it| it.name == label);
            (subset.is_some() || label == WHOLE_SERVICE).then(|| (service, subset.cloned()))
        });
        found.unwrap_or((name, None))
    }
}

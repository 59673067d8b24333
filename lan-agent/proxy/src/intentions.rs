//! Follows the intentions for a destination. The last known ones apply while the agent is away.

use std::collections::BTreeMap;

use api::{
    acl::DefaultPolicy,
    intention::{DEFAULT_POLICY_HEADER, Intention, decide},
};
use cli::client::{AgentConnection, ApiResponse};

use crate::watch::{Query, Watched};

/// Used by agents without [`DEFAULT_POLICY_HEADER`].
const ACL_POLICY_HEADER: &str = "x-consul-default-acl-policy";

#[derive(Debug, PartialEq)]
pub(crate) struct Rules {
    destination: String,
    intentions: Vec<Intention>,
    default: DefaultPolicy,
}

impl Rules {
    pub(crate) fn watch(agent: &AgentConnection, destination: &str) -> Watched<Self> {
        let query = Query::new("/v1/connect/intentions/match").with("by", "destination");
        let query = query.with("name", destination).with("cached", "");
        let destination = destination.to_owned();
        query.watch(agent, move |response| Self::parse(response, &destination))
    }

    pub(crate) fn allows(&self, source: &str) -> bool {
        decide(&self.intentions, source, &self.destination, self.default).is_allowed
    }

    fn parse(response: ApiResponse, destination: &str) -> anyhow::Result<Self> {
        let headers = &response.headers;
        let policy = headers.get(DEFAULT_POLICY_HEADER).or(headers.get(ACL_POLICY_HEADER));
        let is_open = policy.is_some_and(|policy| policy == "allow");
        let default = if is_open { DefaultPolicy::Allow } else { DefaultPolicy::Deny };
        let lists: BTreeMap<String, Option<Vec<Intention>>> = response.json()?;
        let intentions = lists.into_values().flatten().flatten().collect();
        Ok(Self { destination: destination.to_owned(), intentions, default })
    }
}

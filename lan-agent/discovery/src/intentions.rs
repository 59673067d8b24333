//! Follows the intentions for a destination. The last known ones apply while the agent is away.
//! If the token may no longer read them, everything is denied: a new deny would not arrive.

use std::collections::{BTreeMap, BTreeSet};

use api::{
    acl::DefaultPolicy,
    intention::{DEFAULT_POLICY_HEADER, Intention, WILDCARD, decide},
};
use cli::client::ApiResponse;
use hyper::StatusCode;
use tracing::{error, info};

use crate::{
    query::{AgentApi, Query},
    watch::Watched,
};

/// Used by agents without [`DEFAULT_POLICY_HEADER`].
const ACL_POLICY_HEADER: &str = "x-consul-default-acl-policy";

#[derive(Debug, PartialEq)]
pub struct Rules {
    pub destination: String,
    /// The highest precedence first.
    pub intentions: Vec<Intention>,
    pub default: DefaultPolicy,
    /// Whether the agent rejects the token.
    pub is_locked_out: bool,
}

impl Rules {
    pub fn watch(agent: &AgentApi, destination: &str) -> Watched<Self> {
        let query = Query::new("/v1/connect/intentions/match").with("by", "destination");
        let query =
            query.with("name", &format!("default/default/{destination}")).with("cached", "");
        let destination = destination.to_owned();
        let mut was_locked_out = false;
        query.watch(agent, move |response| {
            let reason = response.clone().ok().err().map(|error| error.to_string());
            let rules = Self::parse(response, &destination)?;
            match (std::mem::replace(&mut was_locked_out, rules.is_locked_out), reason) {
                (false, Some(reason)) => {
                    error!(
                        destination,
                        reason, "cannot read the intentions; admitting no connections"
                    );
                }
                (true, None) => info!(destination, "the intentions can be read again"),
                _ => {}
            }
            Ok(rules)
        })
    }

    pub fn allows(&self, source: &str) -> bool {
        decide(&self.intentions, source, &self.destination, self.default).is_allowed
    }

    /// Tells whether an intention denies a source or some of its requests, whatever the default policy is.
    pub fn restricts(&self, source: &str) -> bool {
        let decision = decide(&self.intentions, source, &self.destination, DefaultPolicy::Allow);
        self.is_locked_out || !decision.is_allowed
    }

    /// Returns the intention that decides about each named source, and the one for all others.
    pub fn by_source(&self) -> (Vec<&Intention>, Option<&Intention>) {
        // It hides all intentions of lower precedence.
        let wildcard = self.intentions.iter().position(|it| *it.source_name == *WILDCARD);
        let (named, rest) = self.intentions.split_at(wildcard.unwrap_or(self.intentions.len()));
        let mut seen = BTreeSet::new();
        let named = named.iter().filter(|it| seen.insert(it.source_name.to_lowercase()));
        (named.collect(), rest.first())
    }

    fn parse(response: ApiResponse, destination: &str) -> anyhow::Result<Self> {
        let destination = destination.to_owned();
        if response.status == StatusCode::FORBIDDEN {
            let (intentions, default) = (Vec::new(), DefaultPolicy::Deny);
            return Ok(Self { destination, intentions, default, is_locked_out: true });
        }
        let headers = &response.headers;
        let policy = headers.get(DEFAULT_POLICY_HEADER).or(headers.get(ACL_POLICY_HEADER));
        let is_open = policy.is_some_and(|policy| policy == "allow");
        let default = if is_open { DefaultPolicy::Allow } else { DefaultPolicy::Deny };
        let lists: BTreeMap<String, Option<Vec<Intention>>> = response.json()?;
        let intentions = lists.into_values().flatten().flatten().collect();
        Ok(Self { destination, intentions, default, is_locked_out: false })
    }
}

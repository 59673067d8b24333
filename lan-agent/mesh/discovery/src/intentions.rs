//! Follows the intentions for a destination. The last known ones apply while the agent is away.
//! If the token may no longer read them, everything is denied: a new deny would not arrive.

use std::collections::BTreeSet;

use api::{
    acl::DefaultPolicy,
    intention::{Intention, WILDCARD, decide},
};
use topology::letter_case::comparable;
use tracing::{error, info};

use crate::{
    certificates::Leaf,
    query::AgentApi,
    source::{Read, Refusal, Reply},
    watch::Watched,
};

#[derive(Debug, Clone, PartialEq)]
pub struct Rules {
    pub destination: String,
    /// The highest precedence first.
    pub intentions: Vec<Intention>,
    pub default: DefaultPolicy,
    /// Whether the agent rejects the token.
    pub is_locked_out: bool,
}

/// When a gateway may connect to a service outside of the mesh, which cannot check intentions itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum PlainAccess {
    /// The operator has named the service, so the default policy does not apply.
    UnlessDenied,
    /// An intention or the default policy must allow it.
    IfAllowed,
}

impl PlainAccess {
    pub fn permits(self, rules: &Rules, source: &str) -> bool {
        match self {
            Self::UnlessDenied => !rules.restricts(source),
            Self::IfAllowed => rules.allows(source),
        }
    }
}

impl Rules {
    pub fn watch(agent: &AgentApi, destination: &str) -> Watched<Self> {
        let query = Read::Intentions(destination.to_owned());
        let destination = destination.to_owned();
        let mut was_locked_out = false;
        query.watch(agent, move |response| {
            let reason = response.body.as_ref().err().map(ToString::to_string);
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

    /// Like [`Self::watch`], for the proxy of the destination. The query for its certificate notices a
    /// deleted token sooner than the one for intentions, which the agent answers from its cache.
    pub fn watch_own(agent: &AgentApi, destination: &str) -> Watched<Self> {
        let rules = Self::watch(agent, destination);
        let locked_out = Watched::fixed(Self::locked_out(destination));
        Leaf::watch(agent, destination)
            .switch(move |leaf| if leaf.is_some() { rules.clone() } else { locked_out.clone() })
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
        let named =
            named.iter().filter(|it| seen.insert(String::from_iter(comparable(&it.source_name))));
        (named.collect(), rest.first())
    }

    fn locked_out(destination: &str) -> Self {
        Self {
            destination: destination.to_owned(),
            intentions: Vec::new(),
            default: DefaultPolicy::Deny,
            is_locked_out: true,
        }
    }

    fn parse(response: Reply, destination: &str) -> anyhow::Result<Self> {
        if matches!(response.body, Err(Refusal::Denied(_))) {
            return Ok(Self::locked_out(destination));
        }
        let destination = destination.to_owned();
        let default = response.default_intention;
        let intentions = response.json::<Option<Vec<Intention>>>()?.unwrap_or_default();
        Ok(Self { destination, intentions, default, is_locked_out: false })
    }
}

//! One member for each endpoint of a pool. Those that leave are drained; one that returns in time
//! keeps its connections.

use std::{collections::BTreeMap, sync::Arc};

use discovery::routing::{Endpoint, Endpoints};
use tokio_util::task::AbortOnDropHandle;

use crate::{context::Context, member::Member, usage::Flow};

pub(super) type WeightedMembers = Vec<(Arc<Member>, u64)>;

pub(super) struct MemberTable {
    context: Arc<Context>,
    flow: Flow,
    known: BTreeMap<Endpoint, KnownMember>,
}

struct KnownMember {
    member: Arc<Member>,
    drain: Option<AbortOnDropHandle<()>>,
}

impl MemberTable {
    pub(super) fn new(context: Arc<Context>, flow: Flow) -> Self {
        Self { context, flow, known: BTreeMap::new() }
    }

    /// Returns the members for these endpoints. All others leave.
    pub(super) fn replace(&mut self, wanted: &Endpoints) -> WeightedMembers {
        self.known.retain(|_, it| !it.member.closed.is_cancelled());
        for (endpoint, known) in &mut self.known {
            if wanted.contains_key(endpoint) {
                known.member.set_left(false);
                known.drain = None;
            } else if known.drain.is_none() {
                known.start_drain();
            }
        }
        wanted
            .iter()
            .map(|(endpoint, weight)| (self.get(endpoint).member.clone(), *weight))
            .collect()
    }

    /// Returns members for standby endpoints. They count as having left just now, so their connections
    /// only stay if a failover follows.
    pub(super) fn standby(&mut self, endpoints: &Endpoints) -> WeightedMembers {
        self.known.retain(|_, it| !it.member.closed.is_cancelled());
        let member = |(endpoint, weight): (&Endpoint, &u64)| {
            let is_current = self.known.get(endpoint).is_some_and(|it| it.drain.is_none());
            let known = self.get(endpoint);
            if !is_current {
                known.start_drain();
            }
            (known.member.clone(), *weight)
        };
        endpoints.iter().map(member).collect()
    }

    fn get(&mut self, endpoint: &Endpoint) -> &mut KnownMember {
        self.known.entry(endpoint.clone()).or_insert_with(|| KnownMember {
            member: Member::new(self.context.clone(), &self.flow, endpoint.clone()),
            drain: None,
        })
    }
}

impl KnownMember {
    fn start_drain(&mut self) {
        self.member.set_left(true);
        self.drain = Some(AbortOnDropHandle::new(tokio::spawn(self.member.clone().drain())));
    }
}

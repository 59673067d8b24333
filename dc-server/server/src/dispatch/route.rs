//! Decides where a request is answered. Pure functions.
//!
//! ```text
//! HTTP, DNS, link ──▶ request ──▶ decide ──┬─▶ Datacenter     another datacenter
//!                                          ├─▶ Primary        the primary datacenter, for its writes
//!                                          ├─▶ Mirror         its local mirror
//!                                          ├─▶ Leader         the leader of this datacenter
//!                                          ├─▶ AsLeader       this server, as the leader
//!                                          ├─▶ Detour         the leader, through another one
//!                                          └─▶ WaitForLeader  there is no leader
//! ```
//!
//! Requests for other datacenters are decided first: they don't depend on the local leader. A
//! request is forwarded to the leader only once. If that server is no longer the leader, the sender
//! has to retry. This prevents loops between servers that take each other for the leader. For the
//! same reason, a request that took a detour does not take another one.
//!
//! Writes that belong in the primary datacenter are sent there, and only once: datacenters that take
//! each other for the primary reject them. A write that names a datacenter with another primary is sent
//! to the named datacenter instead.

use std::time::Duration;

use api::rpc::{Operation, Place, RpcRequest};
use topology::Datacenter;

use crate::{federation::mirror::policy::MirrorUse, metrics::RouteMetrics};

/// Where a request came from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    /// The HTTP or DNS interface of this server, or the link of a client agent.
    Agent,
    /// Another server of this datacenter, which considers this one the leader.
    Follower,
    Federation,
    /// A server of this datacenter that can't reach its leader, through another datacenter.
    Detour,
}

/// What this server knows about the leader of its datacenter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LeaderStatus {
    ThisServer,
    OtherServer,
    /// There is no known leader.
    Unknown,
    /// There has been no known leader for longer than an election takes. Other datacenters may
    /// still reach one.
    Missing,
}

/// The local state that the decision depends on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RouteContext {
    pub leader: LeaderStatus,
    /// Age of the local state, for requests that limit it.
    pub last_contact: Duration,
    /// Whether the mirror of the requested datacenter may be used.
    pub mirror: MirrorUse,
}

/// Where a request is answered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Route {
    /// Forward to another datacenter.
    Datacenter(Datacenter),
    /// Forward a write to the primary datacenter.
    Primary(Datacenter),
    /// Answer from the local mirror of another datacenter.
    Mirror(Datacenter),
    /// Forward to the leader of this datacenter.
    Leader,
    /// Answer as the leader.
    AsLeader,
    /// Answer from the local state, without the leader.
    Local,
    /// Forward to the leader of this datacenter, through another one.
    Detour,
    /// Wait until there is a leader.
    WaitForLeader,
    /// Reject: the sender considers this datacenter the primary, but it is not.
    NotPrimary,
}

/// Decides the route of a request at a server of the datacenter `home`. `primary` is the primary
/// datacenter, or `None` if the request does not belong there.
pub fn decide(
    request: &RpcRequest,
    origin: Origin,
    home: &Datacenter,
    primary: Option<&Datacenter>,
    context: RouteContext,
) -> Route {
    if let Some(primary) = primary.filter(|primary| *primary != home) {
        return match origin {
            Origin::Agent => Route::Primary(primary.clone()),
            Origin::Follower | Origin::Federation | Origin::Detour => Route::NotPrimary,
        };
    }

    if let Some(dc) = &request.dc
        && dc != home
        && primary.is_none()
    {
        return match (&request.operation, origin) {
            // Only the leader fetches the catalogs of other datacenters over the WAN. It supplies
            // the other servers.
            (Operation::Feed(_), Origin::Follower) => Route::Mirror(dc.clone()),
            (Operation::Feed(_), Origin::Agent) if context.leader == LeaderStatus::OtherServer => {
                Route::Leader
            }
            _ if context.mirror == MirrorUse::Preferred => Route::Mirror(dc.clone()),
            _ => Route::Datacenter(dc.clone()),
        };
    }

    if answers_without_leader(request, context.last_contact) {
        return Route::Local;
    }

    match (context.leader, origin) {
        (LeaderStatus::ThisServer, _) => Route::AsLeader,
        (LeaderStatus::OtherServer, Origin::Agent | Origin::Federation | Origin::Detour) => {
            Route::Leader
        }
        (LeaderStatus::Missing, Origin::Agent) => Route::Detour,
        (LeaderStatus::OtherServer, Origin::Follower)
        | (LeaderStatus::Missing, Origin::Follower | Origin::Federation | Origin::Detour)
        | (LeaderStatus::Unknown, _) => Route::WaitForLeader,
    }
}

/// Tells whether any server can answer from its own state.
fn answers_without_leader(request: &RpcRequest, last_contact: Duration) -> bool {
    let is_fresh = || request.max_stale.is_none_or(|max| last_contact <= max);
    request.operation.place() == Place::AnyServer || (request.is_stale_read() && is_fresh())
}

impl RouteMetrics {
    pub fn count(&self, route: &Route) {
        let counter = match route {
            Route::Datacenter(_) | Route::Primary(_) => &self.datacenter,
            Route::Mirror(_) => &self.mirror,
            Route::Leader => &self.leader,
            Route::Detour => &self.detour,
            Route::AsLeader => &self.as_leader,
            Route::Local => &self.local,
            Route::WaitForLeader => &self.waiting,
            Route::NotPrimary => &self.not_primary,
        };
        counter.increment(1);
    }
}

#[cfg(test)]
mod tests {
    use api::rpc::{Consistency, FeedRequest, RecordRead, RecordWrite};
    use bytes::Bytes;
    use uuid::Uuid;

    use super::*;

    const CONTACT: Duration = Duration::from_millis(50);

    fn read(consistency: Consistency, dc: Option<&str>) -> RpcRequest {
        request(Operation::Read(RecordRead::KvGet { key: "k".into(), raw: false }), consistency, dc)
    }

    fn request(operation: Operation, consistency: Consistency, dc: Option<&str>) -> RpcRequest {
        RpcRequest {
            dc: dc.map(|name| Datacenter::new(name).unwrap()),
            consistency,
            ..RpcRequest::new(
                operation,
                Uuid::nil(),
                tokio::time::Instant::now() + Duration::from_secs(1),
            )
        }
    }

    fn route(request: &RpcRequest, origin: Origin, leadership: LeaderStatus) -> Route {
        route_in(
            request,
            origin,
            RouteContext { leader: leadership, last_contact: CONTACT, mirror: MirrorUse::Never },
        )
    }

    fn route_in(request: &RpcRequest, origin: Origin, context: RouteContext) -> Route {
        decide(request, origin, &Datacenter::new("dc1").unwrap(), None, context)
    }

    #[test]
    fn writes_of_config_entries_are_forwarded_to_the_primary_once() {
        let delete = Operation::Write(RecordWrite::ConfigDelete {
            kind: "service-resolver".into(),
            name: "a".into(),
            cas: None,
        });
        let [dc1, dc2] = ["dc1", "dc2"].map(|name| Datacenter::new(name).unwrap());
        let context = RouteContext {
            leader: LeaderStatus::ThisServer,
            last_contact: CONTACT,
            mirror: MirrorUse::Never,
        };
        for dc in [None, Some("dc1"), Some("dc2"), Some("dc3")] {
            let request = request(delete.clone(), Consistency::Default, dc);
            let decided = |home, origin| decide(&request, origin, home, Some(&dc1), context);
            assert_eq!(decided(&dc2, Origin::Agent), Route::Primary(dc1.clone()));
            for origin in [Origin::Follower, Origin::Federation, Origin::Detour] {
                assert_eq!(decided(&dc2, origin), Route::NotPrimary);
            }
            for origin in [Origin::Agent, Origin::Follower, Origin::Federation, Origin::Detour] {
                assert_eq!(decided(&dc1, origin), Route::AsLeader);
            }
        }
        let read = Operation::Read(RecordRead::ConfigRead {
            kind: None,
            name: None,
            replicate: false,
            known: None,
        });
        let request = request(read, Consistency::Default, None);
        assert_eq!(decide(&request, Origin::Agent, &dc2, None, context), Route::AsLeader);
    }

    #[test]
    fn requests_for_other_datacenters_do_not_depend_on_the_leader() {
        let dc2 = Route::Datacenter(Datacenter::new("dc2").unwrap());
        for leadership in
            [LeaderStatus::ThisServer, LeaderStatus::OtherServer, LeaderStatus::Unknown]
        {
            let stale = read(Consistency::Stale, Some("dc2"));
            assert_eq!(route(&stale, Origin::Agent, leadership), dc2);
        }
    }

    #[test]
    fn naming_the_local_datacenter_makes_no_difference() {
        let request = read(Consistency::Default, Some("dc1"));
        assert_eq!(route(&request, Origin::Agent, LeaderStatus::ThisServer), Route::AsLeader);
    }

    #[test]
    fn stale_reads_need_no_leader() {
        let request = read(Consistency::Stale, None);
        for leadership in
            [LeaderStatus::ThisServer, LeaderStatus::OtherServer, LeaderStatus::Unknown]
        {
            assert_eq!(route(&request, Origin::Agent, leadership), Route::Local);
        }
    }

    #[test]
    fn stale_reads_with_an_exceeded_max_stale_need_the_leader() {
        let bounded =
            |max_stale| RpcRequest { max_stale: Some(max_stale), ..read(Consistency::Stale, None) };
        assert_eq!(
            route(&bounded(CONTACT), Origin::Agent, LeaderStatus::OtherServer),
            Route::Local
        );
        let exceeded = bounded(CONTACT - Duration::from_millis(1));
        assert_eq!(route(&exceeded, Origin::Agent, LeaderStatus::OtherServer), Route::Leader);
    }

    #[test]
    fn a_mirror_answers_if_permitted() {
        let dc2 = Datacenter::new("dc2").unwrap();
        let context = |mirror| RouteContext {
            leader: LeaderStatus::OtherServer,
            last_contact: CONTACT,
            mirror,
        };
        let stale = read(Consistency::Stale, Some("dc2"));
        assert_eq!(
            route_in(&stale, Origin::Agent, context(MirrorUse::Preferred)),
            Route::Mirror(dc2.clone())
        );
        for asked_first in [MirrorUse::Fallback, MirrorUse::Never] {
            let found = route_in(&stale, Origin::Agent, context(asked_first));
            assert_eq!(found, Route::Datacenter(dc2.clone()));
        }
    }

    #[test]
    fn the_leader_supplies_the_mirrors_of_other_servers() {
        let dc2 = Datacenter::new("dc2").unwrap();
        let feed =
            request(Operation::Feed(FeedRequest::default()), Consistency::Stale, Some("dc2"));
        assert_eq!(route(&feed, Origin::Agent, LeaderStatus::OtherServer), Route::Leader);
        assert_eq!(
            route(&feed, Origin::Follower, LeaderStatus::ThisServer),
            Route::Mirror(dc2.clone())
        );
        for leadership in [LeaderStatus::ThisServer, LeaderStatus::Unknown, LeaderStatus::Missing] {
            let direct = Route::Datacenter(dc2.clone());
            assert_eq!(route(&feed, Origin::Agent, leadership), direct, "{leadership:?}");
        }
        let home = request(Operation::Feed(FeedRequest::default()), Consistency::Stale, None);
        assert_eq!(route(&home, Origin::Federation, LeaderStatus::OtherServer), Route::Local);
    }

    #[test]
    fn stale_has_no_effect_on_writes() {
        let operation = Operation::Write(RecordWrite::KvPut {
            key: "k".into(),
            value: Bytes::new(),
            flags: 0,
            cas: None,
        });
        let request = request(operation, Consistency::Stale, None);
        assert_eq!(route(&request, Origin::Agent, LeaderStatus::OtherServer), Route::Leader);
    }

    #[test]
    fn a_request_is_forwarded_to_the_leader_once() {
        let request = read(Consistency::Default, None);
        assert_eq!(route(&request, Origin::Agent, LeaderStatus::OtherServer), Route::Leader);
        assert_eq!(route(&request, Origin::Federation, LeaderStatus::OtherServer), Route::Leader);
        assert_eq!(
            route(&request, Origin::Follower, LeaderStatus::OtherServer),
            Route::WaitForLeader
        );
    }

    #[test]
    fn a_request_takes_at_most_one_detour() {
        let request = read(Consistency::Default, None);
        assert_eq!(route(&request, Origin::Agent, LeaderStatus::Missing), Route::Detour);
        assert_eq!(route(&request, Origin::Detour, LeaderStatus::OtherServer), Route::Leader);
        assert_eq!(route(&request, Origin::Detour, LeaderStatus::ThisServer), Route::AsLeader);
        for origin in [Origin::Detour, Origin::Follower, Origin::Federation] {
            assert_eq!(
                route(&request, origin, LeaderStatus::Missing),
                Route::WaitForLeader,
                "{origin:?}"
            );
        }
        let stale = read(Consistency::Stale, None);
        assert_eq!(route(&stale, Origin::Agent, LeaderStatus::Missing), Route::Local);
    }

    #[test]
    fn consistent_reads_wait_for_a_leader() {
        for consistency in [Consistency::Default, Consistency::Consistent] {
            let request = read(consistency, None);
            assert_eq!(route(&request, Origin::Agent, LeaderStatus::Unknown), Route::WaitForLeader);
        }
    }
}

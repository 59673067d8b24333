//! Answers requests about the federation, which combine data from several servers.
//!
//! ```text
//!   contacted server --+--> other servers of its datacenter: events    within PEER_TIMEOUT
//!                      +--> one server of each other datacenter         within GATHER_TIMEOUT
//!                             +--> its other servers: events
//! ```
//!
//! Servers that don't respond in time are listed in the answer.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use answers::{
    status::{FailingAgents, FederationStatus},
    timeline::TimelineSource,
};
use api::{
    acl::{Authorizer, Resource},
    rpc::{
        Answer, Consistency, Operation, RpcError, RpcRequest,
        operation::{FederationScope, RemovalMode},
    },
};
use lan_agent::servers::fallback::{self, FALLBACK_SERVERS_MAX, FallbackServer};
use state::ReplicatedState;
use tokio::time::{Instant, sleep_until, timeout_at};
use topology::{Datacenter, MemberProfile, NodeName};
use wan_federation::{
    Federation,
    health::timeline::{TimelineEvent, TimelineEventKind},
    pool::removal::{RemovalError, RemovalRequest},
};

use super::{
    diagnosis,
    mirror::{MIRRORS_TAG, Mirrors},
    removal::RemovalStore,
    status::{LocalServerInfo, overview, sync_failures},
    timeline::MergedTimeline,
    warnings::WarningSources,
};
use crate::{
    cluster::autopilot::health::AutopilotHandle,
    context::primary::PRIMARY_TAG,
    context::{
        Context,
        access::{HIDDEN, PermittedAnswer, sees_all_services},
        decode,
        forward::{GATHER_TIMEOUT, PEER_TIMEOUT},
        json,
        primary::PrimaryChange,
        retry::RetryReason,
    },
};

/// How often a blocking query checks for new results.
const FOLLOW_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone, Copy)]
pub(crate) enum FederationRead<'a> {
    Status,
    Timeline {
        /// `None` for all datacenters.
        about: Option<&'a Datacenter>,
        scope: FederationScope,
        /// The maximum number of events of each server.
        latest: Option<usize>,
    },
}

pub(crate) struct FederationRequests {
    pub(crate) context: Arc<Context>,
    pub(crate) mirrors: Mirrors,
    pub(crate) removals: RemovalStore,
    pub(crate) autopilot: AutopilotHandle,
    pub(crate) warnings: WarningSources,
}

impl FederationRequests {
    /// Removes a datacenter, or allows it to join again. Answers when that is saved on disk.
    pub(crate) async fn remove(
        &self,
        request: &RpcRequest,
        dc: &Datacenter,
        mode: RemovalMode,
    ) -> Result<Answer, RpcError> {
        let federation = self.context.require_federation()?;
        let (removal, text) = match mode {
            RemovalMode::IfGone => (RemovalRequest::Remove, "removal requested"),
            RemovalMode::Force => (RemovalRequest::ForceRemove, "forced removal requested"),
            RemovalMode::Undo => (RemovalRequest::Restore, "readmission requested"),
        };
        federation.remove(dc.clone(), removal).await.map_err(removal_error)?;
        let saved = self.removals.save(federation).await;
        let subject = (dc, TimelineEventKind::Removal);
        self.context
            .record_action(&self.context.actor(request), subject, text.to_owned(), "")
            .await;
        saved.map_err(|error| {
            RpcError::Failed(format!(
                "done, but could not be saved and will be lost after a restart: {error}"
            ))
        })?;
        Ok(Answer::plain("true"))
    }

    /// Promotes this datacenter, or lets another one replace it as the primary.
    pub(crate) async fn change_primary(
        &self,
        request: &RpcRequest,
        change: PrimaryChange,
    ) -> Result<Answer, RetryReason> {
        self.context.require_federation()?;
        let Context { home, primary, .. } = &*self.context;
        let is_promotion = matches!(change, PrimaryChange::Promote { .. });
        let before = primary.current();
        let answer =
            primary.change(request.clone(), change).await.map_err(RetryReason::from_answer)?;
        if is_promotion && primary.current() != before {
            let subject = (home, TimelineEventKind::Primary);
            let text = format!("promotion requested, in place of {}", before.dc);
            self.context.record_action(&self.context.actor(request), subject, text, "").await;
        }
        Ok(answer)
    }

    /// Tests the paths to some addresses, or to all servers.
    pub(crate) async fn diagnose(
        &self,
        request: &RpcRequest,
        addresses: &[String],
    ) -> Result<Answer, RpcError> {
        diagnosis::answer(&self.context, request, addresses).await
    }

    /// Reads the status or the timeline. A blocking query ends when its token changes.
    pub(crate) async fn read(
        &self,
        request: &RpcRequest,
        authorizer: &Arc<Authorizer>,
        wanted: FederationRead<'_>,
    ) -> Result<Answer, RpcError> {
        let read = async |request: &RpcRequest| match wanted {
            FederationRead::Status => self.federation_status(request).await,
            FederationRead::Timeline { about, scope, latest } => {
                self.federation_timeline(request, about, scope, latest).await
            }
        };
        match self
            .context
            .while_permitted(request, &self.context.home, authorizer, read(request))
            .await?
        {
            PermittedAnswer::Current(answer) => Ok(answer),
            PermittedAnswer::Outdated(_) => {
                read(&RpcRequest { blocking: None, ..request.clone() }).await
            }
        }
    }

    /// Returns the state of all datacenters. A blocking query waits until the index differs from
    /// the given one.
    async fn federation_status(&self, request: &RpcRequest) -> Result<Answer, RpcError> {
        let federation = self.context.require_federation()?;
        if let Some((index, until)) = self.context.wait_deadline(request) {
            let mut changes = federation.changes();
            let changed = changes.wait_for(|now| *now != index);
            // After the timeout, the current state is returned.
            let _ = timeout_at(until, changed).await;
        }
        let (index, status) = self.current_status(request).await?;
        self.context.federation_answer(index, &status)
    }

    /// Returns the state of all datacenters, after its index.
    pub(crate) async fn current_status(
        &self,
        request: &RpcRequest,
    ) -> Result<(u64, FederationStatus), RpcError> {
        let federation = self.context.require_federation()?;
        let report =
            federation.report().await.map_err(|error| RpcError::Failed(error.to_string()))?;
        let state = self.context.raft.view().load();
        let health = self.autopilot.health();
        let stalled = health.iter().flat_map(|health| health.stalled());
        let home = LocalServerInfo {
            stalled: stalled.map(|server| server.name.clone()).collect(),
            me: federation.me().name.clone(),
            leader: self.context.raft.leader().map(|leader| leader.name),
            term: self.context.raft.term(),
            applied: self.context.raft.applied(),
            primary: self.context.primary.current(),
            primary_disputed_by: self.disputing_datacenters(federation, &state),
            restored: if sees_all_services(&*self.context.authorize(request, &self.context.home)?) {
                state.primary().restored().to_vec()
            } else {
                vec![HIDDEN.into(); state.primary().restored().len()]
            },
            voters: self.context.voter_layout(),
            sites: self.context.sites(),
            in_drain: state
                .drains()
                .all()
                .filter(|it| it.is_active())
                .map(|it| it.datacenter.clone())
                .collect(),
        };

        let mut status = overview(federation.me(), &home, &report, &self.mirrors.ages());
        for dc in &mut status.datacenters {
            if let Ok(name) = dc.name.parse() {
                dc.sync_failures = self.sync_failures(request, &name);
            }
        }
        Ok((report.index, status))
    }

    /// Returns what only this server knows about itself. `me` is its profile in the WAN pool.
    pub(crate) fn describe_server(&self, me: &MemberProfile, token: &Authorizer) -> TimelineSource {
        TimelineSource {
            datacenter: me.dc.to_string(),
            server: me.name.to_string(),
            sequence: 0,
            raft_failure: self.context.raft.failure(),
            disk_full: self.context.raft.is_disk_full(),
            warnings: self.warnings.collect(&self.context, me, token),
        }
    }

    /// Returns the agents of a datacenter that cannot write to their servers. Nothing is known about a lost datacenter.
    fn sync_failures(&self, request: &RpcRequest, dc: &Datacenter) -> Vec<FailingAgents> {
        let state = match self.mirrors.get(dc) {
            _ if *dc == self.context.home => self.context.raft.view().load(),
            Some(mirror) if !self.context.is_lost(dc) => mirror.view().load(),
            Some(_) | None => return Vec::new(),
        };
        let authorizer = self.context.authorize(request, dc);
        let may_name =
            |node: &str| authorizer.as_ref().is_ok_and(|it| it.may_read(Resource::Node, node));
        sync_failures::list(state.catalog(), may_name)
    }

    /// Returns the datacenters with a server that is configured for another primary. A promotion overrides the
    /// configuration, and without global records the primary makes no difference.
    fn disputing_datacenters(
        &self,
        federation: &Federation,
        state: &ReplicatedState,
    ) -> Vec<String> {
        let primary = self.context.primary.current();
        if primary.epoch > 0
            || (state.config_entries().is_empty() && state.acl().global().is_empty())
        {
            return Vec::new();
        }
        let members = federation.members();
        let servers =
            members.iter().filter(|member| member.is_alive()).map(|member| &member.profile);
        let disputing = servers
            .filter(|it| it.tags.get(PRIMARY_TAG).is_some_and(|dc| dc != primary.dc.as_str()));
        BTreeSet::from_iter(disputing.map(|server| server.dc.to_string())).into_iter().collect()
    }

    /// Returns the events of all servers. A blocking query waits until the index differs from the
    /// given one.
    async fn federation_timeline(
        &self,
        request: &RpcRequest,
        about: Option<&Datacenter>,
        scope: FederationScope,
        latest: Option<usize>,
    ) -> Result<Answer, RpcError> {
        let federation = self.context.require_federation()?;
        let waits = self.context.wait_deadline(request);
        loop {
            let mut timeline = MergedTimeline::merge(
                self.gather(federation, request, scope, latest).await?,
                about,
            );
            if scope == FederationScope::Federation {
                let mut actions = self.context.actions.events().await;
                actions.retain(|action| about.is_none_or(|about| *about == action.about));
                keep_latest(&mut actions, latest);
                hide_in_events(
                    &mut actions,
                    &*self.context.authorize(request, &self.context.home)?,
                );
                timeline.add(actions);
            }
            let next = Instant::now() + FOLLOW_INTERVAL;
            match waits {
                Some((index, until)) if timeline.index() == index && next < until => {
                    sleep_until(next).await;
                }
                _ => return self.context.federation_answer(timeline.index(), &timeline),
            }
        }
    }

    async fn gather(
        &self,
        federation: &Federation,
        request: &RpcRequest,
        scope: FederationScope,
        latest: Option<usize>,
    ) -> Result<Vec<MergedTimeline>, RpcError> {
        let mut events =
            federation.events().await.map_err(|error| RpcError::Failed(error.to_string()))?;
        let token = self.context.authorize(request, &self.context.home)?;
        hide_in_events(&mut events, &token);
        keep_latest(&mut events, latest);
        let local =
            MergedTimeline::from_server(self.describe_server(federation.me(), &token), events);
        let peers = async {
            match scope {
                FederationScope::Federation | FederationScope::Datacenter => {
                    self.ask_peers(federation.me(), request, latest).await
                }
                FederationScope::Server => Vec::new(),
            }
        };
        let others = async {
            match scope {
                FederationScope::Federation => self.ask_remote_datacenters(request, latest).await,
                FederationScope::Datacenter | FederationScope::Server => Vec::new(),
            }
        };
        let (mut all, others) = tokio::join!(peers, others);
        all.push(local);
        all.extend(others);
        Ok(all)
    }

    async fn ask_peers(
        &self,
        me: &MemberProfile,
        request: &RpcRequest,
        latest: Option<usize>,
    ) -> Vec<MergedTimeline> {
        let deadline = request.deadline.min(Instant::now() + PEER_TIMEOUT);
        let request = timeline_request(request, None, FederationScope::Server, latest, deadline);
        let answers = self.context.ask_local_servers(&request).await.into_iter();
        answers.map(|(name, answer)| decode_timeline(answer, &me.dc, Some(&name))).collect()
    }

    /// Requests the events of all other datacenters, from one server each.
    async fn ask_remote_datacenters(
        &self,
        request: &RpcRequest,
        latest: Option<usize>,
    ) -> Vec<MergedTimeline> {
        let deadline = request.deadline.min(Instant::now() + GATHER_TIMEOUT);
        let request = |dc: &Datacenter| {
            timeline_request(request, Some(dc), FederationScope::Datacenter, latest, deadline)
        };
        let answers =
            self.context.ask_datacenters(&self.context.remote_datacenters(), request).await;
        answers.into_iter().map(|(dc, response)| decode_timeline(response, &dc, None)).collect()
    }
}

fn timeline_request(
    request: &RpcRequest,
    dc: Option<&Datacenter>,
    scope: FederationScope,
    latest: Option<usize>,
    deadline: Instant,
) -> RpcRequest {
    RpcRequest {
        dc: dc.cloned(),
        consistency: Consistency::Stale,
        blocking: None,
        deadline,
        operation: Operation::FederationTimeline { about: None, scope, latest },
        ..request.clone()
    }
}

/// Decodes a response. If it failed, the result lists the server or datacenter as missing.
fn decode_timeline(
    response: Result<Answer, RpcError>,
    dc: &Datacenter,
    server: Option<&NodeName>,
) -> MergedTimeline {
    let timeline = response.and_then(|answer| decode(&answer));
    timeline.unwrap_or_else(|error| {
        MergedTimeline::missing(dc.clone(), server.cloned(), error.to_string())
    })
}

/// Returns the names of the datacenters, the local one first.
pub(crate) fn datacenters(home: &Datacenter, federation: Option<&Federation>) -> Answer {
    match federation {
        None => json(&[home]),
        Some(federation) => {
            json(&federation.datacenters().into_iter().map(|(dc, _)| dc).collect::<Vec<_>>())
        }
    }
}

/// Returns servers of other datacenters that mirror this one. Client agents use them if all local
/// servers are unreachable.
pub(crate) fn fallback_servers(federation: Option<&Federation>) -> Answer {
    let known = federation.map(|it| it.servers_with_tag(MIRRORS_TAG)).unwrap_or_default();
    let all = known.into_iter().take(FALLBACK_SERVERS_MAX).map(|(dc, name, addr)| {
        let gateways = federation.map(|it| it.gateways_of(addr)).unwrap_or_default();
        FallbackServer { dc, name, addr, gateways }
    });
    Answer::plain(fallback::encode(&all.collect::<Vec<_>>()))
}

fn keep_latest(events: &mut Vec<TimelineEvent>, latest: Option<usize>) {
    events.drain(..latest.map_or(0, |latest| events.len().saturating_sub(latest)));
}

fn hide_in_events(events: &mut [TimelineEvent], authorizer: &Authorizer) {
    for event in events {
        let Some(summary) = event.summary.take() else { continue };
        let is_visible = match &summary.service {
            Some(service) => authorizer.may_read(Resource::Service, service),
            None => sees_all_services(authorizer),
        };
        if !is_visible {
            event.text = format!("{} {HIDDEN}", summary.text);
            event.facts.title = summary.text;
        }
    }
}

fn removal_error(error: RemovalError) -> RpcError {
    let text = error.to_string();
    match error {
        RemovalError::OwnDatacenter { .. }
        | RemovalError::Unknown { .. }
        | RemovalError::Reachable { .. }
        | RemovalError::NotRemoved { .. } => RpcError::Bad(text),
        RemovalError::Stopped => RpcError::Failed(text),
    }
}

//! Requests to drain datacenters: checks whether a drain harms anyone, and stores it.
//!
//! An *objection* is a finding of the readiness check that forbids a drain unless the operator
//! overrides it. A practice is a drain that rehearses the loss of a datacenter.

use std::{collections::BTreeSet, convert::identity, sync::Arc};

use answers::{drain::DrainAnswer, forecast::FailoverReport, readiness::Readiness};
use api::{
    acl::Authorizer,
    rpc::{
        Answer, Consistency, Operation, RpcError, RpcRequest,
        drain::{DrainChange, DrainOptions, DrainRequest},
    },
};
use host::blocking::in_place;
use lan_agent::servers::coalescer::Coalescer;
use tokio::time::Instant;
use topology::{
    Datacenter,
    drain::{
        DatacenterDrain, DrainState, Practice, PracticeOutcome, PracticeResult, callers::CallerList,
    },
    letter_case::is_same_name,
};
use tracing::warn;
use wan_federation::health::timeline::TimelineEventKind;

use crate::{
    context::{Context, forward::PEER_TIMEOUT},
    failover::{
        Failover,
        callers::{acceptance::CallerPattern, completed_drain, practice::add_callers},
        drain::{
            self,
            objections::{is_overridden, objections},
            progress,
        },
        reports::{
            explain::ForecastRequests,
            readiness::{
                Finding, ReadinessRule, check_subject, hidden_names::hide_in_findings,
                parse_finding, requests::ReadinessRequests,
            },
        },
        usage::requests::{UsageRequests, callers_of},
    },
};

/// Maximum number of services that a practice stores as the owners of the health checks that it
/// watches. With more owners it stores none, and a check with a watched name counts whichever
/// service has it.
const CHECK_OWNERS_MAX: usize = 8;

/// Changes drains and reports their status.
pub struct DrainRequests {
    pub(crate) context: Arc<Context>,
    pub(crate) failover: Arc<Failover>,
    pub(crate) usage: Arc<UsageRequests>,
    pub(crate) forecasts: Arc<ForecastRequests>,
    pub(crate) readiness: Arc<ReadinessRequests>,
    /// The forecasts that are being calculated, by the datacenter and the version of their drain.
    pub(crate) running_forecasts: Coalescer<(Datacenter, u64), Arc<FailoverReport>>,
}

impl DrainRequests {
    /// Starts, changes or ends a drain, or changes which findings are accepted. Stores the change, adds it to
    /// the timeline, and waits up to `SPREAD_TIMEOUT` for the other datacenters to store it.
    ///
    /// A start stores nothing if it is a dry run, or if an objection is not overridden. Such a refusal is not
    /// an error: the answer has the objections and no drain.
    pub(crate) async fn change_drain(
        &self,
        request: &RpcRequest,
        DrainRequest { dc, change }: &DrainRequest,
        authorizer: &Arc<Authorizer>,
    ) -> Result<Answer, RpcError> {
        let federation = self.context.require_federation()?;
        self.forecasts
            .check_datacenters(std::slice::from_ref(dc), &self.context.remote_datacenters())?;

        let mut objections = Vec::new();
        let mut is_refused = false;
        let mut is_dry_run = false;
        if let DrainChange::Start(options) = change {
            objections = self.drain_objections(request, dc, options).await?;
            is_refused =
                !objections.iter().all(|objection| is_overridden(&options.overrides, objection));
            is_dry_run = options.is_dry_run;
        }

        let access = self.context.request_access(request, authorizer);
        let overridden = objections.clone();
        hide_in_findings(dc, &mut objections, &access);
        if is_refused {
            return self.context.federation_answer(1, &DrainAnswer { drain: None, objections });
        }

        let callers = self.practice_callers(request, dc).await;
        let view = self.failover.view();
        let by = federation.me().name.wan_name(&self.context.home);
        if let DrainChange::Accept { finding, reason: Some(_) } = change {
            let finding = finding.to_lowercase();
            let checked = match CallerPattern::parse(&finding) {
                Some(pattern) => pattern.check(&view),
                None => check_subject(&finding, &view),
            };
            checked.map_err(RpcError::Bad)?;
        }

        let known = view.rules().drains().get(dc);
        let index = view.catalog_version(dc);
        let next = progress::apply(dc, known, change, &by, index, self.context.unix_time_ms());
        let mut next = next.map_err(RpcError::Bad)?;
        self.set_check_owners(&mut next);
        add_callers(known, &mut next, callers.as_ref());

        if !is_dry_run {
            drain::store(&self.context.raft, vec![next.clone()]).await?;
            let (text, details) = describe(&next, change, &overridden);
            let subject = (dc, TimelineEventKind::Drain);
            self.context.record_action(&self.context.actor(request), subject, text, &details).await;
            self.readiness.cached.clear();
            drain::wait_until_spread(federation, &next).await;
        }

        let status = self.statuses(request, vec![next], identity, &access).await.pop();
        self.context.federation_answer(1, &DrainAnswer { drain: status, objections })
    }

    /// Returns who still connects to `dc` in a running practice, which the request may end. The timeout is short,
    /// because the operator may be in a hurry to move the lookups back.
    async fn practice_callers(&self, request: &RpcRequest, dc: &Datacenter) -> Option<CallerList> {
        completed_drain(&self.context.raft.view().load(), dc)?.practice.as_ref()?;
        let deadline = request.deadline.min(Instant::now() + PEER_TIMEOUT);
        let request = RpcRequest { deadline, ..request.clone() };
        callers_of(dc, &self.usage.remote_usage_by_datacenter(&request).await).cloned()
    }

    /// Returns the objections to a drain, including the overridden ones. Fails if the options name
    /// an unknown rule, health check or service to drain.
    async fn drain_objections(
        &self,
        request: &RpcRequest,
        dc: &Datacenter,
        options: &DrainOptions,
    ) -> Result<Vec<Finding>, RpcError> {
        for name in &options.overrides {
            parse_finding(name)
                .map_err(|error| RpcError::Bad(format!("cannot override: {error}")))?;
        }

        let view = self.failover.view();
        let mut checks = options.practice.iter().flatten();
        if let Some(unknown) = checks.find(|name| view.worst_check(name, None).is_none()) {
            return Err(RpcError::Bad(format!("there is no check {unknown:?}")));
        }

        let facts = self.readiness.federation_facts(request).await?;
        let forecast = self.forecasts.loss_report(request, dc, &[]).await?;
        let gathered = self.readiness.gather(dc, forecast.into(), facts);
        let exists = |name: &String| {
            let mut known = gathered.failover.services.iter();
            known.any(|report| is_same_name(&report.service, name))
        };
        if let Some(unknown) = options.services.iter().find(|name| !exists(name)) {
            return Err(RpcError::Bad(format!("there is no service {unknown:?}")));
        }

        let mut found = in_place(|| {
            objections(&self.readiness.readiness_facts(dc, &gathered), &options.services)
        });

        let too_early = options.expires.is_some_and(|expires| expires <= options.over);
        let too_early = too_early
            .then(|| "the drain would end before its last step: raise -expires".to_owned());
        if let Some(text) = progress::check_expiry(options.expires).err().or(too_early) {
            found.push(Finding::new(Readiness::No, ReadinessRule::Expiry, "expires", &text));
        }
        Ok(found)
    }

    /// Asks all datacenters for their forecasts of the loss of a drained datacenter. The coordinator and all readers of
    /// the status share a calculation that began after the drain's last change. Reads are stale, because servers without a
    /// leader answer lookups, too.
    pub(super) async fn drain_forecast(
        &self,
        drain: &DatacenterDrain,
    ) -> Result<Arc<FailoverReport>, RpcError> {
        let request = self.forecasts.forecast_request(Operation::DrainStatus);
        let request = RpcRequest { consistency: Consistency::Stale, ..request };
        let deadline = request.deadline;
        let forecasts = self.forecasts.clone();
        let dc = drain.datacenter.clone();
        let calculate =
            || async move { forecasts.loss_report(&request, &dc, &[]).await.map(Arc::new) };

        let key = (drain.datacenter.clone(), drain.version);
        match self.running_forecasts.join_current(&key, calculate) {
            Some(running) => running.answer(deadline + PEER_TIMEOUT).await,
            None => Err(RpcError::Busy("too many forecasts are running: retry later".to_owned())),
        }
    }

    /// Returns the forecast for the loss of a drained datacenter, the objections to its drain that are
    /// not overridden, and its remaining callers. Reads are stale, so that datacenters without a leader answer, too.
    pub(super) async fn examine_drain(
        &self,
        drain: &DatacenterDrain,
    ) -> Result<(Arc<FailoverReport>, Vec<Finding>, Option<CallerList>), RpcError> {
        let request = self.forecasts.forecast_request(Operation::DrainStatus);
        let request = RpcRequest { consistency: Consistency::Stale, ..request };
        let facts = self.readiness.federation_facts(&request).await?;
        let gathered =
            self.readiness.gather(&drain.datacenter, self.drain_forecast(drain).await?, facts);
        let facts = self.readiness.readiness_facts(&drain.datacenter, &gathered);
        let mut found = in_place(|| objections(&facts, &drain.services));
        found.retain(|finding| !is_overridden(&drain.overrides, finding));
        let callers = callers_of(&drain.datacenter, facts.usage).cloned();
        Ok((gathered.failover, found, callers))
    }

    /// Starts the practice that `PracticeSchedule::next` has returned. If there is an objection or an unknown
    /// health check, stores the outcome `NotStarted` instead, which delays the next attempt, and returns
    /// `Ok`. Does nothing if a drain or a practice has begun meanwhile.
    pub(super) async fn start_scheduled_practice(
        &self,
        dc: Datacenter,
        options: DrainOptions,
    ) -> Result<(), RpcError> {
        let request = self.forecasts.forecast_request(Operation::DrainStatus);
        let obstacle = match self.drain_objections(&request, &dc, &options).await {
            Ok(found) => {
                let first =
                    found.iter().find(|objection| !is_overridden(&options.overrides, objection));
                first.map(|objection| format!("{}: {}", objection.subject, objection.text))
            }
            Err(RpcError::Bad(reason)) => Some(reason),
            Err(error) => return Err(error),
        };

        // An operator may have started a drain or a practice while the objections were gathered.
        let state = self.context.raft.view().load();
        if state.drains().all().any(DatacenterDrain::is_active) {
            return Ok(());
        }

        let now_ms = self.context.unix_time_ms();
        let change = DrainChange::Start(options);
        let known = state.drains().get(&dc);
        let mut next =
            progress::apply(&dc, known, &change, "schedule", 0, now_ms).map_err(RpcError::Bad)?;
        self.set_check_owners(&mut next);

        let mut text = "scheduled practice begins";
        let mut details = String::new();
        if let Some(reason) = obstacle {
            warn!(%dc, reason, "scheduled practice not started");
            text = "practice not started";
            details = format!(": {reason}");
            next.state = DrainState::Returned;
            next.practised = Some(PracticeResult {
                outcome: PracticeOutcome::NotStarted,
                reason,
                started_ms: now_ms,
                lasted_ms: 0,
                index: known
                    .and_then(|drain| drain.practised.as_ref())
                    .map_or(0, |result| result.index),
                callers: None,
            });
            add_callers(known, &mut next, None);
        }

        drain::store(&self.context.raft, vec![next]).await?;
        drain::record(self.context.require_federation()?, &dc, text.to_owned(), &details).await;
        Ok(())
    }

    /// Notes in a practice which services have the health checks that it watches, so that a service
    /// that later registers a check of the same name cannot end the practice. Keeps owners that are
    /// already noted. With more than `CHECK_OWNERS_MAX`, notes none, so the checks of all services
    /// count.
    fn set_check_owners(&self, drain: &mut DatacenterDrain) {
        let is_new =
            |practice: &&mut Practice| practice.owners.is_none() && !practice.checks.is_empty();
        let Some(practice) = drain.practice.as_mut().filter(is_new) else { return };
        let view = self.failover.view();
        let checks = practice.checks.iter().flat_map(|name| view.checks_named(name));
        let owners: BTreeSet<String> = checks.map(|(owner, _)| owner).collect();
        practice.owners = (owners.len() <= CHECK_OWNERS_MAX).then(|| owners.into_iter().collect());
    }
}

/// Returns the text and the details of the timeline event for an operator's request. Findings go
/// into the details, because they may name services and the text is also shown to tokens that may
/// not read those services.
fn describe(
    drain: &DatacenterDrain,
    change: &DrainChange,
    overridden: &[Finding],
) -> (String, String) {
    let reason = if drain.reason.is_empty() { "" } else { ": " };
    let what = match change {
        DrainChange::Start(options) if options.practice.is_some() => "practice requested",
        DrainChange::Start(_) => "drain requested",
        DrainChange::Pause { .. } => "drain paused",
        DrainChange::Resume => "drain resumed",
        DrainChange::Extend { .. } => "drain extended",
        DrainChange::Return { .. } => "return of lookups requested",
        DrainChange::Accept { finding, reason: Some(reason) } => {
            return ("finding accepted".to_owned(), format!(": {finding}: {reason}"));
        }
        DrainChange::Accept { finding, reason: None } => {
            return ("finding no longer accepted".to_owned(), format!(": {finding}"));
        }
    };

    let mut details = String::new();
    for finding in overridden {
        let Finding { rule, subject, text: objection, .. } = finding;
        let rule = rule.as_str();
        details.push_str(&format!("; overridden: {rule} ({subject} {objection})"));
    }
    (format!("{what} at {}{reason}{}", drain.by, drain.reason), details)
}

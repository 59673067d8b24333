//! The task of one Service: exports its pods, follows its lookups, and routes its traffic.
//!
//! The parts run side by side. So imports continue while the catalog cannot be written, and a
//! new Service gets its selector while the Causeway servers are down.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use decisions::{
    answer::Answers,
    evidence::{Evidence, ExportOutcome, ExportStatus},
    export::{self, Instances},
    import::{self, Import},
    names::{self, ObjectKey, SHARES_ANNOTATION},
    routing,
    view::ServiceView,
};
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};

use crate::{
    catalog::Snapshot,
    context::{Backoff, Context},
    error::{Error, Result},
    lookups,
};

/// How often a Service with imports checks whether their evidence has become too old.
const EVIDENCE_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Clone)]
pub(crate) struct Input {
    pub(crate) view: Arc<ServiceView>,
    /// `None` until the catalog has been read.
    pub(crate) snapshot: Option<Arc<Snapshot>>,
    pub(crate) policy_warnings: Vec<String>,
}

/// What a Service has in the catalog.
#[derive(Default)]
struct Registration {
    instances: Instances,
    known_at: Option<Instant>,
}

/// What the routing of a Service follows.
struct Observations {
    input: watch::Receiver<Input>,
    answers: watch::Receiver<Answers>,
    standby: watch::Receiver<Answers>,
    export: watch::Receiver<ExportStatus>,
}

/// Runs until the sender of the input is dropped.
pub(crate) async fn run(
    context: Arc<Context>,
    input: watch::Receiver<Input>,
    status: watch::Sender<ExportStatus>,
) {
    let (exported_sender, exported) = watch::channel(Arc::default());
    let (answers_sender, answers) = watch::channel(Answers::new());
    let (standby_sender, standby) = watch::channel(Answers::new());
    // `None` until the standby instances have been checked.
    let (blocked_sender, is_blocked) = watch::channel(None);
    let observations =
        Observations { input: input.clone(), answers, standby, export: status.subscribe() };
    tokio::select! {
        () = export(&context, input, is_blocked, exported_sender, status) => {}
        () = lookups::run(&context, exported.clone(), answers_sender) => {}
        () = lookups::follow_standby(&context, exported, standby_sender) => {}
        () = route(&context, observations, blocked_sender) => {}
    }
}

async fn export(
    context: &Context,
    mut input: watch::Receiver<Input>,
    mut is_blocked: watch::Receiver<Option<bool>>,
    exported: watch::Sender<Arc<ServiceView>>,
    status: watch::Sender<ExportStatus>,
) {
    let mut registration = Registration::default();
    let mut warnings = context.events.warnings("ExportFailed");
    let mut backoff = Backoff::default();
    loop {
        let Input { mut view, snapshot, .. } = input.borrow_and_update().clone();
        let is_known_blocked = *is_blocked.borrow_and_update();
        let wanted = snapshot.map(|snapshot| {
            let datacenter = &context.rules.datacenter;
            registration.compare_with(&snapshot, &view.key);
            // The marker of an earlier leader stays until this one knows better.
            let was_blocked = export::has_marker(&registration.instances, &view.key, datacenter);
            if is_known_blocked.unwrap_or(was_blocked) {
                Arc::make_mut(&mut view).is_blocked = true;
            }
            export::decide(&view, datacenter, &registration.instances)
        });

        match wanted {
            Some(Some(wanted)) => {
                let is_new = registration.instances != wanted.instances
                    || exported.borrow().names() != view.names()
                    || exported.borrow().is_blocked != view.is_blocked;
                let written = registration.replace(context, &view.key, wanted.instances, &status);
                let result = Box::pin(written).await;
                backoff.record(&result);
                if result.is_ok() && is_new {
                    exported.send_replace(Arc::clone(&view));
                }
                let error = result.err().filter(|_| backoff.is_persistent());
                let note = error.map(|error| format!("cannot register the pods: {error}"));
                warnings.set(&view, note.or(wanted.warning));
            }
            // The pods are unknown. Their instances stay, but the controller cannot vouch for them.
            Some(None) => registration.report(context, &Instances::new(), &status),
            None => {}
        }

        tokio::select! {
            changed = input.changed() => if changed.is_err() { return },
            Ok(()) = is_blocked.changed() => {}
            () = backoff.wait() => {}
        }
    }
}

impl Registration {
    /// Adopts what the catalog has, unless a write has ended since the snapshot was begun.
    fn compare_with(&mut self, snapshot: &Snapshot, key: &ObjectKey) {
        if self.known_at.is_none_or(|time| time < snapshot.begun_at) {
            self.instances = snapshot.catalog.get(key).cloned().unwrap_or_default();
            self.known_at = Some(snapshot.begun_at);
        }
    }

    /// Registers the `wanted` instances. If the servers refuse them, no outdated instance may stay.
    async fn replace(
        &mut self,
        context: &Context,
        key: &ObjectKey,
        wanted: Instances,
        status: &watch::Sender<ExportStatus>,
    ) -> Result<()> {
        self.report(context, &wanted, status);
        let result = self.update(context, &wanted).await;

        let mut outcome =
            if result.is_ok() { ExportOutcome::Written } else { ExportOutcome::Failed };
        if result.as_ref().is_err_and(Error::is_refusal) {
            let marker = export::after_refusal(key, &context.rules.datacenter);
            // If the marker is refused too, the cause is the token, and so not this Service.
            if self.update(context, &marker).await.is_ok() {
                outcome = ExportOutcome::Refused;
            }
        }

        status.send_modify(|status| status.record(outcome, context.now()));
        if outcome == ExportOutcome::Refused {
            self.report(context, &self.instances, status);
        } else {
            self.report(context, &wanted, status);
        }
        result
    }

    fn report(&self, context: &Context, wanted: &Instances, status: &watch::Sender<ExportStatus>) {
        status.send_if_modified(|status| {
            status.compare(&self.instances, wanted, context.now());
            // Only the supervisor needs this part, and reads it every second.
            false
        });
    }

    async fn update(&mut self, context: &Context, wanted: &Instances) -> Result<()> {
        let node = names::catalog_node(&context.rules.datacenter);
        let transactions = export::transactions(&node, &self.instances, wanted);
        for (position, operations) in transactions.into_iter().enumerate() {
            let result = context.causeway.put("/v1/txn", &operations.into()).await;
            if position == 0 && result.as_ref().is_err_and(Error::is_refusal) {
                return result;
            }
            self.known_at = Some(Instant::now());
            if result.is_err() {
                self.instances = export::after_failure(&self.instances, wanted);
                return result;
            }
        }
        self.instances.clone_from(wanted);
        Ok(())
    }
}

async fn route(
    context: &Context,
    mut observed: Observations,
    is_blocked: watch::Sender<Option<bool>>,
) {
    let [mut settings, mut policy, mut rejections, mut doubts, mut failures] =
        ["Misconfigured", "PolicyNotApplied", "InstanceRejected", "KeptLocal", "UpdateFailed"]
            .map(|reason| context.events.warnings(reason));
    let mut confirmation = context.confirmation.subscribe();
    let mut backoff = Backoff::default();
    let mut reported = BTreeSet::new();
    loop {
        let Input { view, policy_warnings, .. } = observed.input.borrow_and_update().clone();
        let evidence = Evidence {
            now: context.now(),
            confirmation: *confirmation.borrow_and_update(),
            export: *observed.export.borrow_and_update(),
        };
        let (import, mut outlook) = {
            let answers = observed.answers.borrow_and_update();
            let standby = observed.standby.borrow_and_update();
            let import = import::decide(&view, &answers, &context.rules, evidence);
            (import, import::outlook(&view, [&answers, &standby], &context.rules, evidence))
        };

        let result = Box::pin(write(context, &view, import.as_ref(), &backoff)).await;
        backoff.record(&result);
        let blocks = outlook.is_blocked || backoff.is_persistent();
        let knows_standby =
            view.names().iter().all(|name| observed.standby.borrow().contains_key(name));
        if blocks || knows_standby || is_blocked.borrow().is_some() {
            is_blocked.send_if_modified(|known| known.replace(blocks) != Some(blocks));
        }

        settings.set(&view, view.warnings.clone());
        policy.set(&view, policy_warnings);
        if let Some(import) = import {
            outlook.rejections.extend(import.rejections);
            rejections.set(&view, outlook.rejections.into_values());
            let note = |doubt| format!("the ready local pods get all traffic, because {doubt}");
            doubts.set(&view, import.doubt.map(note));
            if result.is_ok() && import.remote_datacenters != reported {
                reported = import.remote_datacenters;
                report_move(context, &view, &reported);
            }
        }
        let error = result.err().filter(|_| backoff.is_persistent());
        failures.set(&view, error.map(|error| format!("cannot update the endpoints: {error}")));

        tokio::select! {
            changed = observed.input.changed() => if changed.is_err() { return },
            Ok(()) = observed.answers.changed() => {}
            Ok(()) = observed.standby.changed() => {}
            Ok(()) = observed.export.changed() => {}
            Ok(()) = confirmation.changed() => {}
            () = sleep(EVIDENCE_INTERVAL), if view.is_importing() => {}
            () = backoff.wait() => {}
        }
    }
}

async fn write(
    context: &Context,
    view: &ServiceView,
    import: Option<&Import>,
    backoff: &Backoff,
) -> Result<()> {
    let Some(service) = &view.service else { return Ok(()) };
    for write in routing::decide(view, import) {
        let Err(error) = context.kubernetes.write(service, write.clone()).await else { continue };

        if let Some(import) = import.filter(|_| backoff.is_persistent()) {
            for fallback in routing::retreat(view, import, &write) {
                context.kubernetes.write(service, fallback).await?;
            }
        }
        return Err(error);
    }
    Ok(())
}

fn report_move(context: &Context, view: &ServiceView, remote: &BTreeSet<String>) {
    let (ready, all) = view.count_pods();
    if !remote.is_empty() {
        let names = Vec::from_iter(remote.iter().cloned()).join(", ");
        let note = format!(
            "traffic goes to {names}, in the shares of the annotation {SHARES_ANNOTATION}; {ready} of {all} local pods are ready, and `causeway failover explain` has the reason"
        );
        context.events.inform(view, "FailedOver", &note);
    } else if ready == 0 && view.active().is_some() {
        context.events.warn(
            view,
            "Unavailable",
            "no local pod is ready, and no other datacenter can take the traffic",
        );
    } else {
        context.events.inform(view, "Returned", "traffic no longer goes to other datacenters");
    }
}

//! The task of one Service: exports its pods, follows its lookups, and routes its traffic.
//!
//! The parts run side by side. So imports continue while the catalog cannot be written, and a
//! new Service gets its selector while the Causeway servers are down.

use std::{collections::BTreeSet, mem, sync::Arc};

use decisions::{
    export::{self, Instances},
    import::{self, Answers, Import},
    names::{self, ObjectKey},
    routing,
    view::ServiceView,
};
use tokio::{sync::watch, time::Instant};

use crate::{
    catalog::Snapshot,
    context::{Backoff, Context},
    error::Result,
    lookups,
};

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

/// Runs until the sender of the input is dropped. `is_clean` says whether the catalog is known to have
/// no instances of the Service.
pub(crate) async fn run(
    context: Arc<Context>,
    input: watch::Receiver<Input>,
    is_clean: watch::Sender<bool>,
) {
    let (exported_sender, exported) = watch::channel(Arc::default());
    let (answers_sender, answers) = watch::channel(Answers::new());
    let (standby_sender, standby) = watch::channel(Answers::new());
    let (takeover_sender, rejects_takeover) = watch::channel(false);
    tokio::select! {
        () = export(&context, input.clone(), rejects_takeover, exported_sender, is_clean) => {}
        () = lookups::run(&context, exported.clone(), answers_sender) => {}
        () = lookups::follow_standby(&context, exported, standby_sender) => {}
        () = route(&context, input, answers, standby, takeover_sender) => {}
    }
}

async fn export(
    context: &Context,
    mut input: watch::Receiver<Input>,
    mut rejects_takeover: watch::Receiver<bool>,
    exported: watch::Sender<Arc<ServiceView>>,
    is_clean: watch::Sender<bool>,
) {
    let mut registration = Registration::default();
    let mut warnings = context.events.warnings("ExportFailed");
    let mut backoff = Backoff::default();
    loop {
        let Input { mut view, snapshot, .. } = input.borrow_and_update().clone();
        if *rejects_takeover.borrow_and_update() {
            Arc::make_mut(&mut view).rejects_takeover = true;
        }
        let wanted = snapshot.and_then(|snapshot| {
            registration.compare_with(&snapshot, &view.key);
            export::decide(&view, &context.rules.datacenter, &registration.instances)
        });
        if let Some(wanted) = wanted {
            is_clean.send_replace(false);
            let is_new = registration.instances != wanted.instances
                || exported.borrow().names() != view.names()
                || exported.borrow().rejects_takeover != view.rejects_takeover;
            let result = Box::pin(registration.update(context, wanted.instances)).await;
            is_clean.send_replace(registration.instances.is_empty());
            backoff.record(&result);
            if result.is_ok() && is_new {
                exported.send_replace(Arc::clone(&view));
            }
            let error = result.err().filter(|_| backoff.is_persistent());
            warnings.set(
                &view,
                error.map(|it| format!("cannot register the pods: {it}")).or(wanted.warning),
            );
        }
        tokio::select! {
            changed = input.changed() => if changed.is_err() { return },
            Ok(()) = rejects_takeover.changed() => {}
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

    async fn update(&mut self, context: &Context, wanted: Instances) -> Result<()> {
        let node = names::catalog_node(&context.rules.datacenter);
        for operations in export::transactions(&node, &self.instances, &wanted) {
            let result = context.causeway.put("/v1/txn", &operations.into()).await;
            self.known_at = Some(Instant::now());
            if result.is_err() {
                self.instances = export::after_failure(&self.instances, &wanted);
                return result;
            }
        }
        self.instances = wanted;
        Ok(())
    }
}

async fn route(
    context: &Context,
    mut input: watch::Receiver<Input>,
    mut answers: watch::Receiver<Answers>,
    mut standby: watch::Receiver<Answers>,
    rejects_takeover: watch::Sender<bool>,
) {
    let [mut settings, mut policy, mut rejections, mut failures] =
        ["Misconfigured", "PolicyNotApplied", "InstanceRejected", "UpdateFailed"]
            .map(|reason| context.events.warnings(reason));
    let mut backoff = Backoff::default();
    let mut reported = BTreeSet::new();
    loop {
        let Input { view, policy_warnings, .. } = input.borrow_and_update().clone();
        let import = import::decide(&view, &answers.borrow_and_update(), &context.rules);
        let result = Box::pin(write(context, &view, import.as_ref())).await;
        backoff.record(&result);
        settings.set(&view, view.warnings.clone());
        policy.set(&view, policy_warnings);
        if let Some(import) = import {
            let mut outlook =
                import::outlook(&view, &answers.borrow(), &standby.borrow(), &context.rules);
            rejects_takeover.send_if_modified(|rejects| {
                mem::replace(rejects, outlook.rejects_takeover) != outlook.rejects_takeover
            });
            outlook.warnings.extend(import.warnings);
            rejections.set(&view, outlook.warnings.into_values());
            if result.is_ok() && import.remote_datacenters != reported {
                reported = import.remote_datacenters;
                report_move(context, &view, &reported);
            }
        }
        let error = result.err().filter(|_| backoff.is_persistent());
        failures.set(&view, error.map(|error| format!("cannot update the endpoints: {error}")));
        tokio::select! {
            changed = input.changed() => if changed.is_err() { return },
            Ok(()) = answers.changed() => {}
            Ok(()) = standby.changed() => {}
            () = backoff.wait() => {}
        }
    }
}

async fn write(context: &Context, view: &ServiceView, import: Option<&Import>) -> Result<()> {
    let Some(service) = &view.service else { return Ok(()) };
    for write in routing::decide(view, import) {
        context.kubernetes.write(service, write).await?;
    }
    Ok(())
}

fn report_move(context: &Context, view: &ServiceView, remote: &BTreeSet<String>) {
    let (ready, all) = view.count_pods();
    if !remote.is_empty() {
        let names = Vec::from_iter(remote.iter().cloned()).join(", ");
        let note = format!(
            "traffic goes to {names}; {ready} of {all} local pods are ready, and `causeway failover status` has the reason"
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

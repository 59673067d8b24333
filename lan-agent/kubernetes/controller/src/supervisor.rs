//! Owns the cache of the cluster, and gives each worker the current view of its Service.
//!
//! No worker starts before all objects have been listed, so a restart or an unreachable API server
//! never makes a Service look deleted. Dropping the supervisor stops all writes, and the renewals of the
//! lease on the exports.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use decisions::{
    cluster::{Cluster, Scope},
    evidence::{self, ExportStatus, STEP_DOWN_AGE},
    names::ObjectKey,
    policy::{WantedPolicies, WantedPolicy},
    routing,
    view::{Mode, ServiceView},
};
use tokio::{
    sync::{mpsc, watch},
    task::JoinSet,
    time::{Interval, interval, timeout},
};
use tracing::warn;

use crate::{
    catalog::{self, Snapshot},
    context::Context,
    error::{Error, Result},
    policies::{self, PolicyWarnings},
    renewal::Renewal,
    watches::{self, Update, WATCHES},
    worker::{self, Input},
};

/// How often finished workers are stopped, the metrics are updated, and a renewal is considered.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

/// How long a new leader waits for its first lists, which take many requests in a large cluster.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// How long an uninstallation waits for Kubernetes, and then for Causeway. Helm waits five minutes.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(200);
const DEREGISTER_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) struct Supervisor {
    context: Arc<Context>,
    cluster: Cluster,
    snapshot: Option<Arc<Snapshot>>,
    policies: watch::Sender<WantedPolicies>,
    egress_namespaces: watch::Sender<String>,
    /// `None` until the resolvers have been reconciled once.
    policy_warnings: Option<PolicyWarnings>,
    workers: BTreeMap<ObjectKey, Worker>,
    tasks: JoinSet<()>,
}

struct Worker {
    input: watch::Sender<Input>,
    export: watch::Receiver<ExportStatus>,
}

struct Sources {
    updates: mpsc::Receiver<(usize, Update)>,
    snapshots: mpsc::Receiver<Snapshot>,
    policy_sender: mpsc::Sender<PolicyWarnings>,
    policy_results: mpsc::Receiver<PolicyWarnings>,
    sweep: Interval,
    renewal: Renewal,
    /// By the number of the watch.
    contacts: [Contact; WATCHES],
}

#[derive(Clone, Copy)]
struct Contact {
    /// When the objects in the cache were last known to be up to date.
    current_at: Duration,
    /// When their watch has last sent anything. The other replica would not catch up faster than this one.
    heard_at: Duration,
}

impl Sources {
    fn oldest(&self, time: fn(Contact) -> Duration) -> Duration {
        self.contacts.into_iter().map(time).fold(Duration::MAX, Duration::min)
    }
}

impl Supervisor {
    pub(crate) fn new(context: Arc<Context>, scope: Scope) -> Self {
        Self {
            context,
            cluster: Cluster::new(scope),
            snapshot: None,
            policies: watch::Sender::default(),
            egress_namespaces: watch::Sender::default(),
            policy_warnings: None,
            workers: BTreeMap::new(),
            tasks: JoinSet::new(),
        }
    }

    /// Returns if this replica cannot see the cluster.
    pub(crate) async fn run(&mut self) {
        let Ok(mut sources) = timeout(START_TIMEOUT, self.start()).await else { return };
        self.context.metrics.leader.store(1, Relaxed);
        let is_blind = |this: &Self, sources: &Sources| {
            this.context.now() >= sources.oldest(|contact| contact.heard_at) + STEP_DOWN_AGE
        };
        self.run_until(&mut sources, is_blind).await;
    }

    /// Undoes everything. Broken Causeway servers must not prevent their own uninstallation, so only
    /// the part in Kubernetes has to succeed.
    pub(crate) async fn release_all(&mut self) -> Result<()> {
        let mut sources = self.start().await;
        let released = self.run_until(&mut sources, |this, _| {
            this.workers.values().all(|worker| is_released(&worker.input.borrow().view))
        });
        timeout(RELEASE_TIMEOUT, released).await.map_err(|_| Error::NotReleased)?;
        let deregistered = self.run_until(&mut sources, |this, _| {
            this.policy_warnings.is_some()
                && this.workers.values().all(|worker| worker.export.borrow().is_empty)
        });
        if timeout(DEREGISTER_TIMEOUT, deregistered).await.is_err() {
            warn!("instances or resolvers remain, because the Causeway servers do not respond");
        }
        Ok(())
    }

    async fn start(&mut self) -> Sources {
        let mut updates = watches::start(&self.context.kubernetes, &mut self.tasks);
        let mut is_listed = [false; WATCHES];
        while is_listed.contains(&false) {
            if let (number, Update::Changed(apply)) =
                updates.recv().await.expect("a watch never ends")
            {
                apply(&mut self.cluster);
                is_listed[number] = true;
            }
        }
        self.publish_egress_namespaces();
        self.refresh(self.cluster.served_keys());
        self.refresh(self.cluster.keys());

        let now = self.context.now();
        let (snapshot_sender, snapshots) = mpsc::channel(1);
        let (policy_sender, policy_results) = mpsc::channel(1);
        let egress_namespaces = self.egress_namespaces.subscribe();
        self.tasks.spawn(catalog::run(
            Arc::clone(&self.context),
            egress_namespaces,
            snapshot_sender,
        ));
        Sources {
            updates,
            snapshots,
            policy_sender,
            policy_results,
            sweep: interval(SWEEP_INTERVAL),
            renewal: Renewal::new(Arc::clone(&self.context)),
            contacts: [Contact { current_at: now, heard_at: now }; WATCHES],
        }
    }

    async fn run_until(&mut self, sources: &mut Sources, is_done: fn(&Self, &Sources) -> bool) {
        while !is_done(self, sources) {
            let affected = tokio::select! {
                Some((number, update)) = sources.updates.recv() => self.apply(update, &mut sources.contacts[number]),
                Some(warnings) = sources.policy_results.recv() => {
                    let before = self.policy_warnings.replace(warnings.clone());
                    before.unwrap_or_default().into_keys().chain(warnings.into_keys()).collect()
                }
                Some(snapshot) = sources.snapshots.recv() => {
                    self.handle_snapshot(snapshot, &sources.policy_sender);
                    continue;
                }
                _ = sources.sweep.tick() => {
                    self.sweep();
                    self.publish_egress_namespaces();
                    let may_renew = self.may_renew(sources.oldest(|contact| contact.current_at));
                    sources.renewal.advance(may_renew);
                    continue;
                }
            };
            self.refresh(affected);
        }
    }

    /// Returns the Services whose view may have changed.
    fn apply(&mut self, update: Update, contact: &mut Contact) -> BTreeSet<ObjectKey> {
        contact.heard_at = self.context.now();
        match update {
            Update::Changed(apply) => apply(&mut self.cluster),
            Update::Listing => BTreeSet::new(),
            Update::Current => {
                contact.current_at = contact.heard_at;
                BTreeSet::new()
            }
        }
    }

    /// Before the first snapshot, the catalog may have the pods of Services that no longer exist.
    fn may_renew(&self, viewed_at: Duration) -> bool {
        let exports = self.workers.values().map(|worker| *worker.export.borrow());
        self.snapshot.is_some() && evidence::may_renew(viewed_at, exports, self.context.now())
    }

    fn handle_snapshot(
        &mut self,
        snapshot: Snapshot,
        policy_results: &mpsc::Sender<PolicyWarnings>,
    ) {
        let is_first = self.snapshot.is_none();
        if is_first {
            self.cluster.restore_names(&snapshot.catalog);
        }
        let keys = snapshot.catalog.keys().chain(self.workers.keys()).cloned().collect();
        self.snapshot = Some(Arc::new(snapshot));
        self.refresh(keys);
        if is_first {
            // Only now is it known which Service owns which name, and thereby which resolver.
            let context = Arc::clone(&self.context);
            self.tasks.spawn(policies::run(
                context,
                self.policies.subscribe(),
                policy_results.clone(),
            ));
        }
    }

    fn refresh(&mut self, keys: BTreeSet<ObjectKey>) {
        for key in keys {
            let view = Arc::new(self.cluster.observe(&key));
            self.policies.send_if_modified(|policies| match WantedPolicy::of(&view) {
                Some(policy) => policies.insert(key.clone(), policy.clone()) != Some(policy),
                None => policies.remove(&key).is_some(),
            });
            let policy_warnings =
                self.policy_warnings.as_ref().and_then(|all| all.get(&key).cloned());
            let input = Input {
                view,
                snapshot: self.snapshot.clone(),
                policy_warnings: policy_warnings.unwrap_or_default(),
            };
            if let Some(worker) = self.workers.get(&key) {
                worker.input.send_replace(input);
            } else if needs_worker(&input) {
                let (input, receiver) = watch::channel(input);
                let (sender, export) = watch::channel(ExportStatus::default());
                self.tasks.spawn(worker::run(Arc::clone(&self.context), receiver, sender));
                self.workers.insert(key, Worker { input, export });
            }
        }
    }

    fn publish_egress_namespaces(&self) {
        let namespaces = self.cluster.egress_namespaces();
        if *self.egress_namespaces.borrow() != namespaces {
            self.egress_namespaces.send_replace(namespaces);
        }
    }

    fn sweep(&mut self) {
        self.workers.retain(|_, worker| {
            needs_worker(&worker.input.borrow()) || !worker.export.borrow().is_empty
        });
        while self.tasks.try_join_next().is_some() {}
        let count = |counts: fn(&ServiceView) -> bool| {
            self.workers.values().filter(|worker| counts(&worker.input.borrow().view)).count()
        };
        let metrics = &self.context.metrics;
        metrics.services.store(count(|view| view.mode != Mode::Released), Relaxed);
        metrics.importing.store(count(ServiceView::is_importing), Relaxed);
    }
}

fn needs_worker(Input { view, snapshot, .. }: &Input) -> bool {
    view.mode != Mode::Released
        || view.is_modified()
        || !view.warnings.is_empty()
        || snapshot.as_ref().is_some_and(|snapshot| snapshot.catalog.contains_key(&view.key))
}

fn is_released(view: &ServiceView) -> bool {
    view.service.is_none() || (!view.is_modified() && routing::decide(view, None).is_empty())
}

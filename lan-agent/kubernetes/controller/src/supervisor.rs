//! Owns the cache of the cluster, and gives each worker the current view of its Service.
//!
//! No worker starts before all objects have been listed, so a restart or an unreachable API server
//! never makes a Service look deleted. Dropping the supervisor stops all writes.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use decisions::{
    cluster::{Cluster, Scope},
    names::ObjectKey,
    policy::{WantedPolicies, WantedPolicy},
    routing,
    view::{Mode, ServiceView},
};
use futures::StreamExt;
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
    kubernetes::Watches,
    policies::{self, PolicyWarnings},
    worker::{self, Input},
};

/// How often finished workers are stopped, and the metrics are updated.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

/// How long an uninstallation waits for Kubernetes, and then for Causeway. Helm waits five minutes.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(200);
const DEREGISTER_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) struct Supervisor {
    context: Arc<Context>,
    cluster: Cluster,
    snapshot: Option<Arc<Snapshot>>,
    policies: watch::Sender<WantedPolicies>,
    /// `None` until the resolvers have been reconciled once.
    policy_warnings: Option<PolicyWarnings>,
    workers: BTreeMap<ObjectKey, Worker>,
    tasks: JoinSet<()>,
}

struct Worker {
    input: watch::Sender<Input>,
    is_clean: watch::Receiver<bool>,
}

struct Sources {
    watches: Watches,
    snapshots: mpsc::Receiver<Snapshot>,
    policy_sender: mpsc::Sender<PolicyWarnings>,
    policy_results: mpsc::Receiver<PolicyWarnings>,
    sweep: Interval,
}

impl Supervisor {
    pub(crate) fn new(context: Arc<Context>, scope: Scope) -> Self {
        Self {
            context,
            cluster: Cluster::new(scope),
            snapshot: None,
            policies: watch::Sender::default(),
            policy_warnings: None,
            workers: BTreeMap::new(),
            tasks: JoinSet::new(),
        }
    }

    pub(crate) async fn run(&mut self) {
        let mut sources = self.start().await;
        self.context.metrics.leader.store(1, Relaxed);
        self.run_until(&mut sources, |_| false).await;
    }

    /// Undoes everything. Broken Causeway servers must not prevent their own uninstallation, so only
    /// the part in Kubernetes has to succeed.
    pub(crate) async fn release_all(&mut self) -> Result<()> {
        let mut sources = self.start().await;
        let released = self.run_until(&mut sources, |this| {
            this.workers.values().all(|worker| is_released(&worker.input.borrow().view))
        });
        timeout(RELEASE_TIMEOUT, released).await.map_err(|_| Error::NotReleased)?;
        let deregistered = self.run_until(&mut sources, |this| {
            this.policy_warnings.is_some() && this.workers.values().all(|it| *it.is_clean.borrow())
        });
        if timeout(DEREGISTER_TIMEOUT, deregistered).await.is_err() {
            warn!("instances or resolvers remain, because the Causeway servers do not respond");
        }
        Ok(())
    }

    async fn start(&mut self) -> Sources {
        let mut watches = self.context.kubernetes.watch_all();
        let lists =
            tokio::join!(watches.services.next(), watches.slices.next(), watches.nodes.next());
        let (Some(services), Some(slices), Some(nodes)) = lists else {
            unreachable!("watches never end")
        };
        self.cluster.update_services(services);
        self.cluster.update_slices(slices);
        self.cluster.update_nodes(nodes);
        self.refresh(self.cluster.served_keys());
        self.refresh(self.cluster.keys());
        let (snapshot_sender, snapshots) = mpsc::channel(1);
        let (policy_sender, policy_results) = mpsc::channel(1);
        self.tasks.spawn(catalog::run(Arc::clone(&self.context), snapshot_sender));
        Sources {
            watches,
            snapshots,
            policy_sender,
            policy_results,
            sweep: interval(SWEEP_INTERVAL),
        }
    }

    async fn run_until(&mut self, sources: &mut Sources, is_done: fn(&Self) -> bool) {
        let Watches { services, slices, nodes } = &mut sources.watches;
        while !is_done(self) {
            let affected = tokio::select! {
                Some(change) = services.next() => self.cluster.update_services(change),
                Some(change) = slices.next() => self.cluster.update_slices(change),
                Some(change) = nodes.next() => self.cluster.update_nodes(change),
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
                    continue;
                }
            };
            self.refresh(affected);
        }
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
                let (sender, is_clean) = watch::channel(false);
                self.tasks.spawn(worker::run(Arc::clone(&self.context), receiver, sender));
                self.workers.insert(key, Worker { input, is_clean });
            }
        }
    }

    fn sweep(&mut self) {
        self.workers
            .retain(|_, worker| needs_worker(&worker.input.borrow()) || !*worker.is_clean.borrow());
        while self.tasks.try_join_next().is_some() {}
        let count = |counts: fn(&ServiceView) -> bool| {
            self.workers.values().filter(|worker| counts(&worker.input.borrow().view)).count()
        };
        let metrics = &self.context.metrics;
        metrics.services.store(count(|view| view.mode != Mode::Released), Relaxed);
        metrics.importing.store(count(|view| view.imported_slices().next().is_some()), Relaxed);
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

//! Watches all Services, EndpointSlices, Nodes and constraints, in the compact form of `decisions`.
//!
//! A connection that has stalled looks like a cluster in which nothing happens, and the watcher of `kube`
//! does not tell when it last heard from the API server. So each watch here asks the API server to end it
//! after a few seconds, and the next one continues at the same version. A watch that ends in any other
//! way is followed by a new list. So the view even stays current if no watch works at all.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use decisions::{
    cluster::Cluster, constraints, evidence::WATCH_DURATION, names::ObjectKey, objects::Change,
};
use futures::StreamExt;
use kube::{
    Api, ResourceExt,
    api::{DynamicObject, ListParams, WatchEvent, WatchParams},
};
use serde::de::DeserializeOwned;
use tokio::{
    sync::mpsc,
    task::JoinSet,
    time::{Instant, sleep, timeout},
};
use tracing::warn;

use crate::{
    context::Backoff,
    error::{Error, Result},
    kubernetes::{Kubernetes, compact, request},
};

/// The longest silence in a watch. A busy controller or API server may take longer for all events of one
/// watch, and a new list would only add to that work.
const WATCH_TIMEOUT: Duration = WATCH_DURATION.saturating_add(Duration::from_secs(4));

/// Objects in one response to a list, as for `kubectl`.
const PAGE_LEN: u32 = 500;

/// The supervisor handles an update within microseconds.
const QUEUE_LEN_MAX: usize = 256;

/// Services, EndpointSlices and Nodes. A cluster may lack the resources of the other watches.
const REQUIRED_WATCHES: usize = 3;

pub(crate) const WATCHES: usize = REQUIRED_WATCHES + constraints::RESOURCES.len();

/// The Services whose view may have changed.
type Affected = BTreeSet<ObjectKey>;

type Apply<T> = dyn Fn(&mut Cluster, Change<T>) -> Affected + Send + Sync;

pub(crate) enum Update {
    Changed(Box<dyn FnOnce(&mut Cluster) -> Affected + Send>),
    /// A page of a list has arrived.
    Listing,
    /// All changes until now have been sent.
    Current,
}

struct Watch<T> {
    api: Api<DynamicObject>,
    /// The number of this watch, below [`WATCHES`].
    number: usize,
    updates: mpsc::Sender<(usize, Update)>,
    apply: Arc<Apply<T>>,
    /// Where the next watch continues; `None` if a list is needed.
    version: Option<String>,
}

/// Returns the updates with the numbers of their watches. Each watch begins with a list, and never ends.
pub(crate) fn start(
    kubernetes: &Kubernetes,
    tasks: &mut JoinSet<()>,
) -> mpsc::Receiver<(usize, Update)> {
    let (updates, receiver) = mpsc::channel(QUEUE_LEN_MAX);
    let [services, slices, nodes] = kubernetes.watched();
    tasks.spawn(Watch::new(services, 0, &updates, Cluster::update_services).run());
    tasks.spawn(Watch::new(slices, 1, &updates, Cluster::update_slices).run());
    tasks.spawn(Watch::new(nodes, 2, &updates, Cluster::update_nodes).run());
    for (number, resource @ [group, ..]) in (REQUIRED_WATCHES..).zip(constraints::RESOURCES) {
        let apply = move |cluster: &mut Cluster, change| cluster.update_constraints(group, change);
        tasks.spawn(Watch::new(kubernetes.constraints(resource), number, &updates, apply).run());
    }
    receiver
}

impl<T: DeserializeOwned + Send + 'static> Watch<T> {
    fn new(
        api: Api<DynamicObject>,
        number: usize,
        updates: &mpsc::Sender<(usize, Update)>,
        apply: impl Fn(&mut Cluster, Change<T>) -> Affected + Send + Sync + 'static,
    ) -> Self {
        Self { api, number, updates: updates.clone(), apply: Arc::new(apply), version: None }
    }

    async fn run(mut self) {
        let mut backoff = Backoff::default();
        loop {
            let result = self.follow().await;
            backoff.record(&result);
            if let Err(error) = result {
                warn!(path = self.api.resource_url(), %error, "watch failed");
                backoff.wait().await;
            }
        }
    }

    async fn follow(&mut self) -> Result<()> {
        let version = match self.version.take() {
            Some(version) => version,
            None => match self.list().await {
                // The cluster does not have this custom resource, but may get it later.
                Err(Error::KubernetesRejected { code: 404, .. })
                    if self.number >= REQUIRED_WATCHES =>
                {
                    self.send_change(Change::Listed(Vec::new())).await;
                    self.send(Update::Current).await;
                    sleep(WATCH_DURATION).await;
                    return Ok(());
                }
                listed => listed?,
            },
        };
        self.version = Some(self.watch(version).await?);
        self.send(Update::Current).await;
        Ok(())
    }

    /// Sends no object until the list is complete, and returns its version.
    async fn list(&self) -> Result<String> {
        let mut objects = Vec::new();
        let mut options = ListParams::default().limit(PAGE_LEN);
        loop {
            let page = request(self.api.list(&options)).await?;
            for object in page.items {
                objects.push(compact(object)?);
            }

            options.continue_token = page.metadata.continue_.filter(|token| !token.is_empty());
            if options.continue_token.is_none() {
                self.send_change(Change::Listed(objects)).await;
                self.send(Update::Current).await;
                return Ok(page.metadata.resource_version.unwrap_or_default());
            }
            self.send(Update::Listing).await;
        }
    }

    /// Sends the changes after `version` for the duration of one watch, and returns the last version.
    async fn watch(&self, mut version: String) -> Result<String> {
        let began = Instant::now();
        let options = WatchParams::default().timeout(WATCH_DURATION.as_secs() as u32);
        let stalled = |_| Error::Timeout("the API server", WATCH_TIMEOUT);
        let opened =
            timeout(WATCH_TIMEOUT, self.api.watch(&options, &version)).await.map_err(stalled)?;
        let mut events = opened.map_err(Error::from_kubernetes)?.boxed();
        while let Some(event) = timeout(WATCH_TIMEOUT, events.next()).await.map_err(stalled)? {
            let (object, change): (_, fn(T) -> Change<T>) =
                match event.map_err(Error::from_kubernetes)? {
                    WatchEvent::Added(object) | WatchEvent::Modified(object) => {
                        (object, Change::Applied)
                    }
                    WatchEvent::Deleted(object) => (object, Change::Deleted),
                    WatchEvent::Bookmark(bookmark) => {
                        version = bookmark.metadata.resource_version;
                        continue;
                    }
                    WatchEvent::Error(status) => {
                        return Err(Error::from_kubernetes(kube::Error::Api(status)));
                    }
                };
            version = object.resource_version().unwrap_or(version);
            self.send_change(change(compact(object)?)).await;
        }

        if began.elapsed() < WATCH_DURATION / 2 {
            return Err(Error::KubernetesUnreachable("the watch has ended early".into()));
        }
        Ok(version)
    }

    async fn send_change(&self, change: Change<T>) {
        let apply = Arc::clone(&self.apply);
        self.send(Update::Changed(Box::new(move |cluster| apply(cluster, change)))).await;
    }

    async fn send(&self, update: Update) {
        // The supervisor only drops the receiver together with this task.
        let _closed = self.updates.send((self.number, update)).await;
    }
}

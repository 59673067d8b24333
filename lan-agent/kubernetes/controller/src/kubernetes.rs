//! Watches and writes Services, EndpointSlices and Nodes, in the compact form of `decisions::objects`.
//!
//! A watch that fails is repeated, and reports nothing until it has a complete list again.

use std::{collections::BTreeMap, future::ready, mem, time::Duration};

use decisions::{
    cluster::Change,
    names::CONTROLLER,
    objects::{EndpointSlice, Labels, Node, Service},
    routing::Write,
};
use futures::{StreamExt, stream::BoxStream};
use k8s_openapi::api::{core::v1 as core, discovery::v1 as discovery};
use kube::{
    Api,
    api::{ApiResource, DeleteParams, DynamicObject, Patch, PatchParams},
    runtime::{WatchStreamExt, watcher},
};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::{sync::Semaphore, time::timeout};
use tracing::warn;

use crate::error::{Error, Result};

const TIMEOUT: Duration = Duration::from_secs(10);

/// Concurrent writes. A drain changes all Services at the same moment.
const WRITES_MAX: usize = 16;

pub(crate) struct Kubernetes {
    client: kube::Client,
    permits: Semaphore,
    services: ApiResource,
    slices: ApiResource,
    nodes: ApiResource,
}

/// Each stream begins with a list, and never ends.
pub(crate) struct Watches {
    pub(crate) services: BoxStream<'static, Change<Service>>,
    pub(crate) slices: BoxStream<'static, Change<EndpointSlice>>,
    pub(crate) nodes: BoxStream<'static, Change<Node>>,
}

impl Kubernetes {
    pub(crate) fn new(client: kube::Client) -> Self {
        Self {
            client,
            permits: Semaphore::new(WRITES_MAX),
            services: ApiResource::erase::<core::Service>(&()),
            slices: ApiResource::erase::<discovery::EndpointSlice>(&()),
            nodes: ApiResource::erase::<core::Node>(&()),
        }
    }

    pub(crate) fn watch_all(&self) -> Watches {
        Watches {
            services: self.watch(&self.services),
            slices: self.watch(&self.slices),
            nodes: self.watch(&self.nodes),
        }
    }

    pub(crate) async fn node(&self, name: &str) -> Result<Node> {
        compact(request(Api::all_with(self.client.clone(), &self.nodes).get(name)).await?)
    }

    pub(crate) async fn write(&self, service: &Service, write: Write) -> Result<()> {
        let _permit = self.permits.acquire().await;
        let namespace = &service.metadata.namespace;
        match write {
            Write::ApplySlice(slice) => {
                self.apply(&self.slices, namespace, &slice.metadata.name, json!(slice)).await
            }
            Write::ApplyCompanion(other) => {
                self.apply(&self.services, namespace, &other.metadata.name, json!(other)).await
            }
            Write::DeleteSlice(name) => self.delete(&self.slices, namespace, &name).await,
            Write::DeleteCompanion(name) => self.delete(&self.services, namespace, &name).await,
            Write::SetSelector(selector) => self.set_selector(service, &selector).await,
        }
    }

    fn watch<T: DeserializeOwned + Send + 'static>(
        &self,
        resource: &ApiResource,
    ) -> BoxStream<'static, Change<T>> {
        let api = Api::all_with(self.client.clone(), resource);
        let kind = resource.kind.clone();
        let mut listed = Vec::new();
        let events = watcher(api, watcher::Config::default()).default_backoff();
        let changes = events.filter_map(move |event| {
            let event = event.map_err(|error| Error::KubernetesUnreachable(error.to_string()));
            let change = event.and_then(|event| to_change(event, &mut listed));
            ready(change.inspect_err(|error| warn!(kind, %error, "watch failed")).ok().flatten())
        });
        changes.boxed()
    }

    fn api(&self, resource: &ApiResource, namespace: &str) -> Api<DynamicObject> {
        Api::namespaced_with(self.client.clone(), namespace, resource)
    }

    async fn apply(
        &self,
        resource: &ApiResource,
        namespace: &str,
        name: &str,
        mut object: Value,
    ) -> Result<()> {
        object["apiVersion"] = json!(resource.api_version);
        object["kind"] = json!(resource.kind);
        let options = PatchParams::apply(CONTROLLER).force();
        request(self.api(resource, namespace).patch(name, &options, &Patch::Apply(object)))
            .await
            .map(drop)
    }

    async fn delete(&self, resource: &ApiResource, namespace: &str, name: &str) -> Result<()> {
        match request(self.api(resource, namespace).delete(name, &DeleteParams::default())).await {
            Ok(_) | Err(Error::KubernetesRejected { code: 404, .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Fails if the Service has changed. Unlike an apply, a merge patch cannot recreate a deleted one.
    async fn set_selector(
        &self,
        Service { metadata, spec, .. }: &Service,
        selector: &Labels,
    ) -> Result<()> {
        let names = spec.selector.keys().chain(selector.keys());
        let labels: BTreeMap<_, _> = names.map(|name| (name, selector.get(name))).collect();
        let patch = Patch::Merge(json!({
            "metadata": {"resourceVersion": metadata.resource_version},
            "spec": {"selector": labels},
        }));
        let options =
            PatchParams { field_manager: Some(CONTROLLER.into()), ..PatchParams::default() };
        let api = self.api(&self.services, &metadata.namespace);
        request(api.patch(&metadata.name, &options, &patch)).await.map(drop)
    }
}

/// Gives a request to the API server a deadline.
pub(crate) async fn request<T>(call: impl Future<Output = kube::Result<T>>) -> Result<T> {
    let result =
        timeout(TIMEOUT, call).await.map_err(|_| Error::Timeout("the API server", TIMEOUT))?;
    result.map_err(Error::from_kubernetes)
}

fn to_change<T: DeserializeOwned>(
    event: watcher::Event<DynamicObject>,
    listed: &mut Vec<T>,
) -> Result<Option<Change<T>>> {
    match event {
        watcher::Event::Init => listed.clear(),
        watcher::Event::InitApply(object) => listed.push(compact(object)?),
        watcher::Event::InitDone => return Ok(Some(Change::Listed(mem::take(listed)))),
        watcher::Event::Apply(object) => return Ok(Some(Change::Applied(compact(object)?))),
        watcher::Event::Delete(object) => return Ok(Some(Change::Deleted(compact(object)?))),
    }
    Ok(None)
}

fn compact<T: DeserializeOwned>(object: DynamicObject) -> Result<T> {
    Ok(serde_json::from_value(serde_json::to_value(object)?)?)
}

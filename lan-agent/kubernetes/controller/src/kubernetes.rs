//! Reads and writes the objects of Kubernetes, in the compact form of `decisions::objects`.

use std::{collections::BTreeMap, time::Duration};

use decisions::{
    names::{CONTROLLER, SHARES_ANNOTATION},
    objects::{Labels, Node, Service},
    routing::Write,
    settings,
};
use k8s_openapi::api::{core::v1 as core, discovery::v1 as discovery};
use kube::{
    Api,
    api::{ApiResource, DeleteParams, DynamicObject, GroupVersionKind, Patch, PatchParams},
};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::{sync::Semaphore, time::timeout};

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

    /// Returns the APIs for all Services, EndpointSlices and Nodes.
    pub(crate) fn watched(&self) -> [Api<DynamicObject>; 3] {
        [&self.services, &self.slices, &self.nodes]
            .map(|resource| Api::all_with(self.client.clone(), resource))
    }

    /// Returns the API for all objects of one of `decisions::constraints::RESOURCES`.
    pub(crate) fn constraints(
        &self,
        [group, version, kind, plural]: [&str; 4],
    ) -> Api<DynamicObject> {
        let kind = GroupVersionKind::gvk(group, version, kind);
        Api::all_with(self.client.clone(), &ApiResource::from_gvk_with_plural(&kind, plural))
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
            Write::SetShares(shares) => {
                self.merge(
                    service,
                    CONTROLLER,
                    json!({"metadata": {"annotations": {SHARES_ANNOTATION: shares}}}),
                )
                .await
            }
        }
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

    /// Fails if the Service has changed.
    async fn set_selector(&self, service: &Service, selector: &Labels) -> Result<()> {
        let names = service.spec.selector.keys().chain(selector.keys());
        let labels: BTreeMap<_, _> = names.map(|name| (name, selector.get(name))).collect();
        let patch = json!({
            "metadata": {"resourceVersion": service.metadata.resource_version},
            "spec": {"selector": labels},
        });
        // The last writer of a selector owns all of it, so the end of a failover must not overwrite it.
        let manager = settings::competing_manager(service).unwrap_or(CONTROLLER);
        self.merge(service, manager, patch).await
    }

    /// Unlike an apply, a merge patch cannot recreate a Service that has been deleted.
    async fn merge(
        &self,
        Service { metadata, .. }: &Service,
        manager: &str,
        patch: Value,
    ) -> Result<()> {
        let options = PatchParams { field_manager: Some(manager.into()), ..PatchParams::default() };
        let api = self.api(&self.services, &metadata.namespace);
        request(api.patch(&metadata.name, &options, &Patch::Merge(patch))).await.map(drop)
    }
}

/// Gives a request to the API server a deadline.
pub(crate) async fn request<T>(call: impl Future<Output = kube::Result<T>>) -> Result<T> {
    let result =
        timeout(TIMEOUT, call).await.map_err(|_| Error::Timeout("the API server", TIMEOUT))?;
    result.map_err(Error::from_kubernetes)
}

pub(crate) fn compact<T: DeserializeOwned>(object: DynamicObject) -> Result<T> {
    Ok(serde_json::from_value(serde_json::to_value(object)?)?)
}

//! The services and checks of this node as clients see and change them: with the permissions of their tokens.
//! An empty token stands for the default one of the agent.

use std::{
    collections::BTreeSet,
    hash::{DefaultHasher, Hash, Hasher},
    sync::Arc,
};

use api::{
    acl::{Access, Authorizer, Permission, Resource, Secret},
    catalog::{
        CONSUL_SERVICE, CatalogService, CheckStatus, Field, FieldValue, NODE_MAINTENANCE,
        SERF_HEALTH, SERVICE_MAINTENANCE, Text, fold, to_json,
    },
    definition::{self, CheckDefinition, Probe, ServiceDefinition},
    json_record::ignored::IgnoredFields,
    rpc::RpcError,
};
use serde_json::Value;
use tokio::{
    task::spawn_blocking,
    time::{Instant, timeout_at},
};
use topology::Datacenter;

use super::Agent;
use crate::{
    checks::truncate_output,
    local::{
        LocalError, LocalServices, ServiceWatch, ignore_unknown,
        state::{DefinitionSource, LocalCheck, NodeState},
    },
};

/// Agents return these fields first, in another order than servers.
const FIRST_FIELDS: [&str; 12] = [
    "Kind",
    "ID",
    "Service",
    "Tags",
    "Meta",
    "Port",
    "Address",
    "SocketPath",
    "TaggedAddresses",
    "Weights",
    "EnableTagOverride",
    "Datacenter",
];

const SCRIPTS_DISABLED: &str = "Scripts are disabled on this agent from remote calls; to enable, \
                          configure 'enable_script_checks' to true";

impl Agent {
    /// Returns a service and a hash of it; `None` if there is none. Waits while it has the `known` hash.
    pub async fn watch_service(
        &self,
        id: &str,
        token: &Secret,
        known: Option<u64>,
        until: Instant,
    ) -> Result<Option<(Value, u64)>, RpcError> {
        let mut watch = None;
        loop {
            watch.iter_mut().for_each(ServiceWatch::mark_unchanged);
            let found = self.local.read(|state| state.service(id).map(|it| it.service.clone()));
            let Some(service) = found else { return Ok(None) };
            // The token may have changed in the meantime.
            self.client_authorizer(token)
                .await?
                .require(&service_permission(&service.name, Access::Read))?;
            let body = service_json(&self.config.me.dc, &service);
            let mut hasher = DefaultHasher::new();
            body.to_string().hash(&mut hasher);
            let hash = hasher.finish();
            if known != Some(hash) || self.stopping().is_cancelled() || Instant::now() >= until {
                return Ok(Some((body, hash)));
            }
            match &mut watch {
                // The service may have changed since it was read.
                None => watch = Some(self.local.watch(&id.into())),
                Some(watch) => drop(timeout_at(until, watch.changed()).await),
            }
        }
    }

    /// `replace` also removes the checks of the service that the definition lacks.
    pub async fn register_service(
        &self,
        definition: &Value,
        ignored: &IgnoredFields,
        token: Secret,
        replace: bool,
    ) -> Result<(), RpcError> {
        let mut definition = definition::service_with_warnings(definition, ignored)
            .map_err(|error| RpcError::Bad(error.to_string()))?;
        definition.all_checks().try_for_each(|check| self.check_scripts_allowed(check))?;
        definition.set_token(token);
        for part in [&definition].into_iter().chain(definition.sidecar.as_deref()) {
            self.require_register(part).await?;
            self.check_room(&part.service, &part.checks, replace)?;
        }
        self.apply_change(move |local| local.register(definition, DefinitionSource::Api, replace))
            .await
    }

    pub async fn deregister_service(&self, id: Text, token: &Secret) -> Result<(), RpcError> {
        self.require_service_write(&*self.client_authorizer(token).await?, &id)?;
        self.apply_change(move |local| ignore_unknown(local.deregister(&id))).await
    }

    /// Records the result of a TTL check. Other checks do not accept results.
    pub async fn report_check(
        &self,
        id: Text,
        status: CheckStatus,
        output: String,
        token: &Secret,
    ) -> Result<(), RpcError> {
        self.require_check_write(&*self.client_authorizer(token).await?, &id)?;
        let ttl = self.local.read(|state| {
            let definition = &state.check(&id)?.definition;
            let len_max = self.local.output_len_max(definition);
            matches!(definition.probe, Probe::Ttl(_)).then_some(len_max)
        });
        let Some(len_max) = ttl else {
            return Err(RpcError::Failed(format!("CheckID {id:?} does not have associated TTL")));
        };
        let output = truncate_output(output, len_max);
        self.apply_change(move |local| local.report(&id, status, &output)).await
    }

    pub async fn client_authorizer(&self, token: &Secret) -> Result<Arc<Authorizer>, RpcError> {
        super::hold::authorizer(self, &self.config.tokens.or_default(token.clone())).await
    }

    /// Checks whether the token of a definition permits to register it, and to replace the service and
    /// the checks with its IDs.
    async fn require_register(&self, definition: &ServiceDefinition) -> Result<(), RpcError> {
        let authorizer = self.client_authorizer(&definition.token).await?;
        authorizer.require_registration(&definition.service, &self.config.acl)?;
        for check in &definition.checks {
            self.require_check_write(&authorizer, &check.id)?;
        }
        self.require_service_write(&authorizer, &definition.service.id)?;
        self.local.read(|state| {
            let replaced = state.service_ignoring_case(&definition.service.id);
            replaced
                .map_or(Ok(()), |it| authorizer.require_registration(&it.service, &self.config.acl))
        })
    }

    /// Checks whether a token permits to change a registered service, or that of the servers.
    pub(crate) fn require_service_write(
        &self,
        authorizer: &Authorizer,
        id: &str,
    ) -> Result<(), RpcError> {
        self.local.read(|state| match state.service_ignoring_case(id) {
            _ if *fold(&id.into()) == *CONSUL_SERVICE => {
                authorizer.require(&service_permission(CONSUL_SERVICE, Access::Write))
            }
            Some(it) => authorizer.require(&service_permission(&it.service.name, Access::Write)),
            None => Ok(()),
        })
    }

    /// Checks whether a token permits to change a registered check, or to use an ID that has a meaning.
    pub(crate) fn require_check_write(
        &self,
        authorizer: &Authorizer,
        id: &str,
    ) -> Result<(), RpcError> {
        let of_node =
            Permission::exact(Resource::Node, Access::Write, self.config.me.name.as_str());
        let folded = fold(&id.into());
        let is_reserved =
            [NODE_MAINTENANCE, SERF_HEALTH].iter().any(|it| it.eq_ignore_ascii_case(&folded));
        let maintained = folded.strip_prefix(SERVICE_MAINTENANCE);
        self.local.read(|state| match state.check_ignoring_case(id) {
            Some(check) => authorizer.require(&check_permission(state, check, Access::Write)),
            None if is_reserved => authorizer.require(&of_node),
            None => match maintained.map(|id| state.service_ignoring_case(id)) {
                Some(Some(it)) => {
                    authorizer.require(&service_permission(&it.service.name, Access::Write))
                }
                Some(None) => authorizer.require(&of_node),
                None => Ok(()),
            },
        })
    }

    /// Rejects checks for which a service has no room, as the servers would.
    pub(crate) fn check_room(
        &self,
        service: &CatalogService,
        added: &[CheckDefinition],
        replace: bool,
    ) -> Result<(), RpcError> {
        let mut ids: BTreeSet<Text> = added.iter().map(|it| it.id.clone()).collect();
        if !replace {
            self.local.read(|state| {
                let own =
                    state.checks_for(&service.id).filter(|it| it.check.service_id == service.id);
                ids.extend(own.map(|it| it.check.id.clone()));
            });
        }
        service.check_room_for(ids.len()).map_err(RpcError::Bad)
    }

    /// Rejects checks that run programs unless they are enabled for API clients.
    pub(crate) fn check_scripts_allowed(&self, check: &CheckDefinition) -> Result<(), RpcError> {
        if check.probe.runs_programs() && !self.config.remote_scripts {
            Err(RpcError::Failed(SCRIPTS_DISABLED.to_owned()))
        } else {
            Ok(())
        }
    }

    /// Applies a change to the services of this node, and waits until the servers know it, so that the
    /// client's next request can read it from the catalog. If the servers cannot be reached, the change
    /// remains in effect and is synced later.
    pub(crate) async fn apply_change(
        &self,
        change: impl FnOnce(&LocalServices) -> Result<(), LocalError> + Send + 'static,
    ) -> Result<(), RpcError> {
        let changes = self.local.changes();
        let local = self.local.clone();
        // The change blocks, because it writes to disk.
        let changed = spawn_blocking(move || change(&local)).await;
        let changed = changed.map_err(|error| RpcError::Failed(error.to_string()))?;
        changed.map_err(|error| RpcError::Failed(error.to_string()))?;
        // A TTL check with an unchanged result has nothing to sync.
        if changes.has_changed().unwrap_or(false) {
            self.local.sync().await;
        }
        Ok(())
    }
}

pub(crate) fn service_permission(name: &str, access: Access) -> Permission<'_> {
    Permission::exact(Resource::Service, access, name)
}

/// Returns the permission for a check: that of its service, or of the node.
pub(crate) fn check_permission<'a>(
    state: &'a NodeState,
    check: &'a LocalCheck,
    access: Access,
) -> Permission<'a> {
    match &*check.check.service_id {
        "" => Permission::exact(Resource::Node, access, &state.node().name),
        _ => Permission::exact(Resource::Service, access, &check.check.service_name),
    }
}

pub(crate) fn service_json(dc: &Datacenter, service: &CatalogService) -> Value {
    let mut fields = Vec::from(service.fields());
    fields.push(Field::new("Datacenter", FieldValue::Text(dc.as_str())));
    fields.retain(|Field { value, optional, .. }| {
        let optional = *optional || matches!(value, FieldValue::Proxy(_) | FieldValue::Native(_));
        !(optional && value.is_empty())
    });
    fields.sort_by_key(|field| {
        FIRST_FIELDS.iter().position(|name| *name == field.name).unwrap_or(FIRST_FIELDS.len())
    });
    to_json(&fields)
}

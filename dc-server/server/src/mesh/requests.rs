//! Requests about the service mesh that sign or change something. `query::mesh` has the reads.

use std::{collections::BTreeSet, sync::Arc};

use answers::{
    CreatedRecord,
    mesh::{Rotation, ServiceUsage},
};
use api::{
    acl::{Access, Authorizer, Permission, Resource},
    acl_record::Timestamp,
    catalog::Text,
    config_entry::{INGRESS_GATEWAY, SERVICE_INTENTIONS},
    error_text::MESH_DISABLED,
    go_json,
    intention::{WILDCARD, entry::ServiceIntentions},
    intention_change::IntentionChange,
    json_record::limits::NAME_LEN_MAX,
    mesh_ca::{CaConfiguration, MeshCa, TrustBundle, ingress_host_names},
    rpc::{
        Answer, AnswerOutcome, Operation, RecordRead, RpcError, RpcRequest,
        mesh::{CaChange, LeafRequest, MeshRead, TrafficReport},
        requirement::config_entry_permission,
    },
};
use raft::ReadConsistency;
use serde_json::json;
use state::{ApplyResult, LogCommand, WriteOp, catalog::Catalog, mesh_ca::MeshCaRecord};
use tokio::time::Instant;
use tracing::{info, warn};

use super::{MeshConfig, traffic::TrafficTable};
use crate::{
    context::{Context, forward::GATHER_TIMEOUT, retry::RetryReason},
    mesh::{
        MeshActivation,
        authority::{self, CaContext},
    },
    metrics::MeshMetrics,
    query,
};

pub struct MeshRequests {
    pub(crate) context: Arc<Context>,
    pub(crate) config: MeshConfig,
    pub(crate) traffic: Arc<TrafficTable>,
}

impl MeshRequests {
    /// Signs a leaf certificate with the intermediate of this datacenter. Needs no leader.
    pub(crate) fn sign_leaf(
        &self,
        request: &RpcRequest,
        leaf: &LeafRequest,
    ) -> Result<Answer, RpcError> {
        self.require_mesh()?;
        if ["", WILDCARD].contains(&&*leaf.service) {
            return Err(RpcError::Bad(format!("{:?} is not the name of a service", leaf.service)));
        }
        if leaf.service.len() > NAME_LEN_MAX {
            return Err(RpcError::Bad(format!("the name is longer than {NAME_LEN_MAX} bytes")));
        }
        let permission = Permission::exact(Resource::Service, Access::Write, &leaf.service);
        self.context.authorize(request, &leaf.dc)?.require(&permission)?;
        let state = self.context.raft.view().load();
        let Some(ca) = state.mesh_ca().get() else {
            let reason = "this server has no intermediate of the mesh CA yet: retry";
            if !self.context.raft.ever_contacted() {
                // This server has just started, and other servers may have an intermediate.
                return Err(RpcError::NoLeader);
            }
            return Err(RpcError::Failed(reason.to_owned()));
        };
        let names = self.ingress_names(state.catalog(), leaf);
        let grant = authority::sign_leaf(ca, leaf, names, self.ca_context().now)?;
        MeshMetrics::resolve().leaves.increment(1);
        Ok(Answer::plain(go_json::to_string(&grant)))
    }

    /// Returns the names by which clients reach an ingress gateway; none for other services.
    fn ingress_names(&self, catalog: &Catalog, leaf: &LeafRequest) -> Vec<String> {
        let of_kind = catalog.gateways().all().filter(|link| *link.kind == *INGRESS_GATEWAY);
        // Permissions distinguish names that only differ in case.
        let links: Vec<_> = of_kind.filter(|link| link.gateway == leaf.service).collect();
        if links.is_empty() {
            return Vec::new();
        }
        let in_domain =
            |domain| [format!("*.ingress.{domain}"), format!("*.ingress.{}.{domain}", leaf.dc)];
        let hosts = links.iter().flat_map(|link| ingress_host_names(&link.settings));
        self.config.domains.iter().flat_map(in_domain).chain(BTreeSet::from_iter(hosts)).collect()
    }

    /// Changes the authority, as the leader of the primary datacenter. Creates it first if necessary.
    pub(crate) async fn change_ca(
        &self,
        request: &RpcRequest,
        change: &CaChange,
    ) -> Result<Answer, RetryReason> {
        self.require_mesh()?;
        let config = match change {
            CaChange::Configure(body) => Some(
                CaConfiguration::parse(&body.0)
                    .map_err(|error| RpcError::Bad(format!("invalid CA configuration: {error}")))?,
            ),
            _ => None,
        };
        // Until no other change came in between. The deadline of the request ends the loop.
        loop {
            self.context.write_epoch(&request.operation)?;
            self.context.raft.confirm_leadership(ReadConsistency::Index).await?;
            let record = self.context.raft.view().load().mesh_ca().clone();
            let ca = match record.get() {
                Some(ca) => MeshCa::clone(ca),
                None => self.create_ca(request, config.as_ref()).await?,
            };
            let (next, body) = changed_ca(ca, change, config.as_ref(), self.ca_context())?;
            if self.write_mesh_ca(&record, next).await? {
                return Ok(Answer::plain(body));
            }
        }
    }

    /// A primary that was rebuilt, or promoted before it had a copy, continues with the roots that the other
    /// datacenters have.
    async fn create_ca(
        &self,
        request: &RpcRequest,
        config: Option<&CaConfiguration>,
    ) -> Result<MeshCa, RpcError> {
        let others = self.context.remote_datacenters();
        let answers = self.context.ask_datacenters(&others, |dc| RpcRequest {
            dc: Some(dc.clone()),
            deadline: request.deadline.min(Instant::now() + GATHER_TIMEOUT),
            ..self
                .context
                .internal_request(Operation::Read(RecordRead::MeshRead(MeshRead::TrustBundle)))
        });
        let found = answers.await.into_iter().filter_map(|(_, answer)| answer.ok());
        let found = found.filter(|answer| answer.outcome == AnswerOutcome::Found);
        let bundles =
            found.filter_map(|answer| serde_json::from_slice::<TrustBundle>(&answer.body).ok());
        let is_promoted = self.context.primary.current().epoch > 0;
        let (known, foreign): (Vec<_>, Vec<_>) =
            bundles.partition(|it| is_promoted || it.primary == self.context.home);
        if let Some(TrustBundle { primary, .. }) = foreign.first() {
            warn!(%primary, "another datacenter has a mesh CA of its own, whose proxies reject those of this one: set the same primary_datacenter everywhere");
        }
        let random = || format!("{}.consul", uuid::Uuid::new_v4()).into();
        let trust_domain = self.config.initial.trust_domain.clone().unwrap_or_else(random);
        let config = config.unwrap_or(&self.config.initial);
        Ok(authority::create(config, &trust_domain, &known, self.ca_context())?)
    }

    /// Returns the authority with everything that earlier leaders have written.
    pub async fn current_mesh_ca(&self) -> Result<MeshCaRecord, RpcError> {
        let confirmed = self.context.raft.confirm_leadership(ReadConsistency::Index).await;
        confirmed.map_err(|error| RetryReason::from(error).into_error())?;
        Ok(self.context.raft.view().load().mesh_ca().clone())
    }

    /// Replaces the authority, unless it has changed since `before` was read.
    pub async fn store_mesh_ca(&self, before: &MeshCaRecord, ca: MeshCa) -> Result<(), RpcError> {
        self.write_mesh_ca(before, ca).await.map(|_| ()).map_err(RetryReason::into_error)
    }

    async fn write_mesh_ca(&self, before: &MeshCaRecord, ca: MeshCa) -> Result<bool, RetryReason> {
        if before.get().is_some_and(|before| **before == ca) {
            return Ok(true);
        }
        let root = ca.bundle.active.id.clone();
        let op = WriteOp::SetMeshCa { ca: ca.into(), cas: before.index() };
        let applied = self.context.raft.write(LogCommand::new(None, &op)).await?;
        let is_written = applied == ApplyResult::Done(true);
        if is_written && before.get().is_none_or(|before| before.bundle.active.id != root) {
            info!(%root, "the mesh CA has a new root");
        }
        Ok(is_written)
    }

    pub fn ca_context(&self) -> CaContext<'_> {
        CaContext { dc: &self.context.home, now: self.context.link.clock().now() }
    }

    fn require_mesh(&self) -> Result<(), RpcError> {
        match self.config.activation {
            MeshActivation::Never => Err(RpcError::Failed(format!(
                "{MESH_DISABLED} in order to use this endpoint: the servers of {} have \
                 connect.enabled = false",
                &self.context.home
            ))),
            MeshActivation::AtFirstUse | MeshActivation::AtStart => Ok(()),
        }
    }

    /// Changes one intention in the entry of its destination, as the leader of the primary datacenter.
    pub(crate) async fn change_intention(
        &self,
        request: &RpcRequest,
        change: &IntentionChange,
        authorizer: &Authorizer,
    ) -> Result<Answer, RetryReason> {
        // Until no other change of the entry came in between.
        loop {
            self.context.raft.confirm_leadership(ReadConsistency::Index).await?;
            let op = self.intention_command(change, authorizer).await?;
            // Each attempt is another command. Applying a change twice has no further effect.
            let request_id = self.context.internal_request(Operation::StatusLeader).request_id;
            let attempt = RpcRequest { request_id, ..request.clone() };
            let epoch = self.context.write_epoch(&request.operation)?;
            let is_written = match op {
                Some(op) => {
                    self.context.write(&attempt, &op, epoch).await? == ApplyResult::Done(true)
                }
                None => true,
            };
            if is_written {
                return Ok(Answer::plain(match change {
                    IntentionChange::Create { id, .. } => {
                        json!(CreatedRecord { id: id.to_string() }).to_string()
                    }
                    IntentionChange::Set { .. } | IntentionChange::Delete(_) => "true".to_owned(),
                }));
            }
        }
    }

    /// Returns `None` if there is nothing to delete.
    async fn intention_command(
        &self,
        change: &IntentionChange,
        authorizer: &Authorizer,
    ) -> Result<Option<WriteOp>, RpcError> {
        let entries = &self.context.raft.view().load().config_entries().clone();
        let find = |id: &str| query::intention_by_id(entries, id).map(|it| it.destination_name);
        let name: Text = change.destination(find)?;
        authorizer.require(&config_entry_permission(Access::Write, SERVICE_INTENTIONS, &name))?;
        let entry = entries.get(SERVICE_INTENTIONS, &name);
        let current = entry.map(|it| ServiceIntentions::from_stored(&name, &it.definition.body));
        let cas = Some(entry.map_or(0, |entry| entry.modify_index));
        let now = Timestamp::of(self.ca_context().now);
        let change = change.clone();
        let destination = name.clone();
        let apply = move || change.apply(&destination, current, now);
        Ok(match self.context.queries.run_apart(authorizer, apply).await? {
            Some(definition) => Some(WriteOp::ConfigSet { definition, cas }),
            None => {
                entry.map(|_| WriteOp::ConfigDelete { kind: SERVICE_INTENTIONS.into(), name, cas })
            }
        })
    }

    pub(crate) fn record_traffic(&self, report: &TrafficReport) -> Result<Answer, RpcError> {
        self.traffic.record(report.clone(), Instant::now()).map(|()| Answer::plain("true"))
    }

    /// Lists the inbound traffic of the services that the token may read.
    pub(crate) fn mesh_traffic(&self, authorizer: &Authorizer) -> Result<Answer, RpcError> {
        let totals = self.traffic.totals(Instant::now()).inbound.into_iter();
        let visible = totals.filter(|(service, _)| authorizer.may_read(Resource::Service, service));
        let rows = visible.map(|(service, (proxies, traffic))| ServiceUsage {
            service,
            proxies,
            open_connections: traffic.open_connections,
            rate: traffic.rate(),
        });
        self.context.federation_answer(1, &rows.collect::<Vec<_>>())
    }
}

/// Returns the changed authority and the body of the answer.
fn changed_ca(
    ca: MeshCa,
    change: &CaChange,
    config: Option<&CaConfiguration>,
    cx: CaContext<'_>,
) -> Result<(MeshCa, String), RpcError> {
    let ca = match (change, config) {
        (CaChange::SignIntermediate(request), _) => {
            let (ca, grant) = authority::sign_intermediate(&ca, request, cx)?;
            return Ok((ca, go_json::to_string(&grant)));
        }
        (CaChange::Rotate, _) if ca.bundle.is_external => {
            let reason = "the root is external: replace it with `causeway connect ca set-config`";
            return Err(RpcError::Bad(reason.to_owned()));
        }
        (CaChange::Rotate, _) => authority::rotate_generated(&ca, cx)?,
        (_, Some(config)) => authority::configure(&ca, config, cx)?,
        (CaChange::Create | CaChange::Configure(_), None) => ca,
    };
    let body = json!(Rotation { active_root_id: ca.bundle.active.id.clone() }).to_string();
    Ok((ca, body))
}

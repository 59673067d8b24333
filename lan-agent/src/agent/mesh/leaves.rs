//! The leaf certificates of the services that ask this agent.
//!
//! The agent creates the keys and keeps them in memory only. Any server signs, also without a leader.
//! If none is reachable, a fallback server of another datacenter does. A leaf is renewed when it is
//! requested after its time ([`RenewalSchedule`]); blocking queries check that every second.

use std::{sync::Arc, time::Duration};

use answers::certificates::LeafCertificate;
use api::{
    acl::{Access, Permission, Resource, Secret},
    acl_record::Timestamp,
    catalog::{AnswerFormat, CatalogLookup, LookupSubject, Text},
    config_entry::INGRESS_GATEWAY,
    go_json,
    mesh_ca::ingress_host_names,
    rpc::{
        Answer, AnswerMeta, Blocking, Consistency, Operation, RpcError, RpcRequest,
        mesh::{LeafGrant, LeafRequest},
    },
};
use certs::mesh::authority::{CertificateDetails, MeshKey};
use serde_json::{Map, Value};
use tokio::time::{Instant, sleep_until, timeout};
use tracing::{info, warn};

use super::leaf_table::{
    Leaf, LeafKey, make_room,
    renewal::{RenewalSchedule, RootIds},
};
use crate::agent::Agent;

/// How long a request waits for a renewal while the current leaf is still valid.
const RENEWAL_WAIT: Duration = Duration::from_millis(500);

/// How often a blocking query checks its token, and whether a renewal is due.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

impl Agent {
    /// Returns the leaf of a service. A blocking query waits for another one than its index names.
    pub async fn watch_leaf(
        self: &Arc<Self>,
        service: &Text,
        token: &Secret,
        blocking: Option<Blocking>,
    ) -> Result<(Arc<LeafCertificate>, AnswerMeta), RpcError> {
        let permission = Permission::exact(Resource::Service, Access::Write, service);
        let until = Instant::now() + blocking.map_or(Duration::ZERO, |blocking| blocking.wait);
        loop {
            self.authorizer(token).await?.require(&permission)?;
            let Leaf { index, certificate, .. } = self.leaf(service, token).await?;
            let is_known = blocking.is_some_and(|blocking| blocking.index == index);
            if !is_known || Instant::now() >= until || self.stopping().is_cancelled() {
                let known_leader = Some(self.rpc_client.current_status().is_connected());
                let meta = AnswerMeta { index, known_leader, ..AnswerMeta::default() };
                return Ok((certificate, meta));
            }
            let next = sleep_until(until.min(Instant::now() + CHECK_INTERVAL));
            self.stopping().run_until_cancelled(next).await;
        }
    }

    /// Returns the result of [`Self::watch_leaf`] as the HTTP API sends it.
    pub(crate) async fn watch_leaf_json(
        self: &Arc<Self>,
        service: &Text,
        token: &Secret,
        blocking: Option<Blocking>,
    ) -> Result<Answer, RpcError> {
        let (certificate, meta) = self.watch_leaf(service, token, blocking).await?;
        Ok(Answer { meta, ..Answer::plain(go_json::to_string(&certificate)) })
    }

    /// Returns a valid leaf of a service, which is renewed first if that is due.
    async fn leaf(self: &Arc<Self>, service: &Text, token: &Secret) -> Result<Leaf, RpcError> {
        let key = (service.clone(), token.clone());
        let roots = self.mesh_roots().await;
        let ids =
            roots.as_ref().ok().and_then(|it| serde_json::from_slice::<RootIds>(&it.body).ok());
        self.follow_ingress_hosts(&key).await;
        let now = wall_clock();
        let valid = {
            let mut leaves = self.leaves.leaves.lock();
            let known = leaves.get_mut(&key).filter(|(leaf, _)| now < leaf.expires);
            known.map(|(leaf, schedule)| (leaf.clone(), schedule.begin_attempt(ids.as_ref(), now)))
        };
        match valid {
            Some((leaf, false)) => Ok(leaf),
            Some((leaf, true)) => match self.renew_leaf(&key, RENEWAL_WAIT).await {
                Err(error @ RpcError::Denied(_)) => Err(error),
                renewed => Ok(renewed.unwrap_or(leaf)),
            },
            None => {
                let renewed = self.renew_leaf(&key, self.config.request_timeout).await;
                // Without roots, their error is the cause.
                renewed.or_else(|error| roots.and(Err(error)))
            }
        }
    }

    /// Makes the leaf of an ingress gateway due if its entry has new hosts.
    async fn follow_ingress_hosts(self: &Arc<Self>, key: &LeafKey) {
        if self.leaves.leaves.lock().get(key).is_none_or(|(leaf, _)| leaf.host_names.is_none()) {
            return;
        }
        let subject = LookupSubject::GatewayServices(key.0.clone());
        let lookup =
            CatalogLookup { subject, selection: Default::default(), format: AnswerFormat::Json };
        let read = Box::pin(self.read_mesh_cached(lookup, key.1.clone(), None));
        // Without servers, the leaf could not be renewed either.
        let Ok(Ok(answer)) = timeout(RENEWAL_WAIT, read).await else { return };
        let links: Vec<Map<String, Value>> =
            serde_json::from_slice(&answer.body).unwrap_or_default();
        let is_own = |link: &&Map<String, Value>| {
            link.get("GatewayKind").is_some_and(|it| *it == INGRESS_GATEWAY)
                && link.get("Gateway").is_some_and(|it| it["Name"] == *key.0)
        };
        if let Some((Leaf { host_names: Some(names), .. }, schedule)) =
            self.leaves.leaves.lock().get_mut(key)
        {
            let is_missing =
                |link| names.is_empty() || ingress_host_names(link).any(|it| !names.contains(&it));
            if links.iter().filter(is_own).any(is_missing) {
                schedule.set_outdated();
            }
        }
    }

    /// Waits for a new leaf. The renewal continues after the timeout.
    async fn renew_leaf(
        self: &Arc<Self>,
        key: &LeafKey,
        timeout: Duration,
    ) -> Result<Leaf, RpcError> {
        let send = || {
            let agent = self.clone();
            let key = key.clone();
            async move {
                let signed = agent.request_leaf(&key).await;
                agent.store_leaf(key, signed)
            }
        };
        let busy = || RpcError::Busy("too many certificates are being signed: retry".to_owned());
        self.leaves.signings.join_current(key, send).ok_or_else(busy)?.answer_within(timeout).await
    }

    async fn request_leaf(
        &self,
        (service, token): &LeafKey,
    ) -> Result<(LeafGrant, MeshKey), RpcError> {
        let key = MeshKey::generate().map_err(failed)?;
        let dc = self.config.me.dc.clone();
        let public_key = key.public_der.clone().into();
        let operation =
            Operation::SignLeaf(LeafRequest { service: service.clone(), dc, public_key });
        let request = self.request(operation, token.clone(), None);
        let answer = self.call(RpcRequest { consistency: Consistency::Stale, ..request }).await?;
        Ok((serde_json::from_slice(&answer.body).map_err(failed)?, key))
    }

    fn store_leaf(
        &self,
        key: LeafKey,
        signed: Result<(LeafGrant, MeshKey), RpcError>,
    ) -> Result<Leaf, RpcError> {
        let service = key.0.clone();
        let now = wall_clock();
        let is_ingress = self.local.read(|state| {
            state
                .services()
                .any(|it| *it.service.kind == *INGRESS_GATEWAY && it.service.name == service)
        });
        let mut leaves = self.leaves.leaves.lock();
        let (grant, private) = signed.inspect_err(|error| {
            if let Some((leaf, _)) = leaves.get(&key) {
                let valid_minutes = leaf.expires.0.saturating_sub(now.0) / 60_000;
                warn!(%service, valid_minutes, %error, "could not renew a leaf certificate");
                self.metrics.leaf_renewals_failed.increment(1);
            }
            if let RpcError::Denied(_) = error {
                leaves.remove(&key);
            }
        })?;
        let before = leaves.remove(&key);
        make_room(&mut leaves, now);
        let index = now.0.max(before.as_ref().map_or(0, |(leaf, _)| leaf.index + 1));
        let certificate = Arc::new(describe(&service, &grant, &private, index)?);
        let host_names = Some(grant.host_names.clone()).filter(|it| is_ingress || !it.is_empty());
        let leaf = Leaf { index, certificate, expires: grant.validity.expires, host_names };
        let random = self.new_request_id().0.as_u64_pair().1;
        let schedule = RenewalSchedule::new(&grant, before.as_ref().map(|it| &it.1), random);
        leaves.insert(key, (leaf.clone(), schedule));
        info!(%service, root = %grant.root_id, "received a leaf certificate");
        Ok(leaf)
    }
}

/// Certificates expire by the wall clock, which also advances while the machine is suspended.
fn wall_clock() -> Timestamp {
    Timestamp::of(certs::store::WallClock::System.now())
}

fn describe(
    service: &str,
    grant: &LeafGrant,
    key: &MeshKey,
    index: u64,
) -> Result<LeafCertificate, RpcError> {
    let details = CertificateDetails::from_pem(&grant.chain).map_err(failed)?;
    Ok(LeafCertificate {
        serial_number: details.serial,
        chain: grant.chain.to_string(),
        key: key.private_pem.to_string(),
        service: service.to_owned(),
        service_uri: grant.uri.to_string(),
        valid_after: Timestamp::of(details.not_before),
        valid_before: grant.validity.expires,
        create_index: index,
        modify_index: index,
    })
}

fn failed(error: impl std::fmt::Display) -> RpcError {
    RpcError::Failed(format!("could not get a leaf certificate: {error}"))
}

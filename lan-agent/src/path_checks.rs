//! Tests whether callers on this machine can reach the instances in other datacenters that take over.
//!
//! The leader chooses the agents and the addresses, and judges the results ([`api::rpc::path_check`]).

pub mod prober;

use std::{sync::Arc, time::Duration};

use api::{
    acl::Secret,
    catalog::Text,
    rpc::{
        Operation, RpcError,
        path_check::{
            MOVED_SERVICES_MAX, PROBES_MAX, PathAssignment, PathCheckMode, PathCheckRequest,
            ServiceScope,
        },
        signals::SignalRequest,
    },
};
use futures::future::join_all;
use ipnet::IpNet;
use serde::Serialize;
use tokio::time::{Instant, sleep, sleep_until};
use tracing::warn;

use self::prober::PathProber;
use crate::agent::Agent;

/// The least time between two assignments. With 16 probes of four addresses, it limits an agent to 32 connections per second.
const ROUND_TIME: Duration = Duration::from_secs(2);

/// How often an agent asks whether it is needed, while enough other agents check the paths.
const SPARE_INTERVAL: Duration = Duration::from_secs(30);

/// How often an agent asks whose callers use another datacenter although no lookups have moved, as with `Weights`.
const IDLE_INTERVAL: Duration = Duration::from_secs(5);

/// The block `path_checks`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct PathCheckSettings {
    pub mode: PathCheckMode,
    #[serde(flatten)]
    pub scope: ServiceScope,
    /// Empty for all networks.
    pub networks: Vec<IpNet>,
}

/// Checks paths until it is dropped.
pub async fn run(
    agent: Arc<Agent>,
    PathCheckSettings { mode, scope, networks }: PathCheckSettings,
) {
    let prober = PathProber::new(networks);
    let mut request = PathCheckRequest {
        node: agent.config.me.name.as_str().into(),
        scope: scope.clone(),
        translates_wan: agent.config.translate_wan,
        probes_gateways: true,
        results: Vec::new(),
    };
    let mut moved = Vec::new();
    let mut has_warned = false;
    let mut denied_in = None;
    let mut next_round = Instant::now();
    loop {
        sleep_until(next_round).await;
        let signal = match mode {
            PathCheckMode::Always => SignalRequest::CheckPaths(request.clone()),
            PathCheckMode::WhileMoved => {
                add_remote_lookups(&agent, &scope, &mut moved).await;
                let (services, tokens) = moved.iter().cloned().unzip();
                request.scope.services = services;
                SignalRequest::CheckMovedPaths(request.clone(), tokens)
            }
        };
        request.results.clear();
        next_round = Instant::now() + ROUND_TIME;

        let assignment = match agent.call_for_json(Operation::Signals(signal)).await {
            Ok(assignment) => assignment,
            // Other parts of the agent report a missing leader or a missing server.
            Err(error @ (RpcError::Bad(_) | RpcError::Denied(_))) => {
                if !std::mem::replace(&mut has_warned, true) {
                    warn!(%error, "the servers reject path checks, retrying");
                }
                PathAssignment { is_spare: true, is_idle: true, ..PathAssignment::default() }
            }
            Err(_) => continue,
        };
        if let Some(dc) = assignment.denied_in.as_ref().filter(|_| denied_in.is_none()) {
            warn!(%dc, "paths are not checked: the agent token needs service:read in the other datacenter, which a node identity does not grant");
        }
        denied_in = assignment.denied_in;

        if assignment.is_idle {
            moved.clear();
        }
        if assignment.is_spare || assignment.is_idle {
            let least = if assignment.is_spare { SPARE_INTERVAL } else { IDLE_INTERVAL };
            sleep(agent.pool.poll_interval(least)).await;
        }
        let probes = assignment.probes.into_iter().take(PROBES_MAX);
        request.results = join_all(probes.map(|probe| prober.check(probe))).await;
    }
}

/// Adds the latest remote lookups in `scope` to `moved`, in place of the oldest. Waits until there is at least one.
async fn add_remote_lookups(agent: &Agent, scope: &ServiceScope, moved: &mut Vec<(Text, Secret)>) {
    loop {
        let mut latest = agent.remote_lookups.take();
        latest.retain(|(service, _)| scope.contains(service));
        moved.retain(|(service, _)| latest.iter().all(|(other, _)| other != service));
        moved.splice(..0, latest);
        moved.truncate(MOVED_SERVICES_MAX);
        if !moved.is_empty() {
            return;
        }
        agent.remote_lookups.wait().await;
    }
}

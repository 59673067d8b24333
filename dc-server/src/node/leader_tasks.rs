//! Configures and starts the leader's tasks.

use lan_agent::pool::LanPool;
use raft::Raft;
use server::cluster::{
    autopilot::health::AutopilotHandle,
    bootstrap::{
        agreement::BootstrapAgreement,
        cluster_search::{ClusterSearch, SearchConfig},
    },
    id,
    task::{LeaderConfig, LeaderTasks},
};
use state::autopilot::AutopilotSettings;
use topology::MemberProfile;
use transport::LinkEndpoint;
use wan_federation::Federation;

use super::{BackgroundTask, Environment};
use crate::config;

/// Returns the handle that the leader's tasks share with the requests about autopilot.
pub(super) fn autopilot(config: &config::AgentConfig) -> AutopilotHandle {
    let options = &config.autopilot;
    AutopilotHandle::new(AutopilotSettings {
        cleanup_dead_servers: options.cleanup_dead_servers,
        last_contact_threshold: options.last_contact_threshold,
        max_trailing_logs: options.max_trailing_logs,
        min_quorum: options.min_quorum,
        server_stabilization_time: options.server_stabilization_time,
    })
}

/// Starts the tasks that a server has while it is the leader. Returns what it needs to agree with the other servers on
/// the first voters.
pub(super) fn start(
    config: &config::AgentConfig,
    me: &MemberProfile,
    environment: &Environment,
    (raft, autopilot): (&Raft, &AutopilotHandle),
    peers: (&LanPool, Option<&Federation>),
    link: &LinkEndpoint,
    tasks: &mut Vec<BackgroundTask>,
) -> (BootstrapAgreement, Option<usize>) {
    let search = ClusterSearch::new(SearchConfig {
        me: me.clone(),
        link: link.clone(),
        pool: peers.0.clone(),
        federation: peers.1.cloned(),
        join: environment.join.lan.clone(),
        joins_wan: !config.join_wan.is_empty(),
    });
    let agreement = BootstrapAgreement::new(search);
    let expect = usize::try_from(config.bootstrap_expect).ok().filter(|expect| *expect > 0);
    let expect = expect.filter(|_| !config.read_replica);
    let cluster = id::generate(environment.seed, environment.boot_ms);
    let autopilot = autopilot.clone();
    let config =
        LeaderConfig { dc: me.dc.clone(), me: me.name.clone(), expect, autopilot, cluster };
    tasks.push(Box::pin(LeaderTasks::new(config, raft, peers, link, &agreement).run()));
    (agreement, expect)
}

//! The commands that run something themselves. The crate `cli` has all others.

mod agent;
mod connect;
mod demo_service;
mod drill;
mod gateway;
mod gossip_key;
mod health_check;
mod plan_runner;
mod progress;
mod setup;
mod snapshot;
mod topology;
mod validate;

use cli::CliCommand;

pub static COMMANDS: &[&CliCommand] = &[
    &agent::COMMAND,
    &connect::envoy::COMMAND,
    &connect::gateway::COMMAND,
    &connect::ingress::COMMAND,
    &connect::sidecar::COMMAND,
    &connect::terminating::COMMAND,
    &demo_service::COMMAND,
    &drill::COMMAND,
    &gateway::COMMAND,
    &health_check::COMMAND,
    &setup::install::COMMAND,
    &setup::render::COMMAND,
    &setup::tokens::COMMAND,
    &snapshot::decode::COMMAND,
    &snapshot::inspect::COMMAND,
    &topology::COMMAND,
    &validate::COMMAND,
];

#[cfg(test)]
mod tests;

//! What an operator does with a simulated datacenter, and sees of it.

use std::{fs, sync::Arc, time::Duration};

use api::rpc::{Answer, Operation, RpcError};
use raft::{Raft, disk::MemoryDisk};
use rand::RngExt;
use serde_json::{Value, json};
use state::ReplicatedState;
use topology::{MemberProfile, NodeRole};
use uuid::Uuid;

use super::SimulatedCluster;
use crate::{machine::TIME_SLICE, rpc_store::rpc_request};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

impl SimulatedCluster {
    /// Returns the nodes that are not retired.
    pub fn active_nodes(&self) -> Vec<usize> {
        (0..self.len()).filter(|number| !self.nodes[*number].is_retired).collect()
    }

    pub fn active_servers(&self) -> Vec<usize> {
        let is_server = |number: &usize| self.nodes[*number].role == NodeRole::Server;
        self.active_nodes().into_iter().filter(is_server).collect()
    }

    /// Switches a node off until it is reinstated.
    pub fn switch_off(&mut self, number: usize) {
        self.crash(number);
        self.nodes[number].is_retired = true;
    }

    /// Switches a node off and wipes its disk.
    pub fn retire(&mut self, number: usize) {
        self.rebuild(number);
        self.switch_off(number);
    }

    /// Returns the disk of a node as a snapshot of its virtual machine would have it.
    pub fn copy_disk(&self, number: usize) -> MemoryDisk {
        self.nodes[number].disk.copy()
    }

    /// Crashes a node and replaces its disk.
    pub fn replace_disk(&mut self, number: usize, disk: MemoryDisk) {
        self.crash(number);
        self.nodes[number].disk = disk;
    }

    /// Gives a client agent the data directory of a running one in another cluster, from its next start on.
    ///
    /// # Panics
    ///
    /// If `source` is no running client agent.
    pub fn move_agent(&mut self, number: usize, other: &Self, source: usize) {
        let client = other.client(source).expect("the node runs");
        self.nodes[number].memory = Some(client.memory().expect("a client agent").clone());
    }

    /// Crashes two nodes, and starts each at the address of the other one.
    pub fn swap_addresses(&mut self, one: usize, other: usize) {
        self.crash(one);
        self.crash(other);
        (self.nodes[one].host, self.nodes[other].host) = (self.host(other), self.host(one));
        self.apply_faults(&self.faults.clone());
    }

    /// Starts a retired node, as soon as the faults allow it.
    pub fn reinstate(&mut self, number: usize) {
        self.nodes[number].is_retired = false;
        self.apply_faults(&self.faults.clone());
    }

    /// Stops servers, and starts each of them with a `peers.json` that lists them all.
    pub fn restart_with_peers_file(&mut self, servers: &[usize]) {
        let peer = |number: &usize| {
            let profile = self.profile(*number);
            json!({ "id": profile.id.to_string(), "address": profile.link })
        };
        let peers: Value = servers.iter().map(peer).collect();
        for number in servers {
            self.crash(*number);
            let dir = tempfile::tempdir().expect("a temporary directory");
            fs::write(dir.path().join("peers.json"), peers.to_string()).expect("a new file");
            self.nodes[*number].recovery = Some(Arc::new(dir));
        }
        self.apply_faults(&self.faults.clone());
    }

    /// Advances the simulation in one step, which costs far less than the slices of [`Self::run`].
    ///
    /// # Panics
    ///
    /// If several nodes run, because they could not exchange packets.
    pub fn run_in_one_step(&mut self, time: Duration) {
        self.now += time;
        let mut running = self.nodes.iter().filter_map(|node| node.running.as_ref());
        if let Some(node) = running.next() {
            assert!(running.next().is_none(), "at most one node runs");
            node.machine.run_until(self.now);
        }
    }

    /// Runs a task on a node until it has ended. Returns `None` if the node does not run, or crashes.
    pub fn complete<T: Send + 'static>(
        &mut self,
        number: usize,
        task: impl Future<Output = T> + Send + 'static,
    ) -> Option<T> {
        let result = self.spawn(number, task);
        // The task has the other reference.
        while Arc::strong_count(&result) > 1 {
            self.run(TIME_SLICE);
        }
        result.lock().take()
    }

    /// Sends a request to a node, and runs until it is answered.
    pub fn request(&mut self, number: usize, operation: Operation) -> Result<Answer, RpcError> {
        let stopped = || RpcError::Disconnected(format!("node {number} does not run"));
        let client = self.client(number).ok_or_else(stopped)?;
        let id = self.rng.random();
        let call = async move {
            client.call(rpc_request(Uuid::from_u128(id), REQUEST_TIMEOUT, operation)).await
        };
        self.complete(number, call).ok_or_else(stopped)?
    }

    /// Calls a function that reads the clock of a node.
    ///
    /// # Panics
    ///
    /// If the node does not run.
    pub fn enter<T>(&self, number: usize, call: impl FnOnce() -> T) -> T {
        self.nodes[number].running.as_ref().expect("the node runs").machine.enter(call)
    }

    /// Returns the state that all active servers have; `None` if they differ or do not all run.
    pub fn common_state(&self) -> Option<ReplicatedState> {
        let mut states = self.active_servers().into_iter().map(|server| self.state(server));
        let first = states.next()??;
        states.all(|other| other.as_ref() == Some(&first)).then_some(first)
    }

    /// Returns the members of Raft as a server knows them, in order. `None` if it does not run, or if
    /// one of them does not vote or has lost its disk.
    pub fn voters(&self, server: usize) -> Option<Vec<usize>> {
        let members = self.with_raft(server, Raft::servers)?;
        let number = |id| (0..self.len()).find(|number| self.profile(*number).id.raft_id() == id);
        let voters = members.iter().map(|member| number(member.id).filter(|_| member.voter));
        let mut voters: Vec<usize> = voters.collect::<Option<_>>()?;
        voters.sort_unstable();
        Some(voters)
    }

    /// Describes Raft on each server, for failed tests.
    pub(super) fn describe(&self) -> String {
        let describe = |raft: &Raft| {
            let servers = raft.servers().into_iter();
            let members: Vec<_> =
                servers.map(|it| (it.id, it.name.to_string(), it.voter)).collect();
            format!("ID {}: {:?}, members {members:?}", raft.id(), raft.status())
        };
        let servers = self.active_servers().into_iter();
        let lines = servers
            .map(|it| format!("node {it}: {}", self.with_raft(it, describe).unwrap_or_default()));
        format!("at {:?}:\n{}", self.now, lines.collect::<Vec<_>>().join("\n"))
    }

    pub fn with_raft<T>(&self, server: usize, call: impl FnOnce(&Raft) -> T) -> Option<T> {
        let running = self.nodes[server].running.as_ref()?;
        let raft = running.raft.lock().clone()?;
        Some(running.machine.enter(|| call(&raft)))
    }

    pub(super) fn profile(&self, number: usize) -> MemberProfile {
        self.nodes[number].profile(number, self.expected_servers(number), self.failover.is_some())
    }
}

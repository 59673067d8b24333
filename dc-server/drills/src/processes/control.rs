//! Faults and control operations for the nodes of a running plan, selected by labels such as
//! `server-1.dc2`.
//!
//! Only processes started by the plan are signalled. An unknown label is an error, and nothing is
//! changed.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    time::Duration,
};

use answers::drain::DrainAnswer;
use futures::future::{join_all, try_join_all};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use procfs_core::{FromRead, process::Status};
use serde_json::json;
use topology::Datacenter;

use crate::{
    demo_service::faults::{FAULTS_PATH, FaultChange, caller_path},
    http_client::ensure_success,
    poll::retry,
    processes::{
        LocalFederation, ManagedProcess, Platform, TERMINATE_TIMEOUT,
        containers::NodeContainer,
        credentials,
        error::ProcessesError,
        layout::NodeLayout,
        loopback,
        process::{ChildProcess, ProgramSpec},
        state::RunState,
    },
};

/// Timeout for a restarted node to accept requests.
const RESTART_TIMEOUT: Duration = Duration::from_secs(30);

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Timeout of a request that changes maintenance mode or a drain.
const MAINTENANCE_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ResourceUsage {
    pub resident_bytes: u64,
    /// Open files, sockets and pipes.
    pub descriptors: usize,
}

impl LocalFederation {
    /// Returns the labels of all processes, including stopped ones.
    pub fn labels(&self) -> BTreeSet<String> {
        self.processes.iter().map(|managed| managed.program.label.clone()).collect()
    }

    pub(super) fn running_labels(&self) -> BTreeSet<String> {
        self.running().map(|(program, _)| program.label.clone()).collect()
    }

    fn running(&self) -> impl Iterator<Item = (&ProgramSpec, &ChildProcess)> {
        self.processes
            .iter()
            .filter_map(|managed| Some((&managed.program, managed.process.as_ref()?)))
    }

    /// Returns the agents among the processes with these labels.
    pub(super) fn nodes_with(
        &self,
        labels: &BTreeSet<String>,
    ) -> impl Iterator<Item = &NodeLayout> {
        self.layout.nodes.iter().filter(|node| labels.contains(&node.label()))
    }

    /// Returns the IDs of the containers; none if the nodes are processes.
    pub(crate) fn container_ids(&self) -> Vec<String> {
        let Platform::Containers(project) = &self.platform else { return Vec::new() };
        project.ids().collect()
    }

    /// Returns the container of a node, unless the drill has stopped it.
    pub(crate) fn running_container(&self, label: &str) -> Option<&NodeContainer> {
        let (_, process) = self.running().find(|(program, _)| program.label == label)?;
        process.container.as_ref()
    }

    /// Sends SIGKILL to these processes, all at once. Stopped ones are ignored.
    pub async fn kill(&mut self, labels: &BTreeSet<String>) -> Result<(), ProcessesError> {
        self.stop_each(labels, ChildProcess::kill).await
    }

    /// Sends SIGTERM, then SIGKILL after a timeout.
    pub async fn terminate(&mut self, labels: &BTreeSet<String>) -> Result<(), ProcessesError> {
        self.stop_each(labels, async |process| process.terminate(TERMINATE_TIMEOUT).await).await
    }

    /// Marks the running processes with these labels as stopped, and stops them in parallel.
    async fn stop_each(
        &mut self,
        labels: &BTreeSet<String>,
        stop: impl AsyncFn(ChildProcess) -> io::Result<()>,
    ) -> Result<(), ProcessesError> {
        let selected = self.select(labels)?.into_iter();
        let running =
            selected.filter_map(|managed| Some((&managed.program, managed.process.take()?)));
        let results = running.map(async |(program, process)| {
            stop(process).await.map_err(|source| program.signal_error(source))
        });
        try_join_all(results).await.map(drop)
    }

    /// Starts the stopped processes with these labels. They keep their data.
    pub fn start_stopped(&mut self, labels: &BTreeSet<String>) -> Result<(), ProcessesError> {
        self.check_labels(labels)?;
        self.start_where(|managed| labels.contains(&managed.program.label))
    }

    /// Narrows labels to the processes that run the earlier version.
    pub fn outdated(&self, labels: &BTreeSet<String>) -> BTreeSet<String> {
        let outdated = self.processes.iter().filter(|managed| managed.outdated);
        let outdated = outdated.map(|managed| &managed.program.label);
        outdated.filter(|label| labels.contains(*label)).cloned().collect()
    }

    /// Stops these processes, so that they start with the current version.
    pub async fn stop_for_upgrade(
        &mut self,
        labels: &BTreeSet<String>,
    ) -> Result<(), ProcessesError> {
        for managed in self.select(labels)? {
            managed.outdated = false;
        }
        self.terminate(labels).await
    }

    /// Turns maintenance mode on or off.
    pub async fn set_maintenance(
        &self,
        labels: &BTreeSet<String>,
        enable: bool,
    ) -> Result<(), ProcessesError> {
        let path = maintenance_path(enable);
        for node in self.nodes_with(labels) {
            let request = async || {
                ensure_success(self.http.put(node.http(), &path, "", MAINTENANCE_TIMEOUT).await)
            };
            // A node that has just started does not listen yet.
            let result = retry(RESTART_TIMEOUT, POLL_INTERVAL, request).await;
            result.map_err(|reason| ProcessesError::Maintenance { node: node.label(), reason })?;
        }
        Ok(())
    }

    /// Changes how the instances among these processes answer.
    pub async fn change_responses(
        &self,
        labels: &BTreeSet<String>,
        change: FaultChange,
    ) -> Result<(), ProcessesError> {
        let body = json!(change).to_string();
        for instance in self.layout.instances.iter().filter(|it| labels.contains(&it.label())) {
            let request =
                self.http.put(instance.http(), FAULTS_PATH, body.clone(), MAINTENANCE_TIMEOUT);
            ensure_success(request.await)
                .map_err(|reason| ProcessesError::Responses { node: instance.label(), reason })?;
        }
        Ok(())
    }

    /// Lets the requests of the first caller of each service fail, in the datacenters of these nodes. They fail at
    /// the instances of all datacenters.
    pub async fn break_callers(&self, labels: &BTreeSet<String>) -> Result<(), ProcessesError> {
        let paths = self.datacenters_of(labels).iter().map(|dc| caller_path(dc, 0)).collect();
        self.change_responses(&self.running_labels(), FaultChange::BrokenPaths(paths)).await
    }

    /// Drains the datacenters of these nodes.
    pub async fn drain_lookups(
        &self,
        labels: &BTreeSet<String>,
        parameters: &str,
    ) -> Result<(), ProcessesError> {
        for dc in self.datacenters_of(labels) {
            let change = async |path: &str| self.change_drain(&dc, path).await;
            drain_anyway(&dc, parameters, change).await?;
        }
        Ok(())
    }

    /// Lets the lookups of the datacenters of these nodes return.
    pub async fn return_lookups(&self, labels: &BTreeSet<String>) -> Result<(), ProcessesError> {
        for dc in self.datacenters_of(labels) {
            self.change_drain(&dc, &return_path(&dc)).await?;
        }
        Ok(())
    }

    pub(super) fn datacenters_of(&self, labels: &BTreeSet<String>) -> BTreeSet<Datacenter> {
        self.nodes_with(labels).map(|node| node.dc.clone()).collect()
    }

    /// Sends a request about a datacenter to an agent of another one.
    async fn change_drain(
        &self,
        dc: &Datacenter,
        path: &str,
    ) -> Result<DrainAnswer, ProcessesError> {
        let Some(node) = self.layout.nodes.iter().find(|node| node.dc != *dc) else {
            return Err(ProcessesError::Unsupported("there is no other datacenter"));
        };
        let answer = self.http.put(node.http(), path, "", MAINTENANCE_TIMEOUT).await;
        let refused = |reason: String| ProcessesError::Drain { dc: dc.to_string(), reason };
        let answer = answer.map_err(|error| refused(error.to_string()))?.ok().map_err(refused)?;
        accepted_drain(&answer.text()).map_err(refused)
    }

    /// Kills these nodes and deletes their data. They start empty.
    pub async fn erase(&mut self, labels: &BTreeSet<String>) -> Result<(), ProcessesError> {
        if matches!(self.platform, Platform::Containers(_)) {
            return Err(ProcessesError::Unsupported("disks of containers cannot be erased"));
        }
        self.kill(labels).await?;
        for node in self.nodes_with(labels) {
            let path = node.data();
            fs::remove_dir_all(&path).map_err(|source| ProcessesError::File { path, source })?;
        }
        Ok(())
    }

    /// Restarts these nodes at once with their data, each with a new address for other agents. The client
    /// address does not change.
    ///
    /// The gateways of their datacenters are restarted, too, because they are configured with the
    /// addresses.
    pub async fn change_addresses(
        &mut self,
        labels: &BTreeSet<String>,
    ) -> Result<(), ProcessesError> {
        if matches!(self.platform, Platform::Containers(_)) {
            return Err(ProcessesError::Unsupported("addresses of containers cannot be changed"));
        }
        if self.relay.is_some() {
            let reason = "addresses cannot be changed while packets between nodes are relayed";
            return Err(ProcessesError::Unsupported(reason));
        }
        let mut restarted = labels.clone();
        for node in self.nodes_with(labels) {
            restarted.extend(self.layout.gateways_of(&node.dc).map(|gateway| gateway.label()));
        }
        self.terminate(&restarted).await?;
        for node in self.layout.nodes.iter_mut().filter(|node| labels.contains(&node.label())) {
            let address = loopback::alternate(node.bind);
            (node.bind, node.lan, node.wan) = (address, address, address);
        }
        let state = RunState::read(self.dir.path())?;
        let gossip_key = state.map(|state| state.gossip_key).unwrap_or_default();
        credentials::write(&self.layout, &gossip_key, self.issuer.as_mut())?;
        self.start_stopped(&restarted)
    }

    /// Returns the resource usage of each running process.
    pub async fn usage(&self) -> BTreeMap<String, ResourceUsage> {
        let usages = self.running().map(async |(program, process)| {
            // Not available if the process has just exited or belongs to another user.
            Some((program.label.clone(), read_usage(process.id().await?)?))
        });
        join_all(usages).await.into_iter().flatten().collect()
    }

    /// Applies an operation to each running process, in parallel.
    pub(super) async fn for_each(
        &self,
        labels: &BTreeSet<String>,
        operation: impl AsyncFn(&ChildProcess) -> io::Result<()>,
    ) -> Result<(), ProcessesError> {
        self.check_labels(labels)?;
        let selected = self.running().filter(|(program, _)| labels.contains(&program.label));
        let results = selected.map(async |(program, process)| {
            operation(process).await.map_err(|source| program.signal_error(source))
        });
        try_join_all(results).await.map(drop)
    }

    /// Returns an error if a label is unknown.
    pub(super) fn check_labels(&self, labels: &BTreeSet<String>) -> Result<(), ProcessesError> {
        match labels.difference(&self.labels()).next() {
            Some(unknown) => Err(ProcessesError::UnknownNode { node: unknown.clone() }),
            None => Ok(()),
        }
    }

    fn select(
        &mut self,
        labels: &BTreeSet<String>,
    ) -> Result<Vec<&mut ManagedProcess>, ProcessesError> {
        self.check_labels(labels)?;
        let processes = self.processes.iter_mut();
        Ok(processes.filter(|managed| labels.contains(&managed.program.label)).collect())
    }
}

fn read_usage(id: u32) -> Option<ResourceUsage> {
    let kib = Status::from_file(format!("/proc/{id}/status")).ok()?.vmrss?;
    let descriptors = fs::read_dir(format!("/proc/{id}/fd")).ok()?.count();
    Some(ResourceUsage { resident_bytes: kib * 1024, descriptors })
}

pub(crate) fn maintenance_path(enable: bool) -> String {
    format!("/v1/agent/maintenance?enable={enable}&reason=drill")
}

pub(crate) fn return_path(dc: &Datacenter) -> String {
    format!("/v1/federation/return/{dc}?over=20s")
}

/// Drains a datacenter even if some services have no other datacenter to fail over to. `change` sends a request.
pub(crate) async fn drain_anyway<E>(
    dc: &Datacenter,
    parameters: &str,
    change: impl AsyncFn(&str) -> Result<DrainAnswer, E>,
) -> Result<(), E> {
    const OVERRIDE: &str = "expires=1h&override=nowhere,capacity,primary";
    let mut path = format!("/v1/federation/drain/{dc}?{parameters}&{OVERRIDE}");
    // A drain is refused unless the override names each service without a failover policy. A dry run finds these services.
    let planned = change(&format!("{path}&dry-run")).await?;
    for objection in planned.objections.iter().filter(|objection| objection.rule == "nowhere") {
        let service = utf8_percent_encode(&objection.subject, NON_ALPHANUMERIC);
        path.push_str(&format!(",nowhere:{service}"));
    }
    change(&path).await.map(drop)
}

/// Parses the answer to the change of a drain. A refusal is an error with the whole body, which names the objections.
pub(crate) fn accepted_drain(body: &str) -> Result<DrainAnswer, String> {
    let answer = serde_json::from_str::<DrainAnswer>(body).ok();
    answer.filter(|answer| answer.drain.is_some()).ok_or_else(|| body.trim().to_owned())
}

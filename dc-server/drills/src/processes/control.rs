//! Faults and control operations for the nodes of a running plan, selected by labels such as
//! `server-1.dc2`.
//!
//! Only processes started by the plan are signalled. An unknown label is an error, and nothing is
//! changed.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    time::Duration,
};

use answers::drain::DrainAnswer;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use procfs_core::{FromRead, process::Status};
use serde_json::json;
use tokio::time::{Instant, sleep};
use topology::Datacenter;

use crate::demo_service::faults::{FAULTS_PATH, FaultChange, caller_path};
use crate::http_client::{HttpClient, ensure_success};
use crate::processes::{
    LocalFederation, ManagedProcess, Platform, TERMINATE_TIMEOUT,
    containers::NodeContainer,
    credentials,
    error::ProcessesError,
    loopback,
    process::{ChildProcess, ProgramSpec},
    signal_error,
    state::RunState,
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

    /// Returns the IDs of the containers; none if the nodes are processes.
    pub(crate) fn container_ids(&self) -> Vec<String> {
        let Platform::Containers(project) = &self.platform else { return Vec::new() };
        project.ids().collect()
    }

    /// Returns the container of a node, unless the drill has stopped it.
    pub(crate) fn running_container(&self, label: &str) -> Option<&NodeContainer> {
        self.processes
            .iter()
            .find(|managed| managed.program.label == label)?
            .process
            .as_ref()?
            .container()
    }

    /// Sends SIGKILL to these, all at once. Stopped ones are ignored.
    pub async fn kill(&mut self, labels: &BTreeSet<String>) -> Result<(), ProcessesError> {
        let killed = take_running(&mut self.processes, labels)?.into_iter().map(
            |(program, process)| async move {
                process.kill().await.map_err(|source| signal_error(program, source))
            },
        );
        futures::future::try_join_all(killed).await.map(drop)
    }

    /// Sends SIGTERM, then SIGKILL after a timeout.
    pub async fn terminate(&mut self, labels: &BTreeSet<String>) -> Result<(), ProcessesError> {
        let running = take_running(&mut self.processes, labels)?;
        let terminated = running.into_iter().map(|(program, process)| async move {
            let requested = process.request_termination().await;
            let exited = requested.and(process.wait_or_kill(TERMINATE_TIMEOUT).await);
            exited.map_err(|source| signal_error(program, source))
        });
        futures::future::try_join_all(terminated).await.map(drop)
    }

    /// Starts those of these that are stopped, with their existing data.
    pub fn start_stopped(&mut self, labels: &BTreeSet<String>) -> Result<(), ProcessesError> {
        check_labels(&self.processes, labels)?;
        self.start_where(|managed| labels.contains(&managed.program.label))
    }

    /// Returns those of these that run the earlier version.
    pub fn outdated(&self, labels: &BTreeSet<String>) -> BTreeSet<String> {
        let outdated = self.processes.iter().filter(|managed| managed.outdated);
        let outdated = outdated.map(|managed| &managed.program.label);
        outdated.filter(|label| labels.contains(*label)).cloned().collect()
    }

    /// Stops these, so that they start with the current version.
    pub async fn stop_for_upgrade(
        &mut self,
        labels: &BTreeSet<String>,
    ) -> Result<(), ProcessesError> {
        for managed in select(&mut self.processes, labels)? {
            managed.outdated = false;
        }
        self.terminate(labels).await
    }

    /// Turns maintenance mode on or off.
    pub async fn set_maintenance(
        &self,
        http: &HttpClient,
        labels: &BTreeSet<String>,
        enable: bool,
    ) -> Result<(), ProcessesError> {
        let path = maintenance_path(enable);
        for node in self.layout.nodes.iter().filter(|node| labels.contains(&node.label())) {
            // A node that has just started does not listen yet.
            let deadline = Instant::now() + RESTART_TIMEOUT;
            loop {
                let answer = http.put(node.http(), &path, "", MAINTENANCE_TIMEOUT).await;
                let Err(reason) = ensure_success(answer) else { break };
                if Instant::now() >= deadline {
                    return Err(ProcessesError::Maintenance { node: node.label(), reason });
                }
                sleep(POLL_INTERVAL).await;
            }
        }
        Ok(())
    }

    /// Changes how the instances among these processes answer.
    pub async fn change_responses(
        &self,
        http: &HttpClient,
        labels: &BTreeSet<String>,
        change: FaultChange,
    ) -> Result<(), ProcessesError> {
        let body = json!(change).to_string();
        for instance in self.layout.instances.iter().filter(|it| labels.contains(&it.label())) {
            let answer =
                http.put(instance.http(), FAULTS_PATH, body.clone(), MAINTENANCE_TIMEOUT).await;
            ensure_success(answer)
                .map_err(|reason| ProcessesError::Responses { node: instance.label(), reason })?;
        }
        Ok(())
    }

    /// Lets the requests of the first caller of each service fail, in the datacenters of these nodes. They fail at
    /// the instances of all datacenters.
    pub async fn break_callers(
        &self,
        http: &HttpClient,
        labels: &BTreeSet<String>,
    ) -> Result<(), ProcessesError> {
        let paths = self.datacenters_of(labels).iter().map(|dc| caller_path(dc, 0)).collect();
        let running = self.processes.iter().filter(|managed| managed.process.is_some());
        let running = running.map(|managed| managed.program.label.clone()).collect();
        self.change_responses(http, &running, FaultChange::BrokenPaths(paths)).await
    }

    /// Drains the datacenters of these nodes.
    pub async fn drain_lookups(
        &self,
        http: &HttpClient,
        labels: &BTreeSet<String>,
        parameters: &str,
    ) -> Result<(), ProcessesError> {
        for dc in self.datacenters_of(labels) {
            let change = async |path: &str| self.change_drain(http, &dc, path).await;
            drain_anyway(&dc, parameters, change).await?;
        }
        Ok(())
    }

    /// Lets the lookups of the datacenters of these nodes return.
    pub async fn return_lookups(
        &self,
        http: &HttpClient,
        labels: &BTreeSet<String>,
    ) -> Result<(), ProcessesError> {
        for dc in self.datacenters_of(labels) {
            self.change_drain(http, &dc, &return_path(&dc)).await?;
        }
        Ok(())
    }

    pub(super) fn datacenters_of(&self, labels: &BTreeSet<String>) -> BTreeSet<Datacenter> {
        let nodes = self.layout.nodes.iter().filter(|node| labels.contains(&node.label()));
        nodes.map(|node| node.dc.clone()).collect()
    }

    /// Sends a request about a datacenter to an agent of another one.
    async fn change_drain(
        &self,
        http: &HttpClient,
        dc: &Datacenter,
        path: &str,
    ) -> Result<DrainAnswer, ProcessesError> {
        let Some(node) = self.layout.nodes.iter().find(|node| node.dc != *dc) else {
            return Err(ProcessesError::Unsupported("there is no other datacenter"));
        };
        let answer = http.put(node.http(), path, "", MAINTENANCE_TIMEOUT).await;
        let refused = |reason: String| ProcessesError::Drain { dc: dc.to_string(), reason };
        let answer = answer.map_err(|error| refused(error.to_string()))?.ok().map_err(refused)?;
        accepted_drain(&answer.text()).map_err(refused)
    }

    /// Kills these and deletes their data. They start empty.
    pub async fn erase(&mut self, labels: &BTreeSet<String>) -> Result<(), ProcessesError> {
        if matches!(self.platform, Platform::Containers(_)) {
            return Err(ProcessesError::Unsupported("disks of containers cannot be erased"));
        }
        self.kill(labels).await?;
        for node in self.layout.nodes.iter().filter(|node| labels.contains(&node.label())) {
            let path = node.data();
            fs::remove_dir_all(&path).map_err(|source| ProcessesError::File { path, source })?;
        }
        Ok(())
    }

    /// Restarts these at once with their data, each with a new address for other agents. The client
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
        for node in self.layout.nodes.iter().filter(|node| labels.contains(&node.label())) {
            restarted.extend(self.layout.gateways_of(&node.dc).map(|gateway| gateway.label()));
        }
        self.terminate(&restarted).await?;
        for node in self.layout.nodes.iter_mut().filter(|node| labels.contains(&node.label())) {
            let address = loopback::alternate(node.bind);
            (node.bind, node.lan, node.wan) = (address, address, address);
        }
        let state = RunState::read(self.dir.path())?;
        let gossip_key = state.map(|state| state.gossip_key).unwrap_or_default();
        self.issuer = credentials::write(&self.layout, &gossip_key, self.issuer.take())?;
        self.start_stopped(&restarted)
    }

    /// Returns the resource usage of each running process.
    pub async fn usage(&self) -> BTreeMap<String, ResourceUsage> {
        let running =
            self.processes.iter().filter_map(|managed| Some((managed, managed.process.as_ref()?)));
        let usages = running.map(|(managed, process)| async move {
            // Not available if the process has just exited or belongs to another user.
            Some((managed.program.label.clone(), read_usage(process.id().await?)?))
        });
        futures::future::join_all(usages).await.into_iter().flatten().collect()
    }

    /// Applies an operation to each running process, in parallel.
    pub(super) async fn for_each(
        &mut self,
        labels: &BTreeSet<String>,
        what: impl AsyncFn(&ChildProcess) -> std::io::Result<()>,
    ) -> Result<(), ProcessesError> {
        let what = &what;
        let processes = select(&mut self.processes, labels)?.into_iter();
        let running =
            processes.filter_map(|managed| Some((&managed.program, managed.process.as_ref()?)));
        let results = running.map(|(program, process)| async move {
            what(process).await.map_err(|source| signal_error(program, source))
        });
        futures::future::try_join_all(results).await.map(drop)
    }
}

/// Returns an error if a label is unknown.
pub(super) fn check_labels(
    processes: &[ManagedProcess],
    labels: &BTreeSet<String>,
) -> Result<(), ProcessesError> {
    let is_known =
        |label: &&String| processes.iter().any(|managed| managed.program.label == **label);
    match labels.iter().find(|label| !is_known(label)) {
        Some(unknown) => Err(ProcessesError::UnknownNode { node: unknown.clone() }),
        None => Ok(()),
    }
}

fn select<'a>(
    processes: &'a mut [ManagedProcess],
    labels: &BTreeSet<String>,
) -> Result<Vec<&'a mut ManagedProcess>, ProcessesError> {
    check_labels(processes, labels)?;
    Ok(processes.iter_mut().filter(|managed| labels.contains(&managed.program.label)).collect())
}

/// Takes the running processes with these labels and marks them as stopped.
fn take_running<'a>(
    processes: &'a mut [ManagedProcess],
    labels: &BTreeSet<String>,
) -> Result<Vec<(&'a ProgramSpec, ChildProcess)>, ProcessesError> {
    let processes = select(processes, labels)?.into_iter();
    Ok(processes
        .filter_map(|ManagedProcess { program, process, .. }| Some((&*program, process.take()?)))
        .collect())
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

/// Drains a datacenter although services have no other place. `change` sends a request.
pub(crate) async fn drain_anyway<E>(
    dc: &Datacenter,
    parameters: &str,
    change: impl AsyncFn(&str) -> Result<DrainAnswer, E>,
) -> Result<(), E> {
    const OVERRIDE: &str = "expires=1h&override=nowhere,capacity,primary";
    let mut path = format!("/v1/federation/drain/{dc}?{parameters}&{OVERRIDE}");
    // Not all services have a failover policy. Only those that are named may stay.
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

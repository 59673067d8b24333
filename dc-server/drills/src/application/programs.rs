//! Faults on machines that Docker does not run: one program of the user injects them, and another one clears them.
//!
//! Both get the fault in environment variables. The drill cannot see whether they have done their work, except in the
//! health that the servers report.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    time::Duration,
};

use tokio::{process::Command, time::Instant};
use topology::Datacenter;

use super::{
    ApplicationError,
    agent::AgentApi,
    origin::{self, Origin},
    prober::PlacedProbe,
    target::{ApplicationLayout, FaultTarget, TargetEvent},
};
use crate::{
    drill::script::{DrillFault, NodeSelector},
    processes::faults::FaultScope,
};

/// Long enough to start virtual machines.
const PROGRAM_TIMEOUT: Duration = Duration::from_secs(600);

/// Commands for `sh`.
#[derive(Debug, Clone)]
pub struct ProgramCommands {
    pub inject: String,
    pub clear: String,
}

#[derive(Debug)]
pub struct FaultPrograms {
    commands: ProgramCommands,
    layout: ApplicationLayout,
    active: BTreeMap<usize, DrillFault>,
}

impl FaultPrograms {
    /// Asks the agents for the datacenters.
    pub async fn connect(
        addresses: &[SocketAddr],
        token: Option<String>,
        commands: ProgramCommands,
    ) -> Result<Self, ApplicationError> {
        let mut agents = Vec::new();
        let mut datacenters = BTreeSet::new();
        for address in addresses {
            let error = |reason| ApplicationError::Agent { agent: format!("at {address}"), reason };
            let token = token.clone();
            let api = AgentApi { origin: Origin::Host, address: *address, is_tls: false, token };
            let known: Vec<Datacenter> = api.get("/v1/catalog/datacenters").await.map_err(error)?;
            let agent = api.identify().await.map_err(|it| error(it.to_string()))?;
            datacenters.extend(known.into_iter().chain([agent.endpoint.dc.clone()]));
            agents.push(agent);
        }
        let names = Vec::from_iter(datacenters.iter().map(Datacenter::as_str)).join(", ");
        let labels = Vec::from_iter(agents.iter().map(|it| it.endpoint.label.as_str())).join(", ");
        let layout = ApplicationLayout {
            name: names.clone(),
            description: format!("The datacenters {names}, observed through {labels}."),
            overview: Vec::new(),
            datacenters: datacenters.into_iter().collect(),
            members: None,
            agents,
            notes: Vec::new(),
            started_by: Instant::now(),
        };
        Ok(Self { commands, layout, active: BTreeMap::new() })
    }
}

/// Returns the environment variables that describe a fault.
fn variables(fault: &DrillFault) -> Vec<(&'static str, String)> {
    let list = |all: &[NodeSelector]| Vec::from_iter(all.iter().map(ToString::to_string)).join(" ");
    let mut variables = vec![("CAUSEWAY_FAULT", fault.kind().name.to_owned())];
    match fault {
        DrillFault::Nodes { nodes, .. } => variables.push(("CAUSEWAY_TARGETS", list(nodes))),
        DrillFault::Link { from, to, both, quality, .. } => variables.extend([
            ("CAUSEWAY_TARGETS", list(from)),
            ("CAUSEWAY_PEERS", list(to)),
            ("CAUSEWAY_DIRECTION", if *both { "both" } else { "out" }.to_owned()),
            ("CAUSEWAY_LINK", quality.to_string()),
        ]),
    }
    variables
}

async fn run(script: &str, fault: &DrillFault) -> Result<(), String> {
    let mut command = Command::new("sh");
    command.args(["-c", script]).envs(variables(fault));
    origin::run(&mut command, PROGRAM_TIMEOUT).await.map(drop)
}

impl FaultTarget for FaultPrograms {
    fn layout(&self) -> &ApplicationLayout {
        &self.layout
    }

    fn describe(&self, fault: &DrillFault) -> Result<String, String> {
        if fault.kind().scope == FaultScope::Federation {
            return Err("it only exists in a test federation".to_owned());
        }
        let variables =
            variables(fault).into_iter().map(|(name, value)| format!("{name}={value:?}"));
        let ProgramCommands { inject, clear } = &self.commands;
        Ok(format!("run {inject}, and later {clear}, with {}", Vec::from_iter(variables).join(" ")))
    }

    fn origin(&self, _from: &str) -> Result<Origin, String> {
        Err("it needs -compose. To probe from another machine, use a command with ssh".to_owned())
    }

    async fn prepare(
        &mut self,
        _: &[&DrillFault],
        _: &[PlacedProbe],
    ) -> Result<(), ApplicationError> {
        Ok(())
    }

    async fn inject(
        &mut self,
        number: usize,
        fault: &DrillFault,
    ) -> Result<BTreeSet<String>, ApplicationError> {
        self.active.insert(number, fault.clone());
        let result = run(&self.commands.inject, fault).await;
        result.map_err(|reason| ApplicationError::Inject { fault: fault.to_string(), reason })?;
        Ok(BTreeSet::new())
    }

    async fn clear(&mut self, number: usize) -> Result<(), ApplicationError> {
        let Some(fault) = self.active.remove(&number) else { return Ok(()) };
        let result = run(&self.commands.clear, &fault).await;
        result.map_err(|reason| ApplicationError::Clear {
            fault: fault.to_string(),
            reason: format!("{reason}. The fault may still be in place"),
        })
    }

    async fn inspect(&mut self) -> Result<Vec<TargetEvent>, ApplicationError> {
        Ok(Vec::new())
    }

    fn not_recovered(&self) -> Vec<String> {
        Vec::new()
    }
}

//! Faults on machines that Docker does not run: one program of the user injects them, and another one clears them.
//!
//! Both get the fault in environment variables. The drill only knows that a fault has arrived if the probes or the agents
//! notice it, or if the first program says so in a line that begins with [`DONE_PREFIX`].

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    time::Duration,
};

use tokio::{process::Command, time::Instant};
use topology::Datacenter;

use super::{
    ClearedFault, FaultTarget,
    agent::{Agent, AgentApi},
    application::{ApplicationLayout, ApplicationTarget, Obstacle},
    evidence::{FaultEvidence, ObservedEffect},
    origin::{self, Place},
    request::quote,
    secrets,
};
use crate::{
    drill::{
        DrillError,
        blast_radius::FederationInventory,
        script::{DrillFault, NodeSelector},
    },
    http_client::HttpClient,
    processes::faults::FaultScope,
    wording::join,
};

/// Long enough to start virtual machines.
const PROGRAM_TIMEOUT: Duration = Duration::from_secs(600);

const DONE_PREFIX: &str = "done:";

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
    /// Each with what the program has reported.
    active: BTreeMap<usize, (DrillFault, Option<String>)>,
}

impl ProgramCommands {
    /// Returns both commands as a report may show them.
    pub fn without_secrets(&self) -> [String; 2] {
        [&self.inject, &self.clear].map(|command| secrets::hide(command))
    }
}

impl FaultPrograms {
    /// Asks the agents for the datacenters.
    pub async fn connect(
        http: &HttpClient,
        addresses: &[SocketAddr],
        commands: ProgramCommands,
    ) -> Result<Self, DrillError> {
        let mut agents = Vec::new();
        let mut datacenters = BTreeSet::new();
        for address in addresses {
            let error = |reason| DrillError::Agent { agent: format!("at {address}"), reason };
            let api = AgentApi::direct(http, *address);
            let known: Vec<Datacenter> = api.get("/v1/catalog/datacenters").await.map_err(error)?;
            let agent = api.identify().await.map_err(|it| error(it.to_string()))?;
            datacenters.extend(known.into_iter().chain([agent.endpoint.dc.clone()]));
            agents.push(agent);
        }
        let names = join(&datacenters, ", ");
        let labels = Vec::from_iter(agents.iter().map(|it| it.endpoint.label.as_str())).join(", ");
        let layout = ApplicationLayout {
            name: names.clone(),
            description: format!("The datacenters {names}, observed through {labels}."),
            overview: Vec::new(),
            datacenters: datacenters.into_iter().collect(),
            members: None,
            agents,
            notes: Vec::new(),
            warnings: Vec::new(),
            published: BTreeMap::new(),
            down_addresses: Default::default(),
            started_by: Instant::now(),
        };
        Ok(Self { commands, layout, active: BTreeMap::new() })
    }
}

/// Returns the environment variables that describe a fault.
fn variables(fault: &DrillFault) -> Vec<(&'static str, String)> {
    let list = |all: &[NodeSelector]| join(all, " ");
    let mut variables = vec![("CAUSEWAY_FAULT", fault.kind().name.to_string())];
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

fn assignments(fault: &DrillFault) -> String {
    join(variables(fault).iter().map(|(name, value)| format!("{name}={value:?}")), " ")
}

async fn run(script: &str, fault: &DrillFault) -> Result<String, String> {
    let mut command = Command::new("sh");
    command.args(["-c", script]).envs(variables(fault));
    origin::run(&mut command, PROGRAM_TIMEOUT).await
}

impl ApplicationTarget for FaultPrograms {
    fn layout(&self) -> &ApplicationLayout {
        &self.layout
    }

    fn describe(&self, fault: &DrillFault) -> Result<String, Obstacle> {
        if fault.kind().scope == FaultScope::Federation {
            return Err(Obstacle::DoesNotApply("it only exists in a test federation".to_owned()));
        }
        let [inject, clear] = self.commands.without_secrets();
        Ok(format!("run {inject}, and later {clear}, with {}", assignments(fault)))
    }

    fn place(&self, _from: &str) -> Result<Place, String> {
        Err("it needs -compose. To probe from another machine, use a command with ssh".to_owned())
    }
}

impl FaultTarget for FaultPrograms {
    fn agents(&self) -> &[Agent] {
        &self.layout.agents
    }

    fn members(&self) -> Option<&FederationInventory> {
        self.layout.members.as_ref()
    }

    async fn inject(
        &mut self,
        number: usize,
        fault: &DrillFault,
    ) -> Result<BTreeSet<String>, DrillError> {
        self.active.insert(number, (fault.clone(), None));
        let result = run(&self.commands.inject, fault).await;
        let output =
            result.map_err(|reason| DrillError::Inject { fault: fault.to_string(), reason })?;

        let done = output.lines().find(|line| line.starts_with(DONE_PREFIX));
        let done = done.map(|line| format!("-inject printed \"{}\"", quote(&secrets::hide(line))));
        self.active.insert(number, (fault.clone(), done));
        Ok(BTreeSet::new())
    }

    async fn clear(&mut self, number: usize, _: &dyn Fn(&str)) -> Result<ClearedFault, DrillError> {
        let Some((fault, done)) = self.active.remove(&number) else {
            return Ok(ClearedFault::default());
        };
        let start = Instant::now();
        let result = run(&self.commands.clear, &fault).await;
        result.map_err(|reason| DrillError::Clear {
            fault: fault.to_string(),
            reason: format!("{reason}. The fault may still be in place"),
        })?;
        let evidence = FaultEvidence {
            hit: Vec::new(),
            spared: Vec::new(),
            effect: ObservedEffect::Indirect(done),
            commands: self
                .commands
                .without_secrets()
                .map(|command| format!("{command} (with {})", assignments(&fault))),
        };
        Ok(ClearedFault { evidence: Some(evidence), overhead: start.elapsed() })
    }
}

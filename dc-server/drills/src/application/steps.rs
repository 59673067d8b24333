//! Adapts a drill file to an application: places the probes, and leaves out the steps that do not apply.

use std::time::Duration;

use topology::{
    Datacenter,
    document::DocumentError,
    plan::{PlannedDatacenter, TopologyPlan},
};

use super::{
    origin::Origin,
    probe::{Probe, ProbeAction},
    prober::PlacedProbe,
    request::NetworkRequest,
    target::{ApplicationLayout, FaultTarget},
};
use crate::drill::script::{
    DrillFault, DrillScript, DrillStep, ExpectedState, KnownNames, NodeSelection, ScriptContext,
};

/// A drill that can run on an application.
#[derive(Debug)]
pub struct ApplicationDrill {
    /// Only has the steps that apply.
    pub script: DrillScript,
    pub(super) probes: Vec<PlacedProbe>,
    /// The faults stay at least this long.
    pub(super) hold: Duration,
    /// What will be done, in lines.
    pub actions: Vec<String>,
    /// What the probes cannot notice, in sentences.
    pub warnings: Vec<String>,
    /// The steps of the user that do not apply, each with the reason.
    pub(super) left_out: Vec<String>,
}

/// What the user has asked for.
#[derive(Debug, Clone, Copy)]
pub struct DrillRequest<'a> {
    pub name: &'a str,
    pub text: &'a str,
    pub is_built_in: bool,
    pub dc: &'a Datacenter,
    /// In addition to the probes of the text.
    pub probes: &'a [Probe],
    pub hold: Duration,
}

#[derive(Debug, thiserror::Error)]
pub enum StepsError {
    #[error(transparent)]
    File(#[from] DocumentError),
    #[error("the probe {probe}: {reason}")]
    Probe { probe: String, reason: String },
    #[error("it does not apply to this application: {0}")]
    DoesNotApply(String),
}

impl ApplicationLayout {
    /// Returns a plan with the same datacenters, for the placeholders of drill files and for random drills.
    pub fn plan(&self) -> TopologyPlan {
        let mut plan = plan_of(&self.datacenters);
        plan.primary = self.agents.iter().find_map(|agent| agent.primary.clone());
        for planned in &mut plan.datacenters {
            let Some(members) = self.members.as_ref().and_then(|all| all.get(&planned.name)) else {
                continue;
            };
            planned.servers = members.servers.len() as u16;
            planned.clients = members.clients.len() as u16;
        }
        plan
    }
}

fn plan_of(datacenters: &[Datacenter]) -> TopologyPlan {
    let planned = |name: &Datacenter| PlannedDatacenter {
        name: name.clone(),
        servers: 1,
        clients: 0,
        gateways: 0,
        sites: Vec::new(),
        witness: None,
    };
    TopologyPlan {
        datacenters: datacenters.iter().map(planned).collect(),
        primary: None,
        services: Vec::new(),
        mesh: Default::default(),
        links: Default::default(),
        snapshot_threshold: None,
        // Steps that observe callers are valid, and then left out.
        has_callers: true,
    }
}

/// Parses the steps of a file without an application, so that all names are accepted.
pub fn parse_alone(name: &str, text: &str) -> Result<DrillScript, DocumentError> {
    let datacenters = Vec::from_iter(["dc1", "dc2"].iter().filter_map(|it| it.parse().ok()));
    let plan = &plan_of(&datacenters);
    let dc = &datacenters[1];
    DrillScript::parse(name, text, ScriptContext { plan, dc, names: KnownNames::None })
}

impl ApplicationDrill {
    pub fn new(request: DrillRequest<'_>, target: &impl FaultTarget) -> Result<Self, StepsError> {
        let layout = target.layout();
        let names = layout.members.as_ref().map_or(KnownNames::Datacenters, KnownNames::Containers);
        let context = ScriptContext { plan: &layout.plan(), dc: request.dc, names };
        let own_probes = Probe::parse_all(request.text)?;
        let probes = place(own_probes.iter().chain(request.probes), context, target)?;
        let mut script = match DrillScript::parse(request.name, request.text, context) {
            Ok(script) if !request.is_built_in => script,
            Ok(script) if !script.faults().any(names_a_node) => script,
            Err(error) if !request.is_built_in => return Err(error.into()),
            Ok(_) | Err(_) => {
                let reason = "it needs the datacenters or the services of its own plan";
                return Err(StepsError::DoesNotApply(reason.to_owned()));
            }
        };
        let mut actions = Vec::new();
        let mut left_out = Vec::new();
        let mut has_fault = false;
        script.steps.retain(|step| {
            let verdict = match step {
                DrillStep::Inject(fault) => {
                    let action = target.describe(fault);
                    has_fault = action.is_ok();
                    let action = action.map_err(SkipReason::Other);
                    action.map(|action| push_new(&mut actions, format!("{fault}: {action}")))
                }
                // The expectations of a fault are left out with it.
                DrillStep::Expect(_) if !has_fault => return false,
                _ => check(step, layout),
            };
            match &verdict {
                Ok(()) => {}
                // Probes take the place of the demonstration clients, which the user has not asked for.
                Err(SkipReason::NeedsClients) if request.is_built_in => {}
                Err(reason) => push_new(&mut left_out, format!("{step}: {reason}")),
            }
            verdict.is_ok()
        });
        if actions.is_empty() {
            return Err(StepsError::DoesNotApply(left_out.join("; ")));
        }
        actions.extend(left_out.iter().map(|line| format!("left out: {line}")));
        left_out.retain(|_| !request.is_built_in);
        let warnings =
            probes.iter().filter_map(|placed| blind_spot(placed, &script, layout)).collect();
        Ok(Self { script, probes, hold: request.hold, actions, warnings, left_out })
    }

    pub fn probe_names(&self) -> Vec<&str> {
        self.probes.iter().map(|placed| placed.probe.name.as_str()).collect()
    }
}

/// Why a step does not apply to an application.
#[derive(derive_more::Display)]
enum SkipReason {
    #[display("it needs the clients of a test federation; use a probe")]
    NeedsClients,
    Other(String),
}

/// Says why a probe may pass although a fault has hit the application.
fn blind_spot(
    placed: &PlacedProbe,
    script: &DrillScript,
    layout: &ApplicationLayout,
) -> Option<String> {
    let PlacedProbe { probe, origin } = placed;
    let members = layout.members.as_ref()?;
    let has = |names: &[&str]| script.faults().any(|fault| names.contains(&fault.kind().name));
    let is_tcp = matches!(probe.check.action, ProbeAction::Network(NetworkRequest::Tcp(_)));
    let is_placed = |name: &String| members.values().any(|all| all.names().any(|it| it == *name));
    let reason = match origin {
        Origin::Host if is_tcp => {
            "only opens a connection, which Docker may accept for a container that does not answer. Send a request instead"
        }
        _ if is_tcp && has(&["freeze"]) => {
            "only opens a connection, which the kernel also accepts for a frozen container. Send a request instead"
        }
        Origin::Container(container) if is_placed(&container.name) => return None,
        _ if has(&["link", "block-applications"]) => {
            "runs outside the datacenters, so the fault does not affect its own connections: it still reaches both sides. \
            For the view from within a datacenter, set from"
        }
        _ => return None,
    };
    Some(format!("Note that {} {reason}.", probe.name))
}

fn push_new(lines: &mut Vec<String>, line: String) {
    if !lines.contains(&line) {
        lines.push(line);
    }
}

fn names_a_node(fault: &DrillFault) -> bool {
    fault.selectors().any(|selector| matches!(selector.selection, NodeSelection::Named(_)))
}

/// Returns why a step without a fault does not apply.
fn check(step: &DrillStep, layout: &ApplicationLayout) -> Result<(), SkipReason> {
    let state = match step {
        DrillStep::Run(_) | DrillStep::Inject(_) | DrillStep::Recover(_) => return Ok(()),
        DrillStep::Promote { .. } => {
            return Err(SkipReason::Other("the drill could not undo it".to_owned()));
        }
        DrillStep::Observe(_) => return Err(SkipReason::NeedsClients),
        DrillStep::Expect(expectation) => &expectation.state,
    };
    let (ExpectedState::Health(dc, _) | ExpectedState::Drain(dc, _)) = state else {
        return Err(SkipReason::NeedsClients);
    };
    let members = layout.members.as_ref().and_then(|all| all.get(dc));
    if members.is_some_and(|members| members.servers.is_empty()) {
        return Err(SkipReason::Other(format!("{dc} has no server of Causeway")));
    }
    if layout.agents.iter().all(|agent| agent.endpoint.dc == *dc) {
        return Err(SkipReason::Other("no other datacenter has an agent".to_owned()));
    }
    Ok(())
}

/// Returns each probe once for each of its places.
fn place<'a>(
    probes: impl Iterator<Item = &'a Probe>,
    context: ScriptContext<'_>,
    target: &impl FaultTarget,
) -> Result<Vec<PlacedProbe>, StepsError> {
    let mut placed: Vec<PlacedProbe> = Vec::new();
    for probe in probes {
        let error = |reason| StepsError::Probe { probe: probe.name.clone(), reason };
        let places: Vec<String> = probe.from.iter().flat_map(|from| context.expand(from)).collect();
        if probe.from.is_empty() {
            placed.push(PlacedProbe { probe: probe.clone(), origin: Origin::Host });
        } else if places.is_empty() {
            return Err(error("from: there is no other datacenter".to_owned()));
        }
        for from in &places {
            let origin = target.origin(from).map_err(|reason| error(format!("from: {reason}")))?;
            let name = format!("{} from {from}", probe.name);
            placed.push(PlacedProbe { probe: Probe { name, ..probe.clone() }, origin });
        }
    }
    for (index, PlacedProbe { probe, .. }) in placed.iter().enumerate() {
        if placed[..index].iter().any(|earlier| earlier.probe.name == probe.name) {
            let reason = "it is defined twice".to_owned();
            return Err(StepsError::Probe { probe: probe.name.clone(), reason });
        }
    }
    Ok(placed)
}

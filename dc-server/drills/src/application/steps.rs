//! Adapts a drill file to an application: places the probes, and leaves out the steps that cannot be run.
//!
//! A step that the user wrote, or a fault that the drill cannot inject, is then *not tested*, and the drill does not pass. The
//! other steps of built-in drills are only left out: probes take the place of their clients.

use std::{collections::BTreeSet, time::Duration};

use topology::{
    Datacenter,
    document::DocumentError,
    plan::{PlannedDatacenter, TopologyPlan},
};

use super::{probe::Probe, prober::PlacedProbe};
use crate::{
    drill::{
        history::SkippedStep,
        script::{
            DrillFault, DrillScript, DrillSource, DrillStep, Expectation, ExpectedState,
            KnownNames, NodeSelection, NodeSelector, ScriptContext,
        },
    },
    processes::faults::{FaultName, LookupEffect},
    target::{
        application::{ApplicationLayout, ApplicationTarget, Obstacle},
        origin::{Loss, Origin, Place, ProbeAction},
        request::NetworkRequest,
    },
    wording::join,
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
    /// Why the result of a probe may mislead, in sentences.
    pub warnings: Vec<String>,
    /// What `{dc}` stands for. A cut takes this datacenter away, if it is one of the two sides.
    pub dc: Datacenter,
    /// Steps that the drill can do without.
    pub(super) optional_steps: Vec<SkippedStep>,
    /// Steps without which it does not pass.
    pub(super) untested_steps: Vec<SkippedStep>,
    /// Whether the application has nothing to hit for one of the faults.
    pub lacks_targets: bool,
}

/// How the steps of a drill file choose their datacenters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TargetChoice {
    /// The faults are the same for each target.
    Fixed,
    /// The faults follow `{dc}` or `{others}`, and no step names a datacenter.
    Variable,
    /// The faults follow the target, but steps also name datacenters, so they may only fit one target.
    Mixed,
}

/// What the user has asked for.
#[derive(Debug, Clone, Copy)]
pub struct DrillRequest<'a> {
    pub name: &'a str,
    pub text: &'a str,
    pub source: DrillSource,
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
    fn known_names(&self) -> KnownNames<'_> {
        self.members.as_ref().map_or(KnownNames::Datacenters, KnownNames::Containers)
    }

    pub fn target_choice(&self, text: &str) -> TargetChoice {
        let plan = &self.plan();
        let names =
            |side: &[NodeSelector]| BTreeSet::from_iter(side.iter().map(ToString::to_string));
        let sides = |fault: &DrillFault| match fault {
            DrillFault::Nodes { nodes, .. } => [names(nodes), BTreeSet::new()],
            DrillFault::Link { from, to, .. } => [names(from), names(to)],
        };
        let variants = self.datacenters.iter().map(|dc| {
            let context = ScriptContext { plan, dc, names: self.known_names() };
            let script = DrillScript::parse("", text, context).ok()?;
            Some(Vec::from_iter(script.faults().map(sides)))
        });
        if BTreeSet::from_iter(variants).len() == 1 {
            return TargetChoice::Fixed;
        }

        // Steps that name a datacenter are invalid in a plan whose datacenters have other names.
        let renamed =
            Vec::from_iter(["any-target", "any-other"].iter().filter_map(|it| it.parse().ok()));
        let context = ScriptContext {
            plan: &plan_of(&renamed),
            dc: &renamed[0],
            names: KnownNames::Datacenters,
        };
        match DrillScript::parse("", text, context) {
            Ok(_) => TargetChoice::Variable,
            Err(_) => TargetChoice::Mixed,
        }
    }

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
    pub fn new(
        request: DrillRequest<'_>,
        target: &impl ApplicationTarget,
    ) -> Result<Self, StepsError> {
        let layout = target.layout();
        let names = layout.known_names();
        let context = ScriptContext { plan: &layout.plan(), dc: request.dc, names };
        let own_probes = Probe::parse_all(request.text)?;
        let mut drill = Self {
            script: parse(request, context)?,
            probes: Vec::new(),
            hold: request.hold,
            actions: Vec::new(),
            warnings: layout.warnings.clone(),
            dc: request.dc.clone(),
            optional_steps: Vec::new(),
            untested_steps: Vec::new(),
            lacks_targets: false,
        };
        drill.select_steps(request.source, target)?;

        drill.probes = drill.place(own_probes.iter().chain(request.probes), context, target)?;
        let blind_spots =
            drill.probes.iter().filter_map(|placed| blind_spot(placed, &drill.script, layout));
        drill.warnings.extend(blind_spots);
        let faults = Vec::from_iter(drill.script.faults());
        let loss = drill.loss(&faults, layout).filter(|_| drill.holds_faults());
        drill.describe_lost_probes(loss.as_ref(), layout);
        drill.describe_lists(loss.is_some_and(|loss| loss.is_cut));
        if request.source == DrillSource::File {
            let keys = DrillScript::federation_keys(request.text).into_iter();
            drill.actions.extend(keys.map(|key| {
                format!("ignore the key {key}, which only applies to a test federation")
            }));
        }
        Ok(drill)
    }

    /// Names the probes that depend on the datacenter which the faults stop.
    fn describe_lost_probes(&mut self, loss: Option<&Loss>, layout: &ApplicationLayout) {
        let Some(loss) = loss.filter(|loss| !loss.is_cut) else { return };
        let is_lost = |dc: &Datacenter| loss.datacenters.contains(dc);

        for PlacedProbe { probe, definition, origin, dc, .. } in &self.probes {
            let mut places = self.probes.iter().filter(|other| other.definition == *definition);
            if let Some(dc) =
                dc.as_ref().filter(|_| places.all(|it| it.dc.as_ref().is_some_and(is_lost)))
            {
                let line = format!(
                    "not pass for {dc}: {definition} runs only there. Add another datacenter to its from"
                );
                push_new(&mut self.actions, line);
            }
            if let (Origin::Host, ProbeAction::Network(request)) = (origin, &probe.check.action)
                && let Some((name, dc)) =
                    request.local_port().and_then(|port| layout.published.get(&port))
                && is_lost(dc)
            {
                self.warnings.push(format!(
                    "Note that {} connects to the published port of {name}, so it cannot work without {dc}.",
                    probe.name
                ));
            }
        }
    }

    /// Says who lists the records during the faults, if the usual place cannot.
    fn describe_lists(&mut self, is_cut: bool) {
        for PlacedProbe { probe, list_places, .. } in &self.probes {
            let name = &probe.name;
            match list_places.as_slice() {
                [_, stand_ins @ ..] if !stand_ins.is_empty() => {
                    let stand_ins = join(stand_ins, ", ");
                    self.actions.push(format!("also list the records of {name} from {stand_ins}"));
                }
                [only] if is_cut && only.dc.is_none() => self.actions.push(format!(
                    "not pass: during a cut, {name} must list its records from within a surviving datacenter. Add from to its list"
                )),
                _ => {}
            }
        }
    }

    /// Says what each probe does, without its secrets.
    pub fn describe_probes(&self) -> Vec<String> {
        self.probes.iter().map(|placed| placed.probe.describe()).collect()
    }

    pub fn probe_names(&self) -> Vec<&str> {
        self.probes.iter().map(|placed| placed.probe.name.as_str()).collect()
    }

    /// Tells whether a fault names a datacenter.
    pub fn targets(&self, dc: &Datacenter) -> bool {
        self.script.faults().flat_map(DrillFault::selectors).any(|selector| selector.dc == *dc)
    }

    /// Tells whether a fault lasts until the drill clears it, so that its minimum duration matters.
    pub fn holds_faults(&self) -> bool {
        let is_held = |fault: &DrillFault| match fault {
            DrillFault::Nodes { kind, .. } => !kind.scope.is_one_by_one() && kind.clear.is_some(),
            DrillFault::Link { flapping, .. } => flapping.is_none(),
        };
        self.script.faults().any(is_held)
    }

    /// Returns what these faults take away; `None` if all records stay reachable.
    pub(super) fn loss(&self, faults: &[&DrillFault], layout: &ApplicationLayout) -> Option<Loss> {
        let mut loss: Option<Loss> = None;
        for fault in faults.iter().filter(|fault| !fault.is_partial()) {
            let is_cut = ConnectionEffect::of(fault) == ConnectionEffect::Separates
                && !fault.is_within_datacenter();
            for selector in self.affected_side(fault) {
                let loss = loss.get_or_insert_default();
                // The user's own programs may cut the host off, too.
                loss.is_cut |= is_cut && layout.members.is_some();
                if is_cut || selector.selection == NodeSelection::All {
                    loss.datacenters.insert(selector.dc.clone());
                }
            }
        }
        loss
    }

    /// Returns the side that a fault stops, or separates from the rest. It is empty for a drain.
    fn affected_side<'a>(&self, fault: &'a DrillFault) -> &'a [NodeSelector] {
        let is_target = |side: &[NodeSelector]| side.iter().all(|selector| selector.dc == self.dc);
        match fault {
            DrillFault::Nodes { kind, .. }
                if matches!(kind.lookups, LookupEffect::Drain | LookupEffect::Maintenance) =>
            {
                &[]
            }
            DrillFault::Nodes { nodes, .. } => nodes,
            DrillFault::Link { from, to, .. } if is_target(to) && !is_target(from) => to,
            DrillFault::Link { from, .. } => from,
        }
    }

    /// Keeps the steps that can be run, and describes all.
    fn select_steps(
        &mut self,
        source: DrillSource,
        target: &impl ApplicationTarget,
    ) -> Result<(), StepsError> {
        let mut is_fault_skipped = false;
        let mut is_possible = false;
        for step in std::mem::take(&mut self.script.steps) {
            let checked = match &step {
                DrillStep::Inject(fault) => {
                    let action = target.describe(fault);
                    is_fault_skipped = action.is_err();
                    is_possible |= !matches!(action, Err(Obstacle::DoesNotApply(_)));
                    self.lacks_targets |= matches!(action, Err(Obstacle::DoesNotApply(_)));
                    action
                        .map(|action| push_new(&mut self.actions, format!("{fault}: {action}")))
                        .map_err(SkipReason::Fault)
                }
                // The expectations of a fault are left out with it. A promotion is a step of its own.
                DrillStep::Expect(Expectation { state, .. })
                    if is_fault_skipped && !matches!(state, ExpectedState::Promoted(_)) =>
                {
                    continue;
                }
                _ => check(&step, target.layout()),
            };
            let Err(reason) = checked else {
                self.script.steps.push(step);
                continue;
            };
            let list = match (source, &reason) {
                (DrillSource::File, _)
                | (DrillSource::BuiltIn, SkipReason::Fault(_) | SkipReason::OnlyEvidence(_))
                | (DrillSource::Random, SkipReason::Fault(Obstacle::CannotInject(_))) => {
                    &mut self.untested_steps
                }
                (_, SkipReason::NeedsClients) => continue,
                _ => &mut self.optional_steps,
            };
            push_new(list, SkippedStep { step: step.to_string(), reason: reason.to_string() });
        }

        if !is_possible {
            let all = self.untested_steps.iter().chain(&self.optional_steps);
            return Err(StepsError::DoesNotApply(join(all, "; ")));
        }
        self.actions.extend(self.optional_steps.iter().map(|step| format!("left out: {step}")));
        for step in &self.untested_steps {
            self.actions.push(format!("cannot be run, so the drill will not pass: {step}"));
        }
        Ok(())
    }

    /// Returns each probe once for each of its places.
    fn place<'a>(
        &self,
        probes: impl Iterator<Item = &'a Probe>,
        context: ScriptContext<'_>,
        target: &impl ApplicationTarget,
    ) -> Result<Vec<PlacedProbe>, StepsError> {
        let lost = self.script.faults().flat_map(|fault| self.affected_side(fault));
        let endangered = BTreeSet::from_iter(lost.map(|selector| &selector.dc));
        let mut placed: Vec<PlacedProbe> = Vec::new();
        for probe in probes {
            let error = |reason| StepsError::Probe { probe: probe.name.clone(), reason };
            let mut places = find_places(&probe.from, context, target).map_err(error)?;
            let list_from = probe.data.as_ref().map_or(&[][..], |data| &data.list_from);
            let named = find_places(list_from, context, target)
                .map_err(|reason| error(format!("list.{reason}")))?;
            if places.is_empty() {
                places.push((String::new(), Place::HOST));
            }

            for (from, place) in places {
                let name = if from.is_empty() {
                    probe.name.clone()
                } else {
                    format!("{} from {from}", probe.name)
                };
                if placed.iter().any(|earlier| earlier.probe.name == name) {
                    let reason = "it is defined twice".to_owned();
                    return Err(StepsError::Probe { probe: name, reason });
                }
                let mut list_places = Vec::from_iter(named.iter().map(|(_, place)| place.clone()));
                if list_places.is_empty() && probe.data.is_some() {
                    list_places.push(place.clone());
                    // A list that consumes its records must not run where the user has not asked for it.
                    let may_move = probe.data.as_ref().is_some_and(|data| !data.consumes);
                    if may_move && place.dc.as_ref().is_some_and(|dc| endangered.contains(dc)) {
                        list_places.extend(target.stand_ins(&place));
                    }
                }
                placed.push(PlacedProbe {
                    probe: Probe { name, ..probe.clone() },
                    definition: probe.name.clone(),
                    origin: place.origin,
                    dc: place.dc,
                    list_places,
                });
            }
        }
        Ok(placed)
    }
}

/// Why a step cannot be run on an application.
#[derive(derive_more::Display)]
enum SkipReason {
    Fault(Obstacle),
    #[display("it needs the clients of a test federation; remove the step, and use a probe")]
    NeedsClients,
    /// Nothing else shows that the user's programs have injected the fault.
    OnlyEvidence(String),
    Other(String),
}

/// What a fault does to connections, as far as a probe can be misled by it.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ConnectionEffect {
    /// The fault is in the network between two sides, which both keep running.
    Separates,
    /// The kernel still accepts connections, but the process does not answer.
    Freezes,
    Other,
}

impl ConnectionEffect {
    fn of(fault: &DrillFault) -> Self {
        match fault.kind().name {
            FaultName::Link | FaultName::BlockApplications => Self::Separates,
            FaultName::Freeze => Self::Freezes,
            FaultName::Kill
            | FaultName::End
            | FaultName::Restart
            | FaultName::Upgrade
            | FaultName::FillDisk
            | FaultName::StallDisk
            | FaultName::ExhaustDescriptors
            | FaultName::Erase
            | FaultName::ChangeAddresses
            | FaultName::ExpireCertificates
            | FaultName::RotateCa
            | FaultName::DrainLookups
            | FaultName::PractiseLoss
            | FaultName::FailRequests
            | FaultName::LimitCapacity
            | FaultName::BreakCaller
            | FaultName::Drain => Self::Other,
        }
    }
}

fn parse(request: DrillRequest<'_>, context: ScriptContext<'_>) -> Result<DrillScript, StepsError> {
    let reason = match DrillScript::parse(request.name, request.text, context) {
        parsed if request.source != DrillSource::BuiltIn => return Ok(parsed?),
        Ok(script) if !script.faults().any(names_a_node) => return Ok(script),
        Err(_) if context.plan.datacenters.len() == 1 && request.text.contains("{others}") => {
            format!(
                "it needs another datacenter than {}. If each datacenter is a Compose project of its own, repeat -compose or -project",
                context.dc
            )
        }
        Ok(_) | Err(_) => "it needs the datacenters or the services of its own plan".to_owned(),
    };
    Err(StepsError::DoesNotApply(reason))
}

/// Returns the places that a `from` names, each with its name.
fn find_places(
    from: &[String],
    context: ScriptContext<'_>,
    target: &impl ApplicationTarget,
) -> Result<Vec<(String, Place)>, String> {
    let names = Vec::from_iter(from.iter().flat_map(|name| context.expand(name)));
    if names.is_empty() && !from.is_empty() {
        return Err("from: there is no other datacenter".to_owned());
    }
    let find = |name: String| match target.place(&name) {
        Ok(place) => Ok((name, place)),
        Err(reason) => Err(format!("from: {reason}")),
    };
    names.into_iter().map(find).collect()
}

/// Says why a probe may pass although a fault has hit the application.
fn blind_spot(
    placed: &PlacedProbe,
    script: &DrillScript,
    layout: &ApplicationLayout,
) -> Option<String> {
    let PlacedProbe { probe, origin, .. } = placed;
    let members = layout.members.as_ref()?;
    let has = |effect: ConnectionEffect| {
        script.faults().any(|fault| ConnectionEffect::of(fault) == effect)
    };
    let is_tcp = matches!(probe.check.action, ProbeAction::Network(NetworkRequest::Tcp(_)));
    let is_placed = |name: &String| members.values().any(|all| all.names().any(|it| it == *name));
    let reason = match origin {
        Origin::Host if is_tcp => {
            "only opens a connection, which Docker may accept for a container that does not answer. Send a request instead"
        }
        _ if is_tcp && has(ConnectionEffect::Freezes) => {
            "only opens a connection, which the kernel also accepts for a frozen container. Send a request instead"
        }
        Origin::Container(container) if is_placed(&container.name) => return None,
        _ if has(ConnectionEffect::Separates) => {
            "runs outside the datacenters, so the fault does not affect its own connections: it still reaches both sides. \
            For the view from within a datacenter, set from"
        }
        _ => return None,
    };
    Some(format!("Note that {} {reason}.", probe.name))
}

fn push_new<T: PartialEq>(lines: &mut Vec<T>, line: T) {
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
        DrillStep::Observe(_) => return Err(SkipReason::NeedsClients),
        DrillStep::Expect(expectation) => &expectation.state,
    };
    let dc = match state {
        ExpectedState::Health(dc, _) | ExpectedState::Drain(dc, _) => dc,
        ExpectedState::Promoted(_) => {
            return Err(SkipReason::Other("the drill could not undo it".to_owned()));
        }
        _ => return Err(SkipReason::NeedsClients),
    };
    let members = layout.members.as_ref().and_then(|all| all.get(dc));
    if members.is_some_and(|members| members.servers.is_empty()) {
        return Err(SkipReason::Other(format!("{dc} has no server of Causeway")));
    }
    if layout.agents.iter().all(|agent| agent.endpoint.dc == *dc) {
        return Err(match layout.members {
            Some(_) => SkipReason::Other("no other datacenter has an agent".to_owned()),
            None => SkipReason::OnlyEvidence(
                "name an agent in another datacenter with -against".to_owned(),
            ),
        });
    }
    Ok(())
}

#[cfg(test)]
mod tests;

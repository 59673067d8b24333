//! Drill files: faults and expectations, in the order of the file.
//!
//! ```toml
//! about = "Kill all processes in a datacenter"
//!
//! [[step]]
//! break = "kill"
//! nodes = "{dc}"          # the target datacenter: the second of the plan, or -dc
//!
//! [[step]]
//! expect = "lost"         # health reported by the servers of all other datacenters
//! of = "{dc}"
//! within = "5s"
//!
//! [[step]]
//! promote = "dc3"         # make it the primary datacenter
//! within = "5s"           # until configuration entries can be written
//!
//! [[step]]
//! run = "10s"             # keep the clients running
//!
//! [[step]]
//! recover = "all"
//! ```
//!
//! With `each_site = true`, the steps are repeated for each site of the datacenter `{stretched}`. Then `{dc}` is that site,
//! and `site:{dc}` selects everything that stands there.
//!
//! Parsing is a function of the text and the plan.

mod description;
mod fault;
mod node_selector;
mod observation;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    ops::RangeInclusive,
    time::Duration,
};

use answers::status::Health;
use topology::{
    Datacenter,
    document::{self, DocumentError, DocumentSection},
    plan::{self, INSTANCES_MAX, TopologyPlan},
};

use crate::{drill::history::SkippedStep, processes::faults::FaultKind, wording::join};

pub(crate) use self::description::RECOVERY_FIGURE;
pub use self::{
    description::StateDescription,
    fault::{DrillFault, Flapping},
    node_selector::{DatacenterInventory, NodeSelection, NodeSelector},
    observation::CallerLimits,
};

/// Allowed durations. The whole history is kept in memory.
const DURATIONS: RangeInclusive<Duration> = Duration::from_millis(100)..=Duration::from_secs(600);

/// Maximum number of steps; a random drill of one hour has some thousand.
const STEPS_MAX: usize = 4096;

/// Default limit for full recovery after all faults are cleared: includes elections, reconnection
/// back-off and gossip.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(20);

/// The same for an application. Docker runs a health check every 30 s by default.
const APPLICATION_RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);

/// Log entries between two snapshots. The clients write this many in about ten seconds, so servers that
/// restart open a snapshot, and those that were away for longer receive one.
const SNAPSHOT_THRESHOLD: u32 = 256;

const ROOT_KEYS: [&str; 8] =
    ["about", "plan", "instances", "recovery", "each_site", "callers", "step", "probe"];

/// Built-in drills: name and text, in the order of `causeway drill all`.
const EMBEDDED: [(&str, &str); 40] = [
    ("lose-leader", include_str!("../../definitions/lose-leader.toml")),
    ("lose-server", include_str!("../../definitions/lose-server.toml")),
    ("lose-datacenter", include_str!("../../definitions/lose-datacenter.toml")),
    ("freeze-datacenter", include_str!("../../definitions/freeze-datacenter.toml")),
    ("lose-primary", include_str!("../../definitions/lose-primary.toml")),
    ("lose-lock-holder", include_str!("../../definitions/lose-lock-holder.toml")),
    ("lose-lock-datacenter", include_str!("../../definitions/lose-lock-datacenter.toml")),
    ("lose-site", include_str!("../../definitions/lose-site.toml")),
    ("freeze-site", include_str!("../../definitions/freeze-site.toml")),
    ("cut-site", include_str!("../../definitions/cut-site.toml")),
    ("split-datacenter", include_str!("../../definitions/split-datacenter.toml")),
    ("split-wan", include_str!("../../definitions/split-wan.toml")),
    ("one-way-wan", include_str!("../../definitions/one-way-wan.toml")),
    ("slow-wan", include_str!("../../definitions/slow-wan.toml")),
    ("lossy-wan", include_str!("../../definitions/lossy-wan.toml")),
    ("thin-wan", include_str!("../../definitions/thin-wan.toml")),
    ("small-mtu", include_str!("../../definitions/small-mtu.toml")),
    ("heavy-loss", include_str!("../../definitions/heavy-loss.toml")),
    ("leaderless-datacenter", include_str!("../../definitions/leaderless-datacenter.toml")),
    ("full-disk", include_str!("../../definitions/full-disk.toml")),
    ("stall-disk", include_str!("../../definitions/stall-disk.toml")),
    ("exhaust-descriptors", include_str!("../../definitions/exhaust-descriptors.toml")),
    ("new-addresses", include_str!("../../definitions/new-addresses.toml")),
    ("rebuild-primary", include_str!("../../definitions/rebuild-primary.toml")),
    ("expire-certificates", include_str!("../../definitions/expire-certificates.toml")),
    ("rotate-ca", include_str!("../../definitions/rotate-ca.toml")),
    ("rolling-restart", include_str!("../../definitions/rolling-restart.toml")),
    ("rolling-upgrade", include_str!("../../definitions/rolling-upgrade.toml")),
    ("flap", include_str!("../../definitions/flap.toml")),
    ("evacuate", include_str!("../../definitions/evacuate.toml")),
    ("drain-datacenter", include_str!("../../definitions/drain-datacenter.toml")),
    ("maintenance", include_str!("../../definitions/maintenance.toml")),
    ("practise-loss", include_str!("../../definitions/practise-loss.toml")),
    ("partial-return", include_str!("../../definitions/partial-return.toml")),
    ("cold-start", include_str!("../../definitions/cold-start.toml")),
    ("block-applications", include_str!("../../definitions/block-applications.toml")),
    ("blocked-path", include_str!("../../definitions/blocked-path.toml")),
    ("failing-datacenter", include_str!("../../definitions/failing-datacenter.toml")),
    ("failing-everywhere", include_str!("../../definitions/failing-everywhere.toml")),
    ("overloaded-receiver", include_str!("../../definitions/overloaded-receiver.toml")),
];

/// A parsed drill.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DrillScript {
    pub name: String,
    /// Description in one sentence.
    pub about: String,
    /// At least one injects a fault.
    pub steps: Vec<DrillStep>,
    /// Limit for full recovery after all faults are cleared.
    pub recovery: Duration,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DrillStep {
    /// Keeps the clients running.
    Run(Duration),
    Inject(DrillFault),
    /// Waits for a state, and checks the time against a limit. For [`ExpectedState::Promoted`], it first promotes the datacenter.
    Expect(Expectation),
    /// Keeps the clients running, and checks what the callers of a datacenter experience meanwhile.
    Observe(CallerLimits),
    /// Clears one kind of fault; `None`: all.
    Recover(Option<&'static FaultKind>),
}

/// A state that must be reached within a time limit, counted from the last change of the faults.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Expectation {
    pub state: ExpectedState,
    pub within: Duration,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ExpectedState {
    /// All remote servers report one of these health values for a datacenter.
    Health(Datacenter, Vec<Health>),
    AcceptsWrites(Datacenter),
    /// All datacenters without a fault accept configuration entries.
    AcceptsEntries,
    /// The drill has made this datacenter the primary one, and all datacenters without a fault accept configuration entries.
    Promoted(Datacenter),
    /// Clients hold all locks of a datacenter.
    LocksHeld(Datacenter),
    /// All agents report this state of a datacenter's drain.
    Drain(Datacenter, &'static str),
    /// The readiness of a datacenter is no because of a failed path, and its drain is refused.
    PathBlocked(Datacenter),
    /// No lookups of the callers in a datacenter have moved.
    MovedBack(Datacenter),
    /// Every service with failover resolves at all reachable agents, and the instances respond.
    ServicesReachable,
    /// Every sidecar presents a certificate of the active root.
    LeavesRenewed,
}

/// Who wrote the steps of a drill. All steps of a user's file must run. Built-in and random drills are written for many plans
/// and applications, so they leave out the steps that do not apply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DrillSource {
    BuiltIn,
    Random,
    File,
}

/// Values for the placeholders in a drill file.
#[derive(Debug, Clone, Copy)]
pub struct ScriptContext<'a> {
    pub plan: &'a TopologyPlan,
    /// The target datacenter.
    pub dc: &'a Datacenter,
    pub names: KnownNames<'a>,
}

/// The names against which a drill file is checked.
#[derive(Debug, Clone, Copy)]
pub enum KnownNames<'a> {
    /// The datacenters and the nodes of the plan.
    Plan,
    /// The datacenters of the plan, which stands for an application, and its containers.
    Containers(&'a BTreeMap<Datacenter, DatacenterInventory>),
    /// Only the datacenters of such a plan.
    Datacenters,
    None,
}

impl<'a> ScriptContext<'a> {
    pub fn of_plan(plan: &'a TopologyPlan, dc: &'a Datacenter) -> Self {
        Self { plan, dc, names: KnownNames::Plan }
    }

    /// Expands `{dc}`, `{primary}`, `{stretched}` and `{others}`. The last one may have several values.
    pub(crate) fn expand(self, text: &str) -> Vec<String> {
        let primary = self.plan.primary.as_ref().unwrap_or(&self.plan.datacenters[0].name);
        let text = text.replace("{dc}", self.dc.as_str()).replace("{primary}", primary.as_str());
        let stretched = self.plan.stretched().map_or("{stretched}", |it| it.name.as_str());
        let text = text.replace("{stretched}", stretched);
        if !text.contains("{others}") {
            return vec![text];
        }
        let others = self.plan.datacenters.iter().filter(|planned| planned.name != *self.dc);
        others.map(|planned| text.replace("{others}", planned.name.as_str())).collect()
    }

    /// Parses the name of a datacenter.
    fn datacenter(
        self,
        section: &DocumentSection<'_, '_>,
        key: &str,
    ) -> Result<Datacenter, DocumentError> {
        let names = self.expand(section.text(key)?);
        let [name] = names.as_slice() else {
            return Err(section.error(key, "must be a single datacenter"));
        };
        self.find_datacenter(name).map_err(|reason| section.error(key, reason))
    }

    fn find_datacenter(self, name: &str) -> Result<Datacenter, String> {
        if matches!(self.names, KnownNames::None) {
            return Datacenter::new(name).map_err(|error| error.to_string());
        }
        let known = || self.plan.datacenters.iter().map(|planned| &planned.name);
        let unknown = || format!("unknown datacenter {name:?}; available: {}", join(known(), ", "));
        known().find(|dc| dc.as_str() == name).cloned().ok_or_else(unknown)
    }
}

impl DrillScript {
    /// Returns the text of a built-in drill.
    pub fn embedded(name: &str) -> Option<&'static str> {
        EMBEDDED.iter().find(|(known, _)| *known == name).map(|(_, text)| *text)
    }

    /// Returns name and description of the built-in drills.
    pub fn all_embedded() -> impl Iterator<Item = (&'static str, String)> {
        EMBEDDED.iter().map(|(name, text)| {
            let about = document::read(text, |root| Ok(root.text("about")?.to_owned()));
            (*name, about.unwrap_or_default())
        })
    }

    /// Returns the default plan of a drill.
    pub fn plan_of(text: &str) -> Result<String, DocumentError> {
        document::read(text, |root| {
            Ok(root.optional_text("plan")?.unwrap_or(plan::DEFAULT_PLAN).to_owned())
        })
    }

    /// Returns whether a file has steps, and not only probes.
    pub fn has_steps(text: &str) -> bool {
        document::read(text, |root| Ok(root.has("step"))).unwrap_or_default()
    }

    /// Returns the keys of a file that only describe a test federation.
    pub(crate) fn federation_keys(text: &str) -> Vec<&'static str> {
        let present =
            |key: &&str| document::read(text, |root| Ok(root.has(key))).unwrap_or_default();
        ["plan", "instances", "callers"].into_iter().filter(present).collect()
    }

    /// Returns whether a drill repeats its steps for each site.
    pub fn needs_sites(text: &str) -> bool {
        document::read(text, |root| root.flag("each_site")).unwrap_or_default()
    }

    /// Returns whether a drill has callers that report their errors. It depends on the services of its own plan.
    pub fn has_callers(text: &str) -> bool {
        document::read(text, |root| root.flag("callers")).unwrap_or_default()
    }

    /// Starts at least as many instances of each service as the drill needs, and lets servers write
    /// snapshots soon.
    pub fn adapt_plan(text: &str, plan: &mut TopologyPlan) -> Result<(), DocumentError> {
        let needed = document::read(text, |root| root.count("instances", 1..=INSTANCES_MAX))?;
        for service in &mut plan.services {
            service.instances = service.instances.max(needed.unwrap_or(1));
        }
        plan.snapshot_threshold = Some(SNAPSHOT_THRESHOLD);
        plan.has_callers = document::read(text, |root| root.flag("callers"))?;
        Ok(())
    }

    /// Parses a drill for a plan.
    pub fn parse(
        name: &str,
        text: &str,
        context: ScriptContext<'_>,
    ) -> Result<Self, DocumentError> {
        document::read(text, |root| {
            root.check_keys(&ROOT_KEYS)?;
            let is_application = !matches!(context.names, KnownNames::Plan);
            if root.has("probe") && !is_application {
                let reason = "probes need -compose=FILE, or -against with -inject and -clear";
                return Err(root.error("probe", reason));
            }
            let sections = root.sections("step")?;
            if sections.len() > STEPS_MAX {
                let reason = format!("{} steps exceed the maximum of {STEPS_MAX}", sections.len());
                return Err(root.error("step", reason));
            }
            let targets = match (root.flag("each_site")?, context.plan.stretched()) {
                (true, Some(stretched)) => stretched.sites.iter().collect(),
                (true, None) => {
                    let reason = "the plan has no sites: use the plan global";
                    return Err(root.error("each_site", reason));
                }
                _ => BTreeSet::from([context.dc]),
            };
            let steps = targets.into_iter().flat_map(|dc| {
                sections.iter().map(move |it| DrillStep::parse(it, ScriptContext { dc, ..context }))
            });
            let steps = steps.collect::<Result<Vec<_>, _>>()?;
            if !steps.iter().any(|step| matches!(step, DrillStep::Inject(_))) {
                let mut reason = "no fault: add a [[step]] with break".to_owned();
                if root.has("probe") {
                    reason += ", or pass the file to a drill with -probes";
                }
                return Err(root.error("step", reason));
            }
            let default =
                if is_application { APPLICATION_RECOVERY_TIMEOUT } else { RECOVERY_TIMEOUT };
            let recovery = root.duration("recovery", DURATIONS)?.unwrap_or(default);
            let about = root.text("about")?.to_owned();
            Ok(Self { name: name.to_owned(), about, steps, recovery })
        })
    }

    /// Removes the steps for which a plan has nothing to act on, and returns them.
    pub fn fit_to_plan(&mut self, plan: &TopologyPlan) -> Vec<SkippedStep> {
        let mut skipped = Vec::new();
        self.steps.retain(|step| {
            let DrillStep::Expect(Expectation { state, .. }) = step else { return true };
            let reason = match state {
                ExpectedState::Promoted(_) if plan.primary.is_none() => {
                    "the plan has no primary datacenter"
                }
                ExpectedState::LeavesRenewed if plan.mesh.is_empty() => "the plan has no sidecars",
                _ => return true,
            };
            skipped.push(SkippedStep { step: step.to_string(), reason: reason.to_owned() });
            false
        });
        skipped
    }

    /// Returns the injected faults, in order.
    pub fn faults(&self) -> impl Iterator<Item = &DrillFault> {
        self.steps.iter().filter_map(|step| match step {
            DrillStep::Inject(fault) => Some(fault),
            _ => None,
        })
    }
}

impl DrillStep {
    fn parse(
        section: &DocumentSection<'_, '_>,
        context: ScriptContext<'_>,
    ) -> Result<Self, DocumentError> {
        let kinds = ["run", "break", "expect", "observe", "recover", "promote"];
        let found: Vec<&str> = kinds.into_iter().filter(|kind| section.has(kind)).collect();
        match found[..] {
            ["run"] => {
                section.check_keys(&["run"])?;
                let time = section.duration("run", DURATIONS)?;
                Ok(Self::Run(time.unwrap_or_default()))
            }
            ["break"] => Ok(Self::Inject(DrillFault::parse(section, context)?)),
            ["expect"] => Ok(Self::Expect(Expectation::parse(section, context)?)),
            ["observe"] => Ok(Self::Observe(CallerLimits::parse(section, context)?)),
            ["recover"] => {
                section.check_keys(&["recover"])?;
                match section.text("recover")? {
                    "all" => Ok(Self::Recover(None)),
                    _ => Ok(Self::Recover(Some(fault::parse_kind(section, "recover")?))),
                }
            }
            ["promote"] => {
                section.check_keys(&["promote", "within"])?;
                let dc = context.datacenter(section, "promote")?;
                let state = ExpectedState::Promoted(dc);
                Ok(Self::Expect(Expectation { state, within: time_limit(section)? }))
            }
            _ => Err(section.error(
                "run",
                "a step needs exactly one of run, break, expect, observe, recover and promote",
            )),
        }
    }
}

impl fmt::Display for DrillStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Run(time) => write!(f, "run for {}", primitives::duration::format(*time)),
            Self::Inject(fault) => write!(f, "{fault}"),
            Self::Expect(Expectation { state, .. }) => match state {
                ExpectedState::Promoted(dc) => write!(f, "promote {dc}"),
                _ => write!(f, "expect that {}", state.describe().what),
            },
            Self::Observe(limits) => write!(f, "observe the callers in {}", limits.callers),
            Self::Recover(Some(kind)) => write!(f, "recover {kind}"),
            Self::Recover(None) => f.write_str("recover all"),
        }
    }
}

/// Health values that servers report.
const HEALTH_VALUES: [Health; 8] = [
    Health::Healthy,
    Health::Lost,
    Health::Leaderless,
    Health::OneWay,
    Health::Partial,
    Health::Lossy,
    Health::Slow,
    Health::Lagging,
];

impl Expectation {
    fn parse(
        section: &DocumentSection<'_, '_>,
        context: ScriptContext<'_>,
    ) -> Result<Self, DocumentError> {
        section.check_keys(&["expect", "of", "within"])?;
        let within = time_limit(section)?;
        let states = section.texts("expect")?;
        let state = match states.as_slice() {
            ["served"] => ExpectedState::ServicesReachable,
            ["entries"] => ExpectedState::AcceptsEntries,
            ["renewed"] => ExpectedState::LeavesRenewed,
            ["writes"] => ExpectedState::AcceptsWrites(context.datacenter(section, "of")?),
            ["drained"] => ExpectedState::Drain(context.datacenter(section, "of")?, "drained"),
            ["returned"] => ExpectedState::Drain(context.datacenter(section, "of")?, "returned"),
            ["blocked"] => ExpectedState::PathBlocked(context.datacenter(section, "of")?),
            ["moved-back"] => ExpectedState::MovedBack(context.datacenter(section, "of")?),
            ["locks"] => ExpectedState::LocksHeld(context.datacenter(section, "of")?),
            [] => return Err(section.error("expect", "is empty: specify a state")),
            states => {
                let parse = |name: &str| {
                    Health::from_name(name).filter(|health| HEALTH_VALUES.contains(health))
                };
                if let Some(other) = states.iter().find(|name| parse(name).is_none()) {
                    let all = join(HEALTH_VALUES.map(Health::as_str), ", ");
                    let reason = format!(
                        "unknown state {other:?}; available: served, writes, entries, locks, drained, returned, renewed, blocked, moved-back, {all}"
                    );
                    return Err(section.error("expect", reason));
                }
                if context.plan.datacenters.len() == 1 && matches!(context.names, KnownNames::Plan)
                {
                    let reason = "the plan has no other datacenter to report the health";
                    return Err(section.error("expect", reason));
                }
                let states = states.iter().copied().filter_map(parse).collect();
                ExpectedState::Health(context.datacenter(section, "of")?, states)
            }
        };
        Ok(Self { state, within })
    }
}

fn time_limit(section: &DocumentSection<'_, '_>) -> Result<Duration, DocumentError> {
    let within = section.duration("within", DURATIONS)?;
    within.ok_or_else(|| section.error("within", "is missing: specify the time limit"))
}

/// Returns the names of the nodes and gateways of a datacenter.
fn linkable_names(plan: &TopologyPlan, dc: &Datacenter) -> Vec<String> {
    let Some(planned) = plan.datacenter(dc) else { return Vec::new() };
    let nodes = planned.server_names().chain(planned.client_names()).chain(planned.gateway_names());
    nodes.map(|name| name.to_string()).collect()
}

/// Returns the names of the nodes, gateways, service instances and proxies of a datacenter.
fn all_names(plan: &TopologyPlan, dc: &Datacenter) -> Vec<String> {
    let instances = plan.services.iter().flat_map(|service| service.instance_names(dc));
    let sidecars = plan.services.iter().flat_map(|service| plan.mesh.sidecar_names(service, dc));
    let others = instances.chain(sidecars).chain(plan.mesh.gateway_names());
    linkable_names(plan, dc).into_iter().chain(others.map(|name| name.to_string())).collect()
}

#[cfg(test)]
mod tests;

//! What is really true of a service: which instances run, what they can serve, and how much the callers ask.
//!
//! Nothing here knows a rule of Causeway.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use super::{
    DATACENTERS,
    story::{Action, Caller, MIN_HEALTHY, Policy, Selection, Step, Story},
    verdict::Standard,
};

/// The weight of an instance with a capacity of 1, before and after the weights are lowered.
const WEIGHT_UNITS: [u16; 2] = [10, 1];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Condition {
    Starting,
    Healthy,
    /// Works, but its check warns.
    Warning,
    /// Does not work, but its check has not run since.
    Crashed,
    Failed,
    /// Switched off for good, but still registered.
    Replaced,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Instance {
    pub(super) dc: usize,
    pub(super) condition: Condition,
    /// Whether the callers ask for it.
    pub(super) is_wanted: bool,
    pub(super) has_agent: bool,
    pub(super) weight: u16,
    capacity: u16,
}

/// The registered instances by their number.
pub(super) type Instances = BTreeMap<usize, Instance>;

/// Which datacenters run, and reach each other.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Network {
    Intact,
    Isolated(usize),
    /// Its servers are off. Its instances may be off too, which no other datacenter can tell.
    Off(usize),
    /// Its servers have just started, but no other machine has.
    Starting(usize),
    /// Its servers and callers run, but neither its instances nor the source that has registered them.
    SourceOff(usize),
}

#[derive(Debug, Clone)]
pub(super) struct Truth {
    pub(super) story: Story,
    pub(super) instances: Instances,
    /// What has happened, one line for each step.
    pub(super) log: Vec<String>,
    /// The step of the present period.
    pub(super) action: Option<Action>,
    /// When anything but ordinary work was last going on.
    pub(super) disturbed: Option<Duration>,
    /// When a datacenter last got its first instances.
    pub(super) first_deployed: Option<Duration>,
    /// Since when each datacenter is incomplete after it has lost all instances at once.
    pub(super) emptied: [Option<Duration>; DATACENTERS],
    /// Since when each datacenter has registered instances that have passed, and fail or warn now.
    pub(super) failed: [Option<Duration>; DATACENTERS],
    /// The failed instances that a restored datacenter has never seen pass.
    forgotten: BTreeSet<usize>,
    /// The instances with lower numbers are in the backups.
    first_after_backup: usize,
    /// Whether a manual return may be waiting.
    pub(super) awaits_operator: bool,
    /// Whether nobody could tell that the service was scaled in, instead of having lost instances.
    pub(super) may_look_damaged: bool,
    /// Whether machines have been replaced without being deregistered.
    pub(super) has_dead_machines: bool,
    /// Whether instances are missing in each datacenter that nobody could tell from scaling in.
    looks_scaled_in: [bool; DATACENTERS],
    has_scaled_in: bool,
    /// The datacenters that were scaled to zero, which raises the alert like a failure.
    is_abandoned: [bool; DATACENTERS],
    is_first_deployment: bool,
    /// Whether the service was intact before the present step.
    was_intact: bool,
    /// The number of instances that each datacenter should have. Its demand is in proportion.
    sizes: [usize; DATACENTERS],
    weight_unit: u16,
    next_number: usize,
}

impl Instance {
    /// Returns whether it has passed its checks, and does not now.
    fn is_failing(&self) -> bool {
        self.is_down() || self.condition == Condition::Warning
    }

    fn is_down(&self) -> bool {
        matches!(self.condition, Condition::Failed | Condition::Replaced)
    }
}

impl Network {
    pub(super) fn has_callers(self, dc: usize) -> bool {
        self != Self::Off(dc) && self != Self::Starting(dc)
    }

    pub(super) fn reaches(self, caller: usize, dc: usize) -> bool {
        match self {
            Self::Intact => true,
            Self::Isolated(apart) => (caller == apart) == (dc == apart),
            Self::Off(off) | Self::Starting(off) => caller != off && dc != off,
            Self::SourceOff(off) => dc != off,
        }
    }
}

impl Truth {
    pub(super) fn new(story: Story) -> Self {
        let mut truth = Self {
            instances: Instances::new(),
            log: Vec::new(),
            action: None,
            disturbed: None,
            first_deployed: None,
            emptied: [None; DATACENTERS],
            failed: [None; DATACENTERS],
            forgotten: BTreeSet::new(),
            first_after_backup: 0,
            awaits_operator: false,
            may_look_damaged: false,
            has_dead_machines: false,
            looks_scaled_in: [false; DATACENTERS],
            is_abandoned: [false; DATACENTERS],
            was_intact: true,
            has_scaled_in: false,
            is_first_deployment: false,
            sizes: story.sizes,
            weight_unit: WEIGHT_UNITS[0],
            next_number: 0,
            story,
        };
        for dc in 0..DATACENTERS {
            let others = if truth.story.selection == Selection::All { 0 } else { 2 };
            for number in truth.add(dc, others.min(truth.sizes[dc])) {
                truth.instances.get_mut(&number).unwrap().is_wanted = false;
            }
            truth.add(dc, truth.sizes[dc]);
        }
        truth.instances.values_mut().for_each(|instance| instance.condition = Condition::Healthy);
        truth.first_after_backup = truth.next_number;
        truth
    }

    /// Takes a step, and returns the instances in each of its ticks.
    pub(super) fn take(&mut self, step: Option<Step>) -> Vec<Instances> {
        self.is_first_deployment = false;
        self.was_intact = self.is_intact();
        let Some(step) = step else { return Vec::new() };
        let healthy = self.having(step.dc, Condition::Healthy);
        let is_damaged = healthy.len() < self.sizes[step.dc];
        let phases = match step.action {
            Action::Retire => self.retire(),
            Action::Recover if is_damaged => self.recover(step),
            action if action.is_ordinary() => self.work(step, &healthy),
            _ if !healthy.is_empty() => self.fail(step, &healthy),
            _ => Vec::new(),
        };

        if !phases.is_empty() {
            self.action = Some(step.action);
            // In a damaged datacenter, new instances look like replacements of the missing ones.
            self.looks_scaled_in[step.dc] |=
                step.action == Action::Vanish || (is_damaged && step.action.is_ordinary());
            let healthy = (0..DATACENTERS).map(|dc| self.having(dc, Condition::Healthy).len());
            let healthy = Vec::from_iter(healthy);
            self.log.push(format!("dc{}: {:?}, healthy {healthy:?}", step.dc + 1, step.action));
        }
        phases
    }

    /// Remembers what the present instances mean for later checks.
    pub(super) fn note(&mut self, now: Duration, has_incident: bool) {
        let is_working = self.action.is_some_and(Action::is_ordinary);
        let mut has_outage = has_incident;
        let instances = &self.instances;
        self.forgotten.retain(|number| instances.get(number).is_some_and(Instance::is_down));
        for dc in 0..DATACENTERS {
            let healthy = self.having(dc, Condition::Healthy).len();
            let failing = self.numbers(|it| it.dc == dc && it.is_failing());
            let is_evident = failing.iter().any(|number| !self.forgotten.contains(number));
            self.failed[dc] = is_evident.then(|| self.failed[dc].unwrap_or(now));
            self.is_abandoned[dc] &= healthy == 0;
            if healthy == 0
                && !self.is_first_deployment
                && (self.sizes[dc] > 0 || self.is_abandoned[dc])
            {
                has_outage = true;
                if self.capacity(dc) == 0.0 {
                    self.emptied[dc].get_or_insert(now);
                }
            } else if healthy >= self.sizes[dc] && !is_working {
                self.emptied[dc] = None;
                self.looks_scaled_in[dc] = false;
            }
        }

        let policy = self.story.policy;
        self.awaits_operator |= has_outage && policy == Policy::Manual;
        // Until a smaller size has lasted, or the first one, any instance that fails may be one too many.
        let has_failing = |dc: &usize| self.failed[*dc].is_some();
        let is_unsettled = |dc: usize| self.has_scaled_in || self.story.sizes[dc] == 0;
        self.may_look_damaged |= (0..DATACENTERS).filter(has_failing).any(is_unsettled)
            || (self.has_scaled_in
                && (has_outage || matches!(policy, Policy::ByCapacity | Policy::Weights)));
        self.first_deployed = self.first_deployed.max(self.is_first_deployment.then_some(now));
        if has_outage
            || self.awaits_operator
            || !(self.is_intact() || (is_working && self.was_intact))
        {
            self.disturbed = Some(now);
        }
    }

    /// A backup does not know the instances since the morning, so the failed ones among them look as if they were starting.
    pub(super) fn forget_failures(&mut self, dc: usize) {
        let down = self.numbers(|it| it.dc == dc && it.is_down());
        self.forgotten.extend(down.into_iter().filter(|number| *number >= self.first_after_backup));
        self.looks_scaled_in[dc] |= self.having(dc, Condition::Healthy).len() < self.sizes[dc];
        self.failed[dc] = None;
    }

    /// Returns the service, what has happened to it, and then `result`.
    pub(super) fn describe(&self, result: String) -> Vec<String> {
        [vec![self.story.to_string()], self.log.clone(), vec![result]].concat()
    }

    pub(super) fn standard(&self) -> Standard {
        let has_number = matches!(self.story.policy, Policy::AtLeastThree | Policy::Spill);
        let is_below =
            |dc| self.capacity(dc) > 0.0 && self.having(dc, Condition::Healthy).len() < MIN_HEALTHY;
        if self.awaits_operator || (has_number && (0..DATACENTERS).any(is_below)) {
            Standard::Ordered
        } else if self.story.demand_factors.is_some()
            || (0..DATACENTERS).any(|dc| self.has_unusual_instances(dc))
            || (0..DATACENTERS).any(|dc| self.has_grown_fast(dc))
            || self.may_look_damaged
            || self.looks_scaled_in.contains(&true)
        {
            Standard::UnknownDemand
        } else {
            Standard::KnownDemand
        }
    }

    /// Returns whether the callers accept fewer instances of a datacenter than it should have.
    pub(super) fn is_damaged(&self, dc: usize) -> bool {
        self.numbers(|instance| instance.dc == dc && self.accepts(instance)).len() < self.sizes[dc]
    }

    /// Returns whether all instances pass, including those that the callers do not ask for.
    pub(super) fn is_intact(&self) -> bool {
        let is_complete = |dc: usize| {
            self.having(dc, Condition::Healthy).len() >= self.sizes[dc] && !self.is_abandoned[dc]
        };
        (0..DATACENTERS).all(is_complete)
            && self.instances.values().all(|it| it.is_wanted || it.condition == Condition::Healthy)
    }

    /// Returns whether a datacenter has had more instances than are registered now, or looks as if it had.
    pub(super) fn has_lost_instances(&self) -> bool {
        let registered = |dc| {
            self.numbers(|it| it.dc == dc && it.is_wanted && it.condition != Condition::Replaced)
        };
        self.has_scaled_in
            || self.looks_scaled_in.contains(&true)
            || (0..DATACENTERS).any(|dc| registered(dc).len() < self.sizes[dc])
    }

    /// Replaces all failed instances, and gives each datacenter that has had the service at least three.
    pub(super) fn repair(&mut self) {
        let is_retired = self.instances.is_empty();
        for dc in (0..DATACENTERS).filter(|_| !is_retired) {
            self.sizes[dc] = self.sizes[dc].max(3);
            self.add(dc, self.sizes[dc].saturating_sub(self.having(dc, Condition::Healthy).len()));
        }
        for instance in self.instances.values_mut() {
            if instance.condition == Condition::Starting || !instance.is_wanted {
                instance.condition = Condition::Healthy;
            }
        }
        // Otherwise they could outnumber the healthy ones, whose size the operator then cannot accept.
        if self.may_look_damaged {
            self.instances.retain(|_, instance| !instance.is_failing());
        }
        self.log.push("everything is repaired".to_owned());
    }

    /// Returns whether the callers accept an instance, by its tag and its checks.
    pub(super) fn accepts(&self, instance: &Instance) -> bool {
        instance.is_wanted
            && match instance.condition {
                Condition::Healthy | Condition::Crashed => true,
                Condition::Warning => self.story.caller != Caller::Passing,
                Condition::Starting | Condition::Failed | Condition::Replaced => false,
            }
    }

    /// Returns the capacity of the instances that the callers accept.
    pub(super) fn capacity(&self, dc: usize) -> f64 {
        self.capacity_of(|instance| instance.dc == dc)
    }

    /// The same without the instances that have just crashed.
    pub(super) fn working_capacity(&self, dc: usize) -> f64 {
        self.capacity_of(|instance| instance.dc == dc && instance.condition != Condition::Crashed)
    }

    /// Where the demand is not in proportion, a datacenter without instances has callers, too.
    pub(super) fn demand(&self, dc: usize) -> f64 {
        let size = self.sizes[dc] as f64;
        let size = self.story.demand_factors.map_or(size, |factors| factors[dc] * size.max(2.0));
        size * self.story.utilization * self.mean_capacity()
    }

    /// Returns whether a datacenter has more than doubled today. Nobody knows yet whether its demand has, too.
    fn has_grown_fast(&self, dc: usize) -> bool {
        self.story.sizes[dc] > 0 && self.sizes[dc] > 2 * self.story.sizes[dc]
    }

    /// Returns whether the few instances of a datacenter are much larger or smaller than those for which its demand is meant.
    fn has_unusual_instances(&self, dc: usize) -> bool {
        let instances = self.numbers(|instance| instance.dc == dc && self.accepts(instance)).len();
        let usual = instances as f64 * self.mean_capacity();
        (self.capacity(dc) - usual).abs() > 0.2 * usual
    }

    fn mean_capacity(&self) -> f64 {
        f64::from(self.story.capacities.iter().sum::<u16>()) / 3.0
    }

    fn capacity_of(&self, selects: impl Fn(&Instance) -> bool) -> f64 {
        let selected =
            self.instances.values().filter(|instance| selects(instance) && self.accepts(instance));
        selected.map(|instance| f64::from(instance.capacity)).sum()
    }

    fn work(&mut self, Step { action, dc, part }: Step, healthy: &[usize]) -> Vec<Instances> {
        let some = &healthy[..affected(part, healthy.len())];
        let all_but_one = &healthy[..affected(part, healthy.len().saturating_sub(1))];
        match action {
            Action::ScaleOut => {
                let added = self.add(dc, affected(part, healthy.len().max(3)));
                self.is_first_deployment = self.sizes[dc] == 0;
                self.sizes[dc] += added.len();
                vec![self.instances.clone(), self.set(&added, Condition::Healthy)]
            }
            _ if healthy.is_empty() => Vec::new(),
            Action::ScaleIn => {
                self.sizes[dc] -= all_but_one.len();
                self.has_scaled_in = true;
                vec![self.remove(all_but_one)]
            }
            Action::RollingDeployment => {
                let batches = [all_but_one, &healthy[all_but_one.len()..]];
                let mut phases = Vec::new();
                for batch in batches.into_iter().filter(|batch| batch.len() < healthy.len()) {
                    let added = self.add(dc, batch.len());
                    phases.extend([self.remove(batch), self.set(&added, Condition::Healthy)]);
                }
                phases
            }
            Action::BlueGreenDeployment | Action::ReplaceMachines => {
                let is_deployment = action == Action::BlueGreenDeployment;
                self.has_dead_machines |= !is_deployment;
                let old = if is_deployment { healthy } else { some };
                let added = self.add(dc, old.len());
                let mut phases = vec![self.instances.clone(), self.set(&added, Condition::Healthy)];
                phases.push(self.set(old, Condition::Replaced));
                phases.extend(is_deployment.then(|| self.remove(old)));
                phases
            }
            Action::LowerWeights => {
                self.weight_unit = WEIGHT_UNITS[1];
                self.instances
                    .values_mut()
                    .for_each(|it| it.weight = it.capacity * WEIGHT_UNITS[1]);
                vec![self.instances.clone()]
            }
            _ => Vec::new(),
        }
    }

    fn fail(&mut self, Step { action, dc, part }: Step, healthy: &[usize]) -> Vec<Instances> {
        let some = &healthy[..affected(part, healthy.len())];
        match action {
            Action::Fail => vec![self.set(some, Condition::Failed)],
            Action::FailAll => vec![self.set(healthy, Condition::Failed)],
            Action::FailAndDeregister => {
                vec![self.set(some, Condition::Failed), self.remove(some)]
            }
            Action::Vanish => vec![self.remove(some)],
            Action::RestartAll => {
                vec![self.set(healthy, Condition::Failed), self.set(healthy, Condition::Healthy)]
            }
            Action::Flap => {
                let cycle = [Condition::Crashed, Condition::Failed, Condition::Healthy];
                cycle.repeat(3).into_iter().map(|condition| self.set(healthy, condition)).collect()
            }
            Action::StopCleanly => {
                let stopped = self.remove(healthy);
                let first = self.add(dc, 1);
                vec![stopped, self.set(&first, Condition::Healthy)]
            }
            Action::Warn => vec![self.set(some, Condition::Warning)],
            Action::WarnAll => vec![self.set(healthy, Condition::Warning)],
            Action::ScaleToZero if healthy.len() == self.sizes[dc] => {
                self.sizes[dc] = 0;
                self.is_abandoned[dc] = true;
                self.has_scaled_in = true;
                vec![self.remove(healthy)]
            }
            Action::OthersFail if self.story.selection != Selection::All => {
                let others = self.numbers(|instance| instance.dc == dc && !instance.is_wanted);
                vec![self.set(&others, Condition::Failed)]
            }
            _ => Vec::new(),
        }
    }

    /// Failed instances come back, and new ones replace those that are gone.
    fn recover(&mut self, Step { dc, part, .. }: Step) -> Vec<Instances> {
        let count = affected(part, self.sizes[dc] - self.having(dc, Condition::Healthy).len());
        let mut back =
            [self.having(dc, Condition::Warning), self.having(dc, Condition::Failed)].concat();
        back.truncate(count);
        back.extend(self.add(dc, count - back.len()));
        vec![self.instances.clone(), self.set(&back, Condition::Healthy)]
    }

    fn retire(&mut self) -> Vec<Instances> {
        self.sizes = [0; DATACENTERS];
        self.is_abandoned = [true; DATACENTERS];
        (0..DATACENTERS).map(|dc| self.remove(&self.numbers(|it| it.dc == dc))).collect()
    }

    pub(super) fn having(&self, dc: usize, condition: Condition) -> Vec<usize> {
        self.numbers(|it| it.dc == dc && it.is_wanted && it.condition == condition)
    }

    fn numbers(&self, selects: impl Fn(&Instance) -> bool) -> Vec<usize> {
        self.instances.iter().filter(|(_, it)| selects(it)).map(|(number, _)| *number).collect()
    }

    fn add(&mut self, dc: usize, count: usize) -> Vec<usize> {
        let numbers = self.next_number..self.next_number + count;
        self.next_number = numbers.end;
        for number in numbers.clone() {
            let capacity = self.story.capacities[number % self.story.capacities.len()];
            let weight = capacity * self.weight_unit;
            let condition = Condition::Starting;
            let has_agent = self.story.has_agent && dc == 0;
            let instance = Instance { dc, condition, is_wanted: true, has_agent, weight, capacity };
            self.instances.insert(number, instance);
        }
        numbers.collect()
    }

    fn set(&mut self, numbers: &[usize], condition: Condition) -> Instances {
        numbers.iter().for_each(|it| self.instances.get_mut(it).unwrap().condition = condition);
        self.instances.clone()
    }

    fn remove(&mut self, numbers: &[usize]) -> Instances {
        self.instances.retain(|number, _| !numbers.contains(number));
        self.instances.clone()
    }
}

/// Returns how many of the `eligible` instances a step affects: at least one, if there is any.
fn affected(part: f64, eligible: usize) -> usize {
    (1 + (part * eligible as f64) as usize).min(eligible)
}

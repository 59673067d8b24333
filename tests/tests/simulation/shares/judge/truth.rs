//! What is really true of a service: which instances run, what they can serve, and how much the callers ask.
//!
//! Nothing here knows a rule of Causeway. The two references are the simplest rule, "the first datacenter with a healthy
//! instance", and the best possible distribution.

use std::collections::BTreeMap;

use super::story::{Action, Selection, Step, Story};
use crate::shares::{DATACENTERS, Shares};

/// The number of moments in which a step changes instances.
pub(super) const PHASES: usize = 4;

/// The weight of an instance with a capacity of 1, before and after the weights are lowered.
const WEIGHT_UNITS: [u16; 2] = [10, 1];

/// The shares of the callers in each datacenter; all 0 if they get no instance.
pub(super) type Routing = [Shares; DATACENTERS];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Condition {
    Starting,
    Healthy,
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

/// The effect of a routing.
pub(super) struct Outcome {
    /// The load of the busiest instance; 1 is its limit.
    pub(super) busiest: f64,
    /// The part of the requests that are served.
    pub(super) served: f64,
}

#[derive(Debug, Clone)]
pub(super) struct Truth {
    pub(super) story: Story,
    pub(super) instances: Instances,
    /// What has happened, one line for each step.
    pub(super) log: Vec<String>,
    /// Whether all steps so far were ordinary work.
    pub(super) is_ordinary: bool,
    pub(super) has_scaled_in: bool,
    /// Whether the present step deploys the service to a datacenter that did not have it.
    pub(super) is_first_deployment: bool,
    /// The number of instances that each datacenter should have. Its demand is in proportion.
    sizes: [usize; DATACENTERS],
    weight_unit: u16,
    next_number: usize,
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
            is_ordinary: true,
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
        truth
    }

    /// Takes a step, and returns the instances after each of its phases. While a datacenter lacks instances, nobody
    /// deploys or scales there.
    pub(super) fn take(&mut self, step: Option<Step>) -> Vec<Instances> {
        self.is_first_deployment = false;
        let Some(step) = step else { return Vec::new() };
        let healthy = self.having(step.dc, Condition::Healthy);
        let is_damaged = healthy.len() < self.sizes[step.dc];
        let phases = match step.action {
            Action::Retire => self.retire(),
            Action::Recover if is_damaged => self.recover(step),
            action if action.is_ordinary() && !is_damaged => self.work(step, &healthy),
            action if !action.is_ordinary() && !healthy.is_empty() => self.fail(step, &healthy),
            _ => Vec::new(),
        };

        if !phases.is_empty() {
            self.is_ordinary &= step.action.is_ordinary();
            let healthy = (0..DATACENTERS).map(|dc| self.having(dc, Condition::Healthy).len());
            let healthy = Vec::from_iter(healthy);
            self.log.push(format!("dc{}: {:?}, healthy {healthy:?}", step.dc + 1, step.action));
        }
        phases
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
        self.log.push("everything is repaired".to_owned());
    }

    /// Returns the capacity of the healthy instances that the callers ask for.
    pub(super) fn capacity(&self, dc: usize) -> f64 {
        let healthy = self.having(dc, Condition::Healthy);
        healthy.iter().map(|number| f64::from(self.instances[number].capacity)).sum()
    }

    pub(super) fn simplest(&self, network: Network) -> Routing {
        std::array::from_fn(|caller| {
            let mut order = [caller].into_iter().chain(0..DATACENTERS);
            let first = order.find(|dc| network.reaches(caller, *dc) && self.capacity(*dc) > 0.0);
            std::array::from_fn(|dc| f64::from(first == Some(dc)))
        })
    }

    pub(super) fn best(&self, network: Network) -> Routing {
        std::array::from_fn(|caller| {
            let usable = |dc| f64::from(network.reaches(caller, dc)) * self.capacity(dc);
            let sum: f64 = (0..DATACENTERS).map(usable).sum();
            std::array::from_fn(|dc| usable(dc) / sum.max(1.0))
        })
    }

    pub(super) fn outcome(&self, routing: &Routing, network: Network) -> Outcome {
        let mean_capacity = f64::from(self.story.capacities.iter().sum::<u16>()) / 3.0;
        let demand = |dc: usize| {
            let is_asking = network.has_callers(dc) && self.story.standby != Some(dc);
            f64::from(is_asking) * self.story.utilization * mean_capacity * self.sizes[dc] as f64
        };

        let mut busiest: f64 = 0.0;
        let mut served = 0.0;
        for dc in (0..DATACENTERS).filter(|dc| self.capacity(*dc) > 0.0) {
            let load: f64 = (0..DATACENTERS).map(|from| demand(from) * routing[from][dc]).sum();
            busiest = busiest.max(load / self.capacity(dc));
            served += load.min(self.capacity(dc));
        }
        let asked: f64 = (0..DATACENTERS).map(demand).sum();
        Outcome { busiest, served: if asked > 0.0 { served / asked } else { 1.0 } }
    }

    fn work(&mut self, Step { action, dc, part }: Step, healthy: &[usize]) -> Vec<Instances> {
        let some = &healthy[..affected(part, healthy.len())];
        let all_but_one = &healthy[..affected(part, healthy.len().saturating_sub(1))];
        match action {
            Action::ScaleOut => {
                let added = self.add(dc, affected(part, healthy.len().max(3)));
                self.is_first_deployment = healthy.is_empty();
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
            Action::FailAndDeregister => vec![self.set(some, Condition::Failed), self.remove(some)],
            Action::Vanish => vec![self.remove(some)],
            Action::RestartAll => {
                vec![self.set(healthy, Condition::Failed), self.set(healthy, Condition::Healthy)]
            }
            Action::ScaleToZero if healthy.len() == self.sizes[dc] => {
                self.sizes[dc] = 0;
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
        let mut back = self.having(dc, Condition::Failed);
        back.truncate(count);
        back.extend(self.add(dc, count - back.len()));
        vec![self.instances.clone(), self.set(&back, Condition::Healthy)]
    }

    fn retire(&mut self) -> Vec<Instances> {
        self.sizes = [0; DATACENTERS];
        (0..DATACENTERS).map(|dc| self.remove(&self.numbers(|it| it.dc == dc))).collect()
    }

    fn having(&self, dc: usize, condition: Condition) -> Vec<usize> {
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
            let instance = Instance { dc, condition, is_wanted: true, weight, capacity };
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

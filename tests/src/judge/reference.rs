//! What real answers are compared with, and what a routing does to the instances. Nothing here knows a rule of Causeway.
//!
//! The *simplest rule* is "the first datacenter with an instance that passes its checks". It follows a drain and the weights of a
//! policy, which are the operator's choice. The *best distribution* spreads the requests by the true capacity.

use super::{
    DATACENTERS, Shares, TOLERANCE,
    story::{Policy, WEIGHTS},
    truth::{Network, Truth},
};

/// The shares of the callers in each datacenter; all 0 if they get no instance.
pub(super) type Routing = [Shares; DATACENTERS];

/// The effect of a routing.
pub(super) struct Outcome {
    /// The load of the instances in each datacenter; 1 is their limit.
    pub(super) loads: Shares,
    /// The part of the requests that are served.
    pub(super) served: f64,
}

impl Truth {
    /// The `avoided` datacenter only answers if no other one can.
    pub(super) fn simplest(&self, network: Network, avoided: Option<usize>) -> Routing {
        std::array::from_fn(|caller| {
            let first_of = |preferred: usize| {
                let order = [preferred, caller].into_iter().chain(0..DATACENTERS);
                let usable =
                    order.filter(|dc| network.reaches(caller, *dc) && self.capacity(*dc) > 0.0);
                usable.min_by_key(|dc| Some(*dc) == avoided)
            };
            let offers = match self.story.policy {
                Policy::Weights => WEIGHTS.map(|weight| f64::from(weight) / 100.0),
                _ => std::array::from_fn(|dc| f64::from(dc == caller)),
            };

            let mut shares = Shares::default();
            for (preferred, offer) in offers.into_iter().enumerate() {
                first_of(preferred).into_iter().for_each(|dc| shares[dc] += offer);
            }
            shares
        })
    }

    pub(super) fn best(&self, network: Network, drained: Option<usize>) -> Routing {
        let simplest = self.simplest(network, drained);
        std::array::from_fn(|caller| {
            let usable = |dc| {
                f64::from(network.reaches(caller, dc) && Some(dc) != drained) * self.capacity(dc)
            };
            let sum: f64 = (0..DATACENTERS).map(usable).sum();
            if sum > 0.0 { std::array::from_fn(|dc| usable(dc) / sum) } else { simplest[caller] }
        })
    }

    /// Returns the part of all requests that go to another datacenter than `usual`.
    pub(super) fn moved(&self, routing: &Routing, usual: &Routing) -> f64 {
        let of_caller = |caller: usize| {
            let gains =
                (0..DATACENTERS).map(|dc| (routing[caller][dc] - usual[caller][dc]).max(0.0));
            self.demand(caller) * gains.sum::<f64>()
        };
        let asked: f64 = (0..DATACENTERS).map(|dc| self.demand(dc)).sum();
        if asked > 0.0 { (0..DATACENTERS).map(of_caller).sum::<f64>() / asked } else { 0.0 }
    }

    pub(super) fn outcome(&self, routing: &Routing, network: Network) -> Outcome {
        let demand = |dc: usize| f64::from(network.has_callers(dc)) * self.demand(dc);
        let mut loads = Shares::default();
        let mut served = 0.0;
        for dc in (0..DATACENTERS).filter(|dc| self.capacity(*dc) > 0.0) {
            let load: f64 = (0..DATACENTERS).map(|from| demand(from) * routing[from][dc]).sum();
            loads[dc] = load / self.capacity(dc);
            served += loads[dc].min(1.0) * self.working_capacity(dc);
        }

        let asked: f64 = (0..DATACENTERS).map(demand).sum();
        Outcome { loads, served: if asked > 0.0 { served / asked } else { 1.0 } }
    }
}

impl Outcome {
    pub(super) fn busiest(&self) -> f64 {
        self.loads.into_iter().fold(0.0, f64::max)
    }
}

pub(super) fn is_near(one: &[Shares], other: &[Shares]) -> bool {
    let mut pairs = one.as_flattened().iter().zip(other.as_flattened());
    pairs.all(|(one, other)| (one - other).abs() <= TOLERANCE)
}

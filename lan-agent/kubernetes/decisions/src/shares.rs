//! Turns the shares of datacenters into numbers of endpoints.
//!
//! EndpointSlices have no weights, so each address gets the same traffic. With two pods in each
//! cluster, shares of 60 and 40 % become two addresses and one, and shares of 90 and 10 % become two and none.

/// No instance gets more than this many times the load that the shares give the busiest one. Otherwise,
/// half of the traffic and one remote load balancer would leave a single local pod with the other half.
const LOAD_MAX: f64 = 2.0;

/// More endpoints spread the load, and are worth this much deviation from the closest shares.
const TOLERANCE: f64 = 0.015;

/// What one datacenter offers.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Offer {
    /// The weights of all offers are in proportion to their shares.
    pub(crate) weight: u64,
    /// At least one.
    pub(crate) addresses: usize,
    /// The instances behind the addresses. A load balancer or node port has several.
    pub(crate) instances: usize,
}

/// Returns how many addresses of each offer to use.
pub(crate) fn numbers(offers: &[Offer]) -> Vec<usize> {
    let weights: u64 = offers.iter().map(|offer| offer.weight).sum();
    let share = |at: usize| offers[at].weight as f64 / weights as f64;
    let all: usize = offers.iter().map(|offer| offer.addresses).sum();
    let loads = (0..offers.len()).map(|at| share(at) / offers[at].instances as f64);
    let load_max = LOAD_MAX * loads.fold(0.0, f64::max);

    // Each further address goes to the datacenter that is furthest below its share.
    let mut numbers = vec![0; offers.len()];
    let mut choices = Vec::new();
    for len in 1..=all {
        let deficit = |at: &usize| share(*at) * len as f64 - numbers[*at] as f64;
        let unused = (0..offers.len()).filter(|at| numbers[*at] < offers[*at].addresses);
        let next = unused.max_by(|one, other| deficit(one).total_cmp(&deficit(other)));
        numbers[next.expect("an address is left")] += 1;

        let can_carry = |(offer, number): (&Offer, &usize)| {
            let instances = (number * offer.instances).div_ceil(offer.addresses);
            *number as f64 <= load_max * (instances * len) as f64
        };
        if len == all || offers.iter().zip(&numbers).all(can_carry) {
            let deviations =
                (0..offers.len()).map(|at| (numbers[at] as f64 / len as f64 - share(at)).abs());
            choices.push((deviations.fold(0.0, f64::max), numbers.clone()));
        }
    }

    let closest = choices.iter().map(|(deviation, _)| *deviation).fold(1.0, f64::min);
    let longest = choices.into_iter().rfind(|(deviation, _)| *deviation <= closest + TOLERANCE);
    longest.map_or(numbers, |(_, numbers)| numbers)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pods(weight: u64, number: usize) -> Offer {
        Offer { weight, addresses: number, instances: number }
    }

    #[test]
    fn shares_are_as_close_as_the_pods_permit() {
        assert_eq!(numbers(&[pods(90, 2), pods(10, 2)]), [2, 0]);
        assert_eq!(numbers(&[pods(60, 2), pods(40, 2)]), [2, 1]);
        assert_eq!(numbers(&[pods(90, 10), pods(10, 10)]), [10, 1]);
        assert_eq!(numbers(&[pods(70, 2), pods(30, 2)]), [2, 1]);
        assert_eq!(numbers(&[pods(50, 30), pods(50, 30)]), [30, 30]);
        assert_eq!(numbers(&[pods(100, 5)]), [5]);
    }

    #[test]
    fn a_remote_load_balancer_overloads_no_local_pod() {
        for local_share in 1..100 {
            let balancer = Offer { weight: 100 - local_share, addresses: 1, instances: 30 };
            let local = numbers(&[pods(local_share, 30), balancer])[0];
            // Each pod gets 1 / (local + 1) of the traffic, and 1 / 30 with a plain Service.
            assert!(local == 0 || local + 1 >= 15, "{local} pods at {local_share} %");
        }
    }
}

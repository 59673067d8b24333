//! Which findings forbid the loss of a datacenter, and which a drain.

use super::*;
use crate::{
    failover::explain::{AnsweringInstances, DatacenterForecast, ServiceForecast, report::report},
    remote_usage::RemoteUse,
};

fn dc(number: usize) -> Datacenter {
    format!("dc{number}").parse().unwrap()
}

/// Callers in dc1 and dc2 use the local instances of a service, and dc1 those of dc2 without a policy.
struct Federation {
    /// The weights of a service in dc1 and dc2.
    weights: [u64; 2],
    policy: bool,
    measured: Option<u8>,
    others: Vec<OtherDatacenter>,
}

impl Federation {
    fn new(weights: [u64; 2]) -> Self {
        let others = vec![OtherDatacenter {
            name: dc(1),
            problem: None,
            data_age: Some(Duration::from_secs(1)),
            usage: Ok(Arc::default()),
        }];
        Self { weights, policy: true, measured: None, others }
    }

    fn evaluate<T>(&self, read: impl Fn(&ReadinessFacts<'_>) -> T) -> T {
        let at = |number: usize| AnsweringInstances {
            datacenter: dc(number),
            service: "web".into(),
            instances: self.weights[number - 1] as usize,
            weight: self.weights[number - 1],
        };
        let present: Vec<usize> = (1..3).filter(|number| self.weights[number - 1] > 0).collect();
        let callers = (1..3).map(|number| {
            let (now, then) = match (self.weights[number - 1] > 0, number) {
                (true, 1) => (vec![at(1)], vec![at(1)]),
                (true, _) => (vec![at(number)], Vec::new()),
                (false, 1) => (vec![at(2)], Vec::new()),
                (false, _) => (vec![at(1)], Vec::new()),
            };
            let service = ServiceForecast {
                proxies: false,
                service: "web".into(),
                policy: self.policy,
                registered: 1,
                now,
                then,
            };
            DatacenterForecast { datacenter: dc(number), services: vec![service] }
        });
        let callers: Vec<_> = callers.collect();
        let weights = present.iter().map(|number| (dc(*number), self.weights[number - 1]));
        let weights = AvailableWeights::from([("web".into(), weights.collect())]);
        read(&ReadinessFacts {
            dc: &dc(2),
            failover: &report(&[dc(2)], 2.0, &callers, &weights, Vec::new()),
            weights: &weights,
            measured_use: &self.measured.map(|it| ("web".into(), it)).into_iter().collect(),
            traffic: Default::default(),
            others: &self.others,
            data_age_max: Duration::from_secs(10),
            is_primary: false,
        })
    }

    fn readiness(&self) -> (Readiness, String) {
        self.evaluate(|facts| {
            let findings = findings(facts);
            (verdict(&findings), findings.first().map_or(String::new(), |it| it.text.clone()))
        })
    }

    fn objections(&self) -> Vec<ReadinessRule> {
        self.evaluate(|facts| objections(facts, &[]).iter().map(|it| it.rule).collect())
    }
}

#[test]
fn capacity_is_a_condition_until_the_use_is_known() {
    let mut federation = Federation::new([60, 40]);
    let text = "if it uses less than 60 % of its capacity now".to_owned();
    assert_eq!(federation.readiness(), (Readiness::Yes, text));
    assert_eq!(federation.objections(), []);
    federation.measured = Some(59);
    assert_eq!(federation.readiness().0, Readiness::Yes);
    federation.measured = Some(61);
    assert_eq!(federation.readiness().0, Readiness::No);
    assert_eq!(federation.objections(), [ReadinessRule::Capacity]);
    assert_eq!(Federation::new([40, 60]).objections(), [ReadinessRule::Capacity]);
}

#[test]
fn a_service_that_exists_only_there_has_nowhere_to_go() {
    let federation = Federation::new([0, 3]);
    let text = "runs only in dc2, used from dc1".to_owned();
    assert_eq!(federation.readiness(), (Readiness::No, text));
    assert_eq!(federation.objections(), [ReadinessRule::Nowhere]);
}

#[test]
fn without_a_policy_a_datacenter_can_be_lost_but_not_drained() {
    let federation = Federation { policy: false, ..Federation::new([60, 40]) };
    assert_eq!(federation.readiness().0, Readiness::Yes);
    assert_eq!(federation.objections(), [ReadinessRule::Nowhere]);
}

#[test]
fn remote_uses_are_lost_with_the_datacenter_but_continue_during_a_drain() {
    let mut federation = Federation::new([60, 40]);
    let uses = ["a", "b"].map(|key| RemoteUse { dc: dc(2), kind: UseKind::Lock, name: key.into() });
    let usage = UsageReport { uses: uses.to_vec(), ..UsageReport::default() };
    federation.others[0].usage = Ok(Arc::new(usage));
    let text = "2 locks in dc2 are held from dc1".to_owned();
    assert_eq!(federation.readiness(), (Readiness::No, text));
    assert_eq!(federation.objections(), []);
}

#[test]
fn missing_data_means_that_the_answer_is_unknown() {
    let mut federation = Federation::new([60, 40]);
    federation.others[0].data_age = Some(Duration::from_secs(11));
    assert_eq!(federation.readiness().0, Readiness::Unknown);
    assert_eq!(federation.objections(), [ReadinessRule::Unreachable]);
    federation.others[0].problem = Some("is lost".to_owned());
    assert_eq!(federation.readiness(), (Readiness::No, "is lost".to_owned()));
    assert_eq!(federation.objections(), [ReadinessRule::Datacenter]);
}

//! Which findings forbid the loss of a datacenter, and which a drain.

use api::failover_policy::{FailoverMode, MinHealthy};
use serde_json::json;

use super::*;
use crate::failover::{
    drain::objections::objections,
    facts::subject::FailoverSubject,
    fixture::{TestFederation, dc, tagged},
    reports::forecast::{Services, available_weights, forecast, report::report},
};

/// The loss of dc2.
struct Federation {
    federation: TestFederation,
    used: Vec<FailoverSubject>,
    measured: Option<u8>,
    missing_values: usize,
    measured_in: Datacenter,
    accepted: Vec<AcceptedFinding>,
    others: Vec<OtherDatacenter>,
    is_primary: bool,
    drained: Vec<Datacenter>,
    stretched: Vec<StretchedDatacenter>,
}

impl Federation {
    /// With these numbers of instances of `web` in each datacenter, and a policy.
    fn new<const N: usize>(instances: [usize; N]) -> Self {
        let mut federation = TestFederation::new(N);
        (1..)
            .zip(instances)
            .for_each(|(number, it)| federation.register(number, "web", "a", it, 0));
        let others = vec![OtherDatacenter {
            name: dc(1),
            problem: None,
            data_age: Some(Duration::from_secs(1)),
            usage: Ok(Arc::default()),
        }];
        Self {
            federation,
            used: Vec::new(),
            measured: None,
            missing_values: 0,
            measured_in: dc(2),
            accepted: Vec::new(),
            others,
            is_primary: false,
            drained: Vec::new(),
            stretched: Vec::new(),
        }
    }

    fn evaluate<T>(&self, read: impl Fn(&ReadinessFacts<'_>) -> T) -> T {
        let views = self.federation.views();
        let lost = [dc(2)];
        let callers = views.iter().map(|view| {
            forecast(&view.assume_drained(&self.drained), Services::All, &self.used, &lost).unwrap()
        });
        let weights = available_weights(&views[0], Services::All).unwrap();
        let measurement = |percent: u8| super::utilization::Measurement {
            percent: Some(percent.into()),
            missing: self.missing_values,
        };
        let measured = self.measured.map(|percent| {
            ("web".into(), [(self.measured_in.clone(), measurement(percent))].into())
        });
        read(&ReadinessFacts {
            dc: &dc(2),
            failover: &report(&lost, 2.0, &Vec::from_iter(callers), &weights, Vec::new()),
            weights: &weights,
            measured_use: &measured.into_iter().collect(),
            egress_policies: &egress::policies(&views[0]),
            traffic: Default::default(),
            usage: &Default::default(),
            others: &self.others,
            data_age_max: Duration::from_secs(10),
            is_primary: self.is_primary,
            stretched: &self.stretched,
            accepted: self.accepted.clone(),
            practice_callers: None,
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
fn a_missing_utilization_permits_no_yes() {
    let mut federation = Federation::new([60, 40]);
    federation.missing_values = 1;
    for (percent, answer) in [(10, Readiness::Unknown), (90, Readiness::No)] {
        federation.measured = Some(percent);
        assert_eq!(federation.readiness().0, answer);
        assert_eq!(federation.objections(), [ReadinessRule::Capacity]);
    }
}

#[test]
fn a_service_that_exists_only_there_has_nowhere_to_go() {
    let federation = Federation::new([0, 3]);
    let text = "runs only in dc2, serves lookups in dc1".to_owned();
    assert_eq!(federation.readiness(), (Readiness::No, text));
    assert_eq!(federation.objections(), [ReadinessRule::Nowhere]);
}

#[test]
fn without_a_policy_a_datacenter_can_be_lost_but_not_drained() {
    let mut federation = Federation::new([60, 40]);
    federation.federation.policy = None;
    assert_eq!(federation.readiness().0, Readiness::Yes);
    assert_eq!(federation.objections(), [ReadinessRule::Nowhere]);
}

#[test]
fn remote_uses_are_lost_with_the_datacenter_but_continue_during_a_drain() {
    let mut federation = Federation::new([60, 40]);
    let uses = ["a", "b"].map(|key| RemoteUse {
        dc: dc(2),
        kind: UseKind::Lock,
        name: key.into(),
        session: "s".into(),
    });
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

#[test]
fn only_datacenters_that_get_the_load_count_as_capacity() {
    let mut federation = Federation::new([1, 10, 10]);
    federation.measured = Some(40);
    assert_eq!(federation.readiness().0, Readiness::Yes, "the lookups overflow to dc3");
    federation.federation.policy.as_mut().unwrap().min_healthy = MinHealthy::Instances(1);
    let text = "uses 40 % of its capacity; dc1 would use 440 %".to_owned();
    assert_eq!(federation.readiness(), (Readiness::No, text));
    federation.federation.policy.as_mut().unwrap().mode = FailoverMode::ByCapacity;
    assert_eq!(federation.readiness().0, Readiness::Yes);
}

#[test]
fn a_measured_receiver_does_not_hide_a_small_one_without_measurements() {
    let mut federation = Federation::new([1, 10, 100]);
    federation.federation.policy.as_mut().unwrap().min_healthy = MinHealthy::Instances(1);
    let weights = [(dc(1), 25), (dc(2), 50), (dc(3), 25)].into();
    federation.federation.policy.as_mut().unwrap().mode = FailoverMode::Weights(weights);
    federation.measured = Some(40);
    federation.measured_in = dc(3);
    let text = "uses 40 % of its capacity; dc1 would use 440 %".to_owned();
    assert_eq!(federation.readiness(), (Readiness::No, text));
}

#[test]
fn the_capacity_for_a_used_tag_only_has_its_instances() {
    let mut federation = Federation::new([9, 0]);
    federation.federation.register(1, "web", "v2", 1, 0);
    federation.federation.register(2, "web", "v2", 10, 0);
    federation.measured = Some(30);
    assert_eq!(federation.readiness().0, Readiness::Yes);
    federation.used.push(tagged("web", "v2"));
    let text = "uses 30 % of its capacity; dc1 would use 330 % (tag v2)".to_owned();
    assert_eq!(federation.readiness(), (Readiness::No, text));
}

#[test]
fn the_capacity_for_a_default_subset_only_has_its_instances() {
    let mut federation = Federation::new([9, 0]);
    federation.federation.register(1, "web", "v2", 1, 0);
    federation.federation.register(2, "web", "v2", 10, 0);
    let subsets = json!({ "v2": { "Filter": "v2 in Service.Tags" } });
    federation.federation.entry(&json!({
        "Kind": "service-resolver", "Name": "web", "DefaultSubset": "v2", "Subsets": subsets,
    }));
    assert_eq!(federation.readiness().1, "if it uses less than 9 % of its capacity now");
}

#[test]
fn a_used_tag_must_keep_instances() {
    let mut federation = Federation::new([3, 3]);
    federation.federation.register(2, "web", "primary", 1, 0);
    assert_eq!(federation.readiness().0, Readiness::Yes);
    federation.used.push(tagged("web", "primary"));
    let text = "lookups from dc1 (tag primary) only find instances in dc2".to_owned();
    assert_eq!(federation.readiness(), (Readiness::No, text));
}

#[test]
fn a_drain_of_single_services_is_permitted_in_the_primary_datacenter() {
    let federation = Federation { is_primary: true, ..Federation::new([3, 3]) };
    assert_eq!(federation.objections(), [ReadinessRule::Primary]);
    assert_eq!(federation.evaluate(|facts| objections(facts, &["web".to_owned()])), []);
}

#[test]
fn the_capacity_is_checked_after_the_last_step_of_a_drain() {
    let federation = Federation { drained: vec![dc(2)], ..Federation::new([1, 10]) };
    assert_eq!(federation.objections(), [ReadinessRule::Capacity]);
}

#[test]
fn a_witness_beside_another_datacenter_hides_no_service() {
    let sites = ["zone-a", "zone-b", "dc1"].map(|site| site.parse().unwrap()).into();
    let stretched = vec![StretchedDatacenter { name: dc(2), sites, layout: None, is_local: false }];
    let federation = Federation { stretched, ..Federation::new([0, 3]) };
    assert_eq!(federation.readiness().1, "runs only in dc2, serves lookups in dc1");
}

#[test]
fn only_the_increase_of_a_share_is_load_that_moves() {
    let mut federation = Federation::new([10, 10, 1000]);
    federation.federation.policy.as_mut().unwrap().min_healthy = MinHealthy::Instances(1);
    let weights = [(dc(2), 50), (dc(3), 50)].into();
    federation.federation.policy.as_mut().unwrap().mode = FailoverMode::Weights(weights);
    federation.measured = Some(40);
    assert_eq!(federation.readiness().1, "uses 40 % of its capacity; dc1 would use 80 %");
}

#[test]
fn a_service_that_fails_already_is_no_finding() {
    let mut federation = Federation::new([3, 3]);
    federation.federation.register(1, "batch", "a", 0, 1);
    assert_eq!((federation.readiness().0, federation.objections()), (Readiness::Yes, vec![]));
}

#[test]
fn an_accepted_finding_forbids_nothing() {
    let mut federation = Federation::new([0, 3]);
    federation.accepted.push(AcceptedFinding { finding: "nowhere:web".into(), reason: "x".into() });
    assert_eq!((federation.readiness().0, federation.objections()), (Readiness::Yes, vec![]));
}

#[test]
fn a_resolver_that_leads_nowhere_else_forbids_a_drain() {
    let mut federation = Federation::new([3, 3]);
    federation.federation.resolver("web", &json!({ "*": { "Datacenters": ["dc2"] } }));
    assert_eq!(federation.objections(), [ReadinessRule::Nowhere]);
}

#[test]
fn an_expired_lease_in_the_drained_datacenter_forbids_its_drain() {
    use api::catalog::Unconfirmed::{AgentMissing, LeaseExpired};

    let marked = |mark| {
        let mut federation = Federation::new([2, 2]);
        federation.federation.mark(2, ("web", "a"), 2, mark);
        federation
    };
    assert_eq!(marked(AgentMissing).objections(), []);

    let mut federation = marked(LeaseExpired);
    assert_eq!(federation.objections(), [ReadinessRule::Unconfirmed]);
    assert_eq!(federation.readiness().0, Readiness::Unknown);
    assert_eq!(federation.evaluate(|facts| objections(facts, &["db".to_owned()])), []);

    let finding = "unconfirmed:web".into();
    federation.accepted.push(AcceptedFinding { finding, reason: "x".into() });
    assert_eq!((federation.readiness().0, federation.objections()), (Readiness::Yes, vec![]));
}

#[test]
fn only_local_callers_that_cannot_be_moved_forbid_a_drain() {
    for (value, expected) in [("true", vec![]), ("fixed", vec![ReadinessRule::Nowhere])] {
        let mut federation = Federation::new([2, 2]);
        federation.federation.set_local_callers(2, ("web", "a"), value);
        assert_eq!(federation.objections(), expected);
    }
}

/// The loss of dc2, while the namespace `shop` of one datacenter has an egress policy.
fn with_egress_policy<const N: usize>(instances: [usize; N], policy_in: usize) -> Federation {
    let mut federation = Federation::new(instances);
    let mut registration = api::catalog::Registration::default();
    registration.node.name = "kubernetes".into();
    registration.node.meta = [(egress::NAMESPACES_META_KEY.into(), "shop".into())].into();
    federation.federation.add(policy_in, registration);
    federation
}

#[test]
fn egress_policies_permit_no_yes_and_no_drain_until_they_are_accepted() {
    let mut federation = with_egress_policy([2, 2], 2);
    assert_eq!(federation.readiness().0, Readiness::Unknown);
    assert_eq!(federation.objections(), [ReadinessRule::Egress]);
    assert_eq!(federation.evaluate(|facts| objections(facts, &["web".into()]).len()), 1);

    let policies = [("dc2".parse().unwrap(), ["shop".to_owned()].into())].into();
    let is_known = |subject| egress::check_subject(subject, &policies).is_ok();
    assert_eq!(["dc2/shop", "dc2/shpo", "shop"].map(is_known), [true, false, false]);

    let finding = "egress:dc2/shop".into();
    federation.accepted.push(AcceptedFinding { finding, reason: "tested".into() });
    assert_eq!((federation.readiness().0, federation.objections()), (Readiness::Yes, vec![]));
}

#[test]
fn egress_policies_only_count_where_callers_would_need_a_new_path() {
    assert_eq!(with_egress_policy([2, 2], 1).objections(), []);
    assert_eq!(with_egress_policy([0, 2, 2], 1).objections(), [ReadinessRule::Egress]);
}

#[test]
fn a_witness_beside_another_datacenter_hides_no_expired_lease() {
    let sites = ["zone-a", "zone-b", "dc1"].map(|site| site.parse().unwrap()).into();
    let stretched = vec![StretchedDatacenter { name: dc(2), sites, layout: None, is_local: false }];
    let mut federation = Federation { stretched, ..Federation::new([2, 2]) };
    federation.federation.mark(2, ("web", "a"), 2, api::catalog::Unconfirmed::LeaseExpired);
    assert!(federation.objections().contains(&ReadinessRule::Unconfirmed));
}

#[test]
fn unconfirmed_instances_never_justify_a_yes() {
    let answer = |instances: [usize; 3], marked: &[usize]| {
        let mut federation = Federation::new(instances);
        for dc in marked {
            federation.federation.mark(
                *dc,
                ("web", "a"),
                2,
                api::catalog::Unconfirmed::LeaseExpired,
            );
        }
        federation.evaluate(|facts| verdict(&findings(facts)))
    };
    assert_eq!(answer([2, 2, 0], &[1]), Readiness::Unknown, "the receivers");
    assert_eq!(answer([0, 2, 0], &[2]), Readiness::Unknown, "the last resort");
    assert_eq!(answer([2, 2, 0], &[1, 2]), Readiness::Unknown, "both");
    assert_eq!(answer([2, 2, 0], &[2]), Readiness::Unknown, "the callers may not have moved");
    assert_eq!(answer([2, 0, 0], &[1]), Readiness::Yes, "the service does not run in dc2");
}

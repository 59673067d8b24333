//! Services that would be unavailable or overloaded.

use super::*;
use crate::failover::reports::forecast::ServiceForecast;

fn dc(number: usize) -> Datacenter {
    format!("dc{number}").parse().unwrap()
}

/// From pairs of `(datacenter, instances)`.
fn instances(service: &str, instances: &[(usize, usize)]) -> Vec<AnsweringInstances> {
    let group = |(at, instances): &(usize, usize)| AnsweringInstances {
        datacenter: dc(*at),
        service: service.into(),
        instances: *instances,
        weight: 0,
        share: None,
    };
    instances.iter().map(group).collect()
}

fn callers(
    at: usize,
    service: &str,
    now: &[(usize, usize)],
    then: &[(usize, usize)],
) -> DatacenterForecast {
    let registered = now.iter().filter(|(it, _)| *it == at).map(|(_, count)| count).sum();
    let now = instances(service, now);
    let then = instances(service, then);
    let answers = Answers { policy: true, now, then, ..Answers::default() };
    let forecast = ServiceForecast {
        service: service.into(),
        registered,
        answers,
        ..ServiceForecast::default()
    };
    DatacenterForecast { datacenter: dc(at), services: vec![forecast], lookups: Vec::new() }
}

fn available_weights(service: &str, at: &[(usize, u64)]) -> AvailableWeights {
    let at = at.iter().map(|(at, count)| (dc(*at), *count)).collect();
    AvailableWeights::from([(service.into(), at)])
}

fn outcome(
    all: &[DatacenterForecast],
    available_weights: &AvailableWeights,
) -> Option<(LookupOutcome, Option<f64>)> {
    let report = report(&[dc(2)], 2.0, all, available_weights, Vec::new());
    report.services.first().map(|service| (service.outcome, service.load))
}

#[test]
fn clients_with_local_instances_are_unaffected() {
    let all = [callers(1, "web", &[(1, 2)], &[(1, 2)]), callers(2, "web", &[(2, 2)], &[])];
    let available_weights = available_weights("web", &[(1, 2), (2, 2)]);
    assert_eq!(outcome(&all, &available_weights), Some((LookupOutcome::Own, Some(1.0))));
}

#[test]
fn failover_may_overload_the_remaining_instances() {
    let available_weights = available_weights("web", &[(2, 2), (3, 1)]);
    let few = [callers(1, "web", &[(2, 2)], &[(3, 1)])];
    assert_eq!(outcome(&few, &available_weights), Some((LookupOutcome::Elsewhere, Some(2.0))));
    let more = [few[0].clone(), callers(3, "web", &[(3, 1)], &[(3, 1)])];
    assert_eq!(outcome(&more, &available_weights), Some((LookupOutcome::Elsewhere, Some(2.0))));
    let more = [more[0].clone(), more[1].clone(), callers(4, "web", &[(2, 2)], &[(3, 1)])];
    assert_eq!(outcome(&more, &available_weights), Some((LookupOutcome::Overloaded, Some(3.0))));
}

#[test]
fn services_that_only_exist_in_lost_datacenters_are_unavailable() {
    let report = |all: &[DatacenterForecast], available_weights: &AvailableWeights| {
        report(&[dc(2)], 2.0, all, available_weights, Vec::new())
            .nowhere
            .iter()
            .map(ToString::to_string)
            .collect::<Vec<_>>()
    };
    assert_eq!(
        report(&[callers(2, "web", &[(2, 1)], &[])], &available_weights("web", &[(2, 1)])),
        ["web"]
    );
    assert_eq!(report(&[], &available_weights("web", &[(2, 1)])), ["web"]);
    assert_eq!(
        report(&[callers(1, "web", &[(2, 1)], &[])], &available_weights("web", &[(2, 1)])),
        ["web"]
    );
    // Without a policy, clients may still name the remaining datacenter.
    assert!(
        report(&[callers(2, "web", &[(2, 1)], &[])], &available_weights("web", &[(2, 1), (3, 1)]))
            .is_empty()
    );
}

#[test]
fn spill_spreads_the_load_evenly() {
    let all = [
        callers(1, "web", &[(1, 1), (3, 1)], &[(1, 1), (3, 1)]),
        callers(3, "web", &[(3, 1)], &[(3, 1)]),
    ];
    let found = report(&[], 2.0, &all, &available_weights("web", &[(1, 1), (3, 1)]), Vec::new());
    assert_eq!(found.services[0].load, Some(1.0));
    assert_eq!(highest_load(all.iter().map(|it| &*it.services[0].answers.now)), Some(1.5));
    assert_eq!(found.services[0].outcome, LookupOutcome::Elsewhere);
}

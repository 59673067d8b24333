//! Which errors speak against a receiver, whatever other teams report.

use rand::{RngExt, SeedableRng, rngs::SmallRng};

use super::*;
use crate::failover::fixture::dc;

/// An observer with its own token, whose samples all have this percentage of errors. `api` is the service itself.
fn observer(name: &str, percent: u64, samples: usize) -> Observer {
    let sample = ErrorSample { requests: 100, errors: percent, began_ms: 5000, ended_ms: 0 };
    Observer {
        caller: (name != "api").then(|| name.into()),
        reporter: Reporter::Token(primitives::hash::short_hash(name.as_bytes())),
        is_current: true,
        samples: vec![sample; samples],
        open_sample: (samples == 0).then_some(ErrorSample {
            requests: 10,
            errors: percent / 10,
            ..sample
        }),
        clean_requests: 0,
    }
}

fn evidence(observers: Vec<Observer>, failed_percent: Option<u8>) -> Evidence {
    Evidence::of_all(
        [TargetObservers { key: ("api".into(), dc(1)), observers, failed_percent }].iter(),
    )
}

fn errors(receiver: &[(&str, u64)], replaced: &[(&str, u64)]) -> Option<ReceiverErrors> {
    let [receiver, replaced] = [receiver, replaced].map(|rates| {
        evidence(
            rates.iter().map(|(name, percent)| observer(name, *percent, SAMPLES_MAX)).collect(),
            None,
        )
    });
    receiver.errors_beyond(&replaced)
}

#[test]
fn errors_count_if_they_are_clearly_worse_than_those_of_the_replaced_target() {
    assert_eq!(errors(&[("api", 60)], &[]), Some(ReceiverErrors::Confirmed(0.6)));
    assert_eq!(errors(&[("api", 20)], &[("api", 10)]), None);
    assert_eq!(errors(&[("api", 100)], &[("api", 40)]), Some(ReceiverErrors::Confirmed(1.0)));
    assert_eq!(errors(&[("web", 90), ("job", 90)], &[("web", 90), ("job", 80)]), None);
}

#[test]
fn the_errors_of_one_caller_are_a_claim_unless_the_service_contradicts_them() {
    assert_eq!(errors(&[("web", 50), ("job", 0)], &[]), Some(ReceiverErrors::Claimed(0.5)));
    assert_eq!(errors(&[("web", 50), ("api", 0)], &[]), None);
}

#[test]
fn no_reports_of_other_teams_excuse_confirmed_errors() {
    for seed in seeds::of(0..200) {
        let mut rng = SmallRng::seed_from_u64(seed);
        let witnesses: &[&str] = if rng.random() { &["api"] } else { &["web", "shop"] };
        let mut reports = |percent| {
            let junk = (0..rng.random_range(0..5)).map(|team| format!("team{team}"));
            let junk =
                Vec::from_iter(junk.map(|team| {
                    observer(&team, rng.random_range(0..=100), rng.random_range(0..4))
                }));
            let honest = witnesses.iter().map(|name| observer(name, percent, SAMPLES_MAX));
            evidence(honest.chain(junk).collect(), None)
        };
        let found = reports(60).errors_beyond(&reports(0));
        assert!(matches!(found, Some(ReceiverErrors::Confirmed(_))), "{found:?}");
    }
}

#[test]
fn missing_or_few_reports_are_no_success() {
    let healthy = Evidence::default();
    let stored = evidence(vec![observer("job", 0, 3)], Some(60));
    assert_eq!(stored.errors_beyond(&healthy), Some(ReceiverErrors::LastKnown(0.6)));
    assert_eq!(stored.errors_beyond(&stored), None);
    assert_eq!(stored.outlook(Observer::has_recovered), Outlook::Recovered { is_confirmed: false });

    let few = evidence(vec![observer("api", 100, 0), observer("job", 0, 3)], None);
    assert_eq!(few.errors_beyond(&healthy), Some(ReceiverErrors::Claimed(1.0)));
    assert_eq!(few.outlook(Observer::has_recovered), Outlook::Undecided);

    let quiet =
        Observer { open_sample: observer("api", 100, 0).open_sample, ..observer("api", 0, 3) };
    assert_eq!(
        evidence(vec![quiet], None).errors_beyond(&healthy),
        Some(ReceiverErrors::Claimed(1.0))
    );
}

#[test]
fn the_observers_keep_the_field_name_that_other_versions_read() {
    let message = serde_json::json!({ "key": ["web", "dc1"], "witnesses": [] });
    let target = TargetObservers::deserialize(&message).unwrap();
    assert_eq!(serde_json::to_value(target).unwrap(), message);
}

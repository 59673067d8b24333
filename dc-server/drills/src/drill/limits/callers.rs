//! The limits of the steps that observe callers: how many requests fail, and who answers them.

use std::{collections::BTreeSet, time::Duration};

use crate::{
    drill::{
        history::{CallerKind, CallerRequest, DrillHistory},
        script::CallerLimits,
    },
    report::{LimitResult, Measurement},
};

/// The share must be within its limits in each period of this length, so that lookups that swing exceed them.
const SHARE_PERIOD: Duration = Duration::from_secs(5);

pub(super) fn evaluate(history: &DrillHistory) -> Vec<LimitResult> {
    let mut results = Vec::new();
    for (from, limits) in &history.caller_limits {
        let all = || history.caller_requests.iter().filter(|it| it.dc == limits.callers);
        let kinds: BTreeSet<_> = all().map(|request| request.kind).collect();
        // Without any caller, the limits are not tested, instead of left out.
        for kind in if kinds.is_empty() { BTreeSet::from([CallerKind::Dns]) } else { kinds } {
            let time = *from..*from + limits.time;
            let requests =
                Vec::from_iter(all().filter(|it| it.kind == kind && time.contains(&it.start)));
            let second = history.seconds_since_fault(*from);
            let whose = format!("{kind} in {} from {second:.0} s", limits.callers);
            let excuse = |limit: LimitResult| {
                limit.excused_by(history.load.explain(time.clone(), limits.time / 2))
            };
            results.extend(limits.errors_max.map(|max| excuse(errors(&whose, &requests, max))));
            if limits.share != (0..=100) {
                results.push(excuse(share(&whose, &requests, *from, limits)));
            }
        }
    }
    results
}

fn errors(whose: &str, requests: &[&CallerRequest], max: u16) -> LimitResult {
    let failed = requests.iter().filter(|request| request.has_failed).count();
    let found = if requests.is_empty() {
        Measurement::Missing("no caller sent a request".to_owned())
    } else {
        let percent = 100.0 * failed as f64 / requests.len() as f64;
        Measurement::of(percent < f64::from(max), format!("{percent:.1} % of {}", requests.len()))
    };
    LimitResult::new(format!("few requests of {whose} fail"), format!("below {max} %"), found)
        .failing_as(&format!("too many requests of {whose} failed"))
}

fn share(
    whose: &str,
    requests: &[&CallerRequest],
    from: Duration,
    limits: &CallerLimits,
) -> LimitResult {
    let periods = (limits.time.as_millis() / SHARE_PERIOD.as_millis()).max(1);
    let mut counts = vec![(0_u32, 0_u32); periods as usize];
    for request in requests {
        let Some(dc) = &request.answered_by else { continue };
        let period =
            ((request.start - from).as_millis() / SHARE_PERIOD.as_millis()).min(periods - 1);
        let (there, all) = &mut counts[period as usize];
        (*there, *all) = (*there + u32::from(*dc == limits.answered_by), *all + 1);
    }
    let shares =
        counts.iter().map(|(there, all)| 100.0 * f64::from(*there) / f64::from(*all.max(&1)));
    let lowest = shares.clone().fold(100.0, f64::min);
    let highest = shares.fold(0.0, f64::max);
    let min = *limits.share.start();
    let max = *limits.share.end();
    let found = if counts.iter().any(|(_, all)| *all == 0) {
        Measurement::Missing(format!("no request was answered for {} s", SHARE_PERIOD.as_secs()))
    } else {
        let is_within = lowest >= f64::from(min) && highest <= f64::from(max);
        Measurement::of(is_within, format!("{lowest:.0} to {highest:.0} %"))
    };
    let dc = &limits.answered_by;
    let what = format!("{dc} answers its share of the requests of {whose}");
    LimitResult::new(what, format!("{min} to {max} %"), found)
        .failing_as(&format!("{dc} answered another share of the requests of {whose}"))
}

#[cfg(test)]
mod tests {
    use topology::Datacenter;

    use super::*;
    use crate::drill::sample::ms;

    /// Returns whether the limits for errors and for the share are met by 200 requests in 20 s.
    fn met(has_failed: fn(u64) -> bool, is_local: fn(u64) -> bool) -> Vec<bool> {
        let [dc1, dc2]: [Datacenter; 2] = ["dc1", "dc2"].map(|name| name.parse().unwrap());
        let request = |number| CallerRequest {
            dc: dc1.clone(),
            kind: CallerKind::Proxy,
            start: ms(100 * number),
            answered_by: Some(if is_local(number) { &dc1 } else { &dc2 }.clone()),
            has_failed: has_failed(number),
        };
        let callers = dc1.clone();
        let answered_by = dc1.clone();
        let limits = CallerLimits {
            time: ms(20_000),
            callers,
            errors_max: Some(3),
            answered_by,
            share: 40..=60,
        };
        let caller_requests = (0..200).map(request).collect();
        let caller_limits = vec![(ms(0), limits)];
        let history = DrillHistory { caller_requests, caller_limits, ..DrillHistory::default() };
        evaluate(&history).iter().map(LimitResult::is_met).collect()
    }

    #[test]
    fn errors_and_lookups_that_swing_exceed_the_limits() {
        assert_eq!(met(|number| number < 5, |number| number % 2 == 0), [true, true]);
        assert_eq!(met(|number| number < 6, |number| number % 100 < 50), [false, false]);
    }
}

//! The limits for requests through the proxies of a service mesh.

use std::{ops::Range, time::Duration};

use super::{format_seconds, none_in_time, none_of, zero_limit};
use crate::{
    drill::history::{DrillHistory, ProxyCall, ProxyClientHistory},
    processes::proxies::UpstreamRoute,
    report::{LimitResult, Measurement},
};

/// The longest time in which a client may get no response from an upstream.
const OUTAGE_MAX: Duration = Duration::from_secs(5);

pub(super) fn evaluate(history: &DrillHistory) -> Vec<LimitResult> {
    if history.proxy_clients.is_empty() {
        return Vec::new();
    }
    let mut results = Vec::from_iter(outage(history));
    if history.proxy_clients.iter().any(|client| client.route.is_allowed) {
        results.push(no_unaffected_failures(history));
    }
    if history.proxy_clients.iter().any(|client| !client.route.is_allowed) {
        results.push(no_denied_responses(history));
    }
    results.extend(history.final_state.processes.iter().map(|processes| {
        zero_limit(
            ["no proxy fails because of a certificate", "proxies failed because of a certificate"],
            &processes.certificate_errors,
        )
    }));
    results
}

/// Returns the client that waited longest for a response, and when. The time in which its own
/// sidecar was the target of a fault, or no instance was reachable, does not count.
pub(in crate::drill) fn longest_outage(
    history: &DrillHistory,
) -> Option<(&ProxyClientHistory, Range<Duration>)> {
    let longest = |client: &ProxyClientHistory| {
        let mut since = client.calls.first().map_or(Duration::ZERO, |call| call.start);
        let mut longest = since..since;
        for ProxyCall { start, end, result } in &client.calls {
            let UpstreamRoute { dc, sidecar, destination, .. } = &client.route;
            let is_target = history.was_unresponsive(sidecar, *start, *end)
                || history.was_unreachable(destination, dc, *start..*end);
            // Requests that hang end after the others have stopped.
            let until = (*end).min(history.ended);
            if !is_target && until.saturating_sub(since) > longest.end - longest.start {
                longest = since..until;
            }
            if is_target || result.is_ok() {
                since = *end;
            }
        }
        longest
    };
    let allowed = history.proxy_clients.iter().filter(|client| client.route.is_allowed);
    allowed
        .map(|client| (client, longest(client)))
        .max_by_key(|(_, outage)| outage.end - outage.start)
}

fn outage(history: &DrillHistory) -> Option<LimitResult> {
    let (client, period) = longest_outage(history)?;
    let longest = period.end - period.start;
    let silent = history.proxy_clients.iter().find(|it| it.route.is_allowed && it.calls.is_empty());
    let found = match silent {
        Some(silent) => Measurement::Missing(format!("no request was sent: {}", silent.route)),
        None => {
            let measured = format!("after {} ({})", format_seconds(longest), client.route);
            Measurement::of(longest <= OUTAGE_MAX, measured)
        }
    };
    let limit = format!("within {}", format_seconds(OUTAGE_MAX));
    let cause = history.load.explain(period, longest.saturating_sub(OUTAGE_MAX));
    let result = LimitResult::new("requests through proxies continue", limit, found);
    Some(result.failing_as("requests through proxies stopped").excused_by(cause))
}

fn no_unaffected_failures(history: &DrillHistory) -> LimitResult {
    let mut failed = Vec::new();
    let mut misrouted = Vec::new();
    let mut count = 0;
    for (route, call) in history.proxy_calls().filter(|(route, _)| route.is_allowed) {
        count += 1;
        let is_explained = || history.faults.iter().any(|it| it.explains_call(route, call));
        let at = history.seconds_since_fault(call.start);
        match &call.result {
            Ok(identity) if identity.service != route.destination => {
                misrouted.push(format!("{route} at {at:.1} s: {} responded", identity.service));
            }
            Err(reason) if !is_explained() => {
                failed.push((call.start..call.end, format!("{route} at {at:.1} s: {reason}")));
            }
            Ok(_) | Err(_) => {}
        }
    }
    let what = "no requests through proxies to unaffected services fail";
    if misrouted.is_empty() {
        let failure = "requests through proxies to unaffected services failed";
        none_in_time(history, [what, failure], failed, count)
    } else {
        none_of([what, "requests through proxies reached another service"], &misrouted, count)
    }
}

fn no_denied_responses(history: &DrillHistory) -> LimitResult {
    let mut reached = Vec::new();
    let mut count = 0;
    for (route, call) in history.proxy_calls().filter(|(route, _)| !route.is_allowed) {
        count += 1;
        let Ok(identity) = &call.result else { continue };
        let at = history.seconds_since_fault(call.start);
        let instance = &identity.instance;
        let dc = &identity.datacenter;
        reached.push(format!("{} reached {instance}.{dc} at {at:.1} s", route.sidecar));
    }
    let wording = ["no request reaches a denied service", "requests reached a denied service"];
    none_of(wording, &reached, count)
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;
    use crate::{
        demo_service::ServiceIdentity,
        drill::{
            history::ProcessFindings,
            sample::{self, ms},
        },
    };

    const OUTAGE: &str = "requests through proxies continue";
    const UNAFFECTED: &str = "no requests through proxies to unaffected services fail";

    /// A client that calls `api`, which runs in one datacenter, and fails during these seconds.
    fn client(from: &str, to: &str, failing: Range<u64>) -> ProxyClientHistory {
        let route = UpstreamRoute {
            dc: from.parse().unwrap(),
            sidecar: format!("sidecar-web-1.{from}"),
            source: "web".to_owned(),
            destination: "api".to_owned(),
            served_in: vec![to.parse().unwrap()],
            addr: ([127, 0, 0, 1], 10001).into(),
            is_allowed: true,
        };
        let service = "api".to_owned();
        let instance = "api-1".to_owned();
        let identity = ServiceIdentity { datacenter: to.parse().unwrap(), service, instance };
        let calls = (0..23).map(|second| ProxyCall {
            start: ms(second * 1000),
            end: ms(second * 1000 + 5),
            result: if failing.contains(&second) {
                Err("connection lost".to_owned())
            } else {
                Ok(identity.clone())
            },
        });
        ProxyClientHistory { route, calls: calls.collect() }
    }

    /// Returns the exceeded limits while dc2 is down from 10 s to 20 s.
    fn exceeded(client: ProxyClientHistory) -> Vec<String> {
        let mut history = DrillHistory { proxy_clients: vec![client], ..sample::history() };
        history.faults[0].affected.nodes.insert("sidecar-web-1.dc2".to_owned());
        evaluate(&history).into_iter().filter(|it| !it.is_met()).map(|it| it.what).collect()
    }

    #[test]
    fn requests_must_continue_within_five_seconds() {
        assert!(exceeded(client("dc1", "dc2", 10..14)).is_empty());
        assert_eq!(exceeded(client("dc1", "dc2", 10..16)), [OUTAGE]);
        assert_eq!(exceeded(client("dc1", "dc2", 15..23)), [OUTAGE, UNAFFECTED]);
    }

    #[test]
    fn a_killed_sidecar_is_no_outage() {
        assert!(exceeded(client("dc2", "dc1", 10..21)).is_empty());
    }

    #[test]
    fn a_failure_needs_a_fault_at_its_time_and_in_its_datacenters() {
        assert_eq!(exceeded(client("dc1", "dc2", 3..4)), [UNAFFECTED]);
        assert_eq!(exceeded(client("dc1", "dc1", 12..13)), [UNAFFECTED]);
    }

    #[test]
    fn a_response_of_another_service_is_a_failure() {
        let mut client = client("dc1", "dc2", 0..0);
        client.calls[12].result.as_mut().unwrap().service = "db".to_owned();
        assert_eq!(exceeded(client), [UNAFFECTED]);
    }

    #[test]
    fn a_denied_service_must_never_respond() {
        let denied = |failing| {
            let mut client = client("dc1", "dc2", failing);
            client.route.is_allowed = false;
            exceeded(client)
        };
        assert!(denied(0..23).is_empty());
        assert_eq!(denied(0..22), ["no request reaches a denied service"]);
    }

    #[test]
    fn a_warning_about_a_certificate_exceeds_its_limit() {
        let mut history = sample::history();
        history.proxy_clients.push(client("dc1", "dc2", 0..0));
        let certificate_errors = vec!["expired".to_owned()];
        history.final_state.processes =
            Some(ProcessFindings { certificate_errors, ..ProcessFindings::default() });
        assert!(!evaluate(&history).last().unwrap().is_met());
    }
}

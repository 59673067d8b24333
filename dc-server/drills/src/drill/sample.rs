//! A short history that meets all limits, for tests.

use std::{collections::BTreeSet, ops::Range, sync::Arc, time::Duration};

use answers::kv::KvEntry;
use base64::{Engine, engine::general_purpose::STANDARD};
use topology::{Datacenter, NodeRole};

use crate::drill::history::{
    AffectedTargets, AgentEndpoint, DrillHistory, ExpectationResult, FinalState, HealthObservation,
    InjectedFault, LockEndReason, LockHolding, LookupMethod, LookupResult, OperationKind,
    OperationOutcome, RecordedOperation, ServiceLookup,
};
use crate::drill::workload::TargetInstance;

pub(crate) fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

fn dc(name: &str) -> Datacenter {
    Datacenter::new(name).unwrap()
}

fn agent(from: &str) -> Arc<AgentEndpoint> {
    let http = ([127, 0, 0, 1], 8500).into();
    let label = format!("server-1.{from}");
    Arc::new(AgentEndpoint { dc: dc(from), label, role: NodeRole::Server, http, dns: None })
}

pub(crate) fn operation(
    from: &str,
    to: &str,
    kind: OperationKind,
    (start, end): (u64, u64),
    outcome: OperationOutcome,
) -> RecordedOperation {
    let key: Arc<str> = match kind {
        OperationKind::Register => "drill-visitor-1".into(),
        _ => format!("drill/{from}-0/{start}").into(),
    };
    let via = agent(from);
    let to = dc(to);
    let age = Duration::ZERO;
    RecordedOperation { via, to, kind, key, start: ms(start), end: ms(end), age, outcome }
}

pub(crate) fn lookup(method: LookupMethod, start: u64, result: LookupResult) -> ServiceLookup {
    let via = agent("dc1");
    let service = "web".into();
    ServiceLookup { via, service, method, start: ms(start), end: ms(start + 5), result }
}

pub(crate) fn instances(label: &str) -> LookupResult {
    LookupResult::Instances { labels: vec![label.into()], age: ms(300), answered: Some(true) }
}

/// An instance of `web` that callers in dc1 may use.
pub(crate) fn instance(at: &str) -> TargetInstance {
    let label = format!("web-1.{at}").into();
    let agent = format!("server-1.{at}");
    TargetInstance { dc: dc(at), service: "web".into(), label, agent, callers: vec![dc("dc1")] }
}

/// A client in dc1 holds a lock of dc2 for these seconds.
pub(crate) fn lock(session: &str, fence: u64, seconds: Range<u64>) -> LockHolding {
    LockHolding {
        dc: dc("dc2"),
        key: "drill/lock/remote",
        via: agent("dc1"),
        session: session.into(),
        fence,
        start: ms(seconds.start * 1000),
        renewed: ms(seconds.start * 1000),
        end: ms(seconds.end * 1000),
        end_reason: LockEndReason::NotRenewed,
    }
}

/// Health of dc2 as reported by dc1's server.
pub(crate) fn observation(at: u64, health: &str) -> HealthObservation {
    let server = "server-1.dc1".into();
    let by = dc("dc1");
    let of = dc("dc2");
    HealthObservation { at: ms(at), server, by, of, health: health.into() }
}

fn operations() -> Vec<RecordedOperation> {
    let error_outcome = |text: &str| OperationOutcome::Error { status: 500, text: text.to_owned() };
    let unreachable = "Remote DC has no server currently reachable";
    vec![
        operation("dc1", "dc2", OperationKind::Create, (9_000, 9_010), OperationOutcome::Done),
        operation("dc1", "dc2", OperationKind::Put, (11_000, 11_900), error_outcome(unreachable)),
        operation("dc1", "dc2", OperationKind::Put, (15_000, 15_010), error_outcome(unreachable)),
        operation("dc1", "dc1", OperationKind::Put, (15_000, 15_005), OperationOutcome::Done),
        operation("dc1", "dc1", OperationKind::Register, (15_000, 15_005), OperationOutcome::Done),
        operation(
            "dc2",
            "dc2",
            OperationKind::Put,
            (15_000, 15_001),
            error_outcome("No cluster leader"),
        ),
        operation("dc1", "dc2", OperationKind::Put, (21_100, 21_200), OperationOutcome::Done),
    ]
}

/// All processes of dc2 are killed at 10 s and restarted at 20 s.
pub(crate) fn history() -> DrillHistory {
    let operations = operations();
    let stored = |key: &str| KvEntry {
        key: key.to_owned(),
        value: Some(STANDARD.encode(key)),
        create_index: 7,
        modify_index: 7,
        ..KvEntry::default()
    };
    let labels: BTreeSet<String> = ["server-1.dc2", "web-1.dc2"].map(str::to_owned).into();
    let affected = AffectedTargets {
        nodes: labels.clone(),
        unresponsive: labels,
        leaderless: [(dc("dc2"), None)].into(),
        lost: [dc("dc2")].into(),
        ..AffectedTargets::default()
    };
    DrillHistory {
        datacenters: vec![dc("dc1"), dc("dc2")],
        locks: vec![lock("a", 7, 0..5)],
        faults: vec![InjectedFault {
            pauses: Vec::new(),
            what: "kill dc2".to_owned(),
            drains_in_steps: false,
            started_at: ms(9_990),
            injected_at: ms(10_000),
            cleared_at: Some(ms(20_000)),
            recovered_at: Some(ms(21_000)),
            affected,
        }],
        expectations: vec![ExpectationResult {
            state: super::script::ExpectedState::Health(
                "dc2".parse().unwrap(),
                vec![answers::status::Health::Lost],
            )
            .describe(),
            since: ms(10_000),
            limit: ms(5_000),
            met_at: Some(ms(13_000)),
            missing: String::new(),
        }],
        operations,
        shared_keys: [("dc1: drill/contest/0".to_owned(), Vec::new())].into(),
        lookups: vec![
            lookup(LookupMethod::Http, 9_000, instances("web-1.dc2")),
            lookup(LookupMethod::Dns, 14_000, instances("web-1.dc1")),
        ],
        observations: vec![
            observation(100, "healthy"),
            observation(13_000, "lost"),
            observation(20_800, "healthy"),
        ],
        final_state: FinalState {
            stored: [
                (dc("dc1"), vec![stored("drill/dc1-0/15000")]),
                (dc("dc2"), vec![stored("drill/dc1-0/9000"), stored("drill/dc1-0/21100")]),
            ]
            .into(),
            registered: [(dc("dc1"), ["drill-visitor-1".to_owned()].into())].into(),
            ..FinalState::default()
        },
        ended: ms(23_000),
        ..DrillHistory::default()
    }
}

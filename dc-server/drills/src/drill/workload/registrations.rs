//! A client that registers service instances at an agent of its datacenter and deregisters the
//! oldest, like deployments.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use api::drill::TEST_SERVICE;
use serde_json::json;

use super::{ANSWER_TIMEOUT, ClientContext, successful, ticker};
use crate::drill::history::{
    AgentEndpoint, DrillHistory, OperationKind, OperationOutcome, RecordedOperation,
};

const CHANGE_INTERVAL: Duration = Duration::from_millis(500);

/// Registered instances that are kept before the oldest is removed.
const INSTANCES_MIN: usize = 4;

/// Uses the first agent of a datacenter.
pub(super) async fn run(context: ClientContext, agents: Vec<Arc<AgentEndpoint>>) -> DrillHistory {
    let Some(via) = agents.first().cloned() else { return DrillHistory::default() };
    let mut tick = ticker(CHANGE_INTERVAL);
    let mut registered: VecDeque<Arc<str>> = VecDeque::new();
    let mut operations = Vec::new();
    let mut next = 0;
    while context.next_tick(&mut tick).await {
        let oldest = if registered.len() > INSTANCES_MIN { registered.pop_front() } else { None };
        let (kind, id) = match oldest {
            Some(oldest) => (OperationKind::Deregister, oldest),
            None => {
                next += 1;
                (OperationKind::Register, format!("{TEST_SERVICE}-{next:04}").into())
            }
        };
        let start = context.now();
        let outcome = change(&context, &via, kind, &id).await;
        match (kind, &outcome) {
            (OperationKind::Register, OperationOutcome::Done) => registered.push_back(id.clone()),
            (OperationKind::Register, _) | (_, OperationOutcome::Done) => (),
            // Retried with the next tick.
            _ => registered.push_front(id.clone()),
        }
        let end = context.now();
        let age = Duration::ZERO;
        let to = via.dc.clone();
        let operation =
            RecordedOperation { via: via.clone(), to, kind, key: id, start, end, age, outcome };
        context.live.record_request(&operation);
        operations.push(operation);
    }
    DrillHistory { operations, ..DrillHistory::default() }
}

async fn change(
    context: &ClientContext,
    via: &AgentEndpoint,
    kind: OperationKind,
    id: &str,
) -> OperationOutcome {
    let (path, body) = match kind {
        OperationKind::Deregister => (format!("/v1/agent/service/deregister/{id}"), String::new()),
        _ => {
            let body = json!({ "ID": id, "Name": TEST_SERVICE, "Port": 1 });
            ("/v1/agent/service/register".to_owned(), body.to_string())
        }
    };
    let answer = context.http.put(via.http, &path, body, ANSWER_TIMEOUT).await;
    successful(&answer).err().unwrap_or(OperationOutcome::Done)
}

//! The job that keeps `docker-compose up -d` from returning before the federation answers.
//!
//! It runs in a container on the networks of all datacenters, and again with each later `up`. By then, the user may have
//! changed an intention or taken an instance out on purpose. So it fails only if the agents do not answer, and waits for the
//! services of the plan just for a while.
//!
//! The datacenters start in any order. Lookups that have failed over meanwhile move back after the hold-down time, and the
//! job waits for that, too.

use std::time::Duration;

use answers::forecast::{FailoverReport, Reason};
use tokio::time::Instant;

use crate::{
    drill::forecast,
    http_client::HttpClient,
    load_monitor::LoadMonitor,
    poll::retry,
    processes::{layout::FederationLayout, progress::ProgressReporter, ready},
};

/// Compose has started all containers before the job.
const FEDERATION_TIMEOUT: Duration = Duration::from_secs(120);
const SERVICES_TIMEOUT: Duration = Duration::from_secs(30);

/// The default hold-down time and the steps of a return take a minute.
const RETURN_TIMEOUT: Duration = Duration::from_secs(90);

/// This job needs little processor time. If it waits for longer than this part of the time, the agents do not get theirs.
const WAITING_PART_MAX: f64 = 0.1;

const STARVED: &str = "The containers get too little processor time: stop other work on this machine and run docker-compose up -d \
                       again, or render the project with an optimised build";

const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug, thiserror::Error)]
#[error("the federation does not answer after {FEDERATION_TIMEOUT:?}: {missing}. {advice}")]
pub struct NoAnswerError {
    missing: String,
    advice: &'static str,
}

pub async fn until_ready(
    layout: &FederationLayout,
    progress: &dyn ProgressReporter,
) -> Result<(), NoAnswerError> {
    let client = &HttpClient::new();
    let federation = async || ready::check_federation(client, layout).await;
    let start = Instant::now();
    let monitor = LoadMonitor::start();
    if let Err(missing) = retry(FEDERATION_TIMEOUT, POLL_INTERVAL, federation).await {
        let waiting_part = monitor.since(start).waiting_part(Duration::ZERO..FEDERATION_TIMEOUT);
        let is_starved = waiting_part > WAITING_PART_MAX;
        let advice = if is_starved { STARVED } else { "Read the logs of the containers" };
        return Err(NoAnswerError { missing, advice });
    }
    progress.step("The federation answers.");

    let services = async || ready::check(client, layout).await;
    let returns = async || check_returns(client, layout).await;
    let settled = async {
        retry(SERVICES_TIMEOUT, POLL_INTERVAL, services).await?;
        retry(RETURN_TIMEOUT, POLL_INTERVAL, returns).await
    };
    match settled.await {
        Ok(()) => progress.step("All services are as the plan describes them."),
        Err(summary) => {
            progress.step(&format!("Warning: the services differ from the plan: {summary}"))
        }
    }
    Ok(())
}

/// Fails while lookups are going to move back without an operator.
async fn check_returns(client: &HttpClient, layout: &FederationLayout) -> Result<(), String> {
    let Some(server) = layout.servers().next() else { return Ok(()) };
    let answer = client.get(server.http(), "/v1/federation/failover", ANSWER_TIMEOUT).await.ok();
    let report: Option<FailoverReport> = answer.and_then(|answer| answer.json());
    let report = report.filter(|report| report.unknown.is_empty());
    let report = report.ok_or("not all datacenters say where their lookups go")?;

    for service in &report.services {
        for caller in &service.callers {
            let is_drained = caller.answers.reason == Reason::Drained;
            let pending = caller.answers.pending_return.as_ref();
            if let Some(pending) = pending.filter(|it| !it.needs_operator && !is_drained) {
                return Err(forecast::describe_return(service, caller, pending));
            }
        }
    }
    Ok(())
}

//! The job that keeps `docker-compose up -d` from returning before the federation answers.
//!
//! It runs in a container on the networks of all datacenters, and again with each later `up`. By then, the user may have
//! changed an intention or taken an instance out on purpose. So it fails only if the agents do not answer, and waits for the
//! services of the plan just for a while.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::{
    http_client::HttpClient,
    processes::{layout::FederationLayout, progress::ProgressReporter, ready},
};

/// Compose has started all containers before the job.
const FEDERATION_TIMEOUT: Duration = Duration::from_secs(120);
const SERVICES_TIMEOUT: Duration = Duration::from_secs(30);

const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug, thiserror::Error)]
#[error(
    "the federation does not answer after {FEDERATION_TIMEOUT:?}: {0}. Read the logs of the containers"
)]
pub struct NoAnswerError(String);

pub async fn until_ready(
    layout: &FederationLayout,
    progress: &dyn ProgressReporter,
) -> Result<(), NoAnswerError> {
    let client = &HttpClient::new();
    let federation = async || ready::check_federation(client, layout).await;
    retry(FEDERATION_TIMEOUT, federation).await.map_err(NoAnswerError)?;
    progress.step("The federation answers.");

    let services = async || match ready::check(client, layout).await {
        (true, _) => Ok(()),
        (false, summary) => Err(summary),
    };
    match retry(SERVICES_TIMEOUT, services).await {
        Ok(()) => progress.step("All services are as the plan describes them."),
        Err(summary) => {
            progress.step(&format!("Warning: the services differ from the plan: {summary}"))
        }
    }
    Ok(())
}

/// Returns the last error if the check has not passed in time.
async fn retry(
    timeout: Duration,
    check: impl AsyncFn() -> Result<(), String>,
) -> Result<(), String> {
    let deadline = Instant::now() + timeout;
    loop {
        let result = check().await;
        if result.is_ok() || Instant::now() >= deadline {
            return result;
        }
        sleep(POLL_INTERVAL).await;
    }
}

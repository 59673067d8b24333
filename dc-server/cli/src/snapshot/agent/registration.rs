//! Registers the snapshot agent as a service, whose checks show its health.
//!
//! | check | registered by | critical |
//! | --- | --- | --- |
//! | Consul Snapshot Agent Alive | each agent | the process does not run |
//! | Consul Snapshot Agent Saving Snapshots | the agent that saves snapshots | the last snapshot failed |
//!
//! The names are those of Consul. Both are TTL checks. An agent that could not save snapshots stays
//! critical until it has saved one, also while another agent saves them.

use std::{convert::Infallible, time::Duration};

use api::catalog::{CheckStatus, SAVING_SNAPSHOTS};
use bytes::Bytes;
use client::{AgentConnection, ApiRequest};
use hyper::Method;
use primitives::duration;
use serde_json::{Value, json};
use tokio::{sync::watch, time::sleep};
use tracing::{info, warn};

use super::{REQUEST_TIMEOUT, settings::Settings};

/// Interval of the reports.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// TTL of the checks: two reports may be lost.
const TTL: Duration = Duration::from_secs(35);

/// What an agent does.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum SavingStatus {
    /// Another agent saves the snapshots.
    Standby,
    /// This agent saves the snapshots, or has failed to do so.
    Leader {
        /// The result of the last one.
        health: CheckStatus,
        output: String,
    },
}

impl SavingStatus {
    /// Updates the status when the agent has lost or released the lock. Returns whether it changed.
    pub(super) fn end_leadership(&mut self) -> bool {
        let is_failing = matches!(self, Self::Leader { health: CheckStatus::Critical, .. });
        if !is_failing {
            *self = Self::Standby;
        }
        !is_failing
    }
}

pub(super) struct Registration {
    agent: AgentConnection,
    service: String,
    deregister_after: Option<Duration>,
    /// The registered checks; `None` if the service is not registered.
    registered: Option<Vec<String>>,
}

/// The result of a check.
#[derive(Debug, PartialEq, Eq)]
struct CheckReport {
    id: String,
    name: &'static str,
    status: CheckStatus,
    output: String,
}

impl Registration {
    pub(super) fn new(agent: AgentConnection, settings: &Settings) -> Self {
        let service = settings.service.clone();
        let deregister_after = settings.deregister_after;
        Self { agent, service, deregister_after, registered: None }
    }

    /// Registers the service, and reports each status and that the process runs.
    pub(super) async fn run(&mut self, mut statuses: watch::Receiver<SavingStatus>) -> Infallible {
        let mut is_failing = false;
        loop {
            let reports = reports(&self.service, &statuses.borrow_and_update());
            match self.report(&reports).await {
                Ok(()) if is_failing => info!("the agent accepts reports about the health again"),
                Ok(()) => {}
                Err(error) if !is_failing => {
                    warn!(error = format!("{error:#}"), "could not report the health to the agent");
                }
                Err(_) => {}
            }
            is_failing = self.registered.is_none();
            tokio::select! {
                Ok(()) = statuses.changed() => {}
                () = sleep(REPORT_INTERVAL) => {}
            }
        }
    }

    async fn report(&mut self, reports: &[CheckReport]) -> anyhow::Result<()> {
        let ids: Vec<String> = reports.iter().map(|report| report.id.clone()).collect();
        // After an error, the agent may have lost the registration.
        if self.registered.take().as_ref() != Some(&ids) {
            let body = registration(&self.service, reports, self.deregister_after);
            let query = [("replace-existing-checks", "true")];
            self.put("/v1/agent/service/register", &query, &body).await?;
        }
        for CheckReport { id, status, output, .. } in reports {
            let body = json!({ "Status": status, "Output": output });
            self.put(&format!("/v1/agent/check/update/{id}"), &[], &body).await?;
        }
        self.registered = Some(ids);
        Ok(())
    }

    /// Removes the service at the end of the process.
    pub(super) async fn remove(mut self) {
        let path = format!("/v1/agent/service/deregister/{}", self.service);
        if let Err(error) = self.put(&path, &[], &Value::Null).await {
            warn!(error = format!("{error:#}"), "could not deregister the service");
        }
    }

    async fn put(
        &mut self,
        path: &str,
        query: &[(&str, &str)],
        body: &Value,
    ) -> anyhow::Result<()> {
        let body = if body.is_null() { Bytes::new() } else { body.to_string().into() };
        let request = ApiRequest { method: Method::PUT, path, query, body };
        self.agent.send(request, REQUEST_TIMEOUT).await?.ok().map(drop)
    }
}

/// Returns the results of all checks that a status implies.
fn reports(service: &str, status: &SavingStatus) -> Vec<CheckReport> {
    let mut reports = vec![CheckReport {
        id: format!("{service}:alive"),
        name: "Consul Snapshot Agent Alive",
        status: CheckStatus::Passing,
        output: String::new(),
    }];
    if let SavingStatus::Leader { health, output } = status {
        reports.push(CheckReport {
            id: format!("{service}:saving"),
            name: SAVING_SNAPSHOTS,
            status: *health,
            output: output.clone(),
        });
    }
    reports
}

fn registration(
    service: &str,
    reports: &[CheckReport],
    deregister_after: Option<Duration>,
) -> Value {
    let check = |report: &CheckReport| {
        let mut check = json!({
            "CheckID": report.id,
            "Name": report.name,
            "TTL": duration::format(TTL),
            "Status": report.status,
        });
        // A service whose snapshots fail must remain visible.
        if let Some(after) = deregister_after.filter(|_| report.id.ends_with(":alive")) {
            check["DeregisterCriticalServiceAfter"] = duration::format(after).into();
        }
        check
    };
    let checks: Vec<Value> = reports.iter().map(check).collect();
    json!({ "ID": service, "Name": service, "Checks": checks })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failing() -> SavingStatus {
        SavingStatus::Leader { health: CheckStatus::Critical, output: "disk full".to_owned() }
    }

    #[test]
    fn only_the_saving_agent_has_a_check_for_its_snapshots() {
        let ids = |status| reports("s", &status).into_iter().map(|it| (it.id, it.status));
        let alive = ("s:alive".to_owned(), CheckStatus::Passing);
        assert!(ids(SavingStatus::Standby).eq([alive.clone()]));
        assert!(ids(failing()).eq([alive, ("s:saving".to_owned(), CheckStatus::Critical)]));
    }

    #[test]
    fn an_agent_that_gives_up_stays_critical() {
        let mut status = failing();
        assert!(!status.end_leadership());
        assert_eq!(status, failing());
        let output = String::new();
        let mut status = SavingStatus::Leader { health: CheckStatus::Passing, output };
        assert!(status.end_leadership());
        assert_eq!(status, SavingStatus::Standby);
    }

    #[test]
    fn failing_snapshots_do_not_deregister_the_service() {
        let reports = reports("s", &failing());
        let body = registration("s", &reports, Some(Duration::from_secs(3600)));
        let after = |check: usize| &body["Checks"][check]["DeregisterCriticalServiceAfter"];
        assert_eq!((after(0).as_str(), after(1).as_str()), (Some("1h0m0s"), None));
    }
}

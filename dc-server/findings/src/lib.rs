//! Turns the facts that servers report into findings: what is wrong, who is affected, where the traffic goes now, and
//! what to do. Pure functions. The commands and the web UI only print the result.
//!
//! ```text
//! StatusReport ─▶ 1. down                     Which services are down for their callers?
//!                 2. causes, services         Which lookups have moved, and which instances have failed?
//!                 3. datacenters, links, membership, servers, storage, agents, warnings, policies, drains
//!                                             What is wrong with Causeway, and what would hurt at the next failure?
//! ```
//!
//! Shares and their reasons are never calculated here. A symptom is left out if the finding for its cause covers it.
//!
//! No finding means OK, so nothing may be overlooked by default: every reason and state is matched exhaustively, and is
//! normal, planned or a problem. A value that this version does not know is a problem.
//!
//! The texts quote user input, such as service names, so the command line and the UI must escape them.

mod agents;
mod causes;
mod datacenters;
mod down;
pub mod drains;
pub mod facts;
mod finding;
mod links;
pub mod lookups;
pub mod membership;
mod no_report;
pub mod overview;
mod policies;
mod servers;
mod services;
mod storage;
#[cfg(test)]
mod tests;
mod warnings;
mod witnesses;
pub mod wording;

use answers::{failure::Failure, report::StatusReport, status::Health};
use serde::Serialize;

pub use self::finding::{Finding, Since, State, Step, Topic};

/// What a token needs for a complete status.
pub const PERMISSIONS: &str = "operator:read, service:read and node:read";

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct Summary {
    pub state: State,
    pub headline: String,
    /// The datacenter of the server that has answered; empty if none has.
    pub datacenter: String,
    pub server: String,
    /// The most urgent first, and causes before their effects.
    pub problems: Vec<Finding>,
    /// The last backups, and what else is known if there are no problems.
    pub facts: Vec<Note>,
    /// What could not be read, and why.
    pub missing: Vec<Note>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct Note {
    pub subject: String,
    pub text: String,
}

impl Summary {
    pub fn new(report: &StatusReport) -> Self {
        let problems = find_all(report);
        let missing = overview::missing(report);
        let state = match problems.first().map_or(State::Healthy, |problem| problem.state) {
            State::Healthy | State::Planned if !missing.is_empty() => State::Unknown,
            state => state,
        };

        let status = &report.status;
        let members = status.datacenters.iter().filter(|dc| *dc.effective_health() != Health::Left);
        let headline = match (problems.first(), members.count()) {
            (Some(problem), _) => problem.title.clone(),
            (None, _) if !missing.is_empty() => "The state is only partly known".to_owned(),
            (None, 1) => format!("{} is healthy", status.datacenter),
            (None, 2) => "Both datacenters are healthy".to_owned(),
            (None, all) => format!("All {all} datacenters are healthy"),
        };

        let mut facts = Vec::new();
        if problems.is_empty() {
            facts = overview::all_clear(report, missing.is_empty());
        }
        facts.push(overview::backups(report));
        let datacenter = status.datacenter.clone();
        Self {
            state,
            headline,
            datacenter,
            server: status.server.clone(),
            problems,
            facts,
            missing,
        }
    }

    /// Returns the status of an agent in `dc` that cannot get a report from any server.
    pub fn without_report(dc: &str, failure: Failure, reason: &str) -> Self {
        let problem = no_report::find(dc, failure, reason);
        Self {
            state: problem.state,
            headline: problem.title.clone(),
            datacenter: String::new(),
            server: String::new(),
            problems: vec![problem],
            facts: Vec::new(),
            missing: Vec::new(),
        }
    }
}

impl Note {
    fn new(subject: impl Into<String>, text: impl Into<String>) -> Self {
        Self { subject: subject.into(), text: text.into() }
    }
}

fn find_all(report: &StatusReport) -> Vec<Finding> {
    let mut all = down::find(report);
    all.extend(storage::find(report));
    all.extend(datacenters::find(report));
    all.extend(servers::failed(report));
    all.extend(membership::find(report));
    all.extend(links::find(report));
    all.extend(agents::find(report));
    all.extend(warnings::find(report));
    all.extend(services::find(report));
    all.extend(policies::find(report));
    let drains = report
        .drains
        .iter()
        .filter(|drain| !datacenters::is_switched_off(report, &drain.datacenter));
    all.extend(drains.map(|drain| drains::describe(report, drain)));
    all.extend(servers::two_voters(report));
    all.sort_by_key(|finding| finding.state);
    all
}

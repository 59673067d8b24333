//! `status`: what is wrong, who is affected and what to do. The crate `findings` has the judgement; this command reads
//! the facts, and prints the result.

mod format;

use std::{io::Write, time::Duration};

use answers::{failure::Failure, readiness::ReadinessReport, report::StatusReport};
use anyhow::{anyhow, bail};
use client::{AgentConnection, ApiRequest};
use findings::{Finding, Note, PERMISSIONS, State, Summary, overview};
use hyper::StatusCode;
use time::OffsetDateTime;
use tokio::{runtime::Runtime, time::sleep};

pub(crate) use self::format::brief;
use self::format::{answer_width, format_summary};
use crate::{
    CliCommand, FORMAT, Invocation, api_client::ApiClient, document::Document,
    response::ReadResponse,
};

pub(super) const COMMAND: CliCommand = CliCommand {
    name: "status",
    about: "Show what is wrong, who is affected and what to do",
    help: "Shows for each problem in any datacenter what is wrong, who is affected, where the\n\
           traffic goes now and what to do, the most urgent first. Changes nothing. A lookup is\n\
           an application's request for the addresses of a service.\n\n    \
           $ % status\n    \
           $ % status -watch\n\n\
           Exits with 0 if all is healthy or as planned, with 2 if something is wrong, with 3 if\n\
           the state is only partly known, and with 1 if the agent cannot be asked. With ACLs,\n\
           the token needs operator:read, service:read and node:read.",
    flags: flags! {
        "watch" => "Print the status again whenever it changes, until interrupted. JSON has one line for each status.",
        FORMAT,
    },
    ..CliCommand::for_agent(run)
};

/// Exit codes, as for `federation ready`.
const PROBLEM: u8 = 2;
const INCOMPLETE: u8 = 3;

/// As often as an open web UI.
const WATCH_INTERVAL: Duration = Duration::from_secs(3);

const REPORT: &str = "/v1/federation/report";

/// For a request that the agent answers by itself. It tells a dead agent from one that waits for its servers.
const AGENT_TIMEOUT: Duration = Duration::from_secs(5);

/// Longer than an agent waits for its servers, so that the answer has the agent's own reason.
const SERVERS_TIMEOUT: Duration = Duration::from_secs(30);

/// Reads the status from an agent. An agent without servers is a finding, but an agent that does not answer, or that
/// rejects the token, is an error.
pub async fn read(agent: &mut AgentConnection) -> anyhow::Result<Summary> {
    let silent =
        |error| anyhow!("{error:#}\nIf this agent is down, ask another one with -http-addr.");
    agent.send(ApiRequest::get("/v1/agent/version", &[]), AGENT_TIMEOUT).await.map_err(silent)?;
    let response = agent
        .send(ApiRequest::get(REPORT, &[("stale", "")]), SERVERS_TIMEOUT)
        .await
        .map_err(silent)?;
    if !response.status.is_success() {
        return without_report(response.status, String::from_utf8_lossy(&response.body).trim());
    }

    let report: StatusReport = response.json()?;
    let mut summary = Summary::new(&report);
    if summary.problems.is_empty() && overview::has_readiness(&report.status) {
        summary.facts.extend(next_failure(agent, &report).await);
    }
    Ok(summary)
}

fn without_report(status: StatusCode, reason: &str) -> anyhow::Result<Summary> {
    match Failure::of(status.as_u16(), reason) {
        failure if failure == Failure::UncheckedToken || status.is_server_error() => {
            Ok(Summary::without_report("this datacenter", failure, reason))
        }
        _ if matches!(status, StatusCode::FORBIDDEN | StatusCode::UNAUTHORIZED) => {
            bail!(
                "{reason}\nUse -token-file or CONSUL_HTTP_TOKEN with a token that has {PERMISSIONS}."
            )
        }
        _ if status == StatusCode::NOT_FOUND => {
            bail!("this agent has no {REPORT}: ask it with the program of its own version")
        }
        _ => bail!("{reason}"),
    }
}

async fn next_failure(agent: &mut AgentConnection, report: &StatusReport) -> Option<Note> {
    let request = ApiRequest::get("/v1/federation/readiness", &[("findings", "0")]);
    let response = agent.send(request, SERVERS_TIMEOUT).await;
    let mut note = match response.and_then(|response| response.json::<Vec<ReadinessReport>>()) {
        Ok(mut reports) => {
            overview::retain_present(&report.status, &mut reports);
            overview::next_failure(Ok(&reports))
        }
        Err(error) => overview::next_failure(Err(&format!("{error:#}"))),
    }?;
    note.text.push_str(" For the reasons, run `causeway federation ready`.");
    Some(note)
}

/// Prints the `wanted` findings below the tables of another command. These tables need fewer permissions than the findings, and
/// matter most during an outage, so no error here fails the command.
pub(crate) fn print_findings(
    call: &mut Invocation<'_>,
    client: &mut ApiClient,
    wanted: impl Fn(&Finding) -> bool,
) -> anyhow::Result<()> {
    let response = client.get(REPORT, &[("stale", "")]);
    if response.as_ref().is_ok_and(|response| response.status == StatusCode::FORBIDDEN) {
        return Ok(());
    }
    match response.read_json("Could not check for problems") {
        Ok(report) => {
            for finding in Summary::new(&report).problems.iter().filter(|finding| wanted(finding)) {
                call.show(Document::from("\n") + brief(call, finding))?;
            }
        }
        Err(error) => writeln!(call.io.err, "{error}")?,
    }
    Ok(())
}

fn run(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    let is_json = call.wants_json()?;
    let (runtime, mut agent) = call.client()?.into_parts();
    if call.args.is_set("watch") {
        return watch(call, &runtime, &mut agent);
    }

    let summary = runtime.block_on(read(&mut agent));
    let summary = summary.map_err(|error| anyhow!("Error reading the status: {error}"))?;
    call.exit_code = exit_code(summary.state);
    if is_json {
        return call.print_json(&serde_json::to_value(&summary)?);
    }
    call.show(format_summary(&summary, answer_width(call)))
}

fn exit_code(state: State) -> u8 {
    match state {
        State::Healthy | State::Planned => 0,
        State::Warning | State::Critical => PROBLEM,
        State::Unknown => INCOMPLETE,
    }
}

/// Continues after errors, because agents restart during an incident.
fn watch(
    call: &mut Invocation<'_>,
    runtime: &Runtime,
    agent: &mut AgentConnection,
) -> anyhow::Result<()> {
    let mut printed = None;
    loop {
        let summary = runtime.block_on(read(agent)).map_err(|error| error.to_string());
        let (hour, minute, second) = OffsetDateTime::now_utc().to_hms();
        let clock = format!("{hour:02}:{minute:02}:{second:02} UTC");

        let news = Some(summary.clone().map(without_evidence));
        if news != printed {
            call.io.out.end_progress()?;
            match &summary {
                Ok(summary) if call.wants_json()? => call.print(serde_json::to_string(summary)?)?,
                Ok(summary) => {
                    let document = format_summary(summary, answer_width(call));
                    call.show(Document::from(format!("--- {clock}\n")) + document + "\n")?;
                }
                Err(error) => writeln!(call.io.err, "{clock} Error reading the status: {error}")?,
            }
            printed = news;
        }

        call.io.out.progress(&format!("Last checked at {clock}. Press Ctrl-C to stop."))?;
        runtime.block_on(async { sleep(WATCH_INTERVAL).await });
    }
}

/// Removes what changes without being news: the evidence has ages and measurements, and any server may answer.
fn without_evidence(mut summary: Summary) -> Summary {
    summary.server.clear();
    for problem in &mut summary.problems {
        problem.since = None;
        problem.evidence.clear();
        problem.details.clear();
    }
    summary
}

#[cfg(test)]
mod tests {
    use super::{format::tests::lost, *};

    #[test]
    fn a_growing_age_is_no_news() {
        assert_eq!(without_evidence(lost("7 s ago")), without_evidence(lost("10 s ago")));
    }

    #[test]
    fn scripts_can_tell_problems_from_missing_facts() {
        assert_eq!(State::ALL.map(exit_code), [2, 2, 3, 0, 0]);
    }

    #[test]
    fn missing_servers_are_a_finding_but_a_denied_token_is_an_error() {
        let state = |status| without_report(status, "reason").ok().map(|summary| summary.state);
        assert_eq!(state(StatusCode::INTERNAL_SERVER_ERROR), Some(State::Critical));
        assert_eq!(state(StatusCode::FORBIDDEN), None);
    }
}

//! `causeway drill practice`: lookups of a real federation behave as if a datacenter were lost, while
//! clients record what they see.

use std::{env, net::SocketAddr, time::Duration};

use answers::{
    OpenEnum,
    callers::{CallerVerdict, GUIDE},
    drain::{DrainAnswer, DrainStatus},
    readiness::{Finding, PracticeResult},
};
use anyhow::{Context, anyhow, bail};
use cli::interrupt::Interrupt;
use drills::{
    http_client::HttpClient,
    processes::progress::ProgressReporter,
    report::{DrillReport, LimitResult, Measurement},
};
use host::log::escape::escape;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use primitives::duration;
use tokio::time::sleep;
use topology::drain::{DrainState, PracticeOutcome};

use super::{DrillContext, against};

const DEFAULT_AGENT: &str = "http://127.0.0.1:8500";

const DEFAULT_DURATION: &str = "30m";

const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Number of polls without an answer after which the practice counts as ended.
const FAILURES_MAX: usize = 30;

/// How long to wait for the result after the clients have stopped.
const RESULT_POLLS: usize = 30;

const NO_SERVICES: &str = "the agents show no healthy service to look up. Name an agent that has callers with -against; \
                           with ACLs, the token needs service:read and node:read";

pub(super) async fn run(
    context: &DrillContext<'_>,
    dc: &str,
    urls: &[&str],
    interrupt: &mut Interrupt,
) -> anyhow::Result<DrillReport> {
    let configured = env::var_os("CONSUL_HTTP_ADDR").and_then(|address| address.into_string().ok());
    let default = configured.as_deref().filter(|address| !address.is_empty());
    let default = default.unwrap_or(DEFAULT_AGENT);
    let urls = if urls.is_empty() { vec![default] } else { urls.to_vec() };
    // This fails before anything has moved if the token does not permit the clients of the drill.
    let federation = against::discover(context, &urls).await?;
    let Some(agent) = federation.agents.first().copied() else { bail!("no agent: set -against") };
    let practice = Practice { http: federation.http.clone(), agent, dc };
    let before = practice.result().await?;
    if federation.targets.services.is_empty() {
        context.progress.step(&format!("Warning: the practice will not pass: {NO_SERVICES}."));
    }
    practice.start(context).await?;
    context.progress.step(&format!("the practice has begun: lookups behave as if {dc} were lost"));
    // The servers have accepted the duration.
    let expected =
        duration::parse(context.args.value("for").unwrap_or(DEFAULT_DURATION)).unwrap_or_default();
    let about = "Lookups behave as if a datacenter were lost";
    let end = async {
        let mut failures = 0;
        while failures < FAILURES_MAX {
            match practice.is_active().await {
                Ok(true) => failures = 0,
                Ok(false) => break,
                // The agent may be restarting.
                Err(_) => failures += 1,
            }
            sleep(POLL_INTERVAL).await;
        }
    };
    let report =
        against::monitor(context, &federation, ("practice", about), interrupt, expected, end).await;
    let ended = practice.end().await.with_context(|| {
        format!("the practice may still be running: end it with `causeway federation return {dc}`")
    });
    let mut report = ended.and(report)?;
    if federation.targets.services.is_empty() {
        let found = Measurement::Missing(NO_SERVICES.to_owned());
        report.add_limits([LimitResult::new("no service lookup fails", "0", found)]);
    }

    for _ in 0..RESULT_POLLS {
        let latest = practice.result().await?;
        if let Some(result) = latest.filter(|result| Some(result) != before.as_ref()) {
            report.add_limits([limit(dc, &result)]);
            report.limits.rotate_right(1);
            report.answers.extend(describe_callers(dc, &result, before.as_ref()));
            return Ok(report);
        }
        sleep(POLL_INTERVAL).await;
    }
    Err(anyhow!("the practice has ended without a result"))
}

/// A practice through an agent.
struct Practice<'a> {
    http: HttpClient,
    agent: SocketAddr,
    dc: &'a str,
}

impl Practice<'_> {
    async fn start(&self, context: &DrillContext<'_>) -> anyhow::Result<()> {
        let value = |name: &str| context.args.value(name);
        let mut query = format!("practice&expires={}", value("for").unwrap_or(DEFAULT_DURATION));
        let lists = context.args.values("check").map(|check| ("check", check));
        for (name, text) in lists.chain(value("override").map(|rules| ("override", rules))) {
            query.push_str(&format!("&{name}={}", utf8_percent_encode(text, NON_ALPHANUMERIC)));
        }
        let answer = self.put("drain", &query).await.context("the practice was not started")?;
        if answer.drain.is_some() {
            return Ok(());
        }
        let objections = answer.objections.iter().map(|objection| {
            let Finding { rule, subject, text, .. } = objection;
            format!("\n  {rule}: {subject} {text}")
        });
        let objections: String = objections.collect();
        bail!("the practice was not started; override a rule with -override=RULE:{objections}")
    }

    async fn end(&self) -> anyhow::Result<()> {
        if self.is_active().await? {
            self.put("return", "now").await?;
        }
        Ok(())
    }

    async fn put(&self, action: &str, query: &str) -> anyhow::Result<DrainAnswer> {
        let path = format!("/v1/federation/{action}/{}?{query}", self.dc);
        let answer = self.http.put(self.agent, &path, "", ANSWER_TIMEOUT).await?;
        let answer = answer.ok().map_err(|reason| anyhow!("{reason}"))?;
        Ok(serde_json::from_slice(&answer.body)?)
    }

    /// Returns the last drain of the datacenter; `None` if there was none.
    async fn drain(&self) -> anyhow::Result<Option<DrainStatus>> {
        let answer = self.http.get(self.agent, "/v1/federation/drain", ANSWER_TIMEOUT).await?;
        let answer = answer.ok().map_err(|reason| anyhow!("{reason}"))?;
        let drains: Vec<DrainStatus> = serde_json::from_slice(&answer.body)?;
        Ok(drains.into_iter().find(|drain| drain.datacenter == self.dc))
    }

    /// Returns whether lookups behave as if the datacenter were lost, or may do so.
    async fn is_active(&self) -> anyhow::Result<bool> {
        let state = self.drain().await?.unwrap_or_default().state;
        Ok(state != DrainState::Returned && state != DrainState::Returning)
    }

    /// Returns the result of the last practice; `None` if there was none.
    async fn result(&self) -> anyhow::Result<Option<PracticeResult>> {
        Ok(self.drain().await?.and_then(|drain| drain.practised))
    }
}

fn limit(dc: &str, result: &PracticeResult) -> LimitResult {
    let PracticeResult { outcome, reason, .. } = result;
    let separator = if reason.is_empty() { "" } else { ": " };
    let text = format!("{outcome}{separator}{reason}");
    let found = match outcome {
        OpenEnum::Known(PracticeOutcome::Passed) => Measurement::Within(text),
        OpenEnum::Known(PracticeOutcome::Failed) => Measurement::Beyond(text),
        _ => Measurement::Missing(text),
    };
    LimitResult::new(format!("the loss of {dc} is practised"), "passed", found).as_headline()
}

/// Says who has not followed the lookups. That is no limit: the caller may still reconnect after a real loss.
fn describe_callers(
    dc: &str,
    result: &PracticeResult,
    before: Option<&PracticeResult>,
) -> Vec<String> {
    let Some(callers) = &result.callers else {
        return vec![format!(
            "It is unknown whether callers followed: {dc} has not reported them."
        )];
    };
    // A practice that was ended at once keeps the earlier list.
    let is_inherited = result.outcome != PracticeOutcome::Passed
        && before.is_some_and(|before| before.callers == result.callers);
    let when = if is_inherited { "In the practice before" } else { "At the end" };

    let lines = callers.lines(usize::MAX).into_iter();
    let mut answers =
        Vec::from_iter(lines.map(|(label, text)| format!("{when}, {label}: {}.", escape(&text))));
    if callers.verdict() == CallerVerdict::Seen {
        answers.push(format!(
            "Some callers did not follow the lookups, and may fail if {dc} is lost: see {GUIDE}."
        ));
    }
    answers
}

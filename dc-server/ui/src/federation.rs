//! The start page. Its first screen has the most urgent finding beside a picture of the traffic. The affected
//! services, the latest incidents and the state of each datacenter follow.

use answers::{agent::Member, forecast::LookupOutcome, report::StatusReport};
use findings::{Note, State, Summary, overview};
use maud::{Markup, html};
use topology::MemberStatus;

use crate::{
    api::PageError,
    datacenters,
    document::{Context, Page, Section, sign_in_url, table},
    error_rates, failover, finding,
    health::badge,
    links::{Url, encode},
    readiness, timeline, traffic_map,
};

/// Rows in each table. The page "What if" has all services.
const ROWS_SHOWN: usize = 8;

pub(crate) async fn page(cx: &Context<'_>) -> Result<Page, PageError> {
    let status = match cx.federation().await {
        Ok(status) => status,
        Err(error) if error.is_denied() => return Err(error.clone()),
        Err(error) => return Ok(without_servers(cx, error).await),
    };
    let (report, readiness, incidents) = tokio::join!(
        cx.api.poll::<StatusReport>(Url::new("/v1/federation/report").with("stale", "")),
        readiness::read(cx.api, status),
        timeline::recent(cx),
    );
    let report = report?;
    let summary = Summary::new(&report);
    let class = class(summary.state);
    let content = html! {
        h1 class={ "state " (class) } { (summary.headline) }
        div.overview {
            div {
                div class={ "notice " (class) } {
                    @if report.filtered { (hidden_services(cx)) }
                    @if let Some(first) = summary.problems.first() { (finding::show(cx, first)) }
                    @else { (all_clear(&summary, &readiness)) }
                }
                (further_findings(cx, &summary))
                @for Note { subject, text } in overview::unanswered(&report) {
                    p.notice.warning { "This page cannot show " (subject) ": " (text) }
                }
            }
            (traffic_map::draw(&report, &summary))
        }
        (services(cx, &report))
        (error_rates::show(cx, &report.errors, ROWS_SHOWN))
        (incidents)
        (readiness::section(cx, &readiness))
        (datacenters::sections(cx, &report))
    };
    Ok(Page::new(Section::Federation, summary.headline, content))
}

fn class(state: State) -> &'static str {
    if state == State::Unknown { "warning" } else { state.as_str() }
}

/// A critical finding is never folded.
fn further_findings(cx: &Context<'_>, summary: &Summary) -> Markup {
    html! {
        @for further in summary.problems.iter().skip(1) {
            @let class = class(further.state);
            details class={ "notice " (class) } id=(encode(&further.title)) open[further.state == State::Critical] {
                summary { "Also: " (badge(class, &further.title)) }
                (finding::show(cx, further))
            }
        }
    }
}

fn hidden_services(cx: &Context<'_>) -> Markup {
    html! {
        p {
            b {
                @if cx.request.token().is_empty() { "Without a token, services may be hidden." }
                @else { "Your token hides services or their details." }
                " Their state is unknown."
            }
            " To see them, " a href=(sign_in_url(cx)) { "sign in" } " with " code { "service:read" } " and " code { "node:read" } "."
        }
    }
}

fn all_clear(summary: &Summary, readiness: &readiness::Reports) -> Markup {
    let next = overview::next_failure(readiness.as_deref().map_err(|error| &*error.text));
    html! {
        dl.facts {
            @for Note { subject, text } in &summary.facts { div { dt { (subject) } dd { (text) } } }
            @if let Some(Note { subject, text }) = next {
                div { dt { (subject) } dd { b { (text) } " " a href="#readiness" { "See the reasons" } "." } }
            }
        }
    }
}

/// Lists the lookups of real callers that fail, leave their datacenter, or have a blocked path; the worst first.
fn services(cx: &Context<'_>, report: &StatusReport) -> Markup {
    let mut notable = Vec::from_iter(report.lookups.iter().filter(|lookup| {
        let caller = &lookup.caller;
        (lookup.asked && caller.outcome.is_notable()) || !caller.answers.failed_paths.is_empty()
    }));
    notable.sort_by_key(|it| {
        (it.caller.outcome != LookupOutcome::Nowhere, failover::is_as_configured(&it.caller))
    });
    html! {
        @if !notable.is_empty() {
            section aria-labelledby="services" {
                h2 #services { "Services to watch" }
                (failover::current_table(cx, &notable[..notable.len().min(ROWS_SHOWN)]))
                @if notable.len() > ROWS_SHOWN { p { a href=(cx.page("what-if")) { "All services" } } }
            }
        }
    }
}

/// Shows what an agent knows that cannot ask any server.
async fn without_servers(cx: &Context<'_>, error: &PageError) -> Page {
    let dc = &cx.config.dc;
    let members: Vec<Member> = cx.api.poll(Url::new("/v1/agent/members")).await.unwrap_or_default();
    let servers: Vec<&Member> = members.iter().filter(|it| it.is_server()).collect();
    let summary = Summary::without_report(dc.as_str(), error.failure(), &error.text);
    let content = html! {
        h1.state.lost { (summary.headline) }
        section.notice.problem { @for problem in &summary.problems { (finding::show(cx, problem)) } }
        @if !servers.is_empty() {
            h2 { "Servers, as this agent sees them" }
            (table(servers, &[
                ("Status", &|server| html! { (gossip_status(server.status())) }),
                ("Server", &|server| html! { (server.name) }),
                ("Address", &|server| html! { (server.addr) }),
            ]))
        }
    };
    Page::new(Section::Federation, summary.headline, content)
}

fn gossip_status(status: Option<MemberStatus>) -> Markup {
    let class = match status {
        Some(MemberStatus::Alive) => "passing",
        Some(MemberStatus::Failed) => "critical",
        Some(MemberStatus::Leaving | MemberStatus::Left) | None => "left",
    };
    badge(class, status.map_or("unknown", MemberStatus::as_str))
}

//! The start page. Its first screen has the most urgent advice beside a picture of the traffic. The affected
//! services, the latest incidents and the state of each datacenter follow.

use answers::{
    agent::Member,
    forecast::{FailoverReport, LookupOutcome},
    status::{FederationStatus, Health},
};
use maud::{Markup, html};
use topology::MemberStatus;

use crate::{
    advice::{Advice, advise},
    api::PageError,
    datacenters,
    document::{Context, Page, Section, sign_in_url, table},
    error_rates, failover,
    health::badge,
    links::{Url, encode},
    readiness,
    situation::Situation,
    timeline, traffic_map,
    wording::count,
};

/// Services in the table. The page "What if" has all.
const SERVICES_SHOWN: usize = 8;

pub(crate) async fn page(cx: &Context<'_>) -> Result<Page, PageError> {
    let status = match cx.federation().await {
        Ok(status) => status,
        Err(error) if error.is_denied() => return Err(error.clone()),
        Err(error) => return Ok(without_servers(cx, error).await),
    };
    let (situation, readiness) =
        tokio::join!(Situation::read(cx, status), readiness::section(cx, status));
    let advice = advise(cx, &situation);
    let (class, title) = headline(&situation, advice.first());
    let content = html! {
        h1 class={ "state " (class) } { (title) }
        div.overview {
            div {
                div class={ "notice " (class) } {
                    @if situation.is_filtered { (hidden_services(cx)) }
                    (advice.first().map_or_else(|| all_clear(&situation), Advice::show))
                }
                @for further in advice.iter().skip(1) {
                    details class={ "notice " (further.severity.class()) } id=(encode(&further.title)) {
                        summary { "Also: " (badge(further.severity.class(), &further.title)) }
                        (further.show())
                    }
                }
                (refused(status))
                @for (subject, reason) in &situation.missing {
                    p.notice.warning { "This page cannot show " (subject) ": " (reason) }
                }
            }
            (traffic_map::draw(&situation))
        }
        (services(cx, &situation.report))
        (error_rates::show(cx, &situation.errors, SERVICES_SHOWN))
        (timeline::view::recent(cx, &situation.timeline))
        (readiness)
        (datacenters::sections(cx, &situation))
    };
    Ok(Page::new(Section::Federation, title, content))
}

/// Returns the class and the text of the heading.
fn headline(situation: &Situation<'_>, most_urgent: Option<&Advice>) -> (&'static str, String) {
    let status = situation.status;
    let all = status.datacenters.iter().filter(|dc| *dc.effective_health() != Health::Left).count();
    match most_urgent {
        Some(advice) => (advice.severity.class(), advice.title.clone()),
        None if situation.is_filtered || !situation.missing.is_empty() => {
            ("warning", "The state is only partly known".to_owned())
        }
        None if all == 1 => ("healthy", format!("{} is healthy", status.datacenter)),
        None if all == 2 => ("healthy", "Both datacenters are healthy".to_owned()),
        None => ("healthy", format!("All {all} datacenters are healthy")),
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

fn all_clear(situation: &Situation<'_>) -> Markup {
    let remote = situation.report.count(LookupOutcome::Elsewhere);
    html! {
        dl.facts {
            div { dt { "Servers" } dd { "Every datacenter responds and has a leader." } }
            @if situation.is_report_complete {
                div {
                    dt { "Traffic now" }
                    dd {
                        @if remote == 0 { "Every datacenter answers its own callers." }
                        @else { "Policies send lookups of " (count(remote, "service")) " to remote datacenters." }
                    }
                }
            }
        }
    }
}

fn refused(status: &FederationStatus) -> Markup {
    html! {
        @if !status.refused.is_empty() {
            section.notice.problem {
                h2 { "Servers of another cluster are rejected" }
                ul { @for server in &status.refused { li { b { (server.name) } " at " (server.address) ": " (server.reason) } } }
                p { b { "Rename one of the datacenters that have the same name." } }
            }
        }
    }
}

/// Lists the services whose lookups fail, leave their datacenter, or have a blocked path.
fn services(cx: &Context<'_>, report: &FailoverReport) -> Markup {
    let notable = failover::notable(report);
    html! {
        @if !notable.is_empty() {
            section aria-labelledby="services" {
                h2 #services { "Services to watch" }
                (failover::table(cx, notable.iter().take(SERVICES_SHOWN), false))
                @if notable.len() > SERVICES_SHOWN {
                    p { a href=(cx.page("what-if")) { "All " (notable.len()) " services" } }
                }
            }
        }
    }
}

/// Shows what an agent knows that cannot ask any server.
async fn without_servers(cx: &Context<'_>, error: &PageError) -> Page {
    let dc = &cx.config.dc;
    let members: Vec<Member> = cx.api.poll(Url::new("/v1/agent/members")).await.unwrap_or_default();
    let servers: Vec<&Member> = members.iter().filter(|it| it.is_server()).collect();
    let title = format!("This agent reaches no server of {dc}");
    let content = html! {
        h1.state.lost { (title) }
        section.notice.problem {
            dl.facts {
                div { dt { "Reason" } dd { (error.text) } }
                div { dt { "Effect" } dd { "Writes fail. Lookups of services and DNS are answered from the last known state." } }
                div {
                    dt { "What to do" }
                    dd { b { "Check the servers of " (dc) ", and the network between them and this agent (UDP port 8300)." } }
                }
            }
        }
        @if !servers.is_empty() {
            h2 { "Servers, as this agent sees them" }
            (table(servers, &[
                ("Status", &|server| html! { (gossip_status(server.status())) }),
                ("Server", &|server| html! { (server.name) }),
                ("Address", &|server| html! { (server.addr) }),
            ]))
        }
    };
    Page::new(Section::Federation, title, content)
}

fn gossip_status(status: Option<MemberStatus>) -> Markup {
    let class = match status {
        Some(MemberStatus::Alive) => "passing",
        Some(MemberStatus::Failed) => "critical",
        Some(MemberStatus::Leaving | MemberStatus::Left) | None => "left",
    };
    badge(class, status.map_or("unknown", MemberStatus::as_str))
}

//! The start page. Its first screen has the most urgent advice beside a picture of the traffic. The affected
//! services, the latest incidents and the state of each datacenter follow.

use answers::{agent::Member, forecast::FailoverReport};
use maud::{Markup, html};
use topology::MemberStatus;

use crate::{
    advice::{Advice, Medium, advise, overview},
    api::PageError,
    datacenters,
    document::{Context, Page, Section, sign_in_url, table},
    error_rates, failover,
    health::badge,
    links::{Url, encode},
    readiness,
    situation::Situation,
    timeline, traffic_map,
};

/// Services in the table. The page "What if" has all.
const SERVICES_SHOWN: usize = 8;

pub(crate) async fn page(cx: &Context<'_>) -> Result<Page, PageError> {
    let status = match cx.federation().await {
        Ok(status) => status,
        Err(error) if error.is_denied() => return Err(error.clone()),
        Err(error) => return Ok(without_servers(cx, error).await),
    };
    let (situation, reports) =
        tokio::join!(Situation::read(cx.api, status), readiness::read(cx.api, status));
    let advice = advise(Medium::Page(cx), &situation);
    let (class, title) = overview::headline(&situation, advice.first());
    let content = html! {
        h1 class={ "state " (class) } { (title) }
        div.overview {
            div {
                div class={ "notice " (class) } {
                    @if situation.is_filtered { (hidden_services(cx)) }
                    (advice.first().map_or_else(|| all_clear(cx, &situation, &reports), Advice::show))
                }
                @for further in advice.iter().skip(1) {
                    details class={ "notice " (further.severity.class()) } id=(encode(&further.title)) {
                        summary { "Also: " (badge(further.severity.class(), &further.title)) }
                        (further.show())
                    }
                }
                @for (subject, reason) in &situation.missing {
                    p.notice.warning { "This page cannot show " (subject) ": " (reason) }
                }
            }
            (traffic_map::draw(&situation))
        }
        (services(cx, &situation.report))
        (error_rates::show(cx, &situation.errors, SERVICES_SHOWN))
        (timeline::view::recent(cx, &situation.timeline))
        (readiness::section(cx, &reports))
        (datacenters::sections(cx, &situation))
    };
    Ok(Page::new(Section::Federation, title, content))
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

fn all_clear(cx: &Context<'_>, situation: &Situation<'_>, reports: &readiness::Reports) -> Markup {
    let facts = overview::all_clear(Medium::Page(cx), situation, reports);
    html! {
        dl.facts { @for (subject, text) in facts { div { dt { (subject) } dd { (text) } } } }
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
    let advice = overview::no_status(dc.as_str(), error);
    let content = html! {
        h1.state.lost { (advice.title) }
        section.notice.problem { (advice.show()) }
        @if !servers.is_empty() {
            h2 { "Servers, as this agent sees them" }
            (table(servers, &[
                ("Status", &|server| html! { (gossip_status(server.status())) }),
                ("Server", &|server| html! { (server.name) }),
                ("Address", &|server| html! { (server.addr) }),
            ]))
        }
    };
    Page::new(Section::Federation, advice.title, content)
}

fn gossip_status(status: Option<MemberStatus>) -> Markup {
    let class = match status {
        Some(MemberStatus::Alive) => "passing",
        Some(MemberStatus::Failed) => "critical",
        Some(MemberStatus::Leaving | MemberStatus::Left) | None => "left",
    };
    badge(class, status.map_or("unknown", MemberStatus::as_str))
}

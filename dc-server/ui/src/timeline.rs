//! Shows incidents: all of them on the page "Timeline", and the latest on the start page.

mod incidents;

use answers::timeline::{Timeline, TimelineEvent};
use findings::wording::{count, enumerate, format_clock, format_time, name_or_count};
use maud::{Markup, html};

use self::incidents::{Incident, group};
use crate::{
    api::PageError,
    document::{Context, Page, Section, problem},
    health::badge,
    links::Url,
    pager::{Pager, matches, search},
};

/// Incidents on the start page.
const RECENT_SHOWN: usize = 3;

/// The events of each server in which the start page looks for incidents.
const RECENT_EVENTS: &str = "128";

/// The latest steps of each incident on the start page. The page "Timeline" has all.
const RECENT_STEPS_SHOWN: usize = 20;

pub(crate) async fn page(cx: &Context<'_>) -> Result<Page, PageError> {
    let timeline = cx.api.get::<Timeline>(Url::new("/v1/federation/timeline")).await?;
    let wanted = cx.request.query.get("q");
    let mut incidents = group(&timeline.events);
    incidents.retain(|incident| {
        matches(&incident.title(), wanted)
            || incident.events.iter().any(|it| matches(&it.text, wanted))
    });
    let pager = Pager::new(&cx.request.query, incidents.len());
    let content = html! {
        h1 { "Timeline" }
        (search("Datacenter, server or service", wanted, &html! {}))
        @if incidents.is_empty() { p { "No events found." } }
        @for incident in pager.visible(&incidents) { (show(incident, usize::MAX)) }
        (pager.links(&cx.page("timeline").with_some("q", wanted)))
        p.note { "Times are in UTC. Servers keep their latest events in memory, and lose them when they restart." }
        (silent_servers(&timeline))
    };
    Ok(Page::new(Section::Timeline, "Timeline", content))
}

pub(crate) async fn recent(cx: &Context<'_>) -> Markup {
    let url = Url::new("/v1/federation/timeline").with("latest", RECENT_EVENTS);
    let timeline: Timeline = match cx.api.poll(url).await {
        Ok(timeline) => timeline,
        Err(error) => return problem(cx, &error),
    };
    let mut incidents = group(&timeline.events);
    incidents.retain(|incident| !incident.is_routine());
    incidents.sort_by_key(|incident| !incident.is_ongoing());
    html! {
        section aria-labelledby="timeline" {
            h2 #timeline { "Latest incidents" }
            @if incidents.is_empty() {
                p.note { "No failure of a datacenter, failover or drain is known here. A service that fails without a failover policy does not appear in this list." }
            }
            @for incident in incidents.iter().take(RECENT_SHOWN) { (show(incident, RECENT_STEPS_SHOWN)) }
            p { a href=(cx.page("timeline")) { "Complete timeline" } }
            (silent_servers(&timeline))
        }
    }
}

fn silent_servers(timeline: &Timeline) -> Markup {
    let silent =
        timeline.unreachable.iter().map(|it| it.server.as_deref().unwrap_or(&it.datacenter));
    let silent: Vec<&str> = silent.collect();
    html! {
        @if !silent.is_empty() { p.note { "Events are missing from " (enumerate(&silent)) ", which did not respond." } }
    }
}

fn show(incident: &Incident<'_>, steps_max: usize) -> Markup {
    let first = incident.first();
    let steps = incident.steps();
    let omitted = steps.len().saturating_sub(steps_max);
    html! {
        details.record.incident id={ (first.about) "-" (first.kind) "-" (first.time_ms) } {
            summary {
                span.at { (format_time(incident.start_ms())) } " " (incident.title()) " "
                @if incident.is_ongoing() { (badge("critical", "not recovered")) }
                @if let Some(end) = incident.recovered_ms() { (badge("passing", &format!("healthy again at {}", format_clock(end)))) }
                " " span.note { "(" (count(steps.len(), "event")) ")" }
            }
            @if omitted > 0 { p.note { "The complete timeline has " (count(omitted, "earlier event")) "." } }
            ol.events { @for reports in &steps[omitted..] { (step(reports)) } }
        }
    }
}

fn step(reports: &[&TimelineEvent]) -> Markup {
    let first = reports[0];
    let what = first.title();
    let why = first.text.trim_start_matches(what).trim_start_matches([':', ';', ' ']);
    let servers =
        if reports.len() == 1 { first.server.clone() } else { count(reports.len(), "server") };
    let datacenters = name_or_count(reports.iter().map(|it| &*it.datacenter), "datacenter");
    html! {
        li.verdict[first.alarm().is_some()].recovery[first.kind == "recovery"] {
            span.at title=(format_time(first.time_ms)) { (format_clock(first.time_ms)) }
            span {
                b { (first.about) } " " (what.replace("->", "→"))
                span.note { " – " (servers) " in " (datacenters) }
                @if !why.is_empty() { span.reason { (why) } }
            }
        }
    }
}

//! Who may talk to a service, whom it may talk to, and the upstreams of its proxies.
//!
//! Only services that an intention names have a row of their own; one row stands for all others. So the work grows
//! with the intentions of this service, not with the catalog.

use std::collections::{BTreeMap, BTreeSet};

use answers::catalog::{CatalogEntry, Upstream};
use api::{
    acl::DefaultPolicy,
    intention::{Decision, Intention, WILDCARD, decide},
};
use maud::{Markup, html};

use super::{connections, edit_url, form_url, peers_url, service_link, title, verdict};
use crate::{
    api::PageError,
    document::{Context, Page, Section, problem, table},
    links::Url,
    pager::{Pager, matches, search},
};

/// The side of the connections on which the service is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Side {
    Source,
    Destination,
}

/// The intentions that apply to a service on one side.
struct Rules<'a> {
    service: &'a str,
    side: Side,
    intentions: Vec<Intention>,
    default: DefaultPolicy,
}

impl<'a> Rules<'a> {
    async fn read(
        cx: &Context<'_>,
        dc: &str,
        service: &'a str,
        side: Side,
    ) -> Result<Self, PageError> {
        let by = if side == Side::Source { "source" } else { "destination" };
        let url = Url::new("/v1/connect/intentions/match").with("by", by).with("name", service);
        let (by_name, default): (BTreeMap<String, Vec<Intention>>, _) =
            cx.api.read_intentions(dc, url).await?;
        Ok(Self { service, side, intentions: by_name.into_values().flatten().collect(), default })
    }

    /// Returns the services on the other side that intentions name, in order, if they match the search.
    fn peers(&self, wanted: &str) -> Vec<&str> {
        let names = self.intentions.iter().map(|intention| match self.side {
            Side::Source => &*intention.destination_name,
            Side::Destination => &*intention.source_name,
        });
        let names = names.filter(|name| *name != WILDCARD && matches(name, wanted));
        let names: BTreeMap<_, _> = names.map(|name| (name.to_lowercase(), name)).collect();
        names.into_values().collect()
    }

    /// The wildcard stands for the services that no intention names.
    fn decide(&self, peer: &str) -> Decision<'_> {
        match self.side {
            Side::Source => decide(&self.intentions, self.service, peer, self.default),
            Side::Destination => decide(&self.intentions, peer, self.service, self.default),
        }
    }
}

pub(crate) async fn page(cx: &Context<'_>, dc: &str, name: &str) -> Result<Page, PageError> {
    // Intentions are the same in all datacenters.
    let dc = if dc == "*" { cx.config.dc.as_str() } else { dc };
    let wanted = cx.request.query.get("q");
    let (inbound, outbound, upstreams, usage) = tokio::join!(
        Rules::read(cx, dc, name, Side::Destination),
        Rules::read(cx, dc, name, Side::Source),
        upstreams(cx, dc, name, wanted),
        connections::of_service(cx, dc, name),
    );
    let inbound = inbound?;
    let outbound = outbound?;
    let sources = inbound.peers(wanted);
    let destinations = outbound.peers(wanted);
    let longest = sources.len().max(destinations.len()).max(upstreams.as_ref().map_or(0, Vec::len));
    let pager = Pager::new(&cx.request.query, longest);
    let content = html! {
        p.path { a href=(cx.page_of(dc, "services").name(name)) { "Service " (name) } }
        h1 { "Who may talk to " (name) }
        (usage)
        (search("Other service", wanted, &html! {}))
        h2 { "Connections to " (name) }
        (peer_table(cx, dc, &inbound, pager.visible(&sources)))
        p.actions { a.button.secondary href=(form_url(cx, dc, "create", "", name)) { "Add a source" } }
        h2 { "Connections from " (name) }
        (peer_table(cx, dc, &outbound, pager.visible(&destinations)))
        p.actions { a.button.secondary href=(form_url(cx, dc, "create", name, "")) { "Add a destination" } }
        h2 { "Upstreams of its proxies in " (dc) }
        (match &upstreams {
            Ok(upstreams) if upstreams.is_empty() => html! { p.note { "No upstreams found." } },
            Ok(upstreams) => upstream_table(cx, dc, &outbound, pager.visible(upstreams)),
            Err(error) => problem(cx, error),
        })
        (pager.links(&peers_url(cx, dc, name).with_some("q", wanted)))
    };
    Ok(Page::new(Section::Services, format!("Who may talk to {name}"), content).of(dc))
}

/// Returns the different upstreams of all proxies of a service that match the search.
async fn upstreams(
    cx: &Context<'_>,
    dc: &str,
    service: &str,
    wanted: &str,
) -> Result<Vec<Upstream>, PageError> {
    let url = Url::new("/v1/catalog/connect").name(service);
    let instances: Vec<CatalogEntry> = cx.api.read_stale(dc, url).await?;
    let upstreams = instances.into_iter().filter_map(|it| it.proxy).flat_map(|it| it.upstreams);
    let upstreams: BTreeSet<_> =
        upstreams.filter(|upstream| matches(&upstream.destination_name, wanted)).collect();
    Ok(upstreams.into_iter().collect())
}

fn peer_table(cx: &Context<'_>, dc: &str, rules: &Rules<'_>, peers: &[&str]) -> Markup {
    let rows = peers.iter().copied().chain([WILDCARD]).map(|peer| (peer, rules.decide(peer)));
    let heading = if rules.side == Side::Source { "Destination" } else { "Source" };
    table(
        rows,
        &[
            (heading, &|(peer, _)| match *peer {
                WILDCARD => html! { "services that no intention names" },
                peer => service_link(cx, dc, peer),
            }),
            ("Connections", &|(_, decision)| verdict(decision.is_allowed)),
            ("Decided by", &|(_, decision)| reason(cx, dc, decision)),
        ],
    )
}

fn upstream_table(cx: &Context<'_>, dc: &str, rules: &Rules<'_>, upstreams: &[Upstream]) -> Markup {
    // The service of a prepared query is only known when it is executed.
    let decision = |upstream: &Upstream| {
        let is_service = upstream.destination_type != "prepared_query";
        is_service.then(|| rules.decide(&upstream.destination_name))
    };
    table(
        upstreams.iter().map(|upstream| (upstream, decision(upstream))),
        &[
            ("Upstream", &|(it, decision)| match decision {
                Some(_) => service_link(cx, dc, &it.destination_name),
                None => html! { (it.destination_name) " " span.note { "prepared query" } },
            }),
            ("Connections", &|(_, it)| it.map(|it| verdict(it.is_allowed)).unwrap_or_default()),
            ("Decided by", &|(_, it)| it.map(|it| reason(cx, dc, &it)).unwrap_or_default()),
            ("Local port", &|(it, _)| html! { (it.local_bind_port) }),
            ("Datacenter", &|(it, _)| match &*it.datacenter {
                "" => html! { "by failover policy" },
                name => html! { (name) },
            }),
        ],
    )
}

fn reason(cx: &Context<'_>, dc: &str, decision: &Decision<'_>) -> Markup {
    html! {
        @if let Some(intention) = decision.intention {
            a href=(edit_url(cx, dc, intention)) { (title(&intention.source_name, &intention.destination_name)) }
        } @else { "default policy" }
    }
}

//! Advice for failed servers in a datacenter that still has a leader.
//!
//! Autopilot soon removes a failed server from the Raft peers, and the status of the federation then calls the
//! datacenter healthy. The advice continues until the server returns or leaves, because the datacenter still
//! tolerates fewer failures.

use answers::status::{DatacenterStatus, Health};
use maud::html;

use super::{Advice, Severity, traffic_from, witnesses};
use crate::{situation::Situation, wording::shell_word};

pub(super) fn advise(situation: &Situation<'_>, dc: &DatacenterStatus) -> Option<Advice> {
    let is_partial = *dc.effective_health() == Health::Partial;
    let removed = situation.removed_servers(dc);
    let mut down = removed.clone();
    if is_partial {
        down.extend(dc.failed_servers().map(|server| server.name.as_str()));
    }
    let first = *down.first()?;

    let all = dc.present_servers().count() + removed.len();
    let verb = if down.len() == 1 { "is" } else { "are" };
    Some(Advice {
        severity: Severity::Warning,
        title: format!("{} of {all} servers of {} {verb} down", down.len(), dc.name),
        evidence: html! {
            @if !removed.is_empty() { p { "Failed and removed from the Raft peers: " (removed.join(", ")) "." } }
            @if down.len() > removed.len() {
                (witnesses::describe(situation, dc))
                details { summary { "Evidence" } (witnesses::evidence(situation, dc)) }
            }
        },
        affected: html! {
            @if has_bare_majority(dc) { "Nobody yet, but " b { "one more server failure stops writes in " (dc.name) "." } }
            @else { "Nobody yet: the remaining servers answer all requests." }
        },
        traffic: traffic_from(situation, &[dc.name.as_str()]),
        action: html! {
            b { "Start or replace the failed servers: " (down.join(", ")) "." }
            p {
                "If " (first) " will not come back, run " code { "causeway force-leave " (shell_word(first)) }
                " in " (dc.name) "."
            }
        },
    })
}

/// The status only lists the voters of a datacenter with sites. Without sites, every present server counts as a voter.
fn has_bare_majority(dc: &DatacenterStatus) -> bool {
    let (available, voters): (usize, usize) = match &dc.sites {
        Some(sites) => (
            sites.iter().map(|site| site.available).sum(),
            sites.iter().map(|site| site.voters).sum(),
        ),
        None => dc.servers_up(),
    };
    available == voters / 2 + 1
}

//! Advice for services whose lookups fail or have moved. Services with the same cause share their advice.

use std::collections::BTreeMap;

use answers::{
    forecast::{LookupOutcome, Reason},
    status::Health,
};
use maud::{Markup, html};

use super::{Advice, Medium, Severity, count_shown, traffic};
use crate::{
    error_rates::is_high,
    failover::{Lookups, explanation},
    situation::Situation,
    wording::{count, name_or_count, name_services, selection, sentence, shell_word},
};

/// The most urgent first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Cause {
    NoInstance,
    /// The callers get unconfirmed instances, because there are no others.
    LastResort,
    Errors,
    BlockedPath,
    ChecksIgnored,
    TooFewHealthy,
    /// The callers avoid a datacenter that this agent considers healthy.
    Connection,
    /// The policy has `Return = "manual"`, and nobody has permitted the return.
    ManualReturn,
    Overload,
    /// Instances are missing, but the lookups stay because a move would overload the datacenter.
    AvoidedOverload,
    /// Any other delay of the return. With servers of version 0.4 and earlier, also a manual return.
    Waiting,
}

/// The lookups that suffer from one cause in one datacenter.
struct Group<'a> {
    cause: Cause,
    dc: &'a str,
    /// Never empty.
    lookups: Vec<Lookups<'a>>,
}

pub(super) fn advise(medium: Medium<'_>, situation: &Situation<'_>) -> Vec<Advice> {
    let mut groups = BTreeMap::<(Cause, &str), Vec<Lookups<'_>>>::new();
    for lookups in situation.lookups() {
        for key in causes(situation, lookups).into_iter().chain(overload(lookups)) {
            groups.entry(key).or_default().push(lookups);
        }
    }
    let groups = groups.into_iter().map(|((cause, dc), lookups)| Group { cause, dc, lookups });
    let advice = groups.map(|group| Advice {
        severity: group.severity(),
        title: group.title(),
        evidence: group.evidence(situation),
        affected: group.affected(),
        traffic: traffic(&group.lookups),
        action: group.action(medium),
    });
    advice.collect()
}

/// Leaves out drains and unhealthy datacenters, which have their own advice.
fn causes<'a>(situation: &'a Situation<'_>, lookups: Lookups<'a>) -> Vec<(Cause, &'a str)> {
    let Lookups { service, caller } = lookups;
    if caller.outcome == LookupOutcome::Nowhere {
        return match lookups.last_resort() {
            Some(dc) => vec![(Cause::LastResort, dc)],
            None => vec![(Cause::NoInstance, caller.datacenter.as_str())],
        };
    }
    let mut causes: Vec<(Cause, &str)> = Vec::new();
    for ceiling in &caller.answers.ceilings {
        let is_healthy = *situation.status.health(ceiling.datacenter.as_str()) == Health::Healthy;
        let cause = match ceiling.reason {
            Reason::TooFewHealthy => Cause::TooFewHealthy,
            Reason::Errors => Cause::Errors,
            Reason::Waiting if waits_for_operator(lookups) => Cause::ManualReturn,
            Reason::Waiting => Cause::Waiting,
            Reason::Unreachable | Reason::Degraded if is_healthy => Cause::Connection,
            _ => continue,
        };
        causes.push((cause, ceiling.datacenter.as_str()));
    }
    if caller.answers.reason == Reason::ChecksIgnored {
        causes.push((Cause::ChecksIgnored, caller.datacenter.as_str()));
    } else if caller.answers.reason == Reason::TooFewHealthy && caller.answers.ceilings.is_empty() {
        causes.push((Cause::TooFewHealthy, caller.datacenter.as_str()));
    }
    let paths = caller.answers.failed_paths.iter().map(|path| path.datacenter.as_str());
    let paths = paths.filter(|dc| *situation.status.health(dc) != Health::Lost);
    causes.extend(paths.map(|dc| (Cause::BlockedPath, dc)));
    for rate in situation.errors.rates.iter().filter(|it| *it.service == *service && is_high(it)) {
        let is_reporter = rate.callers.as_ref().map(|dc| *dc == caller.datacenter);
        if is_reporter.unwrap_or_else(|| caller.answers.uses(rate.datacenter.as_str())) {
            causes.push((Cause::Errors, rate.datacenter.as_str()));
        }
    }
    causes.sort();
    causes.dedup();
    causes
}

/// An overload has its own advice, because the advice for a drain or a failure does not mention the load.
fn overload(lookups: Lookups<'_>) -> Option<(Cause, &str)> {
    let overload = lookups.caller.answers.overload.as_ref()?;
    let cause = if overload.avoided { Cause::AvoidedOverload } else { Cause::Overload };
    Some((cause, overload.datacenter.as_str()))
}

fn waits_for_operator(lookups: Lookups<'_>) -> bool {
    let pending = lookups.caller.answers.pending_return.as_ref();
    pending.is_some_and(|pending| pending.needs_operator)
}

impl Group<'_> {
    fn services(&self) -> String {
        name_or_count(self.lookups.iter().map(|it| it.service), "service")
    }

    fn callers(&self) -> String {
        name_or_count(self.lookups.iter().map(|it| it.caller.datacenter.as_str()), "datacenter")
    }

    /// Tells whether the datacenter with the problem still gets some of the lookups.
    fn is_in_use(&self) -> bool {
        self.lookups.iter().any(|it| it.caller.answers.uses(self.dc))
    }

    /// Tells whether any lookups have left the datacenter with the problem.
    fn has_moved(&self) -> bool {
        let mut ceilings = self.lookups.iter().flat_map(|it| &it.caller.answers.ceilings);
        ceilings.any(|ceiling| ceiling.datacenter.as_str() == self.dc)
    }

    /// Returns the first lookups of each service.
    fn by_service(&self) -> impl Iterator<Item = Lookups<'_>> {
        self.lookups.chunk_by(|a, b| a.service == b.service).map(|same| same[0])
    }

    fn severity(&self) -> Severity {
        match self.cause {
            Cause::NoInstance => Severity::Critical,
            Cause::Errors | Cause::BlockedPath if self.is_in_use() => Severity::Critical,
            Cause::Waiting => Severity::Planned,
            _ => Severity::Warning,
        }
    }

    fn title(&self) -> String {
        let dc = self.dc;
        let callers = self.callers();
        let services = name_services(self.lookups.iter().map(|it| it.service));
        match self.cause {
            Cause::NoInstance => format!("Callers in {dc} find no healthy instance of {services}"),
            Cause::LastResort => {
                format!("Callers in {callers} only get unconfirmed instances of {services}")
            }
            Cause::Errors => format!("Requests to {services} in {dc} fail"),
            Cause::BlockedPath if !self.is_in_use() && !self.has_moved() => {
                format!("A failover of {services} from {callers} to {dc} would not work")
            }
            Cause::BlockedPath => {
                format!("Callers in {callers} cannot connect to {services} in {dc}")
            }
            Cause::ChecksIgnored => format!("{dc} ignores the failing health checks of {services}"),
            Cause::TooFewHealthy => format!("{dc} has too few healthy instances of {services}"),
            Cause::Connection => format!("Lookups from {callers} avoid {dc}"),
            Cause::ManualReturn => {
                format!("Lookups of {services} wait for an operator to move them back to {dc}")
            }
            Cause::Overload => format!("The instances of {services} in {dc} are overloaded"),
            Cause::AvoidedOverload => format!("A failover of {services} would overload {dc}"),
            Cause::Waiting => format!("Lookups of {services} have not all moved back to {dc} yet"),
        }
    }

    fn evidence(&self, situation: &Situation<'_>) -> Markup {
        let shown = count_shown(self.by_service().count());
        let omitted = self.by_service().skip(shown).count();
        html! {
            @if self.cause == Cause::TooFewHealthy {
                p { "Instances of " (self.services()) " in " (self.dc) " fail their health checks, are gone, or run on a node whose agent has failed." }
            }
            @for lookups in self.by_service().take(shown) { (self.evidence_of(situation, lookups)) }
            @if omitted > 0 { p { a href="#services" { "and " (count(omitted, "more service")) } } }
        }
    }

    fn evidence_of(&self, situation: &Situation<'_>, lookups: Lookups<'_>) -> Markup {
        let Lookups { service, caller } = lookups;
        let dc = self.dc;
        let path = caller.answers.failed_paths.iter().find(|path| path.datacenter.as_str() == dc);
        let rate = situation
            .errors
            .rates
            .iter()
            .find(|it| *it.service == *service && it.datacenter.as_str() == dc);
        html! {
            @match (self.cause, path, rate) {
                (Cause::BlockedPath, Some(path), _) => {
                    p { "Test connections from " (caller.datacenter) " to the instances of " (service) " in " (dc) " fail." }
                    p.note { (path.error) }
                },
                (Cause::Errors, _, Some(rate)) => p {
                    b { (format!("{:.0} %", rate.percent())) } " of the requests to " (service) " in " (dc)
                    " failed in the last " (situation.errors.window_seconds) " s."
                },
                (Cause::TooFewHealthy, ..) => @if caller.answers.moved > 0 {
                    p {
                        b { (caller.answers.moved) " %" } " of the lookups of " (service)
                        (selection(&caller.answers.lookup))
                        " from " (caller.datacenter) " have failed over."
                    }
                },
                (Cause::Overload, ..) => @if let Some(overload) = &caller.answers.overload {
                    p { (service) ": " (overload.text) "." }
                },
                _ => p { (service) ": " (explanation(&caller.answers)) "." },
            }
        }
    }

    fn affected(&self) -> Markup {
        let dc = self.dc;
        html! {
            "Applications in " (self.callers()) " that call " (self.services()) ". "
            @match self.cause {
                Cause::NoInstance => "Their lookups return no usable address.",
                Cause::LastResort => { "Their lookups return the last known addresses in " (dc) ", which may no longer work." },
                Cause::ChecksIgnored => "They may get instances that do not work.",
                Cause::Errors | Cause::BlockedPath if self.is_in_use() => { "Some or all of their requests still go to " (dc) "." },
                Cause::BlockedPath if !self.has_moved() => {
                    "They do not need " (dc) " now, but a failover to " (dc) " would not work."
                },
                Cause::Overload | Cause::AvoidedOverload => "Their requests may be slow or fail, because too few instances serve them.",
                _ => "They are still served, by the instances below.",
            }
        }
    }

    /// Leads to the details of a service.
    fn details_of(&self, medium: Medium<'_>, service: &str) -> Markup {
        match medium {
            Medium::Page(cx) => {
                let place = match self.cause {
                    Cause::NoInstance | Cause::AvoidedOverload => "*",
                    _ => self.dc,
                };
                html! { a href={ (cx.page_of(place, "services").name(service)) "#instances" } { "Instances and checks of " (service) } }
            }
            Medium::Terminal => html! {
                "Details of " (service) ": " code { "causeway failover explain -service=" (shell_word(service)) }
            },
        }
    }

    fn action(&self, medium: Medium<'_>) -> Markup {
        let lacks_policy =
            self.lookups.iter().any(|it| it.caller.answers.reason == Reason::NoPolicy);
        let dc = self.dc;
        let services = self.services();
        let shown = count_shown(self.by_service().count());
        html! {
            @match self.cause {
                Cause::NoInstance => {
                    b { "Repair or start instances of " (services) "." }
                    @if lacks_policy { " If another datacenter has some, add a failover policy." }
                },
                Cause::LastResort => {
                    b { "Check the connection to " (dc) ", and the agents or programs that register " (services) " there." }
                    " The instances may still be running. Lookups prefer healthy instances in any other datacenter of their policy, "
                    "so repairing or starting instances there also helps."
                },
                Cause::Errors => b { "Check the logs and the latest release of " (services) " in " (dc) "." },
                Cause::BlockedPath => {
                    b { "Check the firewalls and routes from " (self.callers()) " to " (services) " in " (dc) "." }
                    " Also check that the instances listen on the address above."
                },
                Cause::ChecksIgnored => b { "Find out whether the checks or the instances are broken." },
                Cause::TooFewHealthy => {
                    b { "Repair or replace the failed instances of " (services) " in " (dc) "." }
                    " If they are running, " code { "causeway members -status=failed" } " in " (dc) " lists the agents to restart."
                },
                Cause::Connection => b { "Check the network and any mesh gateways between " (self.callers()) " and " (dc) "." },
                Cause::ManualReturn => {
                    b { "If " (dc) " is ready for the traffic, let the lookups move back." }
                    " The failover policy asks for a manual return, so waiting does not help."
                },
                Cause::Overload => b { "Add instances of " (services) " in " (dc) ", or bring the other instances back into use." },
                Cause::AvoidedOverload => b { "Repair or replace the missing instances of " (services) ", or add instances in " (dc) "." },
                Cause::Waiting => b { "Wait, unless the details below ask for an action." },
            }
            @for Lookups { service, caller } in self.by_service().take(shown) {
                @if self.cause == Cause::ManualReturn {
                    p { "Run " code { "causeway failover return -all " (shell_word(service)) } "." }
                } @else {
                    p {
                        (self.details_of(medium, service))
                        @if let Some(pending) = &caller.answers.pending_return {
                            ". " @if self.lookups.len() > 1 { "From " (caller.datacenter) ": " } (sentence(&pending.text))
                        }
                    }
                }
            }
        }
    }
}

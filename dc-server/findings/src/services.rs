//! Findings for services whose instances have failed, or whose lookups have moved. Services with the same cause share a finding.

use std::collections::BTreeMap;

use answers::{
    forecast::{Reason, Shortage},
    report::{CALLER_MINUTES, LookupReport, StatusReport},
};
use api::catalog::SERF_HEALTH;

use crate::{
    Finding, State, Step, Topic,
    causes::{self, Cause},
    down::is_down,
    lookups::{describe_checks, explanation, remaining_capacity, shortage, traffic},
    wording::{
        count, count_shown, distinct, first_lines, name_or_count, name_services, selection,
        sentence, shell_word,
    },
};

/// The lookups that suffer from one cause in one datacenter.
struct Group<'a> {
    report: &'a StatusReport,
    cause: Cause,
    dc: &'a str,
    /// Sorted by service, and never empty.
    lookups: Vec<&'a LookupReport>,
}

pub(crate) fn find(report: &StatusReport) -> Vec<Finding> {
    let down =
        distinct(report.lookups.iter().filter(|it| is_down(report, it)).flat_map(|it| {
            it.resolved.iter().map(|target| &*target.service).chain([&*it.service])
        }));
    let mut groups = BTreeMap::<(Cause, &str), Vec<&LookupReport>>::new();
    for lookup in &report.lookups {
        let is_covered =
            || down.binary_search_by(|name| name.as_str().cmp(&lookup.service)).is_ok();
        for (cause, dc) in causes::find(report, lookup) {
            // The finding for a service that is down names its failed instances.
            if lookup.asked || !cause.is_lack() || !is_covered() {
                groups.entry((cause, dc)).or_default().push(lookup);
            }
        }
    }
    let groups =
        groups.into_iter().map(|((cause, dc), lookups)| Group { report, cause, dc, lookups });
    groups.map(|group| group.describe()).collect()
}

fn describe_shortage(service: &str, shortage: &Shortage) -> String {
    let Shortage { datacenter: dc, passing, missing, .. } = shortage;
    let all = count(passing + missing, "instance");
    format!("{service} lacks {missing} of {all} in {dc}.{}", describe_checks(shortage))
}

impl<'a> Group<'a> {
    fn describe(&self) -> Finding {
        let asked = Vec::from_iter(self.asked());
        let evidence = self.by_service().into_iter().map(|lookup| self.evidence(lookup));
        Finding {
            code: self.cause.as_str(),
            state: self.state(),
            title: self.title(),
            topic: Topic::Failover,
            services: distinct(self.lookups.iter().map(|lookup| &*lookup.service)),
            callers: distinct(asked.iter().map(|lookup| lookup.caller.datacenter.as_str())),
            evidence: first_lines(evidence, "service"),
            affected: vec![self.affected()],
            traffic: if asked.is_empty() {
                vec!["No lookups.".to_owned()]
            } else {
                traffic(&asked)
            },
            action: [self.repairs(), self.steps_by_service()].concat(),
            ..Finding::default()
        }
    }

    fn asked(&self) -> impl Iterator<Item = &'a LookupReport> {
        self.lookups.iter().copied().filter(|lookup| lookup.asked)
    }

    /// Returns one lookup of each service, preferably one that is asked.
    fn by_service(&self) -> Vec<&'a LookupReport> {
        let services = self.lookups.chunk_by(|a, b| a.service == b.service);
        services.map(|same| *same.iter().find(|lookup| lookup.asked).unwrap_or(&same[0])).collect()
    }

    fn services(&self) -> String {
        name_or_count(self.lookups.iter().map(|it| &*it.service), "service")
    }

    /// Names the datacenters whose servers report the problem, whether they have callers or not.
    fn sources(&self) -> String {
        name_or_count(self.lookups.iter().map(|it| it.caller.datacenter.as_str()), "datacenter")
    }

    /// Tells whether the datacenter with the problem still gets some of the lookups.
    fn is_in_use(&self) -> bool {
        // Errors prove that callers exist.
        let mut real = self.lookups.iter().filter(|it| it.asked || self.cause == Cause::Errors);
        real.any(|lookup| lookup.caller.answers.uses(self.dc))
    }

    /// Tells whether any lookups have left the datacenter with the problem.
    fn has_moved(&self) -> bool {
        let mut ceilings = self.asked().flat_map(|it| &it.caller.answers.ceilings);
        ceilings.any(|ceiling| ceiling.datacenter.as_str() == self.dc)
    }

    fn state(&self) -> State {
        match self.cause {
            Cause::Errors | Cause::BlockedPath if self.is_in_use() => State::Critical,
            Cause::Restart | Cause::Deployment | Cause::Confirmation | Cause::Waiting => {
                State::Planned
            }
            _ => State::Warning,
        }
    }

    fn title(&self) -> String {
        let dc = self.dc;
        let sources = self.sources();
        let services = name_services(self.lookups.iter().map(|it| &*it.service));
        match self.cause {
            Cause::NoInstance => format!("{dc} has no healthy instance of {services}"),
            Cause::LastResort => {
                format!("Callers in {sources} only get the last known addresses of {services}")
            }
            Cause::Errors => format!("Requests to {services} in {dc} fail"),
            Cause::BlockedPath if !self.is_in_use() && !self.has_moved() => {
                format!("A failover of {services} from {sources} to {dc} would not work")
            }
            Cause::BlockedPath => format!("{sources} cannot connect to {services} in {dc}"),
            Cause::ChecksIgnored => format!("{dc} ignores the failing health checks of {services}"),
            Cause::TooFewHealthy => format!("{dc} has too few healthy instances of {services}"),
            Cause::FailedInstances => format!("Instances of {services} in {dc} have failed"),
            Cause::Unconfirmed => format!("Instances of {services} in {dc} are unconfirmed"),
            Cause::Left => format!("Lookups of {services} prefer {dc}, which has left"),
            Cause::Unexplained => format!("The state of {services} in {dc} is unclear"),
            Cause::Restart => format!("Instances of {services} in {dc} may be restarting"),
            Cause::Deployment => {
                format!(
                    "Lookups of {services} have moved: instances in {dc} are starting, on standby or scaled in"
                )
            }
            Cause::Confirmation => {
                format!("Instances of {services} in {dc} await their confirmation")
            }
            Cause::Connection => format!("Lookups from {sources} avoid {dc}"),
            Cause::ManualReturn => {
                format!("Lookups of {services} wait for an operator to move them back to {dc}")
            }
            Cause::Overload => format!("The instances of {services} in {dc} are overloaded"),
            Cause::AvoidedOverload => format!("A failover of {services} would overload {dc}"),
            Cause::Waiting => format!("Lookups of {services} have not all moved back to {dc} yet"),
        }
    }

    fn evidence(&self, LookupReport { service, asked, caller, .. }: &LookupReport) -> String {
        let dc = self.dc;
        let answers = &caller.answers;
        let from = &caller.datacenter;
        let explained = || format!("{service}: {}.", explanation(answers));
        let lack = || shortage(self.report, service, dc).map(|it| describe_shortage(service, it));

        let specific = match self.cause {
            Cause::NoInstance | Cause::FailedInstances | Cause::Restart => lack(),
            Cause::ChecksIgnored => lack().map(|lack| format!("{} {lack}", explained())),
            Cause::BlockedPath => {
                let path = answers.failed_paths.iter().find(|path| path.datacenter.as_str() == dc);
                path.map(|path| {
                    format!("Test connections from {from} to the instances of {service} in {dc} fail: {}.", path.error)
                })
            }
            Cause::Errors => {
                let errors = &self.report.errors;
                let rate = errors
                    .rates
                    .iter()
                    .find(|it| it.service == *service && it.datacenter.as_str() == dc);
                rate.map(|rate| {
                    let percent = rate.percent();
                    let window = errors.window_seconds;
                    format!("{percent:.0} % of the requests to {service} in {dc} failed in the last {window} s.")
                })
            }
            Cause::TooFewHealthy => {
                let mut text = lack().unwrap_or_else(|| {
                    format!("Instances of {service} in {dc} fail their health checks, are gone, or run on a node whose agent has failed.")
                });
                if *asked && answers.moved > 0 {
                    let lookups = format!("lookups of {service}{}", selection(&answers.lookup));
                    text.push_str(&format!(
                        " {} % of the {lookups} from {from} have failed over.",
                        answers.moved
                    ));
                }
                Some(text)
            }
            Cause::Overload => {
                answers.overload.as_ref().map(|it| format!("{service}: {}.", it.text))
            }
            _ => None,
        };
        specific.unwrap_or_else(explained)
    }

    fn affected(&self) -> String {
        let dc = self.dc;
        let callers =
            name_or_count(self.asked().map(|it| it.caller.datacenter.as_str()), "datacenter");
        let services = name_or_count(self.asked().map(|it| &*it.service), "service");
        let effect = match self.cause {
            Cause::Errors if callers.is_empty() => {
                return format!("Applications that call {}.", self.services());
            }
            _ if callers.is_empty() => {
                let sources = self.sources();
                let services = self.services();
                return format!(
                    "Nobody now: no caller in {sources} has looked up {services} in the last {CALLER_MINUTES} minutes."
                );
            }
            Cause::LastResort => &format!(
                "Their lookups return the last known addresses in {dc}, which may no longer work."
            ),
            Cause::ChecksIgnored | Cause::Unexplained => "They may get instances that do not work.",
            Cause::FailedInstances | Cause::Restart => {
                "The remaining instances serve them, and get more load."
            }
            Cause::Errors | Cause::BlockedPath if self.is_in_use() => {
                &format!("Some or all of their requests still go to {dc}.")
            }
            Cause::BlockedPath if !self.has_moved() => {
                &format!("They do not need {dc} now, but a failover to {dc} would not work.")
            }
            Cause::Overload | Cause::AvoidedOverload => {
                "Their requests may be slow or fail, because too few instances serve them."
            }
            _ => "They are still served.",
        };
        format!("Applications in {callers} that call {services}. {effect}")
    }

    fn repairs(&self) -> Vec<Step> {
        let dc = self.dc;
        let services = self.services();
        let sources = self.sources();
        let is_short = self.asked().any(|it| remaining_capacity(&it.caller.answers).is_some());
        let first = match self.cause {
            Cause::NoInstance | Cause::TooFewHealthy | Cause::FailedInstances => return self.replace_or_accept(),
            Cause::LastResort => format!(
                "Check the connection to {dc}, and the agents or programs that register {services} there. \
                 The instances may still be running."
            ),
            Cause::Errors => format!("Check the logs and the latest release of {services} in {dc}."),
            Cause::BlockedPath => format!(
                "Check the firewalls and routes from {sources} to {services} in {dc}, and that the instances listen on the address above."
            ),
            Cause::ChecksIgnored => "Find out whether the checks or the instances are broken.".to_owned(),
            Cause::Unconfirmed => format!("Check the agents or programs that register {services} in {dc}."),
            Cause::Left => {
                let remove = format!("causeway federation remove {}", shell_word(dc));
                return vec![Step::say(format!("Start {dc} again.")), Step::run("If it will not come back, run", remove)];
            }
            Cause::Unexplained => {
                "Read the details. If the servers have a newer version than this program, ask with that version.".to_owned()
            }
            Cause::Restart | Cause::Deployment if is_short => {
                format!("Watch the load of the remaining instances until {services} is complete again in {dc}.")
            }
            Cause::Restart => {
                "Nothing during a restart. Instances that stay away are reported as failed within a minute.".to_owned()
            }
            Cause::Deployment => "Nothing. No instance has failed, and lookups move back by themselves.".to_owned(),
            Cause::Confirmation => "Wait. Instances that nobody confirms in time are reported as a problem.".to_owned(),
            Cause::Connection => format!("Check the network and any mesh gateways between {sources} and {dc}."),
            Cause::ManualReturn => format!(
                "If {dc} is ready for the traffic, let the lookups move back. The failover policy asks for a manual return, \
                 so waiting does not help."
            ),
            Cause::Overload => format!("Add instances of {services} in {dc}, or bring the other instances back into use."),
            Cause::AvoidedOverload => {
                format!("Repair or replace the missing instances of {services}, or add instances in {dc}.")
            }
            Cause::Waiting => "Wait, unless the details below ask for an action.".to_owned(),
        };
        vec![Step::say(first)]
    }

    /// Names both repairs for missing instances. Only the operator knows whether they should come back: a database may have a new primary.
    fn replace_or_accept(&self) -> Vec<Step> {
        let dc = self.dc;
        let services = self.services();
        let answers = || self.lookups.iter().map(|lookup| &lookup.caller.answers);
        let shortages = || answers().filter_map(|answers| answers.shortage_in(dc));
        let are_deregistered =
            shortages().next().is_some() && shortages().all(|it| it.unhealthy == 0);
        let is_declared = answers()
            .flat_map(|it| &it.sizes)
            .any(|it| it.declared && it.datacenter.as_str() == dc);
        let name = match &*self.by_service() {
            [only] => shell_word(&only.service),
            _ => "SERVICE".into(),
        };

        let verb = if are_deregistered {
            "accept its new size with"
        } else {
            "deregister the old instances, and accept its new size with"
        };
        let accept = if is_declared {
            Step::say(format!(
                "If {services} has moved or shrunk for good, lower NormalSize in its failover policy."
            ))
        } else {
            let text = format!("If {services} has moved or shrunk for good, {verb}");
            Step::run(text, format!("causeway failover return -all {name}"))
        };
        if are_deregistered {
            return vec![
                accept,
                Step::say(format!("Otherwise start the missing instances in {dc} again.")),
            ];
        }

        let mut steps = vec![Step::say(format!(
            "Repair or replace the failed instances of {services} in {dc}."
        ))];
        if shortages().flat_map(|it| &it.checks).any(|check| *check.check == *SERF_HEALTH) {
            steps.push(Step::run(
                format!("To list the agents that have failed in {dc}, run"),
                "causeway members -status=failed",
            ));
        }
        if self.asked().any(|it| {
            it.caller.answers.moved > 0 && remaining_capacity(&it.caller.answers).is_some()
        }) {
            steps.push(Step::say("Check the load of the instances that have taken over, and add more if they need it."));
        }
        steps.extend(
            answers().any(|it| it.policy && it.reason != Reason::NoPolicy).then_some(accept),
        );
        steps
    }

    fn steps_by_service(&self) -> Vec<Step> {
        let services = self.by_service();
        let mut steps = Vec::new();
        for LookupReport { service, asked, caller, .. } in &services[..count_shown(services.len())]
        {
            let name = shell_word(service);
            if self.cause == Cause::ManualReturn {
                steps.push(Step::run("Run", format!("causeway failover return -all {name}")));
                continue;
            }
            steps.push(Step::run(
                format!("Details of {service}:"),
                format!("causeway failover explain -service={name}"),
            ));
            let pending = caller.answers.pending_return.iter().filter(|_| *asked);
            steps.extend(pending.map(|it| {
                Step::say(format!("From {}: {}", caller.datacenter, sentence(&it.text)))
            }));
        }
        steps
    }
}

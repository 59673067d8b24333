//! Findings for datacenters that are lost or degraded.

use std::{collections::BTreeMap, time::Duration};

use answers::{
    drain::DrainStatus,
    report::StatusReport,
    status::{DatacenterStatus, FederationStatus, Health},
};

use crate::{
    Finding, State, Step,
    facts::{Facts, is_reachable},
    lookups::traffic_from,
    witnesses,
    wording::{enumerate, name_or_count},
};

/// Datacenters with the same problem that are described without a click.
const DESCRIBED_MAX: usize = 2;

/// How long the primary datacenter must be lost before a promotion is suggested. Most shorter losses are restarts or failed links,
/// and a promotion would then create a second primary.
const PROMOTION_DELAY: Duration = Duration::from_secs(5 * 60);

primitives::named_enum! {
    /// The most urgent first. The names are the codes of the findings.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
    pub enum Problem {
        /// All other datacenters are lost.
        Isolated = "isolated",
        Lost = "datacenter-lost",
        /// It rejects the datacenter of this agent, which was removed or has the name of another cluster.
        Rejecting = "datacenter-rejecting",
        /// Unreachable, because one side rejects the certificate of the other.
        Certificate = "wan-certificate",
        /// Lost, but other datacenters reach it.
        NoDirectPath = "no-direct-path",
        OneWay = "one-way",
        Leaderless = "leaderless",
        /// Some local servers reach a server that others do not reach.
        Disputed = "partial-path",
        /// The verdict lags behind: no server is down any more, or a leader has just been elected.
        Recovering = "recovering",
        /// A site has half of the voters or more.
        Sites = "sites",
        Lossy = "lossy",
        Slow = "slow",
        Lagging = "lagging",
        Unseen = "unseen",
        /// Lost after it was drained.
        SwitchedOff = "switched-off",
        /// Of a later version.
        Other = "unexplained-datacenter",
    }
}

/// The datacenters with one problem.
struct Group<'a> {
    report: &'a StatusReport,
    problem: Problem,
    /// Never empty.
    datacenters: Vec<&'a DatacenterStatus>,
}

pub(crate) fn find(report: &StatusReport) -> Vec<Finding> {
    let mut problems = BTreeMap::<Problem, Vec<&DatacenterStatus>>::new();
    for dc in &report.status.datacenters {
        let found = match problem(report, dc) {
            Some(Problem::Lost) if is_switched_off(report, &dc.name) => Some(Problem::SwitchedOff),
            // The finding about storage names the cause.
            Some(Problem::Leaderless) if !report.raft_failures(&dc.name).is_empty() => None,
            // The finding about servers names those that are still down.
            Some(Problem::Recovering) if !report.removed_servers(dc).is_empty() => None,
            found => found,
        };
        for problem in found.into_iter().chain(dc.site_problem.as_ref().map(|_| Problem::Sites)) {
            problems.entry(problem).or_default().push(dc);
        }
    }
    let groups =
        problems.into_iter().map(|(problem, datacenters)| Group { report, problem, datacenters });
    groups.map(|group| group.describe()).collect()
}

/// Tells whether a datacenter was lost after the last step of its drain, and nothing points to the network or to a
/// certificate instead. The finding for the loss then covers the drain.
pub(crate) fn is_switched_off(report: &StatusReport, name: &str) -> bool {
    let dc = report.status.datacenters.iter().find(|dc| dc.name == name);
    dc.and_then(|dc| problem(report, dc)) == Some(Problem::Lost)
        && report.drain(name).is_some_and(DrainStatus::permits_shutdown)
}

/// Returns a further sentence about a datacenter without a leader if other datacenters depend on it as their primary.
pub(crate) fn leaderless_primary(
    status: &FederationStatus,
    dc: &DatacenterStatus,
) -> Option<String> {
    let is_primary = status.primary.as_ref().is_some_and(|primary| primary.datacenter == dc.name);
    (is_primary && status.datacenters.len() > 1).then(|| {
        format!("{} is the primary datacenter, so no datacenter can change global ACLs or configuration entries.", dc.name)
    })
}

fn problem(report: &StatusReport, dc: &DatacenterStatus) -> Option<Problem> {
    let status = &report.status;
    let mut local_servers =
        report.servers.iter().filter(|it| it.source.datacenter == status.datacenter);
    let is_rejected = local_servers.any(|server| server.rejected_certificates.contains(&dc.name));
    // Only the servers of a datacenter with a leader report their catalog.
    let has_leader = !dc.own && report.registered_servers.iter().any(|it| it.datacenter == dc.name);

    Some(match dc.effective_health().known() {
        Some(Health::Healthy | Health::Left) => return None,
        Some(Health::Lost | Health::OneWay) if is_rejected => Problem::Certificate,
        Some(Health::Lost) if is_isolated(status) => Problem::Isolated,
        Some(Health::Lost) if !reached_by(status, dc).is_empty() => Problem::NoDirectPath,
        Some(Health::Lost) => Problem::Lost,
        Some(Health::Rejecting) => Problem::Rejecting,
        Some(Health::OneWay) => Problem::OneWay,
        Some(Health::Leaderless) if has_leader && dc.leader.is_some() => Problem::Recovering,
        Some(Health::Leaderless) => Problem::Leaderless,
        // Failed servers have their own finding.
        Some(Health::Partial) if dc.failed_servers().next().is_some() => return None,
        Some(Health::Partial) if has_failed_path(dc) => Problem::Disputed,
        Some(Health::Partial) => Problem::Recovering,
        Some(Health::Lossy) => Problem::Lossy,
        Some(Health::Slow) => Problem::Slow,
        Some(Health::Lagging) => Problem::Lagging,
        Some(Health::Unseen) => Problem::Unseen,
        Some(Health::Unknown) | None => Problem::Other,
    })
}

fn has_failed_path(dc: &DatacenterStatus) -> bool {
    let mut observers = dc.present_servers().flat_map(|server| &server.watched_by);
    observers.any(|observer| observer.path == "down")
}

/// With a single other datacenter, nobody can tell which of the two has failed.
fn is_isolated(status: &FederationStatus) -> bool {
    let others =
        || status.datacenters.iter().filter(|dc| !dc.own && *dc.effective_health() != Health::Left);
    others().count() > 1 && others().all(|dc| *dc.effective_health() == Health::Lost)
}

fn reached_by<'a>(status: &'a FederationStatus, dc: &'a DatacenterStatus) -> Vec<&'a str> {
    let reports = status.reports_of_others(&dc.name);
    reports.filter(|(_, cell)| is_reachable(&cell.health)).map(|(from, _)| from).collect()
}

impl Group<'_> {
    fn describe(&self) -> Finding {
        let report = self.report;
        let mut affected = self.lost_services();
        let state = match self.problem {
            Problem::Isolated
            | Problem::Lost
            | Problem::Rejecting
            | Problem::Certificate
            | Problem::Leaderless
            | Problem::Unseen => State::Critical,
            Problem::SwitchedOff if affected.is_empty() && !report.filtered => State::Planned,
            _ => State::Warning,
        };
        affected.extend(self.effects());

        let mut traffic =
            traffic_from(report, &Vec::from_iter(self.datacenters.iter().map(|dc| &*dc.name)));
        if self.is_lost() {
            traffic.push(format!(
                "This leaves out the callers inside {}, whose lookups are unknown.",
                self.names()
            ));
        }
        let (evidence, details) = self.evidence();
        let changes = self.datacenters.iter().filter_map(|dc| report.since(dc));
        Finding {
            code: self.problem.as_str(),
            state,
            title: self.title(),
            since: changes.filter(|_| self.problem != Problem::Sites).max_by_key(|since| since.age),
            evidence,
            details,
            affected,
            traffic,
            action: self.action(),
            ..Finding::default()
        }
    }

    fn is_lost(&self) -> bool {
        match self.problem {
            Problem::Isolated | Problem::Lost | Problem::SwitchedOff => true,
            Problem::Certificate => self.datacenters.iter().all(|dc| dc.health == Health::Lost),
            _ => false,
        }
    }

    fn names(&self) -> String {
        name_or_count(self.datacenters.iter().map(|dc| &*dc.name), "datacenter")
    }

    /// Returns the datacenter for a command, or a placeholder if there are several.
    fn argument(&self) -> &str {
        if let [dc] = &*self.datacenters { &dc.name } else { "DATACENTER" }
    }

    fn title(&self) -> String {
        let status = &self.report.status;
        let own = &status.datacenter;
        let names = self.names();
        let one = self.datacenters.len() == 1;
        let (is, has) = if one { ("is", "has") } else { ("are", "have") };
        match (self.problem, &*self.datacenters) {
            (Problem::Isolated, _) => format!("{own} reaches no other datacenter"),
            (Problem::Lost, _) => format!("{names} {is} lost"),
            (Problem::SwitchedOff, _) => format!("{names} {is} unreachable after a drain"),
            (Problem::Rejecting, _) => {
                format!("{names} {} {own}", if one { "rejects" } else { "reject" })
            }
            (Problem::Certificate, _) => {
                format!("{own} cannot reach {names}: a certificate is rejected")
            }
            (Problem::NoDirectPath, [dc]) => {
                format!(
                    "{own} cannot reach {names}, but {} can",
                    enumerate(&reached_by(status, dc))
                )
            }
            (Problem::NoDirectPath, _) => format!("{own} cannot reach {names}, but others can"),
            (Problem::OneWay, _) => format!("{own} cannot reach {names}, although packets arrive"),
            (Problem::Leaderless, _) => format!("{names} {has} no leader"),
            (Problem::Disputed, _) => {
                format!("Some servers of {own} cannot reach all servers of {names}")
            }
            (Problem::Recovering, _) => format!("{names} {is} recovering from a server failure"),
            (Problem::Sites, _) => format!("{names} would not survive the loss of every site"),
            (Problem::Lossy, _) => format!("Packets to {names} get lost"),
            (Problem::Slow, _) => format!("Packets to {names} take far longer than usual"),
            (Problem::Lagging, _) => format!("{own} has outdated data of {names}"),
            (Problem::Unseen, _) => {
                format!("{names} {} never reached", if one { "was" } else { "were" })
            }
            (Problem::Other, [dc]) => format!("{names} is {}", dc.effective_health()),
            (Problem::Other, _) => format!("{names} have problems"),
        }
    }

    /// Returns the evidence, and the further details.
    fn evidence(&self) -> (Vec<String>, Vec<String>) {
        let status = &self.report.status;
        let all = self.datacenters.iter();
        if self.problem == Problem::Sites {
            let problems =
                all.filter_map(|dc| Some(format!("{}: {}.", dc.name, dc.site_problem.as_ref()?)));
            return (problems.collect(), Vec::new());
        }

        // For a datacenter that is simply gone, each witness only says that nothing arrives.
        let is_gone = matches!(
            self.problem,
            Problem::Isolated | Problem::Lost | Problem::NoDirectPath | Problem::SwitchedOff
        );
        let inline = if is_gone { 0 } else { DESCRIBED_MAX };
        let verdicts = all.clone().take(DESCRIBED_MAX).map(|dc| witnesses::describe(status, dc));
        let reasons = all.map(|dc| witnesses::evidence(status, dc));
        (verdicts.chain(reasons.clone().take(inline)).collect(), reasons.skip(inline).collect())
    }

    /// Names the services that only ran in the lost datacenters.
    fn lost_services(&self) -> Vec<String> {
        let mut paragraphs = Vec::new();
        if !self.is_lost() {
            return paragraphs;
        }

        let stranded = name_or_count(self.report.stranded.iter().map(|name| &**name), "service");
        if !stranded.is_empty() {
            paragraphs.push(format!(
                "Any caller of {stranded}: no reachable datacenter has an instance."
            ));
        }
        let unmirrored = self.datacenters.iter().filter(|dc| dc.mirror_age_seconds.is_none());
        let unmirrored = name_or_count(unmirrored.map(|dc| &*dc.name), "datacenter");
        if !unmirrored.is_empty() {
            paragraphs.push(format!(
                "The services of {unmirrored} are unknown here, because {} has no mirror of them. Services that ran only \
                 there may be missing. Look at the status in another datacenter.",
                self.report.status.server
            ));
        }
        paragraphs
    }

    fn effects(&self) -> Vec<String> {
        let status = &self.report.status;
        let names = self.names();
        let mut paragraphs = vec![match self.problem {
            Problem::Isolated => format!(
                "Services of {} continue to work. Requests to other datacenters fail; DNS and stale reads return their last known state.",
                status.datacenter
            ),
            Problem::Lost | Problem::SwitchedOff => format!(
                "Requests that name {names} fail, or get its last known state. What happens to applications inside {names} is unknown."
            ),
            Problem::Certificate | Problem::NoDirectPath | Problem::OneWay => {
                format!("Requests to {names} go through other datacenters if these reach it. Otherwise they fail.")
            }
            Problem::Leaderless => format!("Writes in {names} fail. DNS and stale reads work."),
            Problem::Disputed => "Nobody yet: the remaining servers answer all requests.".to_owned(),
            Problem::Recovering => "Nobody.".to_owned(),
            Problem::Sites => {
                "Nobody yet. If the largest site is lost, writes and locks stop, and the latest writes may be gone.".to_owned()
            }
            Problem::Lossy | Problem::Slow => format!("Requests to {names} take longer, and some may fail."),
            Problem::Lagging => format!("Lookups that fail over to {names} may return instances that no longer exist."),
            Problem::Rejecting | Problem::Unseen => format!("Requests to {names} fail."),
            Problem::Other => format!("Requests to {names} may fail."),
        }];

        if self.problem == Problem::Lost && status.datacenters.len() == 2 {
            paragraphs.push(format!(
                "No third datacenter can confirm the loss: if only the link has failed, {names} continues to run."
            ));
        }
        if self.problem == Problem::Leaderless {
            paragraphs
                .extend(self.datacenters.iter().filter_map(|dc| leaderless_primary(status, dc)));
        }
        paragraphs
    }

    fn action(&self) -> Vec<Step> {
        let own = &self.report.status.datacenter;
        let names = self.names();
        let only = match self.problem {
            Problem::Lost => return self.recover_or_remove(),
            Problem::Leaderless => return self.restore_majority(),
            Problem::SwitchedOff => {
                let command = format!("causeway federation return {}", self.argument());
                return vec![
                    Step::run(
                        format!(
                            "If you switched {names} off, finish the maintenance. Then start {names}, and run"
                        ),
                        command,
                    ),
                    Step::say("Otherwise check the power and the network."),
                ];
            }
            Problem::Rejecting => {
                let text = format!(
                    "If {own} was removed from the federation by mistake, run in another datacenter"
                );
                let undo = Step::run(text, format!("causeway federation remove -undo {own}"));
                return vec![Step::say("Read the reason in the evidence."), undo];
            }
            Problem::Certificate => {
                return vec![
                    Step::say("Replace the rejected certificate, or let all servers trust its CA."),
                    Step::run(
                        "To test the certificates of all servers, run",
                        "causeway federation diagnose",
                    ),
                ];
            }
            Problem::Isolated => format!(
                "Check the connection of {own} to the other datacenters (UDP port 8302). They have probably not all failed at once."
            ),
            Problem::NoDirectPath | Problem::Disputed => {
                format!("Check the network between {own} and {names} (UDP port 8302).")
            }
            Problem::OneWay => {
                format!("Check firewalls and routes from {own} to {names} (UDP port 8302).")
            }
            Problem::Recovering => "Wait a few seconds. The datacenter works again.".to_owned(),
            Problem::Sites => "Give every site fewer than half of the voters.".to_owned(),
            Problem::Lossy | Problem::Slow => {
                format!("Check the network between {own} and {names}.")
            }
            Problem::Lagging => format!(
                "Check the bandwidth between {own} and {names}. If it is too low for the mirrored keys, remove prefixes from \
                 federation.mirror_kv."
            ),
            Problem::Unseen => {
                format!(
                    "Check the addresses that the servers of {names} advertise, firewalls (UDP port 8302) and certificates."
                )
            }
            Problem::Other => format!("Check the servers and the network of {names}."),
        };
        vec![Step::say(only)]
    }

    fn restore_majority(&self) -> Vec<Step> {
        let failed = self.datacenters.iter().flat_map(|dc| dc.failed_servers());
        let failed = Vec::from_iter(failed.map(|server| server.name.as_str())).join(", ");
        if failed.is_empty() {
            return vec![
                Step::say(format!(
                    "Check the network between the servers of {} (UDP port 8300), and read their logs.",
                    self.names()
                )),
                Step::say(
                    "No server is known to be down. A new datacenter also waits until bootstrap_expect servers have joined.",
                ),
            ];
        }
        vec![
            Step::say(format!("Start the failed servers: {failed}.")),
            Step::say(
                "More than half of the voters must run; read replicas do not count. Only if their disks are gone, recover the \
                 remaining servers with peers.json. That can lose the latest writes, so first read “Majority permanently lost” in \
                 docs/operate/servers.md. New servers with empty disks cannot be recovered: if all old ones are gone, see “Rebuild \
                 a lost datacenter” in docs/failover/lost-datacenter.md.",
            ),
        ]
    }

    fn recover_or_remove(&self) -> Vec<Step> {
        let status = &self.report.status;
        let own = &status.datacenter;
        let link = if status.datacenters.len() == 2 {
            &format!(", and the connection of {own} to it")
        } else {
            ""
        };
        let mut steps =
            vec![Step::say(format!("Check the power and the network of {}{link}.", self.names()))];

        let remove = format!("causeway federation remove {}", self.argument());
        let primary = status.primary.as_ref().map(|primary| &primary.datacenter);
        match self.datacenters.iter().find(|dc| Some(&dc.name) == primary) {
            None => steps.push(Step::run("If it will not come back, run", remove)),
            Some(dc) if self.report.since(dc).is_none_or(|since| since.age < PROMOTION_DELAY) => {
                steps.push(Step::say(format!(
                    "{} is the primary datacenter, so changes of ACLs and configuration entries have to wait. Failover does not need it.",
                    dc.name
                )));
            }
            Some(dc) => steps.extend([
                Step::run(
                    format!("{} is the primary datacenter: to change ACLs and configuration entries now, run", dc.name),
                    format!("causeway federation promote {own}"),
                ),
                Step::run("If it will not come back, promote first, and then run", remove),
            ]),
        }
        steps
    }
}

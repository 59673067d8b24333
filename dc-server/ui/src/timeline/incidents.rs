//! Groups the events of all servers into incidents.
//!
//! ```text
//! dc2-s1 is unreachable (6 servers) ─┐
//! dc2: healthy -> lost (6 servers)   ├─▶ dc1 and dc3 marked dc2 as lost; healthy again at 03:12:40
//! lookups of web have moved          │
//! dc2: lost -> healthy (6 servers) ──┘
//! ```
//!
//! An incident is about one datacenter and one topic. It lasts while any server considers the datacenter
//! unhealthy, and until its events pause. Every event is in exactly one incident.

use std::collections::{BTreeMap, BTreeSet};

use answers::{status::Health, timeline::TimelineEvent};
use findings::wording::{format_clock, name_or_count};

/// Time within which all servers report the same event.
const SPREAD_MAX_MS: u64 = 5_000;

/// A pause of this length ends an incident, so a flapping link is a single one.
const PAUSE_MS: u64 = 60_000;

/// The same for drains, whose steps can be far apart.
const DRAIN_PAUSE_MS: u64 = 3_600_000;

/// The states that name an incident in preference to others, the worst first.
const WORST_STATES: [Health; 3] = [Health::Lost, Health::OneWay, Health::Leaderless];

#[derive(Debug)]
pub(super) struct Incident<'a> {
    topic: Topic,
    /// Oldest first, and never empty.
    pub(super) events: Vec<&'a TimelineEvent>,
    /// The servers, with their datacenters, whose last verdict was not "healthy".
    alarmed: BTreeSet<(&'a str, &'a str)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Topic {
    Health,
    /// Servers join, elect leaders and relay requests while the datacenter stays healthy.
    Servers,
    Routing,
    Drain,
    Administration,
}

/// Returns the incidents, the latest first. `events` are in order of time.
pub(super) fn group(events: &[TimelineEvent]) -> Vec<Incident<'_>> {
    let mut incidents: Vec<Incident<'_>> = Vec::new();
    let mut current = BTreeMap::<(&str, Topic), usize>::new();
    for event in events {
        current.retain(|_, at| incidents[*at].lasts_until(event.time_ms));
        let cause = current.values().copied().find(|at| incidents[*at].explains(event));
        let topic = Topic::of(event);
        let at =
            cause.or_else(|| current.get(&(&*event.about, topic)).copied()).unwrap_or_else(|| {
                let mut events = Vec::new();
                // The observations that led to a verdict belong to its incident.
                if topic == Topic::Health
                    && let Some(at) = current.remove(&(&*event.about, Topic::Servers))
                {
                    let is_recent = |it: &mut &TimelineEvent| {
                        event.time_ms.saturating_sub(it.time_ms) <= SPREAD_MAX_MS
                    };
                    events.extend(incidents[at].events.extract_if(.., is_recent));
                }
                current.insert((&event.about, topic), incidents.len());
                incidents.push(Incident { topic, events, alarmed: BTreeSet::new() });
                incidents.len() - 1
            });
        incidents[at].add(event);
    }
    incidents.retain(|incident| !incident.events.is_empty());
    incidents.sort_by_cached_key(|incident| std::cmp::Reverse(incident.start_ms()));
    incidents
}

impl Topic {
    fn of(event: &TimelineEvent) -> Self {
        match &*event.kind {
            "verdict" if event.alarm().is_some() => Topic::Health,
            "verdict" | "recovery" | "observation" | "member" => Topic::Servers,
            "effect" if event.moved_from.is_none() => Topic::Servers,
            "effect" => Topic::Routing,
            "drain" => Topic::Drain,
            _ => Topic::Administration,
        }
    }
}

impl<'a> Incident<'a> {
    pub(super) fn first(&self) -> &'a TimelineEvent {
        self.events[0]
    }

    pub(super) fn last(&self) -> &'a TimelineEvent {
        self.events[self.events.len() - 1]
    }

    pub(super) fn is_routine(&self) -> bool {
        self.topic == Topic::Servers
    }

    pub(super) fn is_ongoing(&self) -> bool {
        !self.alarmed.is_empty()
    }

    /// Returns when the last server marked the datacenter as healthy again.
    pub(super) fn recovered_ms(&self) -> Option<u64> {
        let last = self.events.iter().rfind(|event| event.health.is_some())?;
        let has_recovered =
            self.topic == Topic::Health && !self.is_ongoing() && last.kind == "recovery";
        has_recovered.then_some(last.time_ms)
    }

    /// Returns the time of the verdict in the title, or else of the first event.
    pub(super) fn start_ms(&self) -> u64 {
        self.main_event().time_ms
    }

    /// Returns the event that names the incident: its worst verdict, or else its first event.
    fn main_event(&self) -> &'a TimelineEvent {
        let alarms = || self.events.iter().copied().filter(|event| event.alarm().is_some());
        let worst = WORST_STATES.into_iter().find_map(|state| {
            alarms().find(|event| event.alarm().is_some_and(|alarm| *alarm == state))
        });
        worst.or_else(|| alarms().next()).unwrap_or(self.first())
    }

    pub(super) fn title(&self) -> String {
        let main = self.main_event();
        let dc = &main.about;
        match main.alarm() {
            Some(state) => {
                let verdicts = self.events.iter().filter(|event| event.alarm() == Some(state));
                let observers = name_or_count(verdicts.map(|it| &*it.datacenter), "datacenter");
                format!("{observers} marked {dc} as {state}")
            }
            None if self.is_routine() => format!("{dc}: changes of servers, leaders and links"),
            None if !main.is_same(self.last()) => {
                let last = self.last();
                let time = format_clock(last.time_ms);
                format!("{dc}: {}; since {time}: {}", main.title(), last.title())
            }
            None => format!("{dc}: {}", main.title()),
        }
    }

    /// Returns each distinct event as the reports of all servers that recorded it, oldest first.
    pub(super) fn steps(&self) -> Vec<Vec<&'a TimelineEvent>> {
        let mut steps: Vec<Vec<&TimelineEvent>> = Vec::new();
        for event in &self.events {
            let mut recent = steps
                .iter_mut()
                .rev()
                .take_while(|step| event.time_ms.saturating_sub(step[0].time_ms) <= SPREAD_MAX_MS);
            let is_repeated = |it: &&TimelineEvent| it.source() == event.source();
            match recent.find(|step| step[0].is_same(event) && !step.iter().any(is_repeated)) {
                Some(step) => step.push(event),
                None => steps.push(vec![event]),
            }
        }
        steps
    }

    fn lasts_until(&self, time_ms: u64) -> bool {
        let pause = if self.topic == Topic::Drain { DRAIN_PAUSE_MS } else { PAUSE_MS };
        self.is_ongoing() || time_ms.saturating_sub(self.last().time_ms) <= pause
    }

    /// Tells whether an event of another topic is a symptom or an effect of this incident.
    fn explains(&self, event: &TimelineEvent) -> bool {
        let dc = &self.first().about;
        let is_blamed = || event.moved_from.iter().flatten().any(|source| source == dc);
        match Topic::of(event) {
            Topic::Servers => self.topic == Topic::Health && event.about == *dc,
            Topic::Routing => self.is_ongoing() && is_blamed(),
            Topic::Administration => {
                self.is_ongoing() && event.kind == "removal" && event.about == *dc
            }
            Topic::Health | Topic::Drain => false,
        }
    }

    fn add(&mut self, event: &'a TimelineEvent) {
        if event.alarm().is_some() {
            self.alarmed.insert(event.source());
        } else if event.health.is_some() {
            self.alarmed.remove(&event.source());
        } else if event.kind == "removal" {
            self.alarmed.clear();
        }
        self.events.push(event);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each line has the second, the server, the datacenter that the event is about, the kind and the text. The facts
    /// follow from the text.
    fn events(lines: &str) -> Vec<TimelineEvent> {
        let event = |line: &str| {
            let fields: Vec<String> = line.trim().splitn(5, ' ').map(str::to_owned).collect();
            let [second, server, about, kind, text] = fields.try_into().unwrap();
            let time_ms = second.parse::<u64>().unwrap() * 1000;
            let title = text.split(':').next().unwrap();
            let sources = ["dc1", "dc2"].into_iter().filter(|dc| text.contains(dc));
            TimelineEvent {
                title: Some(title.to_owned()),
                health: title.split_once(" -> ").map(|(_, after)| after.into()),
                moved_from: text.starts_with("lookups").then(|| sources.map(Into::into).collect()),
                time_ms,
                datacenter: server[..3].to_owned(),
                server,
                sequence: 0,
                about,
                kind,
                text,
            }
        };
        lines.lines().map(event).collect()
    }

    #[test]
    fn an_outage_is_one_incident_with_its_observations_and_effects() {
        let events = events(
            "0 dc1-a dc2 verdict unseen -> healthy: 1 of 1 servers up
             0 dc1-a dc2 effect requests are sent there again
             50 dc1-a dc2 observation dc2-a is unreachable: no packet
             51 dc1-a dc2 verdict healthy -> lost: no response
             52 dc3-a dc2 verdict healthy -> lost: connection closed
             52 dc1-a dc1 effect lookups of web have moved: dc2 cannot be reached
             60 dc1-a dc1 effect lookups of db have moved: dc1 has too few healthy instances
             900 dc1-a dc2 recovery lost -> healthy: after 849.0s, 1 of 1 servers up
             901 dc3-a dc2 recovery lost -> healthy: after 849.1s, 1 of 1 servers up
             2000 dc1-a dc2 verdict healthy -> lossy: 9 % lost",
        );
        let incidents = group(&events);
        let [lossy, moved, lost, start] = &incidents[..] else { panic!("{incidents:#?}") };
        assert!(lossy.is_ongoing() && start.is_routine());
        assert_eq!(moved.title(), "dc1: lookups of db have moved");
        assert_eq!(lost.title(), "dc1 and dc3 marked dc2 as lost");
        assert_eq!(lost.recovered_ms(), Some(901_000));
        assert_eq!(Vec::from_iter(lost.steps().iter().map(Vec::len)), [1, 2, 1, 2]);
    }

    #[test]
    fn a_removal_ends_an_incident_without_a_recovery() {
        let events = events(
            "1 dc1-a dc2 verdict healthy -> lost: no response
             900 dc1-a dc2 removal removed by dc1-a",
        );
        let [only] = &group(&events)[..] else { panic!("several incidents") };
        assert_eq!((only.is_ongoing(), only.recovered_ms()), (false, None));
    }

    #[test]
    fn a_flapping_link_is_one_incident_that_keeps_every_change() {
        let events = events(
            "1 dc1-a dc2 verdict healthy -> lost: no response
             2 dc1-a dc2 recovery lost -> healthy: after 1.0s, up
             3 dc1-a dc2 verdict healthy -> lost: no response",
        );
        let [only] = &group(&events)[..] else { panic!("several incidents") };
        assert_eq!((only.steps().len(), only.recovered_ms()), (3, None));
    }
}

//! Groups timeline events: the same event at several nodes within a second is shown as one.

use crate::report::{DrillEvent, EventKind};

/// Maximum time between consecutive events of a group, in seconds.
const GROUP_GAP_SECONDS: f64 = 1.0;

/// Minimum duration of a group for which its end is shown, in seconds.
const SPREAD_MIN_SECONDS: f64 = 0.05;

/// Maximum number of names shown; the rest is counted.
const NAMED_MAX: usize = 2;

/// The same event at one or several nodes.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct EventGroup<'a> {
    pub(super) from_seconds: f64,
    pub(super) to_seconds: f64,
    pub(super) kind: EventKind,
    /// In chronological order.
    pub(super) who: Vec<&'a str>,
    pub(super) what: &'a str,
}

impl EventGroup<'_> {
    pub(super) fn names(&self) -> String {
        match self.who.as_slice() {
            [first, rest @ ..] if self.who.len() > NAMED_MAX => {
                format!("{first} and {} more", rest.len())
            }
            all => all.join(", "),
        }
    }

    /// Returns the description, with the time of the last event if the group lasts.
    pub(super) fn text(&self) -> String {
        if self.to_seconds - self.from_seconds >= SPREAD_MIN_SECONDS {
            format!("{} (last at {:.3})", self.what, self.to_seconds)
        } else {
            self.what.to_owned()
        }
    }
}

pub(super) fn group(timeline: &[DrillEvent]) -> Vec<EventGroup<'_>> {
    let mut groups: Vec<EventGroup<'_>> = Vec::new();
    for event in timeline {
        let recent = groups.iter_mut().rev().find(|group| {
            group.kind == event.kind
                && group.what == event.what
                && !group.who.contains(&event.who.as_str())
                && event.at_seconds - group.to_seconds <= GROUP_GAP_SECONDS
        });
        if let Some(group) = recent {
            group.to_seconds = event.at_seconds;
            group.who.push(&event.who);
            continue;
        }
        groups.push(EventGroup {
            from_seconds: event.at_seconds,
            to_seconds: event.at_seconds,
            kind: event.kind,
            who: vec![&event.who],
            what: &event.what,
        });
    }
    groups
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(at_seconds: f64, who: &str, what: &str) -> DrillEvent {
        DrillEvent {
            at_seconds,
            kind: EventKind::Decided,
            who: who.to_owned(),
            what: what.to_owned(),
        }
    }

    #[test]
    fn events_within_a_second_are_grouped() {
        let timeline = [
            event(3.0, "a", "marked dc2 as lost"),
            event(3.2, "b", "marked dc2 as lost"),
            event(3.3, "dc2", "has a leader"),
            event(4.1, "c", "marked dc2 as lost"),
            event(9.0, "a", "marked dc2 as lost"),
        ];
        let groups = group(&timeline);
        let shown: Vec<_> = groups.iter().map(|m| (m.names(), m.text())).collect();
        let shown: Vec<_> = shown.iter().map(|(who, what)| (who.as_str(), what.as_str())).collect();
        assert_eq!(
            shown,
            [
                ("a and 2 more", "marked dc2 as lost (last at 4.100)"),
                ("dc2", "has a leader"),
                ("a", "marked dc2 as lost")
            ]
        );
    }
}

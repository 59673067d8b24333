//! Tells operators which instances of a decision are unconfirmed, and why.

use answers::forecast::UnconfirmedInstances;
use api::catalog::Unconfirmed;

use crate::failover::{
    decision::{Decision, candidate::Candidate, ceiling::Evidence},
    facts::{outages::MirrorState, view::FederationView},
};

/// Lists the targets with unconfirmed instances. A lost datacenter is only listed if it is the last resort.
pub(super) fn describe(view: &FederationView, decision: &Decision) -> Vec<UnconfirmedInstances> {
    list(view, decision, decision.is_last_resort.then(|| decision.parts[0].target))
}

/// Adds the targets that only the decision after a loss has looked at.
pub(super) fn add_substitutes(
    known: &mut Vec<UnconfirmedInstances>,
    view: &FederationView,
    after_loss: &Decision,
) {
    for group in list(view, after_loss, None) {
        if known
            .iter()
            .all(|other| (&other.datacenter, &other.service) != (&group.datacenter, &group.service))
        {
            known.push(group);
        }
    }
}

fn list(
    view: &FederationView,
    decision: &Decision,
    last_resort: Option<usize>,
) -> Vec<UnconfirmedInstances> {
    let of_target = |(at, Candidate { target, status, .. }): (usize, &Candidate)| {
        let last_resort = last_resort == Some(at);
        if status.evidence == Evidence::Confirmed && !last_resort {
            return None;
        }

        let dc = target.datacenter(view);
        let health = view.health(dc);
        let all = status.count.available + status.count.unconfirmed;
        let (instances, reason) = match (view.mirror_state(dc), status.count.unconfirmed_by) {
            _ if !health.accepts_requests() => (all, format!("{dc} is {health}")),
            (MirrorState::Behind | MirrorState::Lagging, _) => {
                (all, "its mirror is behind".to_owned())
            }
            (MirrorState::Outdated | MirrorState::Expired, _) => {
                (all, "its mirror is outdated".to_owned())
            }
            (MirrorState::Current, Some(reason)) => (status.count.unconfirmed, reason.to_string()),
            (MirrorState::Current, None) => (all, "a mesh gateway is unconfirmed".to_owned()),
        };

        let is_current = health.accepts_requests() && view.mirror_state(dc) == MirrorState::Current;
        let lease_expired =
            is_current && status.count.unconfirmed_by == Some(Unconfirmed::LeaseExpired);

        let expected = health.accepts_requests()
            && match view.mirror_state(dc) {
                MirrorState::Current => status.count.unconfirmed_by == Some(Unconfirmed::Restarted),
                MirrorState::Behind => true,
                MirrorState::Lagging | MirrorState::Outdated | MirrorState::Expired => false,
            };

        let subject = if instances == 1 { "instance" } else { "instances" };
        let verb = if instances == 1 { "is" } else { "are" };
        let effect = if last_resort { ", but callers get nothing better" } else { "" };
        (instances > 0).then(|| UnconfirmedInstances {
            datacenter: dc.clone(),
            service: target.service.clone(),
            instances,
            last_resort,
            lease_expired,
            expected,
            text: format!("{instances} {subject} in {dc} {verb} unconfirmed ({reason}){effect}"),
        })
    };
    decision.candidates.iter().enumerate().filter_map(of_target).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::failover::{
        decision::decide,
        facts::subject::FailoverSubject,
        fixture::{TestFederation, dc},
    };

    /// `web` runs in dc2 and dc3, and the instances in dc2 have a mark.
    fn federation(mark: Unconfirmed) -> Vec<FederationView> {
        let mut federation = TestFederation::new(3);
        federation.register(2, "web", "a", 2, 0);
        federation.register(3, "web", "a", 2, 0);
        federation.mark(2, ("web", "a"), 2, mark);
        federation.views()
    }

    /// Returns the datacenter that answers, and what the status says.
    fn answer(view: &FederationView) -> (String, Vec<String>) {
        let decision = decide(view, &FailoverSubject::service(&"web".into())).unwrap().unwrap();
        let (target, _) = decision.targets().next().unwrap();
        assert_eq!(decision.answering(view, true).is_empty(), decision.is_last_resort);
        let texts = describe(view, &decision).into_iter().map(|group| group.text);
        (target.datacenter(view).to_string(), texts.collect())
    }

    #[test]
    fn only_local_callers_keep_instances_after_a_restart_of_their_servers() {
        let views = federation(Unconfirmed::Restarted);
        let text = "2 instances in dc2 are unconfirmed (the servers have just restarted)";
        assert_eq!(answer(&views[0]), ("dc3".to_owned(), vec![text.to_owned()]));
        assert_eq!(answer(&views[1]).0, "dc2");
        assert_eq!(answer(&federation(Unconfirmed::AgentMissing)[1]).0, "dc3");
    }

    #[test]
    fn unconfirmed_instances_beat_an_empty_answer() {
        let views = federation(Unconfirmed::LeaseExpired);
        let text =
            "2 instances in dc2 are unconfirmed (lease expired), but callers get nothing better";
        assert_eq!(
            answer(&views[0].assume_lost(&[dc(3)])),
            ("dc2".to_owned(), vec![text.to_owned()])
        );

        let (answering, texts) = answer(&views[0].assume_lost(&[dc(2), dc(3)]));
        assert_eq!(answering, "dc2");
        assert_eq!(
            texts,
            ["2 instances in dc2 are unconfirmed (dc2 is lost), but callers get nothing better"]
        );
    }
}

//! Removes the names that a token may not read from a drain, by the rules of [`crate::failover::reports::readiness::hidden_names`].

use topology::drain::DatacenterDrain;

use crate::{
    context::access::{HIDDEN, engine::RequestAccess, sees_all_services},
    failover::reports::readiness::hidden_names::hide,
};

pub(super) fn hide_in_drain(drain: &mut DatacenterDrain, access: &RequestAccess) {
    if sees_all_services(access.here()) {
        return;
    }

    let DatacenterDrain { datacenter: dc, services, suspended, overrides, accepted, .. } = drain;
    let is_hidden = |service: &str| !access.may_read_service(dc, service);
    services.iter_mut().chain(suspended).filter(|service| is_hidden(service)).for_each(hide);

    let hide_subject = |finding: &mut String| {
        let Some((rule, _)) = finding.split_once(':').filter(|(_, subject)| is_hidden(subject))
        else {
            return false;
        };
        *finding = format!("{rule}:{HIDDEN}");
        true
    };
    overrides.iter_mut().for_each(|finding| _ = hide_subject(finding));
    for accepted in accepted {
        if hide_subject(&mut accepted.finding) {
            hide(&mut accepted.reason);
        }
    }

    hide(&mut drain.paused);
    if let Some(practice) = &mut drain.practice {
        practice.checks.iter_mut().for_each(hide);
        practice.owners = None;
    }
    if let Some(result) = &mut drain.practised {
        hide(&mut result.reason);
    }
}

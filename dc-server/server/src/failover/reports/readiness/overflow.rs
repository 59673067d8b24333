//! The rule `overflow`: the effect of a loss on a service is unknown if servers had no room for facts about it.

use answers::readiness::Readiness;

use super::{Finding, ReadinessFacts, ReadinessRule};

pub(super) fn findings(facts: &ReadinessFacts<'_>) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (dc, usage) in facts.usage {
        let Ok(usage) = usage else { continue };
        let tables = [
            (&usage.dropped_lookups, "different lookups"),
            (&usage.dropped_errors, "reports of errors"),
        ];
        for (services, what) in tables {
            let is_affected = |service: &&_| {
                facts.weights.get(*service).is_some_and(|places| places.contains_key(facts.dc))
            };
            let text = format!(
                "the servers of {dc} get more {what} than they can remember, so some are not checked"
            );
            findings.extend(services.iter().filter(is_affected).map(|service| {
                Finding::new(Readiness::Unknown, ReadinessRule::Overflow, service, &text)
            }));
        }
    }
    findings
}

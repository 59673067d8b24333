//! Removes the names that a token may not read from what operators see about readiness.
//!
//! A field that names one service is shown if the token may read that service. Free text, such as
//! the reason for the result of a practice, may name any service, check or query, and is only shown
//! to tokens that may read all services.

use api::acl::{Access, Resource};
use topology::Datacenter;

use crate::{
    context::access::{HIDDEN, engine::RequestAccess},
    failover::{
        callers::hidden_names::sees_callers,
        reports::readiness::{Finding, ReadinessRule},
    },
};

pub(crate) fn hide_in_findings(dc: &Datacenter, findings: &mut [Finding], access: &RequestAccess) {
    for finding in findings {
        let is_hidden =
            finding.rule.is_about_service() && !access.may_read_service(dc, &finding.subject);
        if finding.rule == ReadinessRule::Path
            && (is_hidden || !access.here().allows_all(Resource::Node, Access::Read))
        {
            // The text of a failed path names addresses and nodes.
            "callers cannot reach instances that would take over".clone_into(&mut finding.text);
        }

        if finding.rule == ReadinessRule::Caller && (is_hidden || !sees_callers(dc, access)) {
            "if a caller reconnects that did not follow the last practice"
                .clone_into(&mut finding.text);
            finding.accepted.iter_mut().for_each(hide);
        }

        // The namespace in the subject comes from the metadata of a node.
        if finding.rule == ReadinessRule::Egress && !sees_callers(dc, access) {
            finding.subject = HIDDEN.into();
        }

        if is_hidden {
            finding.subject = HIDDEN.into();
            if finding.rule == ReadinessRule::Nowhere {
                // The text of this finding may name tags and prepared queries.
                "has lookups that cannot move".clone_into(&mut finding.text);
            }
        }

        if access.here().view(&[Resource::Service, Resource::Query, Resource::Key]) != 0 {
            finding.examples.clear();
        }
    }
}

pub(crate) fn hide(text: &mut String) {
    if !text.is_empty() {
        HIDDEN.clone_into(text);
    }
}

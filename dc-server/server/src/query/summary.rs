//! `internal/ui/services`: the services of a datacenter with the health of their instances, in the
//! format that Consul's web UI reads.

use std::collections::BTreeMap;

use answers::catalog::ServiceSummary;
use api::catalog::{CheckStatus, Text};
use bytes::Bytes;
use topology::Datacenter;

use super::lookup::{PlacedInstance, checks_at};

/// Encodes the services of these instances, sorted by name.
pub(super) fn services<'a>(
    home: &'a Datacenter,
    instances: impl Iterator<Item = PlacedInstance<'a>>,
) -> Bytes {
    let mut services: BTreeMap<&Text, ServiceSummary> = BTreeMap::new();
    let datacenter = Text::from(home.as_str());
    for (host, instance) in instances {
        let service = &instance.service().value;
        let summary = services.entry(&service.name).or_default();
        summary.kind = service.kind.clone();
        summary.name = service.name.clone();
        summary.datacenter = datacenter.clone();
        summary.tags.extend(service.tags.iter().cloned());
        summary.nodes.insert(host.node().value.name.clone());
        summary.instance_count += 1;

        let mut worst = CheckStatus::Passing;
        for check in checks_at(&(host, instance)) {
            let status = check.value.status;
            worst = worst.max(status);
            *match status {
                CheckStatus::Passing => &mut summary.checks_passing,
                CheckStatus::Warning => &mut summary.checks_warning,
                CheckStatus::Critical => &mut summary.checks_critical,
            } += 1;
        }
        match worst {
            CheckStatus::Passing => {}
            CheckStatus::Warning => summary.instances_warning += 1,
            CheckStatus::Critical => summary.instances_critical += 1,
        }
    }

    let list: Vec<ServiceSummary> = services.into_values().collect();
    serde_json::to_vec(&list).expect("lists of text and numbers can always be encoded").into()
}

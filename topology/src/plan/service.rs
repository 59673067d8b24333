//! The demo services of a plan. Each instance is a small HTTP server with a health check, which
//! responds with the name of its datacenter.

use crate::{
    document::{DocumentError, DocumentSection},
    name::{Datacenter, NodeName, is_dns_label},
    plan::{known_datacenters, numbered_names},
};

pub const SERVICES_MAX: usize = 32;

/// Maximum number of instances per datacenter; each is a process.
pub const INSTANCES_MAX: u16 = 8;

/// The names of instances are numbered like those of nodes, and the servers are registered as
/// `consul`.
const RESERVED_NAMES: [&str; 4] = ["server", "client", "gateway", "consul"];

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlannedService {
    /// A lower-case DNS label.
    pub name: String,
    /// In the order of the plan; at least one.
    pub datacenters: Vec<Datacenter>,
    /// Instances per datacenter: 1 to [`INSTANCES_MAX`].
    pub instances: u16,
    pub failover: PlannedFailover,
}

/// Where lookups go if the local datacenter has no healthy instance.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PlannedFailover {
    None,
    /// All other datacenters, nearest first.
    Nearest,
    /// These datacenters in this order.
    To(Vec<Datacenter>),
}

impl PlannedService {
    /// Reads the services of a plan with the datacenters `known`.
    pub(super) fn read_all(
        root: &DocumentSection<'_, '_>,
        known: &[Datacenter],
    ) -> Result<Vec<Self>, DocumentError> {
        let sections = root.sections("service")?;
        if sections.len() > SERVICES_MAX {
            let reason = format!("{} exceed the limit of {SERVICES_MAX}", sections.len());
            return Err(root.error("service", reason));
        }
        let services = sections.iter().map(|section| Self::from_section(section, known)).collect();
        DocumentSection::check_unique(&sections, "name")?;
        services
    }

    fn from_section(
        section: &DocumentSection<'_, '_>,
        known: &[Datacenter],
    ) -> Result<Self, DocumentError> {
        section.check_keys(&[
            "name",
            "datacenters",
            "instances",
            "failover",
            "sidecar",
            "upstreams",
        ])?;
        let name = section.text("name")?;
        let is_dashed = name.starts_with('-') || name.ends_with('-');
        if !is_dns_label(name) || is_dashed || name.contains(|c: char| c.is_ascii_uppercase()) {
            let reason = "must be a DNS label of lower-case letters, digits and inner dashes";
            return Err(section.error("name", reason));
        }
        if RESERVED_NAMES.contains(&name) {
            let reason = format!("{name:?} is reserved, like {}", RESERVED_NAMES.join(", "));
            return Err(section.error("name", reason));
        }
        let named = known_datacenters(section, "datacenters", known)?;
        let everywhere = !section.has("datacenters");
        let datacenters: Vec<Datacenter> =
            known.iter().filter(|dc| everywhere || named.contains(dc)).cloned().collect();
        if datacenters.is_empty() {
            return Err(section.error("datacenters", "is empty: omit it to select all datacenters"));
        }
        let instances = section.count("instances", 1..=INSTANCES_MAX)?.unwrap_or(1);
        let failover = match section.texts("failover")?.as_slice() {
            [] => PlannedFailover::None,
            ["nearest"] => PlannedFailover::Nearest,
            _ => PlannedFailover::To(known_datacenters(section, "failover", known)?),
        };
        Ok(Self { name: name.to_owned(), datacenters, instances, failover })
    }

    /// Returns the names of the instances in a datacenter, such as `web-1`; empty if the service
    /// does not run there.
    pub fn instance_names(&self, dc: &Datacenter) -> impl Iterator<Item = NodeName> + use<'_> {
        let count = if self.datacenters.contains(dc) { self.instances } else { 0 };
        numbered_names(&self.name, count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::TopologyPlan;

    const SITES: &str =
        "[[datacenter]]\nname = 'a'\nservers = 1\n[[datacenter]]\nname = 'b'\nservers = 1\n";

    fn service(text: &str) -> Result<PlannedService, String> {
        let plan = TopologyPlan::parse(&format!("{SITES}[[service]]\n{text}"));
        plan.map(|plan| plan.services[0].clone()).map_err(|error| error.to_string())
    }

    #[test]
    fn services_run_once_in_every_datacenter_by_default() {
        let web = service("name = 'web'").unwrap();
        assert_eq!((web.datacenters.len(), web.instances), (2, 1));
        assert_eq!(web.failover, PlannedFailover::None);
        let web = service("name = 'web'\ndatacenters = 'b'\ninstances = 3").unwrap();
        assert_eq!((web.datacenters[0].as_str(), web.instances), ("b", 3));
    }

    #[test]
    fn failover_is_nearest_or_an_ordered_list() {
        assert_eq!(
            service("name='w'\nfailover='nearest'").unwrap().failover,
            PlannedFailover::Nearest
        );
        let PlannedFailover::To(order) = service("name='w'\nfailover=['b', 'a']").unwrap().failover
        else {
            panic!("no order")
        };
        assert_eq!(order.iter().map(Datacenter::as_str).collect::<Vec<_>>(), ["b", "a"]);
    }

    #[test]
    fn instances_are_numbered_where_the_service_runs() {
        let web = service("name = 'web'\ndatacenters = 'b'\ninstances = 2").unwrap();
        let names =
            |dc: &str| web.instance_names(&Datacenter::new(dc).unwrap()).collect::<Vec<_>>();
        assert_eq!(names("b").iter().map(NodeName::as_str).collect::<Vec<_>>(), ["web-1", "web-2"]);
        assert!(names("a").is_empty());
    }

    #[test]
    fn errors_name_the_key() {
        for (text, message) in [
            ("name = 'client'", "line 8: service[1].name: \"client\" is reserved"),
            ("name = 'Web'", "line 8: service[1].name: must be a DNS label"),
            (
                "name = 'w'\ndatacenters = 'c'",
                "line 9: service[1].datacenters: unknown datacenter \"c\"",
            ),
            ("name = 'w'\ndatacenters = []", "line 9: service[1].datacenters: is empty"),
            ("name = 'w'\ninstances = 9", "line 9: service[1].instances: must be a number"),
            (
                "name = 'w'\nfailover = ['a', 'a']",
                "line 9: service[1].failover: \"a\" is listed twice",
            ),
            (
                "name = 'w'\n[[service]]\nname = 'w'",
                "line 10: service[2].name: \"w\" is already defined in line 8",
            ),
        ] {
            let error = service(text).unwrap_err();
            assert!(error.starts_with(message), "{error}");
        }
    }
}

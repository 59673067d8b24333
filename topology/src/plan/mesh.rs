//! The service mesh of a plan: sidecar proxies, intentions and mesh gateways.
//!
//! ```toml
//! mesh_gateways = 1    # in each datacenter; default: proxies connect directly
//!
//! [[service]]
//! name = "web"
//! upstreams = ["api"]  # a sidecar with a local port for each of these
//!
//! [[service]]
//! name = "api"
//! sidecar = true       # a sidecar without upstreams
//!
//! [[intention]]
//! source = "web"       # or "*"
//! destination = "api"
//! action = "deny"
//! ```

use crate::{
    document::{DocumentError, DocumentSection},
    name::{Datacenter, NodeName},
    plan::{GATEWAYS_MAX, PlannedService, numbered_names},
};

const WILDCARD: &str = "*";

/// Sidecars are named after their instance: `sidecar-web-1`.
const SIDECAR_NAME: &str = "sidecar";

const GATEWAY_NAME: &str = "mesh-gateway";

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PlannedMesh {
    /// In the order of the services.
    pub sidecars: Vec<PlannedSidecar>,
    /// At most one for each source and destination.
    pub intentions: Vec<PlannedIntention>,
    /// Mesh gateways in each datacenter: at most [`GATEWAYS_MAX`].
    pub gateways: u16,
    /// Chosen on the command line, so that the same plan runs with both.
    pub program: ProxyProgram,
}

/// What runs the sidecars and the mesh gateways.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum ProxyProgram {
    #[default]
    BuiltIn,
    Envoy,
}

/// The sidecar of each instance of a service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlannedSidecar {
    pub service: String,
    /// Services that have sidecars, too.
    pub upstreams: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlannedIntention {
    /// A service with a sidecar, or `*`.
    pub source: String,
    /// A service with a sidecar, or `*`.
    pub destination: String,
    pub allows: bool,
}

impl PlannedMesh {
    /// Reads the mesh of a plan. `services` were read from the same document.
    pub(super) fn from_document(
        root: &DocumentSection<'_, '_>,
        services: &[PlannedService],
    ) -> Result<Self, DocumentError> {
        let gateways = root.count("mesh_gateways", 0..=GATEWAYS_MAX)?.unwrap_or(0);
        let mut mesh =
            Self { sidecars: read_sidecars(root, services)?, gateways, ..Self::default() };
        if gateways > 0 && mesh.is_empty() {
            return Err(root.error("mesh_gateways", "no service has a sidecar"));
        }
        for section in root.sections("intention")? {
            let intention = mesh.read_intention(&section)?;
            if mesh.intention(&intention.source, &intention.destination).is_some() {
                return Err(
                    section.error("source", "already has an intention for this destination")
                );
            }
            mesh.intentions.push(intention);
        }
        Ok(mesh)
    }

    fn read_intention(
        &self,
        section: &DocumentSection<'_, '_>,
    ) -> Result<PlannedIntention, DocumentError> {
        section.check_keys(&["source", "destination", "action"])?;
        let service = |key| match section.text(key)? {
            name if name == WILDCARD || self.sidecar(name).is_some() => Ok(name.to_owned()),
            name => Err(section.error(key, no_sidecar(name))),
        };
        let source = service("source")?;
        let destination = service("destination")?;
        let allows = match section.text("action")? {
            "allow" => true,
            "deny" => false,
            _ => return Err(section.error("action", "must be \"allow\" or \"deny\"")),
        };
        Ok(PlannedIntention { source, destination, allows })
    }

    /// Whether the plan has no mesh.
    pub fn is_empty(&self) -> bool {
        self.sidecars.is_empty()
    }

    pub fn sidecar(&self, service: &str) -> Option<&PlannedSidecar> {
        self.sidecars.iter().find(|sidecar| sidecar.service == service)
    }

    /// Whether a service may call another one. Without an intention it may, because plans have no
    /// ACLs. Drills compare proxies with this, so it shares no code with them.
    pub fn allows(&self, source: &str, destination: &str) -> bool {
        let by_precedence = [
            (source, destination),
            (WILDCARD, destination),
            (source, WILDCARD),
            (WILDCARD, WILDCARD),
        ];
        let first = by_precedence.iter().find_map(|(from, to)| self.intention(from, to));
        first.is_none_or(|intention| intention.allows)
    }

    fn intention(&self, source: &str, destination: &str) -> Option<&PlannedIntention> {
        self.intentions.iter().find(|it| it.source == source && it.destination == destination)
    }

    /// Returns `mesh-gateway-1` and so on.
    pub fn gateway_names(&self) -> impl Iterator<Item = NodeName> + use<> {
        numbered_names(GATEWAY_NAME, self.gateways)
    }

    /// Returns the names of a service's sidecars in a datacenter, in the order of its instances.
    pub fn sidecar_names(&self, service: &PlannedService, dc: &Datacenter) -> Vec<NodeName> {
        if self.sidecar(&service.name).is_none() || !service.datacenters.contains(dc) {
            return Vec::new();
        }
        numbered_names(&format!("{SIDECAR_NAME}-{}", service.name), service.instances).collect()
    }
}

impl PlannedIntention {
    /// Returns `allow` or `deny`.
    pub fn action(&self) -> &'static str {
        if self.allows { "allow" } else { "deny" }
    }
}

fn read_sidecars(
    root: &DocumentSection<'_, '_>,
    services: &[PlannedService],
) -> Result<Vec<PlannedSidecar>, DocumentError> {
    let sections = root.sections("service")?;
    let mut members = Vec::new();
    for (section, service) in sections.iter().zip(services) {
        let is_set = section.flag("sidecar")?;
        let upstreams = section.texts("upstreams")?;
        if section.has("sidecar") && !is_set && !upstreams.is_empty() {
            return Err(section.error("upstreams", "need a sidecar: remove sidecar = false"));
        }
        if is_set || !upstreams.is_empty() {
            members.push((section, service.name.as_str(), upstreams));
        }
    }
    for (section, PlannedService { name, .. }) in sections.iter().zip(services) {
        let owner = name.strip_prefix(SIDECAR_NAME).and_then(|rest| rest.strip_prefix('-'));
        let is_sidecar = members.iter().any(|(_, member, _)| Some(*member) == owner);
        if is_sidecar || (name == GATEWAY_NAME && !members.is_empty()) {
            return Err(section.error("name", format!("{name:?} is reserved for proxies")));
        }
    }
    let sidecar = |(section, service, upstreams): &(&DocumentSection<'_, '_>, &str, Vec<&str>)| {
        for (nth, name) in upstreams.iter().enumerate() {
            if upstreams[..nth].contains(name) {
                return Err(section.error("upstreams", format!("{name:?} is listed twice")));
            }
            if !members.iter().any(|(_, member, _)| member == name) {
                return Err(section.error("upstreams", no_sidecar(name)));
            }
        }
        let upstreams = upstreams.iter().map(|name| (*name).to_owned()).collect();
        Ok(PlannedSidecar { service: (*service).to_owned(), upstreams })
    };
    members.iter().map(sidecar).collect()
}

fn no_sidecar(name: &str) -> String {
    format!("{name:?} is not a service with a sidecar: add a [[service]] with sidecar = true")
}

#[cfg(test)]
mod tests {
    use crate::plan::TopologyPlan;

    const SITE: &str = "[[datacenter]]\nname = 'a'\nservers = 1\n";

    const SERVICES: &str = "[[service]]\nname = 'db'\nsidecar = true\n[[service]]\nname = 'web'\n";

    fn intention(source: &str, destination: &str, action: &str) -> String {
        format!(
            "[[intention]]\nsource='{source}'\ndestination='{destination}'\naction='{action}'\n"
        )
    }

    #[test]
    fn upstreams_imply_a_sidecar() {
        let plan = TopologyPlan::parse(&format!("{SITE}{SERVICES}upstreams = 'db'")).unwrap();
        assert_eq!(plan.mesh.sidecar("web").unwrap().upstreams, ["db"]);
        let names = plan.mesh.sidecar_names(&plan.services[1], &plan.datacenters[0].name);
        assert_eq!(names[0].as_str(), "sidecar-web-1");
        let plan = TopologyPlan::parse(&format!("{SITE}{SERVICES}")).unwrap();
        assert!(plan.mesh.sidecar("web").is_none());
    }

    #[test]
    fn the_most_specific_intention_decides() {
        let mut text = format!("{SITE}{SERVICES}sidecar = true\n");
        let allows = |text: &str| TopologyPlan::parse(text).unwrap().mesh.allows("web", "db");
        assert!(allows(&text));
        for (source, destination, action) in
            [("*", "*", "deny"), ("web", "*", "allow"), ("*", "db", "deny"), ("web", "db", "allow")]
        {
            text += &intention(source, destination, action);
            assert_eq!(allows(&text), action == "allow", "{source} to {destination}");
        }
    }

    #[test]
    fn errors_name_the_key() {
        let twice = intention("*", "db", "deny").repeat(2);
        for (text, message) in [
            ("upstreams = 'api'", "service[2].upstreams: \"api\" is not a service with a sidecar"),
            ("upstreams = ['db', 'db']", "service[2].upstreams: \"db\" is listed twice"),
            ("upstreams = 'db'\nsidecar = false", "service[2].upstreams: need a sidecar"),
            ("[[service]]\nname = 'sidecar-db'", "service[3].name: \"sidecar-db\" is reserved"),
            ("[[service]]\nname = 'mesh-gateway'", "service[3].name: \"mesh-gateway\" is reserved"),
            (&intention("web", "db", "deny"), "intention[1].source: \"web\" is not a service with"),
            (&intention("*", "db", "drop"), "intention[1].action: must be \"allow\" or \"deny\""),
            (&twice, "intention[2].source: already has an intention"),
            ("[[datacenter]]\nname = 'b'\nservers = 1", "primary: is missing"),
        ] {
            let error = TopologyPlan::parse(&format!("{SITE}{SERVICES}{text}")).unwrap_err();
            assert!(error.to_string().contains(message), "{error}");
        }
        let error = TopologyPlan::parse(&format!("mesh_gateways = 1\n{SITE}")).unwrap_err();
        assert_eq!(error.to_string(), "line 1: mesh_gateways: no service has a sidecar");
    }
}

//! `causeway topology show`: prints the map of a plan as text, SVG or JSON.

use anyhow::bail;
use cli::flags::ParsedArgs;
use drills::map::{self, svg, text};
use serde_json::{Value, json};
use topology::{
    Datacenter,
    plan::{PlannedFailover, PlannedMesh, TopologyPlan},
};

pub(super) fn show(args: &ParsedArgs, plan: &TopologyPlan) -> anyhow::Result<String> {
    match (args.value("format"), args.is_set("svg")) {
        (None | Some("pretty"), false) => {
            Ok(format!("{}\n\n{}{}", map::summary(plan), text::draw(plan), mesh_text(&plan.mesh)))
        }
        (None, true) => Ok(svg::draw(plan)),
        (Some("json"), false) => Ok(format!("{:#}\n", plan_json(plan))),
        (Some(_), true) => bail!("-svg and -format cannot be used together"),
        (Some(other), false) => bail!("invalid -format {other:?}: use pretty or json"),
    }
}

/// Lists the upstreams of each sidecar; empty without a mesh.
fn mesh_text(mesh: &PlannedMesh) -> String {
    let Some(width) = mesh.sidecars.iter().map(|it| it.service.len()).max() else {
        return String::new();
    };
    let rows = mesh.sidecars.iter().map(|sidecar| {
        let upstreams = sidecar.upstreams.iter().map(|name| {
            let denial = if mesh.allows(&sidecar.service, name) { "" } else { " (denied)" };
            format!("{name}{denial}")
        });
        let calls = match upstreams.collect::<Vec<_>>().as_slice() {
            [] => "no upstreams".to_owned(),
            upstreams => format!("calls {}", upstreams.join(", ")),
        };
        format!("  {:<width$}  {calls}\n", sidecar.service)
    });
    let gateways = if mesh.gateways > 0 { ", connected by mesh gateways" } else { "" };
    format!("\nSidecars{gateways}\n{}", rows.collect::<String>())
}

/// Converts a plan to JSON, including all default values.
fn plan_json(plan: &TopologyPlan) -> Value {
    let names = |all: &[Datacenter]| all.iter().map(Datacenter::to_string).collect::<Vec<_>>();
    let datacenters = plan.datacenters.iter().map(|site| {
        let mut datacenter = json!({
            "name": site.name.as_str(),
            "servers": site.servers,
            "clients": site.clients,
            "gateways": site.gateways,
        });
        if !site.sites.is_empty() {
            datacenter["sites"] = json!(site.sites);
            datacenter["witness"] = json!(site.witness);
        }
        datacenter
    });
    let services = plan.services.iter().map(|service| {
        let failover = match &service.failover {
            PlannedFailover::None => json!([]),
            PlannedFailover::Nearest => json!("nearest"),
            PlannedFailover::To(order) => json!(names(order)),
        };
        let sidecar = plan.mesh.sidecar(&service.name);
        json!({
            "name": service.name,
            "datacenters": names(&service.datacenters),
            "instances": service.instances,
            "failover": failover,
            "sidecar": sidecar.is_some(),
            "upstreams": sidecar.map_or(&[][..], |sidecar| &sidecar.upstreams),
        })
    });
    let intentions = plan.mesh.intentions.iter().map(
        |it| json!({ "source": it.source, "destination": it.destination, "action": it.action() }),
    );
    let links = plan.links.impaired().map(|(from, to, quality)| {
        json!({
            "from": from.as_str(),
            "to": to.as_str(),
            "latency_ms": quality.latency.as_secs_f64() * 1000.0,
            "jitter_ms": quality.jitter.as_secs_f64() * 1000.0,
            "lost_per_million": quality.lost_per_million,
            "bits_per_second": quality.bits_per_second,
            "mtu": quality.mtu,
            "cut": quality.cut,
        })
    });
    json!({
        "primary": plan.primary.as_ref().map(Datacenter::as_str),
        "datacenters": datacenters.collect::<Vec<_>>(),
        "services": services.collect::<Vec<_>>(),
        "intentions": intentions.collect::<Vec<_>>(),
        "mesh_gateways": plan.mesh.gateways,
        "links": links.collect::<Vec<_>>(),
    })
}

#[cfg(test)]
mod tests {
    use cli::flags::{self, ArgumentCount};

    use super::*;
    use crate::commands::{plan_runner, topology::SHOW_FLAGS};

    fn shown(args: &[&str]) -> anyhow::Result<String> {
        let args: Vec<String> = args.iter().map(|arg| (*arg).to_owned()).collect();
        show(
            &flags::parse(&SHOW_FLAGS(), ArgumentCount::None, &args).unwrap(),
            &plan_runner::load_plan(None).unwrap(),
        )
    }

    #[test]
    fn upstreams_are_shown_with_their_intentions() {
        let plan = plan_runner::load_plan(Some("mesh")).unwrap();
        assert!(mesh_text(&plan.mesh).contains("  web  calls api, db (denied)\n"));
        assert_eq!(plan_json(&plan)["services"][0]["upstreams"], json!(["api", "db"]));
        assert_eq!(mesh_text(&PlannedMesh::default()), "");
    }

    #[test]
    fn plan_is_shown_as_text_svg_and_json() {
        assert!(shown(&[]).unwrap().contains("┌ dc1 "));
        assert!(shown(&["-svg"]).unwrap().starts_with("<svg "));
        let json: Value = serde_json::from_str(&shown(&["-format=json"]).unwrap()).unwrap();
        assert_eq!(json["datacenters"][2]["name"], "dc3");
        assert_eq!(json["services"][0]["failover"], "nearest");
        assert!(shown(&["-svg", "-format=json"]).is_err() && shown(&["-format=x"]).is_err());
    }
}

//! Which steps and places a drill has in a Compose project.

use super::*;
use crate::target::compose::sample;

const DATA_PROBE: &str = "[[probe]]\nname = 'orders'\nfrom = 'web2'\n\
                          write = { command = 'add {record}' }\nlist = { command = 'ls' }";

fn adapt(
    services: &[sample::Service<'_>],
    source: DrillSource,
    text: &str,
) -> Result<ApplicationDrill, String> {
    let dc = &"dc2".parse().unwrap();
    let request =
        DrillRequest { name: "test", text, source, dc, probes: &[], hold: Duration::ZERO };
    ApplicationDrill::new(request, &sample::target(services)).map_err(|error| error.to_string())
}

fn built_in(name: &str) -> &'static str {
    DrillScript::embedded(name).unwrap()
}

const SHOP: [sample::Service<'static>; 3] = [
    ("db1", Some("dc1"), "bridge"),
    ("web1", Some("dc1"), "bridge"),
    ("web2", Some("dc2"), "bridge"),
];

#[test]
fn only_the_steps_of_the_user_must_all_run() {
    let skipped =
        |source| adapt(&SHOP, source, built_in("lose-datacenter")).unwrap().untested_steps.len();
    assert_eq!((skipped(DrillSource::BuiltIn), skipped(DrillSource::File)), (0, 2));
}

#[test]
fn a_fault_that_cannot_be_injected_is_not_tested() {
    let services = [("web1", Some("dc1"), "bridge"), ("web2", Some("dc2"), "host")];
    let drill = adapt(&services, DrillSource::BuiltIn, built_in("split-wan")).unwrap();
    assert!(
        drill.untested_steps[0].reason.contains("web2 has no network of its own")
            && !drill.lacks_targets
    );
}

#[test]
fn a_single_datacenter_can_be_lost_but_not_cut_off() {
    assert!(adapt(&SHOP[2..], DrillSource::BuiltIn, built_in("lose-datacenter")).is_ok());
    let error = adapt(&SHOP[2..], DrillSource::BuiltIn, built_in("split-wan")).unwrap_err();
    assert!(error.contains("repeat -compose"), "{error}");
}

#[test]
fn the_loss_of_the_primary_spares_the_target() {
    let drill = adapt(&SHOP, DrillSource::BuiltIn, built_in("lose-primary")).unwrap();
    assert!(!drill.targets(&drill.dc));
}

#[test]
fn records_are_listed_from_the_side_that_survives() {
    let survivors = |step: &str| {
        let text = format!("about = ''\n[[step]]\n{step}\n{DATA_PROBE}");
        let drill = adapt(&SHOP, DrillSource::File, &text).unwrap();
        let loss = drill
            .loss(&Vec::from_iter(drill.script.faults()), sample::target(&SHOP).layout())
            .unwrap();
        assert_eq!(Place::HOST.survives(&loss), !step.contains("cut"));
        let places = drill.probes[0].list_places.iter().filter(|place| place.survives(&loss));
        Vec::from_iter(places.map(ToString::to_string))
    };
    assert_eq!(survivors("break = 'kill'\nnodes = 'dc2'"), ["db1.dc1"]);
    assert_eq!(survivors("break = 'kill'\nnodes = 'dc1'"), ["web2.dc2"]);
    for sides in ["between = 'dc1'\nand = 'dc2'", "between = 'web2.dc2'\nand = 'dc1'"] {
        assert_eq!(survivors(&format!("break = 'link'\n{sides}\ncut = true")), ["db1.dc1"]);
    }
}

#[test]
fn both_sides_list_the_records_after_a_lossy_link() {
    let text = format!("{}\n{DATA_PROBE}", built_in("heavy-loss"));
    assert_eq!(adapt(&SHOP, DrillSource::BuiltIn, &text).unwrap().probes[0].list_places.len(), 2);
}

#[test]
fn the_target_is_variable_unless_the_steps_name_datacenters_or_hit_all() {
    let target = sample::target(&SHOP);
    for (nodes, expected) in [
        ("'{dc}'", TargetChoice::Variable),
        ("'db1.{dc}'", TargetChoice::Variable),
        ("'dc2'", TargetChoice::Fixed),
        ("['{dc}', '{others}']", TargetChoice::Fixed),
        ("['web2.dc2', '{others}']", TargetChoice::Mixed),
    ] {
        let text = format!("about = ''\n[[step]]\nbreak = 'kill'\nnodes = {nodes}");
        assert_eq!(target.layout().target_choice(&text), expected, "{nodes}");
    }
    for (name, _) in DrillScript::all_embedded() {
        assert_ne!(target.layout().target_choice(built_in(name)), TargetChoice::Mixed, "{name}");
    }
}

#[test]
fn a_probe_that_runs_only_in_the_lost_datacenter_is_named_beforehand() {
    let is_named = |from: &str| {
        let text = format!(
            "{}[[probe]]\nname = 'shop'\nfrom = {from}\ntcp = 'a:1'",
            built_in("lose-datacenter")
        );
        let drill = adapt(&SHOP, DrillSource::BuiltIn, &text).unwrap();
        drill.actions.iter().any(|line| line.starts_with("not pass for dc2: shop runs only there"))
    };
    assert!(is_named("'dc2'") && !is_named("['dc1', 'dc2']"));
}

//! What the faults of drill files do to the containers of a project.

use super::*;
use crate::{
    application::steps::parse_alone, drill::script::DrillScript, target::compose::sample::project,
};

fn two_datacenters() -> Vec<Member> {
    project(&[
        ("agent1", Some("dc1"), "bridge"),
        ("agent2", Some("dc2"), "container:web2"),
        ("db2", Some("dc2"), "bridge"),
        ("front", None, "bridge"),
        ("web2", Some("dc2"), "bridge"),
    ])
}

fn action(members: &[Member], step: &str) -> Result<Action, Obstacle> {
    let script = parse_alone("test", &format!("about = ''\n[[step]]\n{step}")).unwrap();
    Action::of(script.faults().next().unwrap(), members, &BTreeMap::new())
}

/// Describes the routes of one container while the faults of these steps are active.
fn routes_of(members: &[Member], sender: &str, steps: &[&str]) -> Vec<String> {
    let impairments = Vec::from_iter(steps.iter().map(|step| match action(members, step) {
        Ok(Action::Impair(impairment)) => impairment,
        other => panic!("{other:?}"),
    }));
    let sender = members.iter().position(|member| member.name == sender).unwrap();
    let all = routes(members, sender, &Vec::from_iter(&impairments));
    all.iter()
        .map(|ImpairedRoute { to, udp, other }| format!("{to}: UDP {udp}, else {other}"))
        .collect()
}

#[test]
fn no_built_in_drill_touches_a_container_without_a_datacenter() {
    let members = two_datacenters();
    let mut applied = 0;
    for (name, _) in DrillScript::all_embedded() {
        let Ok(script) = parse_alone(name, DrillScript::embedded(name).unwrap()) else { continue };
        for action in
            script.faults().filter_map(|it| Action::of(it, &members, &BTreeMap::new()).ok())
        {
            assert!(!action.describe(&members).contains("front"), "{name}");
            applied += 1;
        }
    }
    assert!(applied >= 10, "{applied}");
}

#[test]
fn a_container_is_killed_with_the_owner_of_its_network() {
    let members = two_datacenters();
    let killed = action(&members, "break = 'kill'\nnodes = 'web2.dc2'").unwrap();
    assert_eq!(killed.describe(&members), "kill and later start agent2, web2");
}

#[test]
fn a_cut_in_one_direction_wins_over_a_later_delay() {
    let members = two_datacenters();
    let steps = [
        "break = 'link'\nfrom = 'dc2'\nto = 'dc1'\ncut = true",
        "break = 'link'\nbetween = 'db2.dc2'\nand = 'dc1'\nlatency = '1s'",
    ];
    assert_eq!(routes_of(&members, "db2", &steps), ["10.0.0.1: UDP cut, else cut"]);
    assert_eq!(routes_of(&members, "agent1", &steps), ["10.0.0.3: UDP 1s, else 1s"]);
    assert!(routes_of(&members, "front", &steps).is_empty());
}

#[test]
fn blocked_applications_leave_only_udp_among_agents() {
    let routes =
        routes_of(&two_datacenters(), "agent1", &["break = 'block-applications'\nnodes = 'dc2'"]);
    assert_eq!(routes, ["10.0.0.3: UDP cut, else cut", "10.0.0.5: UDP direct, else cut"]);
}

#[test]
fn the_network_of_the_host_is_never_impaired() {
    let members = project(&[("a", Some("dc1"), "bridge"), ("b", Some("dc2"), "host")]);
    let refused = action(&members, "break = 'link'\nfrom = 'dc1'\nto = 'dc2'\ncut = true");
    assert_eq!(
        refused,
        Err(Obstacle::CannotInject("b has no network of its own in the project".to_owned()))
    );
}

#[test]
fn a_shared_network_needs_one_datacenter() {
    let members = project(&[("a", Some("dc1"), "bridge"), ("b", None, "container:a")]);
    assert!(members::check_shared_networks(&members).is_err());
    assert!(members::check_shared_networks(&two_datacenters()).is_ok());
}

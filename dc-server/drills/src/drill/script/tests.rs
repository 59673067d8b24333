//! Parsing of drills, and errors in them.

use topology::plan::TopologyPlan;

use super::*;

fn with_context<R>(plan: &str, dc: &str, with: impl FnOnce(ScriptContext<'_>) -> R) -> R {
    let plan = TopologyPlan::embedded(plan).unwrap().unwrap();
    let dc = Datacenter::new(dc).unwrap();
    with(ScriptContext::of_plan(&plan, &dc))
}

fn parse(text: &str) -> Result<DrillScript, String> {
    let parsed =
        with_context("three-dc", "dc2", |context| DrillScript::parse("test", text, context));
    parsed.map_err(|mistake| mistake.to_string())
}

fn parse_embedded(plan: &str, name: &str, text: &str) -> DrillScript {
    let mut adapted = TopologyPlan::embedded(plan).unwrap().unwrap();
    DrillScript::adapt_plan(text, &mut adapted).unwrap();
    let context = ScriptContext::of_plan(&adapted, &adapted.datacenters[1].name);
    let parsed = DrillScript::parse(name, text, context);
    parsed.unwrap_or_else(|mistake| panic!("{name} on {plan}: {mistake}"))
}

#[test]
fn every_drill_is_valid_for_its_plan() {
    for (name, text) in EMBEDDED {
        let plan = DrillScript::plan_of(text).unwrap();
        assert!(parse_embedded(&plan, name, text).faults().count() > 0);
    }
}

#[test]
fn every_drill_supports_two_datacenters_and_gateways() {
    for (plan, (name, text)) in
        ["two-dc", "five-dc-gateways"].iter().flat_map(|plan| EMBEDDED.map(|it| (plan, it)))
    {
        if !DrillScript::needs_sites(text) && !DrillScript::has_callers(text) {
            parse_embedded(plan, name, text);
        }
    }
}

#[test]
fn a_drill_for_each_site_selects_everything_that_stands_there() {
    let text = DrillScript::embedded("lose-site").unwrap();
    let faults =
        Vec::from_iter(parse_embedded("global", "", text).faults().map(ToString::to_string));
    let expected = [
        "kill dc1, server-1.global, server-4.global",
        "kill dc2, server-2.global, server-5.global",
        "kill dc3, server-3.global",
    ];
    assert_eq!(faults, expected);
    assert!(parse(text).unwrap_err().contains("the plan has no sites"));
}

#[test]
fn placeholders_are_expanded() {
    let text = "about = 'x'\n[[step]]\nbreak = 'link'\nbetween = 'leader.{dc}'\nand = '{others}'\ncut = true\n\
                [[step]]\nrecover = 'link'\n";
    let script = parse(text).unwrap();
    let expected: Vec<String> = script.faults().map(ToString::to_string).collect();
    assert_eq!(expected, ["link leader.dc2 - dc1, dc3: cut"]);
    assert_eq!(script.steps[1], DrillStep::Recover(FaultKind::named("link").ok()));
}

#[test]
fn errors_name_line_and_key() {
    let step = |lines: &str| format!("about = 'x'\n[[step]]\n{lines}");
    for (text, expected) in [
        ("[[step]]\nbreak = 'kill'\nnodes = 'dc1'".to_owned(), "line 1: about: is missing"),
        ("about = 'x'".to_owned(), "line 1: step: no fault"),
        (step("nodes = 'dc1'"), "line 2: step[1].run: a step needs exactly one of run, break"),
        (step("run = '1s'\nbreak = 'kill'"), "line 3: step[1].run: a step needs exactly one"),
        (step("break = 'explode'"), "line 3: step[1].break: unknown fault \"explode\""),
        (step("break = 'kill'"), "line 2: step[1].nodes: is missing"),
        (
            step("break = 'kill'\nnodes = 'dc9'"),
            "line 4: step[1].nodes: unknown datacenter \"dc9\"",
        ),
        (step("break = 'kill'\nnodes = 'x.dc1'"), "line 4: step[1].nodes: dc1 has no node x"),
        (step("break = 'link'\nfrom = 'dc1'\nto = 'dc2'"), "line 3: step[1].break: has no effect"),
        (step("expect = 'lost'\nof = 'dc1'"), "line 2: step[1].within: is missing"),
        (step("expect = 'joy'\nwithin = '1s'"), "line 3: step[1].expect: unknown state \"joy\""),
        (step("promote = 'dc9'\nwithin = '1s'"), "line 3: step[1].promote: unknown datacenter"),
        (step("promote = 'dc1'"), "line 2: step[1].within: is missing"),
        (step("run = '1h'"), "line 3: step[1].run: must be from 100ms to 10m0s"),
    ] {
        let error = parse(&text).unwrap_err();
        assert!(error.starts_with(expected), "{error}");
    }
}

#[test]
fn link_faults_within_a_datacenter_are_recognised() {
    let within_datacenter = |name: &str| {
        let text = DrillScript::embedded(name).unwrap();
        let script =
            with_context("three-dc", "dc2", |context| DrillScript::parse(name, text, context))
                .unwrap();
        script.faults().any(DrillFault::is_within_datacenter)
    };
    assert!(within_datacenter("split-datacenter"));
    assert!(!within_datacenter("split-wan"));
}

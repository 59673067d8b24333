//! Text and SVG output for several plans.

use expect_test::{Expect, expect};
use topology::plan::TopologyPlan;

use super::{svg, text};

fn datacenters(count: usize) -> String {
    (1..=count)
        .map(|n| format!("[[datacenter]]\nname = 'dc{n}'\nservers = 3\nclients = 1\n"))
        .collect()
}

fn check_text(plan: &str, expected: Expect) {
    let text = text::draw(&TopologyPlan::parse(plan).unwrap());
    assert!(text.lines().all(|line| line.chars().count() <= 80), "{text}");
    expected.assert_eq(&text);
}

#[test]
fn datacenters_are_drawn_as_boxes() {
    check_text(
        "primary = 'dc1'
        [[datacenter]]
        name = 'dc1'
        servers = 3
        clients = 2
        gateways = 1
        [[datacenter]]
        name = 'a-name-that-is-longer-than-its-box'
        servers = 1
        [[service]]
        name = 'web'
        instances = 2
        failover = 'nearest'
        [[service]]
        name = 'api'
        datacenters = 'dc1'
        failover = 'a-name-that-is-longer-than-its-box'
        [[link]]
        from = 'dc1'
        to = 'a-name-that-is-longer-than-its-box'
        latency = '40ms'
        loss = 1",
        expect![[r#"
            ┌ dc1 ─────────────────┐  ┌ a-name-that-is-long… ┐
            │ primary datacenter   │  │ 1 server             │
            │ 3 servers            │  │ web ×2               │
            │ 2 client agents      │  │                      │
            │ 1 gateway            │  │                      │
            │ web ×2               │  │                      │
            │ api                  │  │                      │
            └──────────────────────┘  └──────────────────────┘

            Links
              dc1 ──▶ a-name-that-is-longer-than-its-box  40ms, 1 % loss
              all others                                  direct

            Services
              web  2 instances in every datacenter, failover to the nearest
              api  in dc1, failover to a-name-that-is-longer-than-its-box
        "#]],
    );
}

#[test]
fn common_link_quality_is_listed_once() {
    let links = "[[link]]\nlatency = '20ms'\n[[link]]\nbetween = ['dc1', 'dc4']\nlatency = '90ms'\njitter = '5ms'\n\
                 [[link]]\nfrom = 'dc2'\nto = 'dc3'\ncut = true\n";
    check_text(
        &(datacenters(4) + links),
        expect![[r#"
        ┌ dc1 ─────────────────┐  ┌ dc2 ─────────────────┐
        │ 3 servers            │  │ 3 servers            │
        │ 1 client agent       │  │ 1 client agent       │
        └──────────────────────┘  └──────────────────────┘
        ┌ dc3 ─────────────────┐  ┌ dc4 ─────────────────┐
        │ 3 servers            │  │ 3 servers            │
        │ 1 client agent       │  │ 1 client agent       │
        └──────────────────────┘  └──────────────────────┘

        Links
          dc1 ◀─▶ dc4  90ms +5ms
          dc2 ──▶ dc3  cut
          all others   20ms
    "#]],
    );
}

#[test]
fn many_datacenters_are_listed_as_a_table() {
    check_text(
        &(datacenters(9) + "[[service]]\nname = 'web'\n"),
        expect![[r#"
        Datacenter            Servers  Clients Gateways Instances
        dc1                         3        1        0         1
        dc2                         3        1        0         1
        dc3                         3        1        0         1
        dc4                         3        1        0         1
        dc5                         3        1        0         1
        dc6                         3        1        0         1
        dc7                         3        1        0         1
        dc8                         3        1        0         1
        dc9                         3        1        0         1

        Links
          all  direct

        Services
          web  in every datacenter, no failover
    "#]],
    );
}

#[test]
fn long_service_lists_are_abbreviated() {
    let services: String = (1..=8).map(|n| format!("[[service]]\nname = 's{n}'\n")).collect();
    check_text(
        &(datacenters(1) + &services),
        expect![[r#"
        ┌ dc1 ─────────────────┐
        │ 3 servers            │
        │ 1 client agent       │
        │ s1                   │
        │ s2                   │
        │ s3                   │
        │ s4                   │
        │ s5                   │
        │ 3 more services      │
        └──────────────────────┘

        Services
          s1  in dc1, no failover
          s2  in dc1, no failover
          s3  in dc1, no failover
          s4  in dc1, no failover
          s5  in dc1, no failover
          s6  in dc1, no failover
          s7  in dc1, no failover
          s8  in dc1, no failover
    "#]],
    );
}

#[test]
fn the_svg_has_a_card_per_datacenter_and_a_line_per_link() {
    let count = |text: &str, what: &str| text.matches(what).count();
    let links = "[[link]]\nbetween = ['dc1', 'dc2']\nlatency = '40ms'\n[[link]]\nfrom = 'dc1'\nto = 'dc3'\ncut = true\n";
    let picture = svg::draw(&TopologyPlan::parse(&(datacenters(3) + links)).unwrap());
    assert_eq!((count(&picture, "class=\"card\""), count(&picture, "<line ")), (3, 4));
    assert_eq!((count(&picture, ">40ms<"), count(&picture, ">cut<")), (1, 1));
    assert_eq!(count(&picture, "marker-end"), 2);
    assert!(!picture.contains("NaN") && !picture.contains("inf"), "{picture}");
    let alone = svg::draw(&TopologyPlan::parse(&datacenters(1)).unwrap());
    assert_eq!((count(&alone, "class=\"card\""), count(&alone, "<line ")), (1, 0));
    assert!(!alone.contains("NaN") && !alone.contains("inf"), "{alone}");
}

//! Federation and failover.

use super::*;

#[test]
fn gateways_are_validated() {
    let gateways = |body: &str| agent(&["-dev"], body).federation.gateways;
    assert!(gateways("").is_empty());
    let body = "federation { gateways = [\"gw1.example.com\", \"10.0.0.1:8302\"] }";
    assert_eq!(gateways(body), ["gw1.example.com", "10.0.0.1:8302"]);
    fails(
        &["-dev"],
        "federation { gateways = [\"a b\"] }",
        expect![[r#"a.hcl:1:14: federation.gateways: expected host or host:port, found "a b""#]],
    );
    let many = ["\"a\""; 9].join(", ");
    fails(
        &["-dev"],
        &format!("federation {{ gateways = [{many}] }}"),
        expect!["a.hcl:1:14: federation.gateways: expected at most 8 gateways, found 9"],
    );
    let long = format!("\"{}\"", "a".repeat(130));
    fails(
        &["-dev"],
        &format!("federation {{ gateways = [{long}] }}"),
        expect![
            "a.hcl:1:14: federation.gateways: expected at most 128 characters in total: use a DNS name for several gateways, found 130"
        ],
    );
}

#[test]
fn detours_are_enabled_by_default() {
    assert!(agent(&["-dev"], "").federation.detours);
    assert!(!agent(&["-dev"], "federation { detours = false }").federation.detours);
    assert!(agent(&["-dev"], "federation = { detours = true }").federation.detours);
}

#[test]
fn mirrors_are_enabled_by_default_and_kv_prefixes_deduplicated() {
    let federation = agent(&["-dev"], "").federation;
    assert!(federation.mirrors && federation.mirror_kv.is_empty());
    let body = "federation { mirrors = false mirror_kv = [\"b\", \"a/b\", \"a/\", \"b\"] max_stale = \"1h\" }";
    let federation = agent(&["-dev"], body).federation;
    assert!(!federation.mirrors);
    assert_eq!(federation.mirror_kv, ["a/", "b"]);
    assert_eq!(federation.max_stale.as_secs(), 3600);
    let body = "federation { mirror_kv = [\"/a\"] }";
    let error = built(&["-dev"], &[("a.hcl", body)]).unwrap_err().to_string();
    assert!(error.contains("without leading slash"), "{error}");
}

#[test]
fn failover_policy_is_parsed_and_validated() {
    use api::failover_policy::{
        DatacenterPreference, FailoverMode, FailoverPolicy, MinHealthy, Percentage, ReturnMode,
    };
    let policy = |body: &str| agent(&["-dev"], &format!("failover {{ {body} }}")).failover;
    assert_eq!(agent(&["-dev"], "").failover, None);
    assert_eq!(policy("nearest = 2").unwrap().to, DatacenterPreference::Nearest(2));
    assert_eq!(policy("min_healthy = 3").unwrap().min_healthy, MinHealthy::Instances(3));
    let whole = policy(
        "min_healthy = \"50%\" datacenters = [\"dc3\", \"dc2\", \"dc3\"] spill = true hold_down = \"5s\"",
    );
    let dcs = ["dc3", "dc2"].map(|dc| dc.parse().unwrap()).to_vec();
    let expected = FailoverPolicy {
        min_healthy: MinHealthy::Percent(50),
        to: DatacenterPreference::These(dcs),
        mode: FailoverMode::Spill,
        hold_down: Duration::from_secs(5),
        ..FailoverPolicy::default()
    };
    assert_eq!(whole, Some(expected));
    let returns = policy(
        "return = \"manual\" return_healthy = \"50%\" return_over = \"5m\" max_failing = \"30%\" scale_in_delay = \"1m\" weights { dc1 = 9 dc2 = 1 }",
    );
    let expected = FailoverPolicy {
        returns: ReturnMode::Manual,
        return_healthy: Percentage(50),
        return_over: Some(Duration::from_secs(300)),
        max_failing: Some(Percentage(30)),
        mode: FailoverMode::Weights(
            [("dc1".parse().unwrap(), 9), ("dc2".parse().unwrap(), 1)].into(),
        ),
        scale_in_delay: Duration::from_secs(60),
        ..FailoverPolicy::default()
    };
    assert_eq!(returns, Some(expected));
    for (body, expected) in [
        ("return = \"never\"", "one of \"auto\", \"manual\""),
        ("return_healthy = \"0%\"", "a percentage such as"),
        ("weights { dc1 = \"all\" }", "a block of numbers"),
        ("min_healthy = 0", "a positive integer"),
        ("min_healthy = \"120%\"", "a percentage such as"),
        ("nearest = 0", "a positive integer"),
        ("nearest = 1 datacenters = [\"dc2\"]", "mutually exclusive"),
        ("datacenters = [\"dc 2\"]", "datacenter names"),
    ] {
        let error = built(&["-dev"], &[("a.hcl", &format!("failover {{ {body} }}"))]);
        let error = error.unwrap_err().to_string();
        assert!(error.contains(expected), "{body}: {error}");
    }
}

#[test]
fn a_block_that_only_tunes_failover_or_practices_is_rejected_with_the_line_to_add() {
    for (block, line) in [
        ("failover { max_failing = \"30%\" }", "add min_healthy = 1"),
        ("failover { hold_down = \"5s\" spill = false }", "add min_healthy = 1"),
        ("failover { weights = {} }", "add min_healthy = 1"),
        ("failover { datacenters = [] }", "add min_healthy = 1"),
        ("practice { exclude = [\"2026-12-24\"] }", "add interval = \"168h\""),
    ] {
        let error = built(&["-dev"], &[("a.hcl", block)]).unwrap_err().to_string();
        assert!(error.contains(line), "{block}: {error}");
    }
}

#[test]
fn a_partition_is_rejected() {
    let error = built(&["-dev"], &[("a.hcl", "partition = \"team-a\"")]).unwrap_err().to_string();
    assert!(error.contains("no namespaces or partitions"), "{error}");
}

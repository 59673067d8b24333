//! Answers in the format of dig.

use std::{collections::BTreeMap, time::Duration};

use api::catalog::{self, CheckStatus, ServiceAddress, Weights};
use expect_test::{Expect, expect};
use rand::SeedableRng;

use super::*;
use crate::dns::records::tests::{node, read, read_node, reverse_owners, row, service};

/// A question and the settings.
struct AnswerCase {
    name: &'static str,
    kind: RecordType,
    settings: DnsSettings,
}

fn case(name: &'static str, kind: RecordType) -> AnswerCase {
    AnswerCase { name, kind, settings: DnsSettings::default() }
}

impl AnswerCase {
    fn answer(
        &self,
        answer: impl FnOnce(&AnswerContext<'_>, &mut SmallRng) -> DnsReply,
    ) -> DnsReply {
        let name = Name::from_labels(self.name.split('.').map(str::as_bytes)).unwrap();
        let query = Query::query(name, self.kind);
        let context = AnswerContext {
            query: &query,
            zone: &self.settings.domain,
            dc: &"dc1".parse().unwrap(),
            settings: &self.settings,
            len_max: 1232,
            now: 1000,
        };
        answer(&context, &mut SmallRng::seed_from_u64(7))
    }

    fn of_service(&self, rows: &[catalog::InstanceWithChecks]) -> DnsReply {
        self.answer(|context, random| context.service(&"web".into(), None, &read(rows), random))
    }

    fn of_node(&self, node: Option<catalog::CatalogNode>) -> DnsReply {
        self.answer(|context, _| context.node(node.map(read_node).as_ref()))
    }
}

fn shown(reply: &DnsReply) -> String {
    let mut lines = vec![format!("{:?}", reply.code)];
    lines.extend(reply.answers.iter().map(|record| record.to_string()));
    lines.extend(reply.authorities.iter().map(|record| format!("authority {record}")));
    let extra = |(number, record): &(usize, Record)| format!("with {number}: {record}");
    lines.extend(reply.additionals.iter().map(extra));
    lines.join("\n") + "\n"
}

fn assert_shown(reply: DnsReply, expected: Expect) {
    expected.assert_eq(&shown(&reply));
}

/// Instances at their own address, at that of their node, and at an IPv6 address, and a critical
/// one.
fn three_instances() -> Vec<catalog::InstanceWithChecks> {
    let weights = Weights { passing: 3, warning: 1 };
    let weighted = catalog::CatalogService { weights, ..service("10.9.0.1", 8001) };
    vec![
        row(node("n1", "10.0.0.1"), weighted, &[CheckStatus::Passing]),
        row(node("n2", "10.0.0.2"), service("", 8002), &[CheckStatus::Warning]),
        row(node("n3", "10.0.0.3"), service("fd00::3", 8003), &[]),
        row(node("n4", "10.0.0.4"), service("", 8004), &[CheckStatus::Critical]),
    ]
}

fn node_with_meta() -> catalog::CatalogNode {
    let mut node = node("n1", "10.0.0.1");
    node.meta.insert("env".into(), "prod".into());
    node.meta.insert("rfc1035-spf".into(), "v=spf1 all".into());
    node
}

#[test]
fn addresses_match_the_record_type() {
    let a = case("web.service.consul", RecordType::A);
    assert_shown(
        a.of_service(&three_instances()),
        expect![[r#"
        NoError
        web.service.consul. 0 IN A 10.9.0.1
        web.service.consul. 0 IN A 10.0.0.2
    "#]],
    );
    let aaaa = case("web.service.consul", RecordType::AAAA);
    assert_shown(
        aaaa.of_service(&three_instances()),
        expect![[r#"
        NoError
        web.service.consul. 0 IN AAAA fd00::3
    "#]],
    );
    let any = case("web.service.consul", RecordType::ANY);
    assert_shown(
        any.of_service(&three_instances()),
        expect![[r#"
        NoError
        web.service.consul. 0 IN AAAA fd00::3
        web.service.consul. 0 IN A 10.9.0.1
        web.service.consul. 0 IN A 10.0.0.2
    "#]],
    );
}

#[test]
fn duplicate_addresses_are_answered_once() {
    let both = [1, 2].map(|port| row(node("n1", "10.0.0.1"), service("", port), &[]));
    let a = case("web.service.consul", RecordType::A);
    assert_shown(
        a.of_service(&both),
        expect![[r#"
        NoError
        web.service.consul. 0 IN A 10.0.0.1
    "#]],
    );
    let srv = case("web.service.consul", RecordType::SRV);
    assert_shown(
        srv.of_service(&both),
        expect![[r#"
        NoError
        web.service.consul. 0 IN SRV 1 1 1 n1.node.dc1.consul.
        web.service.consul. 0 IN SRV 1 1 2 n1.node.dc1.consul.
        with 0: n1.node.dc1.consul. 0 IN A 10.0.0.1
    "#]],
    );
}

#[test]
fn instances_behind_one_address_keep_their_share() {
    let address =
        |number| if number < 5 { format!("10.0.0.{number}") } else { "192.0.2.1".to_owned() };
    let rows = (0..10)
        .map(|number| row(node(&format!("n{number}"), &address(number)), service("", 80), &[]));
    let instances = ServiceInstances { has_shares: true, ..read(&Vec::from_iter(rows)) };
    let answer = |kind| {
        let case = case("web.service.consul", kind);
        case.answer(|context, random| context.service(&"web".into(), None, &instances, random))
            .answers
    };
    let weights = answer(RecordType::SRV).into_iter().map(|record| match record.data {
        RData::SRV(srv) => srv.weight,
        other => panic!("{other:?}"),
    });
    let mut weights = Vec::from_iter(weights);
    weights.sort_unstable();
    assert_eq!(weights, [1, 1, 1, 1, 1, 5]);
    assert_eq!(answer(RecordType::A).len(), 2, "the shared address, and one of the five others");
}

#[test]
fn srv_answers_include_target_addresses() {
    let srv = case("_web._tcp.service.consul", RecordType::SRV);
    assert_shown(
        srv.of_service(&three_instances()),
        expect![[r#"
        NoError
        _web._tcp.service.consul. 0 IN SRV 1 1 8003 fd000000000000000000000000000003.addr.dc1.consul.
        _web._tcp.service.consul. 0 IN SRV 1 3 8001 0a090001.addr.dc1.consul.
        _web._tcp.service.consul. 0 IN SRV 1 1 8002 n2.node.dc1.consul.
        with 0: fd000000000000000000000000000003.addr.dc1.consul. 0 IN AAAA fd00::3
        with 1: 0a090001.addr.dc1.consul. 0 IN A 10.9.0.1
        with 2: n2.node.dc1.consul. 0 IN A 10.0.0.2
    "#]],
    );
}

#[test]
fn node_meta_is_included_once_unless_disabled() {
    let rows = [1, 2].map(|port| row(node_with_meta(), service("", port), &[]));
    let mut srv = case("web.service.consul", RecordType::SRV);
    assert_shown(
        srv.of_service(&rows),
        expect![[r#"
        NoError
        web.service.consul. 0 IN SRV 1 1 1 n1.node.dc1.consul.
        web.service.consul. 0 IN SRV 1 1 2 n1.node.dc1.consul.
        with 0: n1.node.dc1.consul. 0 IN A 10.0.0.1
        with 0: n1.node.dc1.consul. 0 IN TXT env=prod
        with 0: n1.node.dc1.consul. 0 IN TXT v=spf1 all
    "#]],
    );
    srv.settings.enable_additional_node_meta_txt = false;
    assert!(
        srv.of_service(&rows).additionals.iter().all(|(_, r)| r.record_type() == RecordType::A)
    );
}

#[test]
fn host_names_are_answered_as_cname() {
    let host = row(node("n1", "10.0.0.1"), service("www.example.com", 80), &[]);
    let a = case("web.service.consul", RecordType::A);
    assert_shown(
        a.of_service(std::slice::from_ref(&host)),
        expect![[r#"
        NoError
        web.service.consul. 0 IN CNAME www.example.com.
    "#]],
    );
    let srv = case("web.service.consul", RecordType::SRV);
    assert_shown(
        srv.of_service(std::slice::from_ref(&host)),
        expect![[r#"
        NoError
        web.service.consul. 0 IN SRV 1 1 80 www.example.com.
    "#]],
    );
    let mixed = [host, row(node("n2", "10.0.0.2"), service("", 80), &[])];
    assert_shown(
        a.of_service(&mixed),
        expect![[r#"
        NoError
        web.service.consul. 0 IN A 10.0.0.2
    "#]],
    );
    let itself = row(node("n1", "10.0.0.1"), service("web.service.consul", 80), &[]);
    assert_shown(
        a.of_service(&[itself]),
        expect![[r#"
        NoError
        web.service.consul. 0 IN A 10.0.0.1
    "#]],
    );
}

#[test]
fn srv_target_of_an_external_node_is_its_host_name() {
    let external = row(node("ext", "www.example.com"), service("", 2), &[]);
    let srv = case("web.service.consul", RecordType::SRV);
    assert_shown(
        srv.of_service(&[external]),
        expect![[r#"
        NoError
        web.service.consul. 0 IN SRV 1 1 2 www.example.com.
    "#]],
    );
}

#[test]
fn srv_answers_only_have_names_that_all_resolvers_accept() {
    let srv = case("web.service.consul", RecordType::SRV);
    for (name, address, target) in [
        ("北京-1", "10.0.0.1", "0a000001.addr.dc1.consul."),
        ("node 1", "10.0.0.1", "0a000001.addr.dc1.consul."),
        ("node_1", "10.0.0.1", "node_1.node.dc1.consul."),
        ("external", "北京.example", "xn--1lq90i.example."),
    ] {
        let node = catalog::CatalogNode { meta: node_with_meta().meta, ..node(name, address) };
        let reply = srv.of_service(&[row(node, service("", 80), &[])]);
        let RData::SRV(answer) = &reply.answers[0].data else { panic!("{reply:?}") };
        assert_eq!(answer.target.to_ascii(), target);
        assert!(reply.additionals.iter().all(|(_, record)| !record.name.to_ascii().contains('\\')));
    }
}

#[test]
fn names_of_instances_contain_their_datacenter() {
    let far =
        |instance| catalog::InstanceWithChecks { dc: Some("dc2".parse().unwrap()), ..instance };
    let rows = [
        far(row(node_with_meta(), service("10.9.0.1", 80), &[])),
        far(row(node("n2", "10.0.0.2"), service("", 80), &[])),
    ];
    let answer = shown(&case("web.query.consul", RecordType::SRV).of_service(&rows));
    assert!(answer.contains("SRV 1 1 80 0a090001.addr.dc2.consul."), "{answer}");
    assert!(answer.contains("n1.node.dc2.consul. 0 IN TXT env=prod"), "{answer}");
    assert!(!answer.contains("dc1"), "{answer}");
}

#[test]
fn named_port_selects_instances_and_their_port() {
    let http = catalog::ServicePort { name: "http".into(), port: 8080, ..Default::default() };
    let with = catalog::CatalogService { ports: vec![http], ..service("", 1) };
    let rows =
        [row(node("n1", "10.0.0.1"), with, &[]), row(node("n2", "10.0.0.2"), service("", 2), &[])];
    let ask = |kind, port: &str| {
        let case = case("web.service.consul", kind);
        case.answer(|cx, random| {
            cx.service(&"web".into(), Some(&port.into()), &read(&rows), random)
        })
    };
    let srv = ask(RecordType::SRV, "http").answers;
    assert_eq!(srv.len(), 1);
    assert_eq!(srv[0].data.to_string(), "1 1 8080 n1.node.dc1.consul.");
    assert_eq!(ask(RecordType::A, "http").answers.len(), 1);
    assert_eq!(ask(RecordType::A, "grpc").code, ResponseCode::NXDomain);
}

#[test]
fn instances_that_are_sorted_by_distance_keep_their_order() {
    let rows: Vec<_> = (1..9)
        .map(|number| row(node("n1", "10.0.0.1"), service(&format!("10.9.0.{number}"), 80), &[]))
        .collect();
    let sorted = ServiceInstances { sorted: true, ..read(&rows) };
    let case = case("web.query.consul", RecordType::A);
    let reply = case.answer(|cx, random| cx.service(&"web".into(), None, &sorted, random));
    let found: Vec<String> = reply.answers.iter().map(|record| record.data.to_string()).collect();
    let expected: Vec<String> = (1..9).map(|number| format!("10.9.0.{number}")).collect();
    assert_eq!(found, expected);
}

#[test]
fn node_answers_have_address_and_meta() {
    let a = case("n1.node.consul", RecordType::A);
    assert_shown(
        a.of_node(Some(node_with_meta())),
        expect![[r#"
        NoError
        n1.node.consul. 0 IN A 10.0.0.1
        with 0: n1.node.consul. 0 IN TXT env=prod
        with 0: n1.node.consul. 0 IN TXT v=spf1 all
    "#]],
    );
    let txt = case("n1.node.consul", RecordType::TXT);
    assert_shown(
        txt.of_node(Some(node_with_meta())),
        expect![[r#"
        NoError
        n1.node.consul. 0 IN TXT env=prod
        n1.node.consul. 0 IN TXT v=spf1 all
    "#]],
    );
    let any = case("n1.node.consul", RecordType::ANY);
    assert_shown(
        any.of_node(Some(node_with_meta())),
        expect![[r#"
        NoError
        n1.node.consul. 0 IN A 10.0.0.1
        n1.node.consul. 0 IN TXT env=prod
        n1.node.consul. 0 IN TXT v=spf1 all
    "#]],
    );
    let named = node("n1", "host.example.com");
    assert_shown(
        a.of_node(Some(named)),
        expect![[r#"
        NoError
        n1.node.consul. 0 IN CNAME host.example.com.
    "#]],
    );
}

#[test]
fn missing_name_is_nxdomain_and_missing_type_is_no_data() {
    let a = case("n1.node.consul", RecordType::A);
    assert_shown(
        a.of_node(None),
        expect![[r#"
        NXDomain
        authority consul. 0 IN SOA ns.consul. hostmaster.consul. 1000 3600 600 86400 0
    "#]],
    );
    let mx = case("n1.node.consul", RecordType::MX);
    assert_shown(
        mx.of_node(Some(node_with_meta())),
        expect![[r#"
        NoError
        authority consul. 0 IN SOA ns.consul. hostmaster.consul. 1000 3600 600 86400 0
    "#]],
    );
    let web = case("web.service.consul", RecordType::A);
    let dead = row(node("n1", "10.0.0.1"), service("", 1), &[CheckStatus::Critical]);
    assert_eq!(web.of_service(&[dead]).code, ResponseCode::NXDomain);
    let txt = case("web.service.consul", RecordType::TXT);
    assert_eq!(
        shown(&txt.of_service(&three_instances())),
        shown(&mx.of_node(Some(node_with_meta())))
    );
}

#[test]
fn addr_names_contain_their_address() {
    let a = case("0a090001.addr.consul", RecordType::A);
    let v4 = "10.9.0.1".parse().unwrap();
    assert_shown(
        a.answer(|context, _| context.address(v4)),
        expect![[r#"
        NoError
        0a090001.addr.consul. 0 IN A 10.9.0.1
    "#]],
    );
    let aaaa = case("0a090001.addr.consul", RecordType::AAAA);
    let none = aaaa.answer(|context, _| context.address(v4));
    assert_eq!((none.code, none.answers.len()), (ResponseCode::NoError, 0));
}

#[test]
fn zone_lists_its_name_servers() {
    let server = |name: &str, addr: &str| row(node(name, addr), service("", 8300), &[]);
    let servers = [server("s1", "10.0.0.1"), server("s_2", "10.0.0.2"), server("s3", "fd00::3")];
    let zone =
        |case: AnswerCase| case.answer(|context, random| context.zone(&read(&servers), random));
    assert_shown(
        zone(case("consul", RecordType::SOA)),
        expect![[r#"
        NoError
        consul. 0 IN SOA ns.consul. hostmaster.consul. 1000 3600 600 86400 0
        authority consul. 0 IN NS s1.node.dc1.consul.
        authority consul. 0 IN NS s3.node.dc1.consul.
        with 0: s1.node.dc1.consul. 0 IN A 10.0.0.1
        with 0: s3.node.dc1.consul. 0 IN AAAA fd00::3
    "#]],
    );
    assert_shown(
        zone(case("consul", RecordType::NS)),
        expect![[r#"
        NoError
        consul. 0 IN NS s1.node.dc1.consul.
        consul. 0 IN NS s3.node.dc1.consul.
        with 0: s1.node.dc1.consul. 0 IN A 10.0.0.1
        with 1: s3.node.dc1.consul. 0 IN AAAA fd00::3
    "#]],
    );
}

#[test]
fn ttls_are_configurable() {
    let mut a = case("web.service.consul", RecordType::A);
    a.settings.service_ttl.insert("we*".to_owned(), Duration::from_secs(5));
    a.settings.node_ttl = Duration::from_secs(7);
    a.settings.soa.min_ttl = 9;
    assert!(a.of_service(&three_instances()).answers.iter().all(|record| record.ttl == 5));
    assert_eq!(a.of_node(Some(node_with_meta())).answers[0].ttl, 7);
    assert_eq!(a.of_node(None).authorities[0].ttl, 9);
}

#[test]
fn addresses_are_limited_by_configuration_and_message_size() {
    let many: Vec<catalog::InstanceWithChecks> = (0..300u16)
        .map(|n| format!("10.1.{}.{}", n / 250, n % 250 + 1))
        .map(|address| row(node("n1", "10.0.0.1"), service(&address, 80), &[]))
        .collect();
    let mut a = case("web.service.consul", RecordType::A);
    let count = a.of_service(&many).answers.len();
    assert!((70..=80).contains(&count), "{count} addresses for 1232 bytes");
    a.settings.a_record_limit = 2;
    assert_eq!(a.of_service(&many).answers.len(), 2);
    let srv = case("web.service.consul", RecordType::SRV);
    assert!(srv.of_service(&many).answers.len() < 80);
}

#[test]
fn tagged_addresses_serve_the_other_address_family() {
    let tagged = catalog::CatalogService {
        tagged_addresses: BTreeMap::from([(
            "lan_ipv6".into(),
            ServiceAddress { address: "fd00::9".into(), port: 99 },
        )]),
        ..service("10.9.0.1", 80)
    };
    let rows = [row(node("n1", "10.0.0.1"), tagged, &[])];
    let aaaa = case("web.service.consul", RecordType::AAAA);
    assert_shown(
        aaaa.of_service(&rows),
        expect![[r#"
        NoError
        web.service.consul. 0 IN AAAA fd00::9
    "#]],
    );
}

#[test]
fn reverse_lookup_prefers_nodes_over_services() {
    let ptr = case("1.0.9.10.in-addr.arpa", RecordType::PTR);
    let owners = |nodes: &[&str], services: &[&str]| {
        ptr.answer(|context, _| context.reverse(&reverse_owners(nodes, services)))
    };
    assert_shown(
        owners(&["n1", "n2.rack"], &["web"]),
        expect![[r#"
            NoError
            1.0.9.10.in-addr.arpa. 0 IN PTR n1.node.dc1.consul.
            1.0.9.10.in-addr.arpa. 0 IN PTR n2.rack.node.dc1.consul.
        "#]],
    );
    assert_shown(
        owners(&[], &["web"]),
        expect![[r#"
            NoError
            1.0.9.10.in-addr.arpa. 0 IN PTR web.service.dc1.consul.
        "#]],
    );
    assert_eq!(owners(&[], &[]).code, ResponseCode::NXDomain);
}

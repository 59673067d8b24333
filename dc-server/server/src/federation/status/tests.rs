//! The complete JSON of the status.

use std::{sync::Arc, time::Duration};

use expect_test::expect;
use topology::{NodeId, NodeRole, member::CLUSTER_TAG};
use wan_federation::{
    DatacenterHealth, HealthVerdict, Heartbeat,
    health::matrix::{MatrixCell, MatrixRow, ReportedRow},
};

use super::*;

fn profile() -> MemberProfile {
    MemberProfile {
        name: "a1".parse().unwrap(),
        id: NodeId(uuid::Uuid::nil()),
        dc: "dc1".parse().unwrap(),
        role: NodeRole::Server,
        addr: "10.0.0.1:8302".parse().unwrap(),
        link: None,
        wan: None,
        version: "0.1.0".to_owned(),
        tags: BTreeMap::new(),
    }
}

fn removal(dc: &str, is_lifted: bool) -> DatacenterRemoval {
    DatacenterRemoval { dc: dc.parse().unwrap(), at_ms: 7, is_lifted, by: "a1.dc1".to_owned() }
}

fn rival() -> ClusterConflict {
    let tags = BTreeMap::from([(CLUSTER_TAG.to_owned(), "B".to_owned())]);
    let name = "b9".parse().unwrap();
    let dc = "dc2".parse().unwrap();
    let profile =
        MemberProfile { name, dc, addr: "10.0.1.9:8302".parse().unwrap(), tags, ..profile() };
    ClusterConflict { profile, holder: "A".to_owned(), since: Duration::ZERO }
}

fn report() -> FederationReport {
    let observation = Observation {
        path: PathStatus::Down,
        age: Duration::from_millis(1500),
        reason: "no packet for 1.9s".to_owned(),
        heartbeats: 40,
        heartbeats_lost: 3,
        ..Observation::UNKNOWN
    };
    let heartbeat =
        Heartbeat { is_leader: true, term: 7, applied: 300, load: 2, ..Heartbeat::default() };
    let server = ServerReport {
        addr: "10.0.1.1:8302".parse().unwrap(),
        status: MemberStatus::Failed,
        site: None,
        rtt: Some(Duration::from_micros(50_250)),
        heartbeat: Some(heartbeat),
        observations: BTreeMap::from([("a1".parse().unwrap(), observation)]),
    };
    let evidence = "1 of 1 servers down".to_owned();
    let closed = RouteStatus { breaker_open: false, under_way: 0 };
    let site = DatacenterReport {
        verdict: HealthVerdict { health: DatacenterHealth::Lost, since: Duration::ZERO, evidence },
        verdict_age: Duration::from_millis(2500),
        rtt: Some(Duration::from_millis(50)),
        leader: Some("b1".parse().unwrap()),
        servers: BTreeMap::from([("b1".parse().unwrap(), server)]),
        direct: RouteStatus { breaker_open: true, under_way: 4 },
        detours: closed,
        relays: closed,
    };
    let cell =
        MatrixCell { health: Some(DatacenterHealth::Lost), rtt: Some(Duration::from_millis(50)) };
    let row = MatrixRow(BTreeMap::from([("dc2".parse().unwrap(), cell)]));
    let reported = ReportedRow {
        row,
        reported_by: "a1".parse().unwrap(),
        received_at: Duration::from_secs(1),
        current: true,
    };
    let dc1: Datacenter = "dc1".parse().unwrap();
    let addr = "10.0.0.1:8302".parse().unwrap();
    FederationReport {
        index: 9,
        local_servers: BTreeMap::from([("a1".parse().unwrap(), (addr, MemberStatus::Alive))]),
        datacenters: BTreeMap::from([("dc2".parse().unwrap(), site)]),
        removals: Arc::new(vec![removal("dc8", false), removal("dc9", true)]),
        refused_servers: vec![(8, rival())],
        rejections: BTreeMap::new(),
        has_joined_all: false,
        rejected_certificates: Default::default(),
        failed_joins: BTreeMap::from([("wan.example:8302".to_owned(), "timed out".to_owned())]),
        matrix: Arc::new(Matrix { rows: BTreeMap::from([(dc1.clone(), reported)]) }),
        row_ages: BTreeMap::from([(dc1, Duration::from_secs(3))]),
    }
}

fn local_server(leader: Option<NodeName>) -> LocalServerInfo {
    let primary = Primary { epoch: 2, dc: "dc2".parse().unwrap() };
    let restored = vec!["service-resolver/web".into()];
    LocalServerInfo {
        primary_disputed_by: Vec::new(),
        sites: BTreeMap::new(),
        voters: Default::default(),
        me: "a1".parse().unwrap(),
        leader,
        stalled: Vec::new(),
        term: 3,
        applied: 20,
        primary,
        restored,
        in_drain: Vec::new(),
    }
}

fn mirrored() -> MirrorAges {
    BTreeMap::from([("dc2".parse().unwrap(), Duration::from_millis(4250))])
}

#[test]
fn the_status_contains_all_fields() {
    let me: NodeName = "a1".parse().unwrap();
    let home = local_server(Some(me));
    let status = serde_json::to_value(overview(&profile(), &home, &report(), &mirrored())).unwrap();
    let parts = ["/Datacenters/0", "/Datacenters/1", "/Matrix"];
    let parts = parts.map(|part| status.pointer(part).unwrap().to_string().replace(",\"", ", \""));
    expect![[r#"
        {"Name":"dc1", "Own":true, "Health":"healthy", "Evidence":"a1 is the leader", "RTTMillis":null, "Leader":"a1", "Servers":[{"Name":"a1", "Address":"10.0.0.1:8302", "Status":"alive", "Path":"up", "RTTMillis":null, "LossPercent":null, "Leader":true, "Term":3, "Applied":20, "Load":null, "WatchedBy":[]}]}
        {"Name":"dc2", "Own":false, "Health":"lost", "HeldSeconds":2.5, "Evidence":"1 of 1 servers down", "RTTMillis":50.0, "Leader":"b1", "MirrorAgeSeconds":4.25, "Servers":[{"Name":"b1", "Address":"10.0.1.1:8302", "Status":"failed", "Path":"down", "RTTMillis":50.25, "LossPercent":7.5, "Leader":true, "Term":7, "Applied":300, "Load":2, "WatchedBy":[{"Server":"a1", "Path":"down", "ForSeconds":1.5, "Reason":"no packet for 1.9s"}]}], "Requests":{"Direct":{"Breaker":"open", "UnderWay":4}, "Detours":{"Breaker":"closed", "UnderWay":0}, "Relays":{"Breaker":"closed", "UnderWay":0}}}
        [{"From":"dc1", "ToldBy":"a1", "ToldSecondsAgo":3.0, "Current":true, "To":[{"Datacenter":"dc2", "Health":"lost", "RTTMillis":50.0}]}]"#]].assert_eq(&parts.join("\n"));
    let restored = ["service-resolver/web"];
    let primary = serde_json::json!({ "Datacenter": "dc2", "Epoch": 2, "Restored": restored });
    assert_eq!(status["Primary"], primary);
    let removed = serde_json::json!([{ "Name": "dc8", "TimeMs": 7, "By": "a1.dc1" }]);
    assert_eq!(status["Removed"], removed);
    let refused = serde_json::json!([{
        "Name": "b9.dc2",
        "Address": "10.0.1.9:8302",
        "Cluster": "B",
        "Reason": "dc2 belongs to cluster A, but b9 is in cluster B",
        "TimeMs": 8,
    }]);
    assert_eq!(status["Refused"], refused);
    let failed_joins =
        serde_json::json!([{ "Address": "wan.example:8302", "Reason": "timed out" }]);
    assert_eq!(status["FailedJoins"], failed_joins);
    assert_eq!((&status["Datacenter"], &status["Server"]), (&"dc1".into(), &"a1".into()));
}

#[test]
fn a_datacenter_that_rejects_this_one_is_not_healthy() {
    let home = local_server(None);
    let dc2 = "dc2".parse().unwrap();
    let mut report = report();
    let reason = "dc1 was removed from the federation by b1.dc2".to_owned();
    report.rejections.insert(Datacenter::clone(&dc2), reason);
    let mut health = |health: DatacenterHealth| {
        report.datacenters.get_mut(&dc2).unwrap().verdict.health = health;
        let overview = overview(&profile(), &home, &report, &mirrored());
        serde_json::to_value(overview).unwrap()["Datacenters"][1].clone()
    };
    let rejecting = health(DatacenterHealth::Healthy);
    assert_eq!(rejecting["Health"], "rejecting");
    let evidence = "rejects all requests from dc1: dc1 was removed from the federation by b1.dc2";
    assert_eq!(rejecting["Evidence"], evidence);
    assert_eq!(health(DatacenterHealth::Lost)["Health"], "lost");
}

#[test]
fn a_datacenter_without_a_leader_is_leaderless() {
    let home = local_server(None);
    let status = serde_json::to_value(overview(&profile(), &home, &report(), &mirrored())).unwrap();
    assert_eq!(status["Datacenters"][0]["Health"], "leaderless");
    assert_eq!(status["Datacenters"][0]["Evidence"], "a1 knows no leader");
}

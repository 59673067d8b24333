//! LAN segments: servers are members of all, clients of one.

use super::*;

/// Starts a server in the default segment, `alpha` and `beta`.
fn server(net: &TestLan, number: u8) -> TestNode {
    let mut config = config(number);
    if number > 1 {
        joining(1)(&mut config);
    }
    start_server(net, config)
}

fn start_server(net: &TestLan, config: Config) -> TestNode {
    let segment = |(name, port): (&str, u16)| {
        let addr = SocketAddr::new(config.bind.ip(), port);
        SegmentConfig { name: name.to_owned(), bind: addr, advertise: addr, link: None }
    };
    let segments = [("alpha", 8303), ("beta", 8304)].map(segment);
    net.start_in(config, segments.into(), true)
}

/// Starts a client that joins through the port of its segment.
fn client(net: &TestLan, number: u8, segment: &str) -> TestNode {
    let port = match segment {
        "alpha" => 8303,
        "beta" => 8304,
        _ => 8301,
    };
    let mut config = config(number);
    config.me = MemberProfile { role: NodeRole::Client, link: None, ..config.me };
    config.me = config.me.in_segment(segment);
    config.join = vec![format!("10.0.0.1:{port}")];
    net.start_in(config, Vec::new(), true)
}

pub(super) fn event(number: u128) -> UserEvent {
    UserEvent {
        id: Uuid::from_u128(number),
        name: "deploy".into(),
        payload: "1.4".into(),
        node_filter: "".into(),
        service_filter: "".into(),
        tag_filter: "".into(),
    }
}

fn names(members: &[PoolMember]) -> Vec<&str> {
    members.iter().filter(|it| it.is_alive()).map(|it| it.profile.name.as_str()).collect()
}

/// Two servers, and a client in each segment: `n3`, `n4` in `alpha` and `n5` in `beta`.
pub(super) async fn start(net: &TestLan) -> [TestNode; 5] {
    let nodes = [
        server(net, 1),
        server(net, 2),
        client(net, 3, ""),
        client(net, 4, "alpha"),
        client(net, 5, "beta"),
    ];
    for server in &nodes[..2] {
        for name in ["n3", "n4", "n5"] {
            server.wait_status(name, Some(MemberStatus::Alive)).await;
        }
    }
    tokio::time::sleep(Duration::from_secs(5)).await;
    nodes
}

#[tokio::test(start_paused = true)]
async fn servers_know_the_members_of_all_segments() {
    let net = TestLan::default();
    let [one, two, default, alpha, beta] = start(&net).await;
    for server in [&one, &two] {
        assert_eq!(names(&server.pool.members()), ["n1", "n2", "n3", "n4", "n5"]);
        let segment = |name| server.pool.segment_members(name);
        assert_eq!(names(&segment("").unwrap()), ["n1", "n2", "n3"]);
        assert_eq!(names(&segment("alpha").unwrap()), ["n1", "n2", "n4"]);
        assert_eq!(segment("alpha").unwrap()[0].profile.addr.port(), 8303);
        assert_eq!(segment("gamma"), None);
        assert_eq!(Vec::from_iter(server.pool.segments()), ["", "alpha", "beta"]);
    }
    for (client, name) in [(&default, "n3"), (&alpha, "n4"), (&beta, "n5")] {
        assert_eq!(names(&client.pool.members()), ["n1", "n2", name]);
    }
    tokio::time::sleep(Duration::from_secs(300)).await;
    let clients = [default.addr, alpha.addr, beta.addr];
    let between = |it: &Datagram| clients.contains(&it.from) && clients.contains(&it.to);
    let crossing = net.network.captured().into_iter().find(between);
    assert_eq!(crossing, None, "clients of different segments communicate");
    let coordinates = [&one, &alpha].map(|node| node.pool.coordinate().unwrap());
    assert!(coordinates.iter().all(|it| it.error < Coordinate::ORIGIN.error), "{coordinates:?}");
}

#[tokio::test(start_paused = true)]
async fn events_reach_all_segments_once() {
    let net = TestLan::default();
    let nodes = start(&net).await;
    for (node, number) in nodes.iter().zip(1..) {
        node.pool.fire(event(number)).await.unwrap();
    }
    tokio::time::sleep(Duration::from_secs(1)).await;
    // The request was repeated at another server.
    nodes[1].pool.fire(event(4)).await.unwrap();
    tokio::time::sleep(Duration::from_secs(300)).await;
    for node in &nodes {
        let list = node.pool.events().list();
        let mut ids: Vec<u128> = list.iter().map(|it| it.event.id.as_u128()).collect();
        ids.sort();
        assert_eq!(ids, [1, 2, 3, 4, 5], "{}", node.addr);
    }
}

#[tokio::test(start_paused = true)]
async fn event_before_a_leave_is_delivered() {
    let net = TestLan::default();
    let nodes = start(&net).await;
    nodes[3].pool.fire(event(1)).await.unwrap();
    nodes[3].pool.leave().await;
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert!(nodes.iter().all(|node| node.pool.events().list().len() == 1));
}

#[tokio::test(start_paused = true)]
async fn names_are_unique_in_all_segments() {
    let net = TestLan::default();
    let [one, .., beta] = start(&net).await;
    let mut config = config(6);
    let name = "N5".parse().unwrap();
    let role = NodeRole::Client;
    config.me = MemberProfile { name, role, link: None, ..config.me };
    config.join = vec!["10.0.0.2".to_owned()];
    let second = net.start_in(config, Vec::new(), true);
    tokio::time::sleep(Duration::from_secs(30)).await;
    let error = second.pool.join_error().unwrap().to_string();
    assert!(error.contains("has the same name and is alive at 10.0.0.5:8301"), "{error}");
    beta.kill(&net);
    one.wait_status("N5", Some(MemberStatus::Alive)).await;
    second.wait_status("n1", Some(MemberStatus::Alive)).await;
    assert_eq!(second.pool.join_error(), None);
}

#[tokio::test(start_paused = true)]
async fn changes_reach_the_members_of_all_segments() {
    let net = TestLan::default();
    let [one, two, default, alpha, beta] = start(&net).await;
    one.pool.set_tags(vec![("color", Some("blue".to_owned()))]).await.unwrap();
    let ring = KeyRing::new(EncryptionKey::new(&[1; 32]).unwrap(), Vec::new()).unwrap();
    for node in [&one, &two, &default, &alpha, &beta] {
        node.pool.set_keys(ring.clone()).await.unwrap();
    }
    tokio::time::sleep(Duration::from_secs(60)).await;
    for node in [&two, &default, &alpha, &beta] {
        let members = node.pool.members();
        let server = members.iter().find(|it| it.profile.name.as_str() == "n1").unwrap();
        assert_eq!(server.profile.tags["color"], "blue");
        assert!(members.iter().all(PoolMember::is_alive));
    }
    two.pool.leave().await;
    for node in [&one, &default, &alpha, &beta] {
        node.wait_status("n2", Some(MemberStatus::Left)).await;
    }
    alpha.kill(&net);
    one.wait_status("n4", Some(MemberStatus::Failed)).await;
    one.pool.force_leave("n4", true).await.unwrap();
    one.wait_status("n4", None).await;
    let unknown = one.pool.force_leave("n9", false).await.unwrap_err();
    assert_eq!(unknown, LanPoolError::NoMember { name: "n9".to_owned() });
}

#[tokio::test(start_paused = true)]
async fn restarted_server_finds_all_segments_again() {
    let net = TestLan::default();
    let [one, two, default, alpha, beta] = start(&net).await;
    one.kill(&net);
    two.kill(&net);
    alpha.wait_status("n1", Some(MemberStatus::Failed)).await;
    let restarted = start_server(&net, Config { boot: 1_000_000, ..config(1) });
    for name in ["n3", "n4", "n5"] {
        restarted.wait_status(name, Some(MemberStatus::Alive)).await;
    }
    for node in [default, alpha, beta] {
        node.wait_status("n1", Some(MemberStatus::Alive)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn unknown_segment_is_a_join_error() {
    let net = TestLan::default();
    let _server = server(&net, 1);
    let lost = client(&net, 2, "gamma");
    tokio::time::sleep(Duration::from_secs(30)).await;
    let error = lost.pool.join_error().unwrap().to_string();
    assert!(error.contains("this server is not in LAN segment \"gamma\""), "{error}");
    assert_eq!(lost.alive(), 1);
}

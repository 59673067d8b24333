//! Several nodes over a simulated network with a paused clock.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use simulated_network::{Datagram, Link, SimulatedNetwork};
use tokio::task::JoinHandle;
use topology::{MemberStatus, NodeId, NodeRole};
use uuid::Uuid;

use super::{encryption::EncryptionKey, *};

mod clear_text;
mod segments;

/// Nodes that get all packets and full states immediately.
#[derive(Clone)]
struct TestLan {
    network: SimulatedNetwork,
    pools: Arc<Mutex<BTreeMap<SocketAddr, LanPool>>>,
}

impl Default for TestLan {
    fn default() -> Self {
        let network = SimulatedNetwork::new(1, Link::LOOPBACK);
        network.start_capture();
        Self { network, pools: Arc::default() }
    }
}

/// Calls servers for their full state.
struct TestStatePuller {
    net: TestLan,
    role: NodeRole,
    /// Whether the servers accept the node's certificate.
    is_trusted: bool,
}

impl StatePuller for TestStatePuller {
    fn pull(&self, from: MemberProfile, mine: Bytes) -> SendFuture<Result<Bytes, String>> {
        let pool = self.net.pools.lock().get(&from.addr).cloned();
        let peer = PeerCredentials { role: self.role, node: None };
        let is_trusted = self.is_trusted;
        Box::pin(async move {
            if !is_trusted {
                return Err("unknown authority".to_owned());
            }
            let pool = pool.ok_or("unreachable")?;
            let answer = match from.segment() {
                "" => pool.admit(peer, mine).await,
                _ => pool.admit_to_segment(peer, mine).await,
            };
            answer.map_err(|error| error.to_string())
        })
    }
}

impl TestLan {
    fn deliver(&self, from: SocketAddr, to: SocketAddr, packet: &[u8]) {
        self.network.inject(Datagram { from, to, data: Bytes::copy_from_slice(packet) });
    }

    /// Returns all packets that an address has sent so far.
    fn sent_by(&self, from: SocketAddr) -> Vec<Bytes> {
        self.network.captured().into_iter().filter(|it| it.from == from).map(|it| it.data).collect()
    }

    fn start(&self, number: u8, change: impl FnOnce(&mut Config)) -> TestNode {
        self.start_with(number, true, change)
    }

    fn start_with(
        &self,
        number: u8,
        is_trusted: bool,
        change: impl FnOnce(&mut Config),
    ) -> TestNode {
        let mut config = config(number);
        change(&mut config);
        self.start_in(config, Vec::new(), is_trusted)
    }

    fn start_in(&self, config: Config, segments: Vec<SegmentConfig>, is_trusted: bool) -> TestNode {
        let addr = config.bind;
        let addrs: Vec<SocketAddr> =
            std::iter::once(addr).chain(segments.iter().map(|it| it.advertise)).collect();
        let link = TestStatePuller { net: self.clone(), role: config.me.role, is_trusted };
        let (pool, known, run) =
            LanPool::bind(config, segments, &self.network, Arc::new(link)).unwrap();
        assert_eq!(known, addr);
        self.pools.lock().extend(addrs.into_iter().map(|addr| (addr, pool.clone())));
        TestNode { pool, addr, task: tokio::spawn(run) }
    }
}

fn addr(number: u8) -> SocketAddr {
    format!("10.0.0.{number}:8301").parse().unwrap()
}

fn config(number: u8) -> Config {
    let me = MemberProfile {
        name: format!("n{number}").parse().unwrap(),
        id: NodeId(Uuid::from_u128(u128::from(number))),
        dc: "dc1".parse().unwrap(),
        role: NodeRole::Server,
        addr: addr(number),
        link: Some(SocketAddr::new(addr(number).ip(), 8300)),
        wan: None,
        version: "0.1.0".to_owned(),
        tags: BTreeMap::new(),
    };
    Config {
        bind: me.addr,
        me,
        ring: KeyRing::plain(),
        join: Vec::new(),
        rejoin: false,
        retry_interval: RETRY_INTERVAL,
        roster: None,
        seed: u64::from(number),
        boot: 1,
        gossip: gossip::GossipConfig::lan(),
        expects_key: false,
        rtt_measurement: RttMeasurement::On,
    }
}

struct TestNode {
    pool: LanPool,
    addr: SocketAddr,
    task: JoinHandle<()>,
}

impl TestNode {
    /// Waits until a member has a status. The clock is paused, so this takes no real time. Fails
    /// after a simulated hour.
    async fn wait_status(&self, name: &str, status: Option<MemberStatus>) {
        let mut changes = self.pool.changes();
        let seen = async {
            loop {
                changes.borrow_and_update();
                let members = self.pool.members();
                let member = members.iter().find(|m| m.profile.name.as_str() == name);
                if member.map(|member| member.status) == status {
                    return;
                }
                changes.changed().await.unwrap();
            }
        };
        let hour = Duration::from_secs(3600);
        let what = || format!("{} never sees {name} as {status:?}", self.addr);
        tokio::time::timeout(hour, seen).await.unwrap_or_else(|_| panic!("{}", what()));
    }

    fn alive(&self) -> usize {
        self.pool.members().iter().filter(|member| member.is_alive()).count()
    }

    fn kill(self, net: &TestLan) {
        self.task.abort();
        net.network.remove_host(self.addr.ip());
        net.pools.lock().remove(&self.addr);
    }
}

fn joining(number: u8) -> impl FnOnce(&mut Config) {
    move |config| config.join = vec![addr(number).ip().to_string()]
}

#[tokio::test(start_paused = true)]
async fn nodes_find_each_other_by_configured_addresses() {
    let net = TestLan::default();
    let one = net.start(1, |_| {});
    let two = net.start(2, joining(1));
    let three = net.start(3, joining(1));
    for (node, name) in [(&one, "n2"), (&one, "n3"), (&two, "n3"), (&three, "n2")] {
        node.wait_status(name, Some(MemberStatus::Alive)).await;
    }
    assert_eq!(one.alive(), 3);
}

#[tokio::test(start_paused = true)]
async fn names_are_resolved_until_a_node_answers() {
    let net = TestLan::default();
    let two = net.start(2, joining(1));
    tokio::time::sleep(Duration::from_secs(300)).await;
    assert_eq!(two.alive(), 1);
    let _one = net.start(1, |_| {});
    two.wait_status("n1", Some(MemberStatus::Alive)).await;
}

#[tokio::test(start_paused = true)]
async fn join_waits_for_an_answer() {
    let net = TestLan::default();
    let one = net.start(1, |_| {});
    let two = net.start(2, |_| {});
    assert_eq!(two.pool.join(vec!["10.0.0.1:8301".to_owned()]).await, Ok(1));
    two.wait_status("n1", Some(MemberStatus::Alive)).await;
    let error = one.pool.join(vec!["10.0.0.9".to_owned()]).await.unwrap_err();
    assert_eq!(error.to_string(), "Failed to join 10.0.0.9:8301: no answer");
    let error = one.pool.join(vec!["a:b:c]".to_owned()]).await.unwrap_err();
    assert!(error.to_string().starts_with("Failed to resolve"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn events_reach_all_nodes_once() {
    let net = TestLan::default();
    let nodes = [net.start(1, |_| {}), net.start(2, joining(1)), net.start(3, joining(1))];
    for (node, name) in [(0, "n2"), (0, "n3"), (1, "n3"), (2, "n2")] {
        nodes[node].wait_status(name, Some(MemberStatus::Alive)).await;
    }
    tokio::time::sleep(Duration::from_secs(1)).await;
    let event = |number: u128| UserEvent {
        id: Uuid::from_u128(number),
        name: "deploy".into(),
        payload: "1.4".into(),
        node_filter: "".into(),
        service_filter: "".into(),
        tag_filter: "".into(),
    };
    let mut subscriptions = nodes.each_ref().map(|node| node.pool.events().subscribe());
    for number in 1..=3 {
        nodes[2].pool.fire(event(number)).await.unwrap();
        for subscription in &mut subscriptions {
            let received = subscription.next().await.unwrap();
            assert_eq!((&received.event, received.ltime), (&event(number), number as u64));
        }
    }
    // The answer was lost, and the request was sent to another server.
    nodes[1].pool.fire(event(3)).await.unwrap();
    let error = nodes[0].pool.fire(UserEvent { name: "".into(), ..event(4) }).await.unwrap_err();
    assert_eq!(error, LanPoolError::Event(EventError::NoName));
    // Members compare events for three minutes.
    tokio::time::sleep(Duration::from_secs(300)).await;
    assert!(nodes.iter().all(|node| node.pool.events().list().len() == 3));
}

#[tokio::test(start_paused = true)]
async fn joining_the_own_address_succeeds() {
    let net = TestLan::default();
    let one = net.start(1, |_| {});
    assert_eq!(one.pool.join(vec!["10.0.0.9".to_owned(), "10.0.0.1".to_owned()]).await, Ok(1));
}

#[tokio::test(start_paused = true)]
async fn leaving_node_is_left_and_killed_node_is_failed() {
    let net = TestLan::default();
    let one = net.start(1, |_| {});
    let two = net.start(2, joining(1));
    let three = net.start(3, joining(1));
    one.wait_status("n3", Some(MemberStatus::Alive)).await;
    two.wait_status("n3", Some(MemberStatus::Alive)).await;
    two.pool.leave().await;
    one.wait_status("n2", Some(MemberStatus::Left)).await;
    two.task.await.unwrap();
    assert_eq!(two.pool.export().await, Err(LanPoolError::Stopped));
    three.kill(&net);
    one.wait_status("n3", Some(MemberStatus::Failed)).await;
    one.pool.force_leave("n3", false).await.unwrap();
    let members = one.pool.members();
    let status = members.iter().find(|it| it.profile.name.as_str() == "n3").map(|it| it.status);
    assert_eq!(status, Some(MemberStatus::Left), "known at once");
    let error = one.pool.force_leave("nobody", false).await.unwrap_err();
    assert_eq!(error.to_string(), "agent: No node found with name 'nobody'");
    one.pool.force_leave("n3", true).await.unwrap();
    one.wait_status("n3", None).await;
}

#[tokio::test(start_paused = true)]
async fn profile_updates_reach_other_members() {
    let net = TestLan::default();
    let one = net.start(1, |_| {});
    let two = net.start(2, joining(1));
    one.wait_status("n2", Some(MemberStatus::Alive)).await;
    let mut profile = config(2).me;
    profile.tags.insert("color".to_owned(), "blue".to_owned());
    two.pool.set_tags(vec![("color", Some("blue".to_owned()))]).await.unwrap();
    let mut changes = one.pool.changes();
    while one.pool.members()[1].profile != profile {
        changes.changed().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn nodes_without_the_key_cannot_join() {
    let net = TestLan::default();
    let ring =
        |byte: u8| KeyRing::new(EncryptionKey::new(&[byte; 32]).unwrap(), Vec::new()).unwrap();
    let one = net.start(1, |config| config.ring = ring(1));
    let two = net.start(2, |config| {
        joining(1)(config);
        config.ring = ring(1);
    });
    let other_key = net.start(3, |config| {
        joining(1)(config);
        config.ring = ring(2);
    });
    let plain = net.start(4, joining(1));
    one.wait_status("n2", Some(MemberStatus::Alive)).await;
    tokio::time::sleep(Duration::from_secs(120)).await;
    assert_eq!((one.alive(), two.alive(), other_key.alive(), plain.alive()), (2, 2, 1, 1));
    other_key.pool.set_keys(ring(1)).await.unwrap();
    one.wait_status("n3", Some(MemberStatus::Alive)).await;
}

#[tokio::test(start_paused = true)]
async fn packets_with_another_key_are_ignored() {
    let ring =
        |byte: u8| KeyRing::new(EncryptionKey::new(&[byte; 32]).unwrap(), Vec::new()).unwrap();
    let right = |config: &mut Config| config.ring = ring(1);
    let net = TestLan::default();
    let one = net.start(1, right);
    let two = net.start(2, |config| {
        joining(1)(config);
        right(config);
    });
    one.wait_status("n2", Some(MemberStatus::Alive)).await;
    two.wait_status("n1", Some(MemberStatus::Alive)).await;
    // The same nodes in another network, where n2 joins, updates its profile and leaves.
    type Change = fn(&mut Config);
    let elsewhere: [(&str, Change); 3] = [
        ("with another key", |config| {
            config.ring = KeyRing::new(EncryptionKey::new(&[2; 32]).unwrap(), Vec::new()).unwrap();
        }),
        ("without a key", |config| config.ring = KeyRing::plain()),
        ("in another datacenter", |config| {
            config.ring = KeyRing::new(EncryptionKey::new(&[1; 32]).unwrap(), Vec::new()).unwrap();
            config.me.dc = "dc2".parse().unwrap();
        }),
    ];
    for (what, change) in elsewhere {
        let other = TestLan::default();
        let first = other.start(1, change);
        let second = other.start(2, |config| {
            joining(1)(config);
            change(config);
            config.boot = 99;
        });
        first.wait_status("n2", Some(MemberStatus::Alive)).await;
        second.pool.leave().await;
        first.wait_status("n2", Some(MemberStatus::Left)).await;
        let sent = other.sent_by(two.addr);
        assert!(!sent.is_empty(), "{what}");
        sent.iter().for_each(|packet| net.deliver(two.addr, one.addr, packet));
        tokio::time::sleep(Duration::from_secs(60)).await;
        one.wait_status("n2", Some(MemberStatus::Alive)).await;
        assert_eq!((one.alive(), two.alive()), (2, 2), "{what}");
        let profile = one.pool.members()[1].profile.clone();
        assert_eq!(profile, config(2).me, "{what}");
    }
}

#[tokio::test(start_paused = true)]
async fn invalid_and_replayed_packets_are_ignored() {
    let net = TestLan::default();
    let one = net.start(1, |_| {});
    let two = net.start(2, joining(1));
    one.wait_status("n2", Some(MemberStatus::Alive)).await;
    for len in 0..200 {
        net.deliver(addr(9), one.addr, &vec![u8::try_from(len).unwrap(); len]);
    }
    two.pool.leave().await;
    one.wait_status("n2", Some(MemberStatus::Left)).await;
    net.sent_by(two.addr).iter().for_each(|packet| net.deliver(two.addr, one.addr, packet));
    tokio::time::sleep(Duration::from_secs(60)).await;
    one.wait_status("n2", Some(MemberStatus::Left)).await;
    assert_eq!(one.alive(), 1);
}

#[tokio::test(start_paused = true)]
async fn restarted_node_rejoins_by_saved_addresses() {
    let net = TestLan::default();
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("lan.roster");
    let one = net.start(1, |_| {});
    let keeping = |boot| {
        let roster = Some(path.clone());
        move |config: &mut Config| {
            config.roster = roster;
            config.boot = boot;
        }
    };
    let two = net.start(2, keeping(1));
    two.pool.join(vec!["10.0.0.1".to_owned()]).await.unwrap();
    while !path.exists() {
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    two.kill(&net);
    one.wait_status("n2", Some(MemberStatus::Failed)).await;
    let two = net.start(2, keeping(2));
    two.wait_status("n1", Some(MemberStatus::Alive)).await;
    one.wait_status("n2", Some(MemberStatus::Alive)).await;
    two.pool.leave().await;
    assert!(!path.exists(), "a node that has left does not rejoin");
    std::fs::write(&path, "nonsense").unwrap();
    net.start(2, keeping(3)).pool.export().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn left_node_rejoins_if_configured() {
    let net = TestLan::default();
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("lan.roster");
    let one = net.start(1, |_| {});
    let rejoining = |boot| {
        let roster = Some(path.clone());
        move |config: &mut Config| {
            (config.roster, config.rejoin, config.boot) = (roster, true, boot);
        }
    };
    let two = net.start(2, rejoining(1));
    two.pool.join(vec!["10.0.0.1".to_owned()]).await.unwrap();
    while !path.exists() {
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    two.pool.leave().await;
    one.wait_status("n2", Some(MemberStatus::Left)).await;
    net.start(2, rejoining(2)).wait_status("n1", Some(MemberStatus::Alive)).await;
}

#[tokio::test(start_paused = true)]
async fn new_node_learns_a_large_pool_within_seconds() {
    let net = TestLan::default();
    let one = net.start(1, |_| {});
    let others: Vec<TestNode> = (2..=120)
        .map(|number| {
            net.start(number, |config| {
                joining(1)(config);
                config.me.role = NodeRole::Client;
                config.me.link = None;
            })
        })
        .collect();
    for node in &others {
        one.wait_status(config_name(node).as_str(), Some(MemberStatus::Alive)).await;
    }
    let last = net.start(200, joining(1));
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert_eq!(last.alive(), 121);
}

fn config_name(node: &TestNode) -> String {
    let SocketAddr::V4(addr) = node.addr else { unreachable!("all are IPv4") };
    format!("n{}", addr.ip().octets()[3])
}

#[tokio::test(start_paused = true)]
async fn nodes_measure_round_trips_unless_disabled() {
    let net = TestLan::default();
    let one = net.start(1, |_| {});
    let two = net.start(2, joining(1));
    let idle = net.start(3, |config| {
        joining(1)(config);
        config.rtt_measurement = RttMeasurement::Off;
    });
    let began = one.pool.coordinate();
    assert_eq!((began, idle.pool.coordinate()), (Some(Coordinate::ORIGIN), None));
    tokio::time::sleep(Duration::from_secs(60)).await;
    for node in [&one, &two] {
        let found = node.pool.coordinate().unwrap();
        assert!(found.error < Coordinate::ORIGIN.error, "{found:?}");
    }
    assert_eq!(idle.pool.coordinate(), None);
    assert_eq!(idle.alive(), 3, "it is still a member");
}

#[tokio::test(start_paused = true)]
async fn ping_from_non_member_is_ignored() {
    let net = TestLan::default();
    let one = net.start(1, |_| {});
    let _two = net.start(2, joining(1));
    one.wait_status("n2", Some(MemberStatus::Alive)).await;
    let mut exchange = topology::coordinate::rtt_prober::RttProber::new(1);
    let (_, ping) = exchange.ping(Duration::ZERO, &[one.addr]).unwrap();
    let pongs = || net.sent_by(one.addr).iter().filter(|packet| packet.len() == 99).count();
    for (from, answers) in [(addr(9), 0), (addr(2), 1)] {
        let before = pongs();
        net.deliver(from, one.addr, &[&[0], &ping[..]].concat());
        tokio::time::sleep(Duration::from_millis(1)).await;
        assert_eq!(pongs() - before, answers, "{from}");
    }
}

#[tokio::test(start_paused = true)]
async fn join_error_is_reported_until_admission() {
    let net = TestLan::default();
    let one = net.start(1, |_| {});
    let first = net.start(2, joining(1));
    one.wait_status("n2", Some(MemberStatus::Alive)).await;
    let second = net.start(3, |config| config.me.name = "N2".parse().unwrap());
    let refusal = second.pool.join(vec!["10.0.0.1".to_owned()]).await.unwrap_err();
    assert!(matches!(refusal, LanPoolError::NotAdmitted(_)), "{refusal:?}");
    let text = refusal.to_string();
    assert!(text.contains("10.0.0.1:8301: rejected") && text.contains("10.0.0.2:8301"), "{text}");
    let error = second.pool.join_error().unwrap();
    assert!(matches!(&*error, JoinError::Rejected(_)), "{error}");
    assert_eq!((one.alive(), second.alive()), (2, 1));
    first.kill(&net);
    second.wait_status("n1", Some(MemberStatus::Alive)).await;
    assert_eq!(second.pool.join_error(), None);
}

#[tokio::test(start_paused = true)]
async fn configured_addresses_that_do_not_answer_are_a_join_error() {
    let net = TestLan::default();
    let lonely = net.start(3, joining(9));
    tokio::time::sleep(Duration::from_secs(8)).await;
    let error = lonely.pool.join_error().unwrap().to_string();
    assert_eq!(error, "no answer from 10.0.0.9:8301 (retry_join)");
    let refusal = lonely.pool.join(vec!["10.0.0.9".to_owned()]).await.unwrap_err();
    assert!(matches!(refusal, LanPoolError::Join(_)), "{refusal:?}");
    let _late = net.start(9, |_| {});
    lonely.wait_status("n9", Some(MemberStatus::Alive)).await;
    assert_eq!(lonely.pool.join_error(), None);
}

#[tokio::test(start_paused = true)]
async fn rejected_certificate_is_a_join_error() {
    let net = TestLan::default();
    let one = net.start(1, |_| {});
    let rejected = net.start_with(3, false, joining(1));
    tokio::time::sleep(Duration::from_secs(60)).await;
    let error = rejected.pool.join_error().unwrap().to_string();
    assert_eq!(error, "cannot call server n1 at 10.0.0.1:8301: unknown authority");
    assert_eq!((one.alive(), rejected.alive()), (1, 1));
    let refusal = rejected.pool.join(vec!["10.0.0.1".to_owned()]).await.unwrap_err();
    assert!(matches!(refusal, LanPoolError::NotAdmitted(_)), "{refusal:?}");
}

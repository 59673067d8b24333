//! What members with a generated key send and accept in clear text.

use tokio::time::sleep;

use super::{segments::event, *};
use crate::pool::encryption::{generated_key, read_clear_text};

const SECOND: Duration = Duration::from_secs(1);

fn generated() -> KeyRing {
    KeyRing::parse(&[generated_key([1; _])]).unwrap()
}

impl TestNode {
    async fn announce_index(&self, index: u64) {
        self.pool.set_tags(vec![("gossip_keys", Some(index.to_string()))]).await.unwrap();
    }

    async fn load_first_key(&self) {
        self.pool.set_keys(generated()).await.unwrap();
        self.announce_index(7).await;
    }
}

impl TestLan {
    fn clear_text_sent_by(&self, node: &TestNode) -> usize {
        self.sent_by(node.addr).iter().filter_map(|packet| read_clear_text(packet)).count()
    }
}

#[tokio::test(start_paused = true)]
async fn join_command_works_in_both_directions_without_the_key() {
    let net = TestLan::default();
    let one = net.start(1, |config| config.ring = generated());
    let two = net.start(2, |_| {});
    assert_eq!(two.pool.join(vec![one.addr.to_string()]).await, Ok(1));

    let three = net.start(3, |config| config.me.role = NodeRole::Client);
    assert_eq!(one.pool.join(vec![three.addr.to_string()]).await, Ok(1));
}

#[tokio::test(start_paused = true)]
async fn members_with_the_key_join_without_clear_text() {
    let net = TestLan::default();
    let [one, two] = [1, 2].map(|number| net.start(number, |config| config.ring = generated()));
    two.pool.join(vec![one.addr.to_string()]).await.unwrap();
    sleep(60 * SECOND).await;
    assert_eq!([&one, &two].map(|node| net.clear_text_sent_by(node)), [0, 0]);
}

#[tokio::test(start_paused = true)]
async fn clear_text_cannot_change_members_or_fire_events() {
    let start = |net: &TestLan, ring: KeyRing| {
        let one = net.start(1, |config| config.ring = ring.clone());
        let two = net.start(2, |config| {
            joining(1)(config);
            config.ring = ring;
        });
        (one, two)
    };
    let net = TestLan::default();
    let (one, two) = start(&net, generated());
    one.wait_status("n2", Some(MemberStatus::Alive)).await;

    // The same nodes without a key in another network, where n2 fires an event and leaves.
    let other = TestLan::default();
    let (first, second) = start(&other, KeyRing::plain());
    second.wait_status("n1", Some(MemberStatus::Alive)).await;
    second.pool.fire(event(1)).await.unwrap();
    second.pool.leave().await;
    first.wait_status("n2", Some(MemberStatus::Left)).await;

    for packet in other.sent_by(two.addr) {
        net.deliver(two.addr, one.addr, &packet);
        sleep(SECOND / 100).await;
        assert_eq!(one.alive(), 2);
    }
    assert!(one.pool.events().list().is_empty());
}

#[tokio::test(start_paused = true)]
async fn slow_switch_loses_no_member_and_no_event_in_any_segment() {
    let net = TestLan::default();
    let nodes = segments::start(&net).await;
    for node in &nodes {
        node.announce_index(0).await;
    }
    sleep(5 * SECOND).await;

    for (node, number) in nodes.iter().zip(1..) {
        node.load_first_key().await;
        node.pool.fire(event(number)).await.unwrap();
        for _ in 0..60 {
            sleep(SECOND / 10).await;
            assert!(nodes.iter().all(|node| node.pool.members().iter().all(PoolMember::is_alive)));
        }
    }
    assert!(nodes.iter().all(|node| node.pool.events().list().len() == nodes.len()));

    net.network.start_capture();
    sleep(60 * SECOND).await;
    assert!(net.network.captured().iter().all(|packet| read_clear_text(&packet.data).is_none()));
}

#[tokio::test(start_paused = true)]
async fn member_that_never_loads_the_key_does_not_keep_the_pool_open() {
    let net = TestLan::default();
    let one = net.start(1, |_| {});
    let two = net.start(2, joining(1));
    two.announce_index(0).await;
    sleep(5 * SECOND).await;
    one.load_first_key().await;
    one.wait_status("n2", Some(MemberStatus::Failed)).await;
}

#[tokio::test(start_paused = true)]
async fn an_event_waits_for_the_first_key() {
    let net = TestLan::default();
    let node = net.start(1, |config| config.expects_key = true);
    node.announce_index(0).await;
    sleep(SECOND).await;
    assert_eq!(node.pool.fire(event(1)).await, Err(LanPoolError::NoKey));

    let (fired, ()) = tokio::join!(node.pool.fire(event(2)), node.load_first_key());
    assert_eq!(fired, Ok(()));
}

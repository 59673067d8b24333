//! Nodes that join, fail, recover, leave, or disappear.

use api::catalog::Text;
use proptest::prelude::*;
use state::ChangeSet;
use topology::NodeId;
use uuid::Uuid;

use super::*;

const LONG: Duration = Duration::from_secs(3600);

fn member(number: u128, role: NodeRole, status: MemberStatus) -> PoolMember {
    let profile = MemberProfile {
        name: format!("n{number}").parse().unwrap(),
        id: NodeId(Uuid::from_u128(number)),
        dc: "dc1".parse().unwrap(),
        role,
        addr: format!("10.0.0.{number}:8301").parse().unwrap(),
        link: (role == NodeRole::Server).then(|| format!("10.0.0.{number}:8300").parse().unwrap()),
        wan: None,
        version: "0.1.0".to_owned(),
        tags: BTreeMap::new(),
    };
    PoolMember { profile, status }
}

fn client(number: u128, status: MemberStatus) -> PoolMember {
    member(number, NodeRole::Client, status)
}

fn me() -> NodeName {
    "n1".parse().unwrap()
}

/// A catalog that applies the planned changes.
#[derive(Default)]
struct CatalogFixture {
    catalog: Catalog,
    index: u64,
}

impl CatalogFixture {
    fn apply(&mut self, op: WriteOp) {
        self.index += 1;
        let mut touched = ChangeSet::default();
        match op {
            WriteOp::Register(it) => self.catalog.register(self.index, &it, &mut touched).unwrap(),
            WriteOp::Deregister(it) => self.catalog.deregister(self.index, &it, &mut touched),
            other => panic!("{other:?}"),
        }
    }

    /// Applies the plan, checks that nothing is left to do, and returns the number of changes.
    fn reconcile(&mut self, members: &[PoolMember], settled: Duration) -> usize {
        let mut count = 0;
        for _look in 0..2 {
            let changes = plan(members, &self.catalog, &me(), settled);
            count += changes.len();
            changes.into_iter().for_each(|op| self.apply(op));
        }
        assert_eq!(plan(members, &self.catalog, &me(), settled), []);
        count
    }

    fn health(&self, name: &str) -> Option<CheckStatus> {
        let host = self.catalog.host(&Text::from(name))?;
        host.check(SERF_HEALTH).map(|check| check.value.status)
    }
}

#[test]
fn the_catalog_follows_the_status_of_a_node() {
    let mut fixture = CatalogFixture::default();
    for (status, health) in [
        (MemberStatus::Alive, Some(CheckStatus::Passing)),
        (MemberStatus::Failed, Some(CheckStatus::Critical)),
        (MemberStatus::Alive, Some(CheckStatus::Passing)),
        (MemberStatus::Leaving, Some(CheckStatus::Passing)),
        (MemberStatus::Left, None),
    ] {
        fixture.reconcile(&[client(2, status)], Duration::ZERO);
        assert_eq!(fixture.health("n2"), health, "{status:?}");
    }
}

#[test]
fn servers_register_their_own_service() {
    let mut fixture = CatalogFixture::default();
    fixture.reconcile(
        &[member(2, NodeRole::Server, MemberStatus::Alive), client(3, MemberStatus::Alive)],
        LONG,
    );
    let servers: Vec<_> = fixture.catalog.instances(&CONSUL_SERVICE.into()).collect();
    assert_eq!(servers.len(), 1);
    let service = &servers[0].1.service().value;
    assert_eq!(service.port, 8300);
    assert_eq!(service.meta.get("version").map(|it| &**it), Some(CONSUL_VERSION));
    assert_eq!(service.meta.get(CAUSEWAY_VERSION_KEY).map(|it| &**it), Some("0.1.0"));
}

#[test]
fn a_new_node_id_replaces_the_whole_registration() {
    let mut fixture = CatalogFixture::default();
    fixture.reconcile(&[member(2, NodeRole::Server, MemberStatus::Alive)], LONG);
    let mut other = client(2, MemberStatus::Alive);
    other.profile.id = NodeId(Uuid::from_u128(99));
    fixture.reconcile(&[other], LONG);
    let host = fixture.catalog.host(&"n2".into()).unwrap();
    assert_eq!(*host.node().value.id, *Uuid::from_u128(99).to_string());
    assert_eq!(host.instances().count(), 0);
    assert_eq!(fixture.health("n2"), Some(CheckStatus::Passing));
}

#[test]
fn metadata_of_the_agent_is_preserved() {
    let mut fixture = CatalogFixture::default();
    let node = CatalogNode {
        name: "n2".into(),
        id: NodeId(Uuid::from_u128(2)).to_string().into(),
        address: "192.0.2.2".into(),
        meta: StrMap::from([("rack".into(), "7".into())]),
        ..CatalogNode::default()
    };
    let registration = Registration { node: node.clone(), ..Registration::default() };
    fixture.apply(WriteOp::Register(Arc::new(registration)));
    fixture.reconcile(&[client(2, MemberStatus::Failed)], LONG);
    assert_eq!(fixture.health("n2"), Some(CheckStatus::Critical));
    assert_eq!(fixture.catalog.host(&"n2".into()).unwrap().node().value, node);
}

#[test]
fn missing_nodes_are_removed_after_the_settling_time() {
    let mut fixture = CatalogFixture::default();
    fixture.reconcile(&[client(2, MemberStatus::Alive), client(3, MemberStatus::Alive)], LONG);
    assert_eq!(fixture.reconcile(&[client(2, MemberStatus::Alive)], Duration::from_secs(59)), 0);
    assert_eq!(fixture.reconcile(&[client(2, MemberStatus::Alive)], SETTLED_AFTER), 1);
    assert_eq!(fixture.health("n3"), None);
}

#[test]
fn thousands_of_agents_have_longer_to_return() {
    let mut fixture = CatalogFixture::default();
    let agent = |number| {
        let mut agent = client(2, MemberStatus::Alive);
        agent.profile.name = format!("n{number}").parse().unwrap();
        agent.profile.id = NodeId(Uuid::from_u128(number));
        agent
    };
    let agents: Vec<PoolMember> = (0..2000).map(agent).collect();
    fixture.reconcile(&agents, LONG);
    assert_eq!(fixture.reconcile(&agents[..1500], Duration::from_secs(119)), 0);
    assert_eq!(fixture.reconcile(&agents[..1500], Duration::from_secs(121)), 500);
}

#[test]
fn externally_registered_nodes_are_not_changed() {
    let mut fixture = CatalogFixture::default();
    let node = CatalogNode {
        name: "printer".into(),
        address: "printer.lan".into(),
        ..CatalogNode::default()
    };
    fixture.apply(WriteOp::Register(Arc::new(Registration { node, ..Registration::default() })));
    assert_eq!(fixture.reconcile(&[], LONG), 0);
}

#[test]
fn the_leader_always_counts_as_alive() {
    let mut fixture = CatalogFixture::default();
    for status in [MemberStatus::Alive, MemberStatus::Failed, MemberStatus::Left] {
        fixture.reconcile(&[client(1, status)], LONG);
        assert_eq!(fixture.health("n1"), Some(CheckStatus::Passing));
    }
}

proptest! {
    #[test]
    fn the_catalog_converges_to_the_pool(
        history in prop::collection::vec(prop::collection::btree_map(2u128..6, 0usize..4, 0..4), 1..8)
    ) {
        let mut fixture = CatalogFixture::default();
        let statuses = [MemberStatus::Alive, MemberStatus::Leaving, MemberStatus::Failed, MemberStatus::Left];
        for states in history {
            let members: Vec<PoolMember> =
                states.iter().map(|(number, status)| client(*number, statuses[*status])).collect();
            fixture.reconcile(&members, LONG);
            for number in 2..6 {
                let expected = match states.get(&number) {
                    Some(0 | 1) => Some(CheckStatus::Passing),
                    Some(2) => Some(CheckStatus::Critical),
                    _ => None,
                };
                prop_assert_eq!(fixture.health(&format!("n{number}")), expected);
            }
        }
    }
}

#[test]
fn agents_have_time_to_join_after_a_restore() {
    let mut fixture = CatalogFixture::default();
    fixture.reconcile(&[client(2, MemberStatus::Alive)], LONG);
    let joining = settled(LONG, Some(JOIN_TIME - Duration::from_secs(1)));
    fixture.reconcile(&[], joining);
    assert_eq!(fixture.health("n2"), Some(CheckStatus::Passing));
    fixture.reconcile(&[], settled(LONG, Some(JOIN_TIME)));
    assert_eq!(fixture.health("n2"), None);
    assert_eq!(settled(LONG, None), LONG);
}

#[test]
fn a_server_that_responds_in_raft_has_time_to_refute_its_failure() {
    let failed = member(2, NodeRole::Server, MemberStatus::Failed);
    let name = failed.profile.name.clone();
    let addr = failed.profile.addr;
    let peer = |responsive| RaftServer {
        id: failed.profile.id.raft_id(),
        name: name.clone(),
        addr,
        logged: raft::protocol::RaftNode::new(name.clone(), addr),
        voter: true,
        leader: false,
        responsive,
        progress: None,
    };
    assert!(is_refuted(&failed, Duration::ZERO, &[peer(true)]));
    assert!(!is_refuted(&failed, Duration::ZERO, &[peer(false)]));
    assert!(!is_refuted(&failed, LONG, &[peer(true)]));
}

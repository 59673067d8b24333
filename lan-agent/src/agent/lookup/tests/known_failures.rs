//! Lookups without a leader leave out the instances that the agent knows to have failed.

use primitives::msgpack;

use super::*;

#[tokio::test(start_paused = true)]
async fn known_failures_are_pruned_without_a_leader() {
    let all = [("n1", "own"), ("n1", "critical"), ("n2", "a"), ("N3", "b"), ("ext", "c")];
    let body = |left: &[(&str, &str)]| {
        let rows: Vec<_> = left.iter().map(|(node, service)| row(node, service)).collect();
        format!("[{}]", rows.join(","))
    };
    let rig = LookupFixture::start();
    rig.servers.answer(5, &body(&all));
    rig.get(cached("web", "")).await;
    rig.get(stale("web")).await;
    rig.members(&[
        ("n1", MemberStatus::Left),
        ("n2", MemberStatus::Alive),
        ("n3", MemberStatus::Failed),
    ]);
    let json = serde_json::json!({
        "ID": "critical", "Name": "web", "Check": { "TTL": "1h", "Status": "critical" },
    });
    let critical = api::definition::service(&json).unwrap();
    rig.fixture.agent.local.register(critical, DefinitionSource::Api, false).unwrap();
    sleep(SECOND).await;
    // With a leader, the servers decide which instances have failed.
    assert_eq!(rig.get(stale("web")).await.0, body(&all));
    assert_eq!(rig.get(cached("web", "")).await.0, body(&all));
    let left = body(&[all[0], all[2], all[4]]);
    rig.servers.answer_without_leader(5, &body(&all));
    assert_eq!(rig.get(stale("web")).await, (left.clone(), None));
    assert_eq!(rig.get(cached("web", "")).await.0, left);
    rig.servers.disconnect();
    for _ in 0..2 {
        assert_eq!(rig.get(stale("web")).await.0, left);
        assert_eq!(rig.get(cached("web", "")).await.0, left);
    }
    rig.members(&[("n2", MemberStatus::Failed), ("n3", MemberStatus::Alive)]);
    sleep(SECOND).await;
    assert_eq!(rig.get(stale("web")).await.0, body(&[all[0], all[3], all[4]]));
}

#[tokio::test(start_paused = true)]
async fn known_failures_are_pruned_from_queries_while_servers_are_silent() {
    let body = |nodes: &[&str]| {
        let rows = Vec::from_iter(nodes.iter().map(|node| row(node, "web")));
        format!(r#"{{"Service":"web","Nodes":[{}]}}"#, rows.join(","))
    };
    let mut request = stale("web");
    let CachedRead::Catalog(lookup) = &mut request.key.lookup else { panic!("no lookup") };
    let run = api::catalog::PreparedQueryRun {
        name: "q".into(),
        limit: 0,
        agent: "n1".into(),
        connect: false,
    };
    lookup.subject = LookupSubject::Query(run);
    let rig = LookupFixture::start();
    rig.servers.answer(5, &body(&["n2", "n3"]));
    rig.get(request.clone()).await;
    rig.members(&[("n3", MemberStatus::Failed)]);
    rig.servers.behavior.send_replace(ServerBehavior::Hang);
    assert_eq!(rig.get(request).await.0, body(&["n2"]));
}

#[tokio::test(start_paused = true)]
async fn a_fallback_server_replaces_cached_answers_and_instances_that_have_failed() {
    let [old, own, remote] = ["n2", "n3", "far"].map(|node| format!("[{}]", row(node, "web")));
    let rig = LookupFixture::start();
    rig.servers.answer(5, &old);
    rig.get(stale("web")).await;
    rig.servers.disconnect();
    assert_eq!(rig.get(stale("web")).await.0, old);

    rig.servers.behavior.send_replace(ServerBehavior::Fallback(own.clone(), remote.clone()));
    sleep(SECOND).await;
    let calls = rig.servers.calls();
    for _ in 0..3 {
        assert_eq!(rig.get(stale("web")).await.0, own);
    }
    assert_eq!(rig.servers.calls(), calls + 1);

    rig.members(&[("n3", MemberStatus::Failed)]);
    sleep(SECOND).await;
    assert_eq!(rig.get(stale("web")).await.0, remote);
}

#[tokio::test(start_paused = true)]
async fn blocking_lookups_without_servers_wait_until_known_failures_change_their_answer() {
    let [own, remote] = ["n3", "far"].map(|node| format!("[{}]", row(node, "web")));
    for request in [stale("web"), cached("web", "")] {
        let rig = LookupFixture::start();
        rig.servers.disconnect();
        rig.servers.behavior.send_replace(ServerBehavior::Fallback(own.clone(), remote.clone()));
        let index = rig.look_up(request.clone()).await.unwrap().answer.meta.index;
        let fail = async {
            sleep(5 * SECOND).await;
            rig.members(&[("n3", MemberStatus::Failed)]);
        };
        let changed = tokio::join!(rig.look_up(blocking(index, request)), fail).0.unwrap().answer;
        assert_eq!(changed.body, remote);
        assert_ne!(changed.meta.index, index);
    }
}

#[tokio::test(start_paused = true)]
async fn a_blocking_lookup_with_failover_outlasts_a_lost_connection() {
    let answer = |body: &str| ServerBehavior::Fallback(body.to_owned(), String::new());
    let rig = LookupFixture::start();
    rig.servers.behavior.send_replace(answer("[1]"));
    rig.get(stale("web")).await;
    rig.servers.behavior.send_replace(ServerBehavior::Unreachable);
    let fall_back = async {
        sleep(SECOND).await;
        rig.servers.disconnect();
        rig.servers.behavior.send_replace(answer("[2]"));
    };
    assert_eq!(tokio::join!(rig.get(blocking(1, stale("web"))), fall_back).0.0, "[2]");
}

#[tokio::test(start_paused = true)]
async fn a_cached_lookup_with_failover_follows_a_fallback_server_that_connects_later() {
    let answer = |body: &str| ServerBehavior::Fallback(body.to_owned(), String::new());
    let rig = LookupFixture::start();
    rig.servers.disconnect();
    rig.servers.behavior.send_replace(answer("[1]"));
    rig.get(cached("web", "")).await;
    rig.servers.disconnect();
    sleep(5 * SECOND).await;
    rig.servers.behavior.send_replace(answer("[2]"));
    sleep(2 * SECOND).await;
    assert_eq!(rig.get(cached("web", "")).await.0, "[2]");
}

#[tokio::test(start_paused = true)]
async fn a_lookup_fails_if_its_instances_have_failed_and_their_substitutes_are_not_known() {
    let rig = LookupFixture::start();
    let own = format!("[{}]", row("n3", "web"));
    rig.servers.behavior.send_replace(ServerBehavior::Fallback(own, "[]".to_owned()));
    rig.get(stale("web")).await;
    rig.servers.disconnect();
    rig.members(&[("n3", MemberStatus::Failed)]);
    sleep(SECOND).await;
    assert!(matches!(rig.look_up(stale("web")).await, Err(RpcError::Disconnected(_))));
}

#[tokio::test(start_paused = true)]
async fn monitoring_gets_known_failures_as_critical_instances_after_the_others() {
    let body = |nodes: &[&str]| {
        let row = |node| serde_json::json!({ "Node": { "Node": node }, "Service": { "ID": "web" }, "Checks": [] });
        serde_json::Value::from_iter(nodes.iter().map(row)).to_string()
    };
    let mut request = stale("web");
    let CachedRead::Catalog(lookup) = &mut request.key.lookup else { panic!("no lookup") };
    lookup.subject = LookupSubject::Health { service: "web".into(), passing: false };
    let rig = LookupFixture::start();
    rig.servers.disconnect();
    rig.servers
        .behavior
        .send_replace(ServerBehavior::Fallback(body(&["n2", "n3"]), body(&["far"])));
    let states = async |failed: &[&str]| {
        rig.members(&Vec::from_iter(failed.iter().map(|node| (*node, MemberStatus::Failed))));
        sleep(SECOND).await;
        let rows: Vec<serde_json::Value> =
            serde_json::from_str(&rig.get(request.clone()).await.0).unwrap();
        let state = |row: &serde_json::Value| {
            format!("{} {}", row["Node"]["Node"], row["Checks"][0]["Status"])
        };
        Vec::from_iter(rows.iter().map(state)).join(", ").replace('"', "")
    };

    assert_eq!(states(&["n2"]).await, "n3 null, n2 critical");
    assert_eq!(states(&["n2", "n3"]).await, "far null, n2 critical, n3 critical");
}

#[tokio::test(start_paused = true)]
async fn known_failures_are_pruned_from_the_local_share_of_an_answer() {
    let body = |all: &[&str]| {
        let row = |dc| serde_json::json!({ "Node": { "Node": "n2", "Datacenter": dc }, "Service": { "ID": "web" } });
        serde_json::Value::from_iter(all.iter().map(row)).to_string()
    };
    let rig = LookupFixture::start();
    let mut answer = Answer::plain(body(&["dc1", "dc2"]));
    answer.meta.served = ["dc1", "dc2"].iter().map(|dc| dc.parse().unwrap()).collect();
    let cache = &rig.fixture.agent.cache;
    cache.update(&cache.get_or_insert(&stale("web").key, 0), &answer, rig.fixture.agent.now_ms());
    rig.servers.disconnect();
    rig.members(&[("n2", MemberStatus::Failed)]);
    sleep(SECOND).await;
    assert_eq!(rig.get(stale("web")).await.0, body(&["dc2"]));
}

#[test]
fn records_are_pruned_like_json() {
    let node = |name: &str| CatalogNode { name: name.into(), ..CatalogNode::default() };
    let instance = |name: &str| InstanceWithChecks {
        node: Arc::new(node(name)),
        service: Arc::new(CatalogService { id: "a".into(), ..CatalogService::default() }),
        checks: vec![Arc::new(HealthCheck::default())],
        dc: None,
    };
    let all = msgpack::encode(&[instance("n2"), instance("n3")]).unwrap();
    let subject = LookupSubject::Health { service: "web".into(), passing: false };
    let lookup = CatalogLookup::records(subject).into();
    let own = crate::local::state::NodeState::new(node("n1"), Duration::ZERO);
    let failed = PoolMember {
        profile: fixture::profile("n3", NodeRole::Client),
        status: MemberStatus::Failed,
    };
    let known_failures = KnownFailures::collect(&"dc1".parse().unwrap(), &[failed], &own);
    let left = prune::prune_answer(&Answer::plain(all.clone()), &lookup, &known_failures);
    assert_eq!(left.body, msgpack::encode(&[instance("n2")]).unwrap());
    assert_eq!(
        prune::prune_answer(&Answer::plain(all.clone()), &lookup, &KnownFailures::default()).body,
        all
    );
    // The results of prepared queries are pruned as well.
    let result = |body: &[u8]| {
        let instances: Vec<InstanceWithChecks> = msgpack::decode(body).unwrap();
        let result =
            PreparedQueryResult { service: "web".into(), ttl: Some(3), sorted: false, instances };
        msgpack::encode(&result).unwrap()
    };
    let run = PreparedQueryRun { name: "q".into(), limit: 0, agent: "n1".into(), connect: false };
    let query = CatalogLookup::records(LookupSubject::Query(run)).into();
    assert_eq!(
        prune::prune_answer(&Answer::plain(result(&all)), &query, &known_failures).body,
        result(&left.body)
    );
    let nonsense = Answer::plain("nonsense");
    assert_eq!(prune::prune_answer(&nonsense, &lookup, &known_failures), nonsense);
}

//! Cached instances fill the gaps in the answers of rebuilt servers, and never override them.

use api::rpc::{
    Operation,
    rebuild::{
        InstanceState::{Absent, Critical, Healthy, Unknown},
        LostRecords, RebuildStatus,
    },
};

use super::*;

pub(super) fn reply(
    operation: Operation,
    answer: Result<Answer, RpcError>,
    known: &[(&str, InstanceState)],
) -> Result<Answer, RpcError> {
    let Operation::RebuildStatus { instances } = operation else { return answer };
    let state = |node: &str| known.iter().find(|(name, _)| *name == node).map(|(_, state)| *state);
    let instances = instances.iter().map(|(node, _)| state(node).unwrap_or(Unknown)).collect();
    Ok(Answer::plain(serde_json::to_vec(&RebuildStatus { is_rebuilt: true, instances }).unwrap()))
}

fn body(nodes: &[&str]) -> String {
    format!("[{}]", Vec::from_iter(nodes.iter().map(|node| row(node, "web"))).join(","))
}

fn partial(nodes: &[&str]) -> Answer {
    let meta = AnswerMeta { index: 1, partial: true, ..AnswerMeta::default() };
    Answer { meta, ..Answer::plain(body(nodes)) }
}

fn nothing_found() -> RpcError {
    RpcError::Rebuilt { dc: "dc1".parse().unwrap(), lost: LostRecords::Local }
}

/// Returns an agent that has cached the instances on these nodes, a minute before the rebuild.
async fn with_cached(nodes: &[&str]) -> LookupFixture {
    let rig = LookupFixture::start();
    rig.servers.answer(50, &body(nodes));
    rig.get(stale("web")).await;
    sleep(60 * SECOND).await;
    rig
}

impl LookupFixture {
    fn rebuild(&self, answer: Result<Answer, RpcError>, known: &[(&'static str, InstanceState)]) {
        self.servers.behavior.send_replace(ServerBehavior::Rebuilt(answer, known.to_vec()));
    }
}

#[tokio::test(start_paused = true)]
async fn only_instances_that_the_servers_cannot_know_stand_in() {
    let rig = with_cached(&["late", "dead", "back", "failing", "removed"]).await;
    rig.members(&[("dead", MemberStatus::Failed)]);
    sleep(SECOND).await;
    let known = [("back", Healthy), ("failing", Critical), ("removed", Absent)];
    rig.rebuild(Ok(partial(&["back", "new"])), &known);

    assert_eq!(rig.get(lookup_request("web")).await.0, body(&["back", "new"]));
    let recent = LookupRequest { max_stale: Some(SECOND), ..stale("web") };
    assert_eq!(rig.get(recent).await.0, body(&["back", "new"]));
    assert_eq!(rig.get(stale("web")).await.0, body(&["back", "new", "late"]));

    rig.servers.answer(3, &body(&["back"]));
    assert_eq!(rig.get(stale("web")).await.0, body(&["back"]), "the datacenter is restored");
}

#[tokio::test(start_paused = true)]
async fn the_failure_of_the_last_instance_is_not_hidden() {
    for has_answered_before in [false, true] {
        let rig = with_cached(&["a"]).await;
        rig.rebuild(Err(nothing_found()), &[]);
        assert_eq!(rig.get(stale("web")).await.0, body(&["a"]));
        if has_answered_before {
            rig.rebuild(Ok(partial(&["a"])), &[("a", Healthy)]);
            assert_eq!(rig.get(stale("web")).await.0, body(&["a"]));
        }

        rig.rebuild(Err(nothing_found()), &[("a", Critical)]);
        assert_eq!(rig.look_up(stale("web")).await, Err(nothing_found()));
        rig.rebuild(Err(nothing_found()), &[]);
        assert_eq!(rig.look_up(stale("web")).await, Err(nothing_found()), "its node has left");
    }
}

#[tokio::test(start_paused = true)]
async fn a_cached_instance_prevents_no_failover() {
    let rig = with_cached(&["late"]).await;
    let mut moved = partial(&["remote"]);
    moved.meta.served = vec!["dc2".parse().unwrap()];
    rig.rebuild(Ok(moved), &[]);
    assert_eq!(rig.get(stale("web")).await.0, body(&["remote"]));
}

#[tokio::test(start_paused = true)]
async fn a_refreshed_entry_drops_an_instance_when_its_node_has_registered() {
    let rig = LookupFixture::start();
    rig.servers.answer(50, &body(&["a", "b"]));
    rig.get(cached("web", "")).await;
    for (known, expected) in [(Unknown, body(&["a", "b"])), (Absent, body(&["a"]))] {
        rig.rebuild(Ok(partial(&["a"])), &[("a", Healthy), ("b", known)]);
        sleep(5 * SECOND).await;
        assert_eq!(rig.get(cached("web", "")).await.0, expected);
    }
}

//! Lookups while the servers are available, unavailable, and available again.

mod known_failures;
mod rebuilt_servers;

use std::sync::atomic::{AtomicBool, Ordering};

use api::{
    acl::{Authorizer, Secret},
    catalog::{
        AnswerFormat, CatalogLookup, CatalogNode, CatalogService, HealthCheck, InstanceWithChecks,
        LookupSubject, PreparedQueryResult, PreparedQueryRun, Selection,
    },
    rpc::rebuild::InstanceState,
    rpc::{AnswerMeta, AnswerOutcome, RpcRequest, SendFuture},
};
use tokio::{sync::watch, task::JoinSet, time::sleep};
use topology::{MemberStatus, NodeRole, PoolMember};

use super::{sources::CACHED_ANSWER_TIMEOUT, *};
use crate::{
    agent::fixture::{self, AgentFixture},
    cache::prune::{self, KnownFailures},
    local::state::DefinitionSource,
    servers::{
        rpc_client::{RpcClient, ServerControl},
        server_status::{Reachability, ServerStatus},
    },
};

#[derive(Clone, PartialEq)]
enum ServerBehavior {
    /// Answer with an index and a body.
    Answer(u64, String),
    /// Answer with an index and a body, but without a leader.
    AnswerWithoutLeader(u64, String),
    /// Answer as rebuilt servers: a lookup with this answer, and know this about the instances on these nodes.
    Rebuilt(Result<Answer, RpcError>, Vec<(&'static str, InstanceState)>),
    /// Answer as a fallback server that applies a policy: with these instances of this datacenter, and
    /// those that would replace them.
    Fallback(String, String),
    /// Accept requests and never answer.
    Hang,
    Unreachable,
    /// Fail, like a server that has just started.
    NoLeader,
    Deny,
}

/// Servers with a scripted behaviour.
struct ScriptedServers {
    behavior: watch::Sender<ServerBehavior>,
    status: watch::Sender<ServerStatus>,
    calls: watch::Sender<usize>,
    is_server: bool,
    /// Whether tokens exist; only servers are asked.
    has_tokens: AtomicBool,
}

impl ScriptedServers {
    fn answer(&self, index: u64, body: &str) {
        self.behavior.send_replace(ServerBehavior::Answer(index, body.to_owned()));
        self.set_reachability(Reachability::Connected);
    }

    fn answer_without_leader(&self, index: u64, body: &str) {
        self.behavior.send_replace(ServerBehavior::AnswerWithoutLeader(index, body.to_owned()));
        self.set_reachability(Reachability::Leaderless);
    }

    fn disconnect(&self) {
        self.behavior.send_replace(ServerBehavior::Unreachable);
        self.set_reachability(Reachability::Disconnected("test".into()));
    }

    fn set_reachability(&self, reachability: Reachability) {
        self.status.send_if_modified(|status| status.update(reachability, Instant::now()));
    }

    fn calls(&self) -> usize {
        *self.calls.borrow()
    }
}

impl RpcClient for ScriptedServers {
    fn call(&self, request: RpcRequest) -> SendFuture<Result<Answer, RpcError>> {
        self.calls.send_modify(|count| *count += 1);
        let mut servers = self.behavior.subscribe();
        Box::pin(async move {
            let above = request.blocking.map_or(0, |blocking| blocking.index);
            let done = |now: &ServerBehavior| match now {
                ServerBehavior::Answer(index, _)
                | ServerBehavior::AnswerWithoutLeader(index, _) => *index > above,
                ServerBehavior::Hang => false,
                ServerBehavior::Fallback(..) | ServerBehavior::Rebuilt(..) => true,
                ServerBehavior::Unreachable | ServerBehavior::NoLeader | ServerBehavior::Deny => {
                    true
                }
            };
            let now = servers.wait_for(done).await.unwrap().clone();
            let (index, body, has_leader) = match now {
                ServerBehavior::Answer(index, body) => (index, body, true),
                ServerBehavior::AnswerWithoutLeader(index, body) => (index, body, false),
                ServerBehavior::Fallback(..) if request.consistency != Consistency::Stale => {
                    return Err(RpcError::Disconnected("test".to_owned()));
                }
                ServerBehavior::Fallback(own, standby) => {
                    let api::rpc::Operation::Lookup(lookup) = request.operation else {
                        panic!("no lookup")
                    };
                    let (body, dc) = if lookup.selection.target.standby {
                        (standby, "dc2")
                    } else {
                        (own, "dc1")
                    };
                    let served = vec![dc.parse().unwrap()];
                    let meta =
                        AnswerMeta { index: 1, mirrored: true, served, ..AnswerMeta::default() };
                    return Ok(Answer { outcome: AnswerOutcome::Found, meta, body: body.into() });
                }
                ServerBehavior::Rebuilt(answer, known) => {
                    return rebuilt_servers::reply(request.operation, answer, &known);
                }
                ServerBehavior::NoLeader => return Err(RpcError::NoLeader),
                ServerBehavior::Deny => return Err(RpcError::token_not_found()),
                ServerBehavior::Unreachable | ServerBehavior::Hang => {
                    return Err(RpcError::Disconnected("test".to_owned()));
                }
            };
            let meta =
                AnswerMeta { index, known_leader: Some(has_leader), ..AnswerMeta::default() };
            Ok(Answer { outcome: AnswerOutcome::Found, meta, body: body.into() })
        })
    }

    fn server_status(&self) -> watch::Receiver<ServerStatus> {
        self.status.subscribe()
    }

    fn is_drained(&self) -> bool {
        false
    }

    fn server(&self) -> Option<&dyn ServerControl> {
        self.is_server.then_some(self)
    }
}

impl ServerControl for ScriptedServers {
    fn release_clients(&self) -> SendFuture<()> {
        Box::pin(async {})
    }

    fn resign(&self, _: bool) -> SendFuture<Result<(), RpcError>> {
        Box::pin(std::future::ready(Ok(())))
    }

    fn authorizer(&self, _secret: &Secret) -> SendFuture<Result<Arc<Authorizer>, RpcError>> {
        Box::pin(std::future::ready(if self.has_tokens.load(Ordering::Relaxed) {
            Ok(Authorizer::unrestricted())
        } else {
            Err(RpcError::token_not_found())
        }))
    }

    fn wan_members(&self) -> Vec<PoolMember> {
        Vec::new()
    }

    fn wan_join(&self, _addrs: Vec<std::net::SocketAddr>) -> SendFuture<Result<usize, String>> {
        Box::pin(std::future::ready(Ok(0)))
    }

    fn wan_force_leave(&self, _name: &str, _prune: bool) -> SendFuture<Result<(), String>> {
        Box::pin(std::future::ready(Ok(())))
    }

    fn leave(&self) -> SendFuture<Result<(), String>> {
        Box::pin(std::future::ready(Ok(())))
    }

    fn force_leave(&self, _node: &str, _prune: bool) -> SendFuture<Result<bool, String>> {
        Box::pin(std::future::ready(Ok(false)))
    }

    fn stats(&self) -> Vec<(&'static str, String, String)> {
        Vec::new()
    }
}

struct LookupFixture {
    servers: Arc<ScriptedServers>,
    fixture: AgentFixture,
}

impl LookupFixture {
    fn start() -> Self {
        Self::with(false, None)
    }

    fn with(is_server: bool, cache_file: Option<std::path::PathBuf>) -> Self {
        let servers = Arc::new(ScriptedServers {
            behavior: watch::Sender::new(ServerBehavior::Answer(5, "[]".to_owned())),
            status: watch::Sender::new(ServerStatus {
                reachability: Reachability::Connected,
                since: Instant::now(),
            }),
            calls: watch::Sender::new(0),
            is_server,
            has_tokens: AtomicBool::new(true),
        });
        let fixture = fixture::agent(servers.clone(), |config| {
            config.cache_file = cache_file;
            config.acl.enabled = is_server;
        });
        tokio::spawn(maintain_cache(fixture.agent.clone()));
        Self { servers, fixture }
    }

    async fn look_up(&self, request: LookupRequest) -> Result<LookupAnswer, RpcError> {
        self.fixture.agent.look_up(request).await
    }

    /// Returns the body, and its age if it was cached.
    async fn get(&self, request: LookupRequest) -> (String, Option<Duration>) {
        let answer = self.look_up(request).await.unwrap();
        (String::from_utf8(answer.answer.body.to_vec()).unwrap(), answer.age)
    }

    async fn wait_calls(&self, count: usize) {
        self.servers.calls.subscribe().wait_for(|calls| *calls >= count).await.unwrap();
    }

    fn members(&self, members: &[(&str, MemberStatus)]) {
        let member = |(name, status): &(&str, MemberStatus)| PoolMember {
            profile: fixture::profile(name, NodeRole::Client),
            status: *status,
        };
        self.fixture.pool.publish(members.iter().map(member).collect());
    }
}

fn lookup_request(service: &str) -> LookupRequest {
    let subject = LookupSubject::Health { service: service.into(), passing: true };
    let lookup =
        CatalogLookup { subject, selection: Selection::default(), format: AnswerFormat::Json };
    LookupRequest {
        key: CacheKey { dc: None, token: Secret::default(), lookup: lookup.into() },
        consistency: Consistency::Default,
        max_stale: None,
        blocking: None,
        cached: None,
        is_probe: false,
        trace_id: TraceId(uuid::Uuid::nil()),
        deadline: Instant::now() + Duration::from_secs(60),
    }
}

fn stale(service: &str) -> LookupRequest {
    LookupRequest { consistency: Consistency::Stale, ..lookup_request(service) }
}

fn cached(service: &str, header: &str) -> LookupRequest {
    LookupRequest { cached: CacheControl::parse(header), ..lookup_request(service) }
}

fn blocking(index: u64, request: LookupRequest) -> LookupRequest {
    LookupRequest { blocking: Some(Blocking { index, wait: Duration::from_secs(30) }), ..request }
}

fn row(node: &str, service: &str) -> String {
    format!(r#"{{"Node":{{"Node":"{node}"}},"Service":{{"ID":"{service}"}}}}"#)
}

const SECOND: Duration = Duration::from_secs(1);

#[tokio::test(start_paused = true)]
async fn cached_lookup_is_refreshed_by_one_query() {
    let rig = LookupFixture::start();
    rig.servers.answer(5, "[1]");
    assert_eq!(rig.get(cached("web", "")).await, ("[1]".to_owned(), None));
    rig.wait_calls(2).await;
    for _ in 0..10 {
        let hit = ("[1]".to_owned(), Some(Duration::ZERO));
        assert_eq!(rig.get(cached("web", "max-age=0")).await, hit);
    }
    assert_eq!(rig.servers.calls(), 2);
    sleep(SECOND).await;
    rig.servers.answer(6, "[2]");
    // Once the next blocking query is sent, the previous answer is cached.
    rig.wait_calls(3).await;
    assert_eq!(rig.get(cached("web", "")).await.0, "[2]");
}

#[tokio::test(start_paused = true)]
async fn concurrent_cached_lookups_are_one_query() {
    let rig = LookupFixture::start();
    rig.servers.behavior.send_replace(ServerBehavior::Hang);
    for request in [cached("web", ""), stale("db")] {
        let before = rig.servers.calls();
        let mut clients = JoinSet::new();
        for _ in 0..1000 {
            let agent = rig.fixture.agent.clone();
            let request = request.clone();
            clients.spawn(async move { agent.look_up(request).await.unwrap().answer.body });
        }
        rig.wait_calls(before + 1).await;
        for _ in 0..10 {
            tokio::task::yield_now().await;
        }
        assert_eq!(rig.servers.calls(), before + 1);
        rig.servers.answer(7, "[1]");
        while let Some(body) = clients.join_next().await {
            assert_eq!(body.unwrap(), "[1]");
        }
        rig.servers.behavior.send_replace(ServerBehavior::Hang);
    }
}

#[tokio::test(start_paused = true)]
async fn concurrent_consistent_lookups_are_two_queries() {
    let rig = LookupFixture::start();
    rig.servers.behavior.send_replace(ServerBehavior::Hang);
    let mut clients = JoinSet::new();
    for _ in 0..1000 {
        let agent = rig.fixture.agent.clone();
        clients
            .spawn(async move { agent.look_up(lookup_request("web")).await.unwrap().answer.body });
    }
    rig.wait_calls(1).await;
    rig.servers.answer(7, "[1]");
    while let Some(body) = clients.join_next().await {
        assert_eq!(body.unwrap(), "[1]");
    }
    assert_eq!(
        rig.servers.calls(),
        2,
        "one for the first lookup, and one shared by all later ones"
    );
    rig.servers.answer(8, "[2]");
    assert_eq!(rig.get(lookup_request("web")).await.0, "[2]");
}

#[tokio::test(start_paused = true)]
async fn disconnected_agent_answers_only_stale_lookups() {
    let rig = LookupFixture::start();
    rig.servers.answer(5, "[1]");
    for request in [lookup_request("default"), stale("stale"), cached("cached", "")] {
        assert_eq!(rig.get(request).await.0, "[1]");
    }
    rig.wait_calls(4).await;
    sleep(SECOND).await;
    rig.servers.disconnect();
    sleep(3 * SECOND).await;
    for service in ["default", "stale"] {
        let answer = rig.look_up(stale(service)).await.unwrap();
        assert_eq!((&answer.answer.body[..], answer.age), (&b"[1]"[..], Some(4 * SECOND)));
        assert_eq!(answer.answer.meta.last_contact, 4 * SECOND);
        assert_eq!(answer.answer.meta.known_leader, Some(false));
    }
    assert_eq!(rig.get(cached("cached", "")).await, ("[1]".to_owned(), Some(4 * SECOND)));
    for refused in [
        lookup_request("default"),
        LookupRequest { consistency: Consistency::Consistent, ..lookup_request("default") },
        stale("never"),
        cached("never", ""),
        cached("cached", "must-revalidate"),
        cached("cached", "max-age=1, stale-if-error=2"),
    ] {
        let error = rig.look_up(refused).await.unwrap_err();
        assert!(matches!(error, RpcError::Disconnected(_)), "{error}");
    }
    assert_eq!(rig.get(cached("cached", "max-age=1, stale-if-error=5")).await.0, "[1]");
}

#[tokio::test(start_paused = true)]
async fn stale_lookups_do_not_deadlock_with_changes_of_the_status() {
    let rig = LookupFixture::start();
    rig.servers.answer(5, "[1]");
    rig.get(stale("web")).await;
    rig.servers.disconnect();
    let servers = rig.servers.clone();
    let stop = Arc::new(AtomicBool::new(false));
    let stopped = stop.clone();
    let changes = std::thread::spawn(move || {
        while !stopped.load(Ordering::Relaxed) {
            servers.status.send_if_modified(|_| false);
        }
    });
    for _ in 0..5_000 {
        assert_eq!(rig.get(stale("web")).await.0, "[1]");
    }
    stop.store(true, Ordering::Relaxed);
    changes.join().unwrap();
}

#[tokio::test(start_paused = true)]
async fn cached_answers_are_not_visible_to_other_tokens_or_after_a_denial() {
    let rig = LookupFixture::start();
    let with = |token: &str, request: LookupRequest| {
        let key = CacheKey { token: Secret::new(token), ..request.key.clone() };
        LookupRequest { key, ..request }
    };
    rig.servers.answer(5, "[1]");
    rig.get(with("a", cached("web", ""))).await;
    rig.get(with("a", stale("web"))).await;
    rig.servers.disconnect();
    assert_eq!(rig.get(with("a", stale("web"))).await.0, "[1]");
    for request in [stale("web"), cached("web", "")] {
        let other = rig.look_up(with("b", request)).await.unwrap_err();
        assert!(matches!(other, RpcError::Disconnected(_)), "{other}");
    }
    rig.servers.set_reachability(Reachability::Connected);
    rig.servers.behavior.send_replace(ServerBehavior::Deny);
    let denied = rig.look_up(with("a", stale("web"))).await.unwrap_err();
    assert!(matches!(denied, RpcError::Denied(_)), "{denied}");
    rig.servers.disconnect();
    assert!(rig.look_up(with("a", stale("web"))).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn cached_answers_of_other_datacenters_end_with_their_token() {
    let rig = LookupFixture::with(true, None);
    let remote = || {
        let request = stale("web");
        let key = CacheKey { dc: Some("dc2".parse().unwrap()), ..request.key.clone() };
        LookupRequest { key, ..request }
    };
    rig.servers.answer(5, "[1]");
    rig.get(remote()).await;
    rig.servers.disconnect();
    assert_eq!(rig.get(remote()).await.0, "[1]");
    rig.servers.has_tokens.store(false, Ordering::Relaxed);
    let denied = rig.look_up(remote()).await.unwrap_err();
    assert!(matches!(denied, RpcError::Denied(_)), "{denied}");
}

#[tokio::test(start_paused = true)]
async fn cached_answers_are_available_to_local_tokens_of_other_datacenters() {
    let rig = LookupFixture::with(true, None);
    let remote = |mut request: LookupRequest| {
        request.key.dc = Some("dc2".parse().unwrap());
        request
    };
    rig.servers.has_tokens.store(false, Ordering::Relaxed);
    rig.servers.answer(5, "[1]");
    for age in [None, Some(Duration::ZERO), Some(Duration::ZERO)] {
        assert_eq!(rig.get(remote(cached("web", ""))).await, ("[1]".to_owned(), age));
    }
    rig.servers.disconnect();
    assert_eq!(rig.get(remote(stale("web"))).await.0, "[1]");
    // The other datacenter has deleted the token.
    rig.servers.set_reachability(Reachability::Connected);
    rig.servers.behavior.send_replace(ServerBehavior::Deny);
    let denied = rig.look_up(remote(stale("web"))).await.unwrap_err();
    assert!(matches!(denied, RpcError::Denied(_)), "{denied}");
}

#[tokio::test(start_paused = true)]
async fn deleted_tokens_are_recognized_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("cache");
    let remote = || {
        let mut request = stale("web");
        request.key =
            CacheKey { dc: Some("dc2".parse().unwrap()), token: Secret::new("a"), ..request.key };
        request
    };
    let rig = LookupFixture::with(true, Some(file.clone()));
    rig.servers.answer(5, "[1]");
    rig.get(remote()).await;
    rig.fixture.agent.save_cache().await;
    rig.fixture.stop.cancel();
    let rig = LookupFixture::with(true, Some(file));
    rig.servers.disconnect();
    rig.servers.has_tokens.store(false, Ordering::Relaxed);
    let denied = rig.look_up(remote()).await.unwrap_err();
    assert!(matches!(denied, RpcError::Denied(_)), "{denied}");
}

#[tokio::test(start_paused = true)]
async fn stale_lookup_does_not_wait_for_silent_servers() {
    let rig = LookupFixture::start();
    rig.servers.answer(5, "[1]");
    rig.get(stale("web")).await;
    rig.servers.behavior.send_replace(ServerBehavior::Hang);
    let began = Instant::now();
    assert_eq!(rig.get(stale("web")).await.0, "[1]");
    let waited = began.elapsed();
    // The shared timer takes up to 50 ms longer.
    assert!(waited <= CACHED_ANSWER_TIMEOUT + Duration::from_millis(55), "{waited:?}");
}

#[tokio::test(start_paused = true)]
async fn refreshes_resume_when_servers_return() {
    let rig = LookupFixture::start();
    rig.servers.answer(5, "[1]");
    rig.get(cached("web", "")).await;
    rig.wait_calls(2).await;
    rig.servers.disconnect();
    sleep(10 * SECOND).await;
    assert!(rig.get(cached("web", "")).await.1.unwrap() >= 10 * SECOND);
    rig.servers.answer(3, "[new cluster]");
    let calls = rig.servers.calls();
    rig.wait_calls(calls + 1).await;
    sleep(SECOND).await;
    let hit = ("[new cluster]".to_owned(), Some(Duration::ZERO));
    assert_eq!(rig.get(cached("web", "")).await, hit);
}

#[tokio::test(start_paused = true)]
async fn refreshes_resume_as_soon_as_there_is_a_leader() {
    let rig = LookupFixture::start();
    rig.servers.answer(5, "[1]");
    rig.get(cached("web", "")).await;
    rig.servers.behavior.send_replace(ServerBehavior::NoLeader);
    rig.servers.set_reachability(Reachability::Leaderless);
    rig.wait_calls(12).await;
    rig.servers.answer(6, "[2]");
    sleep(SECOND).await;
    assert_eq!(rig.get(cached("web", "")).await.0, "[2]");
}

#[tokio::test(start_paused = true)]
async fn blocking_cached_lookup_ends_on_change_and_disconnect() {
    let rig = LookupFixture::start();
    rig.servers.answer(5, "[1]");
    assert_eq!(rig.get(cached("web", "")).await.0, "[1]");
    rig.wait_calls(2).await;
    let agent = rig.fixture.agent.clone();
    let wait = |index| {
        let agent = agent.clone();
        tokio::spawn(async move { agent.look_up(blocking(index, cached("web", ""))).await })
    };
    assert_eq!(wait(4).await.unwrap().unwrap().answer.body, "[1]");
    let waiting = wait(5);
    sleep(SECOND).await;
    rig.servers.answer(6, "[2]");
    assert_eq!(waiting.await.unwrap().unwrap().answer.body, "[2]");
    let until_the_end = wait(6).await.unwrap().unwrap();
    assert_eq!(until_the_end.answer.meta.index, 6);
    let waiting = wait(6);
    sleep(SECOND).await;
    rig.servers.disconnect();
    assert!(matches!(waiting.await.unwrap(), Err(RpcError::Disconnected(_))));
    assert!(rig.look_up(blocking(6, stale("web"))).await.is_err());
    assert_eq!(rig.look_up(blocking(5, stale("web"))).await.unwrap().answer.body, "[2]");
}

#[tokio::test(start_paused = true)]
async fn server_caches_only_other_datacenters() {
    let rig = LookupFixture::with(true, None);
    rig.servers.answer(5, "[1]");
    let mut remote = stale("web");
    remote.key.dc = Some("dc2".parse().unwrap());
    rig.get(stale("web")).await;
    rig.get(remote.clone()).await;
    assert_eq!(rig.fixture.agent.cache.stats(0).entries, 1);
    rig.servers.disconnect();
    assert!(rig.look_up(stale("web")).await.is_err());
    assert_eq!(rig.get(remote).await.0, "[1]");
}

#[tokio::test(start_paused = true)]
async fn disconnected_agent_answers_after_restart() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("cache");
    let rig = LookupFixture::with(false, Some(file.clone()));
    rig.servers.answer(5, "[1]");
    rig.get(cached("web", "")).await;
    rig.get(stale("db")).await;
    rig.fixture.agent.save_cache().await;
    rig.fixture.stop.cancel();
    let rig = LookupFixture::with(false, Some(file.clone()));
    rig.servers.disconnect();
    for service in ["web", "db"] {
        assert_eq!(rig.get(stale(service)).await.0, "[1]");
        assert_eq!(rig.get(cached(service, "")).await.0, "[1]");
    }
    // An invalid cache file is ignored.
    std::fs::write(&file, "nonsense").unwrap();
    let rig = LookupFixture::with(false, Some(file));
    rig.servers.disconnect();
    assert!(rig.look_up(stale("web")).await.is_err());
}

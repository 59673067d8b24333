//! Tokens are resolved from the published state.

use std::time::Duration;

use answers::forecast::{AnsweringInstances, Answers};
use api::{
    acl::DefaultPolicy,
    acl_record::{AclDefinition, Grants, Link, Policy, Timestamp, Token},
};
use state::{ChangeSet, LogCommand, ReplicatedState, WriteOp};
use time::OffsetDateTime;
use tokio::time::{Instant, advance};

use super::*;
use crate::{
    failover::reports::forecast::{DatacenterForecast, ServiceForecast},
    swept_map::UNSWEPT_BYTES,
};

struct AclFixture {
    view: StateView,
    engine: Arc<AclEngine>,
}

impl AclFixture {
    /// The policy `p` permits to read the key `a`, `p2` the same in `dc2`.
    fn start(enabled: bool) -> Self {
        let settings =
            AclSettings { enabled, default_policy: DefaultPolicy::Deny, ..AclSettings::default() };
        let view = StateView::default();
        let clock = WallClock::Simulated { start: OffsetDateTime::UNIX_EPOCH, at: Instant::now() };
        let engine = AclEngine::new(settings, dc("dc1"), view.clone(), clock);
        let fixture = Self { view, engine };
        for (id, datacenters) in [("p", vec![]), ("p2", vec!["dc2".into()])] {
            fixture.create(AclDefinition::policy(Policy {
                id: id.into(),
                name: id.into(),
                rules: r#"key "a" { policy = "read" }"#.into(),
                datacenters,
                ..Policy::default()
            }));
        }
        fixture
    }

    fn create(&self, definition: AclDefinition) {
        let kind = definition.kind().clone();
        let id = definition.id().clone();
        // As after the log was read.
        let definition = AclDefinition::from_stored(kind, id, definition.body().clone());
        let mut state = ReplicatedState::clone(&self.view.load());
        let op = WriteOp::AclSet { definition, new: true };
        let command = LogCommand { written_ms: Some(1000), ..LogCommand::new(None, &op) };
        state.apply(state.applied() + 1, &command, &mut ChangeSet::default()).unwrap();
        self.view.publish(state);
    }

    fn create_token(&self, secret: &str, policy: &str, change: impl FnOnce(&mut Token)) {
        let link = Link { id: policy.into(), name: policy.into() };
        let mut token = Token {
            accessor_id: format!("accessor-{secret}").into(),
            secret_id: Secret::new(secret),
            grants: Grants { policies: vec![link], ..Grants::default() },
            ..Token::default()
        };
        change(&mut token);
        self.create(AclDefinition::token(token));
    }

    /// Tells whether a token can read the key `a`; `None` if it is unknown.
    fn may_read(&self, secret: &str, name: &str) -> Option<bool> {
        let authorizer = self.engine.authorizer(&Secret::new(secret), &dc(name))?;
        Some(authorizer.may_read(Resource::Key, "a"))
    }
}

fn dc(name: &str) -> Datacenter {
    name.parse().unwrap()
}

#[tokio::test(start_paused = true)]
async fn tokens_are_resolved_once_until_their_records_change() {
    let fixture = AclFixture::start(true);
    assert_eq!(fixture.may_read("s", "dc1"), None);
    fixture.create_token("s", "p", |_| {});
    let resolve = || fixture.engine.authorizer(&Secret::new("s"), &dc("dc1")).unwrap();
    let first = resolve();
    assert!(first.may_read(Resource::Key, "a") && !first.may_read(Resource::Key, "b"));
    assert!(Arc::ptr_eq(&first, &resolve()));
    fixture.create_token("other", "p", |_| {});
    assert!(Arc::ptr_eq(&first, &resolve()), "other tokens do not matter");
    fixture.create(AclDefinition::policy(Policy { name: "p3".into(), ..Policy::default() }));
    assert!(!Arc::ptr_eq(&first, &resolve()));
}

#[tokio::test(start_paused = true)]
async fn requests_without_a_token_are_anonymous() {
    let fixture = AclFixture::start(true);
    let anonymous = fixture.engine.authorizer(&Secret::default(), &dc("dc1")).unwrap();
    assert!(anonymous.token().is_anonymous() && !anonymous.may_read(Resource::Key, "a"));
}

#[tokio::test(start_paused = true)]
async fn expired_tokens_are_unknown() {
    let fixture = AclFixture::start(true);
    fixture.create_token("s", "p", |token| token.expiration_time = Some(Timestamp(5000)));
    assert_eq!(fixture.may_read("s", "dc1"), Some(true));
    advance(Duration::from_secs(5)).await;
    assert_eq!(fixture.may_read("s", "dc1"), None);
}

#[tokio::test(start_paused = true)]
async fn permissions_depend_on_the_datacenter() {
    let fixture = AclFixture::start(true);
    fixture.create_token("everywhere", "p", |_| {});
    fixture.create_token("dc2", "p2", |_| {});
    fixture.create_token("local", "p", |token| token.local = true);
    let may_read = |secret| ["dc1", "dc2"].map(|dc| fixture.may_read(secret, dc).unwrap());
    assert_eq!(may_read("everywhere"), [true, true]);
    assert_eq!(may_read("dc2"), [false, true]);
    assert_eq!(may_read("local"), [true, false]);
    let local = Secret::new("local");
    let here = fixture.engine.authorizer(&local, &dc("dc1")).unwrap();
    let access = RequestAccess::new(local, here.clone(), fixture.engine.clone());
    assert!(access.in_datacenter(&dc("dc2")).unwrap().token().is_anonymous());
    let deleted = RequestAccess::new(Secret::new("none"), here, fixture.engine.clone());
    assert!(deleted.in_datacenter(&dc("dc2")).is_err());
    assert!(access.with_token(&Secret::new("none")).is_err());
}

#[tokio::test(start_paused = true)]
async fn forecasts_contain_only_instances_that_are_readable_in_their_datacenter() {
    let fixture = AclFixture::start(true);
    fixture.create(AclDefinition::policy(Policy {
        id: "services".into(),
        name: "services".into(),
        rules: r#"service_prefix "" { policy = "read" }"#.into(),
        ..Policy::default()
    }));
    fixture.create_token("local", "services", |token| token.local = true);
    let local = Secret::new("local");
    let here = fixture.engine.authorizer(&local, &dc("dc1")).unwrap();
    let access = RequestAccess::new(local, here, fixture.engine.clone());
    let instances = |datacenter, service: &str| AnsweringInstances {
        datacenter: dc(datacenter),
        service: service.into(),
        instances: 1,
        share: None,
        weight: 0,
    };
    let forecast = |service: &str, registered, now: Vec<_>| ServiceForecast {
        service: service.into(),
        registered,
        answers: Answers { then: now.clone(), now, ..Answers::default() },
        ..ServiceForecast::default()
    };
    let web = forecast("web", 1, vec![instances("dc1", "web"), instances("dc2", "web")]);
    let remote = forecast("db", 0, vec![instances("dc2", "db")]);
    let lookups = vec![remote.clone()];
    let services = vec![web, remote];
    let mut all = DatacenterForecast { datacenter: dc("dc1"), services, lookups };
    assert!(all.retain_visible(&access));
    assert_eq!(all.lookups, []);
    assert_eq!(all.services, [forecast("web", 1, vec![instances("dc1", "web")])]);
}

#[tokio::test(start_paused = true)]
async fn disabled_access_control_permits_everything() {
    let fixture = AclFixture::start(false);
    assert_eq!(fixture.may_read("none", "dc1"), Some(true));
    let permissions = fixture.engine.permissions(&Secret::new("none"), &dc("dc1")).unwrap();
    assert!(Authorizer::from(permissions).allows_all(Resource::Acl, api::acl::Access::Write));
}

#[tokio::test(start_paused = true)]
async fn deleted_tokens_leave_the_cache_and_others_stay() {
    let fixture = AclFixture::start(true);
    fixture.create_token("live", "p", |_| {});
    let engine = &fixture.engine;
    let secret = Secret::new("live");
    let first = engine.authorizer(&secret, &dc("dc1")).unwrap();

    let token = engine.resolved.get(&secret, |results| Some(results[0].1.clone())).unwrap();
    let state = fixture.view.load();
    for number in 0..3 * UNSWEPT_BYTES / TOKEN_LEN {
        let deleted = Secret::new(format!("deleted-{number}").as_str());
        engine.cache(&state, &deleted, &dc("dc1"), token.clone());
    }

    assert!(engine.resolved.bytes() <= UNSWEPT_BYTES);
    assert!(Arc::ptr_eq(&first, &engine.authorizer(&secret, &dc("dc1")).unwrap()));
}

//! All pages with an API that returns prepared answers, in which every text is markup.

mod mesh;
mod situations;

use std::{collections::BTreeMap, sync::Arc};

use axum::{
    Router,
    body::Body,
    extract::State,
    http::{HeaderMap, Method, Request, Response, StatusCode, Uri, header},
};
use bytes::Bytes;
use host::web_pages::{ApiHandle, FormRequest, WebPages};
use http_body_util::BodyExt;
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::*;

/// A text that would run a script if it were not escaped.
const MARKUP: &str = "<script>alert(1)</script>\"'&";

type Recorded = Arc<Mutex<Vec<(Method, String, String)>>>;

/// Answers by path, and records all requests.
#[derive(Clone, Default)]
struct FakeApi {
    answers: BTreeMap<String, Value>,
    reads: Arc<Mutex<Vec<String>>>,
    changes: Recorded,
    age_ms: u32,
    /// Whether tokens may only read the prepared answers, and no whole resource.
    is_restricted: bool,
    /// Whether answers say that the token hides records.
    is_filtered: bool,
    /// Reads from this datacenter fail.
    unreachable: Option<&'static str>,
    /// The answer to changes; by default, they succeed.
    refusal: Option<(StatusCode, &'static str)>,
}

impl FakeApi {
    fn with(mut self, path: &str, answer: Value) -> Self {
        self.answers.insert(path.to_owned(), answer);
        self
    }

    /// Puts the report for the start page together from the other answers. Callers have asked for every lookup.
    fn report(&self) -> Value {
        let answer = |path: &str| self.answers.get(&format!("/v1/federation/{path}")).cloned();
        let forecast = answer("failover").unwrap_or_default();
        let lookups = forecast["Services"].as_array().into_iter().flatten().map(|service| {
            let mut lookup = service["Callers"][0].clone();
            lookup["Service"] = service["Service"].clone();
            lookup["Asked"] = true.into();
            lookup
        });
        let servers = answer("timeline").and_then(|timeline| timeline.get("Servers").cloned());
        json!({
            "Status": answer("status"), "Filtered": self.is_filtered, "Lookups": Value::from_iter(lookups),
            "Drains": answer("drain"), "Errors": answer("failover/errors").unwrap_or(json!({})),
            "Servers": servers.unwrap_or(json!([])), "Unreachable": forecast.get("Unknown").unwrap_or(&json!([])),
        })
    }

    fn handle(&self) -> ApiHandle {
        ApiHandle::new(Router::new().fallback(answer).with_state(self.clone()), None)
    }
}

async fn answer(
    State(api): State<FakeApi>,
    method: Method,
    uri: Uri,
    headers: HeaderMap,
    body: String,
) -> (StatusCode, HeaderMap, String) {
    let mut answered = HeaderMap::new();
    answered.insert("x-consul-index", "7".parse().unwrap());
    answered.insert("x-consul-lastcontact", api.age_ms.into());
    if uri.path() == "/v1/internal/acl/authorize" {
        let wanted: Vec<Value> = serde_json::from_str(&body).unwrap();
        let allowed = wanted.iter().map(|_| json!({ "Allow": !api.is_restricted }));
        return (StatusCode::OK, answered, Value::from_iter(allowed).to_string());
    }
    if method != Method::GET {
        api.changes.lock().push((method, uri.to_string(), body));
        let (status, text) = api.refusal.unwrap_or((StatusCode::OK, "true"));
        return (status, answered, text.to_owned());
    }
    api.reads.lock().push(uri.to_string());
    if headers.get("x-consul-token").is_some_and(|token| token == "wrong") {
        return (StatusCode::FORBIDDEN, answered, format!("Permission denied: {MARKUP}"));
    }
    if api.is_filtered {
        answered.insert("x-consul-results-filtered-by-acls", "true".parse().unwrap());
    }
    if api.unreachable.is_some_and(|dc| uri.to_string().contains(&format!("dc={dc}"))) {
        return (StatusCode::INTERNAL_SERVER_ERROR, answered, "No path to datacenter".to_owned());
    }
    if uri.path() == "/v1/federation/report" && api.answers.contains_key("/v1/federation/status") {
        return (StatusCode::OK, answered, api.report().to_string());
    }
    match api.answers.get(uri.path()) {
        Some(found) => (StatusCode::OK, answered, found.to_string()),
        None => (StatusCode::NOT_FOUND, answered, String::new()),
    }
}

/// An API with one record of each kind, whose texts are markup.
fn hostile_api() -> FakeApi {
    let check = json!({
        "CheckID": MARKUP, "Node": MARKUP, "Name": MARKUP, "Status": "critical", "Notes": MARKUP,
        "Output": MARKUP, "ServiceID": "", "Type": MARKUP,
    });
    let service = json!({
        "ID": MARKUP, "Service": MARKUP, "Address": MARKUP, "Port": 80, "Tags": [MARKUP],
        "Meta": { MARKUP: MARKUP },
    });
    let node = json!({ "Node": MARKUP, "Address": MARKUP, "Meta": { MARKUP: MARKUP } });
    let answering = json!([{ "Datacenter": "dc2", "Service": MARKUP, "Instances": 1 }]);
    let token = json!({
        "AccessorID": "t", "SecretID": MARKUP, "Description": MARKUP, "ModifyIndex": 7,
        "Policies": [{ "ID": "p", "Name": MARKUP }], "Roles": [{ "ID": "r", "Name": MARKUP }],
        "ExpandedPolicies": [{ "Name": MARKUP, "Rules": MARKUP }],
        "EffectiveRules": [{ "Resource": "key", "Match": "prefix", "Name": MARKUP, "Rule": "write" }],
    });
    let session = json!({ "ID": "s", "Name": MARKUP, "TTL": "", "LockedKeys": [MARKUP] });
    mesh::with_mesh(FakeApi::default())
        .with("/v1/catalog/datacenters", json!(["dc1", "dc2"]))
        .with("/v1/federation/status", json!({
            "Datacenter": "dc1", "Server": "a1", "Primary": { "Datacenter": "dc1", "Epoch": 0, "Restored": [] },
            "Datacenters": [
                { "Name": "dc1", "Own": true, "Health": "healthy", "Evidence": "", "Leader": "a1",
                  "Servers": [{ "Name": "a1", "Status": "alive", "Path": "up" }] },
                { "Name": "dc2", "Own": false, "Health": "lost", "HeldSeconds": 75.2, "Evidence": MARKUP,
                  "Leader": null, "MirrorAgeSeconds": 76.0,
                  "Servers": [{ "Name": "b1", "Status": "failed", "Path": "down" }] },
            ],
            "Matrix": [{ "From": "dc1", "Current": true, "To": [{ "Datacenter": "dc2", "Health": "lost", "RTTMillis": 3.5 }] }],
        }))
        .with("/v1/federation/readiness", json!([
            { "Datacenter": "dc1", "Ready": "yes", "Findings": [] },
            { "Datacenter": "dc2", "Ready": "no", "Findings": [{ "Answer": "no", "Rule": "nowhere", "Subject": MARKUP, "Text": MARKUP }] },
        ]))
        .with("/v1/federation/drain", json!([
            { "Datacenter": "dc2", "State": "draining", "Share": 5, "Reason": MARKUP, "Paused": MARKUP, "Practice": {} },
        ]))
        .with("/v1/federation/timeline", json!({ "Events": [{
            "TimeMs": 1_766_000_000_000_i64, "Datacenter": "dc1", "Server": "a1", "Sequence": 1, "About": "dc2",
            "Kind": "verdict", "Text": MARKUP }] }))
        .with("/v1/federation/failover", json!({ "Services": [{
            "Service": MARKUP, "Outcome": "elsewhere",
            "Callers": [{ "Datacenter": "dc1", "Policy": true, "Outcome": "elsewhere", "Now": answering, "Then": answering }] }],
            "Unknown": [{ "Datacenter": "dc2", "Reason": MARKUP }] }))
        .with("/v1/internal/ui/services", json!([{
            "Name": MARKUP, "Datacenter": "dc1", "Kind": MARKUP, "Tags": [MARKUP], "InstanceCount": 1,
            "InstancesWarning": 0, "InstancesCritical": 1 }]))
        .with("/v1/health/service/web", json!([{ "Node": node, "Service": service, "Checks": [check] }]))
        .with("/v1/config/service-resolver/web", json!({ "Name": MARKUP }))
        .with("/v1/catalog/nodes", json!([node]))
        .with("/v1/health/state/critical", json!([check]))
        .with("/v1/health/state/warning", json!([]))
        .with("/v1/catalog/node/n1", json!({ "Node": node, "Services": { "web": service } }))
        .with(links::Url::new("/v1/health/node").name(MARKUP).as_str(), json!([check]))
        .with(links::Url::new("/v1/session/node").name(MARKUP).as_str(), json!([session]))
        .with("/v1/session/info/s", json!([session]))
        .with("/v1/kv/", json!([MARKUP, "app/"]))
        .with("/v1/kv/app/a", json!([{
            "Key": "app/a", "Value": "PC90ZXh0YXJlYT48c2NyaXB0Pg==", "Flags": 42, "ModifyIndex": 9, "LockIndex": 1,
            "Session": MARKUP }]))
        .with("/v1/acl/tokens", json!([token]))
        .with("/v1/acl/token/t", token)
        .with("/v1/acl/roles", json!([{ "ID": "r", "Name": MARKUP }]))
        .with("/v1/acl/policies", json!([{ "ID": "p", "Name": MARKUP, "Description": MARKUP }]))
        .with("/v1/acl/policy/p", json!({ "ID": "p", "Name": MARKUP, "Description": MARKUP, "Rules": MARKUP, "ModifyIndex": 7 }))
        .with("/v1/acl/role/r", json!({ "ID": "r", "Name": MARKUP, "Description": MARKUP, "ModifyIndex": 7 }))
}

fn ui() -> WebUi {
    let dashboards =
        BTreeMap::from([("service".to_owned(), "https://g/{{Service.Name}}".to_owned())]);
    let dc = Datacenter::new("dc1").unwrap();
    WebUi::new(Config { root: "/ui/".to_owned(), dc, acls: true, dashboards, reports: None })
}

async fn send(api: &FakeApi, request: FormRequest) -> (StatusCode, HeaderMap, String) {
    let response: Response<Body> = ui().respond(request, api.handle()).await;
    let (parts, body) = response.into_parts();
    let body = body.collect().await.unwrap().to_bytes();
    (parts.status, parts.headers, String::from_utf8(body.to_vec()).unwrap())
}

async fn get(api: &FakeApi, path: &str) -> (StatusCode, HeaderMap, String) {
    send(api, Request::get(path).header("host", "a:8500").body(Ok(Bytes::new())).unwrap()).await
}

async fn post(api: &FakeApi, path: &str, form: &str) -> (StatusCode, HeaderMap, String) {
    let request =
        Request::post(path).header("host", "a:8500").header("sec-fetch-site", "same-origin");
    send(api, request.body(Ok(form.to_owned().into())).unwrap()).await
}

const PAGES: [&str; 28] = [
    "/ui/timeline",
    "/ui/",
    "/ui/what-if",
    "/ui/what-if?lose=dc2",
    "/ui/dc1/services",
    "/ui/*/services?q=alert",
    "/ui/dc1/services/web",
    "/ui/dc1/services/web/instances",
    "/ui/dc1/services/web/intentions",
    "/ui/dc1/intentions",
    "/ui/dc1/intentions/create?source=%22%3E%3Cscript%3Ealert(1)",
    "/ui/dc1/intentions/edit?source=web&destination=db",
    "/ui/dc1/connections",
    "/ui/dc1/certificates",
    "/ui/dc1/nodes",
    "/ui/dc1/nodes/n1",
    "/ui/dc1/sessions/s",
    "/ui/dc1/kv",
    "/ui/dc1/kv/create",
    "/ui/dc1/kv/app/a/edit",
    "/ui/dc1/kv/edit?key=app/a",
    "/ui/dc1/acls/tokens",
    "/ui/dc1/acls/tokens/t",
    "/ui/dc1/acls/tokens/create",
    "/ui/dc1/acls/policies/p",
    "/ui/dc1/acls/roles/r",
    "/ui/sign-in?next=%22%3E%3Cscript%3Ealert(1)",
    "/ui/dc1/services?q=%3Cscript%3Ealert(1)&filter=%22%3E%3Cscript%3Ealert(1)",
];

#[tokio::test]
async fn registered_text_never_becomes_markup() {
    let api = hostile_api();
    for path in PAGES {
        let (status, headers, page) = get(&api, path).await;
        assert_eq!(status, StatusCode::OK, "{path}: {page}");
        assert!(
            !page.contains("<script>") && !page.contains("</textarea><script"),
            "{path}: {page}"
        );
        assert!(page.contains("<h1"), "{path}");
        let policy = headers[header::CONTENT_SECURITY_POLICY].to_str().unwrap();
        assert!(policy.starts_with("default-src 'none'") && !policy.contains("unsafe"), "{policy}");
        assert!(
            !page.contains(" style=") && !page.contains(" onclick="),
            "{path}: blocked by the policy"
        );
    }
}

#[tokio::test]
async fn pages_request_everything_only_once() {
    for path in PAGES {
        let api = hostile_api();
        get(&api, path).await;
        let mut reads = api.reads.lock().clone();
        reads.sort();
        let repeated: Vec<_> = reads.windows(2).filter(|pair| pair[0] == pair[1]).collect();
        assert!(repeated.is_empty(), "{path}: {repeated:?}");
    }
}

#[tokio::test]
async fn everything_in_a_lost_datacenter_is_shown_in_its_last_state() {
    let api = hostile_api();
    let (_, _, page) = get(&api, "/ui/").await;
    assert!(page.contains("<h1 class=\"state critical\">dc2 is lost</h1>"), "{page}");
    for path in ["nodes", "nodes/n1", "services/web"] {
        let (_, _, current) = get(&api, &format!("/ui/dc1/{path}")).await;
        assert!(
            current.contains("state critical") && !current.contains("was critical"),
            "{current}"
        );
        let (_, _, last) = get(&api, &format!("/ui/dc2/{path}")).await;
        assert!(last.contains("was critical") && !last.contains("state critical"), "{last}");
    }
}

#[tokio::test]
async fn errors_of_a_datacenter_are_shown_on_its_page() {
    let (status, _, page) = get(&hostile_api(), "/ui/dc2/kv/app/b/edit").await;
    assert_eq!(status, StatusCode::NOT_FOUND);
    assert!(page.contains("aria-label=\"Datacenter: dc2\""), "{page}");
}

#[tokio::test]
async fn an_agent_without_servers_says_what_to_do() {
    let role = json!({ "role": "consul" });
    let mut api = hostile_api();
    api.answers.remove("/v1/federation/status");
    let api = api.with(
        "/v1/agent/members",
        json!([{ "Name": MARKUP, "Addr": "10.0.0.1", "Status": 4, "Tags": role }]),
    );
    let (_, _, page) = get(&api, "/ui/").await;
    assert!(page.contains("This agent reaches no server of dc1"), "{page}");
    assert!(page.contains("10.0.0.1") && page.contains("failed"), "{page}");
}

#[tokio::test]
async fn every_link_of_every_page_leads_somewhere() {
    let api = hostile_api();
    for path in PAGES {
        let (_, _, page) = get(&api, path).await;
        for link in page.split("href=\"/ui/").skip(1) {
            let link = link.split('"').next().unwrap().replace("&amp;", "&");
            let (status, ..) = get(&api, &format!("/ui/{link}")).await;
            // Some names of the prepared answers have no page of their own.
            let is_known = status != StatusCode::NOT_FOUND || link.contains("script");
            assert!(is_known, "{path} links to /ui/{link}: {status}");
        }
    }
}

#[tokio::test]
async fn rejected_tokens_are_explained_on_the_page() {
    let request = Request::get("/ui/dc1/services").header("host", "a:8500");
    let request = request.header("cookie", "causeway-token-8500=wrong").body(Ok(Bytes::new()));
    let (status, _, page) = send(&hostile_api(), request.unwrap()).await;
    assert_eq!(status, StatusCode::OK);
    assert!(page.contains("Permission denied: &lt;script&gt;"), "{page}");
    assert!(page.contains("Sign in with another token"), "{page}");
}

#[tokio::test]
async fn limited_tokens_are_offered_the_pages_that_they_may_read() {
    let api = FakeApi { is_restricted: true, ..hostile_api() };
    let get = async |path: &str, token: &str| {
        let request = Request::get(path).header("host", "a:8500");
        let request = request.header("cookie", format!("causeway-token-8500={token}"));
        send(&api, request.body(Ok(Bytes::new())).unwrap()).await
    };
    let (_, _, page) = get("/ui/dc1/nodes", "limited").await;
    assert!(page.contains(">Services</a>") && page.contains(">Key/Value</a>"), "{page}");
    assert!(!page.contains(">Federation</a>") && !page.contains(">Access control</a>"), "{page}");
    let (status, headers, _) = get("/ui/", "wrong").await;
    assert_eq!(status, StatusCode::SEE_OTHER);
    assert_eq!(headers[header::LOCATION], "/ui/dc1/services");
}

#[tokio::test]
async fn anonymous_visitors_are_offered_only_lists_with_entries() {
    let api = FakeApi { is_restricted: true, ..FakeApi::default() };
    let (_, headers, _) = get(&api, "/ui/dc1/kv?q=a").await;
    assert_eq!(headers[header::LOCATION], "/ui/sign-in?next=dc1/kv%3Fq%3Da");
    let (_, _, page) = get(&api.with("/v1/kv/", json!(["public/"])), "/ui/dc1/kv").await;
    assert!(page.contains(">Key/Value</a>") && !page.contains(">Services</a>"), "{page}");
}

#[tokio::test]
async fn only_open_branches_are_read() {
    let api = FakeApi::default().with("/v1/kv/", json!(["a/", "b/"]));
    let api = api.with("/v1/kv/a/", json!(["a/", "a/x"]));
    let (_, _, page) = get(&api, "/ui/dc1/kv?open=a/&open=b/c/").await;
    assert!(page.contains("kv/a/x/edit\">x</a></li></ul></li>"), "{page}");
    assert_eq!(page.matches("the key itself").count(), 1, "{page}");
    assert!(!api.reads.lock().iter().any(|url| url.starts_with("/v1/kv/b")));
}

#[tokio::test]
async fn saving_a_key_keeps_its_flags_and_checks_its_index() {
    let api = hostile_api();
    let form = "index=9&flags=42&format=text&value=new%0D%0Avalue&action=save";
    let (status, headers, page) = post(&api, "/ui/dc1/kv/app/a/edit", form).await;
    assert_eq!(status, StatusCode::SEE_OTHER, "{page}");
    assert_eq!(headers[header::LOCATION], "/ui/dc1/kv/app/a/edit");
    let changes = api.changes.lock();
    let url = "/v1/kv/app/a?dc=dc1&cas=9&flags=42".to_owned();
    assert_eq!(*changes, [(Method::PUT, url, "new\nvalue".to_owned())]);
}

#[tokio::test]
async fn branches_are_deleted_only_with_the_confirmed_number_of_keys() {
    let api = FakeApi::default().with("/v1/kv/app/", json!(["app/a", "app/b"]));
    let (_, _, page) = post(&api, "/ui/dc1/kv/app/", "count=1").await;
    assert!(page.contains("Delete 2 keys?"), "{page}");
    assert!(api.changes.lock().is_empty());
    let (status, ..) = post(&api, "/ui/dc1/kv/app/", "count=2").await;
    assert_eq!(status, StatusCode::SEE_OTHER);
    let changes = api.changes.lock();
    assert_eq!(changes[0].1, "/v1/kv/app/?recurse=&dc=dc1");
}

#[tokio::test]
async fn signing_in_stores_the_token_only_in_a_session_cookie() {
    let api = hostile_api().with("/v1/acl/token/self", json!({ "AccessorID": "t" }));
    let (status, headers, _) = post(&api, "/ui/sign-in", "token=+s3cret+&next=dc1/kv").await;
    assert_eq!(status, StatusCode::SEE_OTHER);
    assert_eq!(headers[header::LOCATION], "/ui/dc1/kv");
    let cookie = headers[header::SET_COOKIE].to_str().unwrap();
    assert_eq!(cookie, "causeway-token-8500=s3cret; Path=/ui/; HttpOnly; SameSite=Lax");
    let (status, headers, page) = post(&api, "/ui/sign-in", "token=wrong").await;
    assert_eq!(status, StatusCode::FORBIDDEN);
    assert!(page.contains("Not signed in") && !headers.contains_key(header::SET_COOKIE));
}

#[tokio::test(start_paused = true)]
async fn pages_are_only_sent_again_if_they_change_or_get_old() {
    let api = hostile_api();
    let (_, _, page) = get(&api, "/ui/dc1/nodes").await;
    let version = page.split("data-version=\"").nth(1).unwrap().split('"').next().unwrap();
    let request = |version: &str| {
        let request = Request::get("/ui/dc1/nodes").header("host", "a:8500");
        request.header("x-causeway-page-version", version).body(Ok(Bytes::new())).unwrap()
    };
    assert_eq!(send(&api, request("old")).await.0, StatusCode::OK);
    assert_eq!(send(&api, request(version)).await.0, StatusCode::NO_CONTENT);
    let old = FakeApi { age_ms: 20_000, ..api };
    let (status, _, page) = send(&old, request(version)).await;
    assert!(status == StatusCode::OK && page.contains("last known state"), "{page}");
}

#[tokio::test]
async fn rejected_forms_keep_what_was_entered() {
    for (path, form, entered, refusal) in [
        ("kv/app/a/edit", "index=9&value=typed", "typed", (StatusCode::OK, "false")),
        ("kv/app/a/edit", "index=9&value=typed", "typed", (StatusCode::FORBIDDEN, "ACL not found")),
        ("kv/app/a/edit", "index=9&value={typed&format=json", "{typed", (StatusCode::OK, "true")),
        ("kv/create", "name=new/key&value=typed", "new/key", (StatusCode::OK, "false")),
        ("kv/create", "name=new/key&value=typed", "typed", (StatusCode::OK, "false")),
        ("acls/roles/r", "index=7&Name=typed", "typed", (StatusCode::OK, "No cluster leader")),
        ("acls/roles/r", "index=6&Name=typed", "typed", (StatusCode::OK, "true")),
        (
            "acls/tokens/create",
            "index=0&Policies=typed",
            "typed",
            (StatusCode::BAD_REQUEST, "No such ACL policy"),
        ),
    ] {
        let api = FakeApi { refusal: Some(refusal), ..hostile_api() };
        let (status, _, page) = post(&api, &format!("/ui/dc1/{path}"), form).await;
        assert!(!status.is_success() && !status.is_redirection(), "{path} {refusal:?}: {status}");
        assert!(page.contains("role=\"alert\"") && page.contains(entered), "{path}: {page}");
        assert!(!page.contains("data-version"), "{path}: an update would remove the entries");
    }
}

#[tokio::test]
async fn urls_of_consul_lead_to_the_right_pages() {
    let api = hostile_api();
    for (consul, page) in [
        ("dc1", "dc1/services"),
        ("settings", "sign-in"),
        ("dc1/overview/server-status", ""),
        ("dc1/services/web/instances/n1/web-1/health-checks", "dc1/services/web?q=web-1"),
        ("dc1/services/web/n1/web-1", "dc1/services/web?q=web-1"),
        ("dc1/intentions/default:web:default:db", "dc1/intentions"),
        ("dc1/routing-config/web", "dc1/services/web"),
        ("dc1/acls", "dc1/acls/tokens"),
        ("dc1/acls/auth-methods/minikube", "dc1/acls/tokens"),
    ] {
        let (status, headers, _) = get(&api, &format!("/ui/{consul}")).await;
        assert_eq!(status, StatusCode::SEE_OTHER, "{consul}");
        assert_eq!(headers[header::LOCATION], format!("/ui/{page}"), "{consul}");
    }
    for same in ["dc1/services/web/intentions", "dc1/nodes/n1/lock-sessions", "dc1/kv/app/a/edit"] {
        assert_eq!(get(&api, &format!("/ui/{same}")).await.0, StatusCode::OK, "{same}");
    }
}

#[tokio::test]
async fn a_key_that_ends_with_a_slash_is_not_a_branch() {
    let api = FakeApi::default().with("/v1/kv/a/", json!(["a/", "a/b/", "a//", "a/c"]));
    let (_, _, page) = get(&api, "/ui/dc1/kv/a/").await;
    for url in ["kv/edit?key=a/", "kv/a/b/", "kv/?prefix=a//", "kv/a/c/edit"] {
        assert!(page.contains(&format!("\"/ui/dc1/{url}\"")), "{url}: {page}");
    }
}

#[tokio::test]
async fn the_effect_of_a_change_is_shown_once() {
    let api = hostile_api();
    let (_, headers, _) = post(&api, "/ui/dc1/kv/app/a/edit", "index=9&action=delete").await;
    let cookie = headers[header::SET_COOKIE].to_str().unwrap().split(';').next().unwrap();
    let request = Request::get("/ui/dc1/kv").header("host", "a:8500").header("cookie", cookie);
    let (_, headers, page) = send(&api, request.body(Ok(Bytes::new())).unwrap()).await;
    assert!(page.contains("Deleted app/a."), "{page}");
    let removed = headers[header::SET_COOKIE].to_str().unwrap();
    assert!(
        removed.starts_with("causeway-done-8500=;") && removed.ends_with("Max-Age=0"),
        "{removed}"
    );
}

//! Generated intentions and requests: `intention check`, the built-in proxy and Envoy decide alike.

use rand::{RngExt, SeedableRng, rngs::SmallRng, seq::IndexedRandom};
use serde_json::{Value, json};
use tests::harness::{client::Client, timeouts, until};

use super::fixture::{Envoy, add_service, call, expect, http_service, plan, set_entry};
use crate::mesh::proxies::fixture::{EchoClient, EchoService, ProxyProcess, at};

const RULE_PATHS: [&str; 6] = ["/a", "/a/", "/a/b", "/B", "/a:b", "/a%20b"];
const PATH_PATTERNS: [&str; 9] = [
    r"/a\|b.*",
    "/a/[^/]+",
    r"/\w+",
    "/a.*",
    r"/a\Q:\Eb",
    "(?i)/b(/.*)?",
    r"/a\{.*",
    "/a[^{|]*",
    "/a.b",
];
const SEGMENTS: [&str; 21] = [
    "a", "a", "b", "B", "A", "", ".", "..", "%2e%2e", "%61", "a%2Fb", "a;x", "..;", "a:b", "a%3Ab",
    "a%20b", "a|b", "a%7cb", "a{b", "a%7Bb", "a^b",
];
const VALUES: [&str; 5] = ["x", "X", "xy", "y", ""];
const SOURCES: [&str; 6] = ["web", "Web2", "web.v2", "web-v2", "übersicht", "\u{212a}afka"];

fn pick<'a>(rng: &mut SmallRng, texts: &[&'a str]) -> &'a str {
    texts.choose(rng).unwrap()
}

fn action(rng: &mut SmallRng) -> &'static str {
    pick(rng, &["allow", "deny"])
}

fn permission(rng: &mut SmallRng) -> Value {
    let mut http = json!({});
    match pick(rng, &["PathExact", "PathPrefix", "PathRegex", ""]) {
        "" => http["Methods"] = json!([pick(rng, &["GET", "PUT"])]),
        "PathRegex" => http["PathRegex"] = pick(rng, &PATH_PATTERNS).into(),
        field => {
            http = json!({ field: pick(rng, &RULE_PATHS), "CaseInsensitive": rng.random_bool(0.3) })
        }
    }
    if rng.random_bool(0.5) {
        let mut header = json!({ "Name": "X-Role", "Invert": rng.random_bool(0.4) });
        match pick(rng, &["Present", "Exact", "Prefix", "Suffix", "Contains", "Regex"]) {
            "Present" => header["Present"] = true.into(),
            field => {
                header[field] = pick(rng, &VALUES[..4]).into();
                header["IgnoreCase"] = rng.random_bool(0.3).into();
            }
        }
        http["Header"] = json!([header]);
    } else if rng.random_bool(0.3) {
        let (name, start) =
            *[(":path", "/a"), (":path", "/b?"), (":method", "P")].choose(rng).unwrap();
        http["Header"] = json!([{ "Name": name, "Prefix": start, "Invert": rng.random_bool(0.3) }]);
    }
    json!({ "Action": action(rng), "HTTP": http })
}

fn percent_encoded(text: &str) -> String {
    text.bytes().map(|byte| format!("%{byte:02X}")).collect()
}

/// Returns a request for [`call`], and the same as parameters of a check.
fn request(rng: &mut SmallRng) -> (String, String) {
    let method = pick(rng, &["GET", "PUT"]);
    let path: String =
        (0..rng.random_range(1..4)).flat_map(|_| ["/", pick(rng, &SEGMENTS)]).collect();
    let path = path + pick(rng, &["", "", "?q"]);
    let encoded = percent_encoded(&path);
    let mut texts = (format!("{method} {path}"), format!("method={method}&path={encoded}"));
    for _ in 0..rng.random_range(0..3) {
        let value = pick(rng, &VALUES);
        texts.0 += &format!(" x-role={value}");
        texts.1 += &format!("&header=x-role:{value}");
    }
    if rng.random_bool(0.1) {
        texts.0 += " connection=X-Role";
        texts.1 += "&header=connection:X-Role";
    }
    texts
}

async fn is_allowed(agent: &Client, query: &str) -> bool {
    agent.json(&format!("/v1/connect/intentions/check?{query}")).await.unwrap()["Allowed"] == true
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn check_and_the_oldest_envoy_decide_alike_about_requests() {
    compare_requests("oldest").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn check_and_the_newest_envoy_decide_alike_about_requests() {
    compare_requests("newest").await;
}

async fn compare_requests(version: &str) {
    let Some(envoy) = Envoy::find(version) else { return };
    let mut cluster = plan(&["dc1"]);
    cluster.launch().await;
    let agent = &cluster.agents[0];
    let _service = http_service(at(agent, 7000), "api").await;
    set_entry(agent, "service-defaults", "api", json!({ "Protocol": "http" })).await;
    add_service(agent, "api", "api", 7000, &[]).await;
    let proxy = envoy.start(agent, 19000, "-sidecar-for=api").await;
    let upstream = format!("proxy -service=web -upstream=api:{}", at(agent, 9191));
    let _web = ProxyProcess::start(agent, &upstream).await;
    let api = Client::new(at(agent, 9191));
    let checks = agent.client();
    expect(&api, "GET /", "200").await;
    for seed in seeds::of(0..30) {
        let mut rng = SmallRng::seed_from_u64(seed);
        // These two show when Envoy has the new rules.
        let marker = |action| json!({ "Action": action, "HTTP": { "Header": [{ "Name": "x-marker", "Exact": format!("{action}{seed}") }] } });
        let generated = Vec::from_iter((0..rng.random_range(1..6)).map(|_| permission(&mut rng)));
        let permissions = [&[marker("allow"), marker("deny")], &generated[..]].concat();
        let sources = json!({ "Sources": [{ "Name": "web", "Permissions": permissions }] });
        set_entry(agent, "service-intentions", "api", sources).await;
        expect(&api, &format!("GET / x-marker=allow{seed}"), "200").await;
        expect(&api, &format!("GET / x-marker=deny{seed}"), "403").await;
        expect(&api, &format!("GET / x-marker=allow{seed}"), "200").await;
        for _ in 0..40 {
            let (sent, query) = request(&mut rng);
            let expected =
                is_allowed(&checks, &format!("source=web&destination=api&{query}")).await;
            let answer = call(&api, &sent).await;
            let status = if expected { "200" } else { "403" };
            assert!(answer.starts_with(status), "{sent}: {answer}; rules: {}", json!(generated));
        }
    }
    proxy.assert_nothing_rejected().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn check_and_both_proxies_decide_alike_about_names() {
    let Some(envoy) = Envoy::find("newest") else { return };
    let mut cluster = plan(&["dc1"]);
    cluster.launch().await;
    let agent = &cluster.agents[0];
    let _services = (
        EchoService::start(at(agent, 7000), "envoy").await,
        EchoService::start(at(agent, 7002), "built-in").await,
    );
    add_service(agent, "envoy", "envoy", 7000, &[]).await;
    add_service(agent, "built-in", "built-in", 7002, &[]).await;
    let proxy = envoy.start(agent, 19000, "-sidecar-for=envoy").await;
    let mut proxies = vec![ProxyProcess::start(agent, "proxy -sidecar-for=built-in").await];
    for (port, source) in (9200..).step_by(2).zip(SOURCES) {
        let first = at(agent, port);
        let second = at(agent, port + 1);
        let args =
            format!("proxy -service={source} -upstream=envoy:{first} -upstream=built-in:{second}");
        proxies.push(ProxyProcess::start(agent, &args).await);
    }
    let checks = agent.client();
    for seed in seeds::of(0..8) {
        let mut rng = SmallRng::seed_from_u64(seed);
        for destination in ["envoy", "built-in", "*"] {
            let names = ["WEB", "web2", "web.v2", "web-v2", "we", "Übersicht", "kafka", "*"];
            let count = rng.random_range(1..6);
            let chosen = Vec::from_iter(names.sample(&mut rng, count).copied());
            let sources =
                chosen.iter().map(|name| json!({ "Name": name, "Action": action(&mut rng) }));
            let entry = json!({ "Sources": sources.collect::<Value>() });
            set_entry(agent, "service-intentions", destination, entry).await;
        }
        let pairs = SOURCES.iter().flat_map(|source| [(source, "envoy"), (source, "built-in")]);
        for (port, (source, destination)) in (9200..).zip(pairs) {
            let query = format!("source={}&destination={destination}", percent_encoded(source));
            let expected = is_allowed(&checks, &query).await;
            until(timeouts::CHANGE, &format!("{query} is {expected}"), async || {
                let connected = EchoClient::connect(at(agent, port)).await.map(drop);
                (connected.is_ok() == expected).then_some(()).ok_or(format!("{connected:?}"))
            })
            .await;
        }
    }
    proxy.assert_nothing_rejected().await;
}

//! The web UI of real agents: all pages, live updates, forms, tokens, and text that tries to be markup.

use serde_json::json;
use tests::{
    browser::{Browser, Screen},
    harness::{
        agent::AgentProcess,
        client::Client,
        cluster::{Cluster, DatacenterSpec},
        timeouts, until,
    },
};

use super::check_page;
use crate::failover::lookups::set_status;

/// A text that sets a variable if it ever becomes a part of the page.
const MARKUP: &str = "<img src=x onerror=window.hacked=1>\"'</textarea>&amp;";

/// The secret of the management token.
const MANAGEMENT: &str = "5f1d8e0c-33a1-4a5e-9c1e-6f0f4ad0b001";

fn specs<const N: usize>(names: [&'static str; N]) -> [DatacenterSpec; N] {
    names.map(|dc| DatacenterSpec { dc, servers: 1, clients: 0 })
}

fn url(agent: &AgentProcess, page: &str) -> String {
    format!("http://{}/ui/{page}", agent.http_addr())
}

async fn put(client: &Client, path: &str, body: impl Into<String>) {
    client.put(path, body.into()).await.unwrap().ok().unwrap();
}

/// Registers records whose texts are markup.
async fn register_markup(client: &Client) {
    let service = json!({
        "Name": "web", "ID": MARKUP, "Tags": [MARKUP], "Meta": { "note": MARKUP }, "Port": 80,
        "Check": { "Name": MARKUP, "Notes": MARKUP, "TTL": "1h", "Status": "critical" },
    });
    put(client, "/v1/agent/service/register", service.to_string()).await;
    let named = json!({ "Name": MARKUP, "ID": "named", "Port": 81 });
    put(client, "/v1/agent/service/register", named.to_string()).await;
    put(client, "/v1/kv/app/%3Cimg%20src=x%20onerror=window.hacked=1%3E", MARKUP).await;
    put(client, "/v1/kv/app/config", MARKUP).await;
    let upstreams = json!([{ "DestinationName": "db", "LocalBindPort": 9191 }]);
    let proxy = json!({
        "Kind": "connect-proxy", "Name": "web-proxy", "Port": 21000,
        "Proxy": { "DestinationServiceName": "web", "Upstreams": upstreams },
    });
    put(client, "/v1/agent/service/register", proxy.to_string()).await;
    let intention = json!({ "Action": "deny", "Description": MARKUP });
    put(client, "/v1/connect/intentions/exact?source=web&destination=db", intention.to_string())
        .await;
    put(client, "/v1/session/create", json!({ "Name": MARKUP }).to_string()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pages_are_readable_and_show_a_lost_datacenter_at_once() {
    let Some(mut browser) = Browser::start().await else { return };
    let mut cluster = Cluster::plan(&specs(["dc1", "dc2"]));
    for agent in &mut cluster.agents {
        agent
            .configure(json!({ "ui_config": { "enabled": true }, "connect": { "enabled": true } }));
    }
    cluster.launch().await;
    let agent = &cluster.agents[0];
    register_markup(&agent.client()).await;
    browser.open(&url(agent, "dc1/services")).await;
    browser.wait_for("document.body.innerText.includes('web')").await;

    let node = format!("dc1/nodes/{}", agent.name);
    for page in [
        "",
        "timeline",
        "what-if?lose=dc2",
        "dc1/services",
        "*/services",
        "dc1/services/web",
        "dc1/services/web/intentions",
        "dc1/intentions",
        "dc1/intentions/edit?source=web&destination=db",
        "dc1/connections",
        "dc1/certificates",
        "dc1/nodes",
        &node,
        "dc1/kv?open=app/",
        "dc1/kv/app/",
        "dc1/kv/app/config/edit",
        "dc1/kv/app/?delete=1",
        "dc1/acls/tokens",
    ] {
        browser.open(&url(agent, page)).await;
        for screen in [Screen::DESKTOP, Screen::PHONE.dark()] {
            browser.show_on(screen).await;
            let (_, texts) = check_page(&mut browser, &format!("{page}, {screen:?}")).await;
            assert!(texts >= 5, "{page}");
        }
        assert_eq!(browser.evaluate("window.hacked || 0").await, 0, "{page} runs registered text");
    }

    browser.open(&url(agent, "")).await;
    browser.evaluate("window.isSamePage = true").await;
    browser.evaluate("document.querySelector('main a[href$=\"/dc1/services\"]').focus()").await;
    cluster.agents[1].kill();
    browser.wait_for("document.querySelector('h1').innerText == 'dc2 is lost'").await;
    assert_eq!(browser.evaluate("window.isSamePage").await, true, "the page was replaced");
    let focused = browser.evaluate("document.activeElement.innerText").await;
    assert_eq!(focused, "dc1", "the update moved the focus");
    cluster.agents[0].kill();
    browser.wait_for("!document.getElementById('connection').hidden").await;
    cluster.agents[0].spawn();
    browser.wait_for("document.getElementById('connection').hidden").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn operators_sign_in_and_change_records_without_scripts() {
    let Some(mut browser) = Browser::start().await else { return };
    let mut cluster = Cluster::plan(&specs(["dc1"]));
    let tokens = json!({ "initial_management": MANAGEMENT, "agent": MANAGEMENT });
    cluster.agents[0].configure(json!({
        "ui_config": { "enabled": true },
        "acl": { "enabled": true, "default_policy": "deny", "tokens": tokens },
    }));
    cluster.spawn(0);
    let agent = &cluster.agents[0];
    let client = agent.client();
    until(timeouts::CHANGE, "the management token works", async || {
        let path = format!("/v1/kv/app/a?token={MANAGEMENT}");
        let written = client.put(&path, "old".to_owned()).await;
        written.and_then(|response| response.ok()).map_err(|error| format!("{error:#}"))
    })
    .await;

    browser.enable_scripts(false).await;
    for page in ["", "dc1/services", "dc1/kv/app/a/edit"] {
        browser.open(&url(agent, page)).await;
        browser
            .wait_for("location.pathname == '/ui/sign-in' && !document.querySelector('nav li')")
            .await;
    }
    browser.evaluate("document.querySelector('[name=token]').value = 'unknown'").await;
    browser.follow("main button").await;
    browser.wait_for("document.body.innerText.includes('Not signed in')").await;
    let enter = format!("document.querySelector('[name=token]').value = '{MANAGEMENT}'");
    browser.evaluate(&enter).await;
    browser.follow("main button").await;

    // Back at the page that needed a token, which is not in its URL.
    browser.wait_for("location.pathname == '/ui/dc1/kv/app/a/edit' && !location.search").await;
    browser.evaluate("document.querySelector('[name=value]').value = 'new\\nvalue'").await;
    put(&client, &format!("/v1/kv/app/a?token={MANAGEMENT}"), "of somebody else").await;
    browser.follow("button[value=save]").await;
    browser.wait_for("document.body.innerText.includes('of somebody else')").await;
    browser.follow("button[value=save]").await;
    let path = format!("/v1/kv/app/a?raw&token={MANAGEMENT}");
    until(timeouts::CHANGE, "the value is saved", async || {
        let saved = client.get(&path).await.map_err(|error| format!("{error:#}"))?.text();
        if saved == "new\nvalue" { Ok(()) } else { Err(saved) }
    })
    .await;

    browser.open(&url(agent, "dc1/acls/tokens")).await;
    browser.wait_for("document.querySelectorAll('tbody tr').length >= 2").await;
    browser.follow("tbody a").await;
    browser.wait_for("document.body.innerText.includes('Effective permissions')").await;

    browser.open(&url(agent, "dc1/services/db/intentions")).await;
    browser.follow("a[href$='create?destination=db']").await;
    browser.evaluate("document.querySelector('[name=source]').value = 'web'").await;
    for (action, expected) in [("allow", "allowed"), ("deny", "denied")] {
        browser
            .evaluate(&format!("document.querySelector('[value={action}]').checked = true"))
            .await;
        browser.follow("button[value=save]").await;
        browser
            .wait_for(&format!("document.querySelector('tbody .state')?.innerText == '{expected}'"))
            .await;
        browser.follow("tbody a[href*='edit']").await;
    }
    browser.evaluate("document.getElementById('delete').open = true").await;
    browser.follow("button[value=delete]").await;
    browser.wait_for("document.body.innerText.includes('No intentions found')").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_keyboard_opens_branches_and_filters_lists_in_place() {
    let Some(mut browser) = Browser::start().await else { return };
    let mut cluster = Cluster::plan(&specs(["dc1"]));
    cluster.agents[0].configure(json!({ "ui_config": { "enabled": true } }));
    cluster.launch().await;
    let client = cluster.agents[0].client();
    for key in ["app/db/host", "app/name", "other"] {
        put(&client, &format!("/v1/kv/{key}"), "").await;
    }
    let shows = |names: &str| {
        format!(
            "document.querySelector('.keys').innerText.trim().split(/\\s+/).join(' ') == '{names}'"
        )
    };
    browser.open(&url(&cluster.agents[0], "dc1/kv")).await;
    browser.evaluate("document.querySelector('.toggle').focus()").await;
    for names in ["app/ db/ name other", "app/ other"] {
        browser.type_keys("\r").await;
        browser.wait_for(&shows(names)).await;
    }
    browser.evaluate("document.querySelector('[name=q]').focus()").await;
    for (typed, names) in [("h", "app/ db/ host other"), ("os", "app/ db/ host")] {
        browser.type_keys(typed).await;
        browser.wait_for(&shows(names)).await;
    }
    put(&client, "/v1/kv/hosts", "").await;
    browser.wait_for(&shows("app/ db/ host hosts")).await;
    assert_eq!(browser.evaluate("location.search").await, "?q=hos");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failover_is_explained_on_the_first_screen_and_plotted() {
    let Some(mut browser) = Browser::start().await else { return };
    let mut cluster = Cluster::plan(&specs(["dc1", "dc2"]));
    for agent in &mut cluster.agents {
        agent.configure(
            json!({ "ui_config": { "enabled": true }, "failover": { "min_healthy": 1 } }),
        );
    }
    cluster.launch().await;
    cluster.wait_for_mirrors().await;
    set_status(&cluster, 0, "passing").await;
    set_status(&cluster, 1, "passing").await;
    // The history of dc1 has to cross the link.
    let agent = &cluster.agents[1];
    let moves = "document.querySelector('#shares-dc1 tbody').textContent";
    browser.open(&url(agent, "dc1/services/web")).await;
    browser.wait_for(&format!("/dc1 100 %/.test({moves})")).await;
    set_status(&cluster, 0, "critical").await;
    browser.wait_for(&format!("/dc2 100 %dc1 has too few.*dc1 100 %/.test({moves})")).await;
    // The first screen only shows the traffic of real callers.
    let caller = cluster.agents[0].client();
    caller.get("/v1/health/service/web?passing").await.unwrap().ok().unwrap();
    let traffic = "Lookups of web from dc1 go to dc2";
    for (page, text) in [("dc1/services/web", "history is incomplete"), ("", traffic)] {
        browser.open(&url(agent, page)).await;
        browser.wait_for(&format!("document.body.textContent.includes('{text}')")).await;
        for screen in [Screen::PHONE.dark(), Screen::DESKTOP] {
            browser.show_on(screen).await;
            check_page(&mut browser, &format!("{page}, {screen:?}")).await;
        }
    }
    browser
        .wait_for(
            "document.title.startsWith('dc1 has too few healthy instances of the service web')",
        )
        .await;
    browser
        .wait_for("document.querySelector('.overview').getBoundingClientRect().bottom < 700")
        .await;
}

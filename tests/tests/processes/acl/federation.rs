//! Access control in two datacenters: replication, caches, blocking queries, the time without
//! servers, and another primary datacenter.

use hyper::StatusCode;
use serde_json::{Value, json};
use tests::harness::{
    client::Client,
    cluster::{Cluster, DatacenterSpec},
    timeouts, until,
};

use crate::acl::{self, MANAGEMENT, Token, create_policy, create_token, write};

/// The servers.
const DC1: usize = 0;
const DC2: usize = 1;

/// The client agents of dc2: their `down_policy`, and whether a token that they know and an unknown
/// one permit anything while no server is reachable.
const CLIENTS: [(usize, &str, bool, bool); 3] =
    [(2, "extend-cache", true, false), (3, "deny", false, false), (4, "allow", true, true)];

async fn start() -> Cluster {
    let mut cluster = Cluster::plan(&[
        DatacenterSpec { dc: "dc1", servers: 1, clients: 0 },
        DatacenterSpec { dc: "dc2", servers: 1, clients: 3 },
    ]);
    for (index, policy, ..) in CLIENTS {
        cluster.agents[index].configure(json!({ "acl": { "down_policy": policy } }));
    }
    acl::launch(&mut cluster).await;
    let rules = json!({
        "key_prefix": { "open": { "policy": "write" } },
        "service_prefix": { "open": { "policy": "read" } },
        "node_prefix": { "": { "policy": "read" } },
        "agent_prefix": { "": { "policy": "read" } },
    });
    create_policy(&cluster.agents[DC1].client(), "open", &rules).await;
    cluster
}

/// Waits until an agent accepts or denies a request with a token.
async fn wait_for(client: &Client, path: &str, secret: &str, is_permitted: bool) {
    until(timeouts::RECOVERY, "the agent decides as expected", async || {
        let response = client.get(&format!("{path}?token={secret}")).await;
        let response = response.map_err(|error| format!("{error:#}"))?;
        let is_expected = if is_permitted {
            matches!(response.status, StatusCode::OK | StatusCode::NOT_FOUND)
        } else {
            response.status == StatusCode::FORBIDDEN
        };
        if is_expected { Ok(()) } else { Err(format!("{} {}", response.status, response.text())) }
    })
    .await;
}

/// A global token is valid in both datacenters, a local one is anonymous in the other.
async fn check_scopes(dc1: &Client, dc2: &Client, global: &Token) {
    wait_for(dc2, "/v1/kv/open", &global.secret, true).await;
    let replication = dc2.json(&format!("/v1/acl/replication?token={MANAGEMENT}")).await.unwrap();
    assert_eq!(replication["SourceDatacenter"], "dc1", "{replication}");
    assert_eq!(replication["Running"], true, "{replication}");
    for (home, other, dc) in [(dc1, dc2, "dc2"), (dc2, dc1, "dc1")] {
        let Token { secret, .. } = create_token(home, "open", true).await;
        wait_for(home, "/v1/kv/open", &secret, true).await;
        let remote = home.get(&format!("/v1/kv/open?dc={dc}&token={secret}")).await.unwrap();
        let reason = "anonymous token lacks permission 'key:read' on \"open\"";
        assert!(remote.text().contains(reason), "{}", remote.text());
        let txn = json!([{ "KV": { "Verb": "set", "Key": "open" } }]).to_string();
        let txn = home.put(&format!("/v1/txn?dc={dc}&token={secret}"), txn).await.unwrap();
        let mirrored = format!("/v1/kv/open?stale&dc={dc}&token={secret}");
        for denial in [remote, txn, home.get(&mirrored).await.unwrap()] {
            assert!(denial.text().contains("token of the request is local"), "{}", denial.text());
        }
        let unknown = other.get(&format!("/v1/kv/open?token={secret}")).await.unwrap();
        assert!(unknown.text().contains("ACL not found"), "{}", unknown.text());
    }
}

/// Adds a key or a service, depending on the list that shows it.
async fn add_record(client: &Client, list: &str, name: &str) {
    if list.starts_with("/v1/kv/") {
        write(client, &format!("/v1/kv/{name}"), "").await;
    } else {
        let service =
            json!({ "Node": "web-1", "Address": "10.9.9.9", "Service": { "Service": name } });
        write(client, "/v1/catalog/register", service.to_string()).await;
    }
}

/// A blocking query returns when a record changes that its token can read, and not before.
async fn check_blocking_queries(client: &Client, token: &Token) {
    for list in ["/v1/kv/?keys", "/v1/catalog/services?"] {
        add_record(client, list, "open-1").await;
        let index = async |secret: &str| {
            client.get(&format!("{list}&token={secret}")).await.unwrap().index()
        };
        let wait = |secret: &str, index: u64| {
            let path = format!("{list}&token={secret}&index={index}&wait=60s");
            let client = client.clone();
            tokio::spawn(async move { client.get(&path).await.unwrap().text() })
        };
        let restricted = wait(&token.secret, index(&token.secret).await);
        let unrestricted = wait(MANAGEMENT, index(MANAGEMENT).await);
        add_record(client, list, "shut").await;
        assert!(unrestricted.await.unwrap().contains("shut"));
        assert!(!restricted.is_finished());
        add_record(client, list, "open-2").await;
        let answer = restricted.await.unwrap();
        assert!(answer.contains("open-2") && !answer.contains("shut"), "{answer}");
    }
}

/// An answer that an agent or a mirror has stored is only for those who may read it.
async fn check_stored_answers(agent: &Client, dc1: &Client, token: &Token, useless: &Token) {
    let service = "/v1/health/service/open-1";
    for (client, path, header, stored) in [
        (agent, format!("{service}?cached"), "x-cache", "HIT"),
        (dc1, format!("{service}?stale&dc=dc2"), "x-causeway-source", "mirror"),
    ] {
        for (secret, is_visible) in [(&*token.secret, true), (&*useless.secret, false), ("", false)]
        {
            until(timeouts::RECOVERY, "a stored answer", async || {
                let answer = client.get(&format!("{path}&token={secret}")).await.unwrap();
                let is_found = answer.text().contains("open-1");
                assert!(is_visible || !is_found, "{}", answer.text());
                if answer.header(header) == stored && is_found == is_visible {
                    Ok(())
                } else {
                    Err(format!("{:?} {}", answer.headers, answer.text()))
                }
            })
            .await;
        }
    }
}

/// Stops all servers, dc2 first. Returns a token that only dc1 has.
async fn stop_servers(cluster: &mut Cluster) -> Token {
    cluster.agents[DC2].kill();
    let late = create_token(&cluster.agents[DC1].client(), "open", false).await;
    cluster.agents[DC1].kill();
    late
}

/// Changes made by the former primary alone and by the new one are both kept.
async fn check_return(cluster: &Cluster, late: &Token, new: &Token, deleted: &Token) {
    let [dc1, dc2] = [DC1, DC2].map(|index| cluster.agents[index].client());
    for client in [&dc1, &dc2] {
        for (token, is_valid) in [(late, true), (new, true), (deleted, false)] {
            wait_for(client, "/v1/kv/open", &token.secret, is_valid).await;
        }
    }
    let restored = json!([format!("acl-token/{}", late.accessor)]);
    until(timeouts::RECOVERY, "dc1 reports what only it had", async || {
        let status = dc1.json(&format!("/v1/federation/status?token={MANAGEMENT}")).await;
        let status: Value = status.map_err(|error| format!("{error:#}"))?;
        let primary = &status["Primary"];
        if primary["Datacenter"] == "dc2" && primary["Restored"] == restored {
            Ok(())
        } else {
            Err(primary.to_string())
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tokens_survive_the_loss_of_servers_and_another_primary() {
    let mut cluster = start().await;
    let [dc1, dc2] = [DC1, DC2].map(|index| cluster.agents[index].client());
    let clients = CLIENTS.map(|(index, ..)| cluster.agents[index].client());
    let global = create_token(&dc1, "open", false).await;
    let deleted = create_token(&dc1, "open", false).await;
    create_policy(&dc1, "useless", &json!({})).await;
    let useless = create_token(&dc1, "useless", false).await;
    check_scopes(&dc1, &dc2, &global).await;
    check_blocking_queries(&dc2, &global).await;
    check_stored_answers(&clients[0], &dc1, &global, &useless).await;

    let own = "/v1/agent/self";
    for client in &clients {
        wait_for(client, own, &global.secret, true).await;
    }
    let late = stop_servers(&mut cluster).await;
    for (client, (.., known, unknown)) in clients.iter().zip(CLIENTS) {
        wait_for(client, own, &global.secret, known).await;
        wait_for(client, own, &late.secret, unknown).await;
    }

    // The servers of dc2 do not need the primary datacenter to resolve tokens.
    cluster.run(DC2).await;
    for client in &clients {
        wait_for(client, own, &global.secret, true).await;
        wait_for(client, "/v1/kv/open", &global.secret, true).await;
    }
    create_token(&dc2, "open", true).await;
    let policy = json!({ "Name": "new" }).to_string();
    let refused = dc2.put(&format!("/v1/acl/policy?token={MANAGEMENT}"), policy).await.unwrap();
    let reason = "can only be written in the primary datacenter";
    assert!(refused.text().contains(reason), "{}", refused.text());

    // After its restart, dc2 does not know the state of dc1.
    let promote = format!("/v1/federation/promote/dc2?force&token={MANAGEMENT}");
    dc2.put(&promote, "").await.unwrap().ok().unwrap();
    let new = create_token(&dc2, "open", false).await;
    let path = format!("/v1/acl/token/{}?token={MANAGEMENT}", deleted.accessor);
    dc2.delete(&path).await.unwrap().ok().unwrap();
    cluster.run(DC1).await;
    check_return(&cluster, &late, &new, &deleted).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn catalog_with_failover_shows_only_what_a_token_may_read() {
    let dc = |dc| DatacenterSpec { dc, servers: 1, clients: 0 };
    let mut cluster = Cluster::plan(&[dc("dc1"), dc("dc2")]);
    let failover = json!({ "datacenters": ["dc2"] });
    cluster.agents[DC1]
        .configure(json!({ "http_config": { "catalog_failover": true }, "failover": failover }));
    acl::launch(&mut cluster).await;
    let [dc1, dc2] = [DC1, DC2].map(|index| cluster.agents[index].client());
    let read = json!({ "policy": "read" });
    let rules = json!({ "service": { "open": read }, "node_prefix": { "": read } });
    create_policy(&dc1, "open", &rules).await;
    let global = create_token(&dc1, "open", false).await;
    let local = create_token(&dc1, "open", true).await;
    for name in ["open", "shut"] {
        add_record(&dc2, "/v1/catalog/services", name).await;
    }
    // A local token is anonymous in dc2.
    let tokens =
        [(MANAGEMENT, true, true), (&*global.secret, true, false), (&*local.secret, false, false)];
    for (secret, open, shut) in tokens {
        for (name, is_visible) in [("open", open), ("shut", shut)] {
            for path in ["/v1/catalog/services".to_owned(), format!("/v1/catalog/service/{name}")] {
                until(timeouts::RECOVERY, "the catalog lists the service", async || {
                    let answer = dc1.get(&format!("{path}?token={secret}")).await.unwrap().text();
                    let is_found = answer.contains(&format!("\"{name}\""));
                    assert!(is_visible || !is_found, "{path}: {answer}");
                    if is_found == is_visible { Ok(()) } else { Err(answer) }
                })
                .await;
            }
        }
    }
}

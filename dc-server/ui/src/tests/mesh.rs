//! The pages of the service mesh.

use super::*;
use crate::pager::ROWS_MAX;

fn intention(source: &str, destination: &str, action: &str) -> Value {
    json!({ "SourceName": source, "DestinationName": destination, "Action": action, "Description": MARKUP })
}

/// Adds records of the mesh whose texts are markup.
pub(super) fn with_mesh(api: FakeApi) -> FakeApi {
    let mut stored = intention("web", MARKUP, "allow");
    stored["ID"] = "i1".into();
    stored["Meta"] = json!({ "owner": MARKUP });
    let root = |active: bool| json!({ "ID": MARKUP, "Name": MARKUP, "Active": active, "NotAfter": "2999-01-01T00:00:00Z" });
    let upstream =
        json!({ "DestinationName": MARKUP, "Datacenter": MARKUP, "LocalBindPort": 9191 });
    api.with("/v1/connect/intentions", json!([stored]))
        .with("/v1/connect/intentions/match", json!({ "web": [stored] }))
        .with("/v1/connect/intentions/exact", stored)
        .with("/v1/catalog/connect/web", json!([{ "ServiceProxy": { "Upstreams": [upstream] } }]))
        .with("/v1/federation/mesh/usage", json!([{ "Service": MARKUP, "Proxies": 2, "OpenConnections": 6, "Rate": 2.5 }]))
        .with("/v1/federation/mesh/ca", json!({
            "TrustDomain": MARKUP, "ActiveRootID": MARKUP, "Roots": [root(true), root(false)],
            "Intermediate": { "RootID": MARKUP, "RenewAt": "2001-01-01T00:00:00Z", "NotAfter": "2999-01-01T00:00:00Z" },
        }))
}

/// Returns the text of the rows in the first table of a page.
fn rows(page: &str) -> Vec<String> {
    let (_, body) = page.split_once("<tbody>").unwrap();
    let (body, _) = body.split_once("</tbody>").unwrap();
    let text = |row: &str| {
        let texts = row.split('<').filter_map(|tag| Some(tag.split_once('>')?.1));
        texts.filter(|text| !text.is_empty()).collect::<Vec<_>>().join(" | ")
    };
    body.split_terminator("</tr>").map(text).collect()
}

#[tokio::test]
async fn each_source_is_shown_with_the_rule_that_decides() {
    let sources = async |intentions: Value| {
        let api = hostile_api().with("/v1/connect/intentions/match", json!({ "db": intentions }));
        rows(&get(&api, "/ui/dc1/services/db/intentions").await.2)
    };
    let web = intention("web", "db", "allow");
    let batch = intention("batch", "*", "allow");
    let expected = [
        "batch | denied | * → db",
        "web | allowed | web → db",
        "services that no intention names | denied | * → db",
    ];
    assert_eq!(sources(json!([web, intention("*", "db", "deny"), batch])).await, expected);
    let expected = [
        "batch | allowed | batch → *",
        "services that no intention names | denied | default policy",
    ];
    assert_eq!(sources(json!([batch])).await, expected);
}

#[tokio::test]
async fn ten_thousand_sources_are_shown_in_parts() {
    let all: Vec<_> = (0..10_000).map(|n| intention(&format!("s{n:04}"), "db", "allow")).collect();
    let api = hostile_api().with("/v1/connect/intentions/match", json!({ "db": all }));
    let last = rows(&get(&api, "/ui/dc1/services/db/intentions?page=100").await.2);
    assert_eq!((last.len(), &*last[99]), (ROWS_MAX + 1, "s9999 | allowed | s9999 → db"));
    assert_eq!(rows(&get(&api, "/ui/dc1/services/db/intentions?q=s0042").await.2).len(), 2);
}

#[tokio::test]
async fn an_invalid_intention_is_not_sent_and_keeps_what_was_entered() {
    let api = hostile_api();
    for form in ["source=web*&destination=db&effect=allow", "source=web&destination=db"] {
        let (status, _, page) = post(&api, "/ui/dc1/intentions/create", form).await;
        assert_eq!(status, StatusCode::BAD_REQUEST);
        assert!(page.contains("class=\"error\"") && page.contains("value=\"db\""), "{page}");
    }
    assert!(api.changes.lock().is_empty());
}

#[tokio::test]
async fn saving_an_intention_keeps_its_metadata_and_checks_its_version() {
    let stored = json!({ "ID": "i1", "SourceName": "web", "DestinationName": "db", "Action": "allow", "Meta": { "a": "b" } });
    let api = hostile_api().with("/v1/connect/intentions/exact", stored);
    let path = "/ui/dc1/intentions/edit?source=web&destination=db";
    let (status, _, page) = post(&api, path, "version=deny+%22%22&effect=deny").await;
    assert_eq!((status, api.changes.lock().len()), (StatusCode::CONFLICT, 0));
    assert!(page.contains("name=\"version\" value=\"allow &quot;&quot;\""), "{page}");
    let (status, ..) = post(&api, path, "version=allow+%22%22&effect=deny").await;
    assert_eq!(status, StatusCode::SEE_OTHER);
    let (method, url, body) = api.changes.lock().remove(0);
    assert_eq!((method, &*url), (Method::PUT, "/v1/connect/intentions/i1?dc=dc1"));
    let body: Value = serde_json::from_str(&body).unwrap();
    assert_eq!((&body["Action"], &body["Meta"]), (&json!("deny"), &json!({ "a": "b" })));
}

#[tokio::test]
async fn certificates_that_were_not_renewed_are_marked() {
    let mut api = hostile_api();
    assert!(get(&api, "/ui/dc1/certificates").await.2.contains("renewal overdue"));
    api.answers.remove("/v1/federation/mesh/ca");
    assert!(get(&api, "/ui/dc1/certificates").await.2.contains("no certificate authority yet"));
}

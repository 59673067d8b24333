//! docs/reference/openapi.json has all of Causeway's own endpoints, and describes their real answers.
//!
//! The comparison is stricter than JSON Schema: a field that the file does not have is an error.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};
use tests::harness::{
    cluster::{Cluster, DatacenterSpec},
    timeouts, until,
};

use super::{endpoints, read};

/// Below `/v1/federation/`, each with the status and a text that its answer must have.
const REQUESTS: [(&str, u16, &str); 27] = [
    ("GET serves/web", 200, "serves"),
    ("GET diagnose", 200, "LargestPacket"),
    ("GET serves/unknown", 503, "does not serve"),
    ("GET failover?lose=dc2", 200, "\"Then\""),
    ("PUT drain/dc1?dry-run", 200, "expiry"),
    ("PUT accept/dc2?finding=dependency:keys&reason=test", 200, "Drain"),
    ("GET readiness", 200, "\"Rule\""),
    ("PUT drain/dc2?now&expires=1h&override=nowhere,capacity&reason=test", 200, "\"State\""),
    ("GET drain", 200, "\"Remaining\""),
    ("GET readiness?dc=dc2", 200, "\"State\""),
    ("PUT return/dc2?now", 200, "\"State\""),
    ("PUT failover/return", 200, "false"),
    ("PUT failover/return/web", 200, "false"),
    ("PUT remove/dc2", 400, "force"),
    ("PUT remove/dc9?force", 200, "true"),
    ("GET status", 200, "MirrorAgeSeconds"),
    ("GET timeline", 200, "removal"),
    ("GET report", 200, "Lookups"),
    (
        r#"PUT mesh/usage {"Proxy":"web-proxy","Service":"web","Inbound":{"Requests":9,"LatencyMs":2}}"#,
        200,
        "true",
    ),
    ("GET failover/errors", 200, "LatencyMs"),
    ("GET mesh/usage", 200, "web"),
    ("GET mesh/services", 200, "web"),
    ("GET mesh/gateways", 200, "border"),
    ("PUT mesh/rotate-ca", 200, "ActiveRootID"),
    ("GET mesh/ca", 200, "RenewAt"),
    ("GET promote/dc2", 200, "[]"),
    ("PUT promote/dc2?force", 200, "true"),
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn file_describes_the_answers() {
    let file: Value = serde_json::from_str(&read("docs/reference/openapi.json")).unwrap();
    let mut operations = BTreeMap::new();
    for (path, methods) in file["paths"].as_object().unwrap() {
        for (method, operation) in methods.as_object().unwrap() {
            operations.insert(format!("{} {path}", method.to_uppercase()), operation);
        }
    }
    let described: Vec<&str> = operations.keys().map(String::as_str).collect();
    let page = read(endpoints::PAGE);
    let all = page.lines().filter_map(endpoints::endpoint);
    let mut untried: BTreeSet<&str> = all.filter(|it| it.contains("/v1/federation/")).collect();
    assert_eq!(described, Vec::from_iter(untried.clone()));

    let cluster = federation().await;
    let client = cluster.agents[0].client();
    let mut errors = Vec::new();
    for (request, status, text) in REQUESTS {
        let request = request.replacen(' ', " /v1/federation/", 1);
        let words: Vec<&str> = request.split(' ').chain([""]).collect();
        let answer = until(timeouts::CHANGE, &request, async || {
            match client.send(words[0].parse().unwrap(), words[1], words[2].to_owned()).await {
                Ok(answer) if answer.status == status && answer.text().contains(text) => Ok(answer),
                other => Err(format!("{other:?}")),
            }
        })
        .await;
        let endpoint = endpoints::find(&described, &request).unwrap();
        untried.remove(endpoint);
        let responses = &operations[endpoint]["responses"];
        let response = responses.get(status.to_string()).unwrap_or(&responses["default"]);
        let media_type = answer.header("content-type").split(';').next().unwrap();
        let body = serde_json::from_slice(&answer.body).unwrap_or_else(|_| json!(answer.text()));
        errors.extend(violations(
            &file,
            &response["content"][media_type]["schema"],
            &body,
            endpoint,
        ));
    }
    assert!(errors.is_empty(), "{}", errors.join("\n"));
    assert!(untried.is_empty(), "add requests for {untried:?}");
}

#[test]
fn missing_unknown_and_mistyped_fields_are_violations() {
    let properties = json!({ "A": { "type": "integer" } });
    let schema = json!({ "type": "object", "required": ["A"], "properties": properties });
    let values = [json!({ "A": 1 }), json!({}), json!({ "A": 1, "B": 1 }), json!({ "A": 1.5 })];
    assert_eq!(values.map(|value| violations(&schema, &schema, &value, "").len()), [0, 1, 1, 1]);
}

async fn federation() -> Cluster {
    let shapes = ["dc1", "dc2"].map(|dc| DatacenterSpec { dc, servers: 1, clients: 0 });
    let mut cluster = Cluster::plan(&shapes);
    for agent in &mut cluster.agents {
        agent.configure(json!({
            "primary_datacenter": "dc1",
            "connect": { "enabled": true },
            "services": [
                { "name": "web", "port": 80, "connect": { "native": true } },
                { "name": "border", "port": 8443, "kind": "mesh-gateway" },
            ],
        }));
    }
    cluster.launch().await;
    cluster
}

fn violations(file: &Value, schema: &Value, value: &Value, place: &str) -> Vec<String> {
    if let Some(reference) = schema["$ref"].as_str() {
        return violations(file, file.pointer(&reference[1..]).unwrap(), value, place);
    }
    if let Some(choices) = schema["anyOf"].as_array() {
        let results = choices.iter().map(|choice| violations(file, choice, value, place));
        return results.min_by_key(|errors| !errors.is_empty()).unwrap();
    }
    let mut errors = Vec::new();
    match (schema["type"].as_str(), value) {
        (Some("object"), Value::Object(fields)) => {
            for name in schema["required"].as_array().into_iter().flatten() {
                if !fields.contains_key(name.as_str().unwrap()) {
                    errors.push(format!("{place}: {name} is missing"));
                }
            }
            for (name, value) in fields {
                let field =
                    schema["properties"].get(name).unwrap_or(&schema["additionalProperties"]);
                errors.extend(violations(file, field, value, &format!("{place}.{name}")));
            }
        }
        (Some("array"), Value::Array(items)) => {
            errors
                .extend(items.iter().flat_map(|it| violations(file, &schema["items"], it, place)));
        }
        (Some("integer"), Value::Number(number)) if !number.is_f64() => {}
        (Some("number"), Value::Number(_))
        | (Some("string"), Value::String(_))
        | (Some("boolean"), Value::Bool(_))
        | (Some("null"), Value::Null) => {}
        _ if schema == &Value::Bool(true) => {}
        _ => errors.push(format!("{place}: {value} does not match the schema {schema}")),
    }
    errors
}

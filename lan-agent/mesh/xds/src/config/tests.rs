//! Builds the configuration of each kind of proxy from entries, and changes one field at a time.

use std::time::Duration;

use api::{
    acl::DefaultPolicy,
    config_entry::{ConfigEntries, ConfigEntryDefinition, KINDS, SERVICE_INTENTIONS, effects},
    discovery_chain::compile::compile,
    intention::entry::ServiceIntentions,
    json_record::{FieldType, ObjectSchema},
};
use discovery::{
    query::AgentApi,
    registration::Registration,
    source::{Body, Read, Reply, Source},
};
use futures::future::BoxFuture;
use prost::Message;
use serde_json::{Value, json};

use super::*;
use crate::{
    bootstrap::{AgentAddress, Bootstrap},
    messages::{Cluster, Listener, RouteConfiguration, TcpProxy},
    snapshot::ResourceKind,
};

/// Fields that describe a record for people.
const DESCRIPTIONS: [&str; 6] =
    ["Meta", "Description", "LegacyID", "LegacyMeta", "LegacyCreateTime", "LegacyUpdateTime"];

/// An agent whose answers never change. Of two entries with the same name, the first one applies.
#[derive(Clone)]
struct FixedAgent(Arc<Vec<ConfigEntryDefinition>>);

impl Source for FixedAgent {
    fn another(&self) -> Box<dyn Source> {
        Box::new(self.clone())
    }

    fn read<'a>(
        &'a mut self,
        read: &'a Read,
        _: Option<u64>,
    ) -> BoxFuture<'a, anyhow::Result<Reply>> {
        let body = Ok(Body::Json(self.answer(read).to_string().into()));
        Box::pin(async {
            Ok(Reply {
                body,
                version: None,
                is_filtered: false,
                default_intention: DefaultPolicy::Deny,
            })
        })
    }
}

impl FixedAgent {
    /// An entry that is invalid because of one field is used as it is: `Weight` cannot change alone.
    fn with(entry: &Value) -> Self {
        let unchecked = |it: &Value| ConfigEntryDefinition::from_remote(it.as_object()?.clone());
        let read = |it: &Value| ConfigEntryDefinition::from_json(it).ok().or_else(|| unchecked(it));
        Self(Arc::new(
            read(entry).into_iter().chain(examples().iter().filter_map(unchecked)).collect(),
        ))
    }

    fn entry(&self, kind: &str, name: &str) -> Value {
        self.0.entry(kind, name).map(|it| it.body.parse().unwrap()).unwrap_or_default()
    }

    fn answer(&self, read: &Read) -> Value {
        let instance = |address| json!([{ "Node": { "Address": address, "Datacenter": "dc2" }, "Service": { "Service": "api", "Port": 1 } }]);
        match read {
            Read::Registration(kind) => registration(kind),
            Read::Roots => json!({ "TrustDomain": "a.consul", "Roots": [{ "RootCert": "root" }] }),
            Read::Leaf(name) => json!({ "CertPEM": name, "PrivateKeyPEM": name }),
            Read::Intentions(name) => self
                .0
                .entry(SERVICE_INTENTIONS, name)
                .map(|it| {
                    json!(Vec::from_iter(
                        ServiceIntentions::from_stored(&it.name, &it.body).intentions(1, 1)
                    ))
                })
                .into(),
            Read::Chain(request) => {
                json!({ "Chain": compile(&*self.0, request, &"dc1".parse().unwrap(), "a.consul") })
            }
            Read::Entry { kind, name: Some(name) } => self.entry(kind, name),
            Read::Entry { name: None, .. } | Read::PreparedQuery { .. } => json!([]),
            Read::Health(_) => instance("127.0.0.2"),
            Read::Gateways(_) => instance("127.0.0.3"),
            Read::MeshServices => json!({ "api": [] }),
            Read::Datacenters => json!(["dc1", "dc2"]),
            Read::GatewayServices(name) => {
                let mut row = self.entry(TERMINATING_GATEWAY, name)["Services"][0].take();
                row["Service"]["Name"] = row["Name"].take();
                json!([row])
            }
        }
    }

    async fn config(&self, kind: &str) -> Arc<ProxyConfig> {
        let inputs =
            Inputs::new(AgentApi::new(self.clone()), Default::default(), Default::default());
        let features = Features { has_relays: true, log_token: None };
        let config = watch(kind.to_owned(), features, inputs).get().await;
        assert!(config.snapshot.is_complete, "{kind}");
        config
    }

    async fn sidecar_resource<M: Message + Default>(&self, kind: ResourceKind, prefix: &str) -> M {
        let config = self.config(CONNECT_PROXY).await;
        let (_, found) =
            config.snapshot.of(kind).iter().find(|(name, _)| name.starts_with(prefix)).unwrap();
        M::decode(found.content.clone()).unwrap()
    }

    fn bootstrap(&self) -> Value {
        let defaults = Defaults::parse(&Value::Null, &self.entry("proxy-defaults", "global"));
        let bootstrap = Bootstrap {
            settings: &defaults.apply(&Registration::parse(&registration(CONNECT_PROXY))),
            environment: &[("HOST_IP".to_owned(), "127.0.0.9".to_owned())].into(),
            agent: AgentAddress::Unix("/agent".to_owned()),
            tls: None,
            token: None,
            admin: ([127, 0, 0, 1], 1).into(),
            admin_access_log: None,
            ready: None,
            scrape_path: "/metrics",
            scrape_backend: None,
        };
        bootstrap.to_json().unwrap()
    }
}

fn examples() -> Vec<Value> {
    serde_json::from_str(include_str!("tests/entries.json")).unwrap()
}

fn registration(kind: &str) -> Value {
    let upstream = |name, port| json!({ "DestinationName": name, "LocalBindPort": port });
    let sidecar = json!({ "DestinationServiceName": "web", "LocalServicePort": 80, "Upstreams": [upstream("api", 1), upstream("db", 2)] });
    json!({
        "Kind": kind, "Service": kind, "Datacenter": "dc1", "Address": "127.0.0.1", "Port": 3,
        "TaggedAddresses": { "wan": { "Address": "127.0.0.4", "Port": 4 } },
        "Proxy": (kind == CONNECT_PROXY).then_some(sidecar),
    })
}

fn global(config: &Value) -> Value {
    json!({ "Kind": "proxy-defaults", "Name": "global", "Config": config })
}

/// Returns all that follows from an entry: what the proxies get, and the resolver that lookups use.
async fn outcome(entry: &Value) -> (Vec<Arc<ProxyConfig>>, Value, String) {
    let agent = FixedAgent::with(entry);
    let kinds = match entry["Kind"].as_str().unwrap() {
        gateway @ (INGRESS_GATEWAY | TERMINATING_GATEWAY) => vec![gateway],
        "proxy-defaults" => vec![CONNECT_PROXY, MESH_GATEWAY],
        _ => vec![CONNECT_PROXY],
    };
    let configs = futures::future::join_all(kinds.into_iter().map(|kind| agent.config(kind))).await;
    (configs, agent.bootstrap(), format!("{:?}", agent.0.resolver("api")))
}

/// Returns the paths of all fields that are stored, with their types.
fn fields(prefix: &str, schema: ObjectSchema) -> Vec<(String, FieldType)> {
    let mut found = Vec::new();
    for (name, field_type) in schema.iter().filter(|(name, _)| !DESCRIPTIONS.contains(name)) {
        match field_type {
            FieldType::Object(inner) | FieldType::OpaqueWith(inner) => {
                found.extend(fields(&format!("{prefix}{name}."), inner))
            }
            FieldType::ObjectList(inner) | FieldType::ObjectMap(inner) => {
                found.extend(fields(&format!("{prefix}{name}.*."), inner))
            }
            FieldType::Ignored | FieldType::Unsupported(_) | FieldType::OnlyDefault(_) => {}
            _ if *name == "Config" => found.extend(
                effects::PROXY_KEYS.map(|key| (format!("Config.{key}"), FieldType::Number)),
            ),
            _ => found.push((format!("{prefix}{name}"), *field_type)),
        }
    }
    found
}

/// Returns a value that no example has.
fn sample(path: &str, field_type: FieldType) -> Value {
    let by_ending = [
        ("Gateway.Mode", json!("local")),
        ("Mode", json!("transparent")),
        ("rotocol", json!("http2")),
        ("boundConnections", json!("exact_balance")),
        ("balance_inbound_connections", json!("exact_balance")),
        ("MinVersion", json!("TLSv1_3")),
        ("MaxVersion", json!("TLSv1_2")),
        ("Suites", json!(["TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256"])),
        (".Action", json!("deny")),
        ("Action", json!("REJECT_REQUEST")),
        ("Type", json!("stderr")),
        ("Filter", json!("Service.Port == 1")),
        ("Return", json!("manual")),
        ("Healthy", json!("50%")),
        ("Weights", json!({ "dc2": 1 })),
        ("RetryOn", json!(["5xx"])),
        ("Present", json!(false)),
        ("AccessLogs.Enabled", json!(false)),
        (".Name", json!("other")),
        ("JSONFormat", json!("{}")),
        ("_json", json!("{}")),
        ("_url", json!("udp://${HOST_IP}:1")),
        ("_addr", json!("127.0.0.9:1")),
        ("_address", json!("127.0.0.9")),
        ("_interval", json!("7s")),
        ("_tags", json!(["a=b"])),
        ("_bind", json!(true)),
        ("tagged_addresses", json!(true)),
        ("_addresses", json!({ "a": { "Port": 9 } })),
    ];
    let special = by_ending
        .into_iter()
        .find(|(end, _)| path.ends_with(end) && path != "MaxInboundConnections");
    special.map(|(_, value)| value).unwrap_or(match field_type {
        FieldType::Name => json!("v2"),
        FieldType::Bool | FieldType::Flag => json!(true),
        FieldType::Number | FieldType::SmallNumber | FieldType::Percent => json!(7),
        FieldType::Duration | FieldType::KeptDuration | FieldType::Timeout => json!("7s"),
        FieldType::SmallNumberList => json!([503]),
        FieldType::TextList | FieldType::KeptTextList => json!(["x"]),
        FieldType::TextMap | FieldType::Opaque => json!({ "x": "y" }),
        _ => json!("/x"),
    })
}

/// Returns a copy of an object for each place at which the path can be set.
fn variants(object: &Value, path: &str, value: &Value) -> Vec<Value> {
    let (name, rest) = path.split_once('.').unwrap_or((path, ""));
    let mut object = object.clone();
    let keys: Vec<String> = match (name, &object) {
        ("", _) => return vec![value.clone()],
        ("*", Value::Array(items)) => (0..items.len()).map(|at| at.to_string()).collect(),
        ("*", Value::Object(items)) => items.keys().cloned().collect(),
        ("*", _) => return variants(&json!([{}]), path, value),
        _ => {
            object[name] = object[name].take();
            vec![name.to_owned()]
        }
    };
    let mut found = Vec::new();
    for pointer in keys.iter().map(|key| format!("/{key}")) {
        for inner in variants(object.pointer(&pointer).unwrap(), rest, value) {
            let mut copy = object.clone();
            *copy.pointer_mut(&pointer).unwrap() = inner;
            found.push(copy);
        }
    }
    found
}

#[tokio::test(start_paused = true)]
async fn each_field_changes_the_result_or_is_reported_as_without_effect() {
    let mut silent = Vec::new();
    for (kind, schema) in KINDS {
        let mut open = fields("", schema);
        // The last one has only one valid value.
        open.retain(|(path, _)| !["Kind", "Name", "Sources.*.Type"].contains(&path.as_str()));
        for example in examples().iter().rev().filter(|it| it["Kind"] == kind) {
            assert_eq!(
                ConfigEntryDefinition::from_json(example).map(drop).map_err(|it| it.to_string()),
                Ok(())
            );
            assert!(effects::of_entry(example).is_empty());
            let before = outcome(example).await;
            let described = variants(example, "Meta.a", &json!("b")).remove(0);
            assert!(outcome(&described).await == before, "a description changes the result");
            'fields: for (path, field_type) in std::mem::take(&mut open) {
                for changed in variants(example, &path, &sample(&path, field_type)) {
                    if !effects::of_entry(&changed).is_empty() || outcome(&changed).await != before
                    {
                        continue 'fields;
                    }
                }
                open.push((path, field_type));
            }
        }
        silent.extend(open.iter().map(|(path, _)| format!("{kind}: {path}")));
    }
    assert!(silent.is_empty(), "{silent:#?}");
}

#[test]
fn unknown_keys_are_reported_but_zero_values_are_not() {
    let proxy = json!({
        "Config": { "protocol": "http", "protocl": "http" }, "TransparentProxy": { "DialedDirectly": false },
        "Upstreams": [{ "Config": { "limit": 1 } }],
    });
    assert_eq!(effects::of_proxy(&proxy), ["Config.protocl", "Upstreams.*.Config.limit"]);
}

#[tokio::test(start_paused = true)]
async fn timeouts_are_turned_off_as_in_consul() {
    let off = json!({ "RequestTimeout": "-1s", "IdleTimeout": -1 });
    for (entry, routes) in [
        (
            global(
                &json!({ "protocol": "http", "local_request_timeout_ms": 0, "local_idle_timeout_ms": "0" }),
            ),
            "public",
        ),
        (
            json!({ "Kind": "service-router", "Name": "api", "Routes": [{ "Destination": off }] }),
            "upstream",
        ),
    ] {
        assert!(ConfigEntryDefinition::from_json(&entry).is_ok());
        let found: RouteConfiguration =
            FixedAgent::with(&entry).sidecar_resource(ResourceKind::Routes, routes).await;
        let action = found.virtual_hosts[0].routes[0].route.clone().unwrap();
        let zero = Some(crate::encoding::duration(Duration::ZERO));
        assert_eq!((&action.timeout, &action.idle_timeout), (&zero, &zero), "{entry}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_idle_timeout_of_requests_does_not_apply_to_tcp() {
    let agent = FixedAgent::with(&global(&json!({ "local_idle_timeout_ms": 1 })));
    let public: Listener = agent.sidecar_resource(ResourceKind::Listener, "public").await;
    let filter = public.filter_chains[0].filters[0].typed_config.clone().unwrap();
    assert_eq!(TcpProxy::decode(filter.value).unwrap().idle_timeout, None);
}

#[tokio::test(start_paused = true)]
async fn two_slow_requests_do_not_eject_an_instance() {
    let cluster: Cluster =
        FixedAgent::with(&Value::Null).sidecar_resource(ResourceKind::Cluster, "db").await;
    assert_eq!(cluster.outlier_detection.unwrap().consecutive_local_origin_failure, Some(5));
}

#[test]
fn envoy_waits_for_its_configuration_without_a_limit() {
    let file = FixedAgent::with(&Value::Null).bootstrap();
    assert_eq!(file["dynamic_resources"]["lds_config"]["initial_fetch_timeout"], "0s");
}

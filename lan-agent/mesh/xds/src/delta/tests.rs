//! Exchanges with a model of Envoy.

use proptest::prelude::*;

use super::*;
use crate::{
    messages::{self, ErrorDetail},
    snapshot::ResourceKind::Secret,
};

/// Marks a resource that the model rejects, together with all others in its response.
const INVALID: &str = "invalid";

/// What Envoy does with responses. Each cluster has endpoints and each listener has routes with its
/// name, and needs a secret.
#[derive(Default)]
struct Envoy {
    stream: DeltaStream,
    versions: BTreeMap<ResourceKind, BTreeMap<String, String>>,
    subscribed: BTreeSet<(ResourceKind, String)>,
    /// The endpoints and routes that a changed cluster or listener waits for.
    warming: BTreeSet<(ResourceKind, String)>,
    /// Delayed until no cluster is warming.
    cluster_ack: Option<DeltaDiscoveryRequest>,
    /// Each response, such as `Cluster a -b`, and each rejection.
    log: Vec<String>,
}

/// Parses words such as `Cluster:a=1`. A final `?` marks a provisional resource.
fn snapshot(text: &str) -> Snapshot {
    let mut snapshot = Snapshot::default();
    snapshot.is_complete = !text.contains('?');
    for word in text.split_whitespace().filter(|word| *word != "?") {
        let (kind, rest) = word.split_once(':').unwrap();
        let (name, content) = rest.trim_end_matches('?').split_once('=').unwrap();
        let content = content.to_owned();
        let is_provisional = word.ends_with('?');
        macro_rules! add {
            ($message:ident . $field:ident) => {{
                let message = messages::$message { $field: content, ..Default::default() };
                snapshot.add(name, &message, is_provisional)
            }};
        }
        match kind {
            "Secret" => add!(Secret.name),
            "Cluster" => add!(Cluster.name),
            "Listener" => add!(Listener.name),
            "Routes" => add!(RouteConfiguration.name),
            _ => add!(ClusterLoadAssignment.cluster_name),
        }
    }
    snapshot
}

fn request(kind: ResourceKind) -> DeltaDiscoveryRequest {
    DeltaDiscoveryRequest { type_url: kind.type_url().to_owned(), ..Default::default() }
}

const START: &str = "Secret:leaf=1 Cluster:a=1 Endpoints:a=1 Listener:l=1 Routes:l=1";

impl Envoy {
    fn started() -> Self {
        let mut envoy = Self::default();
        envoy.connect();
        envoy.settle(START);
        envoy
    }

    fn connect(&mut self) {
        (self.stream, self.cluster_ack) = (DeltaStream::default(), None);
        self.subscribed.insert((Secret, "leaf".to_owned()));
        for kind in ResourceKind::ALL {
            let names = self.subscribed.iter().filter(|it| it.0 == kind).map(|it| it.1.clone());
            self.stream.handle(DeltaDiscoveryRequest {
                resource_names_subscribe: names.collect(),
                initial_resource_versions: self.versions.entry(kind).or_default().clone(),
                ..request(kind)
            });
        }
    }

    /// Exchanges messages until there are no more, and returns the log.
    fn settle(&mut self, text: &str) -> String {
        for _ in 0..100 {
            if !self.step(&snapshot(text)) {
                return std::mem::take(&mut self.log).join(", ");
            }
        }
        panic!("the exchange does not end: {:?}", self.log);
    }

    fn step(&mut self, snapshot: &Snapshot) -> bool {
        let responses = self.stream.respond(snapshot);
        responses.iter().for_each(|response| self.receive(response));
        if !self.warming.iter().any(|it| it.0 == Endpoints)
            && let Some(ack) = self.cluster_ack.take()
        {
            self.send(ack);
        }
        !responses.is_empty()
    }

    fn receive(&mut self, response: &DeltaDiscoveryResponse) {
        let kind = ResourceKind::from_type_url(&response.type_url).unwrap();
        let added = response.resources.iter().map(|it| format!(" {}", it.name));
        let removed = response.removed_resources.iter().map(|name| format!(" -{name}"));
        self.log.push(format!("{kind:?}{}", added.chain(removed).collect::<String>()));
        let is_invalid =
            |it: &DeltaResource| it.resource.as_ref().unwrap().value.ends_with(INVALID.as_bytes());
        let error_detail = response.resources.iter().any(is_invalid).then(ErrorDetail::default);
        let parts = [(Cluster, Endpoints), (Listener, Routes)].into_iter().find(|it| it.0 == kind);
        for DeltaResource { name, version, .. } in
            response.resources.iter().filter(|_| error_detail.is_none())
        {
            self.warming.remove(&(kind, name.clone()));
            let before =
                self.versions.entry(kind).or_default().insert(name.clone(), version.clone());
            if let Some((_, part)) = parts.filter(|_| before.as_ref() != Some(version)) {
                self.warming.insert((part, name.clone()));
                if self.subscribed.insert((part, name.clone())) {
                    self.send(DeltaDiscoveryRequest {
                        resource_names_subscribe: vec![name.clone()],
                        ..request(part)
                    });
                }
            }
        }
        for name in &response.removed_resources {
            self.warming.remove(&(kind, name.clone()));
            let Some(part) = parts.map(|(_, part)| (part, name.clone())) else { continue };
            for kind in [kind, part.0] {
                self.versions.entry(kind).or_default().remove(name);
            }
            self.send(DeltaDiscoveryRequest {
                resource_names_unsubscribe: vec![name.clone()],
                ..request(part.0)
            });
            self.warming.remove(&part);
            self.subscribed.remove(&part);
        }
        let ack = DeltaDiscoveryRequest {
            response_nonce: response.nonce.clone(),
            error_detail,
            ..request(kind)
        };
        if kind == Cluster { self.cluster_ack = Some(ack) } else { self.send(ack) }
    }

    fn send(&mut self, request: DeltaDiscoveryRequest) {
        self.log.extend(self.stream.handle(request).map(|it| format!("rejected {}", it.name)));
    }
}

#[test]
fn listeners_follow_their_clusters_and_precede_the_removal_of_the_old_ones() {
    let log =
        Envoy::started().settle("Secret:leaf=1 Cluster:b=1 Endpoints:b=1 Listener:l=1 Routes:l=2");
    assert_eq!(log, "Cluster b, Endpoints b, Routes l, Cluster -a");
}

#[test]
fn a_changed_cluster_gets_its_endpoints_again() {
    let log = Envoy::started().settle(&START.replace("Cluster:a=1", "Cluster:a=2"));
    assert_eq!(log, "Cluster a, Endpoints a");
}

#[test]
fn a_changed_listener_gets_its_routes_again() {
    let log = Envoy::started().settle(&START.replace("Listener:l=1", "Listener:l=2"));
    assert_eq!(log, "Listener l, Routes l");
}

#[test]
fn the_acknowledgement_of_older_endpoints_does_not_count_for_a_changed_cluster() {
    let mut envoy = Envoy::started();
    let changed = START.replace("Endpoints:a=1", "Endpoints:a=2");
    let older = envoy.stream.respond(&snapshot(&changed)).remove(0);
    let changed = changed.replace("Cluster:a=1", "Cluster:a=2");
    let cluster = envoy.stream.respond(&snapshot(&changed)).remove(0);
    [older, cluster].iter().for_each(|response| envoy.receive(response));
    assert_eq!(envoy.settle(&changed), "Endpoints a, Cluster a, Endpoints a");
}

#[test]
fn a_cluster_that_leaves_while_it_is_sent_does_not_delay_the_others() {
    let mut envoy = Envoy::started();
    envoy.step(&snapshot(&format!("{START} Cluster:b=1 Endpoints:b=1")));
    let log = envoy.settle(&START.replace("Routes:l=1", "Routes:l=2"));
    assert_eq!(log, "Cluster b, Endpoints -b, Routes l, Cluster -b");
}

#[test]
fn answers_to_older_responses_are_ignored() {
    let mut envoy = Envoy::started();
    let routes = |version| snapshot(&START.replace("Routes:l=1", version));
    let first = envoy.stream.respond(&routes("Routes:l=2")).remove(0);
    envoy.receive(&first);
    assert_eq!(envoy.stream.respond(&routes("Routes:l=3")).len(), 1);
    for error_detail in [None, Some(ErrorDetail::default())] {
        let late = DeltaDiscoveryRequest {
            response_nonce: first.nonce.clone(),
            error_detail,
            ..request(Routes)
        };
        assert_eq!(envoy.stream.handle(late), None);
        assert_eq!(envoy.stream.respond(&routes("Routes:l=4")), []);
    }
}

#[test]
fn an_invalid_resource_does_not_block_the_others_and_is_not_repeated() {
    let mut envoy = Envoy::started();
    envoy.settle(&format!("{START} Listener:m=1 Routes:m=1"));
    let with = |l| format!("{START} Listener:m=1 Routes:m=2 Routes:l={l}");
    assert_eq!(envoy.settle(&with(INVALID)), "Routes l m, Routes l, rejected l, Routes m");
    assert_eq!(envoy.settle(&with(INVALID)), "");
    assert_eq!(envoy.settle(&with("3")), "Routes l");
}

#[test]
fn a_rejected_resource_is_sent_again_at_each_retry() {
    let mut envoy = Envoy::started();
    let invalid = format!("{START} Routes:l={INVALID}");
    for _ in 0..3 {
        assert_eq!(envoy.settle(&invalid), "Routes l, rejected l");
        envoy.stream.retry_rejected();
    }
}

#[test]
fn clusters_stay_while_envoy_uses_the_former_version_of_rejected_routes() {
    let next = format!("Secret:leaf=1 Cluster:b=1 Endpoints:b=1 Listener:l=1 Routes:l={INVALID}");
    assert_eq!(Envoy::started().settle(&next), "Cluster b, Endpoints b, Routes l, rejected l");
}

#[test]
fn a_renewed_certificate_is_sent_alone() {
    assert_eq!(Envoy::started().settle(&START.replace("leaf=1", "leaf=2")), "Secret leaf");
}

#[test]
fn a_restarted_agent_takes_nothing_away_that_it_does_not_know_yet() {
    let mut envoy = Envoy::started();
    envoy.connect();
    assert_eq!(envoy.settle("?"), "");
    assert_eq!(envoy.settle("Cluster:a=0? Endpoints:a=0?"), "");
    assert_eq!(envoy.settle(START), "Secret leaf, Cluster, Endpoints a, Listener, Routes l");
}

#[test]
fn a_new_envoy_does_not_wait_for_endpoints_that_are_unknown() {
    let mut envoy = Envoy::default();
    envoy.connect();
    assert_eq!(
        envoy.settle("Cluster:a=0? Endpoints:a=0? Listener:l=1"),
        "Cluster a, Endpoints a, Listener l"
    );
}

proptest! {
    /// Snapshots change and streams break at any point of the exchange.
    #[test]
    fn envoy_ends_up_with_the_last_snapshot(
        steps in prop::collection::vec((prop::array::uniform8(0..3_u8), 0..4_u8, any::<bool>()), 1..12),
    ) {
        let mut envoy = Envoy::started();
        let mut text = String::new();
        for (versions, rounds, reconnects) in steps {
            let names = ["Cluster:a Endpoints:a", "Cluster:b Endpoints:b", "Listener:l Routes:l", "Listener:m Routes:m"];
            let pairs = names.iter().zip(versions.chunks(2)).filter(|(_, it)| it[0] > 0);
            text = pairs.map(|(names, it)| format!("{}={} ", names.replace(' ', &format!("={} ", it[0])), it[1])).collect();
            (0..rounds).for_each(|_| _ = envoy.step(&snapshot(&text)));
            if reconnects {
                envoy.connect();
            }
        }
        envoy.settle(&text);
        prop_assert!(envoy.warming.is_empty(), "{:?}", envoy.warming);
        for kind in [Cluster, Endpoints, Listener, Routes] {
            let wanted = snapshot(&text).of(kind).iter().map(|(name, it)| (name.clone(), it.version.clone())).collect();
            prop_assert_eq!(&envoy.versions[&kind], &wanted);
        }
    }
}

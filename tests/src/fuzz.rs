//! Fuzz tests for every parser of untrusted bytes.
//!
//! ```text
//! corpus/TARGET/* --> inputs --mutate--> bytes --> FuzzTarget::feed --> ok | panic, saved
//! ```
//!
//! A target is an entry of [`TARGETS`] and a directory with a few small inputs, valid and invalid.
//! The unit test runs the whole corpus and a fixed number of mutations. `make fuzz` runs for a
//! given time and prints its seed. Inputs that cause a panic are saved to the corpus, where the
//! unit test fails until the bug is fixed.

use std::{
    fs, io,
    panic::{self, AssertUnwindSafe},
    path::PathBuf,
    time::Duration,
};

use api::{
    config_entry::ConfigEntryDefinition,
    definition,
    filter::{self, Filter, FilterSchema},
    hcl,
    rpc::wire::{decode_reply, decode_request},
};
use bytes::Bytes;
use lan_agent::{dns, http, pool::encryption};
use rand::{RngExt, SeedableRng, rngs::SmallRng};
use server::federation::mirror::{batch::ReplicationBatch, replica::Replica};
use state::consul_snapshot::{self, ExportSource};
use tokio::time::Instant;
use topology::{
    Datacenter, MemberProfile, NodeId, NodeRole,
    coordinate::rtt_prober::RttProber,
    gossip::{GossipConfig, GossipEngine, GossipInput, MemberPresence, events::EventGossip},
};
use transport::{enroll, initial};
use uuid::Uuid;
use wan_federation::{
    gateway::{
        flows::{DatagramAction, FlowLimits, Flows, GatewayClient},
        map::ServerMap,
    },
    monitor::observations::Observations,
    protocol::{envelope::Envelope, heartbeat::Heartbeat},
};

/// Maximum input length. Longer inputs find nothing new.
const LEN_MAX: usize = 4096;

/// Maximum number of mutations per input.
const CHANGES_MAX: usize = 6;

/// A parser of untrusted bytes.
#[derive(Debug, Clone, Copy)]
pub struct FuzzTarget {
    /// Also the name of its directory in the corpus.
    pub name: &'static str,
    /// Parses the input; a panic is a failure.
    pub feed: fn(&[u8]),
}

pub const TARGETS: &[FuzzTarget] = &[
    FuzzTarget { name: "config_entry", feed: |bytes| feed_text(bytes, feed_config_entry) },
    FuzzTarget { name: "filter", feed: |bytes| feed_text(bytes, feed_filter) },
    FuzzTarget { name: "hcl", feed: |bytes| feed_text(bytes, |text| drop(hcl::parse(text))) },
    FuzzTarget { name: "definition", feed: feed_definition },
    FuzzTarget { name: "registration", feed: feed_registration },
    FuzzTarget { name: "consul_snapshot", feed: feed_consul_snapshot },
    FuzzTarget { name: "request", feed: |bytes| drop(decode_request(bytes, Instant::now())) },
    FuzzTarget { name: "reply", feed: |bytes| drop(decode_reply(Bytes::copy_from_slice(bytes))) },
    FuzzTarget { name: "gossip_packet", feed: |bytes| feed_gossip(packet(bytes)) },
    FuzzTarget { name: "coordinate_packet", feed: feed_coordinate_packet },
    FuzzTarget { name: "event_packet", feed: feed_event_packet },
    FuzzTarget { name: "encrypted_packet", feed: feed_encrypted_packet },
    FuzzTarget { name: "dns", feed: |bytes| _ = dns::can_parse(bytes) },
    FuzzTarget { name: "http", feed: |bytes| _ = http::parses_request(bytes) },
    FuzzTarget {
        name: "link",
        feed: |bytes| _ = transport::parses_frame(bytes.to_vec().into(), bytes),
    },
    FuzzTarget { name: "initial", feed: feed_initial },
    FuzzTarget { name: "enrolment", feed: |bytes| _ = enroll::parses_request(bytes) },
    FuzzTarget { name: "envelope", feed: |bytes| drop(Envelope::decode(bytes, Instant::now())) },
    FuzzTarget { name: "batch", feed: feed_batch },
    FuzzTarget {
        name: "observations",
        feed: |bytes| drop((Observations::decode(bytes), Heartbeat::decode(bytes))),
    },
    FuzzTarget {
        name: "gossip_state",
        feed: |bytes| feed_gossip(GossipInput::Sync(Bytes::copy_from_slice(bytes))),
    },
];

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FuzzResult {
    /// Number of inputs without a panic.
    Survived(u64),
    /// The input that caused the panic.
    Panicked(Vec<u8>),
}

fn feed_text(bytes: &[u8], feed: impl Fn(&str)) {
    feed(&String::from_utf8_lossy(bytes));
}

fn feed_filter(text: &str) {
    if let Ok(expression) = filter::parse(text) {
        let formatted = expression.to_string();
        if formatted.len() <= filter::LEN_MAX {
            assert_eq!(filter::parse(&formatted), Ok(expression), "formatted as {formatted}");
        }
    }
    for schema in [FilterSchema::Services, FilterSchema::Health] {
        let _ = Filter::compile(text, schema);
    }
}

fn feed_config_entry(text: &str) {
    if let Ok(entry) = ConfigEntryDefinition::parse(text) {
        assert_eq!(
            ConfigEntryDefinition::parse(&entry.body).as_ref(),
            Ok(&entry),
            "normalized as {}",
            entry.body
        );
    }
}

fn feed_definition(bytes: &[u8]) {
    if let Ok(value) = serde_json::from_slice(bytes) {
        let _ = (definition::service(&value), definition::check(&value));
    }
}

fn feed_registration(bytes: &[u8]) {
    if let Ok(value) = serde_json::from_slice(bytes) {
        let _ = (definition::registration(&value), definition::deregistration(&value));
        let _ = definition::operation(&value);
    }
}

/// An archive with changes has a wrong checksum, so the records are also read directly.
fn feed_consul_snapshot(bytes: &[u8]) {
    let _ = consul_snapshot::read(bytes);
    if let Ok(snapshot) = consul_snapshot::read_state(bytes) {
        let datacenter = Datacenter::new("dc1").expect("a valid name");
        let source = ExportSource { state: snapshot.state, datacenter, term: 1 };
        let mut archive = Vec::new();
        consul_snapshot::write(&source, &mut archive).expect("memory is always writable");
        consul_snapshot::read(&*archive).expect("what was written can be read");
    }
}

fn feed_coordinate_packet(bytes: &[u8]) {
    let mut exchange = RttProber::new(1);
    let from = ([127, 0, 0, 2], 8301).into();
    exchange.ping(Duration::ZERO, &[from]);
    exchange.handle_packet(Duration::from_millis(1), from, bytes, || true);
    assert_eq!(exchange.coordinate().validate(), Ok(()));
}

/// The member has fired the event that the request in the corpus asks for.
fn feed_event_packet(bytes: &[u8]) {
    let now = Duration::from_secs(60);
    let mut events = EventGossip::new(([10, 1, 0, 2], 8301).into(), 1);
    events.fire(now, Uuid::from_u128(9), Bytes::from_static(b"data")).expect("the first event");
    events.handle_packet(now, bytes, |_| Some(MemberPresence::new(Duration::ZERO)));
}

fn feed_encrypted_packet(bytes: &[u8]) {
    let dc = Datacenter::new("dc1").expect("a valid name");
    let key = encryption::EncryptionKey::new(&[7; 16]);
    let _ = encryption::can_decrypt(&dc, key.expect("a valid key"), bytes);
}

/// Feeds the parser of initial QUIC packets, and a gateway with the same packets.
fn feed_initial(bytes: &[u8]) {
    let _ = initial::parses_initial(bytes);
    let _ = initial::server_name_in_records(bytes);
    let dc = Datacenter::new("dc2").expect("a valid name");
    let mut map = ServerMap::new(dc, ["dc2-s1".parse().expect("a valid name")]);
    for index in map.indexes() {
        map.set_addr(index, ([127, 0, 0, 1], 8302).into());
    }
    let mut flows = Flows::new(map, FlowLimits::default());
    let client = GatewayClient { addr: ([127, 0, 0, 2], 8302).into(), local_ip: None };
    let (first, second) = bytes.split_at(bytes.len().min(1200));
    for datagram in [bytes, first, second] {
        let step = flows.receive_from_client(Duration::ZERO, client, datagram);
        if let DatagramAction::Open { flow, .. } | DatagramAction::Forward(flow) = step {
            let _ = flows.receive_from_server(flow, datagram);
        }
    }
}

fn feed_batch(bytes: &[u8]) {
    let mut replica = Replica::new(vec!["a/".to_owned()]);
    if let Ok(batch) = ReplicationBatch::decode(bytes) {
        let _ = replica.apply(batch.clone(), Duration::ZERO);
        let _ = replica.apply(batch, Duration::ZERO);
    }
}

fn packet(bytes: &[u8]) -> GossipInput {
    let from = ([127, 0, 0, 2], 8301).into();
    GossipInput::Packet { from, data: Bytes::copy_from_slice(bytes) }
}

fn profile(number: u8) -> MemberProfile {
    MemberProfile {
        name: format!("n{number}").parse().expect("a valid name"),
        id: NodeId(Uuid::from_u128(number.into())),
        dc: "dc1".parse().expect("a valid name"),
        role: NodeRole::Client,
        addr: ([127, 0, 0, number], 8301).into(),
        link: None,
        wan: None,
        version: "0.1.0".to_owned(),
        tags: [("a".to_owned(), "b".to_owned())].into(),
    }
}

fn feed_gossip(input: GossipInput) {
    let mut engine = GossipEngine::new(GossipConfig::lan(), profile(1), 1, 1);
    let mut out = Vec::new();
    engine.handle(Duration::ZERO, GossipInput::Start, &mut out);
    engine.handle(Duration::from_millis(1), input, &mut out);
}

pub fn corpus_dir(target: &FuzzTarget) -> PathBuf {
    [env!("CARGO_MANIFEST_DIR"), "corpus", target.name].iter().collect()
}

/// Reads a target's corpus, sorted by file name.
pub fn corpus(target: &FuzzTarget) -> io::Result<Vec<Vec<u8>>> {
    let entries = fs::read_dir(corpus_dir(target))?;
    let mut paths = entries.map(|it| it.map(|it| it.path())).collect::<Result<Vec<_>, _>>()?;
    paths.sort();
    paths.iter().map(fs::read).collect()
}

/// Feeds a target with mutations until `enough` returns true for their number.
pub fn feed(
    target: &FuzzTarget,
    corpus: &[Vec<u8>],
    seed: u64,
    is_done: impl Fn(u64) -> bool,
) -> FuzzResult {
    let mut rng = SmallRng::seed_from_u64(seed);
    let mut count = 0;
    while !is_done(count) {
        let input = mutated(corpus, &mut rng);
        if !survives(target, &input) {
            return FuzzResult::Panicked(input);
        }
        count += 1;
    }
    FuzzResult::Survived(count)
}

/// Tells whether a target processes an input without a panic.
pub fn survives(target: &FuzzTarget, input: &[u8]) -> bool {
    panic::catch_unwind(AssertUnwindSafe(|| (target.feed)(input))).is_ok()
}

fn mutated(corpus: &[Vec<u8>], rng: &mut SmallRng) -> Vec<u8> {
    let one = |rng: &mut SmallRng| match corpus.len() {
        0 => Vec::new(),
        len => corpus[rng.random_range(0..len)].clone(),
    };
    let mut input = one(rng);
    for _ in 0..rng.random_range(1..=CHANGES_MAX) {
        let at = rng.random_range(0..=input.len());
        let end = rng.random_range(at..=input.len().min(at + 16));
        match rng.random_range(0..7) {
            0 => input.insert(at, rng.random()),
            1 if at < input.len() => input[at] ^= 1 << rng.random_range(0..8),
            2 if at < input.len() => input[at] = [0, 0x7f, 0x80, 0xff][rng.random_range(0..4)],
            3 => drop(input.drain(at..end)),
            4 => input.truncate(at),
            5 => {
                let part = input[at..end].repeat(rng.random_range(1..64));
                input.splice(at..at, part);
            }
            _ => {
                let other = one(rng);
                let from = rng.random_range(0..=other.len());
                input.splice(at..end, other[from..].iter().copied());
            }
        }
    }
    input.truncate(LEN_MAX);
    input
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Mutations per target in the unit test: one or two seconds for all targets.
    const MUTATIONS: u64 = 2000;

    #[test]
    fn corpus_and_its_mutations_cause_no_panic() {
        for target in TARGETS {
            let corpus = corpus(target).unwrap();
            assert!(!corpus.is_empty(), "{} has no corpus", target.name);
            for input in &corpus {
                assert!(survives(target, input), "{}: {}", target.name, input.escape_ascii());
            }
            let count = feed(target, &corpus, 1, |count| count >= MUTATIONS);
            assert_eq!(count, FuzzResult::Survived(MUTATIONS), "{}", target.name);
        }
    }

    #[test]
    fn same_seed_reproduces_a_panic() {
        let corpus = [b"some".to_vec(), b"thing".to_vec()];
        let target =
            FuzzTarget { name: "none", feed: |bytes| assert!(!bytes.starts_with(b"thong")) };
        let panicked = feed(&target, &corpus, 7, |_| false);
        assert!(
            matches!(&panicked, FuzzResult::Panicked(input) if input.starts_with(b"thong")),
            "{panicked:?}"
        );
        assert_eq!(feed(&target, &corpus, 7, |_| false), panicked);
    }
}

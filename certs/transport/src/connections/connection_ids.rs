//! Connection IDs of 7 bytes: the first 2 identify the node
//! ([`topology::gateway::connection_id_prefix`]), the others are random. The random generator is
//! seeded, so that simulations are reproducible.
//!
//! The prefix allows gateways of the node's datacenter to forward packets of connections that they
//! have not seen before. It is not secret, because it is derived from the node name.
//!
//! A client's initial ID for a server has at least 8 bytes (RFC 9000, section 7.2). Because its own
//! IDs are shorter, an endpoint recognises packets of handshakes that started before its restart
//! and rejects them. Otherwise it would treat them as new handshakes and try to decrypt them with
//! wrong keys.

use std::time::Duration;

use quinn::{ConnectionId, ConnectionIdGenerator};
use rand::{Rng, SeedableRng, rngs::StdRng};
use topology::gateway::{CONNECTION_ID_LEN, SERVER_PREFIX_LEN};

/// Shortest initial ID that a client can choose for a server.
const CLIENT_ID_LEN_MIN: usize = 8;

const _: () = assert!(
    CONNECTION_ID_LEN < CLIENT_ID_LEN_MIN,
    "stale handshakes are recognised by the length of their IDs"
);

/// Generates connection IDs. Unlike quinn's generator, it does not reject received IDs that it has
/// not generated, because packets of connections from before a restart must be answered with a
/// reset.
pub(crate) struct ConnectionIds {
    tag: [u8; SERVER_PREFIX_LEN],
    random: StdRng,
}

impl ConnectionIds {
    pub(crate) fn new(tag: [u8; SERVER_PREFIX_LEN], seed: [u8; 32]) -> Self {
        Self { tag, random: StdRng::from_seed(seed) }
    }
}

impl ConnectionIdGenerator for ConnectionIds {
    fn generate_cid(&mut self) -> ConnectionId {
        let mut id = [0; CONNECTION_ID_LEN];
        let (tag, random) = id.split_at_mut(SERVER_PREFIX_LEN);
        tag.copy_from_slice(&self.tag);
        self.random.fill_bytes(random);
        ConnectionId::new(&id)
    }

    fn cid_len(&self) -> usize {
        CONNECTION_ID_LEN
    }

    fn cid_lifetime(&self) -> Option<Duration> {
        None
    }
}

//! Incomplete ClientHellos, and their buffered datagrams.

use std::{collections::BTreeMap, net::SocketAddr, time::Duration};

use transport::initial::ClientHelloAssembler;

use super::flow::ConnectionId;

/// The maximum number of incomplete handshakes. Beyond this, the oldest is dropped: the parts of a
/// ClientHello arrive together.
const HANDSHAKES_MAX: usize = 512;

/// The maximum number of buffered datagrams per handshake.
const BUFFERED_MAX: usize = 8;

/// The maximum length of a buffered datagram. No network between datacenters has longer ones.
const BUFFERED_LEN_MAX: usize = 2048;

/// How long the rest of a ClientHello may take to arrive, including one retransmission.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(3);

type HandshakeKey = (SocketAddr, ConnectionId);

#[derive(Default)]
pub(super) struct PendingHandshakes(BTreeMap<HandshakeKey, PendingHandshake>);

struct PendingHandshake {
    since: Duration,
    hello: ClientHelloAssembler,
    datagrams: Vec<Vec<u8>>,
}

/// The result of reading a datagram.
pub(super) enum HelloResult {
    /// More datagrams are needed.
    Incomplete,
    /// The ClientHello is complete.
    Complete {
        /// The server name.
        name: String,
        /// In the order in which they arrived.
        datagrams: Vec<Vec<u8>>,
    },
    /// Not a ClientHello.
    Invalid,
}

impl PendingHandshakes {
    pub(super) fn is_pending(&self, addr: SocketAddr, id: ConnectionId) -> bool {
        self.0.contains_key(&(addr, id))
    }

    /// Reads a datagram of a handshake; `dcid` is the connection ID in its packets.
    pub(super) fn receive(
        &mut self,
        now: Duration,
        key: HandshakeKey,
        dcid: &[u8],
        datagram: &[u8],
    ) -> HelloResult {
        if datagram.len() > BUFFERED_LEN_MAX {
            return HelloResult::Invalid;
        }

        let Some(waiting) = self.0.get_mut(&key) else {
            let mut hello = ClientHelloAssembler::new(dcid);
            return match hello.add_datagram(datagram) {
                Ok(Some(name)) => {
                    HelloResult::Complete { name, datagrams: vec![datagram.to_vec()] }
                }
                Ok(None) => self.add(now, key, hello, datagram),
                Err(_) => HelloResult::Invalid,
            };
        };

        if waiting.datagrams.len() >= BUFFERED_MAX {
            return HelloResult::Invalid;
        }
        let read = waiting.hello.add_datagram(datagram);
        // Buffer the whole datagram, so that other packets in it, such as early data, are forwarded with the ClientHello.
        waiting.datagrams.push(datagram.to_vec());
        match read {
            Ok(Some(name)) => {
                let datagrams = std::mem::take(&mut waiting.datagrams);
                self.0.remove(&key);
                HelloResult::Complete { name, datagrams }
            }
            Ok(None) | Err(_) => HelloResult::Incomplete,
        }
    }

    /// Drops handshakes that were not completed in time.
    pub(super) fn expire(&mut self, now: Duration) {
        self.0.retain(|_, waiting| now.saturating_sub(waiting.since) <= HANDSHAKE_TIMEOUT);
    }

    fn add(
        &mut self,
        now: Duration,
        key: HandshakeKey,
        hello: ClientHelloAssembler,
        datagram: &[u8],
    ) -> HelloResult {
        if self.0.len() >= HANDSHAKES_MAX
            && let Some((oldest, _)) = self.0.iter().min_by_key(|(_, waiting)| waiting.since)
        {
            let oldest = *oldest;
            self.0.remove(&oldest);
        }
        let datagrams = vec![datagram.to_vec()];
        self.0.insert(key, PendingHandshake { since: now, hello, datagrams });
        HelloResult::Incomplete
    }
}

//! The task that runs a connection.
//!
//! The task accepts streams, receives datagrams and sends heartbeats until one side closes the
//! connection. When this side closes it, the reason is sent to the peer.
//!
//! Each heartbeat carries a payload, which is a short status of its sender. The dialling side can
//! ask for rare pings, up to 15 s apart. A channel is a long-lived stream that carries many short
//! calls.

use std::{
    pin::pin,
    sync::{Arc, atomic::Ordering},
};

use tokio::time::{Instant, sleep_until};

use super::state::EndpointState;
use crate::{
    calls::{link::LinkConnection, long_reply, serve},
    connections::{
        certificate_monitor::{CertificateCheck, CertificateMonitor},
        close::CloseCode,
        heartbeat::{
            HeartbeatActions, HeartbeatMonitor, HeartbeatRate, HeartbeatSchedule, Initiator,
            PathFailure, RARE_HEARTBEAT_INTERVAL,
        },
    },
    frames::datagram::{Datagram, EchoReply, HeartbeatFrame, micros},
};

/// Replaces a connection that this node dialled, because one side has a new certificate.
type Renew = fn(&Arc<EndpointState>, &Arc<LinkConnection>);

/// Runs a connection until it is closed, and then records its end in the table of peers. Must be
/// spawned once for each new connection.
pub(super) async fn run(shared: Arc<EndpointState>, connection: Arc<LinkConnection>, renew: Renew) {
    tokio::join!(
        serve::accept_streams(&shared.node, &connection),
        long_reply::accept(&connection),
        run_heartbeats(&shared, &connection, renew),
    );
    shared.connection_ended(&connection);
}

fn handle_datagram(
    shared: &Arc<EndpointState>,
    connection: &Arc<LinkConnection>,
    datagram: Datagram,
) {
    match (datagram, connection.initiator) {
        (Datagram::Application(data), _) => {
            if let Some(service) = shared.node.service() {
                service.datagram(&connection.peer, connection.addr, data);
            }
        }
        (Datagram::Ping(heartbeat), _) => {
            connection.send(&Datagram::Pong(own_heartbeat(shared, heartbeat.seq)));
            handle_heartbeat(shared, connection, &heartbeat, HeartbeatMonitor::receive_ping);
        }
        (Datagram::Pong(heartbeat), _) => {
            handle_heartbeat(shared, connection, &heartbeat, HeartbeatMonitor::receive_pong);
        }
        (Datagram::Rare(heartbeat), initiator) => {
            connection.permits_rare_pings.store(true, Ordering::Relaxed);
            if initiator == Initiator::Remote {
                connection.send(&Datagram::Rare(own_heartbeat(shared, 0)));
            }
            handle_heartbeat(shared, connection, &heartbeat, HeartbeatMonitor::receive);
        }
        (Datagram::Repeated { stream, frame }, _) => {
            connection.repetitions.receive(stream, frame);
        }
        (Datagram::Advancing { stream }, _) => connection.stream_calls.record_progress(stream),
        (Datagram::Echo { number }, _) => {
            let clock = micros(shared.node.config.keys.clock().now());
            connection.send(&Datagram::EchoReply(EchoReply { number, clock }));
        }
        (Datagram::Renew, Initiator::Local) => {
            connection.peer_requests_renewal.store(true, Ordering::Relaxed);
        }
        // Only the dialling side renews, and only a probe expects echo replies.
        (Datagram::Renew | Datagram::EchoReply(_), _) => {}
    }
}

/// Handles a heartbeat of the peer; the first one brings the connection up. `receive` records the
/// heartbeat, and returns whether the peer's payload has changed.
fn handle_heartbeat(
    shared: &Arc<EndpointState>,
    connection: &Arc<LinkConnection>,
    heartbeat: &HeartbeatFrame,
    receive: fn(&mut HeartbeatMonitor, Instant, &HeartbeatFrame) -> bool,
) {
    let payload_changed = receive(&mut connection.heartbeat.lock(), Instant::now(), heartbeat);
    if connection.instance.set(heartbeat.instance).is_ok() {
        shared.publish(connection, heartbeat.instance);
    } else if payload_changed {
        shared.notify_change();
    }
}

/// Receives datagrams, sends pings and checks certificates until the connection is closed. Closes it if
/// the peer is silent or no longer trusted, and starts its renewal if a certificate was replaced.
async fn run_heartbeats(
    shared: &Arc<EndpointState>,
    connection: &Arc<LinkConnection>,
    renew: Renew,
) {
    let keys = &shared.node.config.keys;
    let mut certificates =
        CertificateMonitor::new(keys, connection.key_generation, &connection.quic);
    let mut rates = connection.heartbeat_rate.subscribe();
    let mut timer = pin!(sleep_until(Instant::now()));

    loop {
        tokio::select! {
            biased;
            () = &mut timer => {}
            data = connection.quic.read_datagram() => {
                let Ok(data) = data else { return };
                // Datagrams of later versions are ignored.
                let Some(datagram) = Datagram::decode(data) else { continue };
                let is_heartbeat = matches!(datagram, Datagram::Ping(_) | Datagram::Pong(_));
                handle_datagram(shared, connection, datagram);
                // A heartbeat postpones the next check. Moving the timer now saves a wake-up, which
                // is most of the cost of an idle server.
                if !is_heartbeat {
                    continue;
                }
            }
            // The sender exists as long as the connection.
            _ = rates.changed() => {}
        };
        if connection.quic.close_reason().is_some() {
            return;
        }

        let rate = negotiate_rate(shared, connection, *rates.borrow_and_update());
        let actions = match check_heartbeat(shared, connection, rate) {
            Ok(actions) => actions,
            Err(failure) => {
                shared.note_gateway_failure(connection);
                connection.close(CloseCode::Silent, &failure.to_string());
                return;
            }
        };

        match (certificates.check(keys, connection), connection.initiator) {
            (CertificateCheck::Valid, _) => {}
            (CertificateCheck::Renew, Initiator::Local) => renew(shared, connection),
            (CertificateCheck::Renew, Initiator::Remote) => connection.send(&Datagram::Renew),
            (CertificateCheck::Invalid(reason), _) => {
                shared.node.warn_once(
                    connection.addr,
                    "connection closed: peer certificate no longer valid",
                    &reason,
                );
                connection.close(CloseCode::Distrusted, &reason);
                return;
            }
        }

        let next = if connection.is_rarely_pinged() {
            certificates.next_check(keys)
        } else {
            actions.next_check
        };
        timer.as_mut().reset(next);
        if let Some(seq) = actions.ping {
            connection.send(&Datagram::Ping(own_heartbeat(shared, seq)));
        }
    }
}

/// Returns the heartbeat rate to use instead of `wanted`, and sends what rare pings need.
///
/// A dialling side that wants rare pings asks for them at each check, and uses the normal rate,
/// until the peer agrees. After agreeing, the accepting side sends each new payload without waiting
/// for a ping.
fn negotiate_rate(
    shared: &EndpointState,
    connection: &LinkConnection,
    wanted: HeartbeatRate,
) -> HeartbeatRate {
    match (connection.initiator, connection.permits_rare_pings.load(Ordering::Relaxed)) {
        (Initiator::Remote, true) => {
            let heartbeat = own_heartbeat(shared, 0);
            if heartbeat.payload != *connection.sent_payload.lock() {
                connection.send(&Datagram::Rare(heartbeat));
            }
            HeartbeatRate::Rare(RARE_HEARTBEAT_INTERVAL)
        }
        (initiator, false) if wanted.is_rare() => {
            if initiator == Initiator::Local {
                connection.send(&Datagram::Rare(own_heartbeat(shared, 0)));
            }
            HeartbeatRate::Normal
        }
        (Initiator::Local, _) | (Initiator::Remote, false) => wanted,
    }
}

/// Returns the ping to send, if any, and the time of the next check. An error means that the peer
/// no longer responds. If packets were lost, also starts sending short calls and replies twice.
fn check_heartbeat(
    shared: &EndpointState,
    connection: &LinkConnection,
    rate: HeartbeatRate,
) -> Result<HeartbeatActions, PathFailure> {
    let proven = connection.instance.initialized();
    let rate = connection.heartbeat.lock().pings.adjust(rate);
    let schedule =
        HeartbeatSchedule::new(shared.node.config.profile, connection.initiator, rate, proven);

    let stats = connection.quic.stats();
    let now = Instant::now();
    connection.repetitions.note_losses(stats.path.lost_packets, now);

    let mut heartbeat = connection.heartbeat.lock();
    heartbeat.note_received_bytes(now, stats.udp_rx.bytes);
    heartbeat.check(now, stats.udp_rx.datagrams, schedule, stats.path.rtt)
}

fn own_heartbeat(shared: &EndpointState, seq: u64) -> HeartbeatFrame {
    HeartbeatFrame { instance: shared.node.instance, seq, payload: shared.refresh_payload() }
}

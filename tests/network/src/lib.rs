//! The network of all simulations. The same seed gives the same packets.
//!
//! ```text
//! state machines, with an EventQueue ──────────────────────┐
//!                                                          ├─▶ Links: does the packet arrive, and when?
//! tasks ─▶ UdpSocket, TcpStream ─▶ SimulatedNetwork (NAT) ─┘
//! ```
//!
//! A [`Link`] describes the faults of one direction between two hosts, and [`Links`] applies them to each packet.
//! Simulations of state machines use [`Links`] directly. Simulations of tasks use the sockets of a
//! [`SimulatedNetwork`], on a runtime with a paused clock.

mod clock;
mod event_queue;
mod line_fault;
mod link;
mod links;
mod network;
#[cfg(test)]
mod tests;

pub use self::{
    clock::{Clock, simulate},
    event_queue::EventQueue,
    line_fault::LineFault,
    link::Link,
    links::{Links, Trace, Traffic},
    network::{
        SimulatedNetwork,
        tcp::{TcpListener, TcpSettings, TcpStream},
        udp::{Datagram, UdpSocket},
    },
};

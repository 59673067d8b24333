//! What a fault has really done. A fault that touched nothing proves nothing about the application.

use serde::{Deserialize, Serialize};

use crate::wording::counted;

const BYPASS_HINT: &str = "Probe across the link, with large responses for a limited MTU. Traffic through a published port or \
                           through a container without a datacenter passes: label such a container";

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct FaultEvidence {
    /// The names of the containers that the fault has reached.
    pub(crate) hit: Vec<String>,
    /// The other containers, each with its datacenter or the reason.
    pub(crate) spared: Vec<String>,
    pub(crate) effect: ObservedEffect,
    /// What injected the fault and what cleared it, without secrets.
    pub(crate) commands: [String; 2],
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ObservedEffect {
    /// What was done to the containers, such as `killed`.
    Containers(&'static str),
    Packets(PacketCounts),
    /// The servers have accepted a drain.
    Drain,
    /// What the user's program says it has done, or what the probes and the agents have noticed of it.
    Indirect(Option<String>),
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PacketCounts {
    pub(crate) dropped: u64,
    pub(crate) delayed: u64,
    /// Dropped or delayed packets that were not UDP. Agents only send UDP packets.
    pub(crate) not_udp: u64,
}

/// A fault without an effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct MissedFault {
    pub(crate) effect: &'static str,
    /// The likely cause, and what to do.
    pub(crate) hint: &'static str,
}

impl PacketCounts {
    pub(crate) fn add(&mut self, other: Self) {
        self.dropped += other.dropped;
        self.delayed += other.delayed;
        self.not_udp += other.not_udp;
    }
}

impl FaultEvidence {
    /// Adds an earlier round of a flapping link.
    pub(crate) fn include(&mut self, earlier: &Self) {
        if let (ObservedEffect::Packets(counts), ObservedEffect::Packets(more)) =
            (&mut self.effect, &earlier.effect)
        {
            counts.add(*more);
        }
    }

    /// Says what the fault has done.
    pub(crate) fn describe(&self) -> Result<String, MissedFault> {
        let packets = |count: u64| counted(count as usize, "packet");
        match self.effect {
            ObservedEffect::Containers(_) if self.hit.is_empty() => Err(MissedFault {
                effect: "hit no container",
                hint: "The selected containers were already down or in maintenance",
            }),
            ObservedEffect::Containers(verb) => {
                Ok(format!("{verb} {}", counted(self.hit.len(), "container")))
            }
            ObservedEffect::Packets(PacketCounts { dropped: 0, delayed: 0, .. }) => {
                Err(MissedFault { effect: "touched no packet", hint: BYPASS_HINT })
            }
            ObservedEffect::Packets(PacketCounts { dropped, delayed: 0, .. }) => {
                Ok(format!("dropped {}", packets(dropped)))
            }
            ObservedEffect::Packets(PacketCounts { dropped, delayed, .. }) => {
                Ok(format!("delayed {}, and dropped {dropped}", packets(delayed)))
            }
            ObservedEffect::Indirect(ref effect) => effect.clone().ok_or(MissedFault {
                effect: "had no visible effect",
                hint: "If that is expected, let -inject print a line that begins with \"done:\" once it has checked the fault",
            }),
            ObservedEffect::Drain => Ok("the servers began the drain".to_owned()),
        }
    }

    /// Warns of a fault in links that only the agents may have noticed. That is no error: the application may really use
    /// nothing in other datacenters.
    pub(crate) fn warning(&self, fault: &str) -> Option<String> {
        let ObservedEffect::Packets(counts) = self.effect else { return None };
        (counts.not_udp == 0 && counts != PacketCounts::default()).then(|| {
            format!("Note that \"{fault}\" only touched UDP packets, as agents send them, and no TCP connection. {BYPASS_HINT}.")
        })
    }
}

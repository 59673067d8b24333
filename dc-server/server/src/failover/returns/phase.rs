//! The phases of a return, and all events that change them. Pure.
//!
//! ```text
//!               ┌───────────────── Step, if the return is automatic ─────────────────┐
//!               │                                                                    ▼
//! a ceiling ──▶ Waiting ── Permission ──▶ Permitted ────────── Step ──────────▶ Rising ──▶ removed at 100 %
//! is stored     ▲    ▲                     │     ▲                               │   │
//!               │    └────── Setback ──────┘     └──────────── Stall ────────────┘   │
//!               └───────────────────────────── Setback ──────────────────────────────┘
//! ```
//!
//! Every other event leaves the phase as it is.

use state::failovers::ReturnPhase;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReturnEvent {
    /// An operator runs `causeway failover return`.
    Permission,
    /// The hold-down time or the interval between two steps has passed.
    Step,
    /// The ceiling has reached another limit, and cannot rise further for now.
    Stall,
    /// The ceiling falls, or the target gets worse during its hold-down time or its steps.
    Setback,
}

pub(super) fn next_phase(phase: ReturnPhase, event: ReturnEvent) -> ReturnPhase {
    use ReturnEvent::{Permission, Setback, Stall, Step};
    use ReturnPhase::{Permitted, Rising, Waiting};
    match (phase, event) {
        (_, Setback) | (Waiting, Stall) => Waiting,
        (Waiting | Permitted, Permission) | (Permitted | Rising, Stall) => Permitted,
        (_, Step) | (Rising, Permission) => Rising,
    }
}

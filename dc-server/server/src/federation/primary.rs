//! Which datacenter is the primary, and whether another one may replace it.
//!
//! The primary writes configuration entries and global ACL records for all datacenters
//! ([`topology::primary`]). Every datacenter stores the last promotion in its replicated
//! state:
//!
//! ```text
//! promote dc2 ──▶ leader of dc2 ──▶ Raft ──▶ heartbeats of its servers
//!                                                 │
//!                 leaders of dc1, dc3, ... ◀──────┘
//!                        └──▶ Raft ──▶ every server: routing, replication
//! ```
//!
//! [`task`] carries this out. A former primary that was unreachable learns of the
//! promotion when it returns. Until then it accepts writes, which are merged afterwards
//! ([`crate::replication`]). [`left_behind`] names what a promotion cannot move.

pub mod left_behind;
pub mod task;

use topology::{Datacenter, Primary};
use wan_federation::{DatacenterHealth, Degradation};

/// Why a datacenter is not promoted.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PromotionError {
    #[error(
        "{dc} is the configured primary datacenter; use -force to make all datacenters follow it, \
         whichever one they are configured with"
    )]
    Configured { dc: Datacenter },
    #[error("the primary datacenter {dc} is still {health}; use -force to replace it anyway")]
    Reachable { dc: Datacenter, health: DatacenterHealth },
    #[error("the state of the primary datacenter {dc} is unknown; use -force to replace it anyway")]
    Unknown { dc: Datacenter },
}

/// How a datacenter becomes the primary.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PromotionStep {
    /// It was promoted before.
    Done,
    /// The current primary stops accepting writes first, so that the new one can copy all of them.
    HandOver,
    /// The current primary can't be reached, or can't accept writes.
    Replace,
}

/// Decides whether `home` may replace the current primary. `health` is that of the primary; `None`
/// if it is unknown or `home` itself.
pub fn check_promotion(
    home: &Datacenter,
    current: &Primary,
    health: Option<DatacenterHealth>,
    force: bool,
) -> Result<PromotionStep, PromotionError> {
    let dc = current.dc.clone();
    match (health, force) {
        _ if dc == *home => match (current.epoch, force) {
            (_, true) => Ok(PromotionStep::Replace),
            (0, false) => Err(PromotionError::Configured { dc }),
            (_, false) => Ok(PromotionStep::Done),
        },
        (Some(DatacenterHealth::Degraded(Degradation::Leaderless)), _) => {
            Ok(PromotionStep::Replace)
        }
        (Some(health), _) if !health.accepts_requests() => Ok(PromotionStep::Replace),
        (Some(_), true) => Ok(PromotionStep::HandOver),
        (None, true) => Ok(PromotionStep::Replace),
        (Some(health), false) => Err(PromotionError::Reachable { dc, health }),
        (None, false) => Err(PromotionError::Unknown { dc }),
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    fn primary(epoch: u64, dc: &str) -> Primary {
        Primary { epoch, dc: dc.parse().unwrap() }
    }

    fn checked(
        current: Primary,
        health: Option<DatacenterHealth>,
        force: bool,
    ) -> Result<PromotionStep, PromotionError> {
        check_promotion(&"dc2".parse().unwrap(), &current, health, force)
    }

    #[test]
    fn lost_primary_is_replaced() {
        let leaderless = DatacenterHealth::Degraded(Degradation::Leaderless);
        for health in [DatacenterHealth::Lost, DatacenterHealth::Left, leaderless] {
            for force in [false, true] {
                let step = checked(primary(0, "dc1"), Some(health), force);
                assert_eq!(step, Ok(PromotionStep::Replace), "{health}");
            }
        }
    }

    #[test]
    fn reachable_primary_hands_over_only_by_force() {
        let lossy = DatacenterHealth::Degraded(Degradation::Lossy);
        for health in [DatacenterHealth::Healthy, lossy] {
            let refused = checked(primary(3, "dc1"), Some(health), false).unwrap_err().to_string();
            assert!(refused.contains(&format!("dc1 is still {health}; use -force")), "{refused}");
            let step = checked(primary(3, "dc1"), Some(health), true);
            assert_eq!(step, Ok(PromotionStep::HandOver));
        }
    }

    #[test]
    fn unknown_primary_requires_force() {
        let dc = "dc1".parse().unwrap();
        assert_eq!(checked(primary(0, "dc1"), None, false), Err(PromotionError::Unknown { dc }));
        assert_eq!(checked(primary(0, "dc1"), None, true), Ok(PromotionStep::Replace));
    }

    #[test]
    fn repeated_promotion_has_no_effect_without_force() {
        let dc = "dc2".parse().unwrap();
        assert_eq!(checked(primary(1, "dc2"), None, false), Ok(PromotionStep::Done));
        assert_eq!(checked(primary(1, "dc2"), None, true), Ok(PromotionStep::Replace));
        assert_eq!(checked(primary(0, "dc2"), None, false), Err(PromotionError::Configured { dc }));
        assert_eq!(checked(primary(0, "dc2"), None, true), Ok(PromotionStep::Replace));
    }
}

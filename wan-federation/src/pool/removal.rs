//! Decides whether a datacenter may be removed from the federation or readmitted.
//!
//! A removal deletes its servers from the WAN pool of all datacenters and rejects them until it is
//! undone ([`topology::gossip::DatacenterRemoval`]). Reachable datacenters are protected from
//! accidental removal.

use topology::Datacenter;

use crate::health::DatacenterHealth;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RemovalRequest {
    /// Remove it if it is lost or has left.
    Remove,
    /// Remove it in any case, even if it is unknown.
    ForceRemove,
    /// Readmit it.
    Restore,
}

/// Why a datacenter was not removed or readmitted.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RemovalError {
    #[error("{dc} is the local datacenter; remove it from another datacenter")]
    OwnDatacenter { dc: Datacenter },
    /// It was never seen, or has been forgotten.
    #[error("unknown datacenter {dc}")]
    Unknown { dc: Datacenter },
    /// It is reachable, or may be.
    #[error("{dc} is still {health}; use -force to remove it anyway")]
    Reachable { dc: Datacenter, health: DatacenterHealth },
    #[error("{dc} is not removed")]
    NotRemoved { dc: Datacenter },
    #[error("this server is shutting down")]
    Stopped,
}

/// Checks a request; `health` is the health of the datacenter if it is known.
pub(crate) fn check(
    request: RemovalRequest,
    local_dc: &Datacenter,
    dc: &Datacenter,
    health: Option<DatacenterHealth>,
    is_removed: bool,
) -> Result<(), RemovalError> {
    let dc = dc.clone();
    match (request, health) {
        (RemovalRequest::Restore, _) if is_removed => Ok(()),
        (RemovalRequest::Restore, _) => Err(RemovalError::NotRemoved { dc }),
        (RemovalRequest::Remove | RemovalRequest::ForceRemove, _) if dc == *local_dc => {
            Err(RemovalError::OwnDatacenter { dc })
        }
        (RemovalRequest::ForceRemove, _)
        | (RemovalRequest::Remove, Some(DatacenterHealth::Lost | DatacenterHealth::Left)) => Ok(()),
        (RemovalRequest::Remove, _) if is_removed => Ok(()),
        (RemovalRequest::Remove, None) => Err(RemovalError::Unknown { dc }),
        (RemovalRequest::Remove, Some(health)) => Err(RemovalError::Reachable { dc, health }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::Degradation;

    fn checked(
        request: RemovalRequest,
        dc: &str,
        health: Option<DatacenterHealth>,
        removed: bool,
    ) -> Result<(), RemovalError> {
        check(request, &"dc1".parse().unwrap(), &dc.parse().unwrap(), health, removed)
    }

    #[test]
    fn lost_or_left_datacenter_is_removed() {
        for health in [DatacenterHealth::Lost, DatacenterHealth::Left] {
            assert_eq!(checked(RemovalRequest::Remove, "dc2", Some(health), false), Ok(()));
        }
    }

    #[test]
    fn reachable_datacenter_requires_force() {
        for health in [DatacenterHealth::Healthy, DatacenterHealth::Degraded(Degradation::OneWay)] {
            let refused = checked(RemovalRequest::Remove, "dc2", Some(health), false).unwrap_err();
            assert!(
                refused.to_string().starts_with(&format!("dc2 is still {health}; ")),
                "{refused}"
            );
            assert_eq!(checked(RemovalRequest::ForceRemove, "dc2", Some(health), false), Ok(()));
        }
    }

    #[test]
    fn unknown_datacenter_requires_force_unless_already_removed() {
        let dc = "dc2".parse().unwrap();
        assert_eq!(
            checked(RemovalRequest::Remove, "dc2", None, false),
            Err(RemovalError::Unknown { dc })
        );
        assert_eq!(checked(RemovalRequest::ForceRemove, "dc2", None, false), Ok(()));
        assert_eq!(checked(RemovalRequest::Remove, "dc2", None, true), Ok(()));
    }

    #[test]
    fn own_datacenter_can_not_be_removed() {
        for request in [RemovalRequest::Remove, RemovalRequest::ForceRemove] {
            let refused = checked(request, "dc1", Some(DatacenterHealth::Lost), false);
            assert!(matches!(refused, Err(RemovalError::OwnDatacenter { .. })), "{refused:?}");
        }
    }

    #[test]
    fn only_removed_datacenter_is_readmitted() {
        let dc = "dc2".parse().unwrap();
        assert_eq!(checked(RemovalRequest::Restore, "dc2", None, true), Ok(()));
        assert_eq!(
            checked(RemovalRequest::Restore, "dc1", None, true),
            Ok(()),
            "it was removed by another datacenter"
        );
        assert_eq!(
            checked(RemovalRequest::Restore, "dc2", None, false),
            Err(RemovalError::NotRemoved { dc })
        );
    }
}

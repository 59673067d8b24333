//! Requests about what callers experience. The leader has the results of path checks, and the errors that proxies report.

use serde::{Deserialize, Serialize};

use super::{
    operation::{Effect, FederationScope, Priority},
    path_check::PathCheckRequest,
    requirement::{Requirement, exact},
};
use crate::{
    acl::{Access, Resource, Secret},
    catalog::Text,
};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SignalRequest {
    /// Reports the results of path checks, and returns a [`super::path_check::PathAssignment`].
    CheckPaths(PathCheckRequest),
    /// The same with [`super::path_check::PathCheckMode::WhileMoved`]. The scope names the services that the callers use. The
    /// agent also gets the addresses that these tokens of its callers may read, because its own token rarely applies in another
    /// datacenter.
    CheckMovedPaths(PathCheckRequest, Vec<Secret>),
    /// Returns the [`super::path_check::PortProtocol`] of the local instances of each of these services.
    FindProtocols { services: Vec<Text> },
    /// `/v1/federation/failover/errors`: the reported requests and errors of one service, or of all.
    ErrorRates { service: Option<Text>, scope: FederationScope },
    /// Returns what is reported about the local instances of these services, and of all services with errors.
    #[serde(rename = "error_witnesses")]
    ErrorObservers { services: Vec<Text> },
}

impl SignalRequest {
    pub(super) fn effect(&self) -> Effect {
        match self {
            Self::CheckPaths(_) | Self::CheckMovedPaths(..) => Effect::Write,
            Self::ErrorRates { .. } | Self::ErrorObservers { .. } | Self::FindProtocols { .. } => {
                Effect::Read
            }
        }
    }

    pub(super) fn priority(&self) -> Priority {
        match self {
            Self::CheckPaths(_) | Self::CheckMovedPaths(..) => Priority::Essential,
            Self::ErrorRates { .. } => Priority::Normal,
            Self::ErrorObservers { .. } | Self::FindProtocols { .. } => Priority::Internal,
        }
    }

    pub(super) fn requirement(&self) -> Requirement<'_> {
        match self {
            Self::CheckPaths(check) | Self::CheckMovedPaths(check, _) => {
                exact(Resource::Node, Access::Write, &check.node)
            }
            Self::ErrorRates { .. } => Requirement::Filtered,
            Self::ErrorObservers { .. } | Self::FindProtocols { .. } => Requirement::Server,
        }
    }

    pub(super) fn written_len(&self) -> usize {
        let (Self::CheckPaths(check) | Self::CheckMovedPaths(check, _)) = self else { return 0 };
        let PathCheckRequest { node, scope, .. } = check;
        scope.services.iter().chain(&scope.exclude).chain([node]).map(|name| name.len()).sum()
    }
}

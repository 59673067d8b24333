//! The access logs with which listeners send their failures to the agent ([`crate::failure_logs`]).

use api::acl::Secret;

use super::endpoints::{METADATA_NAMESPACE, PEER_KEY};
use crate::{
    bootstrap::AGENT_CLUSTER,
    encoding::pack,
    messages::{
        AccessLog, AccessLogCommon, AccessLogFilter, ApiVersion, ComparisonFilter, CustomTag,
        EnvoyGrpc, GrpcLogConfig, GrpcService, HeaderValue, HostMetadata, MetadataKey,
        MetadataKind, MetadataTag, PathSegment, ResponseFlagFilter, RuntimeUInt32,
        StatusCodeFilter, TcpGrpcAccessLog,
    },
};

primitives::named_enum! {
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub enum FailureLog {
        /// TCP connections of which an attempt to reach an instance has failed.
        Connections = "failed_connections",
        /// Attempts to send an HTTP request that have failed or timed out.
        Attempts = "failed_attempts",
        /// HTTP requests that the timeout of their route has ended. Load reports lack those that had no connection yet.
        Timeouts = "timed_out_requests",
        /// HTTP requests that the client has ended before any response.
        Cancelled = "cancelled_requests",
    }
}

impl FailureLog {
    /// Entries for TCP have all fields that are needed, so HTTP listeners use them, too.
    pub(super) fn access_log(self, token: &Secret) -> AccessLog {
        let token = HeaderValue {
            key: "x-consul-token".to_owned(),
            value: token.expose().replace('%', "%%"),
        };
        let agent = GrpcService {
            envoy_grpc: Some(EnvoyGrpc { cluster_name: AGENT_CLUSTER.to_owned() }),
            initial_metadata: vec![token],
        };
        let common_config = Some(GrpcLogConfig {
            log_name: self.as_str().to_owned(),
            grpc_service: Some(agent),
            transport_api_version: ApiVersion::V3.into(),
            custom_tags: vec![peer_tag()],
        });
        AccessLog {
            name: self.as_str().to_owned(),
            filter: Some(self.filter()),
            typed_config: pack(&TcpGrpcAccessLog { common_config }),
        }
    }

    fn filter(self) -> AccessLogFilter {
        let with_flags = |flags: &[&str]| AccessLogFilter {
            response_flag_filter: Some(ResponseFlagFilter {
                flags: flags.iter().map(|flag| (*flag).to_owned()).collect(),
            }),
            status_code_filter: None,
        };
        match self {
            Self::Connections => with_flags(&["UF", "URX"]),
            Self::Timeouts => with_flags(&["UT"]),
            // An empty list stands for any flag.
            Self::Attempts => with_flags(&[]),
            // The defaults of the comparison mean "equal to 0", the status of a request without a response.
            Self::Cancelled => {
                let value = Some(RuntimeUInt32 { runtime_key: "causeway.no_status".to_owned() });
                let comparison = Some(ComparisonFilter { value });
                AccessLogFilter {
                    response_flag_filter: None,
                    status_code_filter: Some(StatusCodeFilter { comparison }),
                }
            }
        }
    }
}

/// Adds the peer of the selected endpoint to each entry.
fn peer_tag() -> CustomTag {
    let metadata = MetadataTag {
        kind: Some(MetadataKind { host: Some(HostMetadata {}) }),
        metadata_key: Some(MetadataKey {
            key: METADATA_NAMESPACE.to_owned(),
            path: vec![PathSegment { key: Some(PEER_KEY.to_owned()) }],
        }),
    };
    CustomTag { tag: PEER_KEY.to_owned(), metadata: Some(metadata) }
}

/// Returns the service and the datacenter that an entry is about ([`super::tls::Peer::key`]); `None` if Envoy had not
/// selected an instance.
pub(crate) fn peer_of(entry: &AccessLogCommon) -> Option<(&str, &str)> {
    let mut parts = entry.custom_tags.get(PEER_KEY)?.split('/');
    let dc = parts.next()?;
    Some((parts.next()?, dc))
}

//! Decides whether a mirror may answer a question about another datacenter.

use std::time::Duration;

use api::{
    catalog::LookupSubject,
    rpc::{Consistency, Operation, RecordRead, RpcError, RpcRequest},
};

/// How long to wait for another datacenter before falling back to its mirror.
pub const MIRROR_FALLBACK_TIMEOUT: Duration = Duration::from_secs(1);

/// Tells whether the mirror of a datacenter may answer instead after this error. It must not if the
/// datacenter has denied the request: permissions may be older here.
pub fn may_use_mirror(error: &RpcError) -> bool {
    !matches!(error, RpcError::Bad(_) | RpcError::Denied(_) | RpcError::TooLarge(_))
}

/// Maximum age of mirrored data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StalenessLimits {
    /// For answers while the datacenter can be asked as well (`federation.mirror_max_age`).
    pub fresh: Duration,
    /// For any answer (`federation.max_stale`).
    pub stale: Duration,
}

/// The properties of a mirror that decide whether it may answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MirrorStatus {
    /// Maximum time since the data was current.
    pub age: Duration,
    /// Whether the mirror contains the requested data.
    pub covers: bool,
    /// Whether the datacenter is marked as lost, so that asking it would fail.
    pub lost: bool,
}

/// How to answer a question about another datacenter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MirrorUse {
    /// Answer from the mirror.
    Preferred,
    /// Ask the datacenter; if that fails, answer from the mirror.
    Fallback,
    /// Ask only the datacenter.
    Never,
}

impl StalenessLimits {
    pub const DEFAULT: Self =
        Self { fresh: Duration::from_secs(10), stale: Duration::from_secs(72 * 3600) };
}

impl Default for StalenessLimits {
    fn default() -> Self {
        Self::DEFAULT
    }
}

/// With `max_stale`, the mirror answers up to that age, otherwise as long as it is fresh. Older
/// data is only a fallback, unless the datacenter is lost.
pub fn choose(
    request: &RpcRequest,
    mirror: Option<MirrorStatus>,
    limits: StalenessLimits,
) -> MirrorUse {
    let stale = request.operation.is_read_only() && request.consistency == Consistency::Stale;
    let Some(mirror) = mirror.filter(|mirror| stale && mirror.covers) else {
        return MirrorUse::Never;
    };
    let oldest = request.max_stale.unwrap_or(limits.stale).min(limits.stale);
    let fresh = request.max_stale.unwrap_or(limits.fresh).min(limits.stale);
    match mirror.age {
        age if age <= fresh => MirrorUse::Preferred,
        age if age <= oldest && mirror.lost => MirrorUse::Preferred,
        age if age <= oldest => MirrorUse::Fallback,
        _ => MirrorUse::Never,
    }
}

/// Returns whether a mirror with the keys below `prefixes` contains the answer.
pub fn covers(operation: &Operation, prefixes: &[String]) -> bool {
    let is_below = |wanted: &str| prefixes.iter().any(|prefix| wanted.starts_with(prefix));
    match operation {
        // Only the servers of a datacenter know its prepared queries.
        Operation::Lookup(lookup) => !matches!(lookup.subject, LookupSubject::Query(_)),
        Operation::Read(RecordRead::KvGet { key, .. }) => is_below(key),
        Operation::Read(RecordRead::KvList { prefix })
        | Operation::Read(RecordRead::KvKeys { prefix, .. }) => is_below(prefix),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;
    use uuid::Uuid;

    use super::*;

    const LIMITS: StalenessLimits =
        StalenessLimits { fresh: Duration::from_secs(10), stale: Duration::from_secs(100) };

    #[test]
    fn a_mirror_does_not_answer_denied_requests() {
        assert!(!may_use_mirror(&RpcError::token_not_found()));
        assert!(may_use_mirror(&RpcError::NoLeader));
    }

    fn request(consistency: Consistency, max_stale: Option<u64>) -> RpcRequest {
        RpcRequest {
            consistency,
            max_stale: max_stale.map(Duration::from_secs),
            ..RpcRequest::new(
                Operation::Read(RecordRead::KvGet { key: "k".into(), raw: false }),
                Uuid::nil(),
                Instant::now(),
            )
        }
    }

    fn status(age: u64, lost: bool) -> Option<MirrorStatus> {
        Some(MirrorStatus { age: Duration::from_secs(age), covers: true, lost })
    }

    fn chosen(max_stale: Option<u64>, age: u64, lost: bool) -> MirrorUse {
        choose(&request(Consistency::Stale, max_stale), status(age, lost), LIMITS)
    }

    #[test]
    fn only_covered_stale_reads_use_the_mirror() {
        for consistency in [Consistency::Default, Consistency::Consistent] {
            assert_eq!(
                choose(&request(consistency, None), status(0, true), LIMITS),
                MirrorUse::Never
            );
        }
        let stale = request(Consistency::Stale, None);
        assert_eq!(choose(&stale, None, LIMITS), MirrorUse::Never);
        let uncovered = status(0, false).map(|status| MirrorStatus { covers: false, ..status });
        assert_eq!(choose(&stale, uncovered, LIMITS), MirrorUse::Never);
    }

    #[test]
    fn an_old_mirror_is_only_a_fallback_unless_the_datacenter_is_lost() {
        assert_eq!(chosen(None, 10, false), MirrorUse::Preferred);
        assert_eq!(chosen(None, 11, false), MirrorUse::Fallback);
        assert_eq!(chosen(None, 11, true), MirrorUse::Preferred);
        assert_eq!(chosen(None, 101, true), MirrorUse::Never);
    }

    #[test]
    fn max_stale_limits_the_age_of_answers() {
        assert_eq!(chosen(Some(3), 3, false), MirrorUse::Preferred);
        assert_eq!(chosen(Some(3), 4, false), MirrorUse::Never);
        assert_eq!(chosen(Some(3), 4, true), MirrorUse::Never);
        assert_eq!(chosen(Some(50), 50, false), MirrorUse::Preferred);
        assert_eq!(chosen(Some(1000), 101, true), MirrorUse::Never);
    }

    #[test]
    fn keys_are_covered_by_their_prefixes() {
        let prefixes = ["config/".to_owned()];
        let get = |key: &str| Operation::Read(RecordRead::KvGet { key: key.into(), raw: true });
        assert!(covers(&get("config/a"), &prefixes));
        assert!(!covers(&get("config"), &prefixes));
        assert!(covers(
            &Operation::Read(RecordRead::KvList { prefix: "config/a/".into() }),
            &prefixes
        ));
        assert!(!covers(&Operation::Read(RecordRead::KvList { prefix: "conf".into() }), &prefixes));
        assert!(!covers(&Operation::Read(RecordRead::KvList { prefix: String::new() }), &prefixes));
        assert!(!covers(&Operation::StatusLeader, &prefixes));
    }
}

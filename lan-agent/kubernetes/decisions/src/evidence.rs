//! Ready local pods are withheld only on current evidence that something better exists.
//!
//! ```text
//! the watches are live ─┬─▶ the lease is renewed ──▶ the servers confirm the pods ──▶ other clusters import them
//! no dead pod is listed ┘                                       │
//!                                                               ▼
//!                                 the answers are about this cluster's real pods, and count while they are young
//! ```
//!
//! Wherever this chain breaks, each Service is back with its ready pods within 45 s. The longest way
//! is a view that stalls: 12 s until the renewals stop, and 20 s until the servers let the lease expire.
//! All times count from the start of the controller.

use std::time::Duration;

use crate::{
    answer::{Answer, AnswerState},
    export::Instances,
};

pub const RENEWAL_INTERVAL: Duration = Duration::from_secs(2);

/// How long a watch lasts. Only its regular end shows that the connection was alive.
pub const WATCH_DURATION: Duration = Duration::from_secs(5);

/// The oldest view for which the controller vouches: one watch that stalls, its timeout, and a new list.
const VIEW_AGE_MAX: Duration = Duration::from_secs(12);

/// After this long without any news of the cluster, the leader lets the other replica try.
pub const STEP_DOWN_AGE: Duration = Duration::from_secs(25);

/// How long a dead pod may stay in the catalog before the renewals stop.
const DEREGISTRATION_TIME: Duration = Duration::from_secs(5);

/// How long renewals, exports or lookups may fail. That outlasts an election and the restart of a
/// server, and ends before the servers take the pods for unconfirmed (20 s).
const FAILURE_TIME: Duration = Duration::from_secs(15);

/// How long after the first renewal the answers may still treat the pods as unconfirmed. It includes the
/// next retry of a lookup that has failed.
const SETTLING_TIME: Duration = Duration::from_secs(6);

/// The duration of a blocking query while its answer leads away from the local pods.
pub const ANSWER_INTERVAL: Duration = Duration::from_secs(10);

/// Leaves room for one blocking query that gets no response.
const ANSWER_AGE_MAX: Duration = Duration::from_secs(25);

/// The lease on all exports of the cluster, as its leading controller knows it.
#[derive(Debug, Clone, Copy)]
pub struct ExportLease {
    /// The first renewal since the last lapse.
    held_since: Option<Duration>,
    /// The last renewal, or the start of this leader.
    renewed_at: Duration,
}

/// Whether the servers count the pods of this cluster as confirmed.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub enum Confirmation {
    /// They will soon, or the leader is too new to know.
    #[default]
    Pending,
    Confirmed,
    Lapsed,
}

/// How the catalog differs from the pods of one Service.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct ExportStatus {
    /// Whether the catalog is known to have no instances of the Service.
    pub is_empty: bool,
    accuracy: Accuracy,
    failing_since: Option<Duration>,
    is_refused: bool,
}

#[derive(Debug, Clone, Copy, Default, PartialEq)]
enum Accuracy {
    /// The catalog may have had dead pods since before this leader began.
    #[default]
    Unknown,
    Accurate,
    HasDeadPods {
        since: Duration,
    },
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum ExportOutcome {
    Written,
    Failed,
    /// The servers have rejected the instances, and would do so again.
    Refused,
}

/// What the decision about one Service rests on, beside its answers.
#[derive(Debug, Clone, Copy)]
pub struct Evidence {
    pub now: Duration,
    pub confirmation: Confirmation,
    pub export: ExportStatus,
}

/// Why an answer is no reason to withhold ready pods.
#[derive(Debug, Clone, Copy, PartialEq, thiserror::Error)]
pub enum Doubt {
    #[error("the controller cannot renew its lease with the Causeway servers: read its log")]
    LeaseLapsed,
    #[error("the controller cannot register the pods")]
    NotExported,
    #[error("its lookups keep failing")]
    LookupFails,
    #[error("the servers or DNS have no recent news of the other instances")]
    Outdated,
    #[error("the other instances are unconfirmed")]
    Unconfirmed,
}

impl ExportLease {
    pub fn new(now: Duration) -> Self {
        Self { held_since: None, renewed_at: now }
    }

    /// `sent_at` is when the successful request began.
    pub fn record_renewal(&mut self, sent_at: Duration, now: Duration) {
        if self.held_since.is_none() || self.confirmation(now) == Confirmation::Lapsed {
            self.held_since = Some(now);
        }
        self.renewed_at = sent_at;
    }

    pub fn confirmation(&self, now: Duration) -> Confirmation {
        if now >= self.renewed_at + FAILURE_TIME {
            Confirmation::Lapsed
        } else if self.held_since.is_some_and(|since| now >= since + SETTLING_TIME) {
            Confirmation::Confirmed
        } else {
            Confirmation::Pending
        }
    }
}

/// Tells whether the controller can vouch for the catalog. `viewed_at` is when all watches were last known
/// to be up to date, and `exports` has each Service that is annotated or registered.
pub fn may_renew(
    viewed_at: Duration,
    mut exports: impl Iterator<Item = ExportStatus>,
    now: Duration,
) -> bool {
    now < viewed_at + VIEW_AGE_MAX
        && exports.all(|export| match export.accuracy {
            Accuracy::Unknown => false,
            Accuracy::Accurate => true,
            Accuracy::HasDeadPods { since } => now < since + DEREGISTRATION_TIME,
        })
}

impl ExportStatus {
    /// Call this before and after each write. `wanted` is empty if the pods are unknown.
    pub fn compare(&mut self, registered: &Instances, wanted: &Instances, now: Duration) {
        let has_dead_pods = registered.iter().any(|(id, instance)| {
            let is_alive = wanted
                .get(id)
                .is_some_and(|pod| pod.is_ready == Some(true) && pod.record == instance.record);
            instance.is_ready != Some(false) && !is_alive
        });

        self.accuracy = match self.accuracy {
            _ if !has_dead_pods => Accuracy::Accurate,
            Accuracy::Accurate => Accuracy::HasDeadPods { since: now },
            Accuracy::Unknown | Accuracy::HasDeadPods { .. } => self.accuracy,
        };
        self.is_empty = registered.is_empty() && wanted.is_empty();
    }

    pub fn record(&mut self, outcome: ExportOutcome, now: Duration) {
        match outcome {
            ExportOutcome::Written => (self.failing_since, self.is_refused) = (None, false),
            ExportOutcome::Failed => _ = self.failing_since.get_or_insert(now),
            ExportOutcome::Refused => self.is_refused = true,
        }
    }
}

impl Evidence {
    /// Returns what speaks against all answers of the Service: they were made without its real pods.
    pub(crate) fn doubt_about_pods(&self) -> Option<Doubt> {
        if self.confirmation == Confirmation::Lapsed {
            Some(Doubt::LeaseLapsed)
        } else if self.export.is_refused || self.has_lasted(self.export.failing_since) {
            Some(Doubt::NotExported)
        } else {
            None
        }
    }

    /// The age only matters if the answer `leads_away` from the local pods.
    pub(crate) fn doubt_about(&self, answer: &Answer, leads_away: bool) -> Option<Doubt> {
        match answer.state {
            _ if self.has_lasted(answer.failing_since) => Some(Doubt::LookupFails),
            AnswerState::Unconfirmed if leads_away => Some(Doubt::Unconfirmed),
            AnswerState::Confirmed { at } if leads_away && self.now >= at + ANSWER_AGE_MAX => {
                Some(Doubt::Outdated)
            }
            _ => None,
        }
    }

    fn has_lasted(&self, failing_since: Option<Duration>) -> bool {
        failing_since.is_some_and(|since| self.now >= since + FAILURE_TIME)
    }
}

impl Doubt {
    /// Tells whether the servers would take the Service for drained without a marker. They see an expired
    /// lease and unconfirmed instances themselves.
    pub(crate) fn needs_marker(self) -> bool {
        match self {
            Self::NotExported | Self::LookupFails | Self::Outdated => true,
            Self::LeaseLapsed | Self::Unconfirmed => false,
        }
    }
}

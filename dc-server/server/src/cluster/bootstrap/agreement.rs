//! How servers without data agree on the first voters of a cluster ([`crate::cluster::bootstrap`]).

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use bytes::Bytes;
use parking_lot::Mutex;
use primitives::msgpack;
use raft::Raft;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use transport::{RequestKind, ServiceRejection};

use super::cluster_search::ClusterSearch;
use crate::cluster::bootstrap;

/// Request kind for proposing the initial voters to another server. A proposal without voters asks which
/// cluster the server knows. The answer is a list of [`ClusterServer`](super::existing_cluster::ClusterServer).
pub const BOOTSTRAP: RequestKind = RequestKind(3);

/// How long an accepted proposal blocks others. Longer than the proposer waits for all answers, which it
/// requests at the same time.
const AGREEMENT_TTL: Duration = Duration::from_secs(10);

/// Refusal code: the server rejects the proposal.
pub(crate) const PROPOSAL_REJECTED: u16 = ServiceRejection::SERVICE_MIN + 4;

/// The initial voters that a server proposes to the others.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct VoterProposal {
    pub(crate) voters: BTreeSet<u64>,
}

impl VoterProposal {
    pub(crate) fn encode(&self) -> Result<Bytes, String> {
        encode(self)
    }
}

fn encode(value: &impl Serialize) -> Result<Bytes, String> {
    msgpack::encode(value).map(Bytes::from).map_err(|error| error.to_string())
}

/// The proposal that this server accepted. Shared with the link service, which answers proposals.
#[derive(Clone)]
pub struct BootstrapAgreement {
    search: ClusterSearch,
    accepted: Arc<Mutex<Option<AcceptedVoters>>>,
}

struct AcceptedVoters {
    voters: BTreeSet<u64>,
    when: Instant,
}

impl BootstrapAgreement {
    pub fn new(search: ClusterSearch) -> Self {
        Self { search, accepted: Arc::default() }
    }

    pub(crate) fn search(&self) -> &ClusterSearch {
        &self.search
    }

    /// Answers another server's proposal of initial voters.
    pub async fn answer(
        &self,
        raft: &Raft,
        expect: Option<usize>,
        body: &[u8],
    ) -> Result<Bytes, ServiceRejection> {
        let proposal: VoterProposal = msgpack::decode(body)
            .map_err(|error| ServiceRejection::new(ServiceRejection::MALFORMED, error))?;
        let answer = if proposal.voters.is_empty() {
            encode(&self.search.answer(raft))
        } else {
            self.accept(raft, expect, &proposal.voters).await.map(|()| Bytes::new())
        };
        answer.map_err(|reason| ServiceRejection::new(PROPOSAL_REJECTED, reason))
    }

    pub(crate) async fn accept(
        &self,
        raft: &Raft,
        expect: Option<usize>,
        voters: &BTreeSet<u64>,
    ) -> Result<(), String> {
        self.search.run(voters.len()).await?;
        let has_log = raft.is_bootstrapped().await.map_err(|error| error.to_string())?;
        let mut accepted = self.accepted.lock();
        let valid = accepted.as_ref().filter(|accepted| accepted.when.elapsed() < AGREEMENT_TTL);
        bootstrap::check_proposal(has_log, expect, valid.map(|accepted| &accepted.voters), voters)?;
        *accepted = Some(AcceptedVoters { voters: voters.clone(), when: Instant::now() });
        Ok(())
    }
}

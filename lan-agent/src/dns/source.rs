//! Queries the catalog for the DNS interface.
//!
//! Every question becomes a lookup, at any server if the settings allow stale data. If that server
//! has not heard from its leader for longer than allowed, the leader is asked. If no server
//! responds, the agent's cache is used, or before that if the settings say so.
//!
//! Questions about other datacenters have their own limit, so an unresponsive one does not block
//! questions about the local datacenter.

use std::{sync::Arc, time::Duration};

use api::{
    catalog::CatalogLookup,
    rpc::{Consistency, RpcError},
};
use tokio::{
    sync::Semaphore,
    time::{Instant, timeout_at},
};
use topology::Datacenter;

use super::{decode_cache::DecodeCache, records::LookupRecords, settings::DnsSettings};
use crate::{
    agent::{Agent, lookup::LookupRequest},
    cache::CacheKey,
};

/// Timeout for an answer of the servers to begin.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// Ends the wait for a long answer, and for a call that several questions share. Most resolvers give up or try another
/// server after 5 s and should get SERVFAIL before that.
const QUESTION_TIMEOUT: Duration = Duration::from_secs(4);

/// Most simultaneous questions about other datacenters.
const REMOTE_QUESTIONS_MAX: usize = 4096;

pub(super) struct RecordSource {
    agent: Arc<Agent>,
    remote: Semaphore,
    decoded: DecodeCache,
}

impl RecordSource {
    pub(super) fn new(agent: Arc<Agent>) -> Self {
        Self {
            agent,
            remote: Semaphore::new(REMOTE_QUESTIONS_MAX),
            decoded: DecodeCache::default(),
        }
    }

    /// Looks up records in a datacenter, or in the local one, that are no older than allowed.
    pub(super) async fn lookup(
        &self,
        dc: Option<&Datacenter>,
        lookup: CatalogLookup,
        settings: &DnsSettings,
    ) -> Result<Arc<LookupRecords>, RpcError> {
        let key = CacheKey {
            dc: dc.filter(|dc| **dc != self.agent.config.me.dc).cloned(),
            token: self.agent.config.tokens.current().for_dns().clone(),
            lookup: lookup.clone().into(),
        };
        let _permit = match &key.dc {
            None => None,
            Some(dc) => Some(self.remote.try_acquire().map_err(|_| {
                api::limits::exceeded("dns_remote");
                RpcError::Busy(format!(
                    "too many DNS questions wait for {dc} and other datacenters"
                ))
            })?),
        };

        let began = Instant::now();
        let query = |consistency| {
            let request = LookupRequest {
                key: key.clone(),
                consistency,
                max_stale: None,
                blocking: None,
                cached: settings.cache_control(),
                is_probe: false,
                trace_id: self.agent.new_trace_id(),
                deadline: began + ANSWER_TIMEOUT,
            };
            // Boxed, because it has some KiB.
            let found = timeout_at(began + QUESTION_TIMEOUT, Box::pin(self.agent.look_up(request)));
            let late = |_| RpcError::Deadline("the answer did not arrive in time".to_owned());
            async move { Ok::<_, RpcError>(found.await.map_err(late)??.answer) }
        };

        let consistency =
            if settings.allow_stale { Consistency::Stale } else { Consistency::Default };
        let mut answer = query(consistency).await?;
        if settings.allow_stale && answer.meta.last_contact > settings.max_stale {
            answer = query(Consistency::Default).await?;
        }
        self.decoded.read(dc, &lookup, answer)
    }
}

#[cfg(test)]
mod tests {
    use api::{
        catalog::{AnswerFormat, LookupSubject, Selection},
        rpc::{Answer, RpcRequest, SendFuture},
    };
    use tokio::{sync::watch, time::sleep};
    use transport::progress::Progress;

    use super::*;
    use crate::{
        agent::fixture,
        servers::{
            rpc_client::{RpcClient, ServerControl},
            server_status::ServerStatus,
        },
    };

    /// Servers whose answers keep arriving and never end.
    struct ThinLine(watch::Sender<ServerStatus>);

    impl RpcClient for ThinLine {
        fn call(&self, _: RpcRequest) -> SendFuture<Result<Answer, RpcError>> {
            Box::pin(async {
                loop {
                    Progress::current().record();
                    sleep(Duration::from_secs(1)).await;
                }
            })
        }

        fn server_status(&self) -> watch::Receiver<ServerStatus> {
            self.0.subscribe()
        }

        fn is_drained(&self) -> bool {
            false
        }

        fn server(&self) -> Option<&dyn ServerControl> {
            None
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_question_does_not_wait_for_a_long_transfer() {
        let servers = ThinLine(watch::Sender::new(ServerStatus::initial(Instant::now())));
        let fixture = fixture::agent(Arc::new(servers), |_| {});
        let source = RecordSource::new(fixture.agent.clone());
        let dc = "dc2".parse().unwrap();
        for allow_stale in [true, false] {
            let subject = LookupSubject::Health { service: "web".into(), passing: true };
            let lookup = CatalogLookup {
                subject,
                selection: Selection::default(),
                format: AnswerFormat::Records,
            };
            let settings = DnsSettings { allow_stale, ..DnsSettings::default() };
            let began = Instant::now();
            let answer = source.lookup(Some(&dc), lookup, &settings).await;
            assert!(matches!(answer, Err(RpcError::Deadline(_))));
            assert_eq!(began.elapsed(), QUESTION_TIMEOUT);
        }
    }
}

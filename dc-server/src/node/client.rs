//! Starts a client agent, which sends its requests to servers.

use std::sync::Arc;

use lan_agent::servers::{
    cluster_memory::ClusterMemory,
    link_client::{ClientLinkService, LinkRpcClient},
};
use server::dispatch::request_rates::{LimitedRpcClient, RequestLimiter};
use topology::NodeRole;

use super::{LocalNode, NodeBuilder, NodeCore, enrolment::CertificateRenewal};

impl NodeBuilder<'_> {
    /// `renewal` is absent if the certificate is configured.
    pub(super) fn start_client(
        mut self,
        renewal: Option<CertificateRenewal>,
    ) -> anyhow::Result<LocalNode> {
        let (link, listener) = self.bind_link(self.config.addresses.link.bind)?;
        self.tasks.add(listener.serve(Arc::new(ClientLinkService)));

        let memory = ClusterMemory::open(self.me.dc.clone(), self.config.data_dir.as_deref());
        let mut member = self.me.clone();
        member.tags.extend(memory.tag());
        let pool = self.start_pool(member, &link)?;

        self.tasks.add(self.keys.clone().watch());
        if let Some(renewal) = renewal {
            self.tasks.add(renewal.run(pool.clone()));
        }

        let fallback_servers = self.bind_fallback_servers()?;
        let (client, run) = LinkRpcClient::new(
            self.me.dc.clone(),
            link.clone(),
            pool.clone(),
            memory.with_fallback_servers(fallback_servers.clone()),
            self.environment.seed,
        );
        self.tasks.add(run);
        self.tasks.add(fallback_servers.run(client.clone(), pool.clone()));
        self.start_key_updates(&link, &pool, None)?;

        let limiter = RequestLimiter::new(NodeRole::Client);
        let rpc_client = Arc::new(LimitedRpcClient { client, limiter: limiter.clone() });
        self.finish(NodeCore { link, pool, rpc_client, limiter, server: None })
    }
}

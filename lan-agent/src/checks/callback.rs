//! HTTP requests for other parts of the agent, such as watch handlers. They use the client of HTTP
//! checks.

use std::{sync::Arc, time::Duration};

use api::definition::HttpProbe;
use client::forward_proxy::ForwardProxies;
use primitives::duration;

use super::{docker::DockerHost, http, prober::ProbeContext, tls::CheckCredentials};

/// Sends HTTP requests. Trusts the certificate authorities of the system.
pub(crate) struct CallbackClient(Arc<ProbeContext>);

impl CallbackClient {
    pub(crate) fn new(proxies: ForwardProxies) -> Self {
        Self(ProbeContext::new(
            CheckCredentials::default(),
            DockerHost::parse(""),
            proxies,
            Default::default(),
        ))
    }

    /// Sends a request; status 2xx is success. An error does not contain the URL or the body of the response.
    pub(crate) async fn send(&self, request: &HttpProbe, timeout: Duration) -> Result<(), String> {
        let method = if request.method.is_empty() { "GET" } else { &request.method };
        let sending = http::send_following_redirects(request, method, &self.0);
        let timed_out = |_| format!("no response within {}", duration::format(timeout));
        let status = tokio::time::timeout(timeout, sending).await.map_err(timed_out)??.head.status;
        if status.is_success() { Ok(()) } else { Err(format!("the response has status {status}")) }
    }
}

//! Keeps a primary datacenter without tokens from being bootstrapped while another datacenter may have them.
//!
//! Anyone may bootstrap, and the token is valid in all datacenters. A rebuilt primary has lost the record that it was
//! bootstrapped, and may not know of its rebuild yet. So it asks the datacenters that it knows, as every new primary does.

use std::time::Duration;

use api::rpc::RpcRequest;
use tokio::time::{Instant, sleep};

use crate::{context::Context, replication::recovery::RemoteCopies};

/// In a first installation, the other datacenters may be about to answer.
const WAIT_MAX: Duration = Duration::from_secs(3);

const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// Returns why the first bootstrap of this cluster is not allowed now; `None` if it is.
pub(super) async fn find_obstacle(context: &Context, request: &RpcRequest) -> Option<String> {
    let until = Instant::now() + WAIT_MAX;
    loop {
        let copies = RemoteCopies::fetch(context).await;
        if let Some(dc) = copies.token_holder() {
            return Some(format!("{dc} has the tokens of this federation"));
        }

        // Servers that have never had a leader have no tokens.
        let silent = copies.silent().iter().find(|dc| context.announced_cluster_of(dc).is_some());
        let obstacle = match silent {
            Some(dc) => format!("{dc} may have the tokens of this federation, and does not answer"),
            None if context.awaits_global_records(request.known_cluster) => {
                format!(
                    "{} was rebuilt, and has not reached the other datacenters, which may have its tokens",
                    context.home
                )
            }
            None => return None,
        };

        if Instant::now() >= until {
            return Some(obstacle);
        }
        sleep(RETRY_INTERVAL).await;
    }
}

//! Renews the lease on the cluster's exports, and tells the workers whether the servers confirm the pods.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use decisions::{
    evidence::{Confirmation, ExportLease, RENEWAL_INTERVAL},
    names,
};
use tokio::task::JoinSet;
use tracing::{info, warn};

use crate::{context::Context, error::Result};

pub(crate) struct Renewal {
    context: Arc<Context>,
    lease: ExportLease,
    sent_at: Duration,
    /// Has at most one request. Dropping the set aborts it.
    request: JoinSet<Result<()>>,
    /// Why the last renewal has failed, or was left out.
    obstacle: String,
}

impl Renewal {
    pub(crate) fn new(context: Arc<Context>) -> Self {
        Self {
            lease: ExportLease::new(context.now()),
            context,
            sent_at: Duration::ZERO,
            request: JoinSet::new(),
            obstacle: String::new(),
        }
    }

    /// Call this every second, with the result of [`decisions::evidence::may_renew`].
    pub(crate) fn advance(&mut self, may_renew: bool) {
        let now = self.context.now();
        match self.request.try_join_next() {
            Some(Ok(Ok(()))) => self.lease.record_renewal(self.sent_at, now),
            Some(Ok(Err(error))) => self.obstacle = error.to_string(),
            Some(Err(_)) | None => {}
        }

        if !may_renew {
            "the catalog cannot be read or corrected, or the watches fail"
                .clone_into(&mut self.obstacle);
        } else if self.request.is_empty() && now >= self.sent_at + RENEWAL_INTERVAL {
            self.sent_at = now;
            let context = Arc::clone(&self.context);
            self.request.spawn(async move {
                context.causeway.renew(&names::catalog_node(&context.rules.datacenter)).await
            });
        }

        let confirmation = self.lease.confirmation(now);
        if *self.context.confirmation.borrow() != confirmation {
            self.publish(confirmation);
        }
    }

    fn publish(&self, confirmation: Confirmation) {
        match confirmation {
            Confirmation::Pending => {}
            Confirmation::Confirmed => info!("the servers confirm the pods of this cluster"),
            Confirmation::Lapsed => warn!(
                cause = self.obstacle,
                "cannot renew the lease on the exports; Services with ready pods use only these pods"
            ),
        }
        let is_confirmed = confirmation == Confirmation::Confirmed;
        self.context.metrics.confirmed.store(is_confirmed.into(), Relaxed);
        self.context.confirmation.send_replace(confirmation);
    }
}

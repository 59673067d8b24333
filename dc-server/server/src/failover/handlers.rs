//! Connects the types that handle requests about failover. Each type is in the folder of its topic, and only uses
//! the types that are listed before it.

use std::sync::Arc;

use lan_agent::path_checks::prober::PathProber;

use super::{
    Failover,
    drain::requests::DrainRequests,
    reports::{explain::ForecastRequests, readiness::requests::ReadinessRequests},
    returns::requests::ReturnRequests,
    signals::requests::SignalRequests,
    usage::requests::UsageRequests,
};
use crate::{context::Context, mesh::traffic::TrafficTable};

pub struct FailoverHandlers {
    pub signals: Arc<SignalRequests>,
    pub usage: Arc<UsageRequests>,
    pub(crate) returns: ReturnRequests,
    pub(crate) forecasts: Arc<ForecastRequests>,
    pub readiness: Arc<ReadinessRequests>,
    pub drains: Arc<DrainRequests>,
}

impl FailoverHandlers {
    pub(crate) fn new(
        context: &Arc<Context>,
        failover: &Arc<Failover>,
        traffic: Arc<TrafficTable>,
        prober: Option<PathProber>,
    ) -> Self {
        let signals = Arc::new(SignalRequests {
            context: context.clone(),
            failover: failover.clone(),
            prober,
        });
        let usage = Arc::new(UsageRequests {
            context: context.clone(),
            failover: failover.clone(),
            signals: signals.clone(),
            traffic,
            callers: Default::default(),
        });
        let returns = ReturnRequests {
            context: context.clone(),
            failover: failover.clone(),
            signals: signals.clone(),
        };

        let forecasts = Arc::new(ForecastRequests {
            context: context.clone(),
            failover: failover.clone(),
            usage: usage.clone(),
        });
        let readiness = Arc::new(ReadinessRequests {
            context: context.clone(),
            failover: failover.clone(),
            usage: usage.clone(),
            forecasts: forecasts.clone(),
            cached: Default::default(),
        });
        let drains = Arc::new(DrainRequests {
            context: context.clone(),
            failover: failover.clone(),
            usage: usage.clone(),
            forecasts: forecasts.clone(),
            readiness: readiness.clone(),
            running_forecasts: Default::default(),
        });

        Self { signals, usage, returns, forecasts, readiness, drains }
    }
}

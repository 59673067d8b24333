//! The entries `service-router` and `service-splitter`, as far as each can be validated on its own.
//! [`crate::discovery_chain`] finds the problems of their combinations.

use serde::Deserialize;

use crate::{
    catalog::Text,
    http_route::{Pattern, ServiceRoute, ServiceSplit, check_each},
    json_record::{FieldError, limits::check_count},
};

/// Far above practical use. Each request is compared with all routes.
const ITEMS_MAX: usize = 1024;

/// A router or a splitter.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(crate) struct TrafficEntry {
    pub(crate) routes: Vec<ServiceRoute>,
    pub(crate) splits: Vec<ServiceSplit>,
}

impl TrafficEntry {
    /// Returns the services that it names.
    pub(super) fn services(self) -> impl Iterator<Item = Text> {
        let routed = self.routes.into_iter().map(|route| route.destination.service);
        let all = routed.chain(self.splits.into_iter().map(|split| split.service));
        all.filter(|service| !service.is_empty())
    }

    pub(super) fn check_router(&self) -> Result<(), FieldError> {
        check_count(self.routes.len(), ITEMS_MAX).map_err(|error| error.in_field("Routes"))?;
        check_each("Routes", &self.routes, ServiceRoute::check)?;
        let patterns = self.routes.iter().flat_map(|route| route.matcher.http.patterns());
        Pattern::check_sizes(&patterns.collect::<Vec<_>>())
    }

    pub(super) fn check_splitter(&self) -> Result<(), FieldError> {
        check_count(self.splits.len(), ITEMS_MAX).map_err(|error| error.in_field("Splits"))?;
        check_each("Splits", &self.splits, |split| split.headers.check())?;
        let hundredths: f64 = self.splits.iter().map(|it| (it.weight * 100.0).round()).sum();
        if hundredths != 10_000.0 {
            let reason = format!("the sum of all weights must be 100, not {}", hundredths / 100.0);
            return Err(FieldError::new(reason).in_field("Splits"));
        }
        Ok(())
    }
}

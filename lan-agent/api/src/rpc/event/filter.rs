//! Which events are valid, and which nodes they concern.
//!
//! The filters of an event are regular expressions for parts of names, as in Consul: `web` also
//! matches `my-web-2`. A service and a tag must match the same service of the node.

use regex::Regex;

use super::UserEvent;
use crate::{
    catalog::{CatalogService, Text},
    re2,
};

/// Maximum size of the name, the payload and the filters together. An event must fit into one
/// packet. Consul's limit is 512 bytes, including its encoding.
pub const SIZE_MAX: usize = 1024;

/// Why an event cannot be fired. The first messages are those of Consul.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum EventError {
    #[error("User event missing name")]
    NoName,
    #[error("Cannot provide tag filter without service filter")]
    TagWithoutService,
    #[error("Invalid {kind} filter: {reason}")]
    Filter { kind: &'static str, reason: String },
    #[error(
        "the event is too large: name, payload and filters have {0} bytes, the limit is \
         {SIZE_MAX}. Store large data in the KV store and send its key"
    )]
    TooLarge(usize),
    #[error("too many events are being sent: retry in a second")]
    Busy,
}

impl UserEvent {
    /// Checks an event before it is fired.
    pub fn validate(&self) -> Result<(), EventError> {
        if self.name.is_empty() {
            return Err(EventError::NoName);
        }
        if !self.tag_filter.is_empty() && self.service_filter.is_empty() {
            return Err(EventError::TagWithoutService);
        }
        let size = self.written_len();
        if size > SIZE_MAX {
            return Err(EventError::TooLarge(size));
        }
        EventFilters::compile(self).map(drop)
    }
}

/// Returns whether an event is meant for a node. An event with an invalid filter is for none.
pub fn concerns<'a>(
    event: &UserEvent,
    node: &str,
    services: impl IntoIterator<Item = &'a CatalogService>,
) -> bool {
    let Ok(filters) = EventFilters::compile(event) else { return false };
    let matches = |filter: &Option<Regex>, text: &str| {
        filter.as_ref().is_none_or(|filter| filter.is_match(text))
    };
    let has_tag =
        |tags: &[Text]| filters.tag.is_none() || tags.iter().any(|tag| matches(&filters.tag, tag));
    let is_wanted = |it: &CatalogService| matches(&filters.service, &it.name) && has_tag(&it.tags);
    matches(&filters.node, node)
        && (filters.service.is_none() || services.into_iter().any(is_wanted))
}

/// `None` matches everything.
struct EventFilters {
    node: Option<Regex>,
    service: Option<Regex>,
    tag: Option<Regex>,
}

impl EventFilters {
    fn compile(event: &UserEvent) -> Result<Self, EventError> {
        Ok(Self {
            node: compile("node", &event.node_filter)?,
            service: compile("service", &event.service_filter)?,
            tag: compile("tag", &event.tag_filter)?,
        })
    }
}

fn compile(kind: &'static str, pattern: &str) -> Result<Option<Regex>, EventError> {
    if pattern.is_empty() {
        return Ok(None);
    }
    re2::compile(pattern, re2::COMPILED_LEN_MAX)
        .map(Some)
        .map_err(|reason| EventError::Filter { kind, reason })
}

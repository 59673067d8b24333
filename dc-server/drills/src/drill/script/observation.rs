//! Steps that check what callers experience.

use std::{ops::RangeInclusive, time::Duration};

use topology::{
    Datacenter,
    document::{DocumentError, DocumentSection},
};

use super::{DURATIONS, ScriptContext};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CallerLimits {
    /// How long the callers are observed.
    pub time: Duration,
    pub callers: Datacenter,
    /// Fewer than this percentage of their requests fail.
    pub errors_max: Option<u16>,
    /// This datacenter answers a percentage of their requests that is within `share`.
    pub answered_by: Datacenter,
    pub share: RangeInclusive<u16>,
}

impl CallerLimits {
    pub(super) fn parse(
        section: &DocumentSection<'_, '_>,
        context: ScriptContext<'_>,
    ) -> Result<Self, DocumentError> {
        let keys = ["observe", "of", "errors_max", "answered_by", "share_min", "share_max"];
        section.check_keys(&keys)?;
        if !context.plan.has_callers {
            return Err(section.error("observe", "the drill has no callers: set callers = true"));
        }
        let answered_by = if section.has("answered_by") { "answered_by" } else { "of" };
        let percent = |key| section.count(key, 0..=100);
        Ok(Self {
            time: section.duration("observe", DURATIONS)?.unwrap_or_default(),
            callers: context.datacenter(section, "of")?,
            errors_max: section.count("errors_max", 1..=100)?,
            answered_by: context.datacenter(section, answered_by)?,
            share: percent("share_min")?.unwrap_or(0)..=percent("share_max")?.unwrap_or(100),
        })
    }
}

//! The parts of a service-resolver that lookups use. Parsed when the entry is written or restored,
//! not on each lookup.

use std::collections::BTreeMap;

use serde_json::{Map, Value};
use topology::Datacenter;

use crate::{
    catalog::Text,
    failover_policy::{
        ErrorResponse, FailoverMode, FailoverPolicy, HOLD_DOWN, MinHealthy, Percentage, ReturnMode,
        SCALE_IN_DELAY,
    },
    json_record::{FieldError, FromJson, JsonField, RecordFields, RecordFormat},
};

/// Key of the failover that applies to all subsets without one of their own.
pub(super) const ANY_SUBSET: &str = "*";

#[derive(Debug, Default)]
pub struct ServiceResolver {
    /// Subset for lookups that name none; `None` selects all instances.
    pub default_subset: Option<Text>,
    pub subsets: BTreeMap<Text, ServiceSubset>,
    /// Another service or datacenter to look up instead. Excludes all other settings.
    pub redirect: Option<ResolverTarget>,
    failover: BTreeMap<Text, ResolverFailover>,
}

#[derive(Debug)]
pub struct ServiceSubset {
    /// Filter expression as written; empty for all instances.
    pub filter_text: Text,
    /// Whether instances with warnings are excluded.
    pub only_passing: bool,
}

/// Target of a redirect or a failover.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ResolverTarget {
    /// `None`: the service that the entry belongs to.
    pub service: Option<Text>,
    /// `None`: the subset that was looked up if the service is the same, otherwise the default
    /// subset of the other service.
    pub subset: Option<Text>,
    /// `None`: the datacenter of the lookup.
    pub datacenter: Option<Datacenter>,
}

/// Where lookups go when a service has too few healthy instances.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ResolverFailover {
    /// In order of preference, at least one. With an empty list of datacenters, it is the service itself.
    pub targets: Vec<ResolverTarget>,
    /// When and how they are used.
    pub policy: FailoverPolicy,
}

impl ServiceResolver {
    /// Returns the failover for a subset, or for the whole service if `subset` is `None`.
    pub fn failover(&self, subset: Option<&str>) -> Option<&ResolverFailover> {
        subset
            .and_then(|subset| self.failover.get(subset))
            .or_else(|| self.failover.get(ANY_SUBSET))
    }

    /// Returns whether a subset has a failover section of its own.
    pub fn has_own_failover(&self, subset: &str) -> bool {
        self.failover.contains_key(subset)
    }

    /// Returns the services that lookups are sent to instead, as far as the entry names them.
    pub fn target_services(&self) -> impl Iterator<Item = &Text> {
        let failovers = self.failover.values().flat_map(|failover| &failover.targets);
        self.redirect.iter().chain(failovers).filter_map(|target| target.service.as_ref())
    }

    /// Returns the datacenters that the entry names, some of them more than once.
    pub fn datacenters(&self) -> impl Iterator<Item = &Datacenter> {
        let targets = self.failover.values().flat_map(|failover| &failover.targets);
        let named = self.redirect.iter().chain(targets).filter_map(|it| it.datacenter.as_ref());
        named.chain(self.failover.values().flat_map(|failover| failover.policy.datacenters()))
    }

    /// Returns all failovers by subset name, including [`ANY_SUBSET`].
    pub fn failovers(&self) -> impl Iterator<Item = (&Text, &ResolverFailover)> {
        self.failover.iter()
    }

    /// Parses a normalized entry. Fields that lookups don't use are ignored.
    pub(super) fn parse(entry: &Map<String, Value>) -> Result<Self, FieldError> {
        let mut fields = RecordFields::of_object(entry, RecordFormat::Stored);
        Ok(Self {
            default_subset: fields.get("defaultsubset")?,
            subsets: fields.get("subsets")?,
            redirect: fields.get("redirect")?,
            failover: fields.get("failover")?,
        })
    }
}

impl FromJson<'_> for ServiceSubset {
    fn from_json(value: JsonField<'_>) -> Result<Self, FieldError> {
        let mut fields = RecordFields::from_json(value)?;
        Ok(Self { filter_text: fields.text("filter")?, only_passing: fields.get("onlypassing")? })
    }
}

impl FromJson<'_> for ResolverTarget {
    fn from_json(value: JsonField<'_>) -> Result<Self, FieldError> {
        let mut fields = RecordFields::from_json(value)?;
        Ok(Self {
            service: fields.get("service")?,
            subset: fields.get("servicesubset")?,
            datacenter: fields.get("datacenter")?,
        })
    }
}

impl FromJson<'_> for ResolverFailover {
    fn from_json(value: JsonField<'_>) -> Result<Self, FieldError> {
        let mut fields = RecordFields::from_json(value)?;
        let base = ResolverTarget::from_json(value)?;
        let in_datacenter = |dc| ResolverTarget { datacenter: Some(dc), ..base.clone() };
        let targets: Vec<ResolverTarget> = fields.get("targets")?;
        let datacenters: Vec<Datacenter> = fields.get("datacenters")?;
        let listed = match (targets.is_empty(), datacenters.is_empty()) {
            (false, _) => targets,
            (true, false) => datacenters.into_iter().map(in_datacenter).collect(),
            (true, true) => vec![base],
        };
        // Like Consul, accepts a target twice.
        let is_first = |(at, target): &(usize, &ResolverTarget)| !listed[..*at].contains(target);
        let targets =
            listed.iter().enumerate().filter(is_first).map(|(_, it)| it.clone()).collect();
        Ok(Self { targets, policy: FailoverPolicy::from_json(value)? })
    }
}

impl FromJson<'_> for FailoverPolicy {
    fn from_json(value: JsonField<'_>) -> Result<Self, FieldError> {
        let mut fields = RecordFields::from_json(value)?;
        let weights = by_datacenter(fields.get("weights")?).map_err(|it| it.in_field("Weights"))?;
        let sizes =
            by_datacenter(fields.get("normalsize")?).map_err(|it| it.in_field("NormalSize"))?;
        let mode =
            FailoverMode::from_settings(fields.get("spill")?, fields.get("bycapacity")?, weights);
        Ok(Self {
            min_healthy: fields.get("minhealthy")?,
            hold_down: fields.get::<Option<_>>("holddown")?.unwrap_or(HOLD_DOWN),
            returns: fields.get("return")?,
            return_healthy: fields.get::<Option<_>>("returnhealthy")?.unwrap_or_default(),
            return_over: fields.get("returnover")?,
            on_errors: fields.get("onerrors")?,
            scale_in_delay: fields.get::<Option<_>>("scaleindelay")?.unwrap_or(SCALE_IN_DELAY),
            normal_sizes: sizes,
            mode: mode.map_err(FieldError::new)?,
            ..Self::default()
        })
    }
}

fn by_datacenter(numbers: BTreeMap<Text, u64>) -> Result<BTreeMap<Datacenter, u32>, FieldError> {
    let entry = |(name, number): (Text, u64)| {
        let dc = Datacenter::new(&name).map_err(FieldError::new)?;
        Ok((dc, u32::try_from(number).unwrap_or(u32::MAX)))
    };
    numbers.into_iter().map(entry).collect()
}

impl FromJson<'_> for ReturnMode {
    fn from_json(value: JsonField<'_>) -> Result<Self, FieldError> {
        match &*Text::from_json(value)? {
            "" => Ok(ReturnMode::default()),
            name => Self::from_name(name).ok_or_else(|| value.mismatch("\"auto\" or \"manual\"")),
        }
    }
}

impl FromJson<'_> for ErrorResponse {
    fn from_json(value: JsonField<'_>) -> Result<Self, FieldError> {
        let expected = "\"off\", \"report\" or \"move\"";
        match &*Text::from_json(value)? {
            "" => Ok(ErrorResponse::default()),
            name => Self::from_name(name).ok_or_else(|| value.mismatch(expected)),
        }
    }
}

impl FromJson<'_> for Percentage {
    fn from_json(value: JsonField<'_>) -> Result<Self, FieldError> {
        let text = Text::from_json(value)?;
        Self::parse(&text).ok_or_else(|| value.mismatch("a percentage such as \"80%\""))
    }
}

impl FromJson<'_> for Datacenter {
    fn from_json(value: JsonField<'_>) -> Result<Self, FieldError> {
        Datacenter::new(Text::from_json(value)?).map_err(FieldError::new)
    }
}

impl FromJson<'_> for MinHealthy {
    fn from_json(value: JsonField<'_>) -> Result<Self, FieldError> {
        let expected = "a number of at least 1, or a percentage from \"1%\" to \"100%\"";
        match value.json {
            Value::Null => Ok(MinHealthy::default()),
            given => MinHealthy::of(given).ok_or_else(|| value.mismatch(expected)),
        }
    }
}

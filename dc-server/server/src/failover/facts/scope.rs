//! Scopes: the parts of a service that callers select with a subset, tags or a filter. Pure functions.
//!
//! A scope that is in use follows the same rules as a whole service. Its sizes and ceilings are in the records of the
//! service, under the names of its own targets:
//!
//! ```text
//! db in dc1                  the whole service
//! db in dc1\0tag primary     a scope
//! ```

use std::collections::BTreeSet;

use api::{
    catalog::{TargetSelection, Text, fold},
    config_entry::ConfigEntries,
    filter,
};
use state::{
    ReplicatedState,
    catalog::FoldedKey,
    sizes::{InstanceFilter, LookupScope},
};
use topology::Datacenter;

use super::subject::{FailoverSubject, ServiceSubject};

/// Separates the target from the scope in a name. Service and datacenter names cannot contain it,
/// and scope descriptions escape it.
const SEPARATOR: char = '\0';

/// Returns the scope of a lookup. The default subset is the same as the whole service, and neither the order nor the letter
/// case of tags matters.
pub(crate) fn of(lookup: &ServiceSubject, state: &ReplicatedState) -> LookupScope {
    let is_other = |subset: &Text| {
        let resolver = state.config_entries().resolver(&lookup.name);
        resolver.is_none_or(|resolver| resolver.default_subset.as_ref() != Some(subset))
    };
    let mut filter = lookup.filter.clone();
    if let Some(InstanceFilter { tags, .. }) = filter.as_deref_mut() {
        *tags = BTreeSet::from_iter(tags.iter().map(fold)).into_iter().collect();
    }
    LookupScope { subset: lookup.target.subset.clone().filter(is_other), filter }
}

/// Returns the plain lookup of a scope.
pub(crate) fn subject(service: &Text, scope: &LookupScope) -> FailoverSubject {
    FailoverSubject::Service(ServiceSubject {
        name: service.clone(),
        target: TargetSelection { subset: scope.subset.clone(), ..TargetSelection::default() },
        filter: scope.filter.clone(),
        ..ServiceSubject::default()
    })
}

/// Describes a scope, such as `tag primary`; empty for the whole service.
pub(crate) fn describe(scope: &LookupScope) -> String {
    if *scope == LookupScope::default() {
        return String::new();
    }
    subject(&Text::default(), scope).to_string()
}

/// Returns the name of a target in the records. `scope` is the description.
pub(crate) fn target_name(target: Text, scope: &str) -> Text {
    if scope.is_empty() { target } else { format!("{target}{SEPARATOR}{scope}").into() }
}

/// Returns the description of the scope in the name of a target.
pub(crate) fn scope_of(name: &str) -> &str {
    name.split_once(SEPARATOR).map_or("", |(_, scope)| scope)
}

/// Returns the datacenter in the name of a target.
pub(crate) fn datacenter_of(name: &str) -> &str {
    let target = name.split_once(SEPARATOR).map_or(name, |(target, _)| target);
    target.rsplit_once(' ').map_or("", |(_, dc)| dc)
}

/// Returns whether a name is that of the target in `dc` for the lookups of a whole service, which may be its default subset.
pub(crate) fn is_whole_target(name: &str, service: &Text, dc: &Datacenter) -> bool {
    let rest = name.strip_prefix(&*fold(service));
    rest.is_some_and(|rest| rest.starts_with([' ', ',']))
        && scope_of(name).is_empty()
        && datacenter_of(name) == dc.as_str()
}

/// Returns the services and the names of the targets in `home` whose return needs the permission of an operator if
/// it is manual.
pub(crate) fn local_waits<'a>(
    state: &'a ReplicatedState,
    home: &'a Datacenter,
) -> impl Iterator<Item = (&'a FoldedKey, &'a Text)> {
    state.failovers().all().flat_map(move |(service, record)| {
        let waiting = record.ceilings.iter().filter(|stored| stored.awaits_permission());
        let local = waiting.filter(move |stored| datacenter_of(&stored.target) == home.as_str());
        local.map(move |stored| (service, &stored.target))
    })
}

/// Returns whether the filter of a scope has regular expressions. They take too long for the threads that serve requests.
pub(crate) fn is_slow(scope: &LookupScope) -> bool {
    scope.filter.as_ref().is_some_and(|selection| filter::has_patterns(&selection.expression))
}

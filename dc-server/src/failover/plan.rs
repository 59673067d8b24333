//! Determines the targets of a lookup: the requested instances and their substitutes. Pure
//! functions.
//!
//! A service-resolver can redirect a lookup, select a subset and define failover targets. Without
//! failover settings in the resolver, the server's default policy applies.

use std::{borrow::Cow, time::Duration};

use api::{
    catalog::{
        AnswerFormat, CatalogLookup, LookupSubject, PreparedQueryRun, Selection, TargetSelection,
        Text,
    },
    config_entry::{ConfigEntries, ServiceResolver, ServiceTarget},
    failover_policy::{DatacenterPreference, FailoverPolicy},
    prepared_query::QuerySpec,
};
use state::{catalog::fold, config_entries::ConfigEntryTable};
use topology::Datacenter;

/// Sorts by distance from the node that has the address of the client.
pub const NEAR_CLIENT: &str = "_ip";

/// Instances of a service in one datacenter.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FailoverTarget {
    /// `None` for the local datacenter.
    pub dc: Option<Datacenter>,
    pub service: Text,
    pub selection: Selection,
    /// Whether instances with warnings are excluded.
    pub only_passing: bool,
}

/// The targets of a lookup and the policy to choose among them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FailoverPlan {
    pub policy: FailoverPolicy,
    /// The requested target first, then its substitutes in order of preference.
    pub targets: Vec<FailoverTarget>,
}

/// Tells whether a resolver or a default policy applies to a service.
pub fn has_policy(
    entries: &ConfigEntryTable,
    default: Option<&FailoverPolicy>,
    service: &str,
) -> bool {
    default.is_some() || entries.resolver(service).is_some()
}

/// Plans a lookup of a service. `nearest` returns up to the given number of other datacenters, the
/// nearest first.
pub fn plan(
    entries: &ConfigEntryTable,
    default: Option<&FailoverPolicy>,
    home: &Datacenter,
    start: ServiceTarget,
    nearest: impl FnOnce(usize) -> Vec<Datacenter>,
) -> FailoverPlan {
    let (requested, resolver) = start.resolve(entries);
    let local = target(home, &requested, resolver);
    let failover = resolver.and_then(|it| it.failover(requested.subset.as_deref()));
    if let Some(failover) = failover {
        let others = failover.targets.iter().map(|other| {
            let (step, resolver) = requested.follow(other).resolve(entries);
            target(home, &step, resolver)
        });
        let targets = deduplicate([local].into_iter().chain(others));
        return FailoverPlan { policy: failover.policy.clone(), targets };
    }
    let policy = default.cloned().unwrap_or_default();
    let dcs = match (default.map(|it| &it.to), &local.dc) {
        // The resolver redirects to this datacenter on purpose, so the default policy does not
        // apply.
        (None, _) | (_, Some(_)) => Vec::new(),
        (Some(DatacenterPreference::These(dcs)), None) => dcs.clone(),
        (Some(DatacenterPreference::Nearest(limit)), None) => nearest(*limit),
    };
    let others = dcs.into_iter().filter(|dc| dc != home);
    let others =
        others.map(|dc| FailoverTarget { dc: Some(dc), ..local.clone() }).collect::<Vec<_>>();
    FailoverPlan { policy, targets: deduplicate([local].into_iter().chain(others)) }
}

/// Plans the run of a prepared query.
pub fn plan_query(
    query: &QuerySpec,
    home: &Datacenter,
    nearest: impl FnOnce(usize) -> Vec<Datacenter>,
) -> FailoverPlan {
    let QuerySpec { service, selection, datacenters, .. } = query.clone();
    let local = FailoverTarget { dc: None, service, selection, only_passing: false };
    let others = nearest(query.nearest).into_iter().chain(datacenters);
    let others = others.filter(|dc| dc != home);
    let others =
        others.map(|dc| FailoverTarget { dc: Some(dc), ..local.clone() }).collect::<Vec<_>>();
    // As in Consul, the local datacenter answers again as soon as it has any instance.
    let policy = FailoverPolicy { hold_down: Duration::ZERO, ..FailoverPolicy::default() };
    FailoverPlan { policy, targets: deduplicate([local].into_iter().chain(others)) }
}

fn target(
    home: &Datacenter,
    step: &ServiceTarget,
    resolver: Option<&ServiceResolver>,
) -> FailoverTarget {
    let subset = step.subset.as_ref().and_then(|name| resolver?.subsets.get(name));
    FailoverTarget {
        dc: step.dc.clone().filter(|dc| dc != home),
        service: step.service.clone(),
        selection: Selection {
            filter: subset.map_or_else(Text::default, |subset| subset.filter_text.clone()),
            ..Selection::default()
        },
        only_passing: subset.is_some_and(|subset| subset.only_passing),
    }
}

fn deduplicate(targets: impl Iterator<Item = FailoverTarget>) -> Vec<FailoverTarget> {
    let mut all = Vec::new();
    for target in targets {
        if !all.contains(&target) {
            all.push(target);
        }
    }
    all
}

impl FailoverTarget {
    /// All instances of a service in the local datacenter.
    pub fn local(service: Text) -> Self {
        Self { dc: None, service, selection: Selection::default(), only_passing: false }
    }

    /// Returns the name in records and messages, such as `web in dc2`.
    pub fn name(&self, home: &Datacenter) -> Text {
        let dc = self.dc.as_ref().unwrap_or(home);
        let passing = if self.only_passing { ", only passing" } else { "" };
        let service = fold(&self.service);
        match &*self.selection.filter {
            "" => format!("{service}{passing} in {dc}").into(),
            filter => format!("{service} ({filter}){passing} in {dc}").into(),
        }
    }

    /// Converts a lookup or the run of a query to a lookup of this target. With `wan`, instances in
    /// other datacenters are shown with their WAN addresses. Substitutes must pass all checks,
    /// unless a query says otherwise.
    pub fn lookup<'a>(
        &self,
        request: &'a CatalogLookup,
        is_substitute: bool,
        wan: bool,
    ) -> Cow<'a, CatalogLookup> {
        if !is_substitute && self.is_plain_lookup_of(&request.subject) {
            return Cow::Borrowed(request);
        }
        let mut lookup = request.clone();
        lookup.selection.target = TargetSelection::default();
        if let LookupSubject::Query(run) = &request.subject {
            lookup.subject =
                LookupSubject::Health { service: self.service.clone(), passing: false };
            let wan = request.selection.wan || (self.dc.is_some() && wan);
            let near = self.near(run, &request.selection.near);
            lookup.selection = Selection { near, wan, ..self.selection.clone() };
            return Cow::Owned(lookup);
        }
        if let LookupSubject::Health { service, passing } = &mut lookup.subject {
            *service = self.service.clone();
            *passing |= is_substitute || self.only_passing;
        }
        let selection = &mut lookup.selection;
        selection.wan |= self.dc.is_some() && wan;
        let local = &self.selection.filter;
        selection.filter = match (&*selection.filter, &**local) {
            (_, "") => selection.filter.clone(),
            ("", _) => local.clone(),
            (request, local) => format!("({request}) and ({local})").into(),
        };
        Cow::Owned(lookup)
    }

    /// Tells whether the request can be used unchanged.
    fn is_plain_lookup_of(&self, subject: &LookupSubject) -> bool {
        let local = self.dc.is_none() && !self.only_passing && self.selection.filter.is_empty();
        local
            && matches!(subject, LookupSubject::Health { service, .. } if *service == self.service)
    }

    /// Returns the lookup that counts the target's instances.
    pub fn count_lookup(&self) -> CatalogLookup {
        let subject = LookupSubject::Health { service: self.service.clone(), passing: false };
        CatalogLookup { subject, selection: self.selection.clone(), format: AnswerFormat::Json }
    }

    /// Returns the node to sort by distance from. Nodes of the local datacenter have no distance to
    /// those of another one.
    fn near(&self, run: &PreparedQueryRun, requested: &Text) -> Text {
        let near = if requested.is_empty() { &self.selection.near } else { requested };
        match &**near {
            _ if self.dc.is_some() => Text::default(),
            "_agent" => run.agent.clone(),
            // The client's address belongs to no node.
            NEAR_CLIENT => Text::default(),
            _ => near.clone(),
        }
    }
}

#[cfg(test)]
mod tests;

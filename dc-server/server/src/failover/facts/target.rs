//! A target: the instances of a service in one datacenter, and the lookups that count and read them.

use std::borrow::Cow;

use api::catalog::{
    AnswerFormat, CatalogLookup, CheckStatus, LookupSubject, PreparedQueryRun, Selection,
    TargetSelection, Text, fold,
};
use state::sizes::InstanceFilter;
use topology::{Datacenter, letter_case::is_same_name};

use super::view::FederationView;

/// The value of `near` that sorts instances by distance from the node that has the client's address.
pub const NEAR_CLIENT: &str = "_ip";

/// Instances of a service in one datacenter.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FailoverTarget {
    /// The datacenter of the instances; `None` for the callers' own datacenter.
    pub dc: Option<Datacenter>,
    pub service: Text,
    pub selection: Selection,
    /// Whether instances with warnings are excluded.
    pub only_passing: bool,
}

impl FailoverTarget {
    /// Returns the target with all instances of a service in the callers' datacenter. Its
    /// `count_lookup` names no datacenter, so that lookup can count the service in any datacenter.
    pub fn local(service: Text) -> Self {
        Self { dc: None, service, selection: Selection::default(), only_passing: false }
    }

    pub fn datacenter<'a>(&'a self, view: &'a FederationView) -> &'a Datacenter {
        self.dc.as_ref().unwrap_or(view.home())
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

    /// Tells whether the instances of this target, which are in `dc`, are shown with their WAN
    /// addresses. If the request has `wan_outside_of`, they are unless that field names `dc`.
    /// Otherwise the request's `wan` selects WAN addresses for all targets, and `translate_wan`,
    /// this server's `translate_wan_addrs`, for remote targets.
    pub fn shows_wan(&self, request: &Selection, dc: &Datacenter, translate_wan: bool) -> bool {
        match &request.wan_outside_of {
            Some(own) => own != dc,
            None => request.wan || (self.dc.is_some() && translate_wan),
        }
    }

    /// Converts a lookup or the run of a query to a lookup of this target. With `wan`, instances
    /// are shown with their WAN addresses. `worst_status` limits the checks of the instances, but a
    /// prepared query keeps its own rule.
    pub fn lookup<'a>(
        &self,
        request: &'a CatalogLookup,
        worst_status: Option<CheckStatus>,
        wan: bool,
    ) -> Cow<'a, CatalogLookup> {
        if worst_status.is_none()
            && wan == request.selection.wan
            && self.is_plain_lookup_of(&request.subject)
        {
            return Cow::Borrowed(request);
        }

        let mut lookup = request.clone();
        lookup.selection.target = TargetSelection::default();
        if let LookupSubject::Query(run) = &request.subject {
            lookup.subject =
                LookupSubject::Health { service: self.service.clone(), passing: false };
            let near = self.near(run, &request.selection.near);
            lookup.selection = Selection { near, wan, ..self.selection.clone() };
            return Cow::Owned(lookup);
        }

        if let LookupSubject::Health { service, passing } = &mut lookup.subject {
            *service = self.service.clone();
            *passing |= worst_status == Some(CheckStatus::Passing) || self.only_passing;
        }
        let selection = &mut lookup.selection;
        selection.wan = wan;
        if worst_status == Some(CheckStatus::Warning) {
            selection.worst_status = worst_status;
        }
        selection.filter = both_filters(&selection.filter, &self.selection.filter);
        Cow::Owned(lookup)
    }

    /// Tells whether `subject` is a health lookup of a service, and this target has exactly the
    /// local instances of that service.
    fn is_plain_lookup_of(&self, subject: &LookupSubject) -> bool {
        matches!(subject, LookupSubject::Health { service, .. } if self.is_all_of(service))
    }

    /// Tells whether the target consists of exactly the local instances of `service`, without a subset.
    pub fn is_all_of(&self, service: &str) -> bool {
        let is_whole = !self.only_passing && self.selection.filter.is_empty();
        self.dc.is_none() && is_whole && is_same_name(service, &self.service)
    }

    /// Returns the lookup that counts the target's instances, or those that match a filter.
    pub fn count_lookup(&self, filter: Option<&InstanceFilter>) -> CatalogLookup {
        let subject = LookupSubject::Health { service: self.service.clone(), passing: false };
        let mut selection = self.selection.clone();
        filter.into_iter().for_each(|filter| narrow(&mut selection, filter));
        CatalogLookup { subject, selection, format: AnswerFormat::Json }
    }

    /// Returns the node from which a prepared query sorts this target's instances by distance; empty for no
    /// sorting. Remote targets are never sorted, because distances between nodes of different datacenters are
    /// not known.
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

/// Adds the conditions of a filter to a selection.
pub(crate) fn narrow(selection: &mut Selection, filter: &InstanceFilter) {
    selection.tags.extend(filter.tags.iter().cloned());
    selection.node_meta.extend(filter.node_meta.clone());
    selection.filter = both_filters(&filter.expression, &selection.filter);
}

fn both_filters(one: &Text, other: &Text) -> Text {
    match (&**one, &**other) {
        (_, "") => one.clone(),
        ("", _) => other.clone(),
        _ => format!("({one}) and ({other})").into(),
    }
}

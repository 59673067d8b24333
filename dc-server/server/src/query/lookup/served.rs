//! The catalog as callers see it: the instances of services that have failed over are replaced by those
//! that answer their lookups. For load balancers that read lists of services or checks.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use api::{
    acl::Authorizer,
    catalog::{CatalogLookup, LookupSubject, Presentation, Text, Trust, fold},
    rpc::RpcError,
};
use bytes::Bytes;
use state::{catalog::FoldedKey, view::CurrentState};
use topology::{Datacenter, letter_case::is_same_name};

use super::{
    InstancePortion, PlacedCheck, PlacedInstance, RecordSelector, ServiceTags, checks, has_meta,
    instances, names, prefer_confirmed, shown_check, shown_instances,
};
use crate::query::{CATALOG, json::catalog as json, visibility::Visibility};

/// The catalog of a datacenter, and what the token permits there.
pub struct VisibleCatalog {
    pub dc: Datacenter,
    pub state: Arc<CurrentState>,
    pub authorizer: Arc<Authorizer>,
}

/// The instances of one datacenter that answer the lookups of a service.
pub struct ServedPart {
    pub catalog: VisibleCatalog,
    /// The lookup of a service's health that returns them.
    pub lookup: CatalogLookup,
    pub portion: InstancePortion,
    pub trust: Trust,
}

pub struct ServedCatalog {
    /// The catalog of the callers' datacenter.
    pub home: VisibleCatalog,
    /// The instances that answer for each service that has failed over, by the name that callers ask for.
    pub moved: BTreeMap<Text, Vec<ServedPart>>,
}

/// The JSON of an answer.
pub struct ServedBody {
    /// Lists that have to be joined; a single object for the names of services.
    pub parts: Vec<Bytes>,
    /// Whether the client learns that records were hidden.
    pub is_filtered: bool,
}

/// A [`ServedPart`] with its visible instances that match a request.
struct FoundPart<'a> {
    name: &'a Text,
    instances: Vec<PlacedInstance<'a>>,
    selector: RecordSelector<'a>,
    view: json::CatalogView<'a>,
}

impl ServedCatalog {
    /// Answers a request for the names of services, the instances of one, or the checks in a state.
    pub fn body(&self, request: &CatalogLookup) -> Result<ServedBody, RpcError> {
        let VisibleCatalog { dc, state, authorizer } = &self.home;
        let visibility = Visibility::new(authorizer, &CATALOG);
        let selector = RecordSelector::new(state, dc, request, &visibility)?;

        let named =
            self.moved.iter().flat_map(|(name, parts)| parts.iter().map(move |part| (name, part)));
        let all: Vec<_> = named
            .map(|(name, part)| (name, part, Visibility::new(&part.catalog.authorizer, &CATALOG)))
            .collect();
        let found = all.iter().map(|(name, part, shown)| part.find(name, request, shown));
        let found = found.collect::<Result<Vec<_>, _>>()?;

        let moved: BTreeSet<FoldedKey> = self.moved.keys().map(fold).collect();
        let stays = |name: &str| !moved.contains(&fold(&name.into()));
        let view = json::CatalogView::new(dc, Presentation::default());
        let parts = match &request.subject {
            LookupSubject::Service(name) if stays(name) => {
                vec![json::instances(view, &instances(state.catalog(), name, &selector, |_| true))]
            }
            LookupSubject::Service(_) => found.iter().map(FoundPart::instances_body).collect(),
            LookupSubject::Services => {
                let mut names = names(state.catalog(), &selector);
                names.retain(|name, _| stays(name));
                found.iter().for_each(|part| part.add_tags(&mut names));
                vec![json::names(&names)]
            }
            subject => {
                let mut local = checks(state.catalog(), subject, &selector);
                local.retain(|(_, check)| stays(&check.value.service_name));
                let remote =
                    found.iter().map(|part| json::checks(part.view, &part.checks(subject)));
                [json::checks(view, &local)].into_iter().chain(remote).collect()
            }
        };

        let selectors = found.iter().map(|part| &part.selector);
        selectors.chain([&selector]).try_for_each(|it| it.filter.check_work())?;
        let is_filtered =
            visibility.is_filtered() || all.iter().any(|(_, _, shown)| shown.is_filtered());
        Ok(ServedBody { parts, is_filtered })
    }
}

impl ServedPart {
    fn find<'a>(
        &'a self,
        name: &'a Text,
        request: &'a CatalogLookup,
        visibility: &'a Visibility<'a>,
    ) -> Result<FoundPart<'a>, RpcError> {
        let VisibleCatalog { dc, state, .. } = &self.catalog;
        let mut found = Vec::new();
        if let LookupSubject::Health { service, passing } = &self.lookup.subject {
            let selector = RecordSelector::new(state, dc, &self.lookup, visibility)?;
            let checks = self.portion.checks;
            found = shown_instances(state.catalog(), service, &selector, *passing, checks);
            prefer_confirmed(&mut found, self.trust);
            selector.filter.check_work()?;
        }

        let presentation = Presentation {
            wan: self.lookup.selection.wan,
            weight: self.portion.apply(&mut found),
            qualifies_nodes: self.portion.qualifies_nodes,
        };
        let view = json::CatalogView::new(dc, presentation);
        let selector = RecordSelector::new(state, dc, request, visibility)?;
        Ok(FoundPart { name, instances: found, selector, view })
    }
}

impl<'a> FoundPart<'a> {
    fn selected(&self) -> impl Iterator<Item = PlacedInstance<'a>> {
        self.instances
            .iter()
            .copied()
            .filter(|it| self.selector.is_terminating(it) || self.selector.is_selected(it))
    }

    fn instances_body(&self) -> Bytes {
        json::instances(self.view, &Vec::from_iter(self.selected()))
    }

    /// Adds the tags of the instances to `names`. Skips instances of another service, because load
    /// balancers derive routes from tags, and these routes must not exist twice.
    fn add_tags(&self, names: &mut ServiceTags<'a>) {
        let services = self.selected().map(|(_, instance)| &instance.service().value);
        for service in services.filter(|it| is_same_name(&it.name, self.name)) {
            names.entry(self.name).or_default().extend(&service.tags);
        }
    }

    /// Returns the checks of the instances, without the checks of their nodes. If a resolver leads
    /// to another service, the checks are listed under that service instead.
    fn checks(&self, subject: &LookupSubject) -> Vec<PlacedCheck<'a>> {
        let RecordSelector { selection, filter, visibility, .. } = &self.selector;
        let of_instance = |&(host, instance): &PlacedInstance<'a>| {
            host.checks_of(instance).map(move |check| (host, check))
        };
        let is_listed = |placed @ (host, check): &PlacedCheck<'a>| {
            let is_in_state = match subject {
                LookupSubject::State(Some(status)) => check.value.status == *status,
                _ => true,
            };
            is_in_state
                && is_same_name(&check.value.service_name, self.name)
                && visibility.shows_check(placed)
                && has_meta(host, selection)
                && filter.matches(&shown_check(host, &check.value))
        };
        self.instances.iter().flat_map(of_instance).filter(is_listed).collect()
    }
}

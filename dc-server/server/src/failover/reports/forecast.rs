//! Where lookups go now, and where they would go if some datacenters were lost or drained: the same
//! decision on three views. Pure functions.
//!
//! ```text
//! each datacenter        services, used lookups ─▶ decision ─▶ now, then (lost), drained
//! contacted datacenter   forecasts of all datacenters, available instances ─▶ report
//! ```

mod load;
mod pending_return;
pub mod report;
pub(super) mod shortage;
mod unconfirmed;

use std::collections::{BTreeMap, BTreeSet};

use answers::forecast::{
    AnsweringInstances, Answers, DrainedAnswer, FailedPath, Shortage, TargetCeiling,
};
use api::{
    acl::{Access, Resource},
    catalog::{TargetSelection, Text, fold},
    config_entry::{ConfigEntries, SERVICE_ROUTER, SERVICE_SPLITTER},
    discovery_chain::{ChainRequest, ChainTarget, Route, compile::compile},
    rpc::RpcError,
};
use serde::{Deserialize, Serialize};
use state::catalog::FoldedKey;
use topology::{Datacenter, letter_case::is_same_name};

use crate::{
    context::access::{HIDDEN, engine::RequestAccess},
    failover::{
        decision::{Decision, candidate::Targets, decide, shares::percent},
        facts::{scope, subject::FailoverSubject, target::FailoverTarget, view::FederationView},
    },
};

/// Where the lookups of clients in one datacenter go.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct DatacenterForecast {
    pub datacenter: Datacenter,
    /// The services that are registered in this datacenter or reached through a policy, sorted by name.
    pub services: Vec<ServiceForecast>,
    /// Lookups that are in use, and differ from the lookups of their whole service: now, after the loss or after the drain.
    #[serde(default)]
    pub lookups: Vec<ServiceForecast>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ServiceForecast {
    pub service: Text,
    /// Number of instances in the datacenter of the clients, healthy or not.
    pub registered: usize,
    /// Whether a resolver redirects to instances that cannot be reached.
    #[serde(skip)]
    pub is_redirected_to_lost: bool,
    /// Whether an answer needs instances that warn, which callers with `?passing` do not get.
    #[serde(skip)]
    pub needs_warnings: bool,
    #[serde(flatten)]
    pub answers: Answers,
}

/// The sum of the weights of the instances without a critical check, by service and datacenter.
pub type AvailableWeights = BTreeMap<Text, BTreeMap<Datacenter, u64>>;

/// The services that a forecast covers.
#[derive(Debug, Clone, Copy)]
pub enum Services<'a> {
    All,
    /// One service. Its forecast lists the sizes of all its targets.
    One(&'a Text),
    /// The listed services, by their names in lower case.
    These(&'a BTreeMap<FoldedKey, Text>),
}

/// Returns where the lookups of the view's callers go now, and would go if the `lost` datacenters
/// were lost or drained. `used` are the recent lookups of these callers
/// with tags, subsets, queries and the like; each is only listed if the forecast of
/// its whole service does not hold for it.
pub fn forecast(
    view: &FederationView,
    wanted: Services<'_>,
    used: &[FailoverSubject],
    lost: &[Datacenter],
) -> Result<DatacenterForecast, RpcError> {
    let changed = (!lost.is_empty()).then(|| (view.assume_lost(lost), view.assume_drained(lost)));
    let views = Views { now: view, changed, lists_all_sizes: matches!(wanted, Services::One(_)) };

    let mut services: BTreeMap<String, ServiceForecast> = BTreeMap::new();
    let mut lookups = Vec::new();
    let is_home_lost = lost.contains(view.home());
    for name in &wanted.names(view) {
        let mut forecast = views.whole_service(name)?;
        if is_home_lost {
            let answers = &mut forecast.answers;
            answers.fixed_callers = view.has_local_callers(name, "fixed")?;
            answers.local_callers =
                answers.fixed_callers || view.has_local_callers(name, "true")?;
        }
        if forecast.has_instances() {
            if !forecast.answers.proxies {
                lookups.extend(views.only_passing(&FailoverSubject::service(name), &forecast)?);
            }
            services.insert(name.to_lowercase(), forecast);
        }
    }

    for subject in used.iter().chain(&unused_scopes(view, used)) {
        if subject.as_service().is_some_and(|lookup| !wanted.contains(&lookup.name)) {
            continue;
        }

        // The query or the subset may have been deleted.
        let Ok(Some(mut lookup)) = views.subject(subject) else { continue };
        let key = lookup.service.to_lowercase();
        // A query is not listed if the forecast of its whole service holds for it.
        if let Some(whole) = services.get_mut(&key) {
            whole.answers.queried |= lookup.answers.queried;
        }

        let whole = services.get(&key);
        let is_wanted = wanted.contains(&lookup.service);
        if is_wanted {
            lookups.extend(views.only_passing(subject, &lookup)?);
        }
        if is_wanted && whole.is_none_or(|whole| differs(subject, &lookup.answers, &whole.answers))
        {
            lookup.service = whole.map_or(lookup.service, |whole| whole.service.clone());
            lookup.answers.lookup = subject.to_string();
            lookups.push(lookup);
        }
    }

    // Remove duplicates: a lookup with `?passing` that was added above may also be among the used lookups.
    let mut listed = BTreeSet::new();
    lookups.retain(|lookup| {
        listed.insert((lookup.service.to_lowercase(), lookup.answers.lookup.clone()))
    });

    let services = services.into_values().collect();
    Ok(DatacenterForecast { datacenter: view.home().clone(), services, lookups })
}

/// Adds up the weights of the instances without a critical check in each datacenter.
pub fn available_weights(
    view: &FederationView,
    wanted: Services<'_>,
) -> Result<AvailableWeights, RpcError> {
    let mut weights = AvailableWeights::new();
    for name in wanted.names(view) {
        let lookup = FailoverTarget::local(name.clone()).count_lookup(None);
        for dc in view.datacenters() {
            let count = view.count(&dc.name, &lookup)?;
            if count.available > 0 {
                let by_datacenter = weights.entry(name.clone()).or_default();
                by_datacenter.insert(dc.name.clone(), count.available_weight);
            }
        }
    }
    Ok(weights)
}

/// Returns where one lookup goes now; `None` for a prepared query that does not exist.
pub(super) fn of_lookup(
    view: &FederationView,
    subject: &FailoverSubject,
) -> Result<Option<ServiceForecast>, RpcError> {
    Views { now: view, changed: None, lists_all_sizes: false }.subject(subject)
}

impl Services<'_> {
    fn names(self, view: &FederationView) -> BTreeSet<Text> {
        match self {
            Self::All => view.service_names(),
            Self::One(name) => BTreeSet::from([name.clone()]),
            Self::These(names) => names.values().cloned().collect(),
        }
    }

    fn contains(self, service: &Text) -> bool {
        match self {
            Self::All => true,
            Self::One(name) => is_same_name(name, service),
            Self::These(names) => names.contains_key(&fold(service)),
        }
    }
}

impl DatacenterForecast {
    pub(crate) fn shortages(&mut self) -> impl Iterator<Item = &mut Shortage> {
        let all = self.services.iter_mut().chain(&mut self.lookups);
        all.flat_map(|lookup| &mut lookup.answers.shortages)
    }

    /// Removes the services and instances that a token may not read. Returns whether any were removed.
    pub fn retain_visible(&mut self, access: &RequestAccess) -> bool {
        let mut has_hidden = false;
        let home = &self.datacenter;
        let mut retain = |forecast: &mut ServiceForecast| {
            let is_visible = access.may_read_service(home, &forecast.service);
            has_hidden |= !is_visible || hide(&mut forecast.answers, &forecast.service, access);
            is_visible && forecast.has_instances()
        };

        self.services.retain_mut(&mut retain);
        self.lookups.retain_mut(&mut retain);
        has_hidden
    }
}

/// Removes the instances that a token may not read in their own datacenter, and returns whether there were any. Also hides
/// failing checks and the errors of failed paths, unless the token may read all nodes.
pub(super) fn hide(answers: &mut Answers, service: &Text, access: &RequestAccess) -> bool {
    let mut has_hidden = false;
    let mut is_visible = |dc: &Datacenter, service: &Text| {
        let visible = access.may_read_service(dc, service);
        has_hidden |= !visible;
        visible
    };

    answers.failed_paths.retain(|path| is_visible(&path.datacenter, &path.service));
    answers.unconfirmed.retain(|group| is_visible(&group.datacenter, &group.service));
    answers.shortages.retain(|shortage| is_visible(&shortage.datacenter, &shortage.service));
    if !access.here().allows_all(Resource::Node, Access::Read) {
        answers.shortages.iter_mut().for_each(|shortage| shortage.checks.clear());
        answers.failed_paths.iter_mut().for_each(|path| HIDDEN.clone_into(&mut path.error));
    }
    let drained = answers.drained.as_mut().map(|drained| &mut drained.instances);
    for groups in [&mut answers.now, &mut answers.then].into_iter().chain(drained) {
        groups.retain(|group| is_visible(&group.datacenter, &group.service));
    }

    answers.ceilings.retain(|ceiling| is_visible(&ceiling.datacenter, service));
    answers.sizes.retain(|size| is_visible(&size.datacenter, &size.service));
    answers.overload.take_if(|overload| !is_visible(&overload.datacenter, service));
    let pending = &mut answers.pending_return;
    pending.take_if(|pending| !pending.incomplete.iter().all(|dc| is_visible(dc, service)));
    has_hidden
}

impl ServiceForecast {
    /// Returns whether the service is worth listing: it has instances in the callers' datacenter or where its
    /// lookups go.
    fn has_instances(&self) -> bool {
        self.registered > 0
            || self.is_redirected_to_lost
            || self.answers.local_callers
            || !self.answers.now.is_empty()
            || !self.answers.then.is_empty()
            || !self.answers.unconfirmed.is_empty()
    }
}

/// Returns the lookups of the scopes that have records of their own, although no server remembers their use. They may
/// count for the alert, so the status must list them.
fn unused_scopes(view: &FederationView, used: &[FailoverSubject]) -> Vec<FailoverSubject> {
    let state = view.rules();
    let plain =
        used.iter().filter_map(FailoverSubject::as_service).filter(|lookup| !lookup.connect);
    let used = BTreeSet::from_iter(plain.map(|lookup| (&lookup.name, scope::of(lookup, state))));
    let stored = state
        .sizes()
        .all()
        .flat_map(|(name, sizes)| sizes.scopes.iter().map(move |scope| (name, scope.clone())));
    stored
        .filter(|entry| !used.contains(entry))
        .map(|(name, scope)| scope::subject(name, &scope))
        .collect()
}

/// Returns whether the forecast of the `whole` service does not hold for a lookup: it goes to other datacenters, or its
/// scope has other shares or waits, or has other instances that a loss would make take over.
pub(super) fn differs(subject: &FailoverSubject, lookup: &Answers, whole: &Answers) -> bool {
    let is_scoped = subject
        .as_service()
        .is_some_and(|service| service.filter.is_some() || service.target.subset.is_some());
    let shares = |answers: &Answers| Vec::from_iter(answers.now.iter().map(|group| group.share));
    let drained = lookup.drained.as_ref().map_or(&lookup.now, |drained| &drained.instances);
    let has_own_load =
        *drained != lookup.now && (lookup.now != whole.now || lookup.drained != whole.drained);
    let has_own_state = shares(lookup) != shares(whole)
        || lookup.pending_return.is_some() != whole.pending_return.is_some()
        || lookup.overload.is_some() != whole.overload.is_some();
    places(lookup) != places(whole) || (is_scoped && (has_own_state || has_own_load))
}

/// Returns the datacenters that answer now, after the loss, and after the drain.
fn places(answers: &Answers) -> [BTreeSet<&Datacenter>; 3] {
    let drained = answers.drained.as_ref().map_or(&[][..], |drained| &drained.instances);
    [&*answers.now, &answers.then, drained]
        .map(|all| all.iter().map(|group| &group.datacenter).collect::<BTreeSet<_>>())
}

struct Views<'a> {
    now: &'a FederationView,
    /// The view after the loss of the given datacenters, and the view after their drain; `None` if none are
    /// given.
    changed: Option<(FederationView, FederationView)>,
    /// Whether to count the substitutes for their sizes even if the requested target answers alone.
    lists_all_sizes: bool,
}

impl Views<'_> {
    /// Returns the forecast for the instances of a service, or the one for its proxies in the mesh
    /// if that matters more: if only proxies answer now, or if instances would remain after the
    /// loss while the proxies either would not remain, or follow a router or splitter.
    fn whole_service(&self, name: &Text) -> Result<ServiceForecast, RpcError> {
        let plain = self.subject(&FailoverSubject::service(name))?.unwrap_or_default();
        let proxies = FailoverSubject::proxies(name, TargetSelection::default());
        let routes = routes(self.now, name);

        // Most services have no proxies. One decision shows that, and a forecast needs three.
        let is_unanswered = |decision: Decision| decision.answering(self.now, false).is_empty();
        if routes.is_empty() && decide(self.now, &proxies)?.is_none_or(is_unanswered) {
            return Ok(plain);
        }

        let mut mesh = self.subject(&proxies)?.unwrap_or_default();
        if !routes.is_empty() {
            mesh.answers = self.routes(&routes)?;
        }

        let is_worse = mesh.answers.then.is_empty() || !routes.is_empty();
        let is_decisive =
            plain.answers.now.is_empty() || (is_worse && !plain.answers.then.is_empty());
        Ok(if is_decisive && !mesh.answers.now.is_empty() { mesh } else { plain })
    }

    /// Returns the forecast for the same lookup with `?passing` if the `plain` forecast does not hold for it. Servers do not
    /// remember all such lookups, so it must be assumed that a caller sends them.
    fn only_passing(
        &self,
        subject: &FailoverSubject,
        plain: &ServiceForecast,
    ) -> Result<Option<ServiceForecast>, RpcError> {
        if !plain.needs_warnings {
            return Ok(None);
        }
        let subject = subject.clone().with_passing(true);
        let mut forecast = self.subject(&subject)?;
        forecast.iter_mut().for_each(|forecast| forecast.answers.lookup = subject.to_string());
        Ok(forecast)
    }

    /// Adds up the forecasts for all targets of a service's routes. `then` is empty, which means unavailable,
    /// if any route would lose the instances of all its splits.
    fn routes(&self, routes: &[Route]) -> Result<Answers, RpcError> {
        let mut targets = BTreeMap::new();
        for split in routes.iter().flat_map(|route| &route.splits) {
            let ChainTarget { id, service, service_subset, datacenter, .. } = &split.target;
            let target = TargetSelection {
                subset: Some(service_subset.clone()).filter(|subset| !subset.is_empty()),
                dc: Some(datacenter.clone()),
                ..TargetSelection::default()
            };
            let forecast = self.subject(&FailoverSubject::proxies(service, target))?;
            targets.insert(id, forecast.unwrap_or_default().answers);
        }

        let would_fail = |route: &Route| {
            let mut of_splits =
                route.splits.iter().filter_map(|split| targets.get(&split.target.id));
            of_splits.clone().any(|target| !target.now.is_empty())
                && of_splits.all(|target| target.then.is_empty())
        };
        let then = add_up(targets.values().flat_map(|target| &target.then));
        let drained = || targets.values().filter_map(|target| target.drained.as_ref());

        Ok(Answers {
            lookup: String::new(),
            policy: targets.values().any(|target| target.policy),
            now: add_up(targets.values().flat_map(|target| &target.now)),
            reason: targets.values().map(|target| target.reason).max().unwrap_or_default(),
            moved: targets.values().map(|target| target.moved).max().unwrap_or(0),
            ceilings: targets.values().flat_map(|target| target.ceilings.clone()).collect(),
            sizes: targets.values().flat_map(|target| target.sizes.clone()).collect(),
            shortages: targets.values().flat_map(|target| target.shortages.clone()).collect(),
            overload: targets.values().find_map(|target| target.overload.clone()),
            failed_paths: targets.values().flat_map(|target| target.failed_paths.clone()).collect(),
            unconfirmed: targets.values().flat_map(|target| target.unconfirmed.clone()).collect(),
            pending_return: targets.values().find_map(|target| target.pending_return.clone()),
            then: if routes.iter().any(would_fail) { Vec::new() } else { then },
            drained: drained().map(|answer| answer.reason).max().map(|reason| DrainedAnswer {
                instances: add_up(drained().flat_map(|answer| &answer.instances)),
                reason,
            }),
            proxies: true,
            queried: false,
            local_callers: false,
            fixed_callers: false,
            history: None,
        })
    }

    /// Returns the forecast for one lookup; `None` for a prepared query that does not exist.
    fn subject(&self, subject: &FailoverSubject) -> Result<Option<ServiceForecast>, RpcError> {
        let view = self.now;
        let Some(decision) = decide(view, subject)? else { return Ok(None) };
        let named = subject.as_service().map(|lookup| &lookup.name);
        let service = named.unwrap_or(&decision.plan.targets[0].service).clone();
        let passing = subject.as_service().is_some_and(|lookup| lookup.passing);

        let now = decision.answering(view, passing);
        let mut then = now.clone();
        let mut drained = None;
        let mut needs_warnings = decision.with_warnings.is_some();
        let mut unconfirmed = unconfirmed::describe(view, &decision);
        if let Some((lost, assumed)) = &self.changed {
            // If the callers' own datacenter is lost, the callers are lost too, and nothing answers them.
            let decision =
                decide(lost, subject)?.filter(|_| lost.health(lost.home()).accepts_requests());
            if let Some(after_loss) = &decision {
                unconfirmed::add_substitutes(&mut unconfirmed, lost, after_loss);
            }
            let after_drain = decide(assumed, subject)?;
            needs_warnings |=
                decision.iter().chain(&after_drain).any(|changed| changed.with_warnings.is_some());
            then =
                decision.map(|after_loss| after_loss.answering(lost, passing)).unwrap_or_default();
            drained = after_drain.map(|after_drain| DrainedAnswer {
                instances: after_drain.answering(assumed, passing),
                reason: after_drain.reason,
            });
        }

        let all_targets =
            self.lists_all_sizes.then(|| Targets::new(view, &decision.plan, subject).all());
        let all_targets = all_targets.transpose()?;
        let sized = all_targets.as_ref().unwrap_or(&decision.candidates);
        let has_resolver = view.rules().config_entries().resolver(&service).is_some();
        let answers = Answers {
            lookup: String::new(),
            policy: match named {
                Some(_) => has_resolver || view.default_policy().is_some(),
                None => decision.plan.targets.len() > 1,
            },
            now,
            reason: decision.reason,
            moved: decision.moved,
            ceilings: target_ceilings(view, &decision),
            sizes: load::sizes(view, sized, &decision),
            shortages: shortage::describe(view, &decision),
            overload: load::overload(view, &decision),
            failed_paths: failed_paths(view, &decision),
            unconfirmed,
            pending_return: pending_return::describe(view, &decision),
            then,
            drained,
            proxies: subject.is_connect(),
            queried: decision.query.is_some(),
            local_callers: false,
            fixed_callers: false,
            history: None,
        };

        let all = FailoverTarget::local(service.clone()).count_lookup(None);
        let registered = view.count(view.home(), &all)?.total;
        let requested = decision.candidates[0].status;
        let is_redirected_to_lost = !requested.reachable && requested.count.total > 0;
        Ok(Some(ServiceForecast {
            service,
            registered,
            is_redirected_to_lost,
            needs_warnings,
            answers,
        }))
    }
}

fn target_ceilings(view: &FederationView, decision: &Decision) -> Vec<TargetCeiling> {
    let limited = decision.limited.iter().map(|(at, ceiling)| {
        let dc = decision.candidates[*at].target.datacenter(view);
        let reason = ceiling.reason();
        let percent = percent(ceiling.value());
        TargetCeiling { datacenter: dc.clone(), percent, reason, text: reason.about(dc) }
    });
    limited.collect()
}

fn failed_paths(view: &FederationView, decision: &Decision) -> Vec<FailedPath> {
    let failed = |FailoverTarget { dc, service, .. }: &FailoverTarget| {
        let datacenter = dc.clone()?;
        let failure = view.caller_limit(&datacenter, service)?.path.as_ref();
        let failure = failure.filter(|failure| !failure.is_doubtful)?;
        let error = &failure.error;
        let agents = failure.agents.join(", ");
        let error = match failure.agents.len() {
            0 => format!("{error}; lookups still use the path"),
            1 => format!(
                "{error}, from {agents}; lookups only skip the datacenter if two agents have path_checks.enabled"
            ),
            _ => format!("{error}, from {agents}"),
        };
        Some(FailedPath { datacenter, service: service.clone(), error })
    };
    let mut paths = Vec::from_iter(decision.plan.targets.iter().filter_map(failed));
    paths.dedup();
    paths
}

/// Returns the routes that the proxies of callers follow to a service; empty if the service has
/// neither a service-router nor a service-splitter.
fn routes(view: &FederationView, service: &Text) -> Vec<Route> {
    let entries = view.rules().config_entries();
    if [SERVICE_ROUTER, SERVICE_SPLITTER].iter().all(|kind| entries.get(kind, service).is_none()) {
        return Vec::new();
    }
    let request = ChainRequest { service: service.clone(), ..ChainRequest::default() };
    let chain = compile(entries, &request, view.home(), "");
    if chain.is_routed() { chain.routes() } else { Vec::new() }
}

/// Merges groups of the same service and datacenter by adding up their instances and weights. Shares are
/// dropped.
fn add_up<'a>(groups: impl Iterator<Item = &'a AnsweringInstances>) -> Vec<AnsweringInstances> {
    let mut sums = BTreeMap::new();
    for group in groups {
        let empty = || AnsweringInstances { instances: 0, weight: 0, share: None, ..group.clone() };
        let sum = sums.entry((&group.service, &group.datacenter)).or_insert_with(empty);
        sum.instances += group.instances;
        sum.weight += group.weight;
    }
    sums.into_values().collect()
}

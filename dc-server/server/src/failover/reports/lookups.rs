//! What the callers in one datacenter get for the services that may have a problem.
//!
//! ```text
//! affected services ─▶ forecast ──────────▶ a report for each service and scope
//! asked lookups ─────▶ decision ─┬─ as for the whole service ─▶ marks that report as asked
//!                                ├─ other instances ──────────▶ a report of its own
//!                                └─ no instance ──────────────▶ the same, if matching instances exist or existed lately
//! ```

use std::collections::BTreeMap;

use answers::{
    forecast::{Answers, CallerReport, LookupOutcome, Reason},
    report::{LookupReport, Place, ResolvedTarget},
};
use api::{
    catalog::{Text, fold},
    rpc::RpcError,
};
use state::catalog::FoldedKey;
use topology::{Datacenter, letter_case::is_same_name};
use wan_federation::DatacenterHealth;

use super::{
    affected,
    forecast::{self, ServiceForecast, Services, forecast, report::outcome, shortage},
};
use crate::{
    context::access::engine::RequestAccess,
    failover::{
        Failover,
        decision::plan::plan_subject,
        facts::{subject::FailoverSubject, target::FailoverTarget, view::FederationView},
        usage::asked::{AskedKey, AskedLookup},
    },
};

/// The reports by their service, their selection and the datacenter that they name.
#[derive(Default)]
struct Reports(BTreeMap<(FoldedKey, String, Option<Datacenter>), LookupReport>);

impl Failover {
    /// Returns the recent lookups of this server's callers that the status has to examine.
    pub(crate) fn asked_lookups(&self) -> Vec<AskedLookup> {
        let view = self.view();
        self.asked.notable(&view, &affected::services(&view))
    }

    /// Returns the lookups of the affected services, of those in `more`, and the `asked` ones, as far as a token may read them.
    pub(crate) fn lookup_reports(
        &self,
        view: &FederationView,
        mut asked: Vec<AskedLookup>,
        more: impl IntoIterator<Item = Text>,
        access: &RequestAccess,
    ) -> Result<Vec<LookupReport>, RpcError> {
        let mut services = affected::services(view);
        asked.extend(self.asked.notable(view, &services));
        for service in asked.iter().map(|lookup| lookup.service.clone()).chain(more) {
            services.entry(fold(&service)).or_insert(service);
        }

        let mut reports = examine(view, &services, asked)?;
        reports.retain(|report| access.may_read_service(view.home(), &report.service));
        for LookupReport { service, places, resolved, caller, .. } in &mut reports {
            let shortages = &mut caller.answers.shortages;
            shortage::apply_history(shortages.iter_mut(), view, self.start.elapsed());
            shortage::name_checks(shortages.iter_mut(), view);
            forecast::hide(&mut caller.answers, service, access);
            resolved.take_if(|target| !access.may_read_service(view.home(), &target.service));
            places.retain(|place| {
                place.datacenter.parse().is_ok_and(|dc| access.may_read_service(&dc, service))
            });
        }
        Ok(reports)
    }
}

fn examine(
    view: &FederationView,
    services: &BTreeMap<FoldedKey, Text>,
    mut asked: Vec<AskedLookup>,
) -> Result<Vec<LookupReport>, RpcError> {
    let mut reports = Reports::default();
    let forecast = forecast(view, Services::These(services), &[], &[])?;
    // A tag or subset without instances is only reported if a caller asks for it.
    let selections = forecast.lookups.into_iter().filter(|lookup| !lookup.answers.now.is_empty());
    for ServiceForecast { service, answers, .. } in forecast.services.into_iter().chain(selections)
    {
        reports.insert(unasked(view, service, answers));
    }

    // Several servers may know the same lookup.
    asked.sort_by(|a, b| a.key.cmp(&b.key));
    for same in asked.chunk_by(|a, b| a.key == b.key) {
        let lookup = AskedLookup {
            was_empty: same.iter().any(|it| it.was_empty),
            ran_lately: same.iter().any(|it| it.ran_lately),
            ..same[0].clone()
        };
        let service = &services[&lookup.service];
        match &lookup.key.named {
            Some(dc) => reports.add_named(view, service, &lookup, dc),
            None => reports.add_asked(view, service, &lookup),
        }
    }
    Ok(reports.0.into_values().collect())
}

fn unasked(view: &FederationView, service: Text, answers: Answers) -> LookupReport {
    let datacenter = view.home().clone();
    let caller = CallerReport { outcome: outcome(&datacenter, &answers, &[]), datacenter, answers };
    let places = Vec::new();
    LookupReport {
        service,
        asked: false,
        named: None,
        places,
        resolved: None,
        query: false,
        caller,
    }
}

impl Reports {
    fn insert(&mut self, report: LookupReport) {
        let selection = report.caller.answers.lookup.clone();
        self.0.insert((fold(&report.service), selection, report.named.clone()), report);
    }

    fn whole(&mut self, service: &FoldedKey) -> Option<&mut LookupReport> {
        self.0.get_mut(&(service.clone(), String::new(), None))
    }

    fn add_asked(&mut self, view: &FederationView, service: &Text, lookup: &AskedLookup) {
        let subject = &lookup.key.subject;
        // The query or the subset may have been deleted.
        let Ok(Some(ServiceForecast { mut answers, .. })) = forecast::of_lookup(view, subject)
        else {
            return;
        };
        let mut places = Vec::new();
        let mut resolved = None;
        if answers.now.is_empty() {
            let Ok(Some((plan, _))) = plan_subject(view, subject) else { return };
            resolved = resolved_target(view, subject, &plan.targets[0]);
            places = find_places(view, subject, plan.targets);
            // A typo in a resolver can redirect away from the instances that the caller wants, so
            // also look under the requested name.
            if places.is_empty() && resolved.is_some() {
                places = find_places(view, subject, vec![whole_target(service, subject)]);
            }
            if places.is_empty() && !lookup.ran_lately {
                return;
            }
        }

        match self.whole(&lookup.service) {
            Some(whole) if !forecast::differs(subject, &answers, &whole.caller.answers) => {
                whole.asked = true;
                whole.resolved = resolved;
                // The report covers several lookups, and one with a selection may find fewer places, so keep the longest list.
                if places.len() > whole.places.len() {
                    whole.places = places;
                }
                return;
            }
            Some(_) => answers.lookup = subject.to_string(),
            None => answers.lookup = subject.clone().with_passing(false).to_string(),
        }
        self.insert(LookupReport {
            asked: true,
            places,
            resolved,
            query: subject.as_service().is_none(),
            ..unasked(view, service.clone(), answers)
        });
    }

    /// Adds a lookup that names a datacenter, if it finds nothing there.
    fn add_named(
        &mut self,
        view: &FederationView,
        service: &Text,
        lookup: &AskedLookup,
        dc: &Datacenter,
    ) {
        let AskedLookup { key: AskedKey { subject, .. }, was_empty, ran_lately, .. } = lookup;
        let places = find_places(view, subject, vec![whole_target(service, subject)]);
        let there = places.iter().find(|place| place.datacenter == dc.as_str());

        let is_down = if !view.health(dc).accepts_requests() {
            // Without a leader, a datacenter still answers stale lookups.
            let fails = *was_empty || view.health(dc) == DatacenterHealth::Lost;
            fails && (there.is_some() || (*was_empty && *ran_lately))
        } else if let Some(there) = there {
            there.usable == 0
        } else {
            *was_empty && view.state(dc).is_some() && (!places.is_empty() || *ran_lately)
        };
        if is_down {
            let lookup = subject.clone().with_passing(false).to_string();
            let answers = Answers { lookup, reason: Reason::NoPolicy, ..Answers::default() };
            let report = unasked(view, service.clone(), answers);
            self.insert(LookupReport { asked: true, named: Some(dc.clone()), places, ..report });
        } else if let Some(whole) = self.whole(&lookup.service) {
            whole.asked |= dc == view.home() && whole.caller.outcome == LookupOutcome::Own;
        }
    }
}

fn whole_target(service: &Text, subject: &FailoverSubject) -> FailoverTarget {
    let mut target = FailoverTarget::local(service.clone());
    target.selection.connect = subject.is_connect();
    target
}

/// Returns the first target of a lookup if a resolver has chosen it, and not the caller.
fn resolved_target(
    view: &FederationView,
    subject: &FailoverSubject,
    first: &FailoverTarget,
) -> Option<ResolvedTarget> {
    let lookup = subject.as_service()?;
    let is_resolved = !is_same_name(&first.service, &lookup.name)
        || (lookup.target.dc.is_none() && first.dc.is_some())
        || (lookup.target.subset.is_none() && !first.selection.filter.is_empty());
    is_resolved
        .then(|| ResolvedTarget { service: first.service.clone(), text: first.name(view.home()) })
}

/// Counts the instances of the targets in all datacenters, also in those that the lookup cannot use.
fn find_places(
    view: &FederationView,
    subject: &FailoverSubject,
    mut targets: Vec<FailoverTarget>,
) -> Vec<Place> {
    targets.iter_mut().for_each(|target| target.dc = None);
    let distinct =
        targets.iter().enumerate().filter(|(at, target)| !targets[..*at].contains(target));
    let filter = subject.as_service().and_then(|lookup| lookup.filter.as_deref());

    let mut places = Vec::new();
    for dc in view.datacenters() {
        let mut place = Place { datacenter: dc.name.to_string(), ..Place::default() };
        for (_, target) in distinct.clone() {
            // An invalid filter matches nothing.
            let count = view.count(&dc.name, &target.count_lookup(filter)).unwrap_or_default();
            let accepts_warnings = subject.accepts_warnings() && !target.only_passing;
            place.registered += count.total;
            place.usable += if accepts_warnings { count.available } else { count.healthy };
        }
        places.extend((place.registered > 0).then_some(place));
    }
    places
}

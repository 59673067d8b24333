//! How gradually lookups move between datacenters: during a drain, and when instances return.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use super::none_in_time;
use crate::{
    drill::{
        blast_radius::datacenter_of,
        history::{DrillHistory, LookupMethod, LookupResult, ServiceLookup},
    },
    report::LimitResult,
};

/// The part of the lookups that may move between two lookups, in percent: two steps of a tenth each, because
/// one may be missed.
const STEP_MAX: f64 = 20.0;

/// The part of the instances that must be back for all lookups to return, in percent.
const RETURN_MIN: usize = 80;

/// How long a failure takes to be noticed: lookups may still return instances that have just failed.
const DETECTION: Duration = Duration::from_secs(15);

/// An agent that has just started answers from its cache file, and says how old that is. Such answers do
/// not show where lookups go now.
const OUTDATED: Duration = Duration::from_secs(5);

pub(super) fn evaluate(history: &DrillHistory) -> Vec<LimitResult> {
    let mut results = Vec::new();
    if history.faults.iter().any(|fault| fault.drains_in_steps) {
        results.push(steps(history));
    }
    results.extend(early_returns(history));
    results
}

/// The percentage of the instances in an answer that are in a datacenter.
fn part_in(labels: &[Arc<str>], dc: &str) -> f64 {
    let there = labels.iter().filter(|label| datacenter_of(label) == dc).count();
    100.0 * there as f64 / labels.len().max(1) as f64
}

fn labels(lookup: &ServiceLookup) -> Option<&[Arc<str>]> {
    match &lookup.result {
        LookupResult::Instances { labels, age, .. }
            if lookup.method == LookupMethod::Http && *age < OUTDATED =>
        {
            Some(labels)
        }
        _ => None,
    }
}

fn describe(history: &DrillHistory, lookup: &ServiceLookup) -> String {
    let at = history.seconds_since_fault(lookup.start);
    format!("{} via {} at {at:.1} s", lookup.service, lookup.via.label)
}

fn steps(history: &DrillHistory) -> LimitResult {
    let mut before: BTreeMap<(&str, &str), f64> = BTreeMap::new();
    let mut jumps = Vec::new();
    for lookup in &history.lookups {
        let Some(labels) = labels(lookup) else { continue };
        let part = part_in(labels, lookup.via.dc.as_str());
        let known = before.insert((&lookup.via.label, &lookup.service), part).unwrap_or(part);
        // An answer consists of whole instances, so allow for the part of one more. Weights make up for that rounding.
        let step_max = STEP_MAX + 100.0 / labels.len() as f64;
        if (part - known).abs() > step_max {
            let text = format!("{}: {known:.0} to {part:.0} %", describe(history, lookup));
            jumps.push((lookup.start..lookup.end, text));
        }
    }
    let count = history.lookups.iter().filter_map(labels).count();
    let wording = [
        "no step of the drain moves more than its part of the lookups",
        "a step of the drain moved too many lookups",
    ];
    none_in_time(history, wording, jumps, count)
}

/// Lookups that have left a datacenter must only return as far as its instances have recovered.
fn early_returns(history: &DrillHistory) -> Option<LimitResult> {
    let mut early = Vec::new();
    let mut count = 0;
    for lookup in &history.lookups {
        let Some(labels) = labels(lookup) else { continue };
        let home = lookup.via.dc.as_str();
        let prefix = format!("{}-", lookup.service);
        let down_at = |time: Duration| {
            let faults = history.faults.iter().filter(move |fault| {
                fault.injected_at <= time && fault.cleared_at.is_none_or(|cleared| cleared > time)
            });
            let all = faults.flat_map(|fault| &fault.affected.unresponsive);
            let is_instance = |it: &&String| it.starts_with(&prefix) && datacenter_of(it) == home;
            all.filter(is_instance).collect::<BTreeSet<_>>().len()
        };
        let injected = history.faults.iter().map(|fault| fault.injected_at);
        let most = injected.filter(|at| *at < lookup.start).map(|at| (down_at(at), at)).max();
        let Some((most, since)) = most else { continue };
        let down = down_at(lookup.start);
        // Some of several instances are back, but too few.
        let is_partial = most > 1 && down < most && (most - down) * 100 < most * RETURN_MIN;
        if !is_partial || lookup.start < since + DETECTION {
            continue;
        }
        count += 1;
        // An answer consists of whole instances, so allow for the part of one more. Weights make up for that rounding.
        let ceiling = 100.0 * ((most - down) * 100) as f64 / (most * RETURN_MIN) as f64;
        if part_in(labels, home) > ceiling + 100.0 / labels.len() as f64 {
            early.push((lookup.start..lookup.end, describe(history, lookup)));
        }
    }
    let wording = [
        "no more lookups return than the first instances can carry",
        "too many lookups returned to the first instances",
    ];
    (count > 0).then(|| none_in_time(history, wording, early, count))
}

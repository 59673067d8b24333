//! Compares two runs of the same drills: newly exceeded limits and changed figures, regressions
//! first.
//!
//! Drills are matched by name and plan. With several runs of a drill, a limit is met if all runs
//! met it, and figures are medians. A drill that took each datacenter in turn counts as one drill for each.

mod table;

use std::{cmp::Reverse, collections::BTreeMap};

use serde::Serialize;

use crate::report::{COMPLETION_LIMIT, DrillReport, Verdict, figures};

pub use table::write;

/// The difference between two sets of reports.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Comparison {
    /// Whether every limit that was met before is still met.
    #[serde(rename = "held")]
    pub passed: bool,
    /// Drills present on both sides; those with newly exceeded limits first.
    pub drills: Vec<DrillComparison>,
    /// Drills present only before, such as `lose-datacenter on three-dc`.
    pub only_before: Vec<String>,
    pub only_after: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct DrillComparison {
    pub drill: String,
    pub plan: String,
    /// Number of runs before and after.
    pub runs: (usize, usize),
    /// Newly exceeded limits first.
    #[serde(rename = "bounds")]
    pub limits: Vec<LimitChange>,
    /// Regressions first.
    pub figures: Vec<FigureChange>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct LimitChange {
    pub what: String,
    /// `None` if it was not checked.
    pub before: Option<LimitOutcome>,
    pub after: Option<LimitOutcome>,
}

/// The result of a limit in all runs of one side.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct LimitOutcome {
    #[serde(flatten)]
    pub verdict: Verdict,
    /// The value of the first run with the worst verdict, or of the last run if all met the limit.
    pub measured: String,
}

#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct FigureChange {
    pub name: String,
    /// Median; `None` if no run has the figure.
    pub before: Option<f64>,
    pub after: Option<f64>,
    /// Relative change; `None` if it cannot be calculated, as for a change from zero.
    pub percent: Option<f64>,
    /// Whether the change is a regression.
    pub worse: bool,
}

impl LimitChange {
    /// Sort key: no longer met, still not met, no longer listed, fixed, always met.
    fn rank(&self) -> u8 {
        let met = |outcome: &Option<LimitOutcome>| outcome.as_ref().map(|it| it.verdict.is_met());
        match (met(&self.before), met(&self.after)) {
            (Some(true), Some(false)) => 0,
            (None, Some(false)) if self.what == COMPLETION_LIMIT => 0,
            (_, Some(false)) => 1,
            (Some(true), None) => 2,
            (Some(false), _) => 3,
            _ => 4,
        }
    }

    fn newly_exceeded(&self) -> bool {
        self.rank() == 0
    }
}

impl DrillComparison {
    fn newly_exceeded(&self) -> usize {
        self.limits.iter().filter(|limit| limit.newly_exceeded()).count()
    }
}

impl FigureChange {
    /// Sort key: size of the regression. A change from zero is the largest.
    fn worsening(&self) -> f64 {
        let size = match (self.before, self.after) {
            (Some(before), Some(after)) if before != after => {
                self.percent.map_or(f64::INFINITY, f64::abs)
            }
            _ => 0.0,
        };
        if self.worse { size } else { -size }
    }
}

type DrillKey<'a> = (&'a str, &'a str);

pub fn compare(before: &[DrillReport], after: &[DrillReport]) -> Comparison {
    let before = by_drill(before);
    let mut after = by_drill(after);
    // A run without a result does not know its plan, so it counts for each plan of its drill.
    for (drill, plan) in before.keys().filter(|(_, plan)| !plan.is_empty()) {
        if let Some(aborted) = after.get(&(*drill, "")).cloned() {
            after.entry((drill, plan)).or_default().extend(aborted);
        }
    }
    let only = |these: &BTreeMap<DrillKey<'_>, _>, those: &BTreeMap<DrillKey<'_>, _>| {
        let missing = these.keys().filter(|key| !those.contains_key(*key));
        missing.map(|(drill, plan)| format!("{drill} on {plan}")).collect()
    };
    let both = before.iter().filter_map(|(key, runs)| Some((key, runs, after.get(key)?)));
    let mut drills: Vec<DrillComparison> = both
        .map(|((drill, plan), before, after)| DrillComparison {
            drill: (*drill).to_owned(),
            plan: (*plan).to_owned(),
            runs: (before.len(), after.len()),
            limits: limit_changes(before, after),
            figures: figure_changes(before, after),
        })
        .collect();
    drills.sort_by_key(|change| Reverse(change.newly_exceeded()));
    Comparison {
        passed: drills.iter().all(|change| change.newly_exceeded() == 0),
        drills,
        only_before: only(&before, &after),
        only_after: only(&after, &before),
    }
}

fn by_drill(reports: &[DrillReport]) -> BTreeMap<DrillKey<'_>, Vec<&DrillReport>> {
    let mut drills: BTreeMap<DrillKey<'_>, Vec<&DrillReport>> = BTreeMap::new();
    for report in reports.iter().flat_map(DrillReport::turns) {
        drills.entry((&report.drill, &report.plan)).or_default().push(report);
    }
    drills
}

fn limit_changes(before: &[&DrillReport], after: &[&DrillReport]) -> Vec<LimitChange> {
    let mut names: Vec<&str> = Vec::new();
    for limit in after.iter().chain(before).flat_map(|report| &report.limits) {
        if !names.contains(&limit.what.as_str()) {
            names.push(&limit.what);
        }
    }
    let outcome = |runs: &[&DrillReport], name: &str| {
        let mut all = runs.iter().flat_map(|run| &run.limits).filter(|it| it.what == name);
        let unmet = all.clone().filter(|limit| !limit.is_met());
        let shown = unmet.min_by_key(|limit| Reverse(limit.verdict)).or(all.next_back())?;
        Some(LimitOutcome { verdict: shown.verdict, measured: shown.measured.clone() })
    };
    let mut changes = Vec::from_iter(names.into_iter().map(|name| LimitChange {
        what: name.to_owned(),
        before: outcome(before, name),
        after: outcome(after, name),
    }));
    changes.sort_by_key(LimitChange::rank);
    changes
}

fn figure_changes(before: &[&DrillReport], after: &[&DrillReport]) -> Vec<FigureChange> {
    let medians = |runs: &[&DrillReport]| -> BTreeMap<String, f64> {
        let mut values: BTreeMap<String, Vec<f64>> = BTreeMap::new();
        for (name, value) in runs.iter().flat_map(|run| &run.figures) {
            values.entry(name.clone()).or_default().push(*value);
        }
        values.into_iter().map(|(name, all)| (name, median(all))).collect()
    };
    let before = medians(before);
    let after = medians(after);
    let names = before.keys().chain(after.keys().filter(|name| !before.contains_key(*name)));
    let mut changes: Vec<FigureChange> = names
        .map(|name| figure_change(name, before.get(name).copied(), after.get(name).copied()))
        .collect();
    changes.sort_by(|a, b| b.worsening().total_cmp(&a.worsening()));
    changes
}

fn figure_change(name: &str, before: Option<f64>, after: Option<f64>) -> FigureChange {
    let both = before.zip(after);
    let more = both.is_some_and(|(before, after)| after > before);
    let less = both.is_some_and(|(before, after)| after < before);
    FigureChange {
        name: name.to_owned(),
        before,
        after,
        percent: both
            .filter(|(before, _)| *before != 0.0)
            .map(|(before, after)| (after - before) / before.abs() * 100.0),
        worse: if figures::more_is_better(name) { less } else { more },
    }
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    let middle = values.len() / 2;
    match values.len() % 2 {
        0 => (values[middle - 1] + values[middle]) / 2.0,
        _ => values[middle],
    }
}

#[cfg(test)]
mod tests;

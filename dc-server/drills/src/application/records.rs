//! Compares the records that a data probe wrote with the records that it listed.
//!
//! A record is a number of nine digits, which fits into any integer column. The first three digits are a *series* that
//! the application did not have when the drill began, so the list may contain earlier drills and any other text.
//!
//! The records are listed from a surviving side before a lost datacenter returns: what only comes back with it would be
//! gone if it had burned down. They are listed again when the application has had time to reconcile its copies, because
//! a former primary only then discards what it acknowledged alone.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    time::Duration,
};

use super::outage::{Attempt, AttemptResult};

/// The first three digits.
const SERIES: Range<u32> = 100..1000;

/// Records per series: a drill of an hour at the shortest interval has 72,000.
pub(super) const SERIES_LEN: u32 = 1_000_000;

/// How long a record may take to appear in the list, which may come from a replica.
pub(super) const LIST_DELAY: Duration = Duration::from_secs(2);

/// How often each record was listed.
pub(super) type RecordCounts = BTreeMap<u32, u32>;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Listing {
    pub(super) start: Duration,
    /// The records so far, or why they could not be listed.
    pub(super) counts: Result<RecordCounts, ListError>,
}

#[derive(Debug, Clone, PartialEq, Eq, derive_more::Display)]
pub(super) enum ListError {
    /// The application did not answer.
    Failed(String),
    /// The drill had no surviving place from which to ask.
    NoPlace(String),
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct RecordAudit {
    pub(super) acknowledged: usize,
    /// Acknowledged, and not in one of the last listings.
    pub(super) lost: Vec<u32>,
    /// Acknowledged, and not in a listing during a fault, but in the last ones.
    pub(super) missing: Vec<u32>,
    pub(super) duplicates: Vec<u32>,
}

/// Counts the numbers of nine digits in a text.
pub(super) fn count(text: &str) -> RecordCounts {
    let mut counts = RecordCounts::new();
    let numbers = text.split(|c: char| !c.is_ascii_digit()).filter(|digits| digits.len() == 9);
    for number in numbers.filter_map(|digits| digits.parse().ok()) {
        *counts.entry(number).or_default() += 1;
    }
    counts
}

/// Returns the first number of a series without any of the `used` numbers. The search begins at a random one.
pub(super) fn unused_series(used: impl Iterator<Item = u32>, random: u64) -> Option<u32> {
    let used: BTreeSet<u32> = used.map(|number| number / SERIES_LEN).collect();
    let candidates = SERIES.cycle().skip(random as usize % SERIES.len()).take(SERIES.len());
    candidates.into_iter().find(|series| !used.contains(series)).map(|series| series * SERIES_LEN)
}

/// Returns the number that is written before the first fault: the last one of a series.
pub(super) fn test_record(series: u32) -> u32 {
    series + SERIES_LEN - 1
}

/// Compares the writes with the listings during faults, and with the last ones. Failed listings are left out.
pub(super) fn audit(attempts: &[Attempt], during: &[Listing], last: &[Listing]) -> RecordAudit {
    let mut audit = RecordAudit::default();
    let during = || during.iter().filter_map(|it| Some((it.start, it.counts.as_ref().ok()?)));
    let last = || last.iter().filter_map(|listing| listing.counts.as_ref().ok());
    for attempt in attempts {
        let Some(record) = attempt.record else { continue };
        let mut all = during().map(|(_, counts)| counts).chain(last());
        if all.any(|counts| counts.get(&record) > Some(&1)) {
            audit.duplicates.push(record);
        }
        if attempt.result != AttemptResult::Passed {
            continue;
        }
        audit.acknowledged += 1;
        let mut due = during().filter(|(start, _)| attempt.end + LIST_DELAY <= *start);
        if last().any(|counts| !counts.contains_key(&record)) {
            audit.lost.push(record);
        } else if due.any(|(_, counts)| !counts.contains_key(&record)) {
            audit.missing.push(record);
        }
    }
    audit
}

/// Formats ascending numbers as ranges, such as `1 to 3, 7`. After `ranges_max`, it counts the rest.
pub(super) fn format_ranges(records: &[u32], ranges_max: usize) -> String {
    let ranges = Vec::from_iter(records.chunk_by(|one, next| one + 1 == *next));
    let (shown, rest) = ranges.split_at(ranges.len().min(ranges_max));
    let texts = shown.iter().map(|range| match range {
        [first, .., last] => format!("{first} to {last}"),
        _ => range[0].to_string(),
    });
    let text = texts.collect::<Vec<_>>().join(", ");
    match rest.iter().map(|range| range.len()).sum::<usize>() {
        0 => text,
        more => format!("{text} and {more} more"),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::application::outage::tests::attempts;

    fn listed(offsets: &[u32]) -> Listing {
        let text =
            String::from_iter(offsets.iter().map(|it| format!("order-{},", 100_000_000 + it)));
        Listing { start: Duration::from_secs(4), counts: Ok(count(&text)) }
    }

    #[test]
    fn other_numbers_in_a_list_are_not_records() {
        let counts = count(r#"[{"id":17,"at":1798630000,"item":"a123000001"},1230000012]"#);
        assert_eq!(counts, [(123_000_001, 1)].into());
    }

    #[test]
    fn a_record_that_only_returns_with_its_datacenter_is_missing() {
        let audit = audit(&attempts("....."), &[listed(&[0, 1])], &[listed(&[0, 1, 2, 3, 4])]);
        assert_eq!((audit.missing, audit.lost), (vec![100_000_002], vec![]));
    }

    #[test]
    fn a_record_that_only_one_side_has_at_the_end_is_lost() {
        let audit = audit(&attempts("..."), &[], &[listed(&[0, 1, 2]), listed(&[0, 2])]);
        assert_eq!(audit.lost, [100_000_001]);
    }

    #[test]
    fn a_new_series_avoids_the_listed_numbers() {
        assert_eq!(unused_series([999_000_001, 100_000_000].into_iter(), 899), Some(101_000_000));
        assert_eq!(unused_series(SERIES.map(|series| series * SERIES_LEN), 7), None);
    }

    #[test]
    fn ranges_are_merged_and_limited() {
        assert_eq!(format_ranges(&[1, 2, 3, 7, 9, 10], 3), "1 to 3, 7, 9 to 10");
        assert_eq!(format_ranges(&[1, 2, 3, 7, 9, 10], 1), "1 to 3 and 3 more");
    }

    proptest! {
        #[test]
        fn the_audit_names_exactly_what_a_store_lost_and_repeated(
            writes in prop::collection::vec((any::<bool>(), 0..3_usize), 0..40)
        ) {
            let pattern: String = writes.iter().map(|(is_acknowledged, _)| if *is_acknowledged { '.' } else { 'x' }).collect();
            let stored: Vec<u32> = (0..).zip(&writes).flat_map(|(offset, (_, copies))| vec![offset; *copies]).collect();
            let audit = audit(&attempts(&pattern), &[], &[listed(&stored)]);
            for (record, (is_acknowledged, copies)) in (100_000_000..).zip(writes) {
                prop_assert_eq!(audit.lost.contains(&record), is_acknowledged && copies == 0);
                prop_assert_eq!(audit.duplicates.contains(&record), copies > 1);
            }
        }
    }
}

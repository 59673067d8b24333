//! Output of the command. It names every record that is changed, kept or left out.

use std::collections::BTreeSet;

use host::log::escape::escape;

use super::{
    decision::Difference,
    locks::SessionChanges,
    record::{RecordKind, Unsupported},
    transfer::{KindReport, TransferMode, TransferResult},
};
use crate::{
    document::Document,
    response::capitalized,
    table::{self, Column},
};

type Row<'a> = (&'a RecordKind, &'a KindReport);

/// Lists the changes of a kind.
pub(super) fn changes(kind: RecordKind, report: &KindReport) -> Vec<String> {
    let verbs = [
        ("write", &report.written),
        ("delete", &report.deleted),
        ("change the holder of", &report.locks),
    ];
    let lines = verbs.into_iter().flat_map(|(verb, names)| {
        names.iter().map(move |name| format!("{verb} {} {}", kind.names().0, escape(name)))
    });
    lines.chain(sessions(&report.sessions)).collect()
}

pub(super) fn sessions(SessionChanges { copied, ended }: &SessionChanges) -> Vec<String> {
    let ended = ended.iter().map(|id| format!("end session {id}, with its locks and queries"));
    copied.iter().map(|id| format!("write session {id}")).chain(ended).collect()
}

/// Describes the records of Consul that are not in Causeway.
pub(super) fn problems(kind: RecordKind, report: &KindReport) -> Vec<String> {
    [reasons(kind, &report.unsupported), conflicts(kind, report), reasons(kind, &report.failed)]
        .concat()
}

/// Lists the changes of an import, and summarizes it.
pub(super) fn summary(result: &TransferResult, notes: &[String], mode: TransferMode) -> Document {
    let [written, deleted] = match mode {
        TransferMode::Write => ["Written", "Deleted"],
        TransferMode::DryRun => ["To write", "To delete"],
    };
    let count = |names: &[String]| names.iter().collect::<BTreeSet<_>>().len().to_string();
    let columns: [Column<'_, Row<'_>>; 5] = [
        ("", &|(kind, _)| capitalized(kind.names().1)),
        ("In Consul", &|(_, it)| it.counts[0].to_string()),
        (written, &|(_, it)| count(&it.written)),
        (deleted, &|(_, it)| count(&it.deleted)),
        ("Only in Causeway", &|(kind, it)| only_here(**kind, it).len().to_string()),
    ];
    let mut text = lines(result, changes).join("\n");
    if !text.is_empty() {
        text.push_str("\n\n");
    }
    Document::from(text) + table::format(&result.kinds, &columns) + findings(result, notes)
}

/// Concludes an import.
pub(super) fn verdict(result: &TransferResult) -> &'static str {
    match (result.is_settled, result.has_problems()) {
        (true, false) => "\nAll changes are copied: a full comparison found no difference.",
        (true, true) => {
            "\nThe records that are listed above were not copied. All others are equal."
        }
        (false, _) => {
            "\nConsul is still being changed. Stop what writes to it and run this again, or use -follow."
        }
    }
}

/// Shows both clusters side by side.
pub(super) fn comparison(result: &TransferResult, notes: &[String]) -> Document {
    let checksum = |report: &KindReport, side: usize| {
        report.checksums.map(|both| both[side].to_string()).unwrap_or_default()
    };
    let columns: [Column<'_, Row<'_>>; 5] = [
        ("", &|(kind, _)| capitalized(kind.names().1)),
        ("In Consul", &|(_, it)| it.counts[0].to_string()),
        ("In Causeway", &|(_, it)| it.counts[1].to_string()),
        ("Checksum in Consul", &|(_, it)| checksum(it, 0)),
        ("Checksum of the copies", &|(_, it)| checksum(it, 1)),
    ];
    let text = table::format(&result.kinds, &columns)
        + section("Different; an import would:", &lines(result, changes))
        + findings(result, notes);
    if result.is_complete() { text + "\n\nCauseway has all records of Consul." } else { text }
}

fn findings(result: &TransferResult, notes: &[String]) -> String {
    let kept = "Kept, because of changes in Causeway (replaced with -overwrite):";
    [
        section("Notes:", notes),
        section("Only in Causeway, written by its users:", &lines(result, only_here)),
        section("Copied, but check them:", &lines(result, |kind, it| reasons(kind, &it.widened))),
        section("Not copied:", &lines(result, |kind, it| reasons(kind, &it.unsupported))),
        section(kept, &lines(result, conflicts)),
        section("Failed:", &lines(result, |kind, it| reasons(kind, &it.failed))),
    ]
    .concat()
}

fn lines(result: &TransferResult, of: fn(RecordKind, &KindReport) -> Vec<String>) -> Vec<String> {
    result.kinds.iter().flat_map(|(kind, report)| of(*kind, report)).collect()
}

fn section(title: &str, lines: &[String]) -> String {
    if lines.is_empty() { String::new() } else { format!("\n\n{title}\n  {}", lines.join("\n  ")) }
}

fn reasons(kind: RecordKind, records: &[Unsupported]) -> Vec<String> {
    let line = |it: &Unsupported| format!("{} {}: {}", kind.names().0, it.name, it.reason);
    records.iter().map(|record| escape(&line(record)).to_string()).collect()
}

fn only_here(kind: RecordKind, report: &KindReport) -> Vec<String> {
    let kept = report.kept.iter().filter(|(difference, _)| *difference == Difference::OnlyHere);
    kept.map(|(_, name)| format!("{} {}", kind.names().0, escape(name))).collect()
}

fn conflicts(kind: RecordKind, report: &KindReport) -> Vec<String> {
    let line = |(difference, name): &(Difference, String)| {
        let description = match difference {
            Difference::OnlyHere => return None,
            Difference::Changed => "different in Causeway",
            Difference::Missing => "missing in Causeway",
            Difference::DeletedInConsul => "deleted in Consul, but changed in Causeway",
            Difference::Locked => "its lock has another holder in Causeway",
        };
        Some(format!("{} {}: {description}", kind.names().0, escape(name)))
    };
    report.kept.iter().filter_map(line).collect()
}

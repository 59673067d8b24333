//! Formats figures. The suffix of a name is its unit, as in `detection_seconds`.

use std::collections::BTreeMap;

/// Keeps readers from taking a count for a fault.
pub(super) const NOTE: &str =
    "The counts include the failures that the faults are meant to cause. Only the limits judge.";

/// The suffix of a name, the symbol after a value, and the divisor of the value.
type Unit = (&'static str, &'static str, f64);

/// In the order in which figures are shown. Counts have no suffix, and come last.
const UNITS: [Unit; 5] = [
    ("_seconds", " s", 1.0),
    ("_ms", " ms", 1.0),
    ("_percent", " %", 1.0),
    ("_per_second", "/s", 1.0),
    ("_bytes", " MB", 1e6),
];

fn unit(name: &str) -> Unit {
    UNITS.into_iter().find(|(suffix, ..)| name.ends_with(*suffix)).unwrap_or(("", "", 1.0))
}

/// Returns the name without its unit: `failed_write` becomes `failed write`.
pub(super) fn label(name: &str) -> String {
    let (suffix, ..) = unit(name);
    name.strip_suffix(suffix).unwrap_or(name).replace('_', " ")
}

/// Formats a value with its unit and three significant digits.
pub(super) fn format_value(name: &str, value: f64) -> String {
    let (_, symbol, divisor) = unit(name);
    format!("{}{symbol}", format_number(value / divisor))
}

pub(super) fn more_is_better(name: &str) -> bool {
    name.ends_with("_per_second")
}

/// Sorts durations before counts.
pub(super) fn sorted(figures: &BTreeMap<String, f64>) -> Vec<(&str, f64)> {
    let mut all: Vec<(&str, f64)> = figures.iter().map(|(name, v)| (name.as_str(), *v)).collect();
    let rank = |name: &str| UNITS.iter().position(|(suffix, ..)| name.ends_with(*suffix));
    all.sort_by_key(|(name, _)| rank(name).unwrap_or(UNITS.len()));
    all
}

/// Formats a number with a readable precision: `0.021`, `3.10`, `76.4`, `1,384`.
pub(super) fn format_number(value: f64) -> String {
    let size = value.abs();
    if value.fract() != 0.0 && size < 100.0 {
        return match size {
            size if size < 0.095 => format!("{value:.3}"),
            size if size < 9.995 => format!("{value:.2}"),
            _ => format!("{value:.1}"),
        };
    }
    let whole = format!("{size:.0}");
    let mut out = String::from(if value <= -0.5 { "-" } else { "" });
    for (i, digit) in whole.chars().enumerate() {
        if i > 0 && (whole.len() - i).is_multiple_of(3) {
            out.push(',');
        }
        out.push(digit);
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unit_follows_from_name_suffix() {
        assert_eq!(format_value("detection_seconds", 3.0971), "3.10 s");
        assert_eq!(format_value("p99_ms", 10.52), "10.5 ms");
        assert_eq!(format_value("answers_per_second", 1384.4), "1,384/s");
        assert_eq!(format_value("memory_growth_bytes", 2_500_000.0), "2.50 MB");
        assert_eq!(format_value("failed_writes", 0.0), "0");
        assert_eq!(label("first_failover_answer_seconds"), "first failover answer");
    }

    #[test]
    fn numbers_have_three_significant_digits() {
        assert_eq!(
            [0.0214, 0.5, 9.999, 99.96, 1_234_567.0, -1384.0].map(format_number),
            ["0.021", "0.50", "10.0", "100.0", "1,234,567", "-1,384"]
        );
    }
}

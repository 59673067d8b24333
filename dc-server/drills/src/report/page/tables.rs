//! The values of the plots as tables, for accessibility and exact values.

use maud::{Markup, html};

use crate::report::{
    buckets::{TimeBucket, TimeBuckets},
    figures::format_number,
};

/// Title and buckets of a column.
pub(super) type TableColumn<'a> = (String, &'a [TimeBucket]);

/// An expandable table that scrolls horizontally.
pub(super) fn table(
    buckets: &TimeBuckets,
    columns: &[TableColumn<'_>],
    cell: fn(&TimeBucket) -> String,
) -> Markup {
    html! {
        details.numbers {
            summary { "Values" }
            div.wide tabindex="0" {
                table {
                    thead { tr { th scope="col" { "second" } @for (name, _) in columns { th scope="col" { (name) } } } }
                    tbody {
                        @for (i, (from, _)) in buckets.ranges().enumerate() {
                            tr {
                                th scope="row" { (from) }
                                @for (_, values) in columns { td { (values.get(i).map(cell).unwrap_or_default()) } }
                            }
                        }
                    }
                }
            }
        }
    }
}

/// Successful and failed requests per second.
pub(super) fn rates(bucket: &TimeBucket) -> String {
    if bucket.errors > 0.0 {
        format!("{}/{}", format_number(bucket.answers), format_number(bucket.errors))
    } else {
        format_number(bucket.answers)
    }
}

/// Median and 99th percentile, in milliseconds.
pub(super) fn latency(bucket: &TimeBucket) -> String {
    let pair = bucket.median_ms.zip(bucket.p99_ms);
    pair.map_or_else(String::new, |(median, p99)| {
        format!("{}/{}", format_number(median), format_number(p99))
    })
}

/// Age in milliseconds.
pub(super) fn age(bucket: &TimeBucket) -> String {
    bucket.age_ms.map_or_else(String::new, format_number)
}

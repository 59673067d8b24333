//! Counts full tables and queues in the crates that cannot depend on `host`, which declares the metric.

/// Counts that a full table or queue has dropped or displaced an entry.
pub fn count_overflow(table: &'static str) {
    metrics::counter!("causeway.table.overflows", "table" => table).increment(1);
}

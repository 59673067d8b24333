//! Counts full tables and queues, so that none of them drops entries unnoticed.

crate::series! {
    struct TableMetrics {
        /// Times that a full table or queue dropped or displaced entries, by table.
        overflows: Counter by table = "causeway.table.overflows",
    }
}

/// Counts that a full table or queue has dropped or displaced entries.
pub fn count_overflow(table: &'static str) {
    TableMetrics::resolve().overflows.with([table]).increment(1);
}

//! How runs and drills report their progress. The command line decides where it is shown.

pub trait ProgressReporter: Send + Sync {
    /// Prints a permanent line.
    fn step(&self, line: &str);
    /// Updates the status line. Ignored if the output cannot replace lines.
    fn live(&self, line: &str);
}

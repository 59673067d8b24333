//! Whether other work on the machine explains an exceeded time limit. Pure functions.
//!
//! A second is *stalled* if a process of the drill waited for a processor or the disk for a quarter of it, while other work used
//! more of that resource than the drill did. So the load that Causeway causes itself excuses nothing.

use std::{ops::Range, time::Duration};

/// A process that waits for a fourth of the time can miss the heartbeats of Raft and of the failure detectors.
const STALLED_PART: u32 = 4;

/// How long a stall has effects: a node that was marked as failed has to join again, and a leader has to be elected.
const AFTERMATH: Duration = Duration::from_secs(10);

/// The journal of a file system writes several times as much as the Raft logs, and counts as other work.
const JOURNAL_FACTOR: u64 = 10;

/// Fewer bytes in a second keep no disk busy.
const BUSY_DISK_BYTES: u64 = 8 << 20;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MachineLoad {
    /// In order, without gaps.
    pub(crate) samples: Vec<LoadSample>,
}

/// About one second.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct LoadSample {
    pub(crate) time: Range<Duration>,
    /// In ticks.
    pub(crate) processor: ResourceUse,
    /// In bytes.
    pub(crate) disk: ResourceUse,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct ResourceUse {
    pub(crate) own: u64,
    pub(crate) others: u64,
    /// The sum of the waits of the thread that waited longest.
    pub(crate) longest_wait: Duration,
}

impl MachineLoad {
    /// Returns the cause if other work explains why something took `excess` too long, or failed, in this period. The waits
    /// in the stalls must add up to the excess.
    pub(crate) fn explain(&self, period: Range<Duration>, excess: Duration) -> Option<String> {
        let period = period.start.saturating_sub(AFTERMATH)..period.end;
        let stalls = Vec::from_iter(
            self.during(period).filter_map(|sample| Some((sample.length(), sample.stall()?))),
        );
        let stalled: Duration = stalls.iter().map(|(length, _)| *length).sum();
        let (_, (_, resource)) = stalls.iter().max_by_key(|(_, (wait, _))| *wait)?;
        let waited: Duration = stalls.iter().map(|(_, (wait, _))| *wait).sum();
        (waited >= excess).then(|| {
            format!(
                "other work on this machine made the processes of the drill wait for {resource} for {:.1} s within {:.0} s",
                waited.as_secs_f64(),
                stalled.as_secs_f64()
            )
        })
    }

    /// Returns the last cause if other work explains each of these periods with its excess.
    pub(crate) fn explain_each(
        &self,
        violations: impl Iterator<Item = (Range<Duration>, Duration)>,
    ) -> Option<String> {
        let causes = violations.map(|(period, excess)| self.explain(period, excess));
        causes.collect::<Option<Vec<_>>>()?.pop()
    }

    /// Returns the cause if other work has taken half of all measured time.
    pub fn explain_all(&self) -> Option<String> {
        let measured: Duration = self.samples.iter().map(LoadSample::length).sum();
        self.explain(Duration::ZERO..Duration::MAX, measured / 2)
    }

    /// Returns how long other work has stalled the drill.
    pub(crate) fn stalled_time(&self) -> Duration {
        self.samples.iter().filter(|sample| sample.stall().is_some()).map(LoadSample::length).sum()
    }

    /// Returns the part of a period in which a process waited, whatever the cause. 0 without measurements.
    pub(crate) fn waiting_part(&self, period: Range<Duration>) -> f64 {
        let mut waited = Duration::ZERO;
        let mut length = Duration::from_nanos(1);
        for sample in self.during(period) {
            waited += sample.processor.longest_wait.max(sample.disk.longest_wait);
            length += sample.length();
        }
        waited.div_duration_f64(length)
    }

    fn during(&self, period: Range<Duration>) -> impl Iterator<Item = &LoadSample> {
        self.samples
            .iter()
            .filter(move |sample| sample.time.end > period.start && sample.time.start <= period.end)
    }
}

impl LoadSample {
    fn length(&self) -> Duration {
        self.time.end - self.time.start
    }

    /// Returns the wait and the resource if the sample is stalled.
    fn stall(&self) -> Option<(Duration, &'static str)> {
        let Self { processor, disk, .. } = self;
        let is_disk_taken = disk.others > BUSY_DISK_BYTES.max(disk.own * JOURNAL_FACTOR);
        let for_processor =
            (processor.others > processor.own).then_some((processor.longest_wait, "a processor"));
        let for_disk = is_disk_taken.then_some((disk.longest_wait, "the disk"));
        for_processor.max(for_disk).filter(|(wait, _)| *wait >= self.length() / STALLED_PART)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Returns seconds in which a process waits for half of the time, and others have this percentage of the processors.
    pub(crate) fn load(seconds: Range<u64>, others: u64) -> MachineLoad {
        let processor =
            ResourceUse { own: 100 - others, others, longest_wait: Duration::from_millis(500) };
        let sample = |second| LoadSample {
            time: period(second..second + 1),
            processor,
            ..LoadSample::default()
        };
        MachineLoad { samples: seconds.map(sample).collect() }
    }

    fn period(seconds: Range<u64>) -> Range<Duration> {
        Duration::from_secs(seconds.start)..Duration::from_secs(seconds.end)
    }

    #[test]
    fn the_own_load_excuses_nothing() {
        assert_eq!(load(0..60, 30).explain(period(20..30), Duration::ZERO), None);
        assert!(
            load(0..60, 70)
                .explain(period(20..30), Duration::ZERO)
                .unwrap()
                .contains("a processor")
        );
    }

    #[test]
    fn a_stall_only_explains_what_follows_soon_and_is_not_much_longer() {
        let explains = |seconds, excess| {
            load(20..22, 90).explain(period(seconds), Duration::from_secs(excess)).is_some()
        };
        assert!(explains(25..30, 1));
        assert!(!explains(25..30, 2) && !explains(10..15, 0) && !explains(35..40, 0));
    }

    #[test]
    fn a_slow_disk_only_counts_if_others_keep_it_busy() {
        let stall = |own: u64, others: u64| {
            let disk = ResourceUse {
                own: own << 20,
                others: others << 20,
                longest_wait: Duration::from_secs(1),
            };
            LoadSample { time: period(0..2), disk, ..LoadSample::default() }.stall().is_some()
        };
        assert!(stall(1, 100) && !stall(0, 1) && !stall(20, 100));
    }
}

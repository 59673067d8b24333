//! Generates drills with random faults, one or two at a time, each for some seconds. The same seed
//! generates the same text, which can be saved and run again.

use std::{fmt::Write, time::Duration};

use rand::{RngExt, SeedableRng, rngs::SmallRng};
use topology::plan::TopologyPlan;

/// Possible faults, as lines of a step. `{dc}` is the target, `{other}` another datacenter.
const FAULT_STEPS: [&str; 12] = [
    "break = \"kill\"\nnodes = \"leader.{dc}\"",
    "break = \"kill\"\nnodes = \"follower.{dc}\"",
    "break = \"kill\"\nnodes = \"quorum.{dc}\"",
    "break = \"kill\"\nnodes = \"{dc}\"",
    "break = \"kill\"\nnodes = \"client-*.{dc}\"",
    "break = \"end\"\nnodes = \"leader.{dc}\"",
    "break = \"freeze\"\nnodes = \"leader.{dc}\"",
    "break = \"freeze\"\nnodes = \"{dc}\"",
    "break = \"link\"\nbetween = \"minority.{dc}\"\nand = \"{dc}\"\ncut = true",
    "break = \"link\"\nbetween = \"{dc}\"\nand = \"{other}\"\ncut = true",
    "break = \"link\"\nfrom = \"{dc}\"\nto = \"{other}\"\ncut = true",
    "break = \"link\"\nbetween = \"{dc}\"\nand = \"{other}\"\nlatency = \"100ms\"\nloss = 2",
];

/// Duration of a fault, in seconds.
const FAULT_SECONDS: std::ops::Range<u64> = 2..10;

/// Pause between faults, in seconds.
const PAUSE_SECONDS: std::ops::Range<u64> = 1..5;

/// Average time until full recovery.
const RECOVERY: Duration = Duration::from_secs(4);

const CALM_TIME: Duration = Duration::from_secs(10);

/// Whether faults overlap. Few applications are built to lose two datacenters at once.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Overlap {
    None,
    Pairs,
}

/// Generates a drill that takes about `time`.
pub fn generate(plan: &TopologyPlan, seed: u64, time: Duration, overlap: Overlap) -> String {
    let mut rng = SmallRng::seed_from_u64(seed);
    let names: Vec<&str> = plan.datacenters.iter().map(|site| site.name.as_str()).collect();
    let mut out = format!("about = \"Random faults with seed {seed}\"\n");
    if overlap == Overlap::Pairs {
        out.push_str("recovery = \"30s\"\n");
    }
    let mut remaining = time;
    while !remaining.is_zero() {
        let mut duration = RECOVERY;
        for _ in 0..if overlap == Overlap::Pairs { rng.random_range(1..=2) } else { 1 } {
            let dc = rng.random_range(0..names.len());
            let other = names[(dc + rng.random_range(1..names.len().max(2))) % names.len()];
            // The last three need a second datacenter.
            let count = if names.len() > 1 { FAULT_STEPS.len() } else { FAULT_STEPS.len() - 3 };
            // Faults in single agents need a server.
            let is_possible =
                |step: &&&str| plan.datacenters[dc].servers > 0 || !step.contains(".{dc}");
            let steps = Vec::from_iter(FAULT_STEPS[..count].iter().filter(is_possible));
            let fault = steps[rng.random_range(0..steps.len())].replace("{dc}", names[dc]);
            let has_clients = plan.datacenters[dc].clients > 0;
            let fault = if has_clients { fault } else { fault.replace("client-*", "follower") };
            let seconds = rng.random_range(FAULT_SECONDS);
            // The probes of an application must be calm before and after the end of a fault.
            duration += if overlap == Overlap::None { CALM_TIME } else { Duration::ZERO };
            duration += Duration::from_secs(seconds);
            let _ = write!(out, "\n[[step]]\n{}\n", fault.replace("{other}", other));
            let _ = write!(out, "\n[[step]]\nrun = \"{seconds}s\"\n");
        }
        let seconds = rng.random_range(PAUSE_SECONDS);
        duration += Duration::from_secs(seconds);
        let _ = write!(out, "\n[[step]]\nrecover = \"all\"\n\n[[step]]\nrun = \"{seconds}s\"\n");
        remaining = remaining.saturating_sub(duration);
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::drill::script::{DrillScript, ScriptContext};

    #[test]
    fn every_seed_generates_a_valid_drill() {
        for name in TopologyPlan::embedded_names() {
            let plan = TopologyPlan::embedded(name).unwrap().unwrap();
            for seed in 0..40 {
                let text = generate(&plan, seed, Duration::from_secs(3600), Overlap::Pairs);
                let context = ScriptContext::of_plan(&plan, &plan.datacenters[0].name);
                let script = DrillScript::parse("random", &text, context);
                let script = script.unwrap_or_else(|error| panic!("{name}, seed {seed}: {error}"));
                assert!(script.faults().count() > 10);
            }
        }
    }

    #[test]
    fn same_seed_generates_the_same_drill() {
        let plan = TopologyPlan::embedded("three-dc").unwrap().unwrap();
        let minute = Duration::from_secs(60);
        let text = |seed| generate(&plan, seed, minute, Overlap::Pairs);
        assert_eq!(text(7), text(7));
        assert_ne!(text(7), text(8));
    }
}

//! The drill of `make demo`, on two datacenters.

use tests::harness::drill::{SAFETY_LIMITS, check_report, start_drill, was_reported};

#[test]
fn the_loss_of_a_datacenter_is_detected_and_loses_no_data() {
    let dir = tempfile::tempdir().unwrap();
    let drill = start_drill(dir.path(), &["lose-datacenter", "-plan=two-dc"]);
    let report = check_report(drill, &SAFETY_LIMITS);

    assert!(was_reported(&report, "dc2", "lost"), "{}", report["verdicts"]);
    assert!(report["figures"]["failover_seconds"].is_number(), "{}", report["figures"]);
    assert!(dir.path().join("reports/lose-datacenter/report.html").exists());
}

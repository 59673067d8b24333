//! Prints when a probe begins to fail, and when it works again.

use std::{convert::Infallible, sync::Arc, time::Duration};

use tokio::time::sleep;

use super::prober::Prober;
use crate::runner::{POLL_INTERVAL, terminal::Terminal};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ProbeState {
    Works,
    Fails,
    /// Some attempts of an outage pass. A line for each of them would flood the terminal.
    Intermittent,
    /// The drill has stopped its container.
    Suspended,
}

/// Prints each change of a probe, also while the runner waits for Docker. An attempt may fail long after its start, so
/// a line can have an earlier time than the one before it.
pub(super) async fn follow(terminal: &Terminal<'_>, probers: &[Arc<Prober>]) -> Infallible {
    let mut shown = vec![ProbeState::Works; probers.len()];
    loop {
        sleep(POLL_INTERVAL).await;
        let Some(first_fault) = terminal.first_fault() else { continue };
        for (prober, shown) in probers.iter().zip(&mut shown) {
            report_change(terminal, prober, shown, first_fault);
        }
    }
}

fn report_change(
    terminal: &Terminal<'_>,
    prober: &Prober,
    shown: &mut ProbeState,
    first_fault: Duration,
) {
    let outage = prober.last_outage().filter(|outage| outage.to >= first_fault);
    let is_calm = prober.calm_since(Duration::ZERO).is_some();
    let now = terminal.start.elapsed();
    let (state, at, text) = match outage {
        _ if prober.origin.is_down() => {
            (ProbeState::Suspended, now, "does not run while its container is down".to_owned())
        }
        _ if *shown == ProbeState::Suspended => (ProbeState::Works, now, "runs again".to_owned()),
        None => return,
        Some(outage) if !is_calm && outage.failed < outage.attempts => {
            (ProbeState::Intermittent, now, "fails in some attempts".to_owned())
        }
        Some(outage) if outage.has_ended => {
            (ProbeState::Works, outage.to, "no longer fails".to_owned())
        }
        Some(outage) => (ProbeState::Fails, outage.from, format!("fails: {}", outage.first_error)),
    };
    if std::mem::replace(shown, state) != state {
        terminal.report_at(at, &format!("{} {text}", prober.probe.name));
    }
}

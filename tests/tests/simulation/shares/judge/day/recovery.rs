//! The incidents in which Causeway only has old news. [`Day::observe`] checks that callers get instances that work, and
//! the last known ones only if there are no others.

use std::time::Duration;

use api::catalog::LEASE_TIME;

use super::{
    super::{
        federation::Federation,
        truth::{Condition, Instances, Network},
        verdict::Property,
    },
    Day, PHASE_TIME, is_near,
};
use crate::shares::SETTLING_TIME;

/// As in a VPN rekey. That is long enough for a datacenter to be marked as lost.
const PAUSE: Duration = Duration::from_millis(2500);

/// After this time without an outage, a line does not count as flapping.
const CALM_TIME: Duration = Duration::from_secs(60);

impl Day {
    pub(super) fn check_cold_start(&mut self, dc: usize) {
        self.federation.set_network(Network::Off(dc));
        self.federation.run(SETTLING_TIME);
        self.start_servers_alone(dc);
        self.check_dead_source(dc);
    }

    pub(super) fn check_dead_source(&mut self, dc: usize) {
        self.federation.set_network(Network::SourceOff(dc));
        self.federation.run(LEASE_TIME + 2 * PHASE_TIME);
        self.observe();

        let lookups = self.lookups(0..self.services.len());
        for (service, serves) in self.federation.serves(dc, &lookups).into_iter().enumerate() {
            if serves {
                self.report(Property::True, service, "the health URL invites traffic".to_owned());
            }
        }
    }

    pub(super) fn check_restore(&mut self, dc: usize) {
        // The source only renews its lease when it has compared the catalog.
        self.federation.set_network(Network::SourceOff(dc));
        self.federation.restore(dc, &self.backups[dc]);
        self.restored = Some(dc);
        for _ in 0..3 {
            self.federation.run(PHASE_TIME);
            self.observe();
        }

        self.restored = None;
        self.federation.register(self.services.iter().map(|truth| Some(&truth.instances)));
    }

    pub(super) fn check_rebuild(&mut self, dc: usize) {
        self.federation.set_network(Network::Off(dc));
        Federation::servers(dc).iter().for_each(|server| self.federation.cluster.rebuild(*server));
        self.federation.run(2 * SETTLING_TIME);
        self.restored = Some(dc);
        self.start_servers_alone(dc);
        self.federation.run(SETTLING_TIME);
        self.check_restore(dc);
    }

    pub(super) fn check_leader_without_wan(&mut self) {
        self.federation.cut_leader_off();
        self.federation.run(SETTLING_TIME);

        let mut failed: Vec<Instances> =
            self.services.iter().map(|it| it.instances.clone()).collect();
        for instance in failed.iter_mut().flat_map(Instances::values_mut) {
            if instance.dc == 1 && instance.condition == Condition::Healthy {
                instance.condition = Condition::Failed;
            }
        }
        self.federation.register(failed.iter().map(Some));
        self.federation.run(SETTLING_TIME);
        self.routings(&Vec::from_iter(0..failed.len()), &failed);
        self.federation.register(self.services.iter().map(|truth| Some(&truth.instances)));
    }

    /// No operator acts, so a manual return would show. Lookups that avoid healthy instances before the pause may be
    /// needed there during it, and then stay.
    pub(super) fn check_pause(&mut self, dc: usize) {
        self.federation.run(CALM_TIME);
        let before = self.observe();
        self.federation.set_network(Network::Isolated(dc));
        self.federation.run(PAUSE);
        self.federation.set_network(Network::Intact);
        self.federation.run(SETTLING_TIME);

        for (service, (before, after)) in before.iter().zip(self.observe()).enumerate() {
            let truth = &self.services[service];
            let avoids_none = (truth.is_ordinary && !truth.has_scaled_in)
                || is_near(before, &truth.simplest(Network::Intact));
            if avoids_none && !is_near(before, &after) {
                self.report(
                    Property::NoMemory,
                    service,
                    format!("{before:.2?} has become {after:.2?}"),
                );
            }
        }
    }

    /// Remote callers must not return at any moment while the servers elect a leader and update the mirrors.
    fn start_servers_alone(&mut self, dc: usize) {
        self.federation.set_network(Network::Starting(dc));
        for _ in 0..6 {
            self.federation.run(PHASE_TIME);
            self.observe();
        }
    }
}

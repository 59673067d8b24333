//! The incidents in which Causeway only has old news. [`Day::observe`] checks that callers get instances that work, and
//! the last known ones only if there are no others.

use api::catalog::LEASE_TIME;

use super::{Day, TICK};
use crate::judge::{
    SETTLING_TIME,
    federation::Federation,
    truth::{Condition, Network},
    verdict::Property,
};

impl Day {
    pub(super) fn check_cold_start(&mut self, dc: usize) {
        self.federation.set_network(Network::Off(dc));
        self.federation.run(SETTLING_TIME);
        self.start_servers_alone(dc);
        self.check_dead_source(dc);
    }

    pub(super) fn check_dead_source(&mut self, dc: usize) {
        self.federation.set_network(Network::SourceOff(dc));
        self.federation.run(LEASE_TIME + 2 * TICK);
        self.observe();
        self.check_status();

        let lookups = self.lookups(0..self.services.len());
        for (service, serves) in self.federation.serves(dc, &lookups).into_iter().enumerate() {
            self.check(Property::HealthUrl, service, !serves, || {
                "the health URL invites traffic".to_owned()
            });
        }
    }

    pub(super) fn check_restore(&mut self, dc: usize) {
        // The source only renews its lease when it has compared the catalog.
        self.federation.set_network(Network::SourceOff(dc));
        self.federation.restore(dc, &self.backups[dc]);
        self.restored = Some(dc);
        for _ in 0..3 {
            self.federation.run(TICK);
            self.observe();
        }

        self.restored = None;
        self.services.iter_mut().for_each(|truth| truth.forget_failures(dc));
        self.register();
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

        let before = Vec::from_iter(self.services.iter().map(|truth| truth.instances.clone()));
        for instance in self.services.iter_mut().flat_map(|truth| truth.instances.values_mut()) {
            if instance.dc == 1 && instance.condition == Condition::Healthy {
                instance.condition = Condition::Failed;
            }
        }
        self.register();
        self.federation.run(SETTLING_TIME);
        self.observe();

        self.services
            .iter_mut()
            .zip(before)
            .for_each(|(truth, instances)| truth.instances = instances);
        self.register();
    }

    /// Remote callers must not return at any moment while the servers elect a leader and update the mirrors.
    fn start_servers_alone(&mut self, dc: usize) {
        self.federation.set_network(Network::Starting(dc));
        for _ in 0..6 {
            self.federation.run(TICK);
            self.observe();
        }
    }
}

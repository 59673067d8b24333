//! Three datacenters for twelve weeks, with the decisions of their leaders and agents.
//!
//! At random, servers fail, datacenters are disconnected, the root is rotated, and another datacenter
//! is promoted. After each step, every proxy has a valid leaf, and accepts those of all that it reaches.

use lan_agent::agent::mesh::leaf_table::renewal::{RenewalSchedule, RootId, RootIds};
use rand::{RngExt, SeedableRng, rngs::SmallRng};

use super::*;

const STEP: Duration = Duration::from_mins(30);
const STEPS: u32 = 12 * 7 * 48;
const DATACENTERS: usize = 3;

/// Short, so that intermediates and roots expire several times.
const LIFETIMES: CaLifetimes = CaLifetimes {
    leaf: Duration::from_hours(72),
    intermediate: Duration::from_hours(20 * 24),
    root: Duration::from_hours(40 * 24),
};

/// The longest faults that these lifetimes permit: two thirds of a leaf's life without servers, and
/// less than half of an intermediate's without the primary.
const SERVER_OUTAGE_MAX: Duration = Duration::from_hours(47);
const DISCONNECTION_MAX: Duration = Duration::from_hours(7 * 24);

struct Site {
    dc: Datacenter,
    ca: MeshCa,
    /// The datacenter that it takes for the primary.
    primary: usize,
    servers_return: OffsetDateTime,
    connected_from: OffsetDateTime,
    proxy: Proxy,
}

struct Proxy {
    roots: TrustBundle,
    leaf: LeafGrant,
    schedule: RenewalSchedule,
}

struct Simulation {
    sites: Vec<Site>,
    primary: usize,
    now: OffsetDateTime,
    /// No new fault before this time: all must recover in between.
    next_fault: OffsetDateTime,
    random: SmallRng,
}

impl Simulation {
    fn new(seed: u64) -> Self {
        let mut primary = created(&CaConfiguration { lifetimes: LIFETIMES, ..Default::default() });
        let now = start();
        let random = SmallRng::seed_from_u64(seed);
        let site = |number: usize| {
            let ca = match number {
                0 => primary.clone(),
                _ => synchronize(None, &mut primary, (&dc(number), &dc(0)), now),
            };
            let leaf = leaf(&ca, now);
            let schedule = RenewalSchedule::new(&leaf, None, seed);
            let proxy = Proxy { roots: ca.bundle.clone(), leaf, schedule };
            Site { dc: dc(number), ca, primary: 0, servers_return: now, connected_from: now, proxy }
        };
        Self {
            sites: (0..DATACENTERS).map(site).collect(),
            primary: 0,
            now,
            next_fault: now,
            random,
        }
    }

    fn has_servers(&self, site: usize) -> bool {
        self.sites[site].servers_return <= self.now
    }

    fn are_connected(&self, a: usize, b: usize) -> bool {
        a == b || [a, b].iter().all(|site| self.sites[*site].connected_from <= self.now)
    }

    fn inject_faults(&mut self) {
        if self.now < self.next_fault || !self.random.random_ratio(1, 50) {
            return;
        }
        for site in &mut self.sites {
            let part = self.random.random_range(0.0..1.0);
            match self.random.random_range(0..3) {
                0 => site.servers_return = self.now + SERVER_OUTAGE_MAX.mul_f64(part),
                1 => site.connected_from = self.now + DISCONNECTION_MAX.mul_f64(part),
                _ => {}
            }
            let end = site.servers_return.max(site.connected_from) + STEP * 3;
            self.next_fault = self.next_fault.max(end);
        }
    }

    fn operate(&mut self) {
        let site = self.random.random_range(0..DATACENTERS);
        let is_lost = !self.has_servers(self.primary) || !self.are_connected(site, self.primary);
        if is_lost && self.has_servers(site) && self.random.random_ratio(1, 200) {
            (self.primary, self.sites[site].primary) = (site, site);
        }
        if self.has_servers(self.primary) && self.random.random_ratio(1, 500) {
            let Site { dc, ca, .. } = &mut self.sites[self.primary];
            *ca = rotate_generated(ca, at(dc, self.now)).unwrap();
        }
    }

    fn run_leader(&mut self, site: usize) {
        let reaches = |other| self.has_servers(other) && self.are_connected(site, other);
        let primary = if reaches(self.primary) { self.primary } else { self.sites[site].primary };
        let has_servers = self.has_servers(site);
        let is_reachable = reaches(primary);
        if !has_servers || !is_reachable {
            return;
        }
        self.sites[site].primary = primary;
        let Site { dc: home, ca, .. } = &self.sites[site];
        if site == primary {
            self.sites[site].ca = maintain(ca, at(home, self.now)).unwrap();
        } else if self.sites[primary].primary == primary {
            let own = ca.clone();
            let names = (&dc(site), &dc(primary));
            self.sites[site].ca =
                synchronize(Some(&own), &mut self.sites[primary].ca, names, self.now);
        }
    }

    /// Returns whether the proxy has received something new.
    fn run_agent(&mut self, site: usize) -> bool {
        let has_servers = self.has_servers(site);
        let now = self.now;
        let Site { ca, proxy, .. } = &mut self.sites[site];
        let has_new_roots = has_servers && proxy.roots != ca.bundle;
        if has_new_roots {
            proxy.roots = ca.bundle.clone();
        }
        let trusted = proxy.roots.roots().map(|root| RootId { id: root.id.clone() }).collect();
        let roots = RootIds { active: proxy.roots.active.id.clone(), trusted };
        let is_renewed =
            proxy.schedule.begin_attempt(Some(&roots), Timestamp::of(now)) && has_servers;
        if is_renewed {
            proxy.leaf = leaf(ca, now);
            let random = self.random.random();
            proxy.schedule = RenewalSchedule::new(&proxy.leaf, Some(&proxy.schedule), random);
        }
        has_new_roots || is_renewed
    }

    /// Returns the pairs of proxies that reach each other.
    fn pairs(&self) -> Vec<(usize, usize)> {
        let all = (0..DATACENTERS).flat_map(|a| (0..DATACENTERS).map(move |b| (a, b)));
        all.filter(|(a, b)| self.are_connected(*a, *b)).collect()
    }

    fn run(mut self) {
        for step in 0..STEPS {
            let before = self.pairs();
            self.now += STEP;
            self.inject_faults();
            self.operate();
            // Twice: a returning datacenter may change the bundle that the others follow.
            (0..2 * DATACENTERS).for_each(|round| self.run_leader(round % DATACENTERS));
            let changed = (0..DATACENTERS).filter(|site| self.run_agent(*site)).count();
            for Site { dc, proxy, .. } in &self.sites {
                let expires = proxy.leaf.validity.expires;
                assert!(
                    expires > Timestamp::of(self.now),
                    "step {step}: the leaf in {dc} has expired"
                );
            }
            let pairs = self.pairs();
            for &(a, b) in pairs.iter().filter(|_| changed > 0 || pairs != before || step % 48 == 0)
            {
                let verifier = &self.sites[a].proxy;
                let peer = &self.sites[b].proxy;
                let is_accepted = accepts(&verifier.roots, &peer.leaf, self.now);
                assert!(is_accepted, "step {step}: {} rejects the leaf of {}", dc(a), dc(b));
            }
        }
    }
}

#[test]
fn certificates_stay_valid_for_weeks_of_random_losses() {
    for seed in seeds::of(0..2) {
        Simulation::new(seed).run();
    }
}

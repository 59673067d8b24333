//! Never worse than a plain Service: whenever a cluster has a ready pod, its annotated Service works again
//! within 45 s, whichever part of Causeway is broken.
//!
//! Two clusters run the real decisions once a second, in a model of Kubernetes and of the servers. Their
//! pods are deployed and scaled, and the clusters are drained, while one part after the other breaks. The
//! judge only looks at the endpoints, and at which pods run. `SEED` repeats one run.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use rand::{RngExt, SeedableRng, rngs::SmallRng, seq::IndexedRandom};
use serde_json::{Value, json};

use crate::{
    admission::ImportRules,
    answer::{Answers, Entry, Response},
    cluster::Cluster,
    evidence::{self, Evidence, ExportLease, ExportOutcome, ExportStatus, STEP_DOWN_AGE},
    export::{self, Instances},
    import, names,
    objects::{Change, EndpointSlice, Service},
    routing::{self, Write},
    tests::{key, parse, service, slice},
    view::ServiceView,
};

const SEEDS: u64 = 24;
const RUN_SECONDS: u64 = 900;
const OUTAGE_MAX: Duration = Duration::from_secs(45);

/// `api::catalog::LEASE_TIME` of the servers.
const SERVER_LEASE_TIME: Duration = Duration::from_secs(20);

/// From the crash of a leader until the other replica has taken over, at worst.
const TAKEOVER_TIME: Duration = Duration::from_secs(15);

#[derive(Debug, Clone, Copy, PartialEq)]
enum Fault {
    Servers,
    /// The servers have no leader. They answer stale lookups, but accept no writes.
    Majority,
    Gateway,
    Leader,
    /// Both replicas. The cluster's own Service is frozen then, so the judge only looks at the other one.
    Controllers,
    /// The watches and lists of the present leader stall.
    Watches,
    Token,
    /// `web-local` is deleted, and cannot be created.
    CompanionQuota,
    SliceWrites,
    /// A webhook rejects all changes of Services.
    SelectorWrites,
}

const FAULTS: [Fault; 10] = [
    Fault::Servers,
    Fault::Majority,
    Fault::Gateway,
    Fault::Leader,
    Fault::Controllers,
    Fault::Watches,
    Fault::Token,
    Fault::CompanionQuota,
    Fault::SliceWrites,
    Fault::SelectorWrites,
];

/// The objects of one cluster, and which pods run in it.
struct Kubernetes {
    number: usize,
    pods: BTreeSet<String>,
    pods_started: usize,
    services: BTreeMap<String, Service>,
    imported: BTreeMap<String, EndpointSlice>,
}

/// What the servers of one datacenter store.
#[derive(Clone, Default)]
struct Catalog {
    instances: Instances,
    renewed_at: Duration,
    /// When its servers last had a leader.
    led_at: Duration,
}

/// The memory of a leading controller.
struct Controller {
    cluster: Cluster,
    viewed_at: Duration,
    lease: ExportLease,
    export: ExportStatus,
    answers: Answers,
}

struct Site {
    kubernetes: Kubernetes,
    catalog: Catalog,
    /// The catalog of the other datacenter.
    mirror: Catalog,
    controller: Option<Controller>,
    elected_at: Duration,
    fault: Option<Fault>,
    /// The share of its lookups that a drain has moved, in percent.
    drained: u32,
    failing_since: Option<Duration>,
}

impl Kubernetes {
    fn deploy(&mut self, replicas: usize) {
        let numbers = self.pods_started..self.pods_started + replicas;
        self.pods =
            numbers.map(|at| format!("10.{}.{}.{}", self.number, at / 250, at % 250 + 1)).collect();
        self.pods_started += replicas;
    }

    fn slices(&self) -> Vec<EndpointSlice> {
        let selecting = self.services.values().filter(|it| !it.spec.selector.is_empty());
        let native = selecting.map(|service| {
            let pods = self.pods.iter().filter(|_| !service.is_detached());
            slice(&service.metadata.name, pods.map(|ip| json!({"addresses": [ip]})).collect())
        });
        native.chain(self.imported.values().cloned()).collect()
    }

    fn endpoints(&self) -> Vec<String> {
        let mut slices = self.slices();
        slices.retain(|slice| slice.metadata.label(names::SERVICE_NAME_LABEL) == Some("web"));
        slices.into_iter().flat_map(|slice| slice.endpoints).flat_map(|it| it.addresses).collect()
    }

    /// Applies writes until one is rejected, and returns that one.
    fn apply(&mut self, writes: Vec<Write>, fault: Option<Fault>) -> Option<Write> {
        for write in writes {
            match (write, fault) {
                (rejected @ Write::ApplySlice(_), Some(Fault::SliceWrites))
                | (rejected @ Write::SetSelector(_), Some(Fault::SelectorWrites))
                | (rejected @ Write::ApplyCompanion(_), Some(Fault::CompanionQuota)) => {
                    return Some(rejected);
                }
                (Write::ApplySlice(slice), _) => {
                    _ = self.imported.insert(slice.metadata.name.clone(), *slice)
                }
                (Write::DeleteSlice(name), _) => _ = self.imported.remove(&name),
                (Write::ApplyCompanion(other), _) => {
                    _ = self.services.insert(other.metadata.name.clone(), *other)
                }
                (Write::DeleteCompanion(name), _) => _ = self.services.remove(&name),
                (Write::SetSelector(selector), _) => {
                    self.services.get_mut("web").unwrap().spec.selector = selector
                }
                (Write::SetShares(_), _) => {}
            }
        }
        None
    }
}

impl Catalog {
    fn is_confirmed(&self) -> bool {
        // Only a leader can let the lease expire.
        self.led_at < self.renewed_at + SERVER_LEASE_TIME
    }

    fn entries(&self, datacenter: &str, share: u32) -> Vec<Entry> {
        let mut ready = Vec::from_iter(self.instances.values());
        ready.retain(|it| share > 0 && it.is_ready == Some(true) && it.record.service == "web");
        let entry = |instance: &&export::Instance| {
            let mut service = json!(instance.record);
            service["Weights"] = json!({"Passing": share / ready.len() as u32});
            let node = json!({"Node": names::catalog_node(datacenter), "Address": "", "Datacenter": datacenter});
            parse(json!({"Node": node, "Service": service}))
        };
        ready.iter().map(entry).collect()
    }
}

impl Site {
    fn new(number: usize) -> Self {
        let web = service("web", json!({"causeway/selector": "app=web"}));
        let services = [("web".into(), web)].into();
        let mut kubernetes = Kubernetes {
            number,
            pods: BTreeSet::new(),
            pods_started: 0,
            services,
            imported: BTreeMap::new(),
        };
        kubernetes.deploy(2);
        Self {
            kubernetes,
            catalog: Catalog::default(),
            mirror: Catalog::default(),
            controller: None,
            elected_at: Duration::ZERO,
            fault: None,
            drained: 0,
            failing_since: None,
        }
    }

    fn has(&self, faults: &[Fault]) -> bool {
        self.fault.is_some_and(|fault| faults.contains(&fault))
    }

    fn break_part(&mut self, fault: Fault, now: Duration) {
        self.fault = Some(fault);
        match fault {
            Fault::Leader | Fault::Controllers => {
                (self.controller, self.elected_at) = (None, now + TAKEOVER_TIME)
            }
            Fault::CompanionQuota => _ = self.kubernetes.services.remove("web-local"),
            _ => {}
        }
    }

    /// Answers as simply as the servers may: they never take an old mirror for a reason to move back.
    fn look_up(&self, now: Duration) -> Response {
        let [home, other] =
            [self.kubernetes.number, 3 - self.kubernetes.number].map(|it| format!("dc{it}"));
        let can_serve =
            |catalog: &Catalog| catalog.is_confirmed() && !catalog.entries("", 100).is_empty();
        let (moved, is_unconfirmed) = match (can_serve(&self.catalog), can_serve(&self.mirror)) {
            (true, true) => (self.drained, false),
            (true, false) => (0, false),
            (false, true) => (100, false),
            (false, false) => (100 * u32::from(self.catalog.entries("", 100).is_empty()), true),
        };
        let entries =
            [self.catalog.entries(&home, 100 - moved), self.mirror.entries(&other, moved)].concat();
        let oldest = if moved > 0 { self.mirror.led_at } else { now }.min(self.catalog.led_at);
        Response { entries, is_unconfirmed, age: now - oldest }
    }

    fn run_controller(&mut self, now: Duration) {
        if now < self.elected_at || self.has(&[Fault::Controllers]) {
            return;
        }
        let is_new = self.controller.is_none();
        let mut controller = self.controller.take().unwrap_or_else(|| Controller {
            cluster: Cluster::default(),
            viewed_at: now,
            lease: ExportLease::new(now),
            export: ExportStatus::default(),
            answers: Answers::new(),
        });

        if is_new || !self.has(&[Fault::Watches]) {
            let services = self.kubernetes.services.values().cloned().collect();
            controller.cluster.update_services(Change::Listed(services));
            controller.cluster.update_slices(Change::Listed(self.kubernetes.slices()));
            controller.viewed_at = now;
        } else if now >= controller.viewed_at + STEP_DOWN_AGE {
            self.fault = None;
            self.elected_at = now + Duration::from_secs(3);
            return;
        }

        let view = controller.cluster.observe(&key("web"));
        let rules = parse(
            json!({"datacenter": format!("dc{}", self.kubernetes.number), "allowedNetworks": ["10.0.0.0/8"]}),
        );
        self.talk_to_servers(&mut controller, &view, &rules, now);
        let confirmation = controller.lease.confirmation(now);
        let evidence = Evidence { now, confirmation, export: controller.export };
        let import = import::decide(&view, &controller.answers, &rules, evidence);
        let rejected = self.kubernetes.apply(routing::decide(&view, import.as_ref()), self.fault);
        if let (Some(rejected), Some(import)) = (rejected, import) {
            self.kubernetes.apply(routing::retreat(&view, &import, &rejected), self.fault);
        }
        self.controller = Some(controller);
    }

    fn talk_to_servers(
        &mut self,
        controller: &mut Controller,
        view: &ServiceView,
        rules: &ImportRules,
        now: Duration,
    ) {
        let can_write = !self.has(&[Fault::Servers, Fault::Majority, Fault::Token]);
        let wanted =
            export::decide(view, &rules.datacenter, &self.catalog.instances).map(|it| it.instances);
        if let Some(wanted) = wanted.as_ref().filter(|wanted| **wanted != self.catalog.instances) {
            controller.export.record(
                if can_write { ExportOutcome::Written } else { ExportOutcome::Failed },
                now,
            );
            if can_write {
                self.catalog.instances = wanted.clone();
            }
        } else {
            controller.export.record(ExportOutcome::Written, now);
        }
        controller.export.compare(&self.catalog.instances, &wanted.unwrap_or_default(), now);

        if can_write
            && evidence::may_renew(controller.viewed_at, [controller.export].into_iter(), now)
        {
            self.catalog.renewed_at = now;
            controller.lease.record_renewal(now, now);
        }

        let answer = controller.answers.entry("web".into()).or_default();
        if self.has(&[Fault::Servers, Fault::Token]) {
            answer.record_failure(now);
        } else {
            answer.record_response(self.look_up(now), BTreeMap::new(), now);
        }
    }
}

/// One run, and what has happened in it.
struct Run {
    sites: [Site; 2],
    random: SmallRng,
    story: Vec<String>,
    /// The seconds in which ready pods were withheld. Without any, the run would prove nothing.
    withheld: u64,
}

impl Run {
    /// One part is broken at a time, and each repair gets a minute before the next fault.
    fn draw_events(&mut self, second: u64) {
        let now = Duration::from_secs(second);
        let at = self.random.random_range(0..2);
        let site = &mut self.sites[at];
        let event: Value = match (second % 150, self.random.random_range(0..40)) {
            (60, _) => {
                site.break_part(*FAULTS.choose(&mut self.random).unwrap(), now);
                json!(format!("{:?} breaks", site.fault))
            }
            (0, _) => {
                self.sites.iter_mut().for_each(|site| site.fault = None);
                json!("all is repaired")
            }
            (_, 0) => {
                site.kubernetes.deploy(*[0, 1, 2, 2, 3, 5].choose(&mut self.random).unwrap());
                json!({"pods": site.kubernetes.pods})
            }
            (_, 1) => {
                site.drained = *[0, 30, 60, 100, 100].choose(&mut self.random).unwrap();
                json!({"drained": site.drained})
            }
            _ => return,
        };
        self.story.push(format!("{second} s, dc{}: {event}", at + 1));
    }

    fn advance(&mut self, now: Duration) {
        let is_linked = self.sites.iter().all(|site| !site.has(&[Fault::Servers, Fault::Gateway]));
        for at in 0..2 {
            if is_linked {
                self.sites[at].mirror = self.sites[1 - at].catalog.clone();
            }
            let site = &mut self.sites[at];
            if !site.has(&[Fault::Servers, Fault::Majority]) {
                site.catalog.led_at = now;
            }
            site.run_controller(now);
        }
    }

    fn judge(&mut self, now: Duration) -> Result<(), String> {
        let running =
            BTreeSet::from_iter(self.sites.iter().flat_map(|it| it.kubernetes.pods.clone()));
        for site in &mut self.sites {
            let Kubernetes { pods, number, .. } = &site.kubernetes;
            let endpoints = site.kubernetes.endpoints();
            let works = !endpoints.is_empty() && endpoints.iter().all(|ip| running.contains(ip));
            self.withheld += u64::from(pods.iter().any(|pod| !endpoints.contains(pod)));

            if works || pods.is_empty() || site.has(&[Fault::Controllers]) {
                site.failing_since = None;
            } else if now > *site.failing_since.get_or_insert(now) + OUTAGE_MAX {
                return Err(format!(
                    "{now:?}: dc{number} has the pods {pods:?}, but the endpoints {endpoints:?}"
                ));
            }
        }
        Ok(())
    }
}

#[test]
fn an_annotated_service_works_whenever_a_plain_one_does() {
    #[expect(clippy::disallowed_methods, reason = "selects the run to repeat")]
    let selected = std::env::var("SEED").ok().map(|seed| seed.parse::<u64>().unwrap());
    let mut withheld = 0;
    for seed in selected.map_or(0..SEEDS, |seed| seed..seed + 1) {
        let random = SmallRng::seed_from_u64(seed);
        let mut run =
            Run { sites: [Site::new(1), Site::new(2)], random, story: Vec::new(), withheld: 0 };
        for second in 1..RUN_SECONDS {
            run.draw_events(second);
            run.advance(Duration::from_secs(second));
            if let Err(outage) = run.judge(Duration::from_secs(second)) {
                panic!("SEED={seed}\n{}\n{outage}", run.story.join("\n"));
            }
        }
        withheld += run.withheld;
    }
    assert!(selected.is_some() || withheld > SEEDS * RUN_SECONDS / 4, "only {withheld} s");
}

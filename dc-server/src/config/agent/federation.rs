//! The blocks `federation`, `failover`, `path_checks` and `practice`: connections to other datacenters, the failover
//! policy for services without one of their own, the tests of the paths to its targets, and when the loss of
//! datacenters is practised.

use std::{collections::BTreeMap, net::IpAddr, time::Duration};

use api::{
    failover_policy::{
        DatacenterPreference, ErrorResponse, FailoverMode, FailoverPolicy, HOLD_DOWN, MinHealthy,
        Percentage, ReturnMode, SCALE_IN_DELAY,
    },
    go_json,
    rpc::{
        feed::{PREFIX_LEN_MAX, PREFIXES_MAX},
        path_check::{PathCheckMode, SCOPE_NAMES_MAX, ServiceScope},
    },
};
use ipnet::IpNet;
use lan_agent::path_checks::PathCheckSettings;
use primitives::duration;
use serde::Serialize;
use serde_json::Value;
use server::{
    failover::drain::{
        progress::check_expiry,
        schedule::{PracticeSchedule, PracticeWindow, WINDOW_FORMAT, parse_date},
    },
    federation::mirror::policy::StalenessLimits,
};
use topology::{
    Datacenter,
    gateway::GATEWAYS_MAX,
    member::{LABEL_LEN_MAX, NodeRole},
};
use wan_federation::{health::DETECTION_TIME, pool::gateway_directory};

use crate::config::{
    build::{ConfigBuilder, without_repeats},
    keys::{
        ConfigKey,
        ValueKind::{Block, Bool, Integer, Raw, Text, TextList, Time},
        used,
    },
    settings::SettingValue,
};

/// Until a datacenter is marked as lost, requests to it wait for their timeouts.
const DETECTION_TIME_MAX: Duration = Duration::from_secs(5 * 60);

const DATE_FORMAT: &str = "dates such as \"2026-12-24\"";

pub(in crate::config) const KEYS: &[ConfigKey] = &[
    used("federation", Block),
    used("federation.detection_time", Time).default_time(DETECTION_TIME),
    used("federation.detours", Bool).default_true(),
    used("federation.gateways", TextList).templates(),
    used("federation.mirrors", Bool).default_true(),
    used("federation.mirror_kv", TextList),
    used("federation.mirror_max_age", Time).default_time(StalenessLimits::DEFAULT.fresh),
    used("federation.max_stale", Time).default_time(StalenessLimits::DEFAULT.stale),
    used("failover", Block),
    used("failover.min_healthy", Raw),
    used("failover.datacenters", TextList),
    used("failover.nearest", Integer),
    used("failover.spill", Bool),
    used("failover.by_capacity", Bool),
    used("failover.hold_down", Time).default_time(HOLD_DOWN),
    used("failover.return", Text),
    used("failover.return_healthy", Text),
    used("failover.return_over", Time),
    used("failover.scale_in_delay", Time).default_time(SCALE_IN_DELAY),
    used("failover.weights", Raw),
    used("failover.max_failing", Text),
    used("failover.on_errors", Text),
    used("path_checks", Block),
    used("path_checks.enabled", Bool),
    used("path_checks.services", TextList),
    used("path_checks.exclude", TextList),
    used("path_checks.networks", TextList),
    used("practice", Block),
    used("practice.interval", Time).default_time(Duration::from_secs(7 * 24 * 60 * 60)),
    used("practice.for", Time).default_time(Duration::from_secs(30 * 60)),
    used("practice.windows", TextList),
    used("practice.exclude", TextList),
    used("practice.checks", TextList),
];

/// WAN federation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct FederationOptions {
    /// Whether requests may be routed through a third datacenter, and whether this server forwards
    /// such requests.
    pub detours: bool,
    /// Gateways through which other datacenters reach the servers of this one; empty: directly.
    pub gateways: Vec<String>,
    /// Whether servers mirror the catalogs of other datacenters.
    pub mirrors: bool,
    /// Prefixes of the mirrored keys. None contains another one.
    pub mirror_kv: Vec<String>,
    /// Maximum age of a mirror that answers while its datacenter is reachable.
    #[serde(serialize_with = "go_json::duration")]
    pub mirror_max_age: Duration,
    /// Maximum age of a mirror that answers, even if its datacenter is unreachable.
    #[serde(serialize_with = "go_json::duration")]
    pub max_stale: Duration,
    /// The longest silence that does not make a datacenter lost.
    #[serde(serialize_with = "go_json::duration")]
    pub detection_time: Duration,
}

impl ConfigBuilder<'_> {
    pub(super) fn federation(&mut self) -> FederationOptions {
        FederationOptions {
            detours: self.bool("federation.detours"),
            gateways: self.gateways(),
            mirrors: self.bool("federation.mirrors"),
            mirror_kv: self.mirror_kv(),
            mirror_max_age: self.duration("federation.mirror_max_age"),
            max_stale: self.duration("federation.max_stale"),
            detection_time: self.detection_time(),
        }
    }

    fn detection_time(&mut self) -> Duration {
        const PATH: &str = "federation.detection_time";
        let time = self.duration(PATH);
        if !(DETECTION_TIME..=DETECTION_TIME_MAX).contains(&time) {
            self.add_bad_value(PATH, "a duration from 1s to 5m", duration::format(time));
        }
        time
    }

    fn gateways(&mut self) -> Vec<String> {
        const PATH: &str = "federation.gateways";
        let gateways = self.texts(PATH);
        let is_host = |it: &&String| {
            !it.is_empty() && !it.contains(|c: char| c == ',' || c == '=' || c.is_whitespace())
        };
        if let Some(invalid) = gateways.iter().find(|it| !is_host(it)).cloned() {
            self.add_bad_value(PATH, "host or host:port", format!("{invalid:?}"));
        }
        if gateways.len() > GATEWAYS_MAX {
            let found = gateways.len().to_string();
            self.add_bad_value(PATH, format!("at most {GATEWAYS_MAX} gateways"), found);
        }
        // They are sent to other datacenters in a single member tag.
        let len = gateway_directory::format_tag(&gateways).len();
        if len > LABEL_LEN_MAX {
            let expected = format!(
                "at most {LABEL_LEN_MAX} characters in total: use a DNS name for several gateways"
            );
            self.add_bad_value(PATH, expected, len.to_string());
        }
        gateways
    }

    /// Returns the mirrored prefixes, without those that another one contains.
    fn mirror_kv(&mut self) -> Vec<String> {
        const PATH: &str = "federation.mirror_kv";
        let mut prefixes = self.texts(PATH);
        if let Some(long) = prefixes.iter().find(|prefix| prefix.len() > PREFIX_LEN_MAX) {
            let found = format!("{} bytes", long.len());
            self.add_bad_value(PATH, format!("prefixes of at most {PREFIX_LEN_MAX} bytes"), found);
        }
        if let Some(slash) = prefixes.iter().find(|prefix| prefix.starts_with('/')).cloned() {
            self.add_bad_value(PATH, "key prefixes without leading slash", slash);
        }
        prefixes.sort();
        // After sorting, a prefix directly precedes the ones that it contains.
        prefixes.dedup_by(|prefix, before| prefix.starts_with(before.as_str()));
        if prefixes.len() > PREFIXES_MAX {
            let found = prefixes.len().to_string();
            self.add_bad_value(PATH, format!("at most {PREFIXES_MAX} prefixes"), found);
        }
        prefixes
    }

    /// Returns when the loss of datacenters is practised; `None` unless the block asks for it.
    pub(super) fn practice(&mut self) -> Option<PracticeSchedule> {
        let windows = self.parse_each("practice.windows", |text| {
            PracticeWindow::parse(text).ok_or(WINDOW_FORMAT)
        });
        let excluded =
            self.parse_each("practice.exclude", |text| parse_date(text).ok_or(DATE_FORMAT));
        let schedule = PracticeSchedule {
            interval: self.positive_duration("practice.interval"),
            lasts: self.positive_duration("practice.for"),
            windows,
            excluded,
            checks: self.texts("practice.checks"),
        };
        if let Err(reason) = check_expiry(Some(schedule.lasts)) {
            self.add_rule_violation(format!("practice.for: {reason}"));
        }
        let remedy = "to practise each week, add interval = \"168h\"";
        self.is_requested("practice", &["interval", "windows"], remedy).then_some(schedule)
    }

    /// Returns `None` if they are turned off.
    pub(super) fn path_checks(&mut self) -> Option<PathCheckSettings> {
        let [services, exclude] = ["path_checks.services", "path_checks.exclude"].map(|path| {
            let names = self.parse_each(path, |text| {
                let prefix = text.strip_suffix('*').unwrap_or(text);
                let expected = "one service each, or a prefix such as \"shop-*\"";
                if prefix.contains(['*', ',']) { Err(expected) } else { Ok(text.into()) }
            });
            if names.len() > SCOPE_NAMES_MAX {
                let expected =
                    format!("at most {SCOPE_NAMES_MAX} names: use prefixes such as \"shop-*\"");
                self.add_bad_value(path, expected, names.len().to_string());
            }
            names.into_iter().collect()
        });
        let networks = self.parse_each("path_checks.networks", |text| {
            let network = text.parse().ok().or(text.parse::<IpAddr>().ok().map(IpNet::from));
            network.ok_or("networks such as \"10.2.0.0/16\"")
        });
        let mode = match self.optional_bool("path_checks.enabled") {
            Some(true) => PathCheckMode::Always,
            None => PathCheckMode::WhileMoved,
            Some(false) => return None,
        };
        Some(PathCheckSettings { mode, scope: ServiceScope { services, exclude }, networks })
    }

    /// Returns the default failover policy; `None` unless the block asks for it.
    pub(super) fn failover(&mut self) -> Option<FailoverPolicy> {
        let policy = FailoverPolicy {
            min_healthy: self.min_healthy(),
            to: self.preference(),
            mode: self.failover_mode(),
            hold_down: self.duration("failover.hold_down"),
            returns: self.one_of("failover.return", ReturnMode::ALL, ReturnMode::as_str),
            return_healthy: self.percentage("failover.return_healthy").unwrap_or_default(),
            return_over: self
                .value("failover.return_over")
                .map(|_| self.duration("failover.return_over")),
            scale_in_delay: self.duration("failover.scale_in_delay"),
            normal_sizes: BTreeMap::new(),
            on_errors: self.one_of("failover.on_errors", ErrorResponse::ALL, ErrorResponse::as_str),
            max_failing: self.percentage("failover.max_failing"),
        };
        let keys = ["datacenters", "nearest", "min_healthy", "weights"];
        let remedy = "to fail all services over to all datacenters, add min_healthy = 1";
        self.is_requested("failover", &keys, remedy).then_some(policy)
    }

    /// Tells whether one of `keys` turns a block on. Its other keys only tune it, so a server rejects them alone: a
    /// limit must not start what it limits, and ignoring the block would hide that nothing runs.
    fn is_requested(&mut self, block: &str, keys: &[&str], remedy: &str) -> bool {
        let is_requested = keys.iter().any(|key| match self.value(&format!("{block}.{key}")) {
            Some(SettingValue::TextList(items)) => !items.is_empty(),
            Some(SettingValue::Raw(Value::Object(block))) => !block.is_empty(),
            value => value.is_some(),
        });
        let has_settings = self.settings.paths().any(|path| path.starts_with(&format!("{block}.")));
        if !is_requested && self.role == NodeRole::Server && has_settings {
            self.add_rule_violation(format!(
                "the block {block} has no effect without one of {}: {remedy}; otherwise remove the block",
                keys.join(", ")
            ));
        }
        is_requested
    }

    fn failover_mode(&mut self) -> FailoverMode {
        let spill = self.bool("failover.spill");
        let by_capacity = self.bool("failover.by_capacity");
        let weights = self.weights();
        if spill && !weights.is_empty() {
            self.warn("failover.weights has no effect with failover.spill: remove one of them");
        }
        FailoverMode::from_settings(spill, by_capacity, weights).unwrap_or_else(|conflict| {
            self.add_rule_violation(conflict);
            FailoverMode::default()
        })
    }

    fn percentage(&mut self, path: &str) -> Option<Percentage> {
        self.parse(path, |text| Percentage::parse(text).ok_or("a percentage such as \"80%\""))
    }

    fn weights(&mut self) -> BTreeMap<Datacenter, u32> {
        const PATH: &str = "failover.weights";
        let Some(SettingValue::Raw(value)) = self.value(PATH) else { return BTreeMap::new() };
        // HCL represents a block as a list of one object.
        let block = value.get(0).unwrap_or(value);
        serde_json::from_value(block.clone()).unwrap_or_else(|_| {
            let expected = "a block of numbers, such as { dc1 = 90, dc2 = 10 }";
            self.add_bad_value(PATH, expected, value.to_string());
            BTreeMap::new()
        })
    }

    fn min_healthy(&mut self) -> MinHealthy {
        const PATH: &str = "failover.min_healthy";
        let Some(SettingValue::Raw(value)) = self.value(PATH) else {
            return MinHealthy::default();
        };
        MinHealthy::of(value).unwrap_or_else(|| {
            let expected = "a positive integer, or a percentage such as \"50%\"";
            self.add_bad_value(PATH, expected, value.to_string());
            MinHealthy::default()
        })
    }

    fn preference(&mut self) -> DatacenterPreference {
        let names = self.texts("failover.datacenters");
        match self.value("failover.nearest") {
            Some(_) if !names.is_empty() => {
                self.add_rule_violation("failover: datacenters and nearest are mutually exclusive");
            }
            Some(_) => match self.integer("failover.nearest") {
                max @ 1.. => return DatacenterPreference::Nearest(max as usize),
                max => {
                    self.add_bad_value("failover.nearest", "a positive integer", max.to_string());
                }
            },
            None => {}
        }
        let datacenters = self.parse_each("failover.datacenters", |name| {
            Datacenter::new(name).map_err(|error| format!("datacenter names ({error})"))
        });
        if datacenters.is_empty() {
            FailoverPolicy::default().to
        } else {
            DatacenterPreference::These(without_repeats(datacenters))
        }
    }
}

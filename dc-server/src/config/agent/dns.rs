//! DNS: domains, TTLs, limits and recursors.

use std::{collections::BTreeMap, net::SocketAddr, time::Duration};

use lan_agent::dns::settings::{DnsSettings, PLAIN_ANSWERS_MAX, Recursors, Soa, Zone};
use primitives::duration;

use crate::config::{
    build::{ConfigBuilder, without_repeats},
    keys::{
        ConfigKey, ENTERPRISE,
        ValueKind::{Block, Bool, Integer, Text, TextList, TextMap, Time},
        ignored, used,
    },
};

pub(in crate::config) const KEYS: &[ConfigKey] = &[
    used("dns_config", Block),
    used("dns_config.allow_stale", Bool).default_true().reloadable(),
    used("dns_config.max_stale", Time).default_time(DnsSettings::MAX_STALE).reloadable(),
    used("dns_config.node_ttl", Time).reloadable(),
    used("dns_config.service_ttl", TextMap).reloadable(),
    used("dns_config.enable_truncate", Bool).reloadable(),
    used("dns_config.only_passing", Bool).reloadable(),
    used("dns_config.recursor_timeout", Time).default_time(Recursors::TIMEOUT).reloadable(),
    used("dns_config.recursor_strategy", Text).reloadable(),
    used("dns_config.disable_compression", Bool).reloadable(),
    used("dns_config.udp_answer_limit", Integer).default_integer(3).reloadable(),
    used("dns_config.a_record_limit", Integer).reloadable(),
    used("dns_config.enable_additional_node_meta_txt", Bool).default_true().reloadable(),
    used("dns_config.use_cache", Bool).reloadable(),
    used("dns_config.cache_max_age", Time).reloadable(),
    ignored("dns_config.prefer_namespace", Bool, ENTERPRISE),
    used("dns_config.soa", Block),
    used("dns_config.soa.expire", Integer).default_integer(86400).reloadable(),
    used("dns_config.soa.min_ttl", Integer).reloadable(),
    used("dns_config.soa.refresh", Integer).default_integer(3600).reloadable(),
    used("dns_config.soa.retry", Integer).default_integer(600).reloadable(),
    used("alt_domain", Text).flag("alt-domain=name", "Alternative DNS domain."),
    used("recursors", TextList).templates().reloadable().flag(
        "recursor=address",
        "DNS server for names outside the DNS domain, for example 10.0.0.2 or \
         10.0.0.2:5353. Can be repeated.",
    ),
];

/// Default port of recursors.
const DNS_PORT: u16 = 53;

/// Maximum timeout of recursors. Clients give up earlier.
const RECURSOR_TIMEOUT_MAX: Duration = Duration::from_secs(10);

impl ConfigBuilder<'_> {
    /// Reads a DNS domain, without trailing dot.
    pub(super) fn zone(&mut self, path: &str) -> Option<String> {
        self.parse(path, |text| match text.parse::<Zone>() {
            Ok(_) => Ok(text.trim_end_matches('.').to_owned()),
            Err(error) => Err(format!("a domain such as \"consul\" ({error})")),
        })
    }

    /// Reads the settings, for the default domain.
    pub(super) fn dns(&mut self) -> DnsSettings {
        DnsSettings {
            soa: Soa {
                refresh: self.count("dns_config.soa.refresh"),
                retry: self.count("dns_config.soa.retry"),
                expire: self.count("dns_config.soa.expire"),
                min_ttl: self.count("dns_config.soa.min_ttl"),
            },
            udp_answer_limit: self.udp_answer_limit(),
            a_record_limit: self.count("dns_config.a_record_limit"),
            alt_domain: self.zone("alt_domain").and_then(|name| name.parse().ok()),
            node_ttl: self.duration("dns_config.node_ttl"),
            service_ttl: self.service_ttl(),
            allow_stale: self.bool("dns_config.allow_stale"),
            max_stale: self.duration("dns_config.max_stale"),
            use_cache: self.bool("dns_config.use_cache"),
            cache_max_age: self.duration("dns_config.cache_max_age"),
            only_passing: self.bool("dns_config.only_passing"),
            enable_truncate: self.bool("dns_config.enable_truncate"),
            disable_compression: self.bool("dns_config.disable_compression"),
            enable_additional_node_meta_txt: self
                .bool("dns_config.enable_additional_node_meta_txt"),
            recursors: Recursors {
                servers: self.recursors(),
                timeout: self.timeout("dns_config.recursor_timeout", RECURSOR_TIMEOUT_MAX),
                at_random: self.recursors_at_random(),
            },
            ..DnsSettings::default()
        }
    }

    fn udp_answer_limit(&mut self) -> usize {
        const KEY: &str = "dns_config.udp_answer_limit";
        let configured = self.count(KEY);
        self.at_most(KEY, configured, PLAIN_ANSWERS_MAX)
    }

    fn recursors(&mut self) -> Vec<SocketAddr> {
        let addrs = self.parse_each("recursors", |text| {
            let ip = text.trim_start_matches('[').trim_end_matches(']').parse();
            let addr = text.parse().or(ip.map(|ip| SocketAddr::new(ip, DNS_PORT)));
            addr.map_err(|_| "IP addresses, with or without a port")
        });
        without_repeats(addrs)
    }

    fn recursors_at_random(&mut self) -> bool {
        let strategy = self.parse("dns_config.recursor_strategy", |text| {
            match text.to_ascii_lowercase().as_str() {
                "sequential" => Ok(false),
                "random" => Ok(true),
                _ => Err("\"sequential\" or \"random\""),
            }
        });
        strategy.unwrap_or(false)
    }

    fn service_ttl(&mut self) -> BTreeMap<String, Duration> {
        const PATH: &str = "dns_config.service_ttl";
        let mut times = BTreeMap::new();
        for (pattern, text) in self.text_map(PATH) {
            match duration::parse(&text) {
                Ok(ttl) => {
                    times.insert(pattern, ttl);
                }
                Err(_) => {
                    let expected = "durations in quotes, such as { \"web*\" = \"10s\" }";
                    self.add_bad_value(PATH, expected, format!("{pattern:?} = {text:?}"));
                }
            }
        }
        times
    }
}

#[cfg(test)]
mod tests {
    use cli::config_text;

    use super::*;
    use crate::config::{ConfigErrors, HostInfo, agent::AgentConfig, build, flags::ConfigSources};

    fn agent(body: &str) -> Result<AgentConfig, ConfigErrors> {
        let text = config_text::SourceText {
            name: "a.hcl".to_owned(),
            format: config_text::ConfigFormat::Hcl,
            body: body.to_owned(),
        };
        let host = HostInfo { name: Some("n1".to_owned()), addresses: Vec::new() };
        let request = ConfigSources { dev: true, ..ConfigSources::default() };
        build(&request, &[text], &host).map(|loaded| loaded.agent)
    }

    #[test]
    fn dns_defaults_match_consul() {
        let agent = agent("").unwrap();
        assert_eq!(agent.dns.in_domain(&agent.domain), DnsSettings::default());
    }

    #[test]
    fn all_dns_keys_are_applied() {
        let agent = agent(
            r#"
            domain = "sd.Example.com."
            alt_domain = "other"
            dns_config {
                node_ttl = "1s" service_ttl { web = "2s" "*" = "3s" } max_stale = "4s"
                use_cache = true cache_max_age = "5s"
                only_passing = true udp_answer_limit = 50 a_record_limit = 5 enable_truncate = true
                disable_compression = true enable_additional_node_meta_txt = false
                soa { refresh = 6 retry = 7 expire = 8 min_ttl = 9 }
            }"#,
        )
        .unwrap();
        assert_eq!(agent.domain, "sd.Example.com");
        let settings = agent.dns.in_domain(&agent.domain);
        assert_eq!(settings.domain.to_string(), "sd.example.com");
        assert_eq!(settings.alt_domain, "other".parse().ok());
        assert_eq!(settings.node_ttl, Duration::from_secs(1));
        let seconds = Duration::from_secs;
        assert_eq!(
            settings.service_ttl,
            [("*".to_owned(), seconds(3)), ("web".to_owned(), seconds(2))].into()
        );
        assert!(settings.allow_stale && settings.max_stale == seconds(4));
        assert_eq!((settings.udp_answer_limit, settings.a_record_limit), (PLAIN_ANSWERS_MAX, 5));
        assert!(settings.use_cache && settings.cache_max_age == seconds(5));
        assert!(settings.only_passing && settings.enable_truncate);
        assert!(settings.disable_compression && !settings.enable_additional_node_meta_txt);
        let soa = settings.soa;
        assert_eq!([soa.refresh, soa.retry, soa.expire, soa.min_ttl], [6, 7, 8, 9]);
    }

    #[test]
    fn stale_answers_can_be_disabled() {
        let agent = agent("dns_config { allow_stale = false }").unwrap();
        assert!(!agent.dns.allow_stale);
    }

    #[test]
    fn recursors_have_ports_and_a_strategy() {
        let agent = agent(
            r#"
            recursors = ["10.0.0.1", "10.0.0.2:5353", "fd00::1", "[fd00::1]:53"]
            dns_config { recursor_timeout = "500ms" recursor_strategy = "random" }"#,
        );
        let recursors = agent.unwrap().dns.recursors;
        let shown: Vec<String> = recursors.servers.iter().map(ToString::to_string).collect();
        assert_eq!(shown, ["10.0.0.1:53", "10.0.0.2:5353", "[fd00::1]:53"]);
        assert_eq!(recursors.timeout, Duration::from_millis(500));
        assert!(recursors.at_random);
    }

    #[test]
    fn invalid_recursors_are_rejected() {
        let errors =
            agent("recursors = [\"dns.example.com\"] dns_config { recursor_strategy = \"x\" }");
        let errors = errors.unwrap_err().to_string();
        assert!(errors.contains("dns.example.com") && errors.contains("sequential"), "{errors}");
    }

    #[test]
    fn invalid_zones_and_ttls_are_rejected() {
        let body = r#"alt_domain = "a..b" dns_config { service_ttl { web = "soon" } }"#;
        let errors = agent(body).unwrap_err().to_string();
        assert!(errors.contains("alt_domain") && errors.contains("a..b"), "{errors}");
        assert!(errors.contains("service_ttl") && errors.contains("soon"), "{errors}");
    }
}

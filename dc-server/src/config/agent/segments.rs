//! LAN segments (Consul's network segments).

use std::{
    collections::BTreeSet,
    net::{IpAddr, SocketAddr},
};

use serde::{Deserialize, Serialize};
use serde_json::Value;
use topology::NodeRole;

use super::addresses::{AdvertisedEndpoint, AgentAddresses};
use crate::config::{
    build::ConfigBuilder,
    keys::{
        ConfigKey,
        ValueKind::{Raw, Text},
        used,
    },
    sockaddr,
};

pub(in crate::config) const KEYS: &[ConfigKey] = &[
    used("segment", Text).flag(
        "segment=name",
        "LAN segment of this client agent. The default is the default segment.",
    ),
    used("segments", Raw),
];

/// A segment in which this server is a member, besides the default one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct SegmentOptions {
    pub name: String,
    /// Default: the address to which the agent binds.
    pub bind: Option<IpAddr>,
    pub port: u16,
    /// Default: `bind` if it is an address of its own, otherwise the advertised address of the agent.
    pub advertise: Option<IpAddr>,
    /// Whether members of the segment send their requests to `bind` as well.
    pub rpc_listener: bool,
}

impl SegmentOptions {
    /// Returns the address for gossip in this segment.
    pub fn endpoint(&self, agent: &AgentAddresses) -> AdvertisedEndpoint {
        let own = agent.link;
        let bind = self.bind.unwrap_or(own.bind.ip());
        let has_own_address = !bind.is_unspecified() && bind != own.bind.ip();
        let default = if has_own_address { bind } else { own.advertise.ip() };
        let advertise = self.advertise.unwrap_or(default);
        AdvertisedEndpoint {
            bind: SocketAddr::new(bind, self.port),
            advertise: SocketAddr::new(advertise, self.port),
        }
    }
}

/// Limit of Consul. A server has a socket and a task for each segment.
const SEGMENTS_MAX: usize = 64;

/// Limit of Consul.
const NAME_LEN_MAX: usize = 64;

/// Element of `segments` in a file.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct SegmentDefinition {
    name: String,
    bind: String,
    port: i64,
    advertise: String,
    rpc_listener: bool,
}

impl ConfigBuilder<'_> {
    /// Returns the segment of a client agent; empty for the default one.
    pub(super) fn segment(&mut self) -> String {
        let Some(name) = self.text("segment") else { return String::new() };
        if self.role == NodeRole::Server {
            self.warn("segment is ignored: servers are members of the default segment and those in segments");
            return String::new();
        }
        if let Err(expected) = check_name(name) {
            self.add_bad_value("segment", expected, format!("{name:?}"));
        }
        name.to_owned()
    }

    /// Returns the further segments of a server.
    pub(super) fn segments(&mut self) -> Vec<SegmentOptions> {
        let definitions = self.definitions("segments");
        if self.role == NodeRole::Client {
            if !definitions.is_empty() {
                let text = "segments is ignored: 'server' is not true. Client agents use segment";
                self.warn(text);
            }
            return Vec::new();
        }
        if definitions.len() > SEGMENTS_MAX {
            let found = definitions.len().to_string();
            self.add_bad_value("segments", format!("at most {SEGMENTS_MAX} segments"), found);
        }
        let mut segments = Vec::new();
        let mut names = BTreeSet::new();
        let mut ports = BTreeSet::new();
        for (index, value) in definitions.iter().enumerate() {
            let segment = self.read_segment(value).and_then(|segment| {
                let has_new_name = names.insert(segment.name.to_ascii_lowercase());
                match (has_new_name, ports.insert(segment.port)) {
                    (true, true) => Ok(segment),
                    (false, _) => Err("another segment has this name".to_owned()),
                    (true, false) => Err("another segment has this port".to_owned()),
                }
            });
            match segment {
                Ok(segment) => segments.push(segment),
                Err(error) => {
                    let location = self.definition_location("segments", index);
                    let name = value["name"].as_str().unwrap_or_default();
                    self.add_rule_violation(format!("{location} ({name:?}): {error}"));
                }
            }
        }
        segments
    }

    /// Returns the addresses of all valid segments.
    pub(super) fn segment_listeners(&self, agent: &AgentAddresses) -> Vec<SocketAddr> {
        if self.role == NodeRole::Client {
            return Vec::new();
        }
        let definitions = self.definitions("segments").iter();
        let segments = definitions.filter_map(|value| self.read_segment(value).ok());
        segments.map(|segment| segment.endpoint(agent).bind).collect()
    }

    fn read_segment(&self, value: &Value) -> Result<SegmentOptions, String> {
        let SegmentDefinition { name, bind, port, advertise, rpc_listener } =
            SegmentDefinition::deserialize(value).map_err(|error| error.to_string())?;
        check_name(&name).map_err(|expected| format!("name must be {expected}"))?;
        let port = u16::try_from(port).ok().filter(|port| *port > 0);
        let port = port.ok_or("port must be from 1 to 65535: each segment needs its own")?;
        let bind = self.segment_ip("bind", &bind)?;
        let advertise = self.segment_ip("advertise", &advertise)?;
        if advertise.is_some_and(|ip| ip.is_unspecified()) {
            return Err("advertise cannot be 0.0.0.0, :: or [::]".to_owned());
        }
        Ok(SegmentOptions { name, bind, port, advertise, rpc_listener })
    }

    /// Returns an address; `None` if the text is empty. Templates are evaluated.
    fn segment_ip(&self, key: &str, text: &str) -> Result<Option<IpAddr>, String> {
        let text = sockaddr::evaluate(text, &self.host.addresses)
            .map_err(|reason| format!("{key}: {reason}"))?;
        let address = text.trim().trim_start_matches('[').trim_end_matches(']');
        if address.is_empty() {
            return Ok(None);
        }
        address.parse().map(Some).map_err(|_| format!("{key} must be an IP address, not {text:?}"))
    }
}

/// Checks the name of a segment. Returns the description of valid names.
fn check_name(name: &str) -> Result<(), String> {
    let is_valid = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_');
    let starts_well = name.starts_with(|c: char| c.is_ascii_alphanumeric());
    if starts_well && name.chars().all(is_valid) && name.len() <= NAME_LEN_MAX {
        Ok(())
    } else {
        Err(format!(
            "a name of 1 to {NAME_LEN_MAX} letters, digits, dashes and underscores that starts with a letter or digit"
        ))
    }
}

#[cfg(test)]
mod tests {
    use cli::config_text::{ConfigFormat, SourceText};

    use crate::config::{HostInfo, LoadedConfig, build, flags::ConfigSources};

    fn load(body: &str) -> Result<LoadedConfig, String> {
        let text = SourceText {
            name: "a.hcl".to_owned(),
            format: ConfigFormat::Hcl,
            body: format!("data_dir = \"/d\" {body}"),
        };
        let addresses = vec!["10.9.8.7".parse().unwrap()];
        let host = HostInfo { name: Some("n1".to_owned()), addresses };
        build(&ConfigSources::default(), &[text], &host).map_err(|errors| errors.to_string())
    }

    /// Returns the bound and the advertised address of each segment.
    fn addresses(body: &str) -> Vec<(String, String)> {
        let agent = load(&format!("server = true {body}")).unwrap().agent;
        let endpoints = agent.segments.iter().map(|it| it.endpoint(&agent.addresses));
        endpoints.map(|it| (it.bind.to_string(), it.advertise.to_string())).collect()
    }

    fn pair(bind: &str, advertise: &str) -> (String, String) {
        (bind.to_owned(), advertise.to_owned())
    }

    #[test]
    fn segments_use_the_addresses_of_the_agent_by_default() {
        let body = r#"segments = [{ name = "a", port = 8303 },
            { name = "b", port = 8304, bind = "10.1.0.1" },
            { name = "c", port = 8305, bind = "{{ GetPrivateIP }}", advertise = "1.2.3.4" }]"#;
        let expected = [
            pair("0.0.0.0:8303", "10.9.8.7:8303"),
            pair("10.1.0.1:8304", "10.1.0.1:8304"),
            pair("10.9.8.7:8305", "1.2.3.4:8305"),
        ];
        assert_eq!(addresses(body), expected);
        let block = r#"bind_addr = "10.0.0.1" advertise_addr = "1.1.1.1"
            segments { name = "a" port = 8303 }"#;
        assert_eq!(addresses(block), [pair("10.0.0.1:8303", "1.1.1.1:8303")]);
    }

    #[test]
    fn invalid_segments_are_errors() {
        for (segments, expected) in [
            ("{ port = 1 }", "name must be a name of 1 to 64"),
            ("{ name = \"a b\", port = 1 }", "name must be"),
            ("{ name = \"a\" }", "port must be from 1 to 65535"),
            ("{ name = \"a\", port = 70000 }", "port must be from 1 to 65535"),
            ("{ name = \"a\", port = 1, bnd = \"\" }", "unknown field `bnd`"),
            ("{ name = \"a\", port = 1, bind = \"x\" }", "bind must be an IP address"),
            ("{ name = \"a\", port = 1, advertise = \"::\" }", "advertise cannot be"),
            ("{ name = \"a\", port = 1 }, { name = \"A\", port = 2 }", "has this name"),
            ("{ name = \"a\", port = 8301 }", "segments: address 0.0.0.0:8301 already configured"),
            ("{ name = \"a\", port = 9 }, { name = \"b\", port = 9 }", "has this port"),
        ] {
            let error = load(&format!("server = true segments = [{segments}]")).unwrap_err();
            assert!(error.contains(expected), "{segments}: {error}");
        }
        assert!(load("segment = \"a.b\"").unwrap_err().contains("letters, digits"));
    }

    #[test]
    fn segment_is_for_clients_and_segments_for_servers() {
        let client = load("segment = \"alpha\" segments = [{ name = \"a\", port = 1 }]").unwrap();
        assert_eq!((client.agent.segment.as_str(), client.agent.segments.len()), ("alpha", 0));
        assert!(client.warnings[0].starts_with("segments is ignored"), "{:?}", client.warnings);
        let server = load("server = true segment = \"alpha\"").unwrap();
        assert_eq!(server.agent.segment, "");
        assert!(server.warnings[0].starts_with("segment is ignored"), "{:?}", server.warnings);
    }
}

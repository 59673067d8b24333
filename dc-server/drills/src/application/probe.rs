//! Probes: the user's own questions to the application, from a drill file or from `-probe`.
//!
//! ```toml
//! [[probe]]
//! name = "shop"
//! http = "http://localhost:8080/"       # or tcp, dns, command
//! text = "Welcome"
//! outage_max = "10s"
//!
//! [[probe]]                             # a data probe
//! name = "orders"
//! write = { http = "http://localhost:8080/orders", method = "POST", body = "{record}" }
//! list = { http = "http://localhost:8080/orders" }
//! ```

use std::{ops::RangeInclusive, time::Duration};

use primitives::duration;
use topology::document::{self, DocumentError, DocumentSection};

use crate::{
    target::{
        origin::ProbeAction,
        request::{HttpRequest, NetworkRequest, Reply, quote},
        secrets,
    },
    wording::join,
};

/// Stands for the number of the record in the write of a data probe.
const RECORD: &str = "{record}";

const OUTAGE_MAX: Duration = Duration::from_secs(10);

/// Default interval and timeout. A command starts a process each time.
const REQUEST_TIMES: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(2));
const COMMAND_TIMES: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(5));

const INTERVALS: RangeInclusive<Duration> = Duration::from_millis(50)..=Duration::from_secs(10);
const TIMEOUTS: RangeInclusive<Duration> = Duration::from_millis(10)..=Duration::from_secs(60);
const OUTAGES: RangeInclusive<Duration> = Duration::ZERO..=Duration::from_secs(600);
const RECONCILE_TIMES: RangeInclusive<Duration> = Duration::ZERO..=Duration::from_secs(3600);

/// A probe has recovered when it has not failed for this long, and for this many attempts. A balancer that still sends
/// every third request to a lost datacenter has not recovered.
const CALM_MIN: Duration = Duration::from_secs(5);
const CALM_ATTEMPTS: u32 = 10;

const PROBE_KEYS: [&str; 5] = ["name", "from", "interval", "timeout", "outage_max"];
const DATA_KEYS: [&str; 6] =
    ["write", "list", "lost_max", "missing_max", "duplicates_max", "reconcile"];

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Probe {
    pub name: String,
    /// Datacenters or containers, as written; empty for the host. The probe runs in each of them.
    pub from: Vec<String>,
    /// The write, if this is a data probe.
    pub check: ProbeCheck,
    pub interval: Duration,
    pub timeout: Duration,
    pub outage_max: Duration,
    pub data: Option<DataProbe>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DataProbe {
    pub list: ProbeCheck,
    /// Datacenters or containers from which to list, as written; empty for the probe's own place.
    pub list_from: Vec<String>,
    /// How long the application gets after a fault, before the last list; `None`: it depends on the fault.
    pub reconcile: Option<Duration>,
    /// Whether listing removes the records, as from a queue.
    pub consumes: bool,
    pub lost_max: u16,
    pub missing_max: u16,
    pub duplicates_max: u16,
}

/// An action, and what counts as its success.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProbeCheck {
    pub action: ProbeAction,
    /// `None`: any from 200 to 299.
    status: Option<u16>,
    /// The reply must contain it.
    text: Option<String>,
}

impl Probe {
    /// Parses the probes of a drill file, or of a file that has only probes.
    pub fn parse_all(text: &str) -> Result<Vec<Self>, DocumentError> {
        document::read(text, |root| {
            if !root.has("step") {
                root.check_keys(&["about", "probe"])?;
            }
            let sections = root.sections("probe")?;
            DocumentSection::check_unique(&sections, "name")?;
            sections.iter().map(Self::parse).collect()
        })
    }

    /// Parses `http://…`, `https://…`, `tcp://HOST:PORT` or `dns://[SERVER]/NAME`.
    pub fn from_url(url: &str) -> Result<Self, String> {
        let request = match url.split_once("://") {
            Some(("tcp", address)) => NetworkRequest::Tcp(with_port(address, None)?),
            Some(("dns", rest)) => {
                let (server, name) = rest.split_once('/').unwrap_or(("", rest));
                dns_request(name, Some(server).filter(|server| !server.is_empty()))?
            }
            Some(("http" | "https", _)) => {
                let request = HttpRequest::get(url);
                request.build()?;
                NetworkRequest::Http(request)
            }
            _ => return Err("use http://…, https://…, tcp://HOST:PORT or dns://SERVER/NAME".into()),
        };
        Ok(Self {
            name: secrets::hide(url),
            from: Vec::new(),
            check: ProbeCheck { action: ProbeAction::Network(request), status: None, text: None },
            interval: REQUEST_TIMES.0,
            timeout: REQUEST_TIMES.1,
            outage_max: OUTAGE_MAX,
            data: None,
        })
    }

    fn parse(section: &DocumentSection<'_, '_>) -> Result<Self, DocumentError> {
        let (check, data) = if section.has("write") || section.has("list") {
            let (write, data) = DataProbe::parse(section)?;
            (write, Some(data))
        } else {
            (ProbeCheck::parse(section, &PROBE_KEYS)?, None)
        };
        let (interval, timeout) = match check.action {
            ProbeAction::Network(_) => REQUEST_TIMES,
            ProbeAction::Command(_) => COMMAND_TIMES,
        };
        let name = section.text("name")?.trim();
        if name.is_empty() {
            return Err(section.error("name", "is empty: the report needs a name for the probe"));
        }
        Ok(Self {
            name: name.to_owned(),
            from: section.texts("from")?.into_iter().map(str::to_owned).collect(),
            check,
            interval: section.duration("interval", INTERVALS)?.unwrap_or(interval),
            timeout: section.duration("timeout", TIMEOUTS)?.unwrap_or(timeout),
            outage_max: section.duration("outage_max", OUTAGES)?.unwrap_or(OUTAGE_MAX),
            data,
        })
    }

    /// Says what the probe does, for the report.
    pub(super) fn describe(&self) -> String {
        let list = self.data.as_ref().map(|data| format!("; lists with {}", data.list.describe()));
        let [interval, timeout] = [self.interval, self.timeout].map(duration::format);
        format!(
            "{}: {} every {interval}, with a timeout of {timeout}{}",
            self.name,
            self.check.describe(),
            list.unwrap_or_default()
        )
    }

    /// Returns how long the probe must work until it counts as recovered. By then, all earlier attempts have ended.
    pub(super) fn calm(&self) -> Duration {
        CALM_MIN.max(self.interval * CALM_ATTEMPTS).max(self.timeout)
    }
}

impl DataProbe {
    /// Returns the write, and the rest.
    fn parse(section: &DocumentSection<'_, '_>) -> Result<(ProbeCheck, Self), DocumentError> {
        section.check_keys(&[&PROBE_KEYS[..], &DATA_KEYS].concat())?;
        let part = |key| {
            let missing = "is missing: a data probe needs write = { … } and list = { … }";
            section.section(key)?.ok_or_else(|| section.error(key, missing))
        };
        let write = ProbeCheck::parse(&part("write")?, &[])?;
        let list = part("list")?;
        if write.with_record(0) == write {
            return Err(section.error("write", format!("must contain {RECORD} for the number")));
        }
        let count = |key| section.count(key, 0..=u16::MAX);
        let lost_max = count("lost_max")?.unwrap_or(0);
        let data = Self {
            list: ProbeCheck::parse(&list, &["consumes", "from"])?,
            list_from: list.texts("from")?.into_iter().map(str::to_owned).collect(),
            reconcile: section.duration("reconcile", RECONCILE_TIMES)?,
            consumes: list.flag("consumes")?,
            lost_max,
            missing_max: count("missing_max")?.unwrap_or(lost_max),
            duplicates_max: count("duplicates_max")?.unwrap_or(0),
        };
        Ok((write, data))
    }
}

impl ProbeCheck {
    /// Parses the action of a section, which may have `other_keys`, too.
    fn parse(
        section: &DocumentSection<'_, '_>,
        other_keys: &[&str],
    ) -> Result<Self, DocumentError> {
        let allow = |keys: &[&str]| section.check_keys(&[other_keys, keys].concat());
        let kinds = ["http", "tcp", "dns", "command"];
        let action = match Vec::from_iter(kinds.into_iter().filter(|kind| section.has(kind)))[..] {
            ["http"] => {
                allow(&["http", "method", "headers", "body", "tls_skip_verify", "status", "text"])?;
                ProbeAction::Network(NetworkRequest::Http(http_request(section)?))
            }
            ["tcp"] => {
                allow(&["tcp"])?;
                let address = with_port(section.text("tcp")?, None);
                let address = address.map_err(|reason| section.error("tcp", reason))?;
                ProbeAction::Network(NetworkRequest::Tcp(address))
            }
            ["dns"] => {
                allow(&["dns", "server", "text"])?;
                let request = dns_request(section.text("dns")?, section.optional_text("server")?);
                ProbeAction::Network(request.map_err(|reason| section.error("dns", reason))?)
            }
            ["command"] => {
                allow(&["command", "text"])?;
                ProbeAction::Command(command(section)?)
            }
            _ => {
                let reason = "a probe needs exactly one of http, tcp, dns and command";
                return Err(section.error("http", reason));
            }
        };
        let text = section.optional_text("text")?.map(str::to_owned);
        Ok(Self { action, status: section.count("status", 100..=599)?, text })
    }

    /// Leaves out the body, the values of headers and the arguments of a command, because any of them may be a secret.
    fn describe(&self) -> String {
        match &self.action {
            ProbeAction::Network(NetworkRequest::Http(request)) => {
                let headers =
                    request.headers.iter().map(|(name, _)| format!(" and the header {name}"));
                format!("{} {}{}", request.method, secrets::hide(&request.url), join(headers, ""))
            }
            ProbeAction::Network(NetworkRequest::Tcp(address)) => {
                format!("a connection to {address}")
            }
            ProbeAction::Network(NetworkRequest::Dns { name, server }) => {
                let server = server.as_deref().unwrap_or("the resolver of the system");
                format!("a lookup of {name} at {server}")
            }
            ProbeAction::Command(words) => {
                let script = words.strip_prefix(&["sh", "-c"].map(String::from)).unwrap_or(words);
                let first = script.first().and_then(|script| script.split_whitespace().next());
                let first = first.unwrap_or_default();
                // A script may begin with the assignment of a password.
                if first.contains('=') {
                    "a shell command".to_owned()
                } else {
                    format!("the command {first}")
                }
            }
        }
    }

    /// Tells whether it sends a request, rather than running a command.
    pub(super) fn uses_network(&self) -> bool {
        matches!(self.action, ProbeAction::Network(_))
    }

    /// Returns the check with the number of a record in place of its placeholders.
    pub(super) fn with_record(&self, record: u32) -> Self {
        let fill = |text: &mut String| *text = text.replace(RECORD, &record.to_string());
        let mut action = self.action.clone();
        match &mut action {
            ProbeAction::Command(words) => words.iter_mut().for_each(fill),
            ProbeAction::Network(NetworkRequest::Http(request)) => {
                let values = request.headers.iter_mut().map(|(_, value)| value);
                values.chain([&mut request.url, &mut request.body]).for_each(fill);
            }
            ProbeAction::Network(NetworkRequest::Tcp(_) | NetworkRequest::Dns { .. }) => {}
        }
        let text = self.text.as_ref().map(|text| text.replace(RECORD, &record.to_string()));
        Self { action, status: self.status, text }
    }

    /// Returns the text of a reply that is as expected.
    pub(super) fn accept(&self, reply: Reply) -> Result<String, String> {
        let expected = self.status.map_or(200..=299, |status| status..=status);
        if let Some(status) = reply.status.filter(|status| !expected.contains(status)) {
            // The error page of a balancer says no more than its status.
            let body = Some(quote(&reply.text)).filter(|body| !body.starts_with('<'));
            return Err(format!("status {status} {}", body.unwrap_or_default())
                .trim_end()
                .to_owned());
        }
        match self.text.as_ref().filter(|text| !reply.text.contains(*text)) {
            Some(text) => Err(format!("expected {text:?}, but got {:?}", quote(&reply.text))),
            None => Ok(reply.text),
        }
    }
}

fn http_request(section: &DocumentSection<'_, '_>) -> Result<HttpRequest, DocumentError> {
    let headers = section.texts("headers")?.into_iter().map(|line| {
        let parts = line.split_once(':');
        let (name, value) = parts.ok_or_else(|| section.error("headers", "use \"Name: value\""))?;
        Ok((name.trim().to_owned(), value.trim().to_owned()))
    });
    let method = if section.has("body") { "POST" } else { "GET" };
    let request = HttpRequest {
        method: section.optional_text("method")?.unwrap_or(method).to_uppercase(),
        url: section.text("http")?.to_owned(),
        headers: headers.collect::<Result<_, DocumentError>>()?,
        body: section.optional_text("body")?.unwrap_or_default().to_owned(),
        skips_verification: section.flag("tls_skip_verify")?,
    };
    let filled = HttpRequest { url: request.url.replace(RECORD, "0"), ..request.clone() };
    filled.build().map_err(|reason| section.error("http", reason))?;
    Ok(request)
}

/// A string is a script for `sh`, and a list needs no shell.
fn command(section: &DocumentSection<'_, '_>) -> Result<Vec<String>, DocumentError> {
    let words = section.texts("command")?;
    if words.first().is_none_or(|first| first.trim().is_empty()) {
        return Err(section.error("command", "is empty"));
    }
    let shell: &[&str] = if section.text("command").is_ok() { &["sh", "-c"] } else { &[] };
    Ok(shell.iter().chain(&words).map(|word| (*word).to_owned()).collect())
}

fn dns_request(name: &str, server: Option<&str>) -> Result<NetworkRequest, String> {
    if name.is_empty() {
        return Err("the name is missing".to_owned());
    }
    let server = server.map(|server| with_port(server, Some(53))).transpose()?;
    let name =
        idna::domain_to_ascii(name).map_err(|_| format!("{name:?} is not a valid DNS name"))?;
    Ok(NetworkRequest::Dns { name, server })
}

/// Returns `HOST:PORT`.
fn with_port(address: &str, default: Option<u16>) -> Result<String, String> {
    match (address.rsplit_once(':'), default) {
        (Some((host, port)), _) if !host.is_empty() && port.parse::<u16>().is_ok() => {
            Ok(address.to_owned())
        }
        (None, Some(port)) => Ok(format!("{address}:{port}")),
        _ => Err(format!("{address:?} must be HOST:PORT")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(lines: &str) -> Result<Probe, String> {
        let probes = Probe::parse_all(&format!("[[probe]]\nname = 'p'\n{lines}"));
        probes.map(|mut all| all.remove(0)).map_err(|error| error.to_string())
    }

    #[test]
    fn mistakes_name_the_line_and_the_key() {
        let mistakes = [
            "",
            "tcp = 'db'",
            "tcp = 'db:1'\ntext = 'x'",
            "http = 'localhost'",
            "http = 'http://a'\nheaders = ['a']",
            "command = []",
            "write = { command = 'add {record}' }",
            "write = { command = 'add' }\nlist = { command = 'ls' }",
        ];
        let errors = mistakes.map(|lines| parse(lines).unwrap_err());
        expect_test::expect![[r#"
            line 1: probe[1].http: a probe needs exactly one of http, tcp, dns and command
            line 3: probe[1].tcp: "db" must be HOST:PORT
            line 4: probe[1].text: unknown key, expected one of: name, from, interval, timeout, outage_max, tcp
            line 3: probe[1].http: the URL must begin with http:// or https://
            line 4: probe[1].headers: use "Name: value"
            line 3: probe[1].command: is empty
            line 1: probe[1].list: is missing: a data probe needs write = { … } and list = { … }
            line 3: probe[1].write: must contain {record} for the number"#]].assert_eq(&errors.join("\n"));
    }

    #[test]
    fn a_string_is_run_by_a_shell_and_a_list_is_not() {
        let words = |lines| match parse(lines).unwrap().check.with_record(7).action {
            ProbeAction::Command(words) => words,
            other => panic!("{other:?}"),
        };
        assert_eq!(words("command = 'add {record}'"), ["sh", "-c", "add 7"]);
        assert_eq!(words("command = ['add', '{record}']"), ["add", "7"]);
    }

    #[test]
    fn a_reply_needs_the_status_and_the_text() {
        let reply =
            |status, text: &str| Reply { status: Some(status), text: text.to_owned(), index: None };
        let check = parse("http = 'http://a'\ntext = 'ok'").unwrap().check;
        assert!(check.accept(reply(204, "is ok")).is_ok());
        assert_eq!(check.accept(reply(302, "ok\n\x1b[2J")).unwrap_err(), "status 302 ok [2J");
        assert_eq!(check.accept(reply(200, "no")).unwrap_err(), r#"expected "ok", but got "no""#);
        let check = parse("http = 'http://a'\nstatus = 401").unwrap().check;
        assert!(check.accept(reply(401, "")).is_ok() && check.accept(reply(200, "")).is_err());
    }

    #[test]
    fn a_url_is_a_probe_whose_name_has_no_password() {
        assert_eq!(Probe::from_url("http://me:secret@a/b@c").unwrap().name, "http://a/b@c");
        assert!(Probe::from_url("tcp://db:5432").is_ok() && Probe::from_url("db:5432").is_err());
        let name = "web.consul".to_owned();
        let server = Some("dns:53".to_owned());
        assert_eq!(
            Probe::from_url("dns://dns/web.consul").unwrap().check.action,
            ProbeAction::Network(NetworkRequest::Dns { name, server })
        );
    }

    #[test]
    fn a_dns_probe_asks_in_punycode() {
        let name = "xn--1lq90i.service.consul".to_owned();
        let request = dns_request("北京.service.consul", None);
        assert_eq!(request, Ok(NetworkRequest::Dns { name, server: None }));
    }
}

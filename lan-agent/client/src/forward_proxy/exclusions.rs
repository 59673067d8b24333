//! Destinations that never use a proxy. `NO_PROXY` has the syntax of Go, which the matcher of hyper-util lacks in
//! part: ports, `*.` before a domain, and `*` for IP addresses.

use std::net::IpAddr;

use ipnet::IpNet;

/// This machine, and the metadata services of clouds. A proxy would reach its own.
const LOCAL: &str = "localhost, 127.0.0.0/8, ::1, 0.0.0.0, ::, \
    169.254.0.0/16, fe80::/10, fd00:ec2::/32, 100.100.100.200, metadata.google.internal";

pub(super) fn contain(no_proxy: &str, host: &str, port: u16) -> bool {
    let host = host.trim_end_matches('.').to_ascii_lowercase();
    let mut entries = LOCAL.split(',').chain(no_proxy.split(','));
    entries.any(|entry| matches(&entry.trim().to_ascii_lowercase(), &host, port))
}

fn matches(entry: &str, host: &str, port: u16) -> bool {
    let ip = host.parse::<IpAddr>().ok().map(|ip| ip.to_canonical());
    if let Ok(network) = entry.parse::<IpNet>() {
        return ip.is_some_and(|ip| network.contains(&ip));
    }
    let name = match entry.rsplit_once(':') {
        Some((name, only)) if !name.contains(':') || name.ends_with(']') => {
            if only.parse() != Ok(port) {
                return false;
            }
            name
        }
        _ => entry,
    };
    let name = name.trim_matches(['[', ']']);
    if name == "*" {
        return true;
    }
    if ip.is_some() {
        return name.parse().ok() == ip;
    }
    match name.strip_prefix("*.").or(name.strip_prefix('.')) {
        Some(domain) => host.ends_with(&format!(".{domain}")),
        None => host == name || host.ends_with(&format!(".{name}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn this_machine_and_metadata_services_are_always_excluded() {
        let local =
            ["LocalHost.", "a.localhost", "127.1.2.3", "::1", "::ffff:127.0.0.1", "0.0.0.0"];
        let metadata = ["169.254.169.254", "169.254.170.2", "fd00:ec2::254"];
        for host in local.into_iter().chain(metadata) {
            assert!(contain("", host, 80), "{host}");
        }
        for host in ["10.0.0.1", "fd00::1", "localhost.example", "web"] {
            assert!(!contain("", host, 80), "{host}");
        }
    }

    #[test]
    fn entries_have_the_syntax_of_go() {
        for (no_proxy, host, expected) in [
            ("*", "10.0.0.1", true),
            ("*", "a.example", true),
            ("x, A.Example", "a.example", true),
            ("a.example", "b.a.example", true),
            ("a.example", "ba.example", false),
            (".a.example", "a.example", false),
            ("*.a.example", "b.a.example", true),
            ("a.example:80", "a.example", true),
            ("a.example:81", "a.example", false),
            ("10.0.0.0/8", "10.1.2.3", true),
            ("10.0.0.0/8", "11.1.2.3", false),
            ("10.0.0.1:80", "10.0.0.1", true),
            ("0.1", "10.0.0.1", false),
            ("fd00::1", "fd00:0::1", true),
            ("[fd00::1]:80", "fd00::1", true),
            ("[fd00::1]:81", "fd00::1", false),
        ] {
            assert_eq!(contain(no_proxy, host, 80), expected, "{no_proxy} {host}");
        }
    }
}

//! Selects metrics by prefixes of their names.

use serde::Serialize;

/// The longest matching prefix decides. Blocking wins if a prefix is in both lists, as in Consul.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct PrefixFilter {
    pub allowed: Vec<String>,
    pub blocked: Vec<String>,
    /// Whether metrics without a matching prefix pass.
    pub default: bool,
}

impl Default for PrefixFilter {
    fn default() -> Self {
        Self { allowed: Vec::new(), blocked: Vec::new(), default: true }
    }
}

impl PrefixFilter {
    pub fn allows(&self, name: &str) -> bool {
        let longest = |prefixes: &[String]| {
            let matching = prefixes.iter().filter(|prefix| name.starts_with(prefix.as_str()));
            matching.map(String::len).max()
        };
        match (longest(&self.allowed), longest(&self.blocked)) {
            (None, None) => self.default,
            (allowed, blocked) => allowed > blocked,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn longest_prefix_decides() {
        let list = |prefixes: &[&str]| prefixes.iter().map(|it| (*it).to_owned()).collect();
        let filter = PrefixFilter {
            allowed: list(&["causeway.http.ok", "causeway.dns"]),
            blocked: list(&["causeway.http", "causeway.dns"]),
            default: false,
        };
        for (name, allowed) in [
            ("causeway.http.ok", true),
            ("causeway.http.failed", false),
            ("causeway.dns.ok", false),
            ("causeway.lan.alive", false),
        ] {
            assert_eq!(filter.allows(name), allowed, "{name}");
        }
        assert!(PrefixFilter::default().allows("causeway.lan.alive"));
    }
}

//! `setup render` in a temporary directory. tests/guides/three_datacenters.py runs the bundles.

use std::{collections::BTreeMap, fs, io, os::unix::fs::PermissionsExt, process::ExitCode};

use expect_test::expect;
use tempfile::TempDir;
use time::macros::date;

use super::{
    bundle::fingerprint,
    inventory::Inventory,
    secrets::{Renewal, Secrets},
};
use crate::{Io, StartContext};

const FILE: &str = r#"primary = "dc1"
[datacenter.dc1]
servers = { s1 = "10.1.0.1" }
pools = ["batch-"]
[datacenter.dc2]
servers = { s2 = "10.2.0.1" }
"#;
const CLIENT: &str = "clients = { web = '10.2.1.1' }";

struct Workstation(TempDir);

impl Workstation {
    fn new() -> Self {
        Self(TempDir::new().unwrap())
    }

    fn rendered() -> Self {
        let workstation = Self::new();
        workstation.render(FILE, &[]).unwrap();
        workstation
    }

    /// Returns the names of the changed bundles, or the error. Asserts that an error changes no file.
    fn render(&self, file: impl AsRef<[u8]>, flags: &[&str]) -> Result<String, String> {
        fs::write(self.0.path().join("f.toml"), file).unwrap();
        let before = self.files();
        let args = [&["setup", "render"], flags, &["f.toml"]]
            .concat()
            .into_iter()
            .map(Into::into)
            .collect();
        let start =
            StartContext { args, working_dir: self.0.path().to_owned(), ..StartContext::default() };
        let mut err = Vec::new();
        if crate::execute(&start, Io::new(&mut io::empty(), &mut io::sink(), &mut err))
            != ExitCode::SUCCESS
        {
            assert!(self.files() == before);
            return Err(String::from_utf8(err).unwrap());
        }

        let after = self.files();
        let changed = after.keys().filter(|name| before.get(*name) != after.get(*name));
        let bundles: Vec<_> = changed
            .filter_map(|name| name.strip_prefix("bundles/")?.strip_suffix(".tar"))
            .collect();
        Ok(bundles.join(" "))
    }

    fn files(&self) -> BTreeMap<String, String> {
        let mut files = BTreeMap::new();
        for dir in ["", "bundles/", "secrets/", "prometheus/", "prometheus/datacenters/"] {
            for entry in fs::read_dir(self.0.path().join(dir)).into_iter().flatten().flatten() {
                let text = fs::read_to_string(entry.path()).unwrap_or_default();
                files.insert(format!("{dir}{}", entry.file_name().display()), text);
            }
        }
        files
    }

    fn secrets(&self) -> Secrets {
        serde_json::from_str(&self.files()["secrets/secrets.json"]).unwrap()
    }
}

#[test]
fn a_repeated_render_changes_no_byte() {
    let workstation = Workstation::rendered();
    fs::write(workstation.0.path().join("prometheus/prometheus.yml"), "edited").unwrap();
    let before = workstation.files();
    fs::remove_dir_all(workstation.0.path().join("bundles")).unwrap();
    workstation.render(FILE, &[]).unwrap();
    assert!(workstation.files() == before);
}

#[test]
fn files_from_windows_and_upper_case_datacenters_give_the_same_bundles() {
    let text = format!("\u{feff}{FILE}")
        .replace('\n', "\r\n")
        .replace("dc1", "DC1")
        .replace(' ', "\u{a0}");
    let utf16: Vec<_> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    assert_eq!(Workstation::rendered().render(utf16, &[]).unwrap(), "");
}

#[test]
fn a_new_client_or_a_renewal_changes_no_other_bundle() {
    let workstation = Workstation::rendered();
    assert_eq!(workstation.render(FILE, &["-renew=DC1"]).unwrap(), "dc1-pool-batch s1");
    assert_eq!(workstation.render(FILE, &["-replace-token=s2"]).unwrap(), "s2");
    assert_eq!(workstation.render(format!("{FILE}{CLIENT}"), &[]).unwrap(), "web");
}

#[test]
fn the_fingerprint_of_a_bundle_changes_with_each_of_its_credentials() {
    let workstation = Workstation::rendered();
    let inventory = Inventory::parse(FILE).unwrap();
    let current = || fingerprint(&inventory.agents[0], &workstation.secrets());
    let steps = ["-replace-ca=trust", "-replace-ca=sign", "-replace-ca=retire"];
    for flag in ["-renew=dc1", "-replace-token=s1"].into_iter().chain(steps) {
        let before = current();
        workstation.render(FILE, &[flag]).unwrap();
        assert_ne!(current(), before, "{flag}");
        assert!(workstation.files()["bundles/s1.tar"].contains(&current()), "{flag}");
    }
}

#[test]
fn a_missing_management_token_stops_the_command() {
    let workstation = Workstation::rendered();
    fs::remove_file(workstation.0.path().join("secrets/management.token")).unwrap();
    assert!(workstation.render(FILE, &[]).unwrap_err().contains("Restore the file"));
}

#[test]
fn addresses_that_other_machines_cannot_reach_are_rejected() {
    for address in ["127.0.0.1", "255.255.255.255"] {
        let error = Workstation::new().render(FILE.replace("10.2.0.1", address), &[]).unwrap_err();
        assert!(error.contains("line 6") && error.contains(address), "{error}");
    }
}

#[test]
fn a_bundle_is_private_and_has_only_its_own_secrets() {
    let workstation = Workstation::rendered();
    let files = workstation.files();
    let secrets = workstation.secrets();
    for name in secrets.agents.keys() {
        let path = format!("bundles/{name}.tar");
        let metadata = fs::metadata(workstation.0.path().join(&path)).unwrap();
        assert_eq!(metadata.permissions().mode() & 0o077, 0);

        let bundle = &files[&path];
        assert!(!bundle.contains(secrets.authorities.signing().unwrap().key_pem()));
        assert!(!bundle.contains(files["secrets/management.token"].trim()));
        for (owner, stored) in &secrets.agents {
            assert_eq!(bundle.contains(&stored.tls.key), owner == name);
            assert_eq!(bundle.contains(&stored.token.secret.to_string()), owner == name);
        }
    }
}

#[test]
fn missing_outdated_and_damaged_secrets_stop_the_command() {
    assert!(Workstation::new().render(FILE, &["-renew=dc1"]).unwrap_err().contains("no secrets"));

    let workstation = Workstation::rendered();
    let path = workstation.0.path().join("secrets/secrets.json");
    let outdated = fs::read_to_string(&path).unwrap();
    workstation.render(FILE, &["-renew=dc1"]).unwrap();
    for (content, error) in [(outdated.as_str(), "newer or other secrets"), ("{", "is damaged")] {
        fs::write(&path, content).unwrap();
        assert!(workstation.render(FILE, &[]).unwrap_err().contains(error));
    }
    fs::remove_dir_all(path.parent().unwrap()).unwrap();
    assert!(workstation.render(FILE, &[]).unwrap_err().contains("is missing"));
}

#[test]
fn secrets_are_only_discarded_on_request() {
    let workstation = Workstation::rendered();
    let token = workstation.secrets().agents["s2"].token;
    let renamed = FILE.replace("s2", "s3");
    assert!(workstation.render(&renamed, &[]).unwrap_err().contains("no longer lists s2"));
    assert_eq!(workstation.render(&renamed, &["-remove"]).unwrap(), "s3");
    assert_eq!(workstation.secrets().removed[&token.accessor], "s2");
    assert!(!workstation.files().contains_key("bundles/s2.tar"));
}

#[test]
fn steps_of_a_ca_replacement_can_be_repeated_but_not_skipped() {
    let workstation = Workstation::rendered();
    let old = workstation.secrets();
    let step = |name| workstation.render(FILE, &[&format!("-replace-ca={name}")]);
    for (skipped, next) in [("sign", "trust"), ("retire", "sign")] {
        assert!(step(skipped).unwrap_err().ends_with(&format!("-replace-ca={next}\n")));
        assert_eq!(step(next).unwrap(), "dc1-pool-batch s1 s2");
        assert_eq!(step(next).unwrap(), "");
        assert_eq!(workstation.secrets().agents == old.agents, next == "trust");
        assert!(workstation.files()["bundles/s1.tar"].contains(&old.authorities.trusted()));
    }
    step("retire").unwrap();
    assert!(!workstation.files()["bundles/s1.tar"].contains(&old.authorities.trusted()));
}

#[test]
fn a_later_machine_expires_with_its_datacenter() {
    let renewal = Renewal::default();
    let start = date!(2030 - 01 - 01);
    let first = Secrets::create(start)
        .unwrap()
        .updated(&Inventory::parse(FILE).unwrap(), &renewal, start)
        .unwrap();

    let grown = Inventory::parse(&format!("{FILE}{CLIENT}")).unwrap();
    let later = first.updated(&grown, &renewal, date!(2030 - 06 - 01)).unwrap();
    let validity = certs::ca::CertificateValidity::from_pem(&later.agents["web"].tls.certificate);
    assert_eq!(validity.unwrap().not_after.date(), date!(2031 - 01 - 31));

    let error = first.updated(&grown, &renewal, date!(2031 - 01 - 31)).err().unwrap();
    assert!(error.to_string().ends_with("Add -renew=dc2"));
}

#[test]
fn mistakes_are_rejected_with_their_line_and_a_remedy() {
    let mistakes = [
        ("\"dc1\"", "'dc9'"),
        ("datacenter.dc2", "datacenter.DC1"),
        ("pools", "pool"),
        ("batch-", "batch-*"),
        ("batch-", "s"),
        ("s2", "s1"),
        ("s2", "'$(id)'"),
        ("s2", "s2.example.com"),
        ("servers = { s2", "clients = { s2"),
        ("{ s2 = \"10.2.0.1\" }", "['10.2.0.1']"),
        ("\"10.2.0.1\"", "10.2.0.1"),
        ("10.2.0.1", "10.1.0.1"),
        ("10.2.0.1", "10.2.0.1:8300"),
        ("10.2.0.1", "fd00::1"),
    ];
    let errors = mistakes.map(|(right, wrong)| {
        Workstation::new().render(FILE.replace(right, wrong), &[]).unwrap_err()
    });
    expect![[r#"
        f.toml: line 1: primary: must name a datacenter of this file, as in primary = "dc1"
        f.toml: line 5: datacenter.DC1: dc1 is already used in line 2: change one of the two
        f.toml: line 4: datacenter.dc1.pool: unknown key, expected one of: servers, clients, pools
        f.toml: line 4: datacenter.dc1.pools: "batch-*" is not a valid name: use up to 63 lower-case letters and digits, with dashes or underscores between them. A pool is a prefix of host names, such as "batch-"
        f.toml: line 4: datacenter.dc1.pools: "s" also matches s1, which the pool's token could then change: choose another prefix
        f.toml: line 6: datacenter.dc2.servers.s1: s1 is already used in line 3: change one of the two
        f.toml: line 6: datacenter.dc2.servers.$(id): "$(id)" is not a valid name: use up to 63 lower-case letters and digits, with dashes or underscores between them
        f.toml: line 6: datacenter.dc2.servers.s2: write a name without dots and an address in quotes, as in s2 = "10.1.0.1"
        f.toml: line 5: datacenter.dc2.servers: must list names with addresses, as in servers = { dc2-server1 = "10.1.0.1" }
        f.toml: line 6: datacenter.dc2.servers: must list names with addresses, as in servers = { dc2-server1 = "10.1.0.1" }
        f.toml: line 6: invalid float, expected nothing. Write each key once, with values in straight quotes and commas between machines, as in servers = { s1 = "10.1.0.1", s2 = "10.1.0.2" }
        f.toml: line 6: datacenter.dc2.servers.s2: 10.1.0.1 is already used in line 3: change one of the two
        f.toml: line 6: datacenter.dc2.servers.s2: "10.2.0.1:8300" is not the IP address of a machine: write one like "10.1.0.1", without a port
        f.toml: line 6: datacenter.dc2.servers.s2: fd00::1 cannot reach 10.1.0.1: use either IPv4 or IPv6 for all machines
    "#]].assert_eq(&errors.concat());
}

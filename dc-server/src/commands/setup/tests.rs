//! `setup render` in a temporary directory. tests/guides/three_datacenters.py runs the bundles.

use std::{collections::BTreeMap, fs, io, os::unix::fs::PermissionsExt, process::ExitCode};

use cli::{Io, StartContext};
use expect_test::expect;
use tempfile::TempDir;
use time::macros::date;

use super::{
    bundle::Bundle,
    directory::SetupDirectory,
    inventory::Inventory,
    secrets::{Renewal, Secrets},
};
use crate::commands::COMMANDS;

pub(super) const FILE: &str = r#"primary = "dc1"
[datacenter.dc1]
servers = { s1 = "10.1.0.1" }
pools = ["batch-"]
[datacenter.dc2]
servers = { s2 = "10.2.0.1" }
"#;
const CLIENT: &str = "clients = { web = '10.2.1.1' }";

pub(super) struct Workstation(TempDir);

impl Workstation {
    fn new() -> Self {
        Self(TempDir::new().unwrap())
    }

    pub(super) fn rendered() -> Self {
        let workstation = Self::new();
        workstation.render(FILE, &[]).unwrap();
        workstation
    }

    /// Returns the names of the changed bundles, or the error. Asserts that an error changes no file.
    pub(super) fn render(&self, file: impl AsRef<[u8]>, flags: &[&str]) -> Result<String, String> {
        fs::write(self.0.path().join("f.toml"), file).unwrap();
        let before = self.files();
        let args = [&["setup", "render"], flags, &["f.toml"]]
            .concat()
            .into_iter()
            .map(Into::into)
            .collect();
        let start = StartContext {
            args,
            working_dir: self.0.path().to_owned(),
            commands: COMMANDS,
            ..StartContext::default()
        };
        let mut err = Vec::new();
        if cli::execute(&start, Io::new(&mut io::empty(), &mut io::sink(), &mut err))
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

    pub(super) fn write(&self, name: &str, text: &str) {
        fs::write(self.0.path().join(name), text).unwrap();
    }

    pub(super) fn bundle(&self, name: &str) -> Vec<u8> {
        fs::read(self.0.path().join(format!("bundles/{name}.tar"))).unwrap()
    }

    /// Returns a colleague's copy of all files.
    pub(super) fn copy(&self) -> Self {
        let copy = Self::new();
        copy.fetch(self, "");
        copy
    }

    /// Takes over the files whose paths have the prefix.
    fn fetch(&self, source: &Self, prefix: &str) {
        for (name, text) in source.files() {
            let path = self.0.path().join(&name);
            if name.starts_with(prefix) && source.0.path().join(&name).is_file() {
                fs::create_dir_all(path.parent().unwrap()).unwrap();
                fs::write(path, text).unwrap();
            }
        }
    }

    /// Returns the ACL rules that the user's files need on an agent.
    fn rules(&self, name: &str) -> String {
        let inventory = Inventory::parse(&self.files()["f.toml"]).unwrap();
        let directory = SetupDirectory::lock(self.0.path().to_owned()).unwrap();
        let bundles = Bundle::all(&directory, &inventory, &self.secrets(), "").unwrap();
        let bundle = bundles.iter().find(|bundle| bundle.agent.name == name).unwrap();
        let rules = bundle.application.rules.iter();
        rules.map(|(purpose, rules)| format!("{purpose}:\n{rules}\n")).collect::<Vec<_>>().concat()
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
fn each_change_of_a_bundle_raises_the_time_of_its_files() {
    let workstation = Workstation::rendered();
    let time = || {
        let bundle = workstation.bundle("s1");
        let mut archive = tar::Archive::new(bundle.as_slice());
        archive.entries().unwrap().next().unwrap().unwrap().header().mtime().unwrap()
    };
    let steps = ["-replace-ca=trust", "-replace-ca=sign", "-replace-ca=retire"];
    for flag in ["-renew=dc1", "-replace-token=s1"].into_iter().chain(steps) {
        let before = time();
        workstation.render(FILE, &[flag]).unwrap();
        assert!(time() > before, "{flag}");
    }
}

#[test]
fn a_copy_needs_both_the_lock_file_and_the_secrets_of_a_colleague() {
    let workstation = Workstation::rendered();
    let [pulled, fetched, diverged] = [(); 3].map(|()| workstation.copy());
    workstation.render(FILE, &["-replace-token=s1"]).unwrap();
    diverged.render(FILE, &["-replace-token=s2"]).unwrap();

    for (copy, first, error, second) in [
        (pulled, "federation.lock", "secrets/ is older", "secrets/"),
        (fetched, "secrets/", "secrets/ is newer", "federation.lock"),
        (diverged, "federation.lock", "has diverged", "secrets/"),
    ] {
        copy.fetch(&workstation, first);
        assert!(copy.render(FILE, &[]).unwrap_err().contains(error), "{error}");
        copy.fetch(&workstation, second);
        copy.render(FILE, &[]).unwrap();
        assert!(copy.files() == workstation.files(), "{error}");
    }
}

#[test]
fn a_render_that_was_interrupted_before_the_lock_file_is_completed() {
    let workstation = Workstation::rendered();
    let interrupted = workstation.copy();
    workstation.render(FILE, &["-replace-token=s1"]).unwrap();
    interrupted.fetch(&workstation, "secrets/");
    interrupted.write("bundles/.lock", "");
    assert_eq!(interrupted.render(FILE, &[]).unwrap(), "s1");
}

#[test]
fn an_edited_script_stays_and_edited_data_stops_the_command() {
    let workstation = Workstation::rendered();
    let script = workstation.files()["install.sh"].replace("root@", "admin@");
    workstation.write("install.sh", &script);
    workstation.render(format!("{FILE}{CLIENT}"), &[]).unwrap();
    assert_eq!(workstation.files()["install.sh"], script);

    for name in ["prometheus/datacenters/all.yml", "bundles/s1.tar"] {
        workstation.write(name, "edited");
        let error = workstation.render(format!("{FILE}{CLIENT}"), &[]).unwrap_err();
        assert!(error.starts_with(&format!("{name} was edited")), "{error}");
        fs::remove_file(workstation.0.path().join(name)).unwrap();
    }
}

#[test]
fn an_eviction_revokes_every_certificate_of_the_agent_and_only_changes_servers() {
    let file = format!("{FILE}{CLIENT}");
    let workstation = Workstation::new();
    let mut serials = Vec::new();
    for flags in [&[][..], &["-renew=dc2"], &["-replace-ca=trust"], &["-replace-ca=sign"]] {
        workstation.render(&file, flags).unwrap();
        let certificate = &workstation.secrets().agents["web"].tls.certificate;
        serials.push(certs::ca::CertificateValidity::from_pem(certificate).unwrap().serial);
    }

    assert_eq!(workstation.render(FILE, &["-remove"]).unwrap(), "s1 s2");
    let files = workstation.files();
    assert!(serials.iter().all(|serial| files["secrets/secrets.json"].contains(serial)));
    assert_eq!(files["bundles/s1.tar"].matches("BEGIN X509 CRL").count(), 2);
    let dc2 = workstation.secrets().datacenters.into_values().last().unwrap();
    assert!(files["bundles/s2.tar"].contains(&dc2.evictions.unwrap().gossip_key));
    assert_eq!(
        workstation.render(FILE, &["-evict=dc1-pool-batch"]).unwrap(),
        "dc1-pool-batch s1 s2"
    );
}

#[test]
fn the_files_of_an_application_get_the_smallest_rules() {
    let workstation = Workstation::rendered();
    workstation.write(
        "app.hcl",
        r#"services { name = "web", port = 80, connect { sidecar_service {} } }
           services { name = "own", token = "secret" }
           check { id = "disk", name = "disk", ttl = "1m" }
           ports { serves = 8580 }
           addresses { dns = "{{ GetInterfaceIP \"bond7\" }}" }"#,
    );
    workstation.write("local-gateway.env", "# It's for the API.\r\nOPTIONS=\"-tcp=db:15432\"\r\n");
    workstation.write("snapshot-agent.hcl", "snapshot_agent { snapshot { lock_key = \"lock\" } }");
    let files = "[files]\n'app.hcl' = ['batch-', 'DC2']\n'local-gateway.env' = 's2'\n'snapshot-agent.hcl' = ['s2']";
    let secrets = workstation.secrets();
    assert_eq!(workstation.render(format!("{FILE}{files}"), &[]).unwrap(), "dc1-pool-batch s2");
    assert!(workstation.secrets() == secrets);

    expect![[r#"
        services:
        node "s2" { policy = "write" }
        service "web" { policy = "write" }
        service "web-sidecar-proxy" { policy = "write" }
        gateway:
        node_prefix "" { policy = "read" }
        service "db" { policy = "read" }
        service "local-gateway" { policy = "read" }
        snapshots:
        acl = "write"
        key "lock" { policy = "write" }
        session_prefix "" { policy = "write" }
        service "consul-snapshot" { policy = "write" }
    "#]]
    .assert_eq(&workstation.rules("s2"));
    assert!(
        workstation
            .rules("dc1-pool-batch")
            .contains(r#"node_prefix "batch-" { policy = "write" }"#)
    );
    assert!(workstation.files()["bundles/s2.tar"].contains(r#"serves = "0.0.0.0""#));
}

#[test]
fn mistakes_in_the_files_of_an_application_are_rejected() {
    let mistakes = [
        ("web.hcl", "", "web.hcl = ['s1']"),
        ("web.hcl", "", "'web.hcl' = ['s9']"),
        ("agent.hcl", "", "'agent.hcl' = ['s1']"),
        ("web.yml", "", "'web.yml' = ['s1']"),
        ("web.hcl", "servise {}", "'web.hcl' = ['s1']"),
        ("web.hcl", "node_name = \"other\"", "'web.hcl' = ['s1']"),
        ("web.hcl", "addresses { http = \"0.0.0.0\" }", "'web.hcl' = ['s1']"),
        ("web.hcl", "failover { datacenters = [\"dc9\"] }", "'web.hcl' = ['s1']"),
        ("local-gateway.env", "OPTIONS=-tcp=a:1 -tcp=b:2", "'local-gateway.env' = ['s1']"),
        ("snapshot-agent.hcl", "snapshot_agent {}", "'snapshot-agent.hcl' = ['clients']"),
    ];
    let errors = mistakes.map(|(name, text, line)| {
        let workstation = Workstation::new();
        workstation.write(name, text);
        workstation.render(format!("{FILE}[files]\n{line}"), &[]).unwrap_err()
    });
    expect![[r#"
        f.toml: line 8: files.web: write the file in quotes, with its receivers: "web.hcl" = ["dc1-web1"]
        f.toml: line 8: files.web.hcl: "s9" is not in this file: name a machine, a pool or a datacenter, or write "servers" or "clients"
        cannot render the bundle of s1: agent.hcl would replace the generated agent.hcl: rename it
        cannot render the bundle of s1: web.yml is not a configuration file: its name must end in .hcl or .json, or be local-gateway.env
        cannot render the bundle of s1: web.hcl:1:1: invalid config key servise, did you mean services?
        cannot render the bundle of s1: a file sets node_name, datacenter or server: remove that key, because the list of machines decides it
        cannot render the bundle of s1: insecure settings:
        the HTTP API on 0.0.0.0:8500 is not encrypted: others can read tokens and data. Set ports.https, and addresses.http to a loopback address or a Unix socket
        cannot render the bundle of s1: the failover block names dc9, which is not a datacenter of the list: correct it
        cannot render the bundle of s1: local-gateway.env: "-tcp=b:2" is no variable: write OPTIONS="-tcp=web:8080 -tcp=db:15432", with the quotes
        cannot render the bundle of dc1-pool-batch: snapshot-agent.hcl: a snapshot contains all tokens, so give this file only to servers, which have them anyway
    "#]].assert_eq(&errors.concat());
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
    for (content, error) in [(outdated.as_str(), "secrets/ is older"), ("{", "is damaged")] {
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
    assert_eq!(workstation.render(&renamed, &["-remove"]).unwrap(), "s1 s3");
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

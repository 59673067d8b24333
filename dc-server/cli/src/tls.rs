//! `tls ca create` and `tls cert create`: create a CA and certificates in the current directory.
//!
//! Existing files are never overwritten. Only their owner can read the keys.

use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow, bail, ensure};
use certs::{
    ca::{Authority, CertificateSubject, KeyAlgorithm, San},
    identity::Identity,
};
use client::go_error_text;
use time::OffsetDateTime;
use topology::{Datacenter, NodeName, NodeRole};

use super::{
    CliCommand, Invocation,
    flags::{Flag, ParsedArgs},
};

const DOMAIN: Flag = Flag::new("domain=name", "DNS domain of the cluster. The default is consul.");

/// Five years, as in Consul.
pub const CA_DAYS: u32 = 5 * 365;

pub(super) const CA_CREATE: CliCommand = CliCommand {
    name: "tls ca create",
    about: "Create a certificate authority",
    help: "Creates a certificate authority with a new key (ECDSA P-256).\n\n    \
           $ % tls ca create\n    ==> Saved consul-agent-ca.pem\n    ==> Saved consul-agent-ca-key.pem\n\n\
           All agents need the first file. Anyone who has the second one can create servers.",
    flags: flags! {
        "days=count" => "Validity in days. The default is five years.",
        DOMAIN,
        "common-name=name" => "Common name of the CA. The default is Causeway Agent CA.",
        "cluster-id=id" =>
            "ID of the cluster, which the CA certificate contains as spiffe://ID.DOMAIN.",
        "name-constraint" =>
            "Restrict the CA to DNS names below -domain and to localhost. This cannot be \
             changed later.",
        "additional-name-constraint=name" =>
            "Additional DNS name to permit with -name-constraint, such as that of the HTTPS \
             API. Can be repeated.",
    },
    ..CliCommand::local(create_authority)
};

fn create_authority(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    let args = call.args;
    let domain = args.value("domain").unwrap_or("consul");
    let (certificate, key) = named_files(call.working_dir, &format!("{domain}-agent-ca"))?;
    let name = args.value("common-name").unwrap_or("Causeway Agent CA");
    let days = days(args, CA_DAYS)?;
    let permitted = permitted_names(args, domain)?;
    let now = OffsetDateTime::now_utc();
    let uri = args.value("cluster-id").map(|cluster| format!("spiffe://{cluster}.{domain}"));
    let algorithm = KeyAlgorithm::EcdsaP256;
    Authority::create_with_uri(name, algorithm, now, days, &permitted, uri.as_deref())?
        .write(&call.working_dir.join(&certificate), &call.working_dir.join(&key))?;
    call.print(format!("==> Saved {}", certificate.display()))?;
    call.print(format!("==> Saved {}", key.display()))
}

/// Returns the names that the CA is restricted to; empty if it is not restricted.
fn permitted_names(args: &ParsedArgs, domain: &str) -> anyhow::Result<Vec<String>> {
    let mut names: Vec<_> = args.values("additional-name-constraint").map(str::to_owned).collect();
    if args.is_set("name-constraint") {
        names.extend([domain.to_owned(), "localhost".to_owned()]);
    } else if !names.is_empty() {
        // Ignoring the names would create a CA with more power than requested.
        bail!("-additional-name-constraint has no effect without -name-constraint");
    }
    Ok(names)
}

/// One year, as in Consul.
pub const CERTIFICATE_DAYS: u32 = 365;

/// Maximum number of certificates of a kind in a directory, which limits the search for a free
/// file name.
const NUMBER_MAX: u32 = 10_000;

pub(super) const CERT_CREATE: CliCommand = CliCommand {
    name: "tls cert create",
    about: "Create a certificate",
    help: "Creates a certificate and its key, signed by the CA in the current directory.\n\n    \
           $ % tls cert create -server -dc=dc1 -node=server-1\n    \
           ==> Using consul-agent-ca.pem and consul-agent-ca-key.pem\n    \
           ==> Saved dc1-server-consul-0.pem\n    ==> Saved dc1-server-consul-0-key.pem\n\n\
           The certificate is valid only for its role and datacenter, and with -node only for that\n\
           node. To call the HTTPS API of the agent from other machines, add its address with\n\
           -additional-ipaddress.",
    flags: flags! {
        "server" => "Create a server certificate.",
        "client" => "Create a certificate for a client agent.",
        "cli" => "Create a certificate for clients of the HTTPS API.",
        "dc=name" => "Datacenter. The default is dc1.",
        "node=name" => "Restrict the certificate to this node.",
        "additional-dnsname=name" => "Additional DNS name. Can be repeated.",
        "additional-ipaddress=address" => "Additional IP address. Can be repeated.",
        "out=name" =>
            "Name of the files: NAME.pem and NAME-key.pem. By default, they are numbered.",
        "ca=path" => "CA certificate. The default is #DOMAIN#-agent-ca.pem.",
        "key=path" => "CA key. The default is #DOMAIN#-agent-ca-key.pem.",
        "days=count" => "Validity in days. The default is one year.",
        DOMAIN,
    },
    ..CliCommand::local(create_certificate)
};

/// Who uses a certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, derive_more::Display)]
enum CertificateHolder {
    #[display("{}", _0.as_str())]
    Agent(NodeRole),
    #[display("cli")]
    Tool,
}

fn create_certificate(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    let args = call.args;
    let holder = match ["server", "client", "cli"].map(|flag| args.is_set(flag)) {
        [true, false, false] => CertificateHolder::Agent(NodeRole::Server),
        [false, true, false] => CertificateHolder::Agent(NodeRole::Client),
        [false, false, true] => CertificateHolder::Tool,
        _ => bail!("Please provide either -server, -client, or -cli"),
    };
    let dc = Datacenter::new(args.value("dc").unwrap_or("dc1"))?;
    let domain = args.value("domain").unwrap_or("consul").to_owned();
    let node = args.value("node").map(NodeName::new).transpose()?;
    let sans = sans(args, holder)?;
    let days = days(args, CERTIFICATE_DAYS)?;
    let (ca, ca_key) = file_names(&format!("{domain}-agent-ca"));
    let ca = args.value("ca").map_or(ca, PathBuf::from);
    let ca_key = args.value("key").map_or(ca_key, PathBuf::from);
    for file in [&ca, &ca_key] {
        // Produces the error message of Consul, which scripts depend on.
        std::fs::metadata(call.working_dir.join(file)).map_err(|error| {
            let reason = go_error_text(&error);
            anyhow!("Error reading CA: open {}: {reason}", file.display())
        })?;
    }
    let authority = Authority::read(&call.working_dir.join(&ca), &call.working_dir.join(&ca_key))
        .context("Error reading CA")?;
    let (certificate, key) = match args.value("out") {
        Some(name) => named_files(call.working_dir, name)?,
        None => free_files(call.working_dir, &format!("{dc}-{holder}-{domain}"))?,
    };
    let now = OffsetDateTime::now_utc();
    let issued = match holder {
        CertificateHolder::Agent(role) => {
            let identity = Identity::new(dc, role, node);
            authority.issue(&CertificateSubject { identity, domain, sans }, now, days)?
        }
        CertificateHolder::Tool => {
            authority.issue_for_tool(&format!("cli.{dc}.{domain}"), &sans, now, days)?
        }
    };
    issued.write(&call.working_dir.join(&certificate), &call.working_dir.join(&key))?;
    if holder == CertificateHolder::Agent(NodeRole::Server) {
        call.print(
            "==> WARNING: anyone who has a server certificate can act as a server of its datacenter",
        )?;
        call.print("    and read and change all of its data. Protect it like the CA key.")?;
    }
    call.print(format!("==> Using {} and {}", ca.display(), ca_key.display()))?;
    call.print(format!("==> Saved {}", certificate.display()))?;
    call.print(format!("==> Saved {}", key.display()))
}

/// Collects the additional names. Agents are always reachable on localhost as well.
fn sans(args: &ParsedArgs, holder: CertificateHolder) -> anyhow::Result<Vec<San>> {
    let mut sans = vec![San::Dns("localhost".to_owned())];
    if holder != CertificateHolder::Tool {
        sans.push(San::Ip(std::net::Ipv4Addr::LOCALHOST.into()));
    }
    sans.extend(args.values("additional-dnsname").map(|name| San::Dns(name.to_owned())));
    for address in args.values("additional-ipaddress") {
        let parsed = address.trim().parse();
        let ip = parsed.map_err(|_| anyhow!("Invalid IP address: {address:?}"))?;
        sans.push(San::Ip(ip));
    }
    Ok(sans)
}

/// Returns the file names of a certificate and its key.
fn file_names(stem: &str) -> (PathBuf, PathBuf) {
    (format!("{stem}.pem").into(), format!("{stem}-key.pem").into())
}

/// Returns the files with this name, which must not exist.
fn named_files(dir: &Path, name: &str) -> anyhow::Result<(PathBuf, PathBuf)> {
    let (certificate, key) = file_names(name);
    for file in [&certificate, &key] {
        ensure!(!dir.join(file).exists(), "{} already exists.", file.display());
    }
    Ok((certificate, key))
}

/// Returns the first pair of numbered file names that do not exist.
fn free_files(dir: &Path, stem: &str) -> anyhow::Result<(PathBuf, PathBuf)> {
    (0..NUMBER_MAX)
        .map(|n| file_names(&format!("{stem}-{n}")))
        .find(|(certificate, key)| ![certificate, key].iter().any(|file| dir.join(file).exists()))
        .with_context(|| {
            format!("there are already {NUMBER_MAX} certificates {stem}-* in this directory")
        })
}

fn days(args: &ParsedArgs, default: u32) -> anyhow::Result<u32> {
    let Some(text) = args.value("days") else { return Ok(default) };
    match text.parse() {
        Ok(days) if days > 0 => Ok(days),
        _ => bail!("invalid value {text:?} for flag -days: expected a positive number of days"),
    }
}

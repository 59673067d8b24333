//! Checks whether this machine has what an agent needs to start with a configuration: certificates,
//! keys, addresses and writable directories. Starts, creates and changes nothing.

use std::{
    io,
    net::{SocketAddr, TcpListener, UdpSocket},
    path::{Path, PathBuf},
};

use anyhow::Context;
use certs::ca::Authority;
use rustix::fs::{Access, access};

use super::{interface, keys};
use crate::{
    config::{AgentConfig, agent::addresses::ListenAddress},
    data_dir,
};

/// Ports that need a privilege.
const PRIVILEGED_PORTS_MAX: u16 = 1023;

/// Returns a sentence for each reason why an agent would not start on this machine.
///
/// [`AgentConfig::missing_certificate`] is separate.
pub fn problems(config: &AgentConfig) -> Vec<String> {
    let found = [certificates(config), addresses(config), directories(config)];
    found.into_iter().flatten().collect()
}

fn certificates(config: &AgentConfig) -> Vec<String> {
    let of_links = Some(keys::configured(config).map(drop));
    let has_https =
        config.addresses.tls_http().next().is_none() || config.tls.https.files.is_some();
    // Without a configured certificate, this would create a development CA.
    let of_https = has_https.then(|| {
        let no_development_ca = Path::new("");
        interface::settings(config, no_development_ca).map(drop)
    });
    let of_clients = config.issuance.as_ref().map(|issuance| {
        let authority = Authority::find(&issuance.ca, &issuance.ca_key_file);
        authority.map(drop).context("cannot issue certificates to client agents")
    });
    let results = [of_links, of_https, of_clients].into_iter().flatten();
    results.filter_map(|checked| Some(format!("{:#}", checked.err()?))).collect()
}

/// Checks whether the addresses belong to this machine. Addresses that are in use are valid: the agent
/// may be running.
fn addresses(config: &AgentConfig) -> Vec<String> {
    let agent = &config.addresses;
    let gossip = config.endpoints().map(|endpoint| endpoint.bind);
    let http = agent.http.iter().chain(&agent.https).filter_map(ListenAddress::tcp);
    let udp = gossip.chain(agent.dns.iter().copied()).map(|addr| (addr, Protocol::Udp));
    let tcp = http.chain(agent.dns.iter().copied()).map(|addr| (addr, Protocol::Tcp));
    udp.chain(tcp).filter_map(|(addr, protocol)| check_address(addr, protocol).err()).collect()
}

#[derive(Clone, Copy)]
enum Protocol {
    Udp,
    Tcp,
}

fn check_address(addr: SocketAddr, protocol: Protocol) -> Result<(), String> {
    // Any port shows whether the address belongs to this machine, without disturbing others.
    let port = if addr.port() <= PRIVILEGED_PORTS_MAX { addr.port() } else { 0 };
    let tried = SocketAddr::new(addr.ip(), port);
    let (bound, name) = match protocol {
        Protocol::Udp => (UdpSocket::bind(tried).map(drop), "UDP"),
        Protocol::Tcp => (TcpListener::bind(tried).map(drop), "TCP"),
    };
    let reason = match bound {
        Ok(()) => return Ok(()),
        Err(error) => match error.kind() {
            io::ErrorKind::AddrInUse => return Ok(()),
            io::ErrorKind::AddrNotAvailable => "address not assigned to this machine".to_owned(),
            io::ErrorKind::PermissionDenied => format!(
                "ports up to {PRIVILEGED_PORTS_MAX} need the capability CAP_NET_BIND_SERVICE"
            ),
            _ => error.to_string(),
        },
    };
    Err(format!("cannot bind {addr} ({name}): {reason}"))
}

/// Checks whether this account can write where the configuration says.
fn directories(config: &AgentConfig) -> Vec<String> {
    // The log file can be a directory.
    let place_of = |file: &PathBuf| {
        if file.is_dir() { Some(file.clone()) } else { file.parent().map(Path::to_owned) }
    };
    let log = config.log.file.as_ref().and_then(|file| place_of(&file.path));
    let data_dir = config.data_dir.as_ref();
    let rejected = data_dir.and_then(|dir| data_dir::check(dir, config.role).err());
    let directories = [
        ("data_dir", data_dir.filter(|_| rejected.is_none()).cloned()),
        ("log_file", log),
        ("pid_file", config.pid_file.as_ref().and_then(place_of)),
    ];
    let check = |(key, path): (&str, Option<PathBuf>)| {
        let path = path?;
        let reason = check_directory(&path, key != "pid_file").err()?;
        Some(format!("{key}: cannot write to {}: {reason}", path.display()))
    };
    let rejected = rejected.map(|error| error.to_string());
    rejected.into_iter().chain(directories.into_iter().filter_map(check)).collect()
}

/// Checks a directory. If the agent would create it, a parent is sufficient.
fn check_directory(path: &Path, is_created: bool) -> io::Result<()> {
    // The parent of a file without a directory is empty.
    let path = if path.as_os_str().is_empty() { Path::new(".") } else { path };
    match path.metadata() {
        Ok(found) if found.is_dir() => Ok(access(path, Access::WRITE_OK | Access::EXEC_OK)?),
        Ok(_) => Err(io::ErrorKind::NotADirectory.into()),
        Err(error) if error.kind() == io::ErrorKind::NotFound && is_created => {
            path.parent().map_or(Err(error), |parent| check_directory(parent, is_created))
        }
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use cli::config_text::{ConfigFormat, SourceText};

    use super::*;
    use crate::config::{self, HostInfo, flags::ConfigSources};

    fn problems_of(settings: &str) -> String {
        let body = format!("bind_addr = \"127.0.0.1\" {settings}");
        let text = SourceText { name: "a.hcl".to_owned(), format: ConfigFormat::Hcl, body };
        let host = HostInfo { name: Some("n1".to_owned()), addresses: Vec::new() };
        let loaded = config::build(&ConfigSources::default(), &[text], &host).unwrap();
        problems(&loaded.agent).join("\n")
    }

    #[test]
    fn everything_that_prevents_a_start_is_found() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path().to_str().unwrap();
        std::fs::write(format!("{dir}/file"), "no certificate").unwrap();
        std::fs::create_dir_all(format!("{dir}/consul/raft/wal")).unwrap();
        let data = format!("data_dir = \"{dir}/new/data\"");
        assert_eq!(problems_of(&data), "");
        let tls = format!(
            "ca_file = \"{dir}/file\" cert_file = \"{dir}/file\" key_file = \"{dir}/none\""
        );
        for (settings, expected) in [
            // An address for documentation (RFC 5737).
            (
                format!("{data} client_addr = \"192.0.2.77\""),
                "192.0.2.77:8500 (TCP): address not assigned",
            ),
            (format!("{data} tls {{ defaults {{ {tls} }} }}"), "invalid certificate for links"),
            (format!("{data} log_file = \"{dir}/file/a.log\""), "log_file: cannot write to"),
            (format!("data_dir = \"{dir}/file/data\""), "cannot create data_dir"),
            (
                format!("data_dir = \"{dir}/consul\" server = true"),
                "contains the state of a Consul server",
            ),
        ] {
            let found = problems_of(&settings);
            assert!(found.contains(expected), "{settings}: {found}");
        }
    }
}

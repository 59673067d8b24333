//! Simulates several hosts with network namespaces, virtual cables (veth) and switches (bridges).
//!
//! ```text
//!  host 1   host 2      host 3   host 4        namespaces cw<pid>-1, cw<pid>-2, ...
//!    |lan     |lan        |lan     |lan        10.77.0.<number>: traffic between agents
//!  == left ==== --trunk-- ==== right ==        in namespace cw<pid>-0; the trunk can be cut
//!    |mgmt    |mgmt       |mgmt    |mgmt       10.78.0.<number>: HTTP and DNS clients
//!  ================ mgmt ================      10.78.0.254: the test, which reaches all hosts
//! ```
//!
//! All namespaces and switches are separate from the machine's own network. Their names contain the
//! ID of the process that created them. They are removed when [`Namespaces`] is dropped. If the
//! process was killed, the next one removes them. Requires root and the `ip` command (iproute2).

use std::{
    collections::BTreeSet,
    fs::{self, File},
    io::Write,
    net::{IpAddr, Ipv4Addr},
    os::fd::AsFd,
    path::Path,
    process::{self, Command, Stdio},
    thread,
};

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

/// Prefix of namespace names, followed by the process ID.
const PREFIX: &str = "cw";

/// The directory in which `ip` stores the names of namespaces.
const NAMES_DIR: &str = "/run/netns";

/// Number of the namespace with the switches and the test.
const MANAGEMENT: u8 = 0;

/// Last byte of the test's address in the management network.
const MANAGEMENT_HOST: u8 = 254;

/// Hosts and switches. Removed when dropped.
#[derive(Debug)]
pub struct Namespaces {
    hosts: u8,
}

impl Namespaces {
    /// Creates hosts 1 to `hosts`. Those in `left` are on one side of the trunk, the others on the
    /// other. Fails if the machine does not allow it.
    pub fn create(hosts: u8, left: &BTreeSet<u8>) -> Result<Self, String> {
        remove_leftovers();
        // If a later step fails, dropping this removes what exists.
        let namespaces = Self { hosts };
        for number in MANAGEMENT..=hosts {
            ip(&["netns", "add", &name(number)])?;
        }
        let management = name(MANAGEMENT);
        let mut lines = vec![
            format!("link add left netns {management} type bridge"),
            format!("link add right netns {management} type bridge"),
            format!("link add mgmt netns {management} type bridge"),
            format!(
                "link add trunk netns {management} type veth peer name trunk-peer netns {management}"
            ),
        ];
        for number in 1..=hosts {
            let host = name(number);
            for (port, cable) in [("l", "lan"), ("d", "mgmt")] {
                let peer = format!("type veth peer name {cable} netns {host}");
                lines.push(format!("link add {port}{number} netns {management} {peer}"));
            }
        }
        batch(None, &lines)?;
        let mut lines = vec![
            "link set trunk master left".to_owned(),
            "link set trunk-peer master right".to_owned(),
            format!("addr add {}/24 dev mgmt", namespaces.management(MANAGEMENT_HOST)),
        ];
        for number in 1..=hosts {
            let side = if left.contains(&number) { "left" } else { "right" };
            lines.push(format!("link set l{number} master {side} up"));
            lines.push(format!("link set d{number} master mgmt up"));
        }
        let up = ["lo", "left", "right", "mgmt", "trunk", "trunk-peer"];
        lines.extend(up.map(|device| format!("link set {device} up")));
        batch(Some(MANAGEMENT), &lines)?;
        for number in 1..=hosts {
            let lan = namespaces.lan(number);
            let management = namespaces.management(number);
            let mut lines = vec![
                format!("addr add {lan}/24 dev lan"),
                format!("addr add {management}/24 dev mgmt"),
            ];
            lines.extend(["lo", "lan", "mgmt"].map(|device| format!("link set {device} up")));
            batch(Some(number), &lines)?;
        }
        Ok(namespaces)
    }

    /// Returns the address of a host for other hosts.
    pub fn lan(&self, number: u8) -> IpAddr {
        Ipv4Addr::new(10, 77, 0, number).into()
    }

    /// Returns the address of a host for the test.
    pub fn management(&self, number: u8) -> IpAddr {
        Ipv4Addr::new(10, 78, 0, number).into()
    }

    /// Cuts the trunk between both sides.
    pub fn cut(&self) {
        batch(Some(MANAGEMENT), &["link set trunk down".to_owned()])
            .expect("could not change the trunk");
    }

    /// Restores the trunk.
    pub fn heal(&self) {
        batch(Some(MANAGEMENT), &["link set trunk up".to_owned()])
            .expect("could not change the trunk");
    }

    pub fn host(&self, number: u8) -> Namespace {
        assert!((1..=self.hosts).contains(&number), "unknown host {number}");
        Namespace(name(number))
    }

    /// Runs a function in the management namespace, from which all hosts are reachable.
    pub fn run_in_management<T: Send>(work: impl FnOnce() -> T + Send) -> T {
        Namespace(name(MANAGEMENT)).run_inside(work)
    }
}

impl Drop for Namespaces {
    fn drop(&mut self) {
        for number in MANAGEMENT..=self.hosts {
            // Fails if the namespace was not created yet.
            let _gone = ip(&["netns", "delete", &name(number)]);
        }
    }
}

#[derive(Debug, Clone)]
pub struct Namespace(String);

impl Namespace {
    /// Runs a function on a thread in the namespace. Sockets, threads and processes that it creates
    /// stay in the namespace.
    pub fn run_inside<T: Send>(&self, work: impl FnOnce() -> T + Send) -> T {
        let task = || {
            let namespace = File::open(Path::new(NAMES_DIR).join(&self.0))
                .expect("could not open the namespace");
            move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))
                .expect("could not enter the namespace");
            work()
        };
        let result = thread::scope(|scope| scope.spawn(task).join());
        result.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }
}

fn name(number: u8) -> String {
    format!("{PREFIX}{}-{number}", process::id())
}

/// Removes the namespaces of processes that have ended.
fn remove_leftovers() {
    let Ok(entries) = fs::read_dir(NAMES_DIR) else { return };
    for entry in entries.flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        let owner = name.strip_prefix(PREFIX).and_then(|rest| rest.split_once('-'));
        let owner = owner.and_then(|(pid, _)| pid.parse::<u32>().ok());
        if owner.is_some_and(|pid| !Path::new("/proc").join(pid.to_string()).exists()) {
            // Fails if another process removes it at the same time.
            let _gone = ip(&["netns", "delete", &name]);
        }
    }
}

/// Runs `ip` and returns its error output if it fails.
fn ip(args: &[&str]) -> Result<(), String> {
    run(args, "")
}

/// Runs several `ip` commands, in the given namespace if any.
fn batch(within: Option<u8>, lines: &[String]) -> Result<(), String> {
    let name = within.map(name);
    let mut args: Vec<&str> = name.iter().flat_map(|name| ["-netns", name.as_str()]).collect();
    args.extend(["-batch", "-"]);
    run(&args, &lines.join("\n"))
}

fn run(args: &[&str], input: &str) -> Result<(), String> {
    let failure = |error| format!("ip {}: {error}", args.join(" "));
    let mut child = Command::new("ip")
        .args(args)
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .map_err(|error| failure(error.to_string()))?;
    let mut pipe = child.stdin.take().expect("standard input is a pipe");
    // Writing fails if `ip` has already exited. Its error output has the reason.
    let _read = pipe.write_all(input.as_bytes());
    drop(pipe);
    let output = child.wait_with_output().map_err(|error| failure(error.to_string()))?;
    if output.status.success() {
        Ok(())
    } else {
        Err(failure(String::from_utf8_lossy(&output.stderr).trim().to_owned()))
    }
}

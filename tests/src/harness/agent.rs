//! A `causeway agent` process.

use std::{
    fs::{self, File},
    io::Write,
    net::{IpAddr, SocketAddr},
    path::{Path, PathBuf},
    process::{Child, Command, ExitStatus, Stdio},
    time::Duration,
};

use rustix::process::{Pid, Resource, Rlimit, getrlimit, prlimit};
use serde_json::{Value, json};

use super::{binary, client::Client, namespaces::Namespace, signal::send_signal, timeouts, until};

/// Bytes of an agent's log that a failing test prints.
const LOG_TAIL: usize = 6_000;

/// Keeps processes away from AWS, its metadata services and forward proxies, whatever the environment of the test is.
const ISOLATION: [(&str, &str); 9] = [
    ("NO_PROXY", "*"),
    ("AWS_EC2_METADATA_DISABLED", "true"),
    ("AWS_ENDPOINT_URL_EC2", "disabled://ec2"),
    ("AWS_ENDPOINT_URL_ECS", "disabled://ecs"),
    ("AWS_ENDPOINT_URL_S3", "disabled://s3"),
    ("AWS_ENDPOINT_URL_STS", "disabled://sts"),
    ("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", ""),
    ("AWS_CONTAINER_CREDENTIALS_FULL_URI", ""),
    ("ECS_CONTAINER_METADATA_URI_V4", ""),
];

/// Resources used by a process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Usage {
    /// Open file descriptors.
    pub files: usize,
    /// Without the threads of tokio, which starts as many as there are simultaneous accesses to the disk.
    pub threads: usize,
    pub resident_kib: usize,
}

/// An agent. Its configuration and data outlive the process, so it can be restarted.
#[derive(Debug)]
pub struct AgentProcess {
    pub name: String,
    /// The address for other agents.
    pub host: IpAddr,
    /// The address for HTTP and DNS clients.
    pub http_host: IpAddr,
    /// The network namespace of the process, if it differs from that of the test.
    pub namespace: Option<Namespace>,
    /// Directory with configuration, data and log.
    pub dir: PathBuf,
    pub config: Value,
    /// The program, if it is not the one under test.
    pub binary: Option<PathBuf>,
    child: Option<Child>,
}

impl AgentProcess {
    /// Creates an agent without starting it.
    pub fn new(name: &str, host: IpAddr, dir: PathBuf, config: Value) -> Self {
        fs::create_dir_all(&dir).expect("a directory for the agent");
        let name = name.to_owned();
        Self {
            name,
            host,
            http_host: host,
            namespace: None,
            dir,
            config,
            binary: None,
            child: None,
        }
    }

    pub fn http_addr(&self) -> SocketAddr {
        SocketAddr::new(self.http_host, 8500)
    }

    /// Returns a client with its own connections.
    pub fn client(&self) -> Client {
        Client::new(self.http_addr())
    }

    pub fn data_dir(&self) -> PathBuf {
        self.config["data_dir"].as_str().map_or_else(|| self.dir.join("data"), PathBuf::from)
    }

    /// Merges top-level keys into the configuration, for the next start or reload.
    pub fn configure(&mut self, changes: Value) {
        let (Some(config), Value::Object(changes)) = (self.config.as_object_mut(), changes) else {
            panic!("configurations must be objects");
        };
        config.extend(changes);
    }

    /// Writes the configuration file for the next start or reload, and returns its path.
    pub fn write_config(&self) -> PathBuf {
        let file = self.dir.join("agent.json");
        fs::write(&file, self.config.to_string()).expect("could not write the configuration");
        file
    }

    pub fn spawn(&mut self) {
        assert!(self.child.is_none(), "{} is already running", self.name);
        let file = self.write_config();
        let log = File::options()
            .create(true)
            .append(true)
            .open(self.log_path())
            .expect("could not open the log");
        let mut command = Command::new(self.binary.clone().unwrap_or_else(binary));
        command
            .arg("agent")
            .arg(format!("-config-file={}", file.display()))
            .env("CAUSEWAY_PARENT_PIPE", "1")
            .env("HOME", &self.dir)
            .envs(ISOLATION)
            .stdin(Stdio::piped())
            .stdout(log.try_clone().expect("could not duplicate the file handle"))
            .stderr(log);
        let child = match &self.namespace {
            Some(namespace) => namespace.run_inside(|| command.spawn()),
            None => command.spawn(),
        };
        let mut child = child.expect("could not start the agent");
        // Nothing is ever written. The pipe closes when the test process ends for any reason, and
        // then the agent stops.
        child
            .stdin
            .as_mut()
            .expect("standard input is a pipe")
            .flush()
            .expect("standard input is a pipe");
        self.child = Some(child);
    }

    /// Starts the process and waits until it answers HTTP requests.
    pub async fn start(&mut self) {
        self.spawn();
        self.wait_for_http().await;
    }

    /// Waits until the agent answers HTTP requests; panics with the log if the process exits.
    pub async fn wait_for_http(&mut self) {
        let client = self.client().with_timeout(timeouts::IMMEDIATE);
        until(timeouts::ANSWER, &format!("{} responds", self.name), async || {
            if let Some(status) = self.exit_status() {
                panic!("{} exited with {status}:\n{}", self.name, self.log_tail());
            }
            client.get("/v1/agent/self").await.map(drop).map_err(|error| format!("{error:#}"))
        })
        .await;
    }

    /// Returns the exit status if the process has exited.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        self.child.as_mut().and_then(|child| child.try_wait().expect("a child process"))
    }

    /// Waits until the process exits.
    pub async fn wait_for_exit(&mut self, max: Duration) -> ExitStatus {
        let what = format!("{} exits", self.name);
        let status =
            until(max, &what, async || self.exit_status().ok_or_else(|| self.log_tail())).await;
        self.child = None;
        status
    }

    pub fn is_running(&mut self) -> bool {
        self.child.is_some() && self.exit_status().is_none()
    }

    /// Kills the process (SIGKILL) and waits for its end.
    pub fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            let _gone_already = child.kill();
            child.wait().expect("a child process");
        }
    }

    /// Sends a signal such as `STOP`, `CONT`, `INT` or `TERM`.
    pub fn signal(&self, name: &str) {
        send_signal(self.child.as_ref().expect("the agent is running"), name);
    }

    /// Sets the limit of open file descriptors; `None` sets the maximum.
    ///
    /// # Panics
    ///
    /// If the process does not run.
    pub fn limit_files(&self, max: Option<u64>) {
        let pid = self.child.as_ref().and_then(|child| Pid::from_raw(child.id().cast_signed()));
        let maximum = getrlimit(Resource::Nofile).maximum;
        let limit = Rlimit { current: max.or(maximum), maximum };
        prlimit(Some(pid.expect("the agent is running")), Resource::Nofile, limit)
            .expect("a child process");
    }

    /// Returns the resources used by the process.
    ///
    /// # Panics
    ///
    /// If the process does not run.
    pub fn usage(&self) -> Usage {
        let pid = self.child.as_ref().expect("the agent is running").id();
        let status =
            fs::read_to_string(format!("/proc/{pid}/status")).expect("the agent is running");
        let field = |name: &str| {
            let line = status.lines().find_map(|line| line.strip_prefix(name));
            line.and_then(|line| line.split_whitespace().next()?.parse().ok())
        };
        let threads = fs::read_dir(format!("/proc/{pid}/task")).expect("the agent is running");
        let names = threads
            .flatten()
            .filter_map(|thread| fs::read_to_string(thread.path().join("comm")).ok());
        Usage {
            files: fs::read_dir(format!("/proc/{pid}/fd")).expect("the agent is running").count(),
            threads: names.filter(|name| !name.starts_with("tokio")).count(),
            resident_kib: field("VmRSS:").expect("missing field in /proc"),
        }
    }

    pub fn log_path(&self) -> PathBuf {
        self.dir.join("agent.log")
    }

    pub fn full_log(&self) -> String {
        fs::read(self.log_path())
            .map_or_else(|_| String::new(), |bytes| String::from_utf8_lossy(&bytes).into_owned())
    }

    /// Waits until the log contains a text.
    pub async fn wait_for_log(&self, text: &str) {
        until(timeouts::CHANGE, &format!("{} logs {text:?}", self.name), async || {
            if self.full_log().contains(text) { Ok(()) } else { Err(self.log_tail()) }
        })
        .await;
    }

    /// Returns the last part of the log.
    pub fn log_tail(&self) -> String {
        let log = self.full_log();
        let from = log.len().saturating_sub(LOG_TAIL);
        let from = (from..log.len()).find(|at| log.is_char_boundary(*at)).unwrap_or(0);
        log[from..].to_owned()
    }

    /// Runs a command against this agent and returns exit code, standard output and standard error.
    pub fn run(&self, args: &[&str]) -> (Option<i32>, String, String) {
        run(&self.dir, Some(self.http_addr()), args)
    }
}

impl Drop for AgentProcess {
    fn drop(&mut self) {
        self.kill();
        if std::thread::panicking() {
            eprintln!("\n--- log of {} ({}):\n{}", self.name, self.host, self.log_tail());
        }
    }
}

/// Runs a command and returns exit code, standard output and standard error.
pub fn run(dir: &Path, http: Option<SocketAddr>, args: &[&str]) -> (Option<i32>, String, String) {
    let mut command = Command::new(binary());
    command.args(args).current_dir(dir).env("HOME", dir).envs(ISOLATION).stdin(Stdio::null());
    if let Some(http) = http {
        command.env("CONSUL_HTTP_ADDR", http.to_string());
    }
    let output = command.output().expect("could not run causeway");
    let text = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).into_owned();
    (output.status.code(), text(output.stdout), text(output.stderr))
}

/// The configuration that all test agents share.
pub fn base_config(name: &str, dc: &str, host: IpAddr, dir: &Path) -> Value {
    json!({
        "node_name": name,
        "datacenter": dc,
        "bind_addr": host.to_string(),
        "client_addr": host.to_string(),
        "data_dir": dir.join("data"),
        "log_level": "debug",
        "retry_interval": "500ms",
        "retry_interval_wan": "500ms",
        "ports": { "dns": -1, "https": -1 },
        // Tests register instances at invented addresses, which no packet must be sent to.
        "path_checks": { "networks": ["127.0.0.0/8"] },
    })
}

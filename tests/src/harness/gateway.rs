//! A `causeway gateway` process.

use std::{
    fs::{self, File},
    net::{IpAddr, SocketAddr},
    path::PathBuf,
    process::{Child, Command, Stdio},
};

use super::{binary, cluster::Cluster, signal::send_signal};

/// Bytes of a gateway's log that a failing test prints.
const LOG_TAIL: usize = 3_000;

/// A gateway in front of a datacenter. It can be restarted.
#[derive(Debug)]
pub struct GatewayProcess {
    pub addr: SocketAddr,
    args: Vec<String>,
    log: PathBuf,
    child: Option<Child>,
}

impl GatewayProcess {
    /// Creates a gateway without starting it.
    pub fn new(cluster: &Cluster, dc: &str, host: IpAddr) -> Self {
        let addr = SocketAddr::new(host, 8302);
        let servers = cluster.servers(dc).into_iter().map(|index| {
            let agent = &cluster.agents[index];
            format!("-server={}={}", agent.name, agent.host)
        });
        let args = [format!("-bind={addr}"), format!("-datacenter={dc}")];
        let log = cluster.dir().join(format!("gateway-{host}.log"));
        Self { addr, args: args.into_iter().chain(servers).collect(), log, child: None }
    }

    pub fn spawn(&mut self) {
        assert!(self.child.is_none(), "the gateway {} is already running", self.addr);
        let log = File::options()
            .create(true)
            .append(true)
            .open(&self.log)
            .expect("could not open the log");
        let child = Command::new(binary())
            .arg("gateway")
            .args(&self.args)
            .env("CAUSEWAY_PARENT_PIPE", "1")
            // The pipe closes when the test process ends for any reason, and then the gateway
            // stops.
            .stdin(Stdio::piped())
            .stdout(log.try_clone().expect("could not duplicate the file handle"))
            .stderr(log)
            .spawn();
        self.child = Some(child.expect("could not start the gateway"));
    }

    /// Kills the process (SIGKILL) and waits for its end.
    pub fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            let _gone_already = child.kill();
            child.wait().expect("a child process");
        }
    }

    pub fn is_running(&mut self) -> bool {
        self.child.as_mut().is_some_and(|child| child.try_wait().expect("ours").is_none())
    }

    /// Stops the process with SIGTERM and returns its exit code.
    pub fn terminate(&mut self) -> Option<i32> {
        let mut child = self.child.take().expect("the gateway is running");
        send_signal(&child, "TERM");
        child.wait().expect("a child process").code()
    }

    pub fn log(&self) -> String {
        fs::read(&self.log)
            .map_or_else(|_| String::new(), |bytes| String::from_utf8_lossy(&bytes).into_owned())
    }
}

impl Drop for GatewayProcess {
    fn drop(&mut self) {
        self.kill();
        if std::thread::panicking() {
            let log = self.log();
            let from = log.ceil_char_boundary(log.len().saturating_sub(LOG_TAIL));
            eprintln!("\n--- log of the gateway {}:\n{}", self.addr, &log[from..]);
        }
    }
}

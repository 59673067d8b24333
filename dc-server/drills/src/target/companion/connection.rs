//! Starts a companion, and sends it orders.

use std::{collections::BTreeMap, io, net::IpAddr, process::Stdio, sync::Arc, time::Duration};

use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    process::{Child, ChildStdin, Command},
    sync::{mpsc, oneshot, watch},
    time::timeout,
};

use super::{Order, OrderResult, image::CompanionImage, shaper::ImpairedRoute};
use crate::{
    processes::containers::ENGINE,
    target::{
        evidence::PacketCounts,
        request::{NetworkRequest, Reply, timed_out},
    },
};

/// Docker starts containers one after the other, and a busy machine takes seconds for each.
const START_TIMEOUT: Duration = Duration::from_secs(120);

/// Time for an order to reach the companion, and for its answer to return.
const ORDER_TIMEOUT: Duration = Duration::from_secs(10);

/// Orders that have not been written yet.
const QUEUE_LEN: usize = 1024;

/// What impairing packets needs.
const LINK_OPTIONS: [&str; 3] =
    ["--cap-add=NET_ADMIN", "--cap-add=NET_RAW", "--device=/dev/net/tun"];

/// Docker turns IPv6 off for new devices, and the kernel then refuses routes to them.
const IPV6_OPTION: &str = "--sysctl=net.ipv6.conf.default.disable_ipv6=0";

/// What a companion is started for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CompanionRole<'a> {
    /// Sends requests from the network of this container.
    Requests(&'a str),
    /// Also impairs the packets of this container.
    Links { container: &'a str, has_ipv6: bool },
    /// Only occupies this container name.
    Lock(&'a str),
}

/// The companion exits when this is dropped.
#[derive(Debug)]
pub(crate) struct CompanionConnection {
    /// `None` ends the input.
    lines: mpsc::Sender<Option<String>>,
    waiting: Arc<Mutex<WaitingOrders>>,
    /// The error output of Docker, as soon as the companion has exited.
    exit: watch::Receiver<Option<String>>,
    pub(crate) can_impair: bool,
}

#[derive(Debug, Default)]
struct WaitingOrders {
    last_id: u64,
    senders: BTreeMap<u64, oneshot::Sender<OrderResult>>,
}

impl CompanionConnection {
    pub(crate) async fn start(image: &CompanionImage, role: CompanionRole<'_>) -> io::Result<Self> {
        let _permit = image.starts.acquire().await;
        let mut command = Command::new(ENGINE);
        command.args(["run", "--rm", "--interactive", "--pull=never", "--log-driver=none"]);
        command.args(["--read-only", "--cap-drop=ALL", "--label=causeway.drill=companion"]);
        match role {
            CompanionRole::Requests(id) => command.arg(format!("--network=container:{id}")),
            CompanionRole::Links { container, has_ipv6 } => command
                .arg(format!("--network=container:{container}"))
                .args(LINK_OPTIONS)
                .args(has_ipv6.then_some(IPV6_OPTION)),
            CompanionRole::Lock(name) => command.args(["--network=none", "--name", name]),
        };
        command.args(image.arguments()).process_group(0);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn()?;
        let (lines, queued) = mpsc::channel(QUEUE_LEN);
        let (exited, exit) = watch::channel(None);
        let can_impair = matches!(role, CompanionRole::Links { .. });
        let connection = Self { lines, waiting: Arc::default(), exit, can_impair };
        tokio::spawn(write_orders(child.stdin.take(), queued));
        let waiting = connection.waiting.clone();
        tokio::spawn(async move { exited.send(Some(read_answers(child, &waiting).await)) });
        connection.order::<()>(&Order::Ping, START_TIMEOUT).await.map_err(io::Error::other)?;
        Ok(connection)
    }

    pub(crate) async fn send(
        &self,
        request: &NetworkRequest,
        within: Duration,
    ) -> Result<Reply, String> {
        self.order(&Order::Send(request.clone(), within), within + ORDER_TIMEOUT).await
    }

    pub(crate) async fn impair(&self, routes: Vec<ImpairedRoute>) -> Result<(), String> {
        self.order(&Order::Impair(routes), ORDER_TIMEOUT).await
    }

    /// Returns the packets that were dropped or delayed since the last call, by their destination.
    pub(crate) async fn take_counts(&self) -> Result<BTreeMap<IpAddr, PacketCounts>, String> {
        self.order(&Order::TakeCounts, ORDER_TIMEOUT).await
    }

    pub(crate) fn has_exited(&self) -> bool {
        self.exit.borrow().is_some()
    }

    /// Ends the companion, and waits until Docker has removed it.
    pub(crate) async fn stop(&self) {
        if self.lines.send(None).await.is_ok() {
            // It also exits if nobody waits.
            let _ = timeout(START_TIMEOUT, self.exited()).await;
        }
    }

    async fn exited(&self) -> String {
        let mut exit = self.exit.clone();
        let errors = exit.wait_for(Option::is_some).await.ok().and_then(|errors| errors.clone());
        errors.filter(|it| !it.is_empty()).unwrap_or_else(|| "the companion has exited".to_owned())
    }

    async fn order<T: DeserializeOwned>(
        &self,
        order: &Order,
        within: Duration,
    ) -> Result<T, String> {
        let (sender, answer) = oneshot::channel();
        let id = {
            let mut waiting = self.waiting.lock();
            waiting.last_id += 1;
            let id = waiting.last_id;
            waiting.senders.insert(id, sender);
            id
        };
        let line = serde_json::json!([id, order]).to_string() + "\n";
        let exchange = async {
            // If the companion is gone, the reason follows.
            let _ = self.lines.send(Some(line)).await;
            tokio::select! {
                biased;
                Ok(result) = answer => result,
                reason = self.exited() => Err(reason),
            }
        };
        let result = timeout(within, exchange).await;
        self.waiting.lock().senders.remove(&id);
        let value = result.unwrap_or_else(|_| Err(timed_out(within)))?;
        serde_json::from_value(value)
            .map_err(|error| format!("invalid answer of a companion: {error}"))
    }
}

async fn write_orders(input: Option<ChildStdin>, mut lines: mpsc::Receiver<Option<String>>) {
    let Some(mut input) = input else { return };
    while let Some(Some(line)) = lines.recv().await {
        if input.write_all(line.as_bytes()).await.is_err() {
            return;
        }
    }
}

/// Passes the answers on until the companion exits. Returns its error output.
async fn read_answers(mut child: Child, waiting: &Mutex<WaitingOrders>) -> String {
    let (Some(output), Some(mut errors)) = (child.stdout.take(), child.stderr.take()) else {
        return String::new();
    };
    let answers = async {
        let mut lines = BufReader::new(output).lines();
        while let Ok(Some(line)) = lines.next_line().await {
            if let Ok((id, result)) = serde_json::from_str::<(u64, OrderResult)>(&line)
                && let Some(sender) = waiting.lock().senders.remove(&id)
            {
                // The caller may have given up.
                let _ = sender.send(result);
            }
        }
    };
    let mut text = String::new();
    let _ = tokio::join!(answers, errors.read_to_string(&mut text), child.wait());
    text.lines().find(|line| !line.starts_with("WARNING")).unwrap_or_default().to_owned()
}

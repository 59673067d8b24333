//! The ports that a proxy listens on, and the connections that they have accepted.
//!
//! Ports can be added, removed and given another handler while the proxy runs. Open connections are
//! not affected by that. A port that is in use ends the proxy at its start; later, it is tried again.

use std::{
    collections::BTreeMap,
    future::pending,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use futures::future::BoxFuture;
use host::connection_slots::{Confirmation, ConnectionSlots};
use tokio::{
    net::{TcpListener, TcpStream},
    sync::watch,
    time::sleep,
};
use tokio_util::task::{AbortOnDropHandle, TaskTracker};
use tracing::{info, warn};

use crate::{
    context::Context,
    error::ProxyError,
    socket::{self, Socket},
};

/// Pause after a port could not be opened.
const BIND_RETRY_DELAY: Duration = Duration::from_millis(500);

/// Pause after a connection could not be accepted, usually for lack of file descriptors.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);

/// Serves a connection from the client with this address.
pub(crate) type Handler = Arc<dyn Fn(Socket, IpAddr) -> BoxFuture<'static, ()> + Send + Sync>;

pub(crate) struct Listeners {
    context: Arc<Context>,
    /// `None` before the first update.
    open: Option<BTreeMap<SocketAddr, Listener>>,
    connections: TaskTracker,
}

struct Listener {
    handler: watch::Sender<Handler>,
    _task: AbortOnDropHandle<()>,
}

/// Returns a handler that calls `serve` with `state`.
pub(crate) fn handler<S, F>(state: Arc<S>, serve: fn(Arc<S>, Socket, IpAddr) -> F) -> Handler
where
    S: Send + Sync + 'static,
    F: Future<Output = ()> + Send + 'static,
{
    Arc::new(move |socket, client| Box::pin(serve(state.clone(), socket, client)))
}

impl Listeners {
    pub(crate) fn new(context: Arc<Context>) -> Self {
        Self { context, open: None, connections: TaskTracker::new() }
    }

    /// Listens on exactly these addresses.
    pub(crate) fn update(
        &mut self,
        wanted: impl IntoIterator<Item = (SocketAddr, Handler)>,
    ) -> Result<(), ProxyError> {
        let is_start = self.open.is_none();
        let mut former = self.open.take().unwrap_or_default();
        let mut open = BTreeMap::new();
        for (addr, handler) in wanted {
            if let Some(listener) = former.remove(&addr) {
                listener.handler.send_replace(handler);
                open.insert(addr, listener);
                continue;
            }
            let bound = match socket::listen(addr) {
                Err(source) if is_start => return Err(ProxyError::Listen { addr, source }),
                bound => bound.ok(),
            };
            let (handler, handlers) = watch::channel(handler);
            let context = self.context.clone();
            let connections = self.connections.clone();
            let task = tokio::spawn(Acceptor { context, addr, handlers, connections }.run(bound));
            open.insert(addr, Listener { handler, _task: AbortOnDropHandle::new(task) });
        }
        former.keys().for_each(|addr| info!(%addr, "listener closed"));
        self.open = Some(open);
        Ok(())
    }

    /// Closes all ports, and waits until their connections have ended.
    pub(crate) async fn drain(&mut self) {
        self.open = None;
        self.connections.close();
        self.connections.wait().await;
    }

    pub(crate) fn open_connections(&self) -> usize {
        self.connections.len()
    }
}

struct Acceptor {
    context: Arc<Context>,
    addr: SocketAddr,
    handlers: watch::Receiver<Handler>,
    connections: TaskTracker,
}

impl Acceptor {
    async fn run(self, bound: Option<TcpListener>) {
        let listener = match bound {
            Some(listener) => listener,
            None => self.bind().await,
        };
        let Self { context, addr, .. } = &self;
        info!(%addr, "listener opened");
        let limit = context.limits.connections_max;
        let slots = ConnectionSlots::new(limit);
        loop {
            let (tcp, client) = match listener.accept().await {
                Ok(accepted) => accepted,
                Err(error) => {
                    if context.should_warn("accept") {
                        warn!(%addr, %error, "could not accept a connection");
                    }
                    sleep(ACCEPT_RETRY_DELAY).await;
                    continue;
                }
            };
            let Some(slot) = slots.take().await else {
                context.metrics.rejected.increment(1);
                if context.should_warn(&format!("limit {addr}")) {
                    warn!(%addr, limit, "connection rejected: too many; raise -max-connections");
                }
                continue;
            };
            let connection = self.serve(tcp, client.ip().to_canonical(), slot.confirmation());
            self.connections.spawn(slot.run(connection));
        }
    }

    async fn bind(&self) -> TcpListener {
        loop {
            sleep(BIND_RETRY_DELAY).await;
            match socket::listen(self.addr) {
                Ok(listener) => return listener,
                Err(error) if self.context.should_warn(&format!("bind {}", self.addr)) => {
                    warn!(addr = %self.addr, %error, "cannot listen; retrying");
                }
                Err(_) => {}
            }
        }
    }

    fn serve(
        &self,
        tcp: TcpStream,
        client: IpAddr,
        confirmation: Confirmation,
    ) -> impl Future<Output = ()> + use<> {
        let context = self.context.clone();
        let mut socket = Socket::new(tcp);
        socket.record = context.access_log.begin(client);
        socket.confirmation = confirmation;
        let activity = socket.activity();
        let serving = (self.handlers.borrow())(socket, client);
        async move {
            let idle = async {
                match context.limits.idle_timeout {
                    Some(timeout) => activity.idle_for(timeout).await,
                    None => pending().await,
                }
            };
            tokio::select! {
                biased;
                () = serving => {}
                () = idle => context.metrics.closed.with(["idle"]).increment(1),
            }
        }
    }
}

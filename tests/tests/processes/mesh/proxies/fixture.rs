//! Proxies as processes, and services and clients around them.

use std::{
    fs::{self, File},
    net::SocketAddr,
    path::PathBuf,
    process::{Child, Command, Stdio},
};

use serde_json::{Value, json};
use tests::harness::{
    agent::AgentProcess, binary, client::Client, signal::send_signal, timeouts, until,
};
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    net::{TcpListener, TcpStream},
    task::JoinSet,
    time::timeout,
};

/// A process of `causeway connect`.
pub(crate) struct ProxyProcess {
    child: Child,
    log: PathBuf,
}

/// A service that sends its name in a line, and then what it receives. Dropping it closes all its
/// connections.
pub(crate) struct EchoService {
    _task: JoinSet<()>,
}

/// A connection to an [`EchoService`].
pub(crate) struct EchoClient {
    stream: BufReader<TcpStream>,
    pub(crate) name: String,
}

/// Returns an address on the host of an agent.
pub(crate) fn at(agent: &AgentProcess, port: u16) -> SocketAddr {
    SocketAddr::new(agent.host, port)
}

pub(crate) async fn put(agent: &AgentProcess, path: &str, body: Value) {
    agent.client().put(path, body.to_string()).await.unwrap().ok().unwrap();
}

pub(crate) async fn register(agent: &AgentProcess, definition: Value) {
    put(agent, "/v1/agent/service/register", definition).await;
}

pub(crate) async fn set_intention(agent: &AgentProcess, source: &str, to: &str, action: &str) {
    let path = format!("/v1/connect/intentions/exact?source={source}&destination={to}");
    put(agent, &path, json!({ "Action": action })).await;
}

/// Returns the sum of the counters of a proxy whose lines begin with `series`.
pub(crate) async fn metric(addr: SocketAddr, series: &str) -> u64 {
    let text = Client::new(addr).get("/metrics").await.unwrap().text();
    let value = |line: &str| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap();
    text.lines().filter(|it| it.starts_with(series)).map(value).sum()
}

impl ProxyProcess {
    /// Runs `causeway connect` with these arguments, and waits until it listens.
    pub(crate) async fn start(agent: &AgentProcess, args: &str) -> Self {
        let proxy = Self::spawn(agent, args);
        proxy.wait_for_log("proxy ready", 1).await;
        proxy
    }

    pub(crate) fn spawn(agent: &AgentProcess, args: &str) -> Self {
        let log = agent.dir.join(format!("proxy-{}.log", uuid::Uuid::new_v4()));
        let file = File::create(&log).unwrap();
        let mut command = Command::new(binary());
        command
            .arg("connect")
            .args(args.split_whitespace())
            .env("CONSUL_HTTP_ADDR", agent.http_addr().to_string())
            .env("CAUSEWAY_PARENT_PIPE", "1")
            .stdin(Stdio::piped())
            .stdout(file.try_clone().unwrap())
            .stderr(file);
        let child = match &agent.namespace {
            Some(namespace) => namespace.run_inside(|| command.spawn()),
            None => command.spawn(),
        };
        Self { child: child.unwrap(), log }
    }

    /// Starts a registered proxy in front of the service at `port`. It listens on the next port.
    pub(crate) async fn in_front_of(agent: &AgentProcess, service: &str, port: u16) -> Self {
        let own = at(agent, port);
        let listen = at(agent, port + 1);
        let args = format!("-service-addr={own} -listen={listen} -register -register-id={port}");
        Self::start(agent, &format!("proxy -service={service} {args}")).await
    }

    pub(crate) fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap_or_default()
    }

    pub(crate) async fn wait_for_log(&self, text: &str, times: usize) {
        let count = || self.log().matches(text).count();
        let has_logged =
            async || (count() >= times).then_some(()).ok_or(format!("{} times", count()));
        until(timeouts::CHANGE, text, has_logged).await;
    }

    pub(crate) fn signal(&self, name: &str) {
        send_signal(&self.child, name);
    }

    pub(crate) async fn exit_code(&mut self) -> Option<i32> {
        let exited = async || self.child.try_wait().unwrap().ok_or("it runs".to_owned());
        until(timeouts::CHANGE, "the proxy exits", exited).await.code()
    }
}

impl Drop for ProxyProcess {
    fn drop(&mut self) {
        let _has_exited = self.child.kill();
        self.child.wait().unwrap();
        if std::thread::panicking() {
            eprintln!("\n--- {}:\n{}", self.log.display(), self.log());
        }
    }
}

/// Serves each connection to an address, until the result is dropped.
pub(crate) async fn serve<F>(
    addr: SocketAddr,
    handle: impl Fn(TcpStream) -> F + Send + 'static,
) -> JoinSet<()>
where
    F: Future<Output: Send> + Send + 'static,
{
    let listener = TcpListener::bind(addr).await.unwrap();
    let mut task = JoinSet::new();
    task.spawn(async move {
        let mut connections = JoinSet::new();
        while let Ok((stream, _)) = listener.accept().await {
            connections.spawn(handle(stream));
        }
    });
    task
}

impl EchoService {
    pub(crate) async fn start(addr: SocketAddr, name: &'static str) -> Self {
        let echo = move |mut stream: TcpStream| async move {
            let (mut reader, mut writer) = stream.split();
            writer.write_all(format!("{name}\n").as_bytes()).await?;
            tokio::io::copy(&mut reader, &mut writer).await
        };
        Self { _task: serve(addr, echo).await }
    }
}

impl EchoClient {
    pub(crate) async fn connect(addr: SocketAddr) -> Result<Self, String> {
        let mut stream =
            BufReader::new(TcpStream::connect(addr).await.map_err(|it| it.to_string())?);
        let mut name = String::new();
        let read = timeout(timeouts::ANSWER, stream.read_line(&mut name)).await;
        read.map_err(|_| "connected, but no answer")?.map_err(|error| error.to_string())?;
        let name = name.strip_suffix('\n').ok_or("closed by the proxy")?.to_owned();
        Ok(Self { stream, name })
    }

    /// Connects until the instance with this name answers.
    pub(crate) async fn reach(addr: SocketAddr, name: &str) -> Self {
        until(timeouts::CHANGE, &format!("{name} answers"), async || {
            let client = Self::connect(addr).await?;
            if client.name == name { Ok(client) } else { Err(client.name) }
        })
        .await
    }

    pub(crate) async fn assert_echoes(&mut self, len: usize) {
        let sent: Vec<u8> = (0..len).map(|number| (number % 251) as u8).collect();
        let mut received = vec![0; len];
        let (mut reader, mut writer) = self.stream.get_mut().split();
        tokio::try_join!(writer.write_all(&sent), reader.read_exact(&mut received)).unwrap();
        assert!(sent == received);
    }

    /// Waits for the end of the connection, for less than the drain timeout of proxies.
    pub(crate) async fn assert_closed(mut self) {
        let read = timeout(timeouts::ANSWER, self.stream.read_u8()).await;
        read.expect("the connection is still open").unwrap_err();
    }
}

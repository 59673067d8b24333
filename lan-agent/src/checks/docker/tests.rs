//! Checks with a fake Docker at a socket file, and with the real one if there is one.

use std::{
    process::Command,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst},
    },
};

use api::catalog::{CheckStatus, Text};
use certs::resolver::HostResolver;
use tempfile::TempDir;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{UnixListener, UnixStream},
    sync::mpsc,
    task::JoinSet,
    time::timeout,
};

use super::*;
use crate::checks::tests::{SHORT_TIMEOUT, TEST_TIMEOUT};

#[derive(Default)]
struct EngineBehaviour {
    /// Error response to the request that prepares a program.
    refusal: Option<(u16, &'static str)>,
    /// Output of programs, as frames.
    printed: Vec<u8>,
    /// Programs never stop printing.
    endless: bool,
    exit_code: i32,
    /// How often an ended program is reported as running.
    slow: AtomicUsize,
    hangs: AtomicBool,
}

/// A fake Docker. Its socket file is deleted on drop.
struct FakeDocker {
    home: TempDir,
    behaviour: Arc<EngineBehaviour>,
    requests: mpsc::UnboundedReceiver<String>,
    _tasks: JoinSet<()>,
}

fn client(host: DockerHost) -> DockerClient {
    DockerClient { host, resolver: HostResolver::default() }
}

fn frame(output: u8, text: &str) -> Vec<u8> {
    let len = u32::try_from(text.len()).unwrap().to_be_bytes();
    [&[output, 0, 0, 0][..], &len, text.as_bytes()].concat()
}

impl FakeDocker {
    fn new(behaviour: EngineBehaviour) -> Self {
        let home = tempfile::tempdir().unwrap();
        let listener = UnixListener::bind(home.path().join("docker.sock")).unwrap();
        let behaviour = Arc::new(behaviour);
        let (sender, received) = mpsc::unbounded_channel();
        let mut tasks = JoinSet::new();
        let shared = behaviour.clone();
        tasks.spawn(async move {
            let mut connections = JoinSet::new();
            loop {
                let (stream, _) = listener.accept().await.unwrap();
                let behaviour = shared.clone();
                let sender = sender.clone();
                connections.spawn(async move {
                    // A check that timed out closes the connection.
                    let _ = serve_request(stream, &behaviour, &sender).await;
                });
            }
        });
        Self { home, behaviour, requests: received, _tasks: tasks }
    }

    fn runner(&self, timeout: Duration) -> DockerRunner {
        let socket = self.home.path().join("docker.sock");
        let host = DockerHost::parse(&format!("unix://{}", socket.display()));
        DockerRunner::new(docker("web-1", &["/check", "-v"], ""), client(host), timeout)
    }

    async fn check(&self) -> CheckResult {
        self.runner(TEST_TIMEOUT).check(4096).await
    }

    /// Returns the requests so far.
    fn requests(&mut self) -> Vec<String> {
        std::iter::from_fn(|| self.requests.try_recv().ok()).collect()
    }
}

fn docker(container: &str, args: &[&str], shell: &str) -> DockerCommand {
    let args = args.iter().copied().map(Text::from).collect();
    DockerCommand { container: container.into(), args, shell: shell.into() }
}

async fn serve_request(
    mut stream: UnixStream,
    behaviour: &EngineBehaviour,
    sender: &mpsc::UnboundedSender<String>,
) -> std::io::Result<()> {
    let mut request = vec![0; 4096];
    let len = stream.read(&mut request).await?;
    let request = String::from_utf8_lossy(&request[..len]).into_owned();
    let line = request.lines().next().unwrap_or_default();
    let body = request.split("\r\n\r\n").nth(1).unwrap_or_default();
    let _ = sender.send(format!("{line} {body}"));
    if line.starts_with("POST /containers/") {
        let (status, body) = behaviour.refusal.unwrap_or((201, r#"{"Id":"e1"}"#));
        let len = body.len();
        let reply = format!("HTTP/1.1 {status} X\r\nContent-Length: {len}\r\n\r\n{body}");
        stream.write_all(reply.as_bytes()).await
    } else if line.starts_with("POST /exec/e1/start") {
        let head = "HTTP/1.1 200 OK\r\nContent-Type: application/vnd.docker.raw-stream\r\n\r\n";
        stream.write_all(head.as_bytes()).await?;
        stream.write_all(&behaviour.printed).await?;
        let endless = behaviour.endless.then(|| frame(1, &"x".repeat(60_000)));
        while let Some(more) = &endless {
            stream.write_all(more).await?;
        }
        while behaviour.hangs.load(SeqCst) {
            stream.read_exact(&mut [0]).await?;
        }
        Ok(())
    } else {
        let slow = behaviour.slow.fetch_update(SeqCst, SeqCst, |left| left.checked_sub(1)).is_ok();
        let running = slow || behaviour.hangs.load(SeqCst);
        let code = if running { "null".to_owned() } else { behaviour.exit_code.to_string() };
        // The ID of this test process, which does not belong to the container.
        let pid = std::process::id();
        let body = format!(
            r#"{{"ID":"e1","Running":{running},"ExitCode":{code},"Pid":{pid},"ContainerID":"c1d2"}}"#
        );
        let len = body.len();
        let reply = format!("HTTP/1.1 200 OK\r\nContent-Length: {len}\r\n\r\n{body}");
        stream.write_all(reply.as_bytes()).await
    }
}

#[tokio::test]
async fn exit_code_sets_status_and_both_outputs_are_captured() {
    for (exit_code, health) in [
        (0, CheckStatus::Passing),
        (1, CheckStatus::Warning),
        (2, CheckStatus::Critical),
        (126, CheckStatus::Critical),
    ] {
        let printed = [frame(1, "out\n"), frame(2, "err\n")].concat();
        let mut fake =
            FakeDocker::new(EngineBehaviour { exit_code, printed, ..EngineBehaviour::default() });
        let result = fake.check().await;
        assert_eq!(result, CheckResult { health, output: "out\nerr\n".to_owned() });
        let [created, started, received] = fake.requests().try_into().unwrap();
        assert!(created.starts_with("POST /containers/web-1/exec HTTP/1.1 {"), "{created}");
        assert!(created.contains(r#""Cmd":["/check","-v"]"#), "{created}");
        assert!(started.contains(r#"{"Detach":false,"Tty":false}"#), "{started}");
        assert!(received.starts_with("GET /exec/e1/json"), "{received}");
    }
}

#[test]
fn single_argument_runs_in_the_shell() {
    assert_eq!(command_line(&docker("c", &["a | b"], "/bin/sh")), ["/bin/sh", "-c", "a | b"]);
    assert_eq!(command_line(&docker("c", &["a", "b"], "/bin/sh")), ["a", "b"]);
    assert_eq!(command_line(&docker("c", &["a"], "")), ["a"]);
}

#[tokio::test]
async fn waits_for_a_program_that_has_closed_its_outputs() {
    let slow = AtomicUsize::new(3);
    let mut fake =
        FakeDocker::new(EngineBehaviour { slow, exit_code: 1, ..EngineBehaviour::default() });
    assert_eq!(fake.check().await.health, CheckStatus::Warning);
    assert_eq!(fake.requests().len(), 2 + 4);
}

#[tokio::test]
async fn docker_error_is_critical_with_the_reason() {
    for (refusal, reason) in [
        ((404, "{}"), "container web-1 does not exist"),
        ((409, "{}"), "container web-1 is paused or stopped"),
        ((500, r#"{"message":"disk full"}"#), "cannot prepare the program (status 500"),
        ((500, r#"{"message":"disk full"}"#), "disk full"),
        ((201, "nonsense"), "invalid response"),
    ] {
        let fake = FakeDocker::new(EngineBehaviour {
            refusal: Some(refusal),
            ..EngineBehaviour::default()
        });
        let result = fake.check().await;
        assert_eq!(result.health, CheckStatus::Critical);
        assert!(result.output.contains(reason), "{}", result.output);
    }
    let nowhere = DockerHost::parse("unix:///nowhere/docker.sock");
    let result = DockerRunner::new(docker("c", &["a"], ""), client(nowhere.clone()), TEST_TIMEOUT)
        .check(4096)
        .await;
    assert!(result.output.contains("cannot connect to Docker"), "{}", result.output);
    let unsupported = DockerHost::parse("ssh://h");
    let result = DockerRunner::new(docker("c", &["a"], ""), client(unsupported), TEST_TIMEOUT)
        .check(4096)
        .await;
    assert!(result.output.contains("unsupported DOCKER_HOST"), "{}", result.output);
    let result = DockerRunner::new(docker("../x", &["a"], ""), client(nowhere), TEST_TIMEOUT)
        .check(4096)
        .await;
    assert!(result.output.contains("invalid container name"), "{}", result.output);
}

#[tokio::test]
async fn excessive_output_ends_the_check() {
    let fake = FakeDocker::new(EngineBehaviour { endless: true, ..EngineBehaviour::default() });
    let result = fake.check().await;
    assert_eq!(result, CheckResult::critical("the check was killed: too much output".to_owned()));
}

#[tokio::test]
async fn no_second_run_starts_while_a_timed_out_one_is_active() {
    let hangs = AtomicBool::new(true);
    let printed = frame(1, "begun\n");
    let mut fake =
        FakeDocker::new(EngineBehaviour { hangs, printed, ..EngineBehaviour::default() });
    let mut runner = fake.runner(SHORT_TIMEOUT);
    let result = runner.check(4096).await;
    let output = "Timed out (300ms) running check\n\nbegun\n".to_owned();
    assert_eq!(result, CheckResult::critical(output));
    // The process is not killed, because it does not belong to the container.
    let cleanup = timeout(TEST_TIMEOUT, async {
        loop {
            let line = fake.requests.recv().await.unwrap();
            if line.starts_with("GET") {
                return;
            }
        }
    });
    cleanup.await.unwrap();
    let result = runner.check(4096).await;
    assert!(result.output.contains("still running in the container"), "{}", result.output);
    fake.behaviour.hangs.store(false, SeqCst);
    assert_eq!(runner.check(4096).await, CheckResult::passing("begun\n".to_owned()));
}

/// A container of the real Docker, with little more than a shell.
struct TestContainer {
    name: String,
    _home: TempDir,
}

fn run(program: &str, args: &[&str]) -> bool {
    let output = Command::new(program).args(args).output();
    output.is_ok_and(|output| output.status.success())
}

impl TestContainer {
    /// `None` if there is no Docker.
    fn start(name: &str) -> Option<Self> {
        if !run("docker", &["version"]) {
            return None;
        }
        let name = format!("causeway-test-{name}-{}", std::process::id());
        let home = tempfile::tempdir().unwrap();
        let archive = home.path().join("image.tar");
        let line = format!(
            "cd / && files=$(ldd /bin/sh /bin/sleep | grep -o '/[^ :]*' | sort -u) &&
             tar --dereference -cf {} $(echo $files | sed 's, /, ,g; s,^/,,') &&
             docker import {} {name}",
            archive.display(),
            archive.display(),
        );
        assert!(run("/bin/sh", &["-c", &line]), "creating the image failed");
        let args = ["run", "-d", "--rm", "--network", "none", "--name", &name, &name];
        assert!(
            run("docker", &[&args[..], &["/bin/sleep", "1000"]].concat()),
            "starting the container failed"
        );
        Some(Self { name, _home: home })
    }

    fn runner(&self, line: &str, timeout: Duration) -> DockerRunner {
        let docker = docker(&self.name, &[line], "/bin/sh");
        DockerRunner::new(docker, client(DockerHost::default()), timeout)
    }
}

impl Drop for TestContainer {
    fn drop(&mut self) {
        run("docker", &["rm", "-f", &self.name]);
        run("docker", &["rmi", &self.name]);
    }
}

#[tokio::test]
async fn real_docker_runs_programs_in_a_container() {
    let Some(container) = TestContainer::start("runs") else { return };
    for (line, result) in [
        ("echo fine", CheckResult::passing("fine\n".to_owned())),
        ("echo so-so >&2; exit 1", CheckResult::warning("so-so\n".to_owned())),
        ("exit 7", CheckResult::critical(String::new())),
    ] {
        assert_eq!(container.runner(line, TEST_TIMEOUT).check(4096).await, result);
    }
    let docker = docker(&container.name, &["/nowhere"], "");
    let result =
        DockerRunner::new(docker, client(DockerHost::default()), TEST_TIMEOUT).check(4096).await;
    assert_eq!(result.health, CheckStatus::Critical);
}

#[tokio::test]
async fn hanging_program_in_a_container_is_killed() {
    let Some(container) = TestContainer::start("hangs") else { return };
    let mut runner = container.runner("trap '' TERM; sleep 1000", Duration::from_secs(2));
    let result = runner.check(4096).await;
    assert_eq!(result, CheckResult::critical("Timed out (2s) running check".to_owned()));
    // Docker reports its end; otherwise the next run would be refused.
    let ended = timeout(TEST_TIMEOUT, async {
        while runner.check(4096).await.output.contains("still running") {
            tokio::task::yield_now().await;
        }
    });
    ended.await.unwrap();
}

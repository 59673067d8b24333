//! Runs the program of a check, with limits on time and output.
//!
//! The program leads its own process group. When it ends, the group is killed, including processes
//! that it left in the background. If it is killed (timeout, too much output, check stopped), all
//! its descendants are killed too, in whatever group: `timeout` and shells with job control create
//! their own groups. A daemon that has left both its parents and the group (double fork and
//! `setsid`) keeps running.
//!
//! Both outputs share one pipe that is read while the program runs. Nothing waits for the end of
//! the pipe, because a remaining process may keep it open.
//!
//! Starting a program blocks until the kernel has read its file, possibly forever if that is on an
//! unreachable file server. Therefore programs are started on separate threads.

use std::{
    collections::BTreeSet,
    fs, io,
    num::NonZeroI32,
    process::{ExitStatus, Stdio},
    thread,
    time::Duration,
};

use api::catalog::Text;
use host::{process_limits, programs};
use primitives::duration;
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use tokio::{
    io::AsyncReadExt,
    net::unix::pipe::Receiver,
    process::{Child, Command},
    runtime::Handle,
    sync::oneshot::{self, error::TryRecvError},
    time::{Instant, timeout, timeout_at},
};
use tracing::warn;

use super::output::OutputTail;

/// Most bytes that a program may print: hundreds of times more than a useful output.
const OUTPUT_READ_MAX: u64 = 16 << 20;

/// Bytes per read.
const READ_LEN: usize = 8 * 1024;

/// Stack size of a thread that starts a program.
const STACK_LEN: usize = 256 * 1024;

/// How long to wait for a killed program. One that hangs in the kernel ends later.
const KILL_TIMEOUT: Duration = Duration::from_secs(5);

/// Most scans for descendants before they are killed. Found ones are stopped, so they start no
/// others.
const DESCENDANT_SCANS_MAX: usize = 16;

/// Most descendants that are killed individually.
const DESCENDANTS_MAX: usize = 4096;

/// A program with its arguments and limits.
pub(super) struct CheckProgram {
    args: Vec<Text>,
    pub(super) timeout: Duration,
    output_len_max: usize,
    previous: PreviousRun,
}

/// State of the previous run.
enum PreviousRun {
    Ended,
    /// The start exceeded the timeout and may still succeed.
    Starting(PendingStart),
    /// The program was killed but has not ended yet.
    Killed(ProcessTree),
}

/// A program that is being started, and the pipe with its output.
type PendingStart = oneshot::Receiver<io::Result<(ProcessTree, Receiver)>>;

#[derive(Debug)]
pub(super) struct ProgramRun {
    pub(super) end: ProgramEnd,
    pub(super) output: OutputTail,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ProgramEnd {
    /// Normally or by a signal.
    Exited(ExitStatus),
    TimedOut,
    OutputTooLong,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum RunError {
    #[error("no program to run")]
    NoProgram,
    #[error("cannot run {program:?}: {source}")]
    Start { program: Text, source: io::Error },
    #[error("could not start {program:?} within {}: check whether its file system is reachable", duration::format(*.timeout))]
    NotStarted { program: Text, timeout: Duration },
    #[error("the previous run was killed but has not ended yet: it hangs in the kernel")]
    Stuck,
}

/// A running program and its descendants. Dropping it kills them, unless the program has ended.
pub(crate) struct ProcessTree {
    leader: Child,
    id: Pid,
}

impl CheckProgram {
    pub(super) fn new(args: Vec<Text>, timeout: Duration, output_len_max: usize) -> Self {
        Self { args, timeout, output_len_max, previous: PreviousRun::Ended }
    }

    /// Runs the program. Dropping the future kills it.
    pub(super) async fn run(&mut self) -> Result<ProgramRun, RunError> {
        let (program, args) = self.args.split_first().ok_or(RunError::NoProgram)?;
        let program = program.clone();
        let args = args.to_vec();
        let not_started =
            || RunError::NotStarted { program: program.clone(), timeout: self.timeout };

        // A program that hangs must not get another thread or process in each interval.
        let unfinished = match &mut self.previous {
            PreviousRun::Ended => None,
            PreviousRun::Starting(starting) => {
                matches!(starting.try_recv(), Err(TryRecvError::Empty)).then(not_started)
            }
            PreviousRun::Killed(tree) => {
                matches!(tree.leader.try_wait(), Ok(None)).then_some(RunError::Stuck)
            }
        };
        if let Some(error) = unfinished {
            return Err(error);
        }
        self.previous = PreviousRun::Ended;

        let deadline = Instant::now() + self.timeout;
        let name = program.clone();
        // If the receiver is dropped, the started program is dropped too, which kills it.
        let mut starting = run_on_new_thread(move || ProcessTree::start(&name, &args));
        let Ok(started) = timeout_at(deadline, &mut starting).await else {
            let error = not_started();
            self.previous = PreviousRun::Starting(starting);
            return Err(error);
        };
        let started = started.unwrap_or_else(|_| Err(io::Error::other("cannot create a thread")));
        let (mut tree, mut pipe) = started.map_err(|source| RunError::Start { program, source })?;

        let mut output = OutputTail::new(self.output_len_max);
        let ended = timeout_at(deadline, tree.wait_and_read(&mut pipe, &mut output)).await;
        let end = ended.unwrap_or(ProgramEnd::TimedOut);
        if let ProgramEnd::TimedOut | ProgramEnd::OutputTooLong = end {
            tree.kill();
            if timeout(KILL_TIMEOUT, tree.leader.wait()).await.is_err() {
                self.previous = PreviousRun::Killed(tree);
                return Ok(ProgramRun { end, output });
            }
        }

        // The program has ended, but may have left processes in the background.
        tree.signal_group(Signal::KILL);
        drain(&pipe, &mut output);
        Ok(ProgramRun { end, output })
    }
}

impl ProcessTree {
    /// Starts the program; also returns the pipe with its output.
    pub(crate) fn start(program: &str, args: &[Text]) -> io::Result<(Self, Receiver)> {
        let (reader, writer) = io::pipe()?;
        let pipe = Receiver::from_owned_fd(reader.into())?;
        let leader = programs::command::<Command>(program)
            .args(args.iter().map(|arg| &**arg))
            .stdin(Stdio::null())
            .stdout(writer.try_clone()?)
            .stderr(writer)
            .process_group(0)
            .spawn()?;
        let id = leader.id().and_then(|id| Pid::from_raw(id as i32));
        let id = id.ok_or_else(|| io::Error::other("the process has no ID"))?;
        process_limits::limit_open_files_of_child(id);
        Ok((Self { leader, id }, pipe))
    }

    /// Waits until the program ends. Its descendants may remain. Cancel safe.
    pub(crate) async fn wait(&mut self) -> io::Result<ExitStatus> {
        self.leader.wait().await
    }

    /// Reads the output until the program ends or has printed too much.
    async fn wait_and_read(&mut self, pipe: &mut Receiver, output: &mut OutputTail) -> ProgramEnd {
        let mut buffer = [0; READ_LEN];
        let mut open = true;
        loop {
            tokio::select! {
                biased;
                status = self.wait() => match status {
                    Ok(status) => return ProgramEnd::Exited(status),
                    Err(error) => {
                        warn!(%error, "cannot wait for the program of a health check");
                        return ProgramEnd::TimedOut;
                    }
                },
                read = pipe.read(&mut buffer), if open => match read {
                    Ok(0) | Err(_) => open = false,
                    Ok(len) => output.push(&buffer[..len]),
                },
            }
            if output.total_len() > OUTPUT_READ_MAX {
                return ProgramEnd::OutputTooLong;
            }
        }
    }

    /// Kills the leader, its descendants and its group. The leader must not have been waited for
    /// yet: until then its ID is not reused.
    fn kill(&self) {
        kill_tree(self.id);
        self.signal_group(Signal::KILL);
    }

    /// Sends a signal to the processes of the group that are left. Process IDs are assigned in
    /// order, so the ID of the group is not reused soon after its leader was waited for.
    pub(crate) fn signal_group(&self, signal: Signal) {
        let _ = kill_process_group(self.id, signal);
    }
}

impl Drop for ProcessTree {
    fn drop(&mut self) {
        if self.leader.id().is_some() {
            // The runtime waits for it.
            self.kill();
        }
    }
}

/// Runs something that may block for long, such as the start of a program, on a new thread. The
/// result is dropped if nothing waits for it.
pub(crate) fn run_on_new_thread<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> oneshot::Receiver<T> {
    let (done, result) = oneshot::channel();
    let runtime = Handle::current();
    let thread = thread::Builder::new().name("start".to_owned()).stack_size(STACK_LEN);
    // Without a thread the sender is dropped, which notifies the receiver.
    let _thread = thread.spawn(move || {
        let _entered = runtime.enter();
        let _unwanted = done.send(work());
    });
    result
}

/// Kills a process and its descendants.
pub(crate) fn kill_tree(ancestor: Pid) {
    let mut stopped = BTreeSet::new();
    for _ in 0..DESCENDANT_SCANS_MAX {
        let before = stopped.len();
        for id in descendants(ancestor) {
            if stopped.insert(id.as_raw_nonzero()) {
                // Processes that have ended meanwhile need no signal.
                let _ = kill_process(id, Signal::STOP);
            }
        }
        if stopped.len() == before {
            break;
        }
    }

    for id in stopped.into_iter().map(NonZeroI32::get).filter_map(Pid::from_raw) {
        let _ = kill_process(id, Signal::KILL);
    }
}

/// Returns a process and its descendants.
fn descendants(ancestor: Pid) -> Vec<Pid> {
    let mut found = vec![ancestor];
    let mut scanned = 0;
    while let Some(id) = found.get(scanned).copied() {
        scanned += 1;
        let tasks = fs::read_dir(format!("/proc/{}/task", id.as_raw_nonzero()));
        for task in tasks.into_iter().flatten().flatten() {
            let children = fs::read_to_string(task.path().join("children")).unwrap_or_default();
            let children = children.split_whitespace().filter_map(|id| id.parse().ok());
            found.extend(children.filter_map(Pid::from_raw));
            if found.len() >= DESCENDANTS_MAX {
                return found;
            }
        }
    }
    found
}

/// Reads what a program that has ended left in its pipe.
fn drain(pipe: &Receiver, output: &mut OutputTail) {
    let mut buffer = [0; READ_LEN];
    while output.total_len() <= OUTPUT_READ_MAX {
        match pipe.try_read(&mut buffer) {
            Ok(0) | Err(_) => return,
            Ok(len) => output.push(&buffer[..len]),
        }
    }
}

#[cfg(test)]
mod tests;

//! Carries out the decisions of the [`LockEngine`]: requests, signals and the program.

use std::{
    future::{pending, poll_fn},
    io::{self, Write},
    mem,
    process::ExitStatus,
    task::Poll,
};

use anyhow::anyhow;
use client::{AgentConnection, go_error_text};
use rustix::process::Signal;
use tokio::{
    signal::unix::{self, SignalKind},
    time::Instant,
};

use super::{
    LockJob,
    child::LockChild,
    engine::{LockEngine, Outcome, Output, Settings, StopReason},
    exchange::LockExchange,
};

/// Signals that end the command. The program receives them too.
const SHUTDOWN: [Signal; 2] = [Signal::INT, Signal::TERM];

/// Signals that only concern the program, if it runs.
const FORWARDED: [Signal; 6] =
    [Signal::HUP, Signal::QUIT, Signal::USR1, Signal::USR2, Signal::WINCH, Signal::CONT];

/// Ctrl-Z. A suspended process would lose the lock.
const IGNORED: [Signal; 1] = [Signal::TSTP];

/// Signals that the terminal sends to all processes that use it.
const FROM_TERMINAL: [Signal; 3] = [Signal::INT, Signal::QUIT, Signal::WINCH];

#[expect(clippy::large_enum_variant, reason = "there is only one")]
enum Program {
    NotRunning,
    Running(LockChild),
    /// It could not be started. This is reported like its end.
    Failed,
}

struct Driver<'a> {
    job: &'a LockJob,
    exchange: LockExchange,
    program: Program,
    has_failed: bool,
    err: &'a mut dyn Write,
}

/// Acquires the lock, runs the program and releases the lock. Returns whether the program could be
/// started and was successful.
pub(super) async fn run(
    agent: AgentConnection,
    job: &LockJob,
    err: &mut dyn Write,
) -> anyhow::Result<bool> {
    let started = LockExchange::start(agent, job.keys.clone(), job.session_name.clone()).await;
    let (exchange, session) = started
        .map_err(|error| anyhow!("Lock acquisition failed: failed to create session: {error}"))?;
    let settings = Settings {
        give_up_at: job.timeout.map(|timeout| Instant::now() + timeout),
        monitor_retries: job.monitor_retries,
    };
    let mut driver = Driver { job, exchange, program: Program::NotRunning, has_failed: false, err };
    driver.log("Attempting lock acquisition");
    driver.run(LockEngine::start(job.keys.clone(), settings, session)).await??;
    Ok(!driver.has_failed)
}

impl Driver<'_> {
    async fn run(&mut self, (mut engine, first): (LockEngine, Output)) -> io::Result<Outcome> {
        let mut signals = Signals::listen()?;
        let mut outputs = vec![first];
        loop {
            for output in outputs {
                match output {
                    Output::Exit(outcome) => return Ok(outcome),
                    output => self.carry_out(output).await,
                }
            }
            outputs = tokio::select! {
                // The timer of the engine comes first.
                biased;
                outputs = self.exchange.drive(&mut engine) => outputs,
                status = self.program.ended() => {
                    self.finish_program(status).await;
                    engine.on_child_exit(Instant::now())
                }
                signal = signals.next() => if self.forward(signal) {
                    engine.on_shutdown(Instant::now())
                } else {
                    Vec::new()
                },
            };
        }
    }

    async fn carry_out(&mut self, output: Output) {
        match self.exchange.send(output) {
            Some(Output::StartChild { fence }) => self.start_program(fence),
            Some(Output::KillAt(at)) => {
                if let Program::Running(child) = &mut self.program {
                    child.kill_at(at).await;
                }
            }
            Some(Output::StopChild(reason)) => self.stop_program(&reason),
            Some(Output::Retrying(error)) => {
                self.print(&format!("Lock acquisition failed, retrying: {error}"));
            }
            // Sent, or handled by the caller.
            _ => {}
        }
    }

    fn start_program(&mut self, fence: Option<u64>) {
        self.log(&match fence {
            Some(fence) => format!("Lock acquired, fencing number {fence}: starting the program"),
            None => "Lock acquired: starting the program".to_owned(),
        });
        self.program = match LockChild::start(&self.job.program, fence) {
            Ok(child) => Program::Running(child),
            Err(error) => {
                self.print(&format!("Error starting handler: {}", go_error_text(&error)));
                Program::Failed
            }
        };
    }

    fn stop_program(&mut self, reason: &StopReason) {
        if let Program::Running(child) = &mut self.program {
            child.set_stopping();
            if let StopReason::Lost(_) = reason {
                child.signal(Signal::TERM);
            }
        }
        match reason {
            StopReason::Lost(reason) => {
                self.print(&format!("Lock lost, stopping the program: {reason}"));
            }
            StopReason::Shutdown => self.log("Shutdown requested: stopping the program"),
        }
    }

    /// Reports the end of the program; `None` if it could not be started.
    async fn finish_program(&mut self, status: Option<io::Result<ExitStatus>>) {
        if let Program::Running(child) = mem::replace(&mut self.program, Program::NotRunning) {
            child.release().await;
        }
        self.has_failed = !matches!(&status, Some(Ok(status)) if status.success());
        match status {
            Some(Ok(status)) => match status.code() {
                Some(0) => self.log("The program has ended"),
                Some(code) => self.print(&format!("Error running handler: exit status {code}")),
                None => self.print(&format!("Error running handler: {status}")),
            },
            Some(Err(error)) => {
                self.print(&format!("Error running handler: {}", go_error_text(&error)));
            }
            // Reported before.
            None => {}
        }
    }

    /// Sends a signal to the program. Returns whether it also ends the command.
    fn forward(&self, signal: Signal) -> bool {
        let Program::Running(child) = &self.program else {
            return SHUTDOWN.contains(&signal) || [Signal::HUP, Signal::QUIT].contains(&signal);
        };
        // Then the program decides what Ctrl-C means.
        if child.uses_terminal() && FROM_TERMINAL.contains(&signal) {
            return false;
        }
        if !IGNORED.contains(&signal) {
            child.signal(signal);
        }
        SHUTDOWN.contains(&signal)
    }

    /// Prints a message. The program continues if nobody reads it.
    fn print(&mut self, message: &str) {
        let _unread = writeln!(self.err, "{message}");
    }

    /// Prints a message for `-verbose`.
    fn log(&mut self, message: &str) {
        if self.job.is_verbose {
            self.print(message);
        }
    }
}

impl Program {
    /// Waits for its end; `None` if it could not be started.
    async fn ended(&mut self) -> Option<io::Result<ExitStatus>> {
        match self {
            Self::NotRunning => pending().await,
            Self::Running(child) => Some(child.ended().await),
            Self::Failed => None,
        }
    }
}

/// All signals that the command handles.
struct Signals(Vec<(Signal, unix::Signal)>);

impl Signals {
    fn listen() -> io::Result<Self> {
        let handled = SHUTDOWN.into_iter().chain(FORWARDED).chain(IGNORED);
        let listen =
            |signal: Signal| Ok((signal, unix::signal(SignalKind::from_raw(signal.as_raw()))?));
        handled.map(listen).collect::<io::Result<_>>().map(Self)
    }

    async fn next(&mut self) -> Signal {
        poll_fn(|cx| {
            let received = |(signal, stream): &mut (Signal, unix::Signal)| {
                stream.poll_recv(cx).is_ready().then_some(*signal)
            };
            self.0.iter_mut().find_map(received).map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }
}

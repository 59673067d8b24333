//! Several contenders with a model of the servers, on a simulated clock.
//!
//! Requests and answers are delayed or lost, the servers are unreachable for a while, contenders are
//! suspended, and sessions end early. At no time may more programs run than the lock permits, and
//! the fencing numbers of an exclusive lock must increase. In the end, every contender has run its
//! program.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BinaryHeap},
};

use base64::{Engine, engine::general_purpose::STANDARD};
use proptest::prelude::*;
use rand::{RngExt, SeedableRng, rngs::SmallRng};

use super::*;

const CONTENDERS: usize = 5;
/// Faults end at this time.
const FAULTS_MS: u64 = 120_000;
/// Latest end of a simulation.
const END_MS: u64 = 900_000;
const LOCK_DELAY_MS: u64 = 15_000;
/// A blocking query returns after this time without a change.
const WAIT_MS: u64 = 30_000;
const TIMEOUT_MS: u64 = 3_000;

/// The servers.
#[derive(Default)]
struct Servers {
    index: u64,
    entries: BTreeMap<String, KvEntry>,
    /// Time of the last renewal, by session.
    sessions: BTreeMap<String, u64>,
    /// When each key can be acquired again.
    delays: BTreeMap<String, u64>,
    created: u64,
}

impl Servers {
    fn create_session(&mut self, now: u64) -> String {
        self.created += 1;
        let id = format!("session-{}", self.created);
        self.sessions.insert(id.clone(), now);
        id
    }

    fn end_session(&mut self, now: u64, id: &str) {
        self.sessions.remove(id);
        let held = self.entries.values().filter(|entry| entry.session.as_deref() == Some(id));
        for key in held.map(|entry| entry.key.clone()).collect::<Vec<_>>() {
            self.index += 1;
            self.delays.insert(key.clone(), now + LOCK_DELAY_MS);
            // Semaphores use the behavior `delete`.
            if key.ends_with(id) {
                self.entries.remove(&key);
            } else if let Some(entry) = self.entries.get_mut(&key) {
                (entry.session, entry.lock_fence, entry.modify_index) = (None, None, self.index);
            }
        }
    }

    /// Ends sessions as early as servers of any version may do it.
    fn expire_sessions(&mut self, now: u64) {
        let ttl = u64::try_from(TTL.as_millis()).unwrap() + 1_000;
        let expired = self.sessions.iter().filter(|(_, renewed)| **renewed + ttl <= now);
        for id in expired.map(|(id, _)| id.clone()).collect::<Vec<_>>() {
            self.end_session(now, &id);
        }
    }

    fn write(&mut self, now: u64, write: KvWrite, session: &str) -> Result<bool, RequestError> {
        let index_of = |key: &str| self.entries.get(key).map_or(0, |entry| entry.modify_index);
        let holder_of = |key: &str| self.entries.get(key).and_then(|it| it.session.clone());
        let (key, value, flags, lock) = match write {
            KvWrite::Delete { key, index } => {
                let matches = index.is_none_or(|index| index == index_of(&key));
                if matches && self.entries.remove(&key).is_some() {
                    self.index += 1;
                }
                return Ok(matches);
            }
            KvWrite::Set { key, index, .. } if index != index_of(&key) => return Ok(false),
            KvWrite::Set { key, flags, value, .. } => {
                (key, Some(STANDARD.encode(value)), flags, None)
            }
            KvWrite::Release { key, flags } => match holder_of(&key) {
                Some(holder) if holder == session => (key, None, flags, None),
                _ => return Ok(false),
            },
            KvWrite::Acquire { key, flags } => {
                if !self.sessions.contains_key(session) {
                    return Err(RequestError::Temporary("invalid session".to_owned()));
                }
                let is_delayed = self.delays.get(&key).is_some_and(|end| now < *end);
                match holder_of(&key) {
                    Some(holder) if holder != session => return Ok(false),
                    None if is_delayed => return Ok(false),
                    _ => (key, None, flags, Some(session.to_owned())),
                }
            }
        };
        self.index += 1;
        let index = self.index;
        let previous = self.entries.get(&key).filter(|entry| entry.session == lock);
        let fence = lock.as_ref().map(|_| previous.and_then(|it| it.lock_fence).unwrap_or(index));
        let entry = KvEntry {
            key: key.clone(),
            value,
            flags,
            session: lock,
            modify_index: index,
            lock_fence: fence,
            ..KvEntry::default()
        };
        self.entries.insert(key, entry);
        Ok(true)
    }

    fn read(&self) -> KeysAnswer {
        let entries = self.entries.values().cloned().collect();
        KeysAnswer::Read { index: self.index.max(1), entries }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    /// Also of requests that the client does not wait for any more.
    Arrival {
        client: usize,
        number: u64,
    },
    Answer {
        client: usize,
        number: u64,
    },
    Timer {
        client: usize,
    },
    Start {
        client: usize,
    },
    ProgramEnd {
        client: usize,
    },
    SessionFailure,
}

#[derive(Default)]
struct Client {
    engine: Option<LockEngine>,
    /// Numbers of the outstanding requests about keys and about the session.
    outstanding: [u64; 2],
    suspended_until: u64,
    program: Option<Program>,
    has_run: bool,
    is_finished: bool,
}

/// `end`: when it ends by itself, or after SIGTERM.
#[derive(Clone, Copy)]
struct Program {
    end: u64,
    kill_at: u64,
}

struct Simulation {
    begin: Instant,
    now: u64,
    random: SmallRng,
    keys: LockKeys,
    limit: usize,
    servers: Servers,
    clients: Vec<Client>,
    events: BinaryHeap<Reverse<(u64, u64, Event)>>,
    /// Requests by number, with their answers, and the time at which they were sent.
    requests: BTreeMap<u64, (Output, u64)>,
    answers: BTreeMap<u64, Answer>,
    numbers: u64,
    last_fence: u64,
}

#[derive(Clone)]
enum Answer {
    Keys(Result<KeysAnswer, RequestError>),
    Session(Result<SessionAnswer, RequestError>),
}

impl Simulation {
    fn new(seed: u64) -> Self {
        let mut random = SmallRng::seed_from_u64(seed);
        let limit = random.random_range(1..4);
        let mut simulation = Self {
            begin: Instant::now(),
            now: 0,
            keys: LockKeys::new("job", limit),
            limit,
            servers: Servers::default(),
            clients: (0..CONTENDERS).map(|_| Client::default()).collect(),
            events: BinaryHeap::new(),
            requests: BTreeMap::new(),
            answers: BTreeMap::new(),
            numbers: 0,
            last_fence: 0,
            random,
        };
        for client in 0..CONTENDERS {
            let delay = simulation.random.random_range(0..20_000);
            simulation.schedule(delay, Event::Start { client });
        }
        // The place in a semaphore is free at once. Therefore its sessions have no checks, and only
        // end if nobody renews them.
        if limit == 1 {
            simulation.schedule(10_000, Event::SessionFailure);
        }
        simulation
    }

    fn has_faults(&self) -> bool {
        self.now < FAULTS_MS
    }

    /// The servers are unreachable for 0 to 30 of every 40 seconds.
    fn is_unreachable(&self) -> bool {
        self.has_faults() && self.now % 40_000 < (self.now / 40_000) * 15_000
    }

    fn schedule(&mut self, delay: u64, event: Event) {
        self.numbers += 1;
        self.events.push(Reverse((self.now + delay, self.numbers, event)));
    }

    fn time(&self, at: u64) -> Instant {
        self.begin + Duration::from_millis(at)
    }

    fn millis(&self, at: Instant) -> u64 {
        u64::try_from((at - self.begin).as_millis()).unwrap()
    }

    fn run(mut self) {
        while let Some(Reverse((at, _, event))) = self.events.pop() {
            assert!(at < END_MS, "no progress: {event:?}");
            self.now = at;
            self.servers.expire_sessions(at);
            match event {
                Event::Arrival { client, number } => self.arrive(client, number),
                Event::SessionFailure => {
                    let failed = self.servers.sessions.keys().next().cloned();
                    failed.iter().for_each(|id| self.servers.end_session(at, id));
                    if self.has_faults() {
                        self.schedule(35_000, Event::SessionFailure);
                    }
                }
                Event::Answer { client, .. }
                | Event::Timer { client }
                | Event::Start { client }
                | Event::ProgramEnd { client } => self.notify(client, event),
            }
        }
        assert!(self.clients.iter().all(|client| client.has_run && client.is_finished));
    }

    /// Delivers an event to a client when it runs.
    fn notify(&mut self, client: usize, event: Event) {
        if self.has_faults() && self.random.random_ratio(1, 100) {
            let pause = self.random.random_range(0..40_000);
            self.clients[client].suspended_until = self.now + pause;
        }
        let suspended_until = self.clients[client].suspended_until;
        if suspended_until > self.now {
            self.schedule(suspended_until - self.now, event);
            return;
        }
        let now = self.time(self.now);
        let outputs = match event {
            Event::Start { .. } => {
                let id = self.servers.create_session(self.now);
                let session = Session { id, lease: Lease::new(now) };
                let settings = Settings { give_up_at: None, monitor_retries: 3 };
                let (engine, first) = LockEngine::start(self.keys.clone(), settings, session);
                self.clients[client].engine = Some(engine);
                vec![first]
            }
            Event::ProgramEnd { .. } => match self.clients[client].program {
                Some(program) if program.end.min(program.kill_at) <= self.now => {
                    self.clients[client].program = None;
                    self.engine(client).on_child_exit(now)
                }
                // SIGTERM or a renewal has changed the time.
                _ => return,
            },
            Event::Answer { number, .. } => match self.answer(client, number) {
                Some((Answer::Keys(answer), _)) => self.engine(client).on_keys(now, answer),
                Some((Answer::Session(answer), sent)) => {
                    let sent = self.time(sent);
                    self.engine(client).on_session(now, sent, answer)
                }
                None => return,
            },
            _ if self.clients[client].is_finished => return,
            _ => self.engine(client).on_time(now),
        };
        for output in outputs {
            self.carry_out(client, output);
        }
        if let Some(at) = self.engine(client).wake_at() {
            let at = self.millis(at);
            self.schedule(at.saturating_sub(self.now), Event::Timer { client });
        }
    }

    fn engine(&mut self, client: usize) -> &mut LockEngine {
        self.clients[client].engine.as_mut().unwrap()
    }

    /// Returns an answer and the time of its request, unless another request has replaced it.
    fn answer(&mut self, client: usize, number: u64) -> Option<(Answer, u64)> {
        let outstanding = self.clients[client].outstanding.iter_mut().find(|it| **it == number)?;
        *outstanding = 0;
        let (request, sent) = self.requests.get(&number)?;
        let is_about_keys = matches!(request, Output::Read { .. } | Output::Write { .. });
        let lost = RequestError::Temporary("no response".to_owned());
        let lost = if is_about_keys { Answer::Keys(Err(lost)) } else { Answer::Session(Err(lost)) };
        Some((self.answers.remove(&number).unwrap_or(lost), *sent))
    }

    fn carry_out(&mut self, client: usize, output: Output) {
        match output {
            Output::StartChild { fence } => {
                let running = |client: &Client| {
                    client.program.is_some_and(|it| self.now < it.end.min(it.kill_at))
                };
                let running = self.clients.iter().filter(|client| running(client)).count();
                assert!(running < self.limit, "{running} programs run at {} ms", self.now);
                if self.limit == 1 {
                    let fence = fence.unwrap();
                    assert!(fence > self.last_fence, "{fence} after {}", self.last_fence);
                    self.last_fence = fence;
                }
                let end = self.now + self.random.random_range(0..30_000);
                self.clients[client].program = Some(Program { end, kill_at: u64::MAX });
                self.clients[client].has_run = true;
                self.schedule(end - self.now, Event::ProgramEnd { client });
            }
            Output::KillAt(at) => {
                let at = self.millis(at);
                if let Some(program) = &mut self.clients[client].program {
                    program.kill_at = at;
                    self.schedule(at.saturating_sub(self.now), Event::ProgramEnd { client });
                }
            }
            Output::StopChild(_) => {
                let delay = self.random.random_range(0..10_000);
                let end = self.now + delay;
                if let Some(program) = &mut self.clients[client].program {
                    program.end = program.end.min(end);
                    self.schedule(delay, Event::ProgramEnd { client });
                }
            }
            Output::Retrying(_) => {}
            Output::Exit(_) => self.clients[client].is_finished = true,
            request => self.send(client, request),
        }
    }

    fn send(&mut self, client: usize, request: Output) {
        self.numbers += 1;
        let number = self.numbers;
        let is_about_keys = matches!(request, Output::Read { .. } | Output::Write { .. });
        self.clients[client].outstanding[usize::from(is_about_keys)] = number;
        let wait = if matches!(request, Output::Read { after: Some(_) }) { WAIT_MS } else { 0 };
        self.requests.insert(number, (request, self.now));
        let is_lost = self.has_faults() && self.random.random_ratio(1, 20);
        if !is_lost {
            let is_late = self.has_faults() && self.random.random_ratio(1, 20);
            let delay = self.random.random_range(0..if is_late { 20_000 } else { 50 });
            self.schedule(delay, Event::Arrival { client, number });
        }
        // Without an answer until then, the request has failed.
        self.schedule(TIMEOUT_MS + wait, Event::Answer { client, number });
    }

    /// Lets the servers handle a request, even if the client does not wait for it any more.
    fn arrive(&mut self, client: usize, number: u64) {
        let Some((request, sent)) = self.requests.get(&number).cloned() else { return };
        let now = self.now;
        let answer = match request {
            _ if self.is_unreachable() => return,
            Output::Read { after: Some(index) }
                if self.servers.index.max(1) <= index && now < sent + WAIT_MS =>
            {
                return self.schedule(100, Event::Arrival { client, number });
            }
            Output::Read { .. } => Answer::Keys(Ok(self.servers.read())),
            Output::Write { write, session } => {
                Answer::Keys(self.servers.write(now, write, &session).map(|is_written| {
                    if is_written { KeysAnswer::Written } else { KeysAnswer::Refused }
                }))
            }
            Output::CreateSession => {
                let id = self.servers.create_session(now);
                Answer::Session(Ok(SessionAnswer::Created(id)))
            }
            Output::DestroySession(id) => {
                self.servers.end_session(now, &id);
                Answer::Session(Ok(SessionAnswer::Confirmed))
            }
            Output::RenewSession(id) => {
                Answer::Session(Ok(match self.servers.sessions.get_mut(&id) {
                    Some(renewed) => {
                        *renewed = now;
                        SessionAnswer::Confirmed
                    }
                    None => SessionAnswer::Missing,
                }))
            }
            _ => return,
        };
        self.answers.insert(number, answer);
        let delay = self.random.random_range(0..50);
        self.schedule(delay, Event::Answer { client, number });
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    #[test]
    fn programs_never_run_without_the_lock(seed: u64) {
        Simulation::new(seed).run();
    }
}

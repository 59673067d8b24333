//! The log under power failures, killed processes and full disks at any of its operations.
//!
//! It must always open, and contain what was written up to some moment since the last flush.

use std::sync::mpsc;

use bytes::Bytes;
use openraft::{EntryPayload, entry::RaftEntry};
use rand::{RngExt, SeedableRng, rngs::SmallRng};
use state::{LogCommand, fixtures::set_key};

use super::{FileLog, Wal};
use crate::{
    disk::memory_directory::MemoryDirectory,
    protocol::{LeaderId, LogEntry, LogId, Vote},
};

/// What the log should contain.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Contents {
    vote: Option<Vote>,
    purged: Option<LogId>,
    entries: Vec<LogId>,
}

struct LogSimulation {
    directory: MemoryDirectory,
    rng: SmallRng,
    /// The contents after the last flush, and after each record since then.
    possible: Vec<Contents>,
}

impl LogSimulation {
    fn open(&mut self) -> FileLog<MemoryDirectory> {
        while self.rng.random_bool(0.3) {
            // The power fails during the recovery.
            self.directory = self.directory.reopen();
            let interrupted = FileLog::open(self.directory.clone()).unwrap();
            self.directory.fail_power();
            drop(interrupted);
        }
        self.directory = self.directory.reopen();
        let mut log = FileLog::open(self.directory.clone()).unwrap();
        self.directory.complete(self.directory.operations());
        let stored = log.stored_state();
        let entries = log.read(0, u64::MAX, usize::MAX).unwrap();
        let entries = entries.iter().map(RaftEntry::log_id).collect();
        let found = Contents { vote: stored.vote, purged: stored.purged, entries };
        assert!(self.possible.contains(&found), "{found:?} is none of {:#?}", self.possible);
        self.possible = vec![found];
        log
    }

    /// Writes a random record, as Raft would. Returns whether this succeeded.
    fn write(&mut self, log: &mut impl Wal) -> bool {
        let mut contents = self.possible.last().unwrap().clone();
        let term = contents.vote.map_or(0, |vote| vote.leader_id.term);
        let existing = self.rng.random_range(0..contents.entries.len().max(1));
        let written = match (self.rng.random_range(0..40), contents.entries.get(existing).copied())
        {
            (0, Some(upto)) => {
                contents.entries.drain(..=existing);
                contents.purged = Some(upto);
                log.purge(&upto)
            }
            (1, Some(last)) => {
                contents.entries.truncate(existing + 1);
                log.truncate_after(Some(&last))
            }
            (choice, _) if choice == 2 || term == 0 => {
                let leader_id = LeaderId { term: term + 1, node_id: 1 };
                log.save_vote(contents.vote.insert(Vote { leader_id, committed: true }))
            }
            _ => {
                let last = contents.entries.last().copied().or(contents.purged);
                let index = last.map_or(0, |last| last.index + 1);
                let id = LogId { leader_id: LeaderId { term, node_id: 1 }, index };
                let value = Bytes::from(vec![7; self.rng.random_range(0..3_000)]);
                let command = LogCommand::new(None, &set_key("key".to_owned(), value));
                contents.entries.push(id);
                log.append(vec![LogEntry::new(id, EntryPayload::Normal(command))])
            }
        };
        self.possible.push(contents);
        written.is_ok()
    }

    /// Returns whether the flush succeeded.
    fn flush(&mut self, log: &mut impl Wal) -> bool {
        let directory = self.directory.clone();
        let (reply, flushed) = mpsc::channel();
        let result = log.flush(Box::new(move |result| {
            directory.complete(directory.operations());
            reply.send(result).unwrap();
        }));
        let is_durable = flushed.recv().unwrap().is_ok();
        if is_durable {
            self.possible.drain(..self.possible.len() - 1);
        }
        is_durable && result.is_ok()
    }

    /// Uses the log until a fault ends it.
    fn run_until_fault(&mut self) {
        let mut log = self.open();
        for _ in 0..self.rng.random_range(0..60) {
            self.directory.set_full(self.rng.random_bool(0.01));
            let succeeded =
                if self.rng.random_bool(0.3) { self.flush(&mut log) } else { self.write(&mut log) };
            if !succeeded {
                break;
            }
        }
        self.directory.set_full(false);
        match self.rng.random_range(0..4) {
            // The process is killed.
            0 => drop(self.directory.reopen()),
            // The power fails while or after the log is closed.
            1 => {
                drop(log);
                self.directory.fail_power();
            }
            _ => self.directory.fail_power(),
        }
    }
}

#[test]
fn log_keeps_flushed_records_in_a_simulation_of_torn_writes() {
    for seed in seeds::of(0..20) {
        let mut simulation = LogSimulation {
            directory: MemoryDirectory::new(seed),
            rng: SmallRng::seed_from_u64(!seed),
            possible: vec![Contents::default()],
        };
        (0..50).for_each(|_| simulation.run_until_fault());
    }
}

//! Chooses the seeds of a simulation, and prints the command that repeats a failing one.
//!
//! | environment | seeds |
//! | --- | --- |
//! | none | the usual ones of the test, and those in `regressions.txt` |
//! | `SEED=7`, `SEED=200..900` | only these |
//! | `SOAK=n` | as many as usual, but fresh ones: `tests/tools/soak.sh` chooses another `n` for each round |
//!
//! With `SOAK_LOG=FILE`, each seed is appended to that file when it starts, and again if it fails.

use std::{env, fs, io::Write, ops::Range, thread, vec};

/// Seeds from this one on are fresh.
const FRESH_MIN: u64 = 1_000_000;

const REGRESSIONS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/regressions.txt");

/// The seeds of the current test.
pub struct Seeds {
    test: String,
    remaining: vec::IntoIter<u64>,
    current: Option<u64>,
}

/// Returns the seeds for a test that usually runs these.
///
/// # Panics
///
/// If the environment or `regressions.txt` is invalid.
pub fn of(usual: Range<u64>) -> Seeds {
    let test = thread::current().name().unwrap_or_default().to_owned();
    let seeds: Vec<u64> = match (variable("SEED"), variable("SOAK")) {
        (Some(seeds), _) => parse_range(&seeds).collect(),
        (None, Some(offset)) => usual.map(|seed| FRESH_MIN + number(&offset) + seed).collect(),
        (None, None) => {
            let list = fs::read_to_string(REGRESSIONS);
            let list = list.unwrap_or_else(|error| panic!("cannot read {REGRESSIONS}: {error}"));
            usual.chain(regressions(&list, &test)).collect()
        }
    };
    Seeds { test, remaining: seeds.into_iter(), current: None }
}

/// Chooses between a size that every run of the tests can afford, and one for fresh seeds.
pub fn size<T>(seed: u64, usual: T, fresh: T) -> T {
    if seed < FRESH_MIN { usual } else { fresh }
}

impl Iterator for Seeds {
    type Item = u64;

    fn next(&mut self) -> Option<u64> {
        self.current = self.remaining.next();
        self.current.inspect(|seed| self.log("started", *seed))
    }
}

impl Drop for Seeds {
    fn drop(&mut self) {
        if let Some(seed) = self.current.filter(|_| thread::panicking()) {
            let test = &self.test;
            eprintln!("\nseed {seed} failed; repeat it with:\nmake seed TEST={test} SEED={seed}\n");
            self.log("failed", seed);
        }
    }
}

impl Seeds {
    fn log(&self, event: &str, seed: u64) {
        let Some(path) = variable("SOAK_LOG") else { return };
        // One write, because other tests append to the same file.
        let line = format!("{event} {} {seed}\n", self.test);
        let file = fs::File::options().create(true).append(true).open(&path);
        if let Err(error) = file.and_then(|mut file| file.write_all(line.as_bytes())) {
            eprintln!("cannot write {path}: {error}");
        }
    }
}

fn variable(name: &str) -> Option<String> {
    env::var_os(name)?.into_string().ok().filter(|value| !value.is_empty())
}

fn regressions<'a>(list: &'a str, test: &'a str) -> impl Iterator<Item = u64> + 'a {
    let rows = list.lines().filter_map(|line| line.split_once(' '));
    rows.filter(move |(name, _)| *name == test).map(|(_, seed)| number(seed))
}

fn parse_range(text: &str) -> Range<u64> {
    match text.split_once("..") {
        Some((first, end)) => number(first)..number(end),
        None => number(text)..number(text) + 1,
    }
}

fn number(text: &str) -> u64 {
    let number = text.trim().parse();
    number.unwrap_or_else(|_| panic!("{text:?} is no seed: use a number, or a range such as 2..9"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seed_is_a_number_or_a_range() {
        assert_eq!((parse_range("7"), parse_range("200..900")), (7..8, 200..900));
    }

    #[test]
    fn test_repeats_only_its_own_regressions() {
        let list = "# A comment.\nlocks::one 5\nlocks::one_more 6\n\nlocks::one 9\n";
        assert_eq!(regressions(list, "locks::one").collect::<Vec<_>>(), [5, 9]);
    }

    #[test]
    fn seeds_know_the_name_of_their_test() {
        assert_eq!(of(0..0).test, "tests::seeds_know_the_name_of_their_test");
    }
}

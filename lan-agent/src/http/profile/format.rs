//! Encodes profiles for `go tool pprof`: `profile.proto` of github.com/google/pprof, with gzip.

use std::{
    collections::{BTreeSet, HashMap},
    io::{self, Write},
    time::Duration,
};

use flate2::{Compression, write::GzEncoder};
use prost::Message;

/// Equal samples.
pub(super) struct Stack {
    /// Names of functions, the innermost first.
    pub(super) functions: Vec<String>,
    pub(super) thread: String,
    pub(super) count: u64,
}

#[derive(Message)]
struct Profile {
    #[prost(message, repeated, tag = "1")]
    sample_types: Vec<Pair>,
    #[prost(message, repeated, tag = "2")]
    samples: Vec<Sample>,
    #[prost(message, repeated, tag = "4")]
    locations: Vec<Location>,
    #[prost(message, repeated, tag = "5")]
    functions: Vec<Pair>,
    #[prost(string, repeated, tag = "6")]
    strings: Vec<String>,
    #[prost(uint64, tag = "10")]
    duration_ns: u64,
    #[prost(message, required, tag = "11")]
    period_type: Pair,
    #[prost(uint64, tag = "12")]
    period_ns: u64,
}

#[derive(Message)]
struct Sample {
    #[prost(uint64, repeated, tag = "1")]
    locations: Vec<u64>,
    #[prost(uint64, repeated, tag = "2")]
    values: Vec<u64>,
    #[prost(message, required, tag = "3")]
    label: Pair,
}

#[derive(Message)]
struct Location {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(message, required, tag = "4")]
    line: Pair,
}

/// The start of four messages: `ValueType` (type, unit), `Label` (key, text), `Function` (ID, name) and `Line` (function,
/// number).
#[derive(Clone, Copy, Message)]
struct Pair(#[prost(uint64, tag = "1")] u64, #[prost(uint64, tag = "2")] u64);

/// Each text is stored once. Messages refer to it by its number.
struct StringTable<'a> {
    numbers: HashMap<&'a str, u64>,
    texts: Vec<&'a str>,
}

/// `period` is the time that a sample stands for.
pub(super) fn encode(
    stacks: &[Stack],
    period: Duration,
    duration: Duration,
) -> io::Result<Vec<u8>> {
    let period = nanos(period);
    let mut strings = StringTable { numbers: HashMap::new(), texts: Vec::new() };
    // The empty text must be the first one.
    strings.number("");
    let [samples, count, cpu, nanoseconds, thread] =
        ["samples", "count", "cpu", "nanoseconds", "thread"].map(|text| strings.number(text));
    let cpu_type = Pair(cpu, nanoseconds);
    let sample_types = vec![Pair(samples, count), cpu_type];
    let samples = Vec::from_iter(stacks.iter().map(|stack| Sample {
        locations: stack.functions.iter().map(|function| strings.number(function)).collect(),
        values: vec![stack.count, stack.count * period],
        label: Pair(thread, strings.number(&stack.thread)),
    }));
    // A function and its location have the number of its name.
    let ids = BTreeSet::from_iter(samples.iter().flat_map(|sample| sample.locations.clone()));
    let profile = Profile {
        sample_types,
        samples,
        locations: ids.iter().map(|&id| Location { id, line: Pair(id, 0) }).collect(),
        functions: ids.iter().map(|&id| Pair(id, id)).collect(),
        strings: strings.texts.into_iter().map(str::to_owned).collect(),
        duration_ns: nanos(duration),
        period_type: cpu_type,
        period_ns: period,
    };
    let mut compressed = GzEncoder::new(Vec::new(), Compression::default());
    compressed.write_all(&profile.encode_to_vec())?;
    compressed.finish()
}

fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

impl<'a> StringTable<'a> {
    fn number(&mut self, text: &'a str) -> u64 {
        let Self { numbers, texts } = self;
        *numbers.entry(text).or_insert_with(|| {
            texts.push(text);
            texts.len() as u64 - 1
        })
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use flate2::read::GzDecoder;

    use super::*;

    #[test]
    fn profile_can_be_decoded() {
        let stack = |functions: &[&str], thread: &str, count| Stack {
            functions: functions.iter().map(|name| (*name).to_owned()).collect(),
            thread: thread.to_owned(),
            count,
        };
        let stacks = [stack(&["parse", "main"], "a", 300), stack(&["a"], "main", 1)];
        let period = Duration::from_millis(10);
        let encoded = encode(&stacks, period, Duration::from_secs(3)).unwrap();
        let mut profile = Vec::new();
        GzDecoder::new(&encoded[..]).read_to_end(&mut profile).unwrap();
        let profile = Profile::decode(&profile[..]).unwrap();
        assert_eq!(profile.strings[0], "");
        let name = |id: &u64| {
            let location = profile.locations.iter().find(|location| location.id == *id).unwrap();
            let function = profile.functions.iter().find(|function| function.0 == location.line.0);
            &*profile.strings[function.unwrap().1 as usize]
        };
        let samples = Vec::from_iter(profile.samples.iter().map(|sample| {
            (Vec::from_iter(sample.locations.iter().map(name)), sample.values.clone())
        }));
        assert_eq!(
            samples,
            [(vec!["parse", "main"], vec![300, 3_000_000_000]), (vec!["a"], vec![1, 10_000_000])]
        );
    }
}

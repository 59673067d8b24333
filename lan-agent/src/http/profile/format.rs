//! Encodes profiles for `go tool pprof`: `profile.proto` of github.com/google/pprof, with gzip.

use std::{
    collections::{BTreeSet, HashMap},
    io::{self, Write},
    time::Duration,
};

use flate2::{Compression, write::GzEncoder};

/// Equal samples.
pub(super) struct Stack {
    /// Names of functions, the innermost first.
    pub(super) functions: Vec<String>,
    pub(super) thread: String,
    pub(super) count: u64,
}

/// A message of Protocol Buffers.
#[derive(Default)]
struct Message(Vec<u8>);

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
    let cpu_type = Message::default().integer(1, cpu).integer(2, nanoseconds);
    let mut profile = Message::default()
        .message(1, &Message::default().integer(1, samples).integer(2, count))
        .message(1, &cpu_type);
    // A function and its location have the number of its name.
    let mut functions = BTreeSet::new();
    for stack in stacks {
        let mut sample = Message::default();
        for function in &stack.functions {
            let number = strings.number(function);
            functions.insert(number);
            sample = sample.integer(1, number);
        }
        let label = Message::default().integer(1, thread).integer(2, strings.number(&stack.thread));
        let sample = sample.integer(2, stack.count).integer(2, stack.count * period);
        profile = profile.message(2, &sample.message(3, &label));
    }
    for number in functions {
        let line = Message::default().integer(1, number);
        profile = profile
            .message(4, &Message::default().integer(1, number).message(4, &line))
            .message(5, &Message::default().integer(1, number).integer(2, number));
    }
    for text in &strings.texts {
        profile = profile.bytes(6, text.as_bytes());
    }
    let profile = profile.integer(10, nanos(duration)).message(11, &cpu_type).integer(12, period);
    let mut compressed = GzEncoder::new(Vec::new(), Compression::default());
    compressed.write_all(&profile.0)?;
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

impl Message {
    fn integer(mut self, field: u64, value: u64) -> Self {
        self.varint(field << 3);
        self.varint(value);
        self
    }

    fn bytes(mut self, field: u64, content: &[u8]) -> Self {
        self.varint(field << 3 | 2);
        self.varint(content.len() as u64);
        self.0.extend_from_slice(content);
        self
    }

    fn message(self, field: u64, message: &Self) -> Self {
        self.bytes(field, &message.0)
    }

    /// Appends an integer with 7 bits per byte, the lowest first.
    fn varint(&mut self, mut value: u64) {
        while value >= 0x80 {
            self.0.push(value as u8 | 0x80);
            value >>= 7;
        }
        self.0.push(value as u8);
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use flate2::read::GzDecoder;

    use super::*;

    /// Splits a message into its fields: number, integer and content.
    fn fields(mut bytes: &[u8]) -> Vec<(u64, u64, &[u8])> {
        fn varint(bytes: &mut &[u8]) -> u64 {
            let len = bytes.iter().position(|byte| byte & 0x80 == 0).unwrap() + 1;
            let (value, rest) = bytes.split_at(len);
            *bytes = rest;
            value.iter().rev().fold(0, |sum, byte| sum << 7 | u64::from(byte & 0x7f))
        }
        let mut fields = Vec::new();
        while !bytes.is_empty() {
            let tag = varint(&mut bytes);
            let value = varint(&mut bytes);
            let (content, rest) = bytes.split_at(if tag & 7 == 2 { value as usize } else { 0 });
            fields.push((tag >> 3, value, content));
            bytes = rest;
        }
        fields
    }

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
        let profile = fields(&profile);
        let all = |number| {
            profile.iter().filter(move |field| field.0 == number).map(|(_, _, content)| *content)
        };
        let strings: Vec<&str> = all(6).map(|text| std::str::from_utf8(text).unwrap()).collect();
        assert_eq!(strings[0], "");
        let name = |location: u64| {
            let find = |message, id| {
                let found = all(message).map(fields).find(|fields| fields[0].1 == id);
                found.unwrap()
            };
            let function = fields(find(4, location)[1].2)[0].1;
            strings[find(5, function)[1].1 as usize]
        };
        let samples: Vec<(Vec<&str>, Vec<u64>)> = all(2)
            .map(|sample| {
                let sample = fields(sample);
                let values = |number| {
                    sample.iter().filter(move |field| field.0 == number).map(|field| field.1)
                };
                (values(1).map(name).collect(), values(2).collect())
            })
            .collect();
        assert_eq!(
            samples,
            [(vec!["parse", "main"], vec![300, 3_000_000_000]), (vec!["a"], vec![1, 10_000_000])]
        );
    }
}

//! `snapshot inspect`: shows what a snapshot contains, and verifies it.

use std::{collections::BTreeMap, path::Path};

use anyhow::{Context, bail};
use cli::{
    CliCommand, FORMAT, Invocation,
    document::Document,
    flags::ArgumentCount,
    snapshot::{consul, reader::SnapshotReader},
    table::{columns, row},
};
use serde_json::{Map, Value, json};

use super::contents::{RecordSummary, metadata, summaries};

pub(in crate::commands) const COMMAND: CliCommand = CliCommand {
    name: "snapshot inspect",
    about: "Show what a snapshot contains",
    usage: "[options] FILE",
    arguments: ArgumentCount::One,
    help: "Verifies a snapshot, and shows how many records of each type it contains. FILE is a\n\
           saved snapshot, one in the data directory of a server (raft/snapshots/*.snap), or a\n\
           snapshot of Consul.\n\n    \
           $ % snapshot inspect backup.snap\n    \
           $ % snapshot inspect -kvdetails -kvdepth=1 backup.snap",
    flags: cli::flags! {
        FORMAT,
        "kvdetails" => "Also show which prefixes of keys use how much space.",
        "kvdepth=number" =>
            "With -kvdetails, the number of path segments in a prefix. The default is 2.",
        "kvfilter=prefix" => "With -kvdetails, only show keys with this prefix.",
    },
    ..CliCommand::local(run)
};

/// Number and size of records.
#[derive(Debug, Default)]
struct Usage {
    count: u64,
    size: u64,
}

/// What a snapshot contains.
#[derive(Default)]
struct Contents {
    meta: Map<String, Value>,
    types: BTreeMap<String, Usage>,
    /// By group.
    keys: BTreeMap<String, Usage>,
}

impl Contents {
    fn read(path: &Path, groups: Option<&KeyGroups>) -> anyhow::Result<Self> {
        let mut contents = Self::default();
        if let Some(file) = consul::open(path)? {
            let meta = consul::inspect(&file, path, |record| {
                let size = record.value.len() + 1;
                contents.add(record.kind.to_string(), size, || record.key(), groups);
            })?;
            if let Value::Object(meta) = serde_json::to_value(meta)? {
                contents.meta = meta;
            }
            return Ok(contents);
        }
        let mut snapshot = SnapshotReader::open(path)?;
        while let Some((frame, content)) = snapshot.next_content()? {
            contents.meta.extend(metadata(&frame)?.into_iter().flatten());
            for RecordSummary { kind, key, size } in summaries(&content) {
                contents.add(kind.to_owned(), size, || key, groups);
            }
        }
        contents.meta.insert("Size".to_owned(), json!(snapshot.bytes_read()));
        Ok(contents)
    }

    fn add(
        &mut self,
        kind: String,
        size: usize,
        key: impl FnOnce() -> Option<String>,
        groups: Option<&KeyGroups>,
    ) {
        add(&mut self.types, kind, size);
        if let Some(group) = groups.and_then(|groups| groups.group_of(&key()?)) {
            add(&mut self.keys, group, size);
        }
    }
}

fn run(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    let wants_json = call.wants_json()?;
    let key_groups = KeyGroups::from_flags(call)?;
    let path = call.file_argument()?;
    let Contents { meta, types, keys } = Contents::read(&path, key_groups.as_ref())?;
    let types = by_size(types);
    let keys = by_size(keys);
    if wants_json {
        let (stats, total) = json_stats(&types);
        let mut output = json!({ "Meta": meta, "Stats": stats, "TotalSize": total });
        let (stats, total) = json_stats(&keys);
        output["StatsKV"] = if key_groups.is_some() { stats } else { Value::Null };
        output["TotalSizeKV"] = total;
        return call.print_json(&output);
    }

    // Scripts read Consul's five rows from a pipe.
    let is_terminal = call.io.out.terminal.is_some();
    let origin = (is_terminal && meta.contains_key("Datacenter")).then_some("Datacenter");
    let names = ["ID", "Size", "Index", "Term", "Version"].into_iter().chain(origin);
    let head = Vec::from_iter(names.map(|name| {
        let value = &meta[name];
        row([name, &value.as_str().map_or_else(|| value.to_string(), str::to_owned)])
    }));
    call.show(columns(&head) + "\n\n" + usage_table("Type", &types))?;
    if key_groups.is_some() {
        call.show(Document::from("\n") + usage_table("Key Name", &keys))?;
    }
    Ok(())
}

/// Which keys are counted together.
struct KeyGroups {
    depth: usize,
    filter: String,
}

impl KeyGroups {
    fn from_flags(call: &Invocation<'_>) -> anyhow::Result<Option<Self>> {
        let depth = call.args.value("kvdepth");
        let filter = call.args.value("kvfilter");
        if !call.args.is_set("kvdetails") {
            if depth.is_some() || filter.is_some() {
                bail!("-kvdepth and -kvfilter require -kvdetails");
            }
            return Ok(None);
        }
        let depth = depth.unwrap_or("2");
        let depth = depth.parse().ok().filter(|depth| *depth > 0);
        let depth = depth.context("-kvdepth must be a number greater than 0")?;
        Ok(Some(Self { depth, filter: filter.unwrap_or_default().to_owned() }))
    }

    /// Returns the group of a key; `None` if it is not shown.
    fn group_of(&self, key: &str) -> Option<String> {
        let segments: Vec<&str> = key.split('/').take(self.depth).collect();
        key.starts_with(&self.filter).then(|| segments.join("/"))
    }
}

fn add(usages: &mut BTreeMap<String, Usage>, name: String, size: usize) {
    let usage = usages.entry(name).or_default();
    usage.count += 1;
    usage.size += size as u64;
}

/// Sorts by size, the largest first.
fn by_size(usages: BTreeMap<String, Usage>) -> Vec<(String, Usage)> {
    let mut usages: Vec<_> = usages.into_iter().collect();
    usages.sort_by_key(|(_, usage)| std::cmp::Reverse(usage.size));
    usages
}

fn total(usages: &[(String, Usage)]) -> u64 {
    usages.iter().map(|(_, usage)| usage.size).sum()
}

fn json_stats(usages: &[(String, Usage)]) -> (Value, Value) {
    let stats = usages
        .iter()
        .map(|(name, Usage { count, size })| json!({ "Name": name, "Sum": size, "Count": count }));
    (stats.collect(), json!(total(usages)))
}

fn usage_table(title: &str, usages: &[(String, Usage)]) -> Document {
    let rule = row(["----"; 3]);
    let usage = |(name, Usage { count, size }): &(String, Usage)| {
        row([name, &count.to_string(), &byte_size(*size)])
    };
    let rows = [row([title, "Count", "Size"]), rule.clone()].into_iter();
    let rows = rows.chain(usages.iter().map(usage));
    let rows = rows.chain([rule, row(["Total", "", &byte_size(total(usages))])]);
    columns(&rows.collect::<Vec<_>>())
}

/// Formats a size like Consul, for example `1.5KB`.
fn byte_size(bytes: u64) -> String {
    let units = [("TB", 40), ("GB", 30), ("MB", 20), ("KB", 10), ("B", 0)];
    let unit = units.into_iter().find(|(_, shift)| bytes >> shift > 0);
    let Some((unit, shift)) = unit else { return "0".to_owned() };
    let value = format!("{:.1}", bytes as f64 / (1_u64 << shift) as f64);
    format!("{}{unit}", value.strip_suffix(".0").unwrap_or(&value))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_have_the_format_of_consul() {
        let sizes = [0, 5, 1024, 1536, 3 << 20, 5 << 40].map(byte_size);
        assert_eq!(sizes, ["0", "5B", "1KB", "1.5KB", "3MB", "5TB"]);
    }

    #[test]
    fn keys_are_grouped_by_their_first_segments() {
        let groups = KeyGroups { depth: 2, filter: "a/".to_owned() };
        let group = |key| groups.group_of(key);
        assert_eq!(group("a/b/c").as_deref(), Some("a/b"));
        assert_eq!(group("a/b").as_deref(), Some("a/b"));
        assert_eq!(group("b/c"), None);
    }
}

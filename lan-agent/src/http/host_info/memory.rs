//! The memory from `/proc/meminfo`, with Consul's field names.
//!
//! As in Consul, used memory excludes free memory and caches. Fields of other operating systems are
//! 0.

use serde_json::{Value, json};

use super::percent;

/// JSON field and its name in `/proc/meminfo`; empty if Linux does not have it.
const FIELDS: [(&str, &str); 29] = [
    ("active", "Active"),
    ("inactive", "Inactive"),
    ("wired", ""),
    ("laundry", ""),
    ("buffers", "Buffers"),
    ("cached", ""),
    ("writeback", "Writeback"),
    ("dirty", "Dirty"),
    ("writebacktmp", "WritebackTmp"),
    ("shared", "Shmem"),
    ("slab", "Slab"),
    ("sreclaimable", "SReclaimable"),
    ("sunreclaim", "SUnreclaim"),
    ("pagetables", "PageTables"),
    ("swapcached", "SwapCached"),
    ("commitlimit", "CommitLimit"),
    ("committedas", "Committed_AS"),
    ("hightotal", "HighTotal"),
    ("highfree", "HighFree"),
    ("lowtotal", "LowTotal"),
    ("lowfree", "LowFree"),
    ("swaptotal", "SwapTotal"),
    ("swapfree", "SwapFree"),
    ("mapped", "Mapped"),
    ("vmalloctotal", "VmallocTotal"),
    ("vmallocused", "VmallocUsed"),
    ("vmallocchunk", "VmallocChunk"),
    ("hugepagestotal", "HugePages_Total"),
    ("hugepagesfree", "HugePages_Free"),
];

pub(super) fn describe(meminfo: &str) -> Value {
    let bytes = |name: &str| bytes(meminfo, name);
    let total = bytes("MemTotal");
    let free = bytes("MemFree");
    let cached = bytes("Cached").saturating_add(bytes("SReclaimable"));
    let idle = free.saturating_add(bytes("Buffers")).saturating_add(cached);
    let used = total.saturating_sub(idle);
    let mut shown = json!({
        "total": total,
        "available": bytes("MemAvailable"),
        "used": used,
        "usedPercent": percent(used, total),
        "free": free,
    });
    for (field, name) in FIELDS {
        let value = if field == "cached" { cached } else { bytes(name) };
        shown[field] = value.into();
    }
    shown["hugepagesize"] = bytes("Hugepagesize").into();
    shown
}

/// Returns a value in bytes, or a plain count if it has no unit.
fn bytes(meminfo: &str, name: &str) -> u64 {
    let line = meminfo.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    let mut words = line.unwrap_or_default().split_whitespace();
    let number = words.next().and_then(|word| word.parse::<u64>().ok()).unwrap_or(0);
    if words.next() == Some("kB") { number.saturating_mul(1024) } else { number }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn used_memory_excludes_caches_and_free_memory() {
        let shown = describe(
            "MemTotal:  1000 kB\nMemFree: 100 kB\nMemAvailable:  250 kB\nBuffers: 50 kB\n\
             Cached: 300 kB\nSReclaimable: 50 kB\nHugePages_Total:       7\n",
        );
        assert_eq!(shown["total"], 1_024_000);
        assert_eq!(shown["available"], 256_000);
        assert_eq!(shown["cached"], 358_400);
        assert_eq!((&shown["used"], &shown["usedPercent"]), (&json!(512_000), &json!(50.0)));
        assert_eq!(shown["hugepagestotal"], 7);
    }

    #[test]
    fn fields_match_consul() {
        let shown = describe("");
        let fields: Vec<&str> = shown.as_object().unwrap().keys().map(String::as_str).collect();
        let consul = "total available used usedPercent free active inactive wired laundry buffers \
                      cached writeback dirty writebacktmp shared slab sreclaimable sunreclaim \
                      pagetables swapcached commitlimit committedas hightotal highfree lowtotal \
                      lowfree swaptotal swapfree mapped vmalloctotal vmallocused vmallocchunk \
                      hugepagestotal hugepagesfree hugepagesize";
        assert_eq!(fields.join(" "), consul);
    }

    #[test]
    fn invalid_text_counts_as_zero() {
        assert_eq!(describe("MemTotal: x\nMemFree\n:")["total"], 0);
    }
}

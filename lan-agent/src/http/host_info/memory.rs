//! The memory from `/proc/meminfo`, with Consul's field names.
//!
//! As in Consul, used memory excludes free memory and caches. Fields of other operating systems are
//! 0.

use procfs_core::Meminfo;
use serde_json::{Value, json};

use super::percent;

pub(super) fn describe(info: &Meminfo) -> Value {
    let cached = info.cached + info.s_reclaimable.unwrap_or(0);
    let used = info.mem_total.saturating_sub(info.mem_free + info.buffers + cached);
    json!({
        "total": info.mem_total,
        "available": info.mem_available.unwrap_or(0),
        "used": used,
        "usedPercent": percent(used, info.mem_total),
        "free": info.mem_free,
        "active": info.active,
        "inactive": info.inactive,
        "wired": 0,
        "laundry": 0,
        "buffers": info.buffers,
        "cached": cached,
        "writeback": info.writeback,
        "dirty": info.dirty,
        "writebacktmp": info.writeback_tmp.unwrap_or(0),
        "shared": info.shmem.unwrap_or(0),
        "slab": info.slab,
        "sreclaimable": info.s_reclaimable.unwrap_or(0),
        "sunreclaim": info.s_unreclaim.unwrap_or(0),
        "pagetables": info.page_tables.unwrap_or(0),
        "swapcached": info.swap_cached,
        "commitlimit": info.commit_limit.unwrap_or(0),
        "committedas": info.committed_as,
        "hightotal": info.high_total.unwrap_or(0),
        "highfree": info.high_free.unwrap_or(0),
        "lowtotal": info.low_total.unwrap_or(0),
        "lowfree": info.low_free.unwrap_or(0),
        "swaptotal": info.swap_total,
        "swapfree": info.swap_free,
        "mapped": info.mapped,
        "vmalloctotal": info.vmalloc_total,
        "vmallocused": info.vmalloc_used,
        "vmallocchunk": info.vmalloc_chunk,
        "hugepagestotal": info.hugepages_total.unwrap_or(0),
        "hugepagesfree": info.hugepages_free.unwrap_or(0),
        "hugepagesize": info.hugepagesize.unwrap_or(0),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn this_machine() -> Meminfo {
        procfs_core::FromRead::from_file("/proc/meminfo").unwrap()
    }

    #[test]
    fn used_memory_excludes_caches_and_free_memory() {
        let mut info = this_machine();
        info.mem_total = 1_024_000;
        info.mem_free = 102_400;
        info.mem_available = Some(256_000);
        info.buffers = 51_200;
        info.cached = 307_200;
        info.s_reclaimable = Some(51_200);
        info.hugepages_total = Some(7);
        let shown = describe(&info);
        assert_eq!(shown["total"], 1_024_000);
        assert_eq!(shown["available"], 256_000);
        assert_eq!(shown["cached"], 358_400);
        assert_eq!((&shown["used"], &shown["usedPercent"]), (&json!(512_000), &json!(50.0)));
        assert_eq!(shown["hugepagestotal"], 7);
    }

    #[test]
    fn fields_match_consul() {
        let shown = describe(&this_machine());
        let fields: Vec<&str> = shown.as_object().unwrap().keys().map(String::as_str).collect();
        let consul = "total available used usedPercent free active inactive wired laundry buffers \
                      cached writeback dirty writebacktmp shared slab sreclaimable sunreclaim \
                      pagetables swapcached commitlimit committedas hightotal highfree lowtotal \
                      lowfree swaptotal swapfree mapped vmalloctotal vmallocused vmallocchunk \
                      hugepagestotal hugepagesfree hugepagesize";
        assert_eq!(fields.join(" "), consul);
    }
}

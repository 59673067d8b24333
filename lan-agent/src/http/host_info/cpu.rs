//! The processors from `/proc/cpuinfo`, with Consul's field names.

use std::collections::HashMap;

use serde_json::{Value, json};

/// CPU flag of virtual machines.
const HYPERVISOR_FLAG: &str = "hypervisor";

/// Describes all processors in `/proc/cpuinfo`.
pub(super) fn describe(cpuinfo: &str) -> Vec<Value> {
    blocks(cpuinfo).map(|block| describe_cpu(&block)).collect()
}

/// Returns whether the host is a virtual machine.
pub(super) fn is_virtual(cpuinfo: &str) -> bool {
    blocks(cpuinfo).any(|block| flags(&block).contains(&HYPERVISOR_FLAG))
}

type CpuFields<'a> = HashMap<&'a str, &'a str>;

fn blocks(cpuinfo: &str) -> impl Iterator<Item = CpuFields<'_>> {
    let of_one = cpuinfo.split("\n\n").filter(|block| block.starts_with("processor"));
    of_one.map(|block| {
        let lines = block.lines().filter_map(|line| line.split_once(':'));
        lines.map(|(name, value)| (name.trim(), value.trim())).collect()
    })
}

fn flags<'a>(block: &CpuFields<'a>) -> Vec<&'a str> {
    block.get("flags").copied().unwrap_or_default().split_whitespace().collect()
}

fn describe_cpu(block: &CpuFields<'_>) -> Value {
    let text = |name: &str| block.get(name).copied().unwrap_or_default();
    let number = |name: &str| {
        let digits = text(name).split_whitespace().next().unwrap_or_default();
        digits.parse::<u64>().unwrap_or(0)
    };
    json!({
        "cpu": number("processor"),
        "vendorId": text("vendor_id"),
        "family": text("cpu family"),
        "model": text("model"),
        "stepping": number("stepping"),
        "physicalId": text("physical id"),
        "coreId": text("core id"),
        // `/proc/cpuinfo` has one block per logical processor.
        "cores": 1,
        "modelName": text("model name"),
        "mhz": text("cpu MHz").parse::<f64>().unwrap_or(0.0),
        "cacheSize": number("cache size"),
        "flags": flags(block),
        "microcode": text("microcode"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const TWO: &str = "processor\t: 0\nvendor_id\t: V\nmodel name\t: X\nstepping\t: 3\n\
        cpu MHz\t\t: 2000.5\ncache size\t: 1024 KB\nphysical id\t: 0\ncore id\t\t: 1\n\
        flags\t\t: a hypervisor\nmicrocode\t: 0x1\n\nprocessor\t: 1\n\nx";

    #[test]
    fn each_block_is_a_processor() {
        let shown = describe(TWO);
        assert_eq!(shown.len(), 2);
        expect_test::expect![[r#"{"cpu":0,"vendorId":"V","family":"","model":"","stepping":3,"physicalId":"0","coreId":"1","cores":1,"modelName":"X","mhz":2000.5,"cacheSize":1024,"flags":["a","hypervisor"],"microcode":"0x1"}"#]]
        .assert_eq(&shown[0].to_string());
        assert_eq!(shown[1]["cpu"], 1);
    }

    #[test]
    fn hypervisor_flag_means_virtual() {
        assert!(is_virtual(TWO));
        assert!(!is_virtual("processor : 0\nflags : fpu\n"));
    }

    #[test]
    fn invalid_text_has_no_processors() {
        assert!(describe("").is_empty() && describe("x\n\ny: z").is_empty());
    }
}

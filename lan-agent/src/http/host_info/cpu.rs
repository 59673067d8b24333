//! The processors from `/proc/cpuinfo`, with Consul's field names.

use procfs_core::CpuInfo;
use serde_json::{Value, json};

pub(super) fn describe(info: &CpuInfo) -> Vec<Value> {
    (0..info.num_cores()).map(|cpu| describe_cpu(info, cpu)).collect()
}

pub(super) fn is_virtual(info: &CpuInfo) -> bool {
    info.flags(0).is_some_and(|flags| flags.contains(&"hypervisor"))
}

fn describe_cpu(info: &CpuInfo, cpu: usize) -> Value {
    let text = |name: &str| info.get_field(cpu, name).unwrap_or_default();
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
        "flags": info.flags(cpu).unwrap_or_default(),
        "microcode": text("microcode"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const TWO: &str = "processor\t: 0\nvendor_id\t: V\nmodel name\t: X\nstepping\t: 3\n\
        cpu MHz\t\t: 2000.5\ncache size\t: 1024 KB\nphysical id\t: 0\ncore id\t\t: 1\n\
        flags\t\t: a hypervisor\nmicrocode\t: 0x1\n\nprocessor\t: 1\n";

    fn parse(text: &str) -> CpuInfo {
        procfs_core::FromRead::from_read(text.as_bytes()).unwrap()
    }

    #[test]
    fn each_block_is_a_processor() {
        let shown = describe(&parse(TWO));
        assert_eq!(shown.len(), 2);
        expect_test::expect![[r#"{"cpu":0,"vendorId":"V","family":"","model":"","stepping":3,"physicalId":"0","coreId":"1","cores":1,"modelName":"X","mhz":2000.5,"cacheSize":1024,"flags":["a","hypervisor"],"microcode":"0x1"}"#]]
        .assert_eq(&shown[0].to_string());
        assert_eq!(shown[1]["cpu"], 1);
    }

    #[test]
    fn hypervisor_flag_means_virtual() {
        assert!(is_virtual(&parse(TWO)));
        assert!(!is_virtual(&parse("processor : 0\nflags : fpu\n")));
    }
}

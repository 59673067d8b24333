//! `/v1/agent/host`: information about the host from `/proc`, `/sys` and `/etc`.
//!
//! The fields and their order match Consul. Unreadable values are empty or 0. `Errors` lists files
//! that should exist on every host. The request never fails.

mod cpu;
mod memory;

use std::fs;

use procfs_core::{CpuInfo, FromRead, Meminfo, MountEntry, Uptime};
use serde_json::{Value, json};

/// The file system whose usage is reported.
const DISK: &str = "/";

/// Sources of the host ID, in order of preference. The last one changes at each boot.
const IDS: [&str; 3] =
    ["/sys/class/dmi/id/product_uuid", "/etc/machine-id", "/proc/sys/kernel/random/boot_id"];

/// Reads files and collects errors.
#[derive(Default)]
struct HostFiles {
    errors: Vec<String>,
}

impl HostFiles {
    fn read(&mut self, path: &str) -> String {
        fs::read_to_string(path).unwrap_or_else(|error| {
            self.errors.push(format!("{path}: {error}"));
            String::new()
        })
    }

    fn parse<T: FromRead>(&mut self, path: &str) -> Option<T> {
        T::from_file(path).map_err(|error| self.errors.push(format!("{path}: {error}"))).ok()
    }
}

/// Describes the host. Reads files, so it may block.
pub(super) fn describe(now_ms: u64) -> Value {
    let mut reader = HostFiles::default();
    let memory = reader.parse::<Meminfo>("/proc/meminfo").as_ref().map(memory::describe);
    let cpuinfo = reader.parse::<CpuInfo>("/proc/cpuinfo");
    let host = host(&mut reader, cpuinfo.as_ref().is_some_and(cpu::is_virtual), now_ms);
    let disk = disk(&mut reader);
    json!({
        "Memory": memory,
        "CPU": cpuinfo.as_ref().map(cpu::describe),
        "Host": host,
        "Disk": disk,
        "CollectionTime": now_ms.saturating_mul(1_000_000),
        "Errors": (!reader.errors.is_empty()).then_some(reader.errors),
    })
}

fn host(reader: &mut HostFiles, is_virtual: bool, now_ms: u64) -> Value {
    let uptime = reader.parse("/proc/uptime").map_or(0, |file: Uptime| file.uptime as u64);
    let hostname = reader.read("/proc/sys/kernel/hostname");
    let kernel = reader.read("/proc/sys/kernel/osrelease");
    // Minimal systems do not have this file.
    let release = fs::read_to_string("/etc/os-release").unwrap_or_default();
    let [platform, like, version] =
        ["ID", "ID_LIKE", "VERSION_ID"].map(|name| release_field(&release, name));
    let family = like.split_whitespace().next().unwrap_or(platform);
    let guest = if is_virtual { "guest" } else { "" };
    json!({
        "hostname": hostname.trim(),
        "uptime": uptime,
        "bootTime": (now_ms / 1000).saturating_sub(uptime),
        "procs": processes(),
        "os": std::env::consts::OS,
        "platform": platform,
        "platformFamily": family,
        "platformVersion": version,
        "kernelVersion": kernel.trim(),
        "kernelArch": std::env::consts::ARCH,
        "virtualizationSystem": "",
        "virtualizationRole": guest,
        "hostid": host_id(),
    })
}

/// Returns an unquoted field of `os-release(5)`.
fn release_field<'a>(release: &'a str, name: &str) -> &'a str {
    let value = release.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('='));
    value.unwrap_or_default().trim_matches(['"', '\''])
}

/// Counts the processes: the numeric directories in `/proc`.
fn processes() -> usize {
    let is_number = |name: &str| name.bytes().all(|byte| byte.is_ascii_digit());
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter(|entry| entry.file_name().to_str().is_some_and(is_number)).count()
}

fn host_id() -> String {
    let id = IDS.iter().find_map(|path| fs::read_to_string(path).ok());
    with_dashes(id.unwrap_or_default().trim())
}

/// Formats 32 hexadecimal digits as a UUID.
fn with_dashes(id: &str) -> String {
    uuid::Uuid::try_parse(id).map_or_else(|_| id.to_owned(), |id| id.to_string())
}

fn disk(reader: &mut HostFiles) -> Value {
    let stat = match rustix::fs::statvfs(DISK) {
        Ok(stat) => stat,
        Err(error) => {
            reader.errors.push(format!("{DISK}: {error}"));
            return Value::Null;
        }
    };
    let bytes = |blocks: u64| blocks.saturating_mul(stat.f_frsize);
    let free = bytes(stat.f_bavail);
    let used = bytes(stat.f_blocks.saturating_sub(stat.f_bfree));
    let inodes_used = stat.f_files.saturating_sub(stat.f_ffree);
    let mounts: Vec<MountEntry> = reader.parse("/proc/self/mounts").unwrap_or_default();
    // The last mount hides earlier ones.
    let mount = mounts.iter().rfind(|mount| mount.fs_file == DISK);
    json!({
        "path": DISK,
        "fstype": mount.map_or("", |mount| &mount.fs_vfstype),
        "total": bytes(stat.f_blocks),
        "free": free,
        "used": used,
        "usedPercent": percent(used, used.saturating_add(free)),
        "inodesTotal": stat.f_files,
        "inodesUsed": inodes_used,
        "inodesFree": stat.f_ffree,
        "inodesUsedPercent": percent(inodes_used, stat.f_files),
    })
}

fn percent(part: u64, whole: u64) -> f64 {
    if whole == 0 { 0.0 } else { part as f64 * 100.0 / whole as f64 }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fields(value: &Value) -> Vec<&str> {
        value.as_object().unwrap().keys().map(String::as_str).collect()
    }

    #[test]
    fn fields_match_consul() {
        let shown = describe(1_800_000_000_000);
        let all = ["Memory", "CPU", "Host", "Disk", "CollectionTime", "Errors"];
        assert_eq!(fields(&shown), all);
        let host = "hostname uptime bootTime procs os platform platformFamily platformVersion \
                    kernelVersion kernelArch virtualizationSystem virtualizationRole hostid";
        assert_eq!(fields(&shown["Host"]).join(" "), host);
        let disk = "path fstype total free used usedPercent inodesTotal inodesUsed inodesFree \
                    inodesUsedPercent";
        assert_eq!(fields(&shown["Disk"]).join(" "), disk);
        assert_eq!(shown["Errors"], Value::Null);
    }

    #[test]
    fn disk_usage_is_reported() {
        let disk = disk(&mut HostFiles::default());
        let number = |name: &str| disk[name].as_u64().unwrap();
        assert!(number("total") > 0 && number("used") <= number("total"), "{disk}");
        let percent = disk["usedPercent"].as_f64().unwrap();
        assert!((0.0..=100.0).contains(&percent), "{disk}");
        assert!(!disk["fstype"].as_str().unwrap().is_empty(), "{disk}");
    }

    #[test]
    fn os_release_values_are_unquoted() {
        let release = "NAME=\"X\"\nID=ubuntu\nID_LIKE=\"debian gnu\"\nVERSION_ID='22.04'\n";
        let [id, like, version] =
            ["ID", "ID_LIKE", "VERSION_ID"].map(|name| release_field(release, name));
        assert_eq!((id, like, version), ("ubuntu", "debian gnu", "22.04"));
        assert_eq!(release_field(release, "HOME_URL"), "");
    }

    #[test]
    fn host_id_is_a_uuid_if_possible() {
        let uuid = "3d1219c7-c4c5-404a-aa1f-6d2a48adfda4";
        assert_eq!(with_dashes("3d1219c7c4c5404aaa1f6d2a48adfda4"), uuid);
        assert_eq!(with_dashes("3D1219C7-C4C5-404A-AA1F-6D2A48ADFDA4"), uuid);
        assert_eq!(with_dashes("none"), "none");
    }
}

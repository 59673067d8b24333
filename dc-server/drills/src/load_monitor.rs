//! Measures every second how long the processes of a drill wait for a processor or the disk, and who uses these.
//!
//! The drill's own processes are this one, its descendants, the containers that it drills, their companions, and Docker.
//! Everything else is other work. [`MachineLoad`] decides what the measurements excuse.
//!
//! Linux counts the waits of each thread for a processor. By default it does not count those for the disk, so the monitor
//! writes a few bytes itself. Without `/proc` there are no measurements, and nothing is excused.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    os::unix::fs::FileExt,
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use procfs_core::{
    CpuTime, FromRead, FromReadSI, KernelStats, VmStat,
    process::{Io, Schedstat, Stat},
};
use tokio::{
    task::{JoinSet, spawn_blocking},
    time::{Instant, sleep},
};

use crate::{
    SYSTEM,
    drill::machine_load::{LoadSample, MachineLoad, ResourceUse},
};

const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

const DOCKER_PROGRAMS: [&str; 4] = ["dockerd", "containerd", "docker-proxy", "runc"];

/// More than the depth of real trees of processes. A reused PID could otherwise form a loop.
const ANCESTORS_MAX: usize = 32;

/// Stops measuring when it is dropped.
#[derive(Debug)]
pub struct LoadMonitor {
    start: Instant,
    shared: Arc<Mutex<SharedState>>,
    _task: JoinSet<Option<()>>,
}

#[derive(Debug, Default)]
struct SharedState {
    container_ids: Vec<String>,
    /// Their times count from the start of the monitor.
    samples: Vec<LoadSample>,
}

/// The counters of the kernel at one moment.
struct Counters {
    at: Instant,
    cpu: CpuTime,
    processors: u64,
    disk_bytes: u64,
    /// The processor ticks and the bytes of each own process, including the children that it has waited for.
    processes: BTreeMap<i32, (u64, u64)>,
    /// The nanoseconds that each own thread has waited for a processor.
    threads: BTreeMap<String, u64>,
    /// How long a small write took to reach the disk.
    flush: Duration,
}

impl LoadMonitor {
    pub fn start() -> Self {
        let start = Instant::now();
        let shared = Arc::<Mutex<SharedState>>::default();
        Self { start, shared: shared.clone(), _task: JoinSet::from_iter([measure(start, shared)]) }
    }

    /// Counts the processes in these containers as the drill's own.
    pub fn add_containers(&self, ids: impl IntoIterator<Item = String>) {
        self.shared.lock().container_ids.extend(ids);
    }

    /// Returns the measurements from a moment on, with times that count from it.
    pub fn since(&self, start: Instant) -> MachineLoad {
        // At most one of the two is not zero.
        let offset = start - self.start;
        let delay = self.start - start;
        let shared = self.shared.lock();
        let samples =
            shared.samples.iter().filter(|sample| sample.time.end > offset).map(|sample| {
                LoadSample {
                    time: sample.time.start.saturating_sub(offset) + delay
                        ..sample.time.end - offset + delay,
                    ..sample.clone()
                }
            });
        MachineLoad { samples: samples.collect() }
    }
}

async fn measure(start: Instant, shared: Arc<Mutex<SharedState>>) -> Option<()> {
    let file = Arc::new(tempfile::tempfile().ok());
    let mut before: Option<Counters> = None;
    loop {
        let container_ids = shared.lock().container_ids.clone();
        let file = file.clone();
        let now = spawn_blocking(move || Counters::read(&container_ids, Option::as_ref(&file)))
            .await
            .ok()??;
        shared.lock().samples.extend(before.map(|before| now.since(&before, start)));
        before = Some(now);
        sleep(SAMPLE_INTERVAL).await;
    }
}

impl Counters {
    fn read(container_ids: &[String], file: Option<&File>) -> Option<Self> {
        let began = Instant::now();
        let is_flushed = file.is_some_and(|file| {
            file.write_all_at(b"drill", 0).and_then(|()| file.sync_data()).is_ok()
        });
        let flush = if is_flushed { began.elapsed() } else { Duration::ZERO };

        let mut processes = BTreeMap::new();
        let mut threads = BTreeMap::new();
        // A process may end at any time, and is then missing.
        for Stat { pid, comm, utime, stime, cutime, cstime, .. } in own_processes(container_ids) {
            let ticks = utime + stime + (cutime + cstime).unsigned_abs();
            let bytes = Io::from_file(format!("/proc/{pid}/io"))
                .map_or(0, |io| io.read_bytes + io.write_bytes);
            processes.insert(pid, (ticks, bytes));
            if is_docker(&comm) {
                continue;
            }
            for thread in fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten()
            {
                let Ok(stat) = Schedstat::from_file(thread.path().join("schedstat")) else {
                    continue;
                };
                threads.insert(thread.file_name().to_string_lossy().into_owned(), stat.run_delay);
            }
        }

        let kernel = KernelStats::from_file("/proc/stat", &SYSTEM).ok()?;
        let VmStat(memory) = VmStat::from_file("/proc/vmstat").ok()?;
        let disk_kib: i64 = ["pgpgin", "pgpgout"].iter().filter_map(|name| memory.get(*name)).sum();
        Some(Self {
            at: Instant::now(),
            processors: kernel.cpu_time.len().max(1) as u64,
            cpu: kernel.total,
            disk_bytes: disk_kib.unsigned_abs() * 1024,
            processes,
            threads,
            flush,
        })
    }

    fn since(&self, before: &Self, start: Instant) -> LoadSample {
        let mut own_ticks = 0;
        let mut own_bytes = 0;
        for (pid, (ticks, bytes)) in &self.processes {
            let (ticks_before, bytes_before) =
                before.processes.get(pid).copied().unwrap_or_default();
            own_ticks += ticks.saturating_sub(ticks_before);
            own_bytes += bytes.saturating_sub(bytes_before);
        }

        // The hypervisor has given stolen time to other machines, while no process here could run.
        let stolen = self.cpu.steal.unwrap_or(0).saturating_sub(before.cpu.steal.unwrap_or(0));
        let stolen_time =
            Duration::from_millis(stolen * 1000 / SYSTEM.ticks_per_second / self.processors);
        let busy = |cpu: &CpuTime| cpu.user + cpu.nice + cpu.system;
        let waits = self
            .threads
            .iter()
            .filter_map(|(id, waited)| waited.checked_sub(*before.threads.get(id)?));
        let processor = ResourceUse {
            own: own_ticks,
            others: (busy(&self.cpu) + stolen).saturating_sub(busy(&before.cpu) + own_ticks),
            longest_wait: Duration::from_nanos(waits.max().unwrap_or(0)).max(stolen_time),
        };
        let others = self.disk_bytes.saturating_sub(before.disk_bytes + own_bytes);
        let disk = ResourceUse { own: own_bytes, others, longest_wait: self.flush };
        LoadSample { time: before.at - start..self.at - start, processor, disk }
    }
}

fn own_processes(container_ids: &[String]) -> Vec<Stat> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse::<i32>().ok());
    let all =
        Vec::from_iter(pids.filter_map(|pid| Stat::from_file(format!("/proc/{pid}/stat")).ok()));
    let parents = BTreeMap::from_iter(all.iter().map(|stat| (stat.pid, stat.ppid)));

    let me = std::process::id().cast_signed();
    let is_descendant = |pid| {
        std::iter::successors(Some(pid), |pid| parents.get(pid).copied())
            .take(ANCESTORS_MAX)
            .any(|pid| pid == me)
    };
    let is_in_container = |stat: &Stat| {
        let read =
            |name| fs::read_to_string(format!("/proc/{}/{name}", stat.pid)).unwrap_or_default();
        let groups = read("cgroup");
        is_docker(&stat.comm)
            || container_ids.iter().any(|id| groups.contains(id))
            || read("cmdline").ends_with("drill\0companion\0")
    };
    all.into_iter()
        .filter(|stat| {
            is_descendant(stat.pid) || (!container_ids.is_empty() && is_in_container(stat))
        })
        .collect()
}

fn is_docker(program: &str) -> bool {
    DOCKER_PROGRAMS.iter().any(|name| program.starts_with(name))
}

//! Findings for servers that run, but take no part in Raft, usually because of their disks.

use answers::{
    report::StatusReport,
    status::{DatacenterStatus, Health},
    timeline::TimelineSource,
};

use crate::{
    Finding, State, Step, datacenters::leaderless_primary, facts::Facts, lookups::traffic_from,
    wording::name_or_count,
};

pub(crate) fn find(report: &StatusReport) -> Vec<Finding> {
    let mut all = Vec::new();
    for dc in &report.status.datacenters {
        let (full, others): (Vec<_>, Vec<_>) =
            report.raft_failures(&dc.name).into_iter().partition(|server| server.disk_full);
        all.extend([full, others].iter().filter_map(|failures| describe(report, dc, failures)));
    }
    all
}

fn describe(
    report: &StatusReport,
    dc: &DatacenterStatus,
    failures: &[&TimelineSource],
) -> Option<Finding> {
    let first = failures.first()?;
    let name = &dc.name;
    let servers = name_or_count(failures.iter().map(|failure| &*failure.server), "server");
    let cause = match failures.len() {
        _ if !first.disk_full => format!("{servers} cannot store data"),
        1 => format!("the disk of {servers} is full"),
        count => format!("the disks of {count} servers are full"),
    };

    let is_leaderless = *dc.effective_health() == Health::Leaderless;
    let affected = if is_leaderless {
        let writers = format!(
            "Everything that writes in {name}, which has no leader: registrations, health updates, keys and locks fail. \
             DNS and stale reads return the last stored state."
        );
        [writers].into_iter().chain(leaderless_primary(&report.status, dc)).collect()
    } else {
        vec![format!(
            "Nobody, as long as more than half of the servers of {name} work. Otherwise its writes stop."
        )]
    };

    let (up, all) = dc.servers_up();
    Some(Finding {
        code: if first.disk_full { "disk-full" } else { "storage-fails" },
        state: if is_leaderless { State::Critical } else { State::Warning },
        title: format!(
            "{name} {}: {cause}",
            if is_leaderless { "accepts no writes" } else { "is at risk" }
        ),
        evidence: vec![
            format!(
                "Servers running in {name}: {up} of {all}. But {servers} cannot store changes."
            ),
            format!("{} reports: {}", first.server, first.raft_failure.as_ref()?),
        ],
        affected,
        traffic: traffic_from(report, &[name]),
        action: action(first, &servers, dc),
        ..Finding::default()
    })
}

fn action(failure: &TimelineSource, servers: &str, dc: &DatacenterStatus) -> Vec<Step> {
    let mut steps = if failure.disk_full {
        vec![
            Step::say(format!("Free disk space on {servers}.")),
            Step::say(
                "A server recovers by itself within seconds, without a restart. Do not delete its data_dir.",
            ),
        ]
    } else {
        vec![Step::say(format!(
            "Fix the reported error on {servers}. The server's log has the details."
        ))]
    };
    let down = name_or_count(dc.failed_servers().map(|server| &*server.name), "server");
    steps.extend((!down.is_empty()).then(|| Step::say(format!("Also start {down}."))));
    steps
}

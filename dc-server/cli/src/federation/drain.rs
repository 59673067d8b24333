//! `federation drain`, `federation return`: move the lookups of a datacenter to others, and back.

use std::{collections::BTreeSet, time::Duration};

use answers::{
    OpenEnum::Known,
    callers::{CallerList, CallerVerdict},
    drain::{DrainAnswer, DrainStatus},
};
use anyhow::{Context, bail};
use findings::{Step, drains};
use host::log::escape::escape;
use serde_json::Value;
use topology::{
    Datacenter,
    drain::{
        DrainState::{Drained, Draining, Planned, Returned, Returning},
        STEP_PERCENT,
    },
};

use super::{DATE_AND_TIME, datacenter, format_time};
use crate::{
    ArgumentCount, CliCommand, FORMAT, Invocation,
    api_client::ApiClient,
    document::Document,
    import::now_ms,
    response::ReadResponse,
    table::{columns, row},
    terminal::time_left,
    usage_error,
};

/// Exit code if the datacenter cannot be drained, or is not.
const REFUSED: u8 = 2;

/// Exit code of `-wait -callers` if no caller is seen, but the callers of some instances are unknown.
const CALLERS_UNKNOWN: u8 = 3;

/// In how many polls in a row the callers must be unknown. An election or the restart of an agent is over by then.
const UNKNOWN_POLLS: u32 = 10;

/// How often `-wait` reads the status.
const WAIT_INTERVAL: Duration = Duration::from_secs(1);

/// How often `-wait` looks for a drain that was started in another datacenter, and has not arrived yet.
const START_POLLS_MAX: u32 = 5;

/// Maximum number of printed lookups that a datacenter still answers, and of its callers.
const REMAINING_MAX: usize = 25;

/// The flags that start or change a drain.
const VALUES: [&str; 5] = ["over", "expires", "services", "reason", "extend"];
const SWITCHES: [&str; 4] = ["now", "dry-run", "pause", "resume"];

pub(crate) const DRAIN: CliCommand = CliCommand {
    name: "federation drain",
    about: "Move the lookups of a datacenter to others",
    usage: "[options] [DATACENTER]",
    arguments: ArgumentCount::One,
    help: "Moves the lookups of a datacenter to others in steps, for example before maintenance.\n\
           Everything in the datacenter continues to run. Without a name, shows all drains.\n\n    \
           $ % federation drain -over=10m -expires=3h -reason=\"new switches\" dc2\n    \
           $ % federation drain -wait dc2\n\n\
           Each step waits until the instances that receive the lookups still pass. Otherwise the\n\
           drain pauses. When it expires, the lookups return in the same way.\n\n\
           A drain is refused (exit code 2) if it could harm a service. Each rule can be overridden\n\
           by its name, also for one service:\n\n    \
           $ % federation drain -expires=3h -override=primary,nowhere:batch dc2",
    flags: flags! {
        "over=duration" => "How long it takes until all lookups have moved. The default is 10m.",
        "now" => "Move all lookups at once.",
        "expires=duration" => "When the lookups return. Required, at most 72h.",
        "services=names" => "Only these services, separated by commas.",
        "reason=text" => "Why, for the timeline.",
        "override=rules" => "Rules that do not apply, as RULE or RULE:SERVICE, separated by commas.",
        "dry-run" => "Only check whether the datacenter can be drained.",
        "pause" => "Take no further steps.",
        "resume" => "Continue after a pause.",
        "wait" => "Wait until the datacenter answers no lookups. Exits with 2 if the drain pauses or ends.",
        "callers" => "With -wait: also wait until no caller connects to the drained instances, except for accepted callers. \
                      Exits with 3 if the callers of some instances are unknown.",
        "extend=duration" => "Postpone the end.",
        FORMAT,
    },
    ..CliCommand::for_agent(drain)
};

pub(crate) const RETURN: CliCommand = CliCommand {
    name: "federation return",
    about: "Let the lookups of a drained datacenter return",
    usage: "[options] DATACENTER",
    arguments: ArgumentCount::One,
    help: "Lets the lookups of a drained datacenter return in steps. The steps wait until half of\n\
           its services have enough healthy instances. The drain's status shows what is missing.\n\n    \
           $ % federation return -over=10m dc2",
    flags: flags! {
        "over=duration" => "How long it takes until all lookups have returned. By default, as long as the drain.",
        "now" => "End the drain at once, whatever the state of the datacenter.",
        "wait" => "Wait until all lookups have moved back. Exits with 2 if another drain begins.",
        FORMAT,
    },
    ..CliCommand::for_agent(return_lookups)
};

/// What `-wait` waits for.
#[derive(Debug, Clone, Copy)]
enum Goal {
    Drain,
    /// A drain, and then the end of the connections to its instances.
    Callers,
    /// The version is that of the record in which the return has begun.
    Return {
        version: u64,
    },
}

impl Goal {
    /// Tells whether the record has the change. If another datacenter has made the change, it arrives later.
    fn has_begun(self, drain: &DrainStatus) -> bool {
        match self {
            Goal::Drain | Goal::Callers => drain.is_active(),
            Goal::Return { version } => drain.version >= version,
        }
    }

    /// Returns `None` while the wait continues.
    fn exit_code(self, drain: &DrainStatus) -> Option<u8> {
        let code = |is_reached| if is_reached { 0 } else { REFUSED };
        match self {
            Goal::Drain => {
                let is_over = drain.is_paused()
                    || drain.cut_off
                    || !matches!(drain.state, Known(Planned | Draining));
                is_over.then(|| code(drain.state == Drained && !drain.is_paused()))
            }
            Goal::Callers => {
                let are_gone = caller_verdict(drain) == CallerVerdict::NoneSeen;
                Goal::Drain.exit_code(drain).filter(|code| *code == REFUSED || are_gone)
            }
            Goal::Return { .. } => {
                (drain.state != Returning).then(|| code(drain.state == Returned))
            }
        }
    }
}

fn caller_verdict(drain: &DrainStatus) -> CallerVerdict {
    drain.callers.as_ref().map_or(CallerVerdict::Unknown, CallerList::verdict)
}

fn drain(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    if call.args.is_set("callers") && !call.args.is_set("wait") {
        bail!(usage_error(
            "-callers needs -wait. To see the callers, run the command without options."
        ));
    }

    let changes = ["pause", "resume", "wait"].iter().any(|flag| call.args.is_set(flag))
        || call.args.text("extend").is_some();
    let mut query = call.args.parameters(&VALUES);
    query.extend(call.args.values("override").map(|rules| ("override", rules)));
    query.extend(call.args.switches(&SWITCHES));
    let mut client = call.client()?;
    let dc = match call.args.positional.first() {
        Some(dc) => dc.clone(),
        None if changes => active_drain(&mut client)?,
        None if query.is_empty() => return show(call, &mut client),
        None => bail!(usage_error("A single datacenter must be specified.")),
    };
    let waits = call.args.is_set("wait") && !call.args.is_set("dry-run");
    if !(waits && query.is_empty()) {
        let path = format!("/v1/federation/drain/{dc}");
        let (answer, json): (DrainAnswer, _) =
            client.put(&path, &query, "").read_with_json(format!("Error draining {dc}"))?;
        if !waits || answer.drain.is_none() {
            return print_change(call, &answer, &json);
        }
    }
    let goal = if call.args.is_set("callers") { Goal::Callers } else { Goal::Drain };
    wait(call, &mut client, &dc, goal)
}

/// Prints the status of a drain whenever it changes. A terminal shows the steps in its line of progress instead.
fn wait(
    call: &mut Invocation<'_>,
    client: &mut ApiClient,
    dc: &str,
    goal: Goal,
) -> anyhow::Result<()> {
    let mut printed = None;
    let mut last_text = String::new();
    let mut polls = 0;
    let mut unknown_polls = 0;
    loop {
        let (all, json) = drains(client)?;
        let position = all.iter().position(|drain| drain.datacenter.eq_ignore_ascii_case(dc));
        polls += 1;
        let has_begun = position.is_some_and(|at| goal.has_begun(&all[at]));
        if !has_begun && printed.is_none() && polls <= START_POLLS_MAX {
            client.pause(WAIT_INTERVAL);
            continue;
        }
        let position = position.with_context(|| format!("{dc} has no drain"))?;
        let drain = &all[position];
        let is_unknown = drain.state == Drained && caller_verdict(drain) == CallerVerdict::Unknown;
        unknown_polls = if is_unknown { unknown_polls + 1 } else { 0 };
        let outcome =
            goal.exit_code(drain).or((unknown_polls >= UNKNOWN_POLLS).then_some(CALLERS_UNKNOWN));
        let is_over = outcome.is_some();

        // The numbers of connections change all the time.
        let callers = drain.callers.iter().flat_map(|list| &list.seen);
        let callers =
            callers.map(|caller| (caller.service.clone(), caller.address.clone(), caller.accepted));
        let progress = Some((
            drain.state.clone(),
            (!call.io.out.shows_progress()).then_some(drain.share),
            drain.return_waits_for.clone(),
            drain.remaining.clone(),
            drain.unknown.clone(),
            BTreeSet::from_iter(callers),
            drain.callers.as_ref().map(|list| (list.sampling, list.unknown.clone())),
        ));
        let is_json = call.wants_json()?;
        if is_json && is_over {
            call.print_json(&json[position])?;
        } else if !is_json && (is_over || progress != printed) {
            // The headline always, and of the other lines only the new ones.
            let text = describe(drain);
            let is_new = |(number, line): &(usize, &str)| {
                *number == 0 || !last_text.lines().any(|known| known == *line)
            };
            call.print(
                Vec::from_iter(text.lines().enumerate().filter(is_new).map(|(_, line)| line))
                    .join("\n"),
            )?;
            last_text = text;
        }
        if let Some(exit_code) = outcome {
            call.exit_code = exit_code;
            return Ok(());
        }

        printed = progress;
        call.io.out.progress(&progress_line(drain, now_ms()))?;
        client.pause(WAIT_INTERVAL);
    }
}

/// Returns the headline with the time of the remaining steps. For example, at 40 % of a drain over 10 minutes, 12
/// steps of 30 s remain, less the time since the last step.
fn progress_line(drain: &DrainStatus, now_ms: u64) -> String {
    let percent_left =
        if drain.state == Returning { drain.share } else { 100_u8.saturating_sub(drain.share) };
    if percent_left == 0 || drain.return_waits_for.is_some() {
        return headline(drain);
    }

    let time_ms = |percent: u8| drain.over_ms.saturating_mul(u64::from(percent)) / 100;
    let in_step_ms = now_ms.saturating_sub(drain.stepped_ms).min(time_ms(STEP_PERCENT));
    let left = Duration::from_millis(time_ms(percent_left).saturating_sub(in_step_ms));
    format!("{}, {}", headline(drain), time_left(left))
}

fn return_lookups(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    let dc = datacenter(call)?;
    let mut query = call.args.parameters(&["over"]);
    query.extend(call.args.switches(&["now"]));
    let mut client = call.client()?;
    let answer = client.put(&format!("/v1/federation/return/{dc}"), &query, "");
    let (answer, json): (DrainAnswer, _) =
        answer.read_with_json(format!("Error returning the lookups of {dc}"))?;
    match &answer.drain {
        Some(drain) if call.args.is_set("wait") => {
            wait(call, &mut client, dc, Goal::Return { version: drain.version })
        }
        _ => print_change(call, &answer, &json),
    }
}

/// Prints the drain, or why it is refused. `json` is the answer as it was sent.
fn print_change(
    call: &mut Invocation<'_>,
    answer: &DrainAnswer,
    json: &Value,
) -> anyhow::Result<()> {
    if answer.drain.is_none() {
        call.exit_code = REFUSED;
    }
    if call.wants_json()? {
        return call.print_json(json);
    }
    let rows = answer.objections.iter().map(|it| row(["", &it.rule, &it.subject, &it.text]));
    let rows = columns(&rows.collect::<Vec<_>>());
    let Some(drain) = &answer.drain else {
        let advice =
            "Refused. Remove the cause, or override a rule (-override=RULE or RULE:SERVICE):\n";
        return call.show(Document::from(advice) + rows);
    };
    if !answer.objections.is_empty() {
        call.show(Document::from("Overridden:\n") + rows)?;
    }
    if call.args.is_set("dry-run") {
        let progress = describe_progress(drain);
        return call
            .print(format!("The drain would be accepted. Nothing was changed.\n{progress}"));
    }
    call.print(describe(drain))
}

/// Returns the name of the only datacenter that is drained.
fn active_drain(client: &mut ApiClient) -> anyhow::Result<String> {
    let (mut drains, _) = drains(client)?;
    drains.retain(DrainStatus::is_active);
    match drains.as_slice() {
        [drain] => Ok(drain.datacenter.clone()),
        [] => bail!("No datacenter is drained"),
        _ => bail!("Several datacenters are drained: specify one"),
    }
}

/// Returns the last drain of each datacenter, and the same list as it was sent.
pub(super) fn drains(client: &mut ApiClient) -> anyhow::Result<(Vec<DrainStatus>, Value)> {
    client.get("/v1/federation/drain", &[]).read_with_json("Error reading the drains")
}

fn show(call: &mut Invocation<'_>, client: &mut ApiClient) -> anyhow::Result<()> {
    let (drains, json) = drains(client)?;
    if call.wants_json()? {
        return call.print_json(&json);
    }
    call.print(describe_active(&drains))
}

pub(super) fn describe_active(drains: &[DrainStatus]) -> String {
    let active: Vec<String> =
        drains.iter().filter(|drain| drain.is_active()).map(describe).collect();
    if active.is_empty() { "No datacenter is drained".to_owned() } else { active.join("\n\n") }
}

/// Returns the first line of a status, such as `dc2: draining, the drain is at 40 %`.
fn headline(drain: &DrainStatus) -> String {
    let DrainStatus { datacenter: dc, share, .. } = drain;
    let kind = if drain.practice.is_some() { " (practice)" } else { "" };
    let (state, progress) = match (&drain.state, drain.remaining_count) {
        _ if drain.cut_off => ("unreachable", "all steps of its drain were taken"),
        (_, 0) if drain.unconfirmed => {
            ("unconfirmed", "all steps are taken, but not all datacenters have answered")
        }
        (Known(Drained), 1..) => ("drained", "except for accepted lookups"),
        (Known(Draining), 1..) => ("draining", "all steps are taken, but it still answers lookups"),
        (Known(Draining), 0) if *share == 100 => {
            ("draining", "all steps are taken, but not confirmed")
        }
        // The first step may already be taken when the answer to a start arrives.
        (Known(Planned), _) if !drain.is_paused() => ("planned", "the drain starts at 0 %"),
        // Remote callers move before local ones, so the progress is not a share of all lookups.
        (state @ Known(Draining | Returning), _) => {
            return format!("{dc}: {state}{kind}, the drain is at {share} %");
        }
        (state, _) => {
            let lookups =
                if drain.services.is_empty() { "its lookups" } else { "the drain's lookups" };
            return format!(
                "{dc}: {state}{kind}, {share} % of {lookups} are answered by other datacenters"
            );
        }
    };
    format!("{dc}: {state}{kind}, {progress}")
}

/// Returns the progress of a drain, and what the operator has to do.
fn describe(drain: &DrainStatus) -> String {
    let progress = describe_progress(drain);
    let steps = Vec::from_iter(drains::action(drain).iter().map(Step::to_string));
    if !drain.is_active() || steps.is_empty() {
        return progress;
    }
    format!("{progress}\n  what to do: {}", escape(&steps.join(" ")))
}

fn describe_progress(drain: &DrainStatus) -> String {
    let mut lines = vec![headline(drain)];
    let mut add = |label: &str, value: &str| {
        if !value.is_empty() {
            lines.push(format!("  {label}: {}", escape(value)));
        }
    };
    let names = |all: &[Datacenter]| Vec::from_iter(all.iter().map(Datacenter::as_str)).join(", ");
    add("paused", &drain.paused);
    add("still has the leader of", &names(&drain.leader_of));
    let listed = drain.remaining.iter().take(REMAINING_MAX);
    for lookup in listed.clone() {
        let label = if lookup.accepted { "accepted" } else { "still answers" };
        add(label, &format!("{}: {}", lookup.name(), lookup.reason));
    }
    if let Some(more @ 1..) = drain.remaining_count.checked_sub(listed.len()) {
        add("not shown", &format!("{more} more"));
    }
    if let Some(obstacle) = &drain.return_waits_for {
        add("return waits", obstacle);
    } else if let Some(expires_ms) = drain.expires_ms {
        add("expires", &format_time(expires_ms, DATE_AND_TIME));
    }
    add("services", &drain.services.join(", "));
    add("reason", &drain.reason);
    if drain.state == Drained {
        let lookups = drain.last_lookup_ms.map_or_else(
            || "none recorded during the drain".to_owned(),
            |age| format!("last answered with its instances {} s ago", age / 1000),
        );
        add("lookups", &lookups);
    }
    if let Some(open) = drain.open_connections {
        let rate = drain.rate.unwrap_or_default();
        let text =
            format!("{open} through proxies, {rate:.1} new connections or requests per second");
        add("open connections", &text);
    } else if drain.state == Drained && drain.callers.is_none() {
        add("open connections", "unknown");
    }
    for (label, text) in drain.callers.iter().flat_map(|list| list.lines(REMAINING_MAX)) {
        add(label, &text);
    }
    add("no answer from", &names(&drain.unknown));
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_has_the_time_of_the_remaining_steps() {
        let line = |state, now_ms| {
            let drain = DrainStatus {
                datacenter: "dc2".to_owned(),
                state: Known(state),
                share: 40,
                over_ms: 600_000,
                ..DrainStatus::default()
            };
            progress_line(&drain, now_ms)
        };
        assert_eq!(line(Draining, 10_000), "dc2: draining, the drain is at 40 %, 5m50s left");
        assert_eq!(line(Returning, 10_000), "dc2: returning, the drain is at 40 %, 3m50s left");
        assert!(line(Draining, 900_000).ends_with("5m30s left"), "a late step is still to come");
    }
}

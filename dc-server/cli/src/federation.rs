//! `federation`: inspect and manage WAN federation.

pub(super) mod diagnose;
pub(super) mod drain;
pub(super) mod ready;
pub(super) mod status;
pub(super) mod timeline;

use std::io::Write;

use answers::promotion::LeftBehind;
use anyhow::Context;
use findings::membership::missing_primary;
use time::{OffsetDateTime, format_description::BorrowedFormatItem, macros::format_description};

use super::{
    ApiClient, ArgumentCount, CliCommand, Invocation, response::ReadResponse, usage_error,
};

const DATE_AND_TIME: &[BorrowedFormatItem<'_>] =
    format_description!("[year]-[month]-[day] [hour]:[minute]:[second] UTC");

pub(super) const PROMOTE: CliCommand = CliCommand {
    name: "federation promote",
    about: "Make a datacenter the primary one",
    usage: "[options] DATACENTER",
    arguments: ArgumentCount::One,
    help: "Makes a datacenter the primary one, which writes configuration entries and ACLs for all\n\
           datacenters. All servers follow it without a restart, and so does a former primary that\n\
           returns.\n\n    $ % federation promote dc2\n\n\
           Hand over from a primary that is still reachable. It first stops accepting changes, so\n\
           that none is lost:\n\n    \
           $ % federation promote -force dc2\n\n\
           The command first lists what does not move to the new primary, such as auth methods.",
    flags: flags! {
        "dry-run" => "Only list what would not move to the datacenter.",
        "force" => "Replace the current primary even if it is reachable.",
    },
    ..CliCommand::for_agent(promote)
};

fn promote(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    let dc = datacenter(call)?;
    let mut client = call.client()?;
    let left = left_behind(&mut client, dc).map(|findings| describe_left_behind(&findings, dc));
    if call.args.is_set("dry-run") {
        return call.print(
            left?.unwrap_or_else(|| format!("A promotion of {dc} would leave no records behind.")),
        );
    }
    // The primary may be lost, so nothing here prevents the promotion.
    if let Some(text) = left.unwrap_or_else(|error| Some(error.to_string())) {
        call.print(format!("{text}\n"))?;
    }
    client
        .put(&format!("/v1/federation/promote/{dc}"), &call.args.switches(&["force"]), "")
        .read_body("Error promoting the datacenter")?;
    call.print(format!(
        "{dc} is now the primary datacenter for configuration entries and ACLs.\n\
         Running servers follow it. Set primary_datacenter = {dc:?} in the configuration of new servers."
    ))
}

/// Returns what does not move to a primary datacenter.
fn left_behind(client: &mut ApiClient, dc: &str) -> anyhow::Result<Vec<LeftBehind>> {
    let failed = format!("Could not check what does not move to {dc}");
    client.get(&format!("/v1/federation/promote/{dc}"), &[]).read_json(failed)
}

/// Returns `None` if there are no findings.
fn describe_left_behind(findings: &[LeftBehind], dc: &str) -> Option<String> {
    let lines: Vec<String> = findings.iter().map(|it| format!("\n  - {}", it.text)).collect();
    (!lines.is_empty()).then(|| format!("What does not move to {dc}:{}", lines.concat()))
}

pub(super) const REMOVE: CliCommand = CliCommand {
    name: "federation remove",
    about: "Remove a datacenter, or allow it to rejoin",
    usage: "[options] DATACENTER",
    arguments: ArgumentCount::One,
    help: "Removes a lost or left datacenter from the federation. All other datacenters forget\n\
           its servers and reject them until this is undone, also after restarts.\n\n    \
           $ % federation remove dc2\n\nAllow the datacenter to rejoin:\n\n    \
           $ % federation remove -undo dc2",
    flags: flags! {
        "force" => "Remove the datacenter even if it is reachable or unknown.",
        "undo" => "Allow the datacenter to rejoin.",
    },
    ..CliCommand::for_agent(remove)
};

fn remove(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    let dc = datacenter(call)?;
    let mut client = call.client()?;
    client
        .put(&format!("/v1/federation/remove/{dc}"), &call.args.switches(&["force", "undo"]), "")
        .read_body("Error removing the datacenter")?;
    let outcome =
        if call.args.is_set("undo") { "can rejoin the federation" } else { "was removed" };
    call.print(format!("{dc} {outcome}"))?;

    // The command has succeeded, even if the token may not read the status.
    let status = client.get("/v1/federation/status", &[]).read_json("Error retrieving the status");
    if let Some(finding) = status.ok().as_ref().and_then(missing_primary) {
        let warning = crate::status::brief(call, &finding);
        writeln!(call.io.err, "{warning}")?;
    }
    Ok(())
}

fn datacenter<'a>(call: &Invocation<'a>) -> anyhow::Result<&'a String> {
    let missing = "A single datacenter must be specified.";
    call.args.positional.first().context(usage_error(missing))
}

/// Formats a number of milliseconds since 1970 in UTC.
fn format_time(millis: impl Into<i128>, format: &[BorrowedFormatItem<'_>]) -> String {
    let nanos = millis.into() * 1_000_000;
    let time = OffsetDateTime::from_unix_timestamp_nanos(nanos).ok();
    time.and_then(|time| time.format(format).ok()).unwrap_or_else(|| "?".to_owned())
}

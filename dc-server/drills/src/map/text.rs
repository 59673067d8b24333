//! Draws a topology plan for terminals with 80 columns: a box for each datacenter, followed by
//! links and services.

use std::{fmt::Write, iter};

use textwrap::{Options, WordSplitter};
use topology::{
    link::LinkQuality,
    name::Datacenter,
    plan::{PlannedFailover, PlannedService, TopologyPlan},
};

use super::{MapLink, contents, links, most_common};
use crate::wording::{join, truncated};

/// Width of the terminal.
const COLUMNS: usize = 80;

/// Maximum number of datacenters that are drawn as boxes; more are listed as a table.
const BOXES_MAX: usize = 8;

/// Characters per line of a box; three boxes fit side by side.
const LINE_LEN_MAX: usize = 20;

/// Maximum number of datacenters that are listed by name; more are only counted.
const NAMED_MAX: usize = 4;

pub fn draw(plan: &TopologyPlan) -> String {
    let datacenters = if plan.datacenters.len() <= BOXES_MAX { boxes(plan) } else { table(plan) };
    datacenters + &link_list(plan) + &service_list(plan)
}

fn boxes(plan: &TopologyPlan) -> String {
    let mut out = String::new();
    // Four boxes are drawn as two rows of two.
    let columns = if plan.datacenters.len() == 4 { 2 } else { 3 };
    for row in plan.datacenters.chunks(columns) {
        let all: Vec<Vec<String>> =
            row.iter().map(|datacenter| contents(plan, datacenter)).collect();
        let height = all.iter().map(Vec::len).max().unwrap_or_default();
        let framed =
            row.iter().zip(&all).map(|(datacenter, lines)| framed(&datacenter.name, lines, height));
        let framed: Vec<Vec<String>> = framed.collect();
        for nth in 0..height + 2 {
            let _ = writeln!(out, "{}", join(framed.iter().map(|lines| &lines[nth]), "  "));
        }
    }
    out
}

/// Draws a box around `height` lines.
fn framed(name: &Datacenter, lines: &[String], height: usize) -> Vec<String> {
    let title = truncated(name.as_str(), LINE_LEN_MAX);
    let rest = "─".repeat(LINE_LEN_MAX - title.chars().count());
    let lines = lines.iter().map(String::as_str).chain(iter::repeat("")).take(height);
    let inside = lines.map(|line| format!("│ {:<LINE_LEN_MAX$} │", truncated(line, LINE_LEN_MAX)));
    iter::once(format!("┌ {title} {rest}┐"))
        .chain(inside)
        .chain([format!("└{}┘", "─".repeat(LINE_LEN_MAX + 2))])
        .collect()
}

fn table(plan: &TopologyPlan) -> String {
    let mut out = format!(
        "{:<20} {:>8} {:>8} {:>8} {:>9}\n",
        "Datacenter", "Servers", "Clients", "Gateways", "Instances"
    );
    for datacenter in &plan.datacenters {
        let running = plan.services.iter().filter(|it| it.datacenters.contains(&datacenter.name));
        let instances: u16 = running.map(|service| service.instances).sum();
        let _ = writeln!(
            out,
            "{:<20} {:>8} {:>8} {:>8} {instances:>9}",
            datacenter.name, datacenter.servers, datacenter.clients, datacenter.gateways
        );
    }
    if let Some(primary) = &plan.primary {
        let _ = writeln!(out, "\nPrimary datacenter: {primary}");
    }
    out
}

/// Lists the link qualities; the most common one is listed once.
fn link_list(plan: &TopologyPlan) -> String {
    let links = links(plan);
    if links.is_empty() {
        return String::new();
    }
    let common_quality = most_common(&links);
    let named = links.iter().flat_map(directions).filter(|(_, quality)| *quality != common_quality);
    let mut rows: Vec<(String, LinkQuality)> = named.collect();
    rows.push((if rows.is_empty() { "all" } else { "all others" }.to_owned(), common_quality));
    let width =
        rows.iter().map(|(direction, _)| direction.chars().count()).max().unwrap_or_default();
    let rows =
        rows.iter().map(|(direction, quality)| format!("  {direction:<width$}  {quality}\n"));
    format!("\nLinks\n{}", rows.collect::<String>())
}

fn directions(link: &MapLink<'_>) -> Vec<(String, LinkQuality)> {
    let MapLink { one, other, forward, backward } = link;
    if forward == backward {
        vec![(format!("{one} ◀─▶ {other}"), *forward)]
    } else {
        vec![(format!("{one} ──▶ {other}"), *forward), (format!("{other} ──▶ {one}"), *backward)]
    }
}

fn service_list(plan: &TopologyPlan) -> String {
    if plan.services.is_empty() {
        return String::new();
    }
    let width = plan.services.iter().map(|service| service.name.len()).max().unwrap_or_default();
    let rows = plan.services.iter().map(|service| {
        let head = format!("  {:<width$}  ", service.name);
        wrapped(&head, &describe_service(service, plan.datacenters.len()))
    });
    format!("\nServices\n{}", rows.collect::<String>())
}

/// Describes where a service runs and its failover.
fn describe_service(service: &PlannedService, datacenters: usize) -> String {
    let PlannedService { datacenters: at, instances, failover, .. } = service;
    let location = match at.len() {
        1 => format!("in {}", join(at, ", ")),
        all if all == datacenters => "in every datacenter".to_owned(),
        some if some > NAMED_MAX => format!("in {some} datacenters"),
        _ => format!("in {}", join(at, ", ")),
    };
    let count = match instances {
        1 => String::new(),
        count => format!("{count} instances "),
    };
    let failover = match failover {
        PlannedFailover::None => "no failover".to_owned(),
        PlannedFailover::Nearest => "failover to the nearest".to_owned(),
        PlannedFailover::To(order) => format!("failover to {}", join(order, ", ")),
    };
    format!("{count}{location}, {failover}")
}

/// Wraps a text behind a label.
fn wrapped(head: &str, text: &str) -> String {
    let indent = " ".repeat(head.chars().count());
    let options =
        Options::new(COLUMNS).word_splitter(WordSplitter::NoHyphenation).break_words(false);
    textwrap::fill(text, options.initial_indent(head).subsequent_indent(&indent)) + "\n"
}

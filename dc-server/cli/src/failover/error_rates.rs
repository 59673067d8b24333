//! The requests and errors that proxies report, as `failover status` shows them.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::Write,
};

use answers::{
    error_rates::{ErrorRate, ErrorRates},
    forecast::UnreachableDatacenter,
};
use serde_json::Value;

use crate::{
    Invocation,
    api_client::ApiClient,
    document::Document,
    response::ReadResponse,
    table::{self, known},
};

/// Number of rows below the status.
const HIGHEST_SHOWN: usize = 15;

pub(super) fn print_all(call: &mut Invocation<'_>, client: &mut ApiClient) -> anyhow::Result<()> {
    let (answer, json) = fetch(call, client, &[])?;
    match &*answer.rates {
        _ if call.wants_json()? => call.print_json(&json)?,
        [] => call.print("No requests were reported")?,
        rates => call.show(format_rates(&answer, rates))?,
    }
    for UnreachableDatacenter { datacenter, reason } in &answer.unknown {
        writeln!(
            call.io.err,
            "No response from {datacenter}, its error rates are unknown: {reason}"
        )?;
    }
    Ok(())
}

/// Returns no rates if they cannot be read.
pub(super) fn available(call: &Invocation<'_>, client: &mut ApiClient) -> ErrorRates {
    let has_leader =
        client.get("/v1/status/leader", &[]).read_json::<String>("").is_ok_and(|it| !it.is_empty());
    let parameters: &[_] = if has_leader { &[] } else { &[("stale", "")] };
    let (answer, _) = fetch(call, client, parameters).unwrap_or_default();
    answer
}

/// Returns `None` without reports.
pub(super) fn format_highest(answer: &ErrorRates) -> Option<Document> {
    let (highest, others) = answer.rates.split_at(answer.rates.len().min(HIGHEST_SHOWN));
    let table = (!highest.is_empty()).then(|| format_rates(answer, highest))?;
    Some(match others.len() {
        0 => table,
        count => table + format!("\nand {count} more (-errors)"),
    })
}

fn fetch(
    call: &Invocation<'_>,
    client: &mut ApiClient,
    parameters: &[(&str, &str)],
) -> anyhow::Result<(ErrorRates, Value)> {
    let query = [parameters, &call.args.parameters(&["service"])].concat();
    let response = client.get("/v1/federation/failover/errors", &query);
    response.read_with_json("Error reading the error rates")
}

fn format_rates(answer: &ErrorRates, rates: &[ErrorRate]) -> Document {
    let reporter = |rate: &&ErrorRate| match &rate.callers {
        Some(dc) => format!("callers in {dc}"),
        None => "instances".to_owned(),
    };
    let percent = |rate: &ErrorRate| (rate.requests > 0).then(|| rate.percent());
    let table = table::format(
        rates,
        &[
            ("Service", &|rate| rate.service.to_string()),
            ("Answered by", &|rate| rate.datacenter.to_string()),
            ("Reported by", &reporter),
            ("Requests", &|rate| rate.requests.to_string()),
            ("Errors", &|rate| known(percent(rate), |percent| format!("{percent:.1} %"))),
            ("Latency", &|rate| known(rate.latency_ms, |latency| format!("{latency} ms"))),
            ("Action", &|rate| known(rate.action.as_ref(), String::clone)),
        ],
    );

    let mut gaps: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for rate in rates {
        if let Some(gap) = &rate.not_checked {
            gaps.entry(gap).or_default().insert(&rate.service);
        }
    }
    let mut text =
        Document::from(format!("Requests in the last {} s:\n", answer.window_seconds)) + table;
    for (gap, services) in gaps {
        text = text + format!("\nNot checked for {}: {gap}", Vec::from_iter(services).join(", "));
    }
    text
}

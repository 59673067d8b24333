//! The requests and errors that proxies report, as `failover status` shows them.

use std::io::Write;

use serde_json::Value;

use super::EMPTY_CELL;
use crate::{
    Invocation,
    api_client::ApiClient,
    response::{ReadResponse, list, text},
    table::{columns, row},
};

/// Number of rows below the status.
const HIGHEST_SHOWN: usize = 15;

pub(super) fn print_all(call: &mut Invocation<'_>, client: &mut ApiClient) -> anyhow::Result<()> {
    let answer = fetch(call, client, &[])?;
    match list(&answer, "Rates") {
        _ if call.wants_json()? => call.print_json(&answer)?,
        [] => call.print("No requests were reported")?,
        rates => call.print(format_rates(&answer, rates))?,
    }
    for unknown in list(&answer, "Unknown") {
        let (dc, reason) = (text(unknown, "Datacenter"), text(unknown, "Reason"));
        writeln!(call.io.err, "No response from {dc}, its error rates are unknown: {reason}")?;
    }
    Ok(())
}

/// Prints nothing without reports. Agents of earlier versions and datacenters without a leader have none.
pub(super) fn print_highest(
    call: &mut Invocation<'_>,
    client: &mut ApiClient,
) -> anyhow::Result<()> {
    let has_leader =
        client.get("/v1/status/leader", &[]).read_json::<String>("").is_ok_and(|it| !it.is_empty());
    let parameters: &[_] = if has_leader { &[] } else { &[("stale", "")] };
    let answer = fetch(call, client, parameters).unwrap_or_default();
    let rates = list(&answer, "Rates");
    if !rates.is_empty() {
        call.print(format!(
            "\n{}",
            format_rates(&answer, &rates[..rates.len().min(HIGHEST_SHOWN)])
        ))?;
    }
    if rates.len() > HIGHEST_SHOWN {
        call.print(format!("and {} more (-errors)", rates.len() - HIGHEST_SHOWN))?;
    }
    Ok(())
}

fn fetch(
    call: &Invocation<'_>,
    client: &mut ApiClient,
    parameters: &[(&str, &str)],
) -> anyhow::Result<Value> {
    let mut query = parameters.to_vec();
    query.extend(call.args.parameters(&["service"]));
    client.get("/v1/federation/failover/errors", &query).read_json("Error reading the error rates")
}

fn format_rates(answer: &Value, rates: &[Value]) -> String {
    let mut rows = vec![row([
        "Service",
        "Answered by",
        "Reported by",
        "Requests",
        "Errors",
        "Latency",
        "Action",
    ])];
    for rate in rates {
        let [requests, errors] =
            ["Requests", "Errors"].map(|field| rate[field].as_f64().unwrap_or_default());
        let percent = (requests > 0.0).then(|| format!("{:.1} %", 100.0 * errors / requests));
        let latency = rate["LatencyMs"].as_f64().map(|latency| format!("{latency} ms"));
        let callers = rate["Callers"].as_str().map(|dc| format!("callers in {dc}"));
        rows.push(row([
            text(rate, "Service"),
            text(rate, "Datacenter"),
            callers.as_deref().unwrap_or("instances"),
            &requests.to_string(),
            percent.as_deref().unwrap_or(EMPTY_CELL),
            latency.as_deref().unwrap_or(EMPTY_CELL),
            rate["Action"].as_str().unwrap_or(EMPTY_CELL),
        ]));
    }
    format!("Requests in the last {} s:\n{}", answer["WindowSeconds"], columns(&rows))
}

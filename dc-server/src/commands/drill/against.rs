//! `causeway drill run -against`: monitors an existing federation while its operator injects
//! faults.

use std::{collections::BTreeMap, env, net::SocketAddr, time::Duration};

use anyhow::{Context, bail};
use cli::{
    api_client::{self, token},
    interrupt::Interrupt,
};
use drills::{
    drill::{summary, workload::DrillTargets},
    external,
    http_client::HttpClient,
    processes::progress::ProgressReporter,
    report::DrillReport,
    wording::join,
};
use tokio::time::{Instant, sleep};

use super::{DrillContext, MINUTES_MAX, minutes};
use crate::commands::progress::Countdown;

/// An existing federation on which the clients of a drill may run.
pub(super) struct ExternalFederation {
    pub(super) http: HttpClient,
    /// In the order of the URLs.
    pub(super) agents: Vec<SocketAddr>,
    urls: String,
    pub(super) targets: DrillTargets,
}

/// Runs the client workload until Ctrl-C or the end of the duration.
pub(super) async fn watch(
    context: &DrillContext<'_>,
    urls: &[&str],
    interrupt: &mut Interrupt,
) -> anyhow::Result<DrillReport> {
    let minutes_max = minutes(context.args)?.unwrap_or(MINUTES_MAX);
    let federation = discover(context, urls).await?;
    context.progress.step(&format!(
        "inject faults now and clear them again; press Ctrl-C to stop and print the report (stops after {minutes_max} minutes)"
    ));
    let about = "Effects of external faults on the clients of a federation";
    let duration = Duration::from_secs(60 * minutes_max);
    monitor(context, &federation, ("against", about), interrupt, duration, sleep(duration)).await
}

/// Returns a client with the token and the certificates of the command, and the addresses of agents.
pub(super) async fn connect(
    context: &DrillContext<'_>,
    urls: &[&str],
) -> anyhow::Result<(HttpClient, Vec<SocketAddr>)> {
    let variables = env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
    let variables = BTreeMap::from_iter(variables);
    let token = token::read(context.args, |name| variables.get(name).cloned())?;

    let http = HttpClient::new();
    let mut agents = Vec::new();
    for url in urls {
        let mut variables = variables.clone();
        // The scheme of -against wins over the environment.
        if url.starts_with("http://") && context.args.value("against").is_some() {
            variables.remove("CONSUL_HTTP_SSL");
        }
        let url = with_port(url);
        let address = resolve(&url).await.with_context(|| format!("the agent at {url}"))?;
        variables.insert("CONSUL_HTTP_ADDR".to_owned(), url);
        http.configure(address, api_client::connection(context.args, &variables, token.clone())?);
        agents.push(address);
    }
    Ok((http, agents))
}

/// Asks the agents about their federation, and makes sure that the clients can run.
pub(super) async fn discover(
    context: &DrillContext<'_>,
    urls: &[&str],
) -> anyhow::Result<ExternalFederation> {
    let (http, agents) = connect(context, urls).await?;
    let targets = external::discover(&http, &agents).await?;
    external::check_access(&http, &targets).await?;
    Ok(ExternalFederation { http, agents, urls: urls.join(" "), targets })
}

/// Runs the client workload until `end` or Ctrl-C. The line of progress counts down from `expected`.
pub(super) async fn monitor(
    context: &DrillContext<'_>,
    federation: &ExternalFederation,
    (name, about): (&str, &str),
    interrupt: &mut Interrupt,
    expected: Duration,
    end: impl Future<Output = ()>,
) -> anyhow::Result<DrillReport> {
    let ExternalFederation { http, urls, targets, .. } = federation;
    let environment = describe_targets(targets);
    context.progress.step(&format!("monitoring {environment}"));
    let header =
        DrillReport { plan: urls.clone(), environment, ..context.report_header(name, about) };
    let end = async {
        tokio::select! {
            () = interrupt.wait() => (),
            () = end => (),
        }
    };
    let progress = Countdown { progress: &context.progress, end: Instant::now() + expected };
    let history = external::observe(http, targets, &progress, end).await;
    tokio::select! {
        biased;
        () = interrupt.wait() => context.progress.step(
            "interrupted again: keys below drill/ and instances of drill-visitor were not removed"
        ),
        remaining = external::remove_test_data(http, targets) => if !remaining.is_empty() {
            context.progress.step(&format!("could not remove: {}", remaining.join(", ")));
        },
    }
    Ok(summary::report(header, &history))
}

/// Adds the usual port to a URL that has none.
fn with_port(url: &str) -> String {
    let url = url.trim_end_matches('/');
    match url.split_once("://").unwrap_or(("http", url)) {
        (scheme, host) if scheme == "unix" || (host.contains(':') && !host.ends_with(']')) => {
            url.to_owned()
        }
        ("https", _) => format!("{url}:443"),
        _ => format!("{url}:8500"),
    }
}

async fn resolve(url: &str) -> anyhow::Result<SocketAddr> {
    let (scheme, address) = url.split_once("://").unwrap_or(("http", url));
    if scheme == "unix" {
        bail!("a drill cannot use a Unix socket: set -against to an http:// or https:// address");
    }
    let mut addresses =
        tokio::net::lookup_host(address).await.context("cannot resolve the address")?;
    addresses.next().context("cannot resolve the address")
}

fn describe_targets(targets: &DrillTargets) -> String {
    let agents = join(targets.agents.iter().map(|agent| &agent.label), ", ");
    let datacenters = join(targets.datacenters(), ", ");
    let services = match targets.services.len() {
        0 => "no services".to_owned(),
        _ => join(targets.services.keys(), ", "),
    };
    format!("{datacenters} through {agents}; services: {services}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn agent_urls_are_resolved() {
        let at = |url| async move { resolve(&with_port(url)).await.map(|at| at.to_string()) };
        assert_eq!(at("http://127.0.0.1:8501/").await.unwrap(), "127.0.0.1:8501");
        assert_eq!(at("127.0.0.1").await.unwrap(), "127.0.0.1:8500");
        assert_eq!(at("https://127.0.0.1").await.unwrap(), "127.0.0.1:443");
        assert!(at("http://:x").await.is_err());
    }
}

//! `causeway drill run -against`: monitors an existing federation while its operator injects
//! faults.

use std::{env, net::SocketAddr, time::Duration};

use anyhow::{Context, bail};
use cli::{api_client::token, interrupt::Interrupt};
use drills::{
    drill::{
        external,
        summary::{self, RunMetadata},
        workload::DrillTargets,
    },
    http_client::HttpClient,
    processes::progress::ProgressReporter,
    report::DrillReport,
};
use tokio::time::sleep;

use super::{DrillContext, MINUTES_MAX, minutes};

/// Runs the client workload until Ctrl-C or the end of the duration.
pub(super) async fn watch(
    context: &DrillContext<'_>,
    urls: &[&str],
    interrupt: &mut Interrupt,
) -> anyhow::Result<DrillReport> {
    let minutes_max = minutes(context.args)?.unwrap_or(MINUTES_MAX);
    context.progress.step(&format!(
        "inject faults now and clear them again; press Ctrl-C to stop and print the report (stops after {minutes_max} minutes)"
    ));
    let about = "Effects of external faults on the clients of a federation";
    let end = sleep(Duration::from_secs(60 * minutes_max));
    monitor(context, urls, ("against", about), interrupt, end).await
}

/// Returns a client with the token of the command, and the addresses of agents.
pub(super) async fn connect(
    context: &DrillContext<'_>,
    urls: &[&str],
) -> anyhow::Result<(HttpClient, Vec<SocketAddr>)> {
    let mut agents = Vec::new();
    for url in urls {
        agents.push(resolve(url).await?);
    }
    let token = token::read(context.args, |name| env::var_os(name)?.into_string().ok())?;
    Ok((HttpClient::new().with_token(token), agents))
}

/// Runs the client workload until `end` or Ctrl-C.
pub(super) async fn monitor(
    context: &DrillContext<'_>,
    urls: &[&str],
    (name, about): (&str, &str),
    interrupt: &mut Interrupt,
    end: impl Future<Output = ()>,
) -> anyhow::Result<DrillReport> {
    let (http, agents) = connect(context, urls).await?;
    let targets = external::discover(&http, &agents).await?;
    let targets_text = describe_targets(&targets);
    let now = time::OffsetDateTime::now_utc();
    let metadata = RunMetadata {
        drill: name.to_owned(),
        about: about.to_owned(),
        plan: urls.join(" "),
        environment: targets_text.clone(),
        began: now.format(&time::format_description::well_known::Rfc3339)?,
        seed: context.seed,
    };
    context.progress.step(&format!("monitoring {targets_text}"));
    let end = async {
        tokio::select! {
            () = interrupt.wait() => (),
            () = end => (),
        }
    };
    let observed = external::observe(&http, &targets, &context.progress, end).await;
    // Do not remove keys that belong to another drill.
    let history = observed?;
    tokio::select! {
        biased;
        () = interrupt.wait() => context.progress.step(
            "interrupted again: keys below drill/ and instances of drill-visitor were not removed"
        ),
        remaining = external::remove_test_data(&http, &targets) => if !remaining.is_empty() {
            context.progress.step(&format!("could not remove: {}", remaining.join(", ")));
        },
    }
    Ok(summary::report(metadata, &history))
}

/// Resolves the address of an agent given as `http://host:port`.
async fn resolve(url: &str) -> anyhow::Result<SocketAddr> {
    if url.starts_with("https://") {
        bail!("-against={url}: TLS is not supported: use an http:// address");
    }
    let address = url.strip_prefix("http://").unwrap_or(url).trim_end_matches('/');
    let address =
        if address.contains(':') { address.to_owned() } else { format!("{address}:8500") };
    let addresses = tokio::net::lookup_host(&address).await;
    let mut addresses =
        addresses.with_context(|| format!("-against={url}: cannot resolve the address"))?;
    addresses.next().with_context(|| format!("-against={url}: cannot resolve the address"))
}

fn describe_targets(targets: &DrillTargets) -> String {
    let names = |all: Vec<String>| all.join(", ");
    let agents = names(targets.agents.iter().map(|entry| entry.label.clone()).collect());
    let datacenters = names(targets.datacenters().iter().map(ToString::to_string).collect());
    let services = match targets.services.len() {
        0 => "no services".to_owned(),
        _ => names(targets.services.keys().map(ToString::to_string).collect()),
    };
    format!("{datacenters} through {agents}; services: {services}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn agent_urls_are_resolved() {
        let at = |url| async move { resolve(url).await.map(|at| at.to_string()) };
        assert_eq!(at("http://127.0.0.1:8501/").await.unwrap(), "127.0.0.1:8501");
        assert_eq!(at("127.0.0.1").await.unwrap(), "127.0.0.1:8500");
        assert!(at("https://127.0.0.1:8501").await.is_err());
        assert!(at("http://:x").await.is_err());
    }
}

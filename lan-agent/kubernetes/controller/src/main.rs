//! `causeway-controller` connects the Services of a Kubernetes cluster to Causeway's HTTP API.
//!
//! The crate `decisions` says what to write; this program observes and writes. The replica that holds
//! the [`lease`] runs the [`supervisor`], which starts a [`worker`] for each annotated Service. The
//! other commands are steps of the Helm chart.
//!
//! The controller stores nothing. While no replica runs, all Services keep their present endpoints.

mod acl;
mod catalog;
mod causeway;
mod config;
mod context;
mod error;
mod events;
mod kubernetes;
mod lease;
mod lookups;
mod metrics;
mod policies;
mod renewal;
mod resolver;
mod secrets;
mod supervisor;
mod watches;
mod worker;

use std::{env, fs, path::Path, sync::Arc, time::Duration};

use anyhow::{Context as _, Result, bail};
use decisions::cluster::Scope;
use serde_json::{Value, json};
use tokio::{
    net::TcpListener,
    signal::unix::{SignalKind, signal},
    time::timeout,
};
use tracing::{Level, info, warn};
use tracing_subscriber::{filter::Targets, layer::SubscriberExt, util::SubscriberInitExt};

use crate::{
    causeway::Causeway, config::Config, context::Context, kubernetes::Kubernetes, lease::Election,
    supervisor::Supervisor,
};

const USAGE: &str = "Usage: causeway-controller COMMAND

  run CONFIG POD ADDRESS         Export and import Services, and serve metrics at the IP address
  uninstall CONFIG POD           Stop the replicas, and give all Services back to their pods
  set-up-acls CONFIG DIRECTORY   Create the tokens whose secrets are in the directory
  write-site NODE LABEL FILE     Write a label of a node to a file, as the site of a server
  write-secrets DIRECTORY FILE   Write the secrets in the directory to a file, as settings of a server

The Helm chart runs these commands: see docs/start/kubernetes.md.";

/// Threads for DNS. When a server restarts, thousands of lookups reconnect at once.
const RESOLVER_THREADS_MAX: usize = 8;

const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);

fn main() -> Result<()> {
    // kube would log each failed request a second time, without saying which one.
    let own = Targets::new().with_target(module_path!(), Level::INFO);
    tracing_subscriber::fmt().with_target(false).finish().with(own).init();
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime.enable_all().max_blocking_threads(RESOLVER_THREADS_MAX).build()?.block_on(run_command())
}

async fn run_command() -> Result<()> {
    let arguments: Vec<String> = env::args().skip(1).collect();
    match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["run", config, pod, address] => run(read_config(config)?, pod, address).await,
        ["uninstall", config, pod] => uninstall(read_config(config)?, pod).await,
        ["set-up-acls", config, directory] => {
            let config = read_config(config)?;
            Ok(acl::set_up(&Causeway::new(&config)?, &config, Path::new(directory)).await?)
        }
        ["write-site", node, label, file] => write_site(node, label, file).await,
        ["write-secrets", directory, file] => {
            write_settings(file, &secrets::settings(Path::new(directory))?)
        }
        ["-h" | "-help" | "--help"] => {
            println!("{USAGE}");
            Ok(())
        }
        _ => bail!("unknown command or wrong number of arguments\n\n{USAGE}"),
    }
}

fn read_config(path: &str) -> Result<Config> {
    let text = fs::read(path).with_context(|| format!("cannot read {path}"))?;
    serde_json::from_slice(&text)
        .with_context(|| format!("{path} is invalid: check the chart's values"))
}

fn connect() -> Result<kube::Client> {
    let config = kube::Config::incluster().context("this command only runs in a pod")?;
    Ok(config.try_into()?)
}

async fn run(config: Config, pod: &str, address: &str) -> Result<()> {
    // Each lookup holds a connection, and some container runtimes start with a soft limit of 1,024.
    rlimit::increase_nofile_limit(u64::MAX).context("cannot raise the limit of open files")?;
    let mut terminate = signal(SignalKind::terminate())?;
    // The election has its own connections, so that it does not inherit one on which a watch has stalled.
    let election = Election::new(connect()?, &config.lease, pod);
    let context = Context::start(&config, connect()?, pod)?;
    let listener =
        TcpListener::bind((address, metrics::PORT)).await.context("cannot serve metrics")?;
    tokio::spawn(metrics::serve(listener, Arc::clone(&context.metrics)));

    let lead = async {
        let acquired_at = election.acquire(&context.metrics.is_ready).await;
        info!("elected as leader");
        let mut supervisor = Supervisor::new(context, config.scope());
        tokio::select! {
            () = election.hold(acquired_at) => "cannot renew it",
            () = supervisor.run() => "cannot watch the cluster",
        }
    };
    let failure = tokio::select! {
        cause = lead => Some(cause),
        _ = terminate.recv() => None,
    };

    // Nothing writes any more, so the other replica need not wait. If this fails, the Lease expires.
    let released = timeout(RELEASE_TIMEOUT, election.release()).await;
    if !matches!(released, Ok(Ok(()))) {
        warn!("cannot release the Lease");
    }
    match failure {
        Some(cause) => bail!("lost the Lease {}: {cause}; restarting as a candidate", config.lease),
        None => Ok(()),
    }
}

async fn uninstall(config: Config, pod: &str) -> Result<()> {
    let client = connect()?;
    Election::new(client.clone(), &config.lease, pod).seize().await?;
    let context = Context::start(&config, client, pod)?;
    Ok(Supervisor::new(context, Scope::Nothing).release_all().await?)
}

async fn write_site(node: &str, label: &str, file: &str) -> Result<()> {
    let found = Kubernetes::new(connect()?).node(node).await?;
    let site = found
        .metadata
        .label(label)
        .with_context(|| format!("{node} has no label {label}: check server.zoneLabel"))?;
    write_settings(file, &json!({"site": site}))
}

fn write_settings(file: &str, settings: &Value) -> Result<()> {
    fs::write(file, settings.to_string()).with_context(|| format!("cannot write {file}"))
}

//! `causeway topology`: runs a plan as local processes, renders it for containers, or shows it.

mod down;
mod render;
mod show;

use std::{fmt::Write, path::PathBuf, process::ExitCode, time::Duration};

use anyhow::bail;
use cli::{
    CliCommand,
    flags::{self, ArgumentCount, Flag},
    interrupt::Interrupt,
};
use drills::{
    map,
    processes::{
        Keep, LocalFederation,
        layout::{DNS_PORT, FederationLayout, GatewayLayout, WAN_PORT},
        progress::ProgressReporter,
        proxies::{ProxyLayout, UpstreamRoute},
        services::ServiceInstance,
    },
};
use host::log::output::{NonBlockingOutput, OutputTarget};

use crate::commands::{plan_runner, progress::StderrProgress};

const READY_TIMEOUT: Duration = Duration::from_secs(90);

/// Interval at which the processes are checked.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

const USAGE: &str = "\
Usage: causeway topology <subcommand> [options] [PLAN]

  Runs a plan of datacenters as local processes, each node on its own loopback
  address, or writes the files to run it in containers. PLAN is a TOML file or the
  name of an embedded plan. The default plan has three datacenters.

      $ causeway topology up -dir=federation    # continues with existing data
      $ causeway topology down                  # in another terminal
      $ causeway topology show -svg two-dc > map.svg
      $ causeway topology render -dir=federation && cd federation
      $ docker-compose up -d

Subcommands:
    down        Stop a running topology
    render      Write docker-compose files for a plan
    show        Show the map of a plan
    up          Run a plan until Ctrl-C
    validate    Validate a plan
    wait        Wait until the containers of a rendered plan answer

Options:
";

const SHOW_FLAGS: fn() -> Vec<Flag> = cli::flags! {
    "svg" => "Print an SVG image instead of text.",
    "format=pretty|json" => "Output format. The default is pretty.",
};

const DOWN_FLAGS: fn() -> Vec<Flag> = cli::flags! {
    "dir=path" => "Directory of the topology to stop. Required only if several are running.",
};

pub(super) const COMMAND: CliCommand = CliCommand::long_running(
    "topology",
    "Run a test federation on this machine",
    help,
    |args, start| Box::pin(async move { run(&args, start.executable).await }),
);

/// Returns the help with the flags of a subcommand.
fn help(args: &[String]) -> String {
    format!("{USAGE}{}", flags::help(&flags_of(args.first().map_or("", String::as_str))))
}

fn flags_of(subcommand: &str) -> Vec<Flag> {
    match subcommand {
        "render" => render::FLAGS(),
        "wait" => vec![render::SUBNET],
        "show" => SHOW_FLAGS(),
        "down" => DOWN_FLAGS(),
        _ => plan_runner::FLAGS(),
    }
}

pub(super) async fn run(args: &[String], executable: PathBuf) -> anyhow::Result<ExitCode> {
    let (subcommand, args) = match args.split_first() {
        Some((first, rest)) if !first.starts_with('-') => (first.as_str(), rest),
        _ => ("", args),
    };
    let args = flags::parse_interspersed(&flags_of(subcommand), ArgumentCount::One, args)?;
    if args.help || subcommand.is_empty() {
        print!("{}", help(&[subcommand.to_owned()]));
        return Ok(if args.help { ExitCode::SUCCESS } else { ExitCode::FAILURE });
    }
    let plan_name = args.positional.first().map(String::as_str);
    match subcommand {
        "up" => {
            let plan = plan_runner::with_proxies(plan_runner::load_plan(plan_name)?, &args)?;
            let interrupt = Interrupt::listen()?;
            let config = plan_runner::run_config(&args, plan, executable);
            up(LocalFederation::start(config)?, interrupt).await?;
        }
        "render" => print!("{}", render::render(&args, plan_name, executable)?),
        "wait" => render::wait(&args, plan_name).await?,
        "show" => print!("{}", show::show(&args, &plan_runner::load_plan(plan_name)?)?),
        "down" => match plan_name {
            None => print!("{}", down::down(args.value("dir")).await?),
            Some(plan) => bail!("down {plan}: use -dir to select a running topology"),
        },
        "validate" => {
            let plan = plan_runner::load_plan(plan_name)?;
            println!("valid: {}", map::summary(&plan));
        }
        other => {
            bail!("unknown subcommand {other:?}: use down, render, show, up, validate or wait")
        }
    }
    Ok(ExitCode::SUCCESS)
}

async fn up(mut federation: LocalFederation, mut interrupt: Interrupt) -> anyhow::Result<()> {
    let progress = StderrProgress::new()?;
    let outcome = tokio::select! {
        biased;
        () = interrupt.wait() => Ok(()),
        outcome = serve(&mut federation, &progress) => outcome,
    };
    let keep = if outcome.is_ok() { Keep::Nothing } else { Keep::Files };
    progress.step("stopping the topology");
    plan_runner::stop(federation, keep, &progress).await?;
    outcome
}

/// Waits until the federation is ready, prints its addresses, and reports nodes that exit
/// permanently.
async fn serve(federation: &mut LocalFederation, progress: &StderrProgress) -> anyhow::Result<()> {
    progress.step(&federation.summary());
    federation.wait_until_ready(progress, READY_TIMEOUT).await?;
    progress.live("");
    // Ctrl-C must work even if standard output blocks.
    let stdout = NonBlockingOutput::start(OutputTarget::Stdout)?;
    stdout.enqueue(startup_summary(federation).as_bytes());
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        for exited in federation.take_exited()? {
            progress.step(&format!("{} exited ({})", exited.node, exited.status));
        }
    }
}

fn startup_summary(federation: &LocalFederation) -> String {
    let layout = &federation.layout;
    let dir = federation.dir().display();
    format!(
        "{}\n{}{}\nConfiguration, data and logs: {dir}/<datacenter>/<node>\nPress Ctrl-C to stop.\n",
        node_table(layout),
        examples(layout),
        mesh_examples(layout)
    )
}

fn node_table(layout: &FederationLayout) -> String {
    let width = layout.proxies.iter().map(|it| it.name.as_str().len()).fold(12, usize::max);
    let mut out = String::new();
    let mut row = |dc: &str, name: &str, role: &str, address: &str, rest: &str| {
        let line = format!("{dc:<12} {name:<width$} {role:<8} {address:<27} {rest}");
        let _ = writeln!(out, "{}", line.trim_end());
    };
    row("Datacenter", "Node", "Role", "HTTP API", "DNS");
    for node in &layout.nodes {
        let http = format!("http://{}", node.http());
        let dns = format!("{}:{DNS_PORT}", node.ip);
        row(node.dc.as_str(), node.name.as_str(), &node.role.to_string(), &http, &dns);
    }
    for GatewayLayout { dc, name, wan, .. } in &layout.gateways {
        row(dc.as_str(), name.as_str(), "gateway", &format!("{wan}:{WAN_PORT} (UDP)"), "");
    }
    for instance @ ServiceInstance { dc, name, agent, .. } in &layout.instances {
        let url = format!("http://{}", instance.http());
        row(dc.as_str(), name.as_str(), "service", &url, &format!("registered by {agent}"));
    }
    for proxy @ ProxyLayout { dc, name, agent, .. } in &layout.proxies {
        let addr = format!("{} (TLS)", proxy.addr());
        row(dc.as_str(), name.as_str(), "proxy", &addr, &format!("registered by {agent}"));
    }
    out
}

/// Returns example commands that write in the first datacenter and read from the last.
fn examples(layout: &FederationLayout) -> String {
    let (Some(first), Some(last)) = (layout.nodes.first(), layout.nodes.last()) else {
        return String::new();
    };
    let first_addr = first.http();
    let last_addr = last.http();
    let dc = &first.dc;
    let lookup = layout.plan.services.first().map_or(String::new(), |service| {
        let name = &service.name;
        let ip = first.ip;
        format!("  dig @{ip} -p {DNS_PORT} {name}.service.consul SRV\n")
    });
    format!(
        "Try:\n  \
         curl -X PUT -d hello http://{first_addr}/v1/kv/greeting\n  \
         curl 'http://{last_addr}/v1/kv/greeting?dc={dc}&raw'\n  \
         causeway members -http-addr={first_addr} -wan\n{lookup}"
    )
}

/// Returns example commands that call upstreams, and deny one of them.
fn mesh_examples(layout: &FederationLayout) -> String {
    let routes = layout.example_routes();
    let mut out = String::new();
    for route in &routes {
        let _ = writeln!(out, "  curl http://{}/    # {route}", route.addr);
    }
    if let Some((route, node)) = routes.iter().find(|it| it.is_allowed).zip(layout.nodes.first()) {
        let UpstreamRoute { source, destination, addr, .. } = route;
        let agent = node.http();
        let _ = writeln!(
            out,
            "  causeway intention create -http-addr={agent} -replace -deny {source} {destination}\n  \
             curl http://{addr}/    # now denied"
        );
    }
    out
}

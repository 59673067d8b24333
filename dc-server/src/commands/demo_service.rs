//! `causeway demo-service`: runs a small HTTP service that reports its datacenter.

use std::{net::SocketAddr, process::ExitCode};

use anyhow::Context;
use cli::{
    CliCommand,
    flags::{self, ArgumentCount, Flag, ParsedArgs},
    interrupt::Interrupt,
    logging::{self, LogOptions},
    settings_file,
};
use drills::demo_service::{self, ServiceIdentity, faults::ServiceFaults};
use serde::Deserialize;
use topology::Datacenter;
use tracing::{Level, info};

use crate::commands::agent;

const USAGE: &str = "\
Usage: causeway demo-service [options]

  Runs a small HTTP service that reports its datacenter, to show which instances
  a lookup returns. Plans use it for their services.

      $ causeway demo-service -datacenter=dc1 -service=web -name=web-1 &
      $ curl http://127.0.0.1:8080/
      {\"Datacenter\":\"dc1\",\"Service\":\"web\",\"Instance\":\"web-1\"}

  Use /health for health checks. To register the service with the local agent:

      service {
        name = \"web\"
        port = 8080
        check {
          http     = \"http://127.0.0.1:8080/health\"
          interval = \"1s\"
        }
      }

Options:
";

const FLAGS: fn() -> Vec<Flag> = cli::flags! {
    "bind=address:port" => "Address to listen on. The default is 127.0.0.1:8080.",
    "config-file=path" =>
        "HCL or JSON file with bind, datacenter, name and service. Flags take precedence.",
    "datacenter=name" => "Reported datacenter. The default is dc1.",
    "name=name" => "Reported instance name. The default is the name of the service.",
    "service=name" => "Reported service name. The default is web.",
};

pub(super) const COMMAND: CliCommand = CliCommand::long_running_single_thread(
    "demo-service",
    "Run a small HTTP service that reports its datacenter",
    help,
    |args, _start| Box::pin(async move { run(&args).await }),
);

fn help(_args: &[String]) -> String {
    format!("{USAGE}{}", flags::help(&FLAGS()))
}

/// Settings in the configuration file.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct DemoServiceFile {
    bind: Option<String>,
    datacenter: Option<String>,
    name: Option<String>,
    service: Option<String>,
    /// Whether clients may let requests fail. Drills set it.
    #[serde(default)]
    faults: bool,
}

async fn run(args: &[String]) -> anyhow::Result<ExitCode> {
    let args = flags::parse(&FLAGS(), ArgumentCount::None, args)?;
    if args.help {
        print!("{}", help(&[]));
        return Ok(ExitCode::SUCCESS);
    }
    let (bind, identity, faults) = settings(&args)?;
    let interrupt = Interrupt::listen()?;
    let logging = logging::start(&LogOptions::without_file(Level::INFO, false))?;
    let outcome = serve(bind, identity, faults, interrupt).await;
    Ok(logging.finish(outcome))
}

async fn serve(
    bind: SocketAddr,
    identity: ServiceIdentity,
    faults: Option<ServiceFaults>,
    mut interrupt: Interrupt,
) -> anyhow::Result<()> {
    let ServiceIdentity { datacenter, instance, .. } = identity.clone();
    let (addr, serving) = demo_service::bind(bind, identity, faults)
        .await
        .with_context(|| format!("cannot listen on {bind}: set another address with -bind"))?;
    info!(%datacenter, instance, %addr, "demo service started");
    tokio::select! {
        biased;
        () = interrupt.wait() => {}
        () = agent::parent_exited() => {}
        () = serving => {}
    }
    info!("demo service stopped");
    Ok(())
}

/// Merges flags and the configuration file.
fn settings(
    args: &ParsedArgs,
) -> anyhow::Result<(SocketAddr, ServiceIdentity, Option<ServiceFaults>)> {
    let file: DemoServiceFile =
        args.value("config-file").map(settings_file::read).transpose()?.unwrap_or_default();
    let bind = args.value("bind").or(file.bind.as_deref()).unwrap_or("127.0.0.1:8080");
    let bind =
        bind.parse().with_context(|| format!("bind: {bind:?} is not of the form address:port"))?;
    let datacenter = args.value("datacenter").or(file.datacenter.as_deref()).unwrap_or("dc1");
    let datacenter = Datacenter::new(datacenter).context("datacenter")?;
    let service = args.value("service").or(file.service.as_deref()).unwrap_or("web").to_owned();
    let instance = args.value("name").or(file.name.as_deref()).unwrap_or(&service).to_owned();
    Ok((
        bind,
        ServiceIdentity { datacenter, service, instance },
        file.faults.then(ServiceFaults::default),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(args: &str) -> anyhow::Result<(SocketAddr, ServiceIdentity)> {
        let args: Vec<String> = args.split_whitespace().map(str::to_owned).collect();
        settings(&flags::parse(&FLAGS(), ArgumentCount::None, &args)?)
            .map(|(bind, identity, _)| (bind, identity))
    }

    #[test]
    fn all_flags_are_optional() {
        let (bind, identity) = parsed("").unwrap();
        assert_eq!(bind.to_string(), "127.0.0.1:8080");
        assert_eq!(
            (identity.datacenter.as_str(), &*identity.service, &*identity.instance),
            ("dc1", "web", "web")
        );
    }

    #[test]
    fn flags_override_the_configuration_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("config.json");
        let text = r#"{"bind":"127.0.0.1:1","datacenter":"dc2","service":"api","name":"api-2"}"#;
        std::fs::write(&path, text).unwrap();
        let (bind, identity) = parsed(&format!("-config-file={} -name=x", path.display())).unwrap();
        assert_eq!((bind.port(), identity.datacenter.as_str()), (1, "dc2"));
        assert_eq!((&*identity.service, &*identity.instance), ("api", "x"));
        let error = format!("{:#}", parsed("-bind=8080").unwrap_err());
        assert!(error.contains("\"8080\" is not of the form address:port"), "{error}");
    }
}

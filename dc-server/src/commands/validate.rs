//! `validate`: checks a configuration without starting an agent.

use std::path::PathBuf;

use anyhow::{Context, ensure};
use cli::{
    CliCommand, Invocation, config_text,
    flags::ArgumentCount,
    table::{self, Column},
};
use topology::site::TOO_FEW_SITES;

use crate::{
    config::{
        self, HostInfo,
        consul_report::{ConsulReport, ReportedSetting, SettingEffect},
        environment::EnvironmentSources,
        flags::ConfigSources,
    },
    node::preflight,
};

pub(super) const COMMAND: CliCommand = CliCommand {
    name: "validate",
    about: "Validate configuration files",
    usage: "[options] FILE_OR_DIRECTORY...",
    arguments: ArgumentCount::Any,
    help: "Reads the files and directories like the agent and reports all errors, also\n\
           certificates, addresses and directories that an agent could not use here. Warns\n\
           of keys that have no effect, and of settings that let other machines act without\n\
           permission.\n\n    \
           $ % validate /etc/consul.d\n\n\
           Exit with an error if there are such settings, for example before a deployment:\n\n    \
           $ % validate -strict /etc/consul.d\n\n\
           Show what becomes of each setting of a Consul agent, and what needs a change:\n\n    \
           $ % validate -consul /etc/consul.d",
    flags: cli::flags! {
        config::flags::CONFIG_FORMAT,
        "consul" => "Report the effect of each setting of a Consul agent.",
        "quiet" => "Print nothing if the configuration is valid.",
        "strict" => "Treat insecure settings as errors.",
    },
    ..CliCommand::local(run)
};

fn run(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    ensure!(!call.args.positional.is_empty(), "Must specify at least one config file or directory");
    let mut request = ConfigSources {
        paths: call.args.positional.iter().map(PathBuf::from).collect(),
        format: call.args.value("config-format").map(config::flags::parse_format).transpose()?,
        environment: EnvironmentSources::new(call.env),
        ..ConfigSources::default()
    };
    request.environment.config_dir.take_if(|dir| !request.paths.contains(dir));
    if call.args.is_set("consul") {
        return report_consul(call, &request);
    }
    let loaded = config::load(&request, &HostInfo::detect()).context("Config validation failed")?;
    let problems = preflight::problems(&loaded.agent);
    ensure!(
        problems.is_empty(),
        "Config validation failed: the agent would not start:\n{}",
        problems.join("\n")
    );
    // No error, because the certificates can be in other files than the given ones.
    let missing = loaded.agent.missing_certificate();
    let insecure = loaded.agent.insecure_settings();
    if call.args.is_set("strict") {
        let insecure: Vec<&str> = missing.iter().chain(&insecure).map(String::as_str).collect();
        ensure!(
            insecure.is_empty(),
            "Config validation failed: insecure settings:\n{}",
            insecure.join("\n")
        );
    }
    if !call.args.is_set("quiet") {
        for warning in loaded.warnings.into_iter().chain(insecure) {
            call.print(warning)?;
        }
        if loaded.agent.site.is_some() {
            call.print(format!(
                "Note: this configuration does not show the other sites; {TOO_FEW_SITES}"
            ))?;
        }
        call.print(match missing {
            None => "Configuration is valid!".to_owned(),
            Some(reason) => format!("Configuration is valid, but not complete: {reason}"),
        })?;
    }
    Ok(())
}

/// Prints the effect of each setting, and the lines to change.
fn report_consul(call: &mut Invocation<'_>, request: &ConfigSources) -> anyhow::Result<()> {
    let texts = config_text::read(&request.paths, request.format)?;
    let report = ConsulReport::new(&texts, &HostInfo::detect())?;
    let columns: [Column<'_, &ReportedSetting>; 3] = [
        ("Setting", &|it| it.path.to_owned()),
        ("Effect", &|it| match it.effect {
            SettingEffect::Accepted => "accepted".to_owned(),
            SettingEffect::Corrected => "needs a change, see below".to_owned(),
            SettingEffect::Renamed(old) => format!("accepted; {old} is its old name"),
            SettingEffect::Ignored(reason) => format!("ignored: {reason}"),
        }),
        ("Location", &|it| it.location.clone()),
    ];
    call.show(table::format(&report.settings, &columns))?;
    let mut reason = "";
    for correction in &report.corrections {
        if reason != correction.reason {
            reason = &correction.reason;
            call.print(format!("\n{reason}:"))?;
        }
        call.print(format!("  {}", correction.line))?;
    }
    let errors = report.errors.iter().map(ToString::to_string).chain(report.unsupported.clone());
    for (title, lines) in [("Warnings", &report.warnings), ("Errors", &errors.collect())] {
        if !lines.is_empty() {
            call.print(format!("\n{title}:\n  {}", lines.join("\n  ")))?;
        }
    }
    if report.needs_changes() {
        call.exit_code = 1;
        return Ok(());
    }
    call.print("\nCauseway can use this configuration as it is.")
}

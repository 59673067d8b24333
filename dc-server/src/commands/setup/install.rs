//! `setup install`: installs a bundle on the machine that it is meant for.
//!
//! ```text
//! check its agent, its revision and the user's files --> validate a staged copy --> replace --> reload
//! ```
//!
//! All checks precede the first change. The command only starts the units of Causeway's own package.

mod machine_files;

use std::{
    collections::BTreeMap,
    env, fs,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use anyhow::{Context, anyhow, bail, ensure};
use cli::{CliCommand, Invocation, flags::ArgumentCount};
use client::response::ApiResponse;
use host::programs;
use time::OffsetDateTime;
use tokio::{
    runtime,
    time::{sleep, timeout},
};
use topology::NodeRole;

use self::machine_files::{MachineFiles, ReceivedBundle};
use super::{
    bundle::{CA_FILE, REVISION_KEY, UNITS, UNITS_DIR},
    connection::MachineConnector,
    inventory::{Agent, HTTPS_PORT},
};
use crate::config::{self, HostInfo, LoadedConfig, flags::ConfigSources, reload};

const AGENT_UNIT: &str = "causeway";

/// Running agents learn the new values of these keys from the others, or only need them to start.
const START_KEYS: [&str; 6] = [
    "acl.bootstrap_sha256",
    "bootstrap_expect",
    "encrypt",
    "primary_datacenter",
    "retry_join",
    "retry_join_wan",
];

/// How long a restarted server may take to find its leader. The next server must not stop before that.
const LEADER_TIMEOUT: Duration = Duration::from_secs(60);
const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(200);

pub(in crate::commands) const COMMAND: CliCommand = CliCommand {
    name: "setup install",
    about: "Install a bundle on this machine",
    usage: "[options] DIRECTORY",
    arguments: ArgumentCount::One,
    help: "Reads a bundle from standard input, checks it, and installs it in the agent's\n\
           configuration directory. Then starts or reloads the agent. Changes nothing if the\n\
           bundle is invalid, outdated or for another machine. install.sh runs this as root:\n\n    \
           $ % setup install /etc/causeway.d <dc1-web1.tar",
    flags: cli::flags! {
        "force" =>
            "Also replace the bundle of another machine, a revision that this bundle lacks, and \
             files that were added or edited on this machine. A copy of each such file stays.",
        "restart" => "Restart a running agent. A server then waits for its leader.",
    },
    ..CliCommand::local(run)
};

fn run(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    let directory = call.working_dir.join(call.required_argument("DIRECTORY")?);
    let bundle = ReceivedBundle::read(&mut call.io.input)?;
    let agent = &bundle.manifest.agent;
    let machine = MachineFiles::open(&directory)?;
    let installed = load(&directory).ok();
    let edited = machine.find_edited(&bundle)?;
    if !call.args.is_set("force") {
        check_agent(installed.as_ref(), agent)?;
        machine.check_revision(&bundle)?;
        ensure!(
            edited.is_empty(),
            "nothing was changed, because these files were added or edited on this machine: {}. Copy what \
             you need into your own files, and add -force",
            Vec::from_iter(edited.iter().map(|path| path.to_string_lossy())).join(", ")
        );
    }
    machine.check_revocations(&bundle, OffsetDateTime::now_utc().date())?;

    let staged = machine.stage(&bundle)?;
    let new = validate(staged.path(), &directory).with_context(|| {
        format!(
            "nothing was changed, because the bundle of {} is not valid on this machine",
            agent.name
        )
    })?;
    ensure!(
        agent.has_node(new.agent.node_name.as_str()),
        "this machine would have the node name {}, which the bundle {} does not cover: correct its host \
         name, or install another bundle",
        new.agent.node_name,
        agent.name
    );
    let is_running = systemctl(&["is-active", "--quiet", AGENT_UNIT]).is_ok();
    let restarts = is_running && call.args.is_set("restart");
    if let Some(installed) = installed.filter(|_| is_running && !restarts) {
        let mut keys = reload::plan(&installed, &installed, &new).needs_restart;
        keys.retain(|key| !START_KEYS.contains(key));
        ensure!(
            keys.is_empty(),
            "nothing was changed, because a new value of {} needs a restart of the agent: add -restart",
            keys.join(", ")
        );
    }
    drop(staged);

    for path in edited {
        let copy = path.with_added_extension("edited");
        fs::copy(&path, &copy).with_context(|| format!("cannot copy {}", path.display()))?;
        call.print(format!("kept the edited file as {}", copy.display()))?;
    }
    machine.replace(&bundle)?;
    update_units(&machine, &bundle)?;
    machine.save_manifest(&bundle)?;
    systemctl(&["enable", "--quiet", AGENT_UNIT])?;
    systemctl(&[if restarts { "restart" } else { "reload-or-restart" }, AGENT_UNIT])?;
    if restarts && agent.role == NodeRole::Server {
        let connector = MachineConnector { ca_file: directory.join(CA_FILE), env: call.env };
        wait_for_leader(&connector, agent)?;
    }

    let revision = bundle.manifest.revisions.latest();
    let is_new = machine.manifest.is_none_or(|old| old.revisions.latest() != revision);
    call.print(format!("{} revision {revision}", if is_new { "installed" } else { "already had" }))
}

fn load(directory: &Path) -> anyhow::Result<LoadedConfig> {
    let sources =
        ConfigSources { paths: vec![PathBuf::from(directory)], ..ConfigSources::default() };
    Ok(config::load(&sources, &HostInfo::detect())?)
}

/// Fails if the machine already has the bundle of another agent.
fn check_agent(installed: Option<&LoadedConfig>, agent: &Agent) -> anyhow::Result<()> {
    let Some(LoadedConfig { agent: installed, .. }) = installed else { return Ok(()) };
    let is_same = agent.has_node(installed.node_name.as_str()) && installed.datacenter == agent.dc;
    ensure!(
        is_same || !installed.node_meta.contains_key(REVISION_KEY),
        "this machine is {} in {}, but the bundle is for {} in {}: check the addresses in your file. To \
         give this machine the new name, add -force and -restart",
        installed.node_name,
        installed.datacenter,
        agent.name,
        agent.dc
    );
    Ok(())
}

/// Validates with the agent's account, which may lack access to a file or a directory.
fn validate(staged: &Path, directory: &Path) -> anyhow::Result<LoadedConfig> {
    let program = env::current_exe()?;
    let [program, staged_name, name] = [&program, staged, directory].map(Path::to_string_lossy);
    let command = ["-u", "causeway", "--", &program, "validate", "-strict", "-quiet", &staged_name];
    execute("runuser", &command)
        .map_err(|error| anyhow!(error.to_string().replace(&*staged_name, &name)))?;
    load(staged)
}

/// These units cannot reload. They wait for the agent and for their tokens, so nothing waits for them.
fn update_units(machine: &MachineFiles, bundle: &ReceivedBundle) -> anyhow::Result<()> {
    for (unit, names) in UNITS {
        let hashes = |files: &BTreeMap<String, String>| {
            Vec::from_iter(
                names.iter().filter_map(|name| files.get(&format!("{UNITS_DIR}{name}")).cloned()),
            )
        };
        let old =
            machine.manifest.as_ref().map(|manifest| hashes(&manifest.files)).unwrap_or_default();
        let new = hashes(&bundle.manifest.files);
        if !new.is_empty() {
            systemctl(&["enable", "--quiet", unit])?;
            systemctl(&[if new == old { "start" } else { "restart" }, "--no-block", unit])?;
        } else if !old.is_empty() {
            systemctl(&["disable", "--now", unit])?;
        }
    }
    Ok(())
}

fn wait_for_leader(connector: &MachineConnector<'_>, server: &Agent) -> anyhow::Result<()> {
    let address = server.address().expect("a server is not a pool");
    let mut connection = connector.open((address, HTTPS_PORT).into(), "")?;
    let wait = async {
        loop {
            let leader = connection.get("/v1/status/leader", &[]).await.and_then(ApiResponse::json);
            if leader.is_ok_and(|leader: String| !leader.is_empty()) {
                return;
            }
            sleep(LEADER_POLL_INTERVAL).await;
        }
    };
    let runtime = runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async { timeout(LEADER_TIMEOUT, wait).await }).map_err(|_| {
        anyhow!("the server was restarted, but has no leader: read its log before you restart another one")
    })
}

fn systemctl(args: &[&str]) -> anyhow::Result<()> {
    execute("systemctl", args)
}

fn execute(program: &str, args: &[&str]) -> anyhow::Result<()> {
    let output = programs::command::<Command>(program)
        .args(args)
        .output()
        .with_context(|| format!("cannot run {program}"))?;
    match String::from_utf8_lossy(&output.stderr).trim() {
        _ if output.status.success() => Ok(()),
        "" => bail!("{program} {} has failed ({})", args.join(" "), output.status),
        error => bail!("{error}"),
    }
}

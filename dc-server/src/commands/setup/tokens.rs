//! `setup tokens`: applies a rendered revision to the running federation, and waits until it works.
//!
//! Agents may still be starting, so the command repeats all its steps until they succeed or the time is
//! over. It skips lost datacenters, and says what is left for later.

use std::{collections::BTreeSet, io::Write, time::Duration};

use anyhow::{Context, anyhow, bail, ensure};
use api::acl_record::sha256_hex;
use cli::{
    CliCommand, Invocation,
    flags::ArgumentCount,
    response::{ReadResponse, text},
};
use hyper::Method;
use primitives::{backoff::Backoff, duration};
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::{
    runtime,
    time::{Instant, sleep},
};
use topology::Datacenter;

use super::{
    acl_records::AclRecords,
    acl_sync::{AclChange, AclPlan, AclPlanner, AclWrite, OnRevoked, StoredPolicies},
    bundle::Bundle,
    connection::{MachineConnection, MachineConnector},
    directory::{CA_FILE, MANAGEMENT_TOKEN_FILE, SetupDirectory, StoredState},
    eviction,
    inventory::Inventory,
    servers::FederationView,
    verification::{self, MachineChecks},
};

const PROGRESS_FILE: &str = "secrets/created.json";

/// Covers an agent's pause between attempts to join, and the time for which it caches an unknown token.
const DEFAULT_WAIT: &str = "90s";
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(3));

/// Shorter waits are normal, and need no explanation.
const SILENT_WAIT: Duration = Duration::from_secs(15);

pub(in crate::commands) const COMMAND: CliCommand = CliCommand {
    name: "setup tokens",
    about: "Create the tokens of all machines, and check the federation",
    usage: "[options] FILE",
    arguments: ArgumentCount::One,
    help: "Creates the ACL policies and tokens that \"setup render\" has prepared. For an evicted\n\
           machine, it deletes the tokens, changes the gossip key, and removes the node. Then it\n\
           waits until all datacenters are healthy, and all machines of the file answer on port\n\
           8501 and have loaded their current bundles. It skips lost datacenters. You can\n\
           interrupt and repeat the command.\n\n    \
           $ % setup tokens federation.toml",
    flags: cli::flags! {
        "dry-run" =>
            "Only check that the files are rendered, and that the federation has no revision that this \
             directory lacks. install.sh begins with this check.",
        "force" => "Go ahead although the federation has a revision that this directory lacks.",
        "recreate" =>
            "Also create the tokens that were deleted, with their old secrets, and restore the rules \
             of policies. Use this after restoring an old snapshot, and never for a stolen token.",
        "wait=duration" => "How long to wait for the agents. The default is 90s.",
    },
    ..CliCommand::local(run)
};

/// A problem that waiting does not solve.
#[derive(Debug, thiserror::Error)]
enum PermanentError {
    #[error(
        "these tokens were deleted or have lost a policy: {}. If they were revoked on purpose, remove \
         their machines from the file, or render with -evict=NAME or -replace-token=NAME. Otherwise, add -recreate to \
         make the same secrets valid again",
        .0.join(", ")
    )]
    Revoked(Vec<String>),
    #[error(
        "these policies lack rules that the agents or Prometheus need: {}. Add -recreate to restore them",
        .0.join(", ")
    )]
    ChangedPolicies(Vec<String>),
    #[error(transparent)]
    OtherRevision(anyhow::Error),
    #[error(
        "the primary datacenter {primary} is lost, so these changes are left for later:\n  {}\nIf you \
         cannot wait for {primary}, run \". ./connect.sh\" and \"causeway federation promote {successor}\". \
         Then repeat this command.",
        changes.join("\n  ")
    )]
    PrimaryLost { primary: String, successor: String, changes: Vec<String> },
}

/// What earlier runs have completed. An operator may have undone it on purpose since.
#[derive(Default, Serialize, Deserialize)]
struct Progress {
    management: bool,
    accessors: BTreeSet<String>,
    /// The hashes of the gossip keys of completed evictions.
    #[serde(default)]
    gossip_keys: BTreeSet<String>,
}

struct TokenSetup<'a> {
    directory: &'a SetupDirectory,
    inventory: &'a Inventory,
    bundles: &'a [Bundle<'a>],
    wanted: AclRecords,
    checks: MachineChecks<'a>,
    management_token: &'a str,
    on_revoked: OnRevoked,
    is_forced: bool,
    progress: Progress,
    changes: Vec<AclChange>,
    /// The datacenters whose evictions this run has completed.
    evicted_in: Vec<&'a Datacenter>,
}

fn run(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    const UNRENDERED: &str = "a file is new or has changed: run \"causeway setup render\" first";
    let wait = duration::parse(call.args.value("wait").unwrap_or(DEFAULT_WAIT))
        .context("invalid value for flag -wait")?;
    let (directory, inventory) = SetupDirectory::open(call)?;
    let stored = directory.load()?.filter(|stored| stored.secrets.matches(&inventory));
    let Some(StoredState { secrets, lock: Some(lock) }) = stored else { bail!(UNRENDERED) };
    let management_token = directory.management_token()?;
    let bundles = Bundle::all(&directory, &inventory, &secrets, &management_token)?;
    ensure!(lock.matches(secrets.revision, &Bundle::digests(&bundles)), UNRENDERED);

    let connector = MachineConnector { ca_file: directory.path(CA_FILE), env: call.env };
    let mut setup = TokenSetup {
        directory: &directory,
        inventory: &inventory,
        bundles: &bundles,
        wanted: AclRecords::new(&bundles, &secrets),
        checks: MachineChecks { connector: &connector, secrets: &secrets, lock: &lock },
        management_token: &management_token,
        on_revoked: if call.args.is_set("recreate") {
            OnRevoked::Recreate
        } else {
            OnRevoked::Report
        },
        is_forced: call.args.is_set("force"),
        progress: directory.read_json(PROGRESS_FILE)?.unwrap_or_default(),
        changes: Vec::new(),
        evicted_in: Vec::new(),
    };
    let runtime = runtime::Builder::new_current_thread().enable_all().build()?;
    if call.args.is_set("dry-run") {
        return runtime.block_on(setup.check_directory());
    }
    let result = runtime.block_on(setup.retry(wait, &mut call.io.err));
    setup.print_changes(call)?;
    print_result(call, &inventory, &result?)
}

fn print_result(
    call: &mut Invocation<'_>,
    inventory: &Inventory,
    view: &FederationView<'_>,
) -> anyhow::Result<()> {
    let datacenters = inventory.datacenters.len();
    let machines = inventory.machines().count();
    let answering =
        inventory.machines().filter(|(agent, _)| !view.lost.contains(&agent.dc)).count();
    call.print(format!(
        "{} of {datacenters} datacenters are healthy, and {answering} of {machines} machines answer.",
        datacenters - view.lost.len()
    ))?;
    for dc in &view.lost {
        call.print(format!(
            "Skipped {dc}, which is lost. When it is back, run ./install.sh {dc}, and repeat this command."
        ))?;
    }
    let primary = &view.primary;
    if primary != inventory.primary.as_str() {
        call.print(format!(
            "The primary datacenter is {primary}. Set primary = \"{primary}\" in the file, so that new servers know it."
        ))?;
    }
    Ok(())
}

impl<'a> TokenSetup<'a> {
    async fn retry(
        &mut self,
        wait: Duration,
        progress: &mut impl Write,
    ) -> anyhow::Result<FederationView<'a>> {
        let started = Instant::now();
        let mut delays = RETRY_BACKOFF.delays();
        let mut has_explained = false;
        loop {
            let error = match self.attempt().await {
                Err(error) if !error.is::<PermanentError>() => error,
                result => return result,
            };
            ensure!(
                started.elapsed() < wait,
                "{error:#}\nCheck that the bundles are installed, and read \"journalctl -u causeway\" on \
                 these machines. If the addresses of all its servers have changed, an agent needs \
                 ./install.sh -restart. Then repeat this command."
            );

            if !has_explained && started.elapsed() >= SILENT_WAIT {
                writeln!(progress, "Waiting for up to {}: {error:#}", duration::format(wait))?;
                has_explained = true;
            }
            sleep(delays.next_delay()).await;
        }
    }

    async fn attempt(&mut self) -> anyhow::Result<FederationView<'a>> {
        let view = self.find_federation().await?;
        let mut server = self.checks.connector.open(view.address, self.management_token)?;
        let plan = self.sync_acls(&mut server, &view).await?;

        // With the primary lost, new tokens do not exist yet, and their machines cannot work.
        let is_synced = plan.writes.is_empty();
        let mut problems = Vec::new();
        for dc in self.inventory.datacenters.iter().filter(|dc| !view.lost.contains(dc)) {
            let mut checked = self.complete_evictions(dc).await;
            if checked.is_ok() && is_synced {
                checked =
                    verification::check_datacenter(&mut server, &view.status, self.inventory, dc)
                        .await;
            }
            problems.extend(checked.err().map(|error| format!("{dc}: {error:#}")));
        }
        ensure!(plan.revoked.is_empty(), PermanentError::Revoked(plan.revoked));
        ensure!(plan.weakened.is_empty(), PermanentError::ChangedPolicies(plan.weakened));
        if is_synced {
            let bundles =
                self.bundles.iter().filter(|bundle| !view.lost.contains(&bundle.agent.dc));
            problems.extend(self.checks.problems(bundles).await);
        }

        ensure!(problems.is_empty(), "the federation is incomplete:\n  {}", problems.join("\n  "));
        ensure!(
            is_synced,
            PermanentError::PrimaryLost {
                primary: view.primary,
                successor: view.status.datacenter,
                changes: plan.writes.iter().map(AclWrite::describe).collect(),
            }
        );
        Ok(view)
    }

    /// Passes if the federation does not answer, because it may not exist yet.
    async fn check_directory(&self) -> anyhow::Result<()> {
        let plan = async {
            let connector = self.checks.connector;
            let view =
                FederationView::find(connector, self.inventory, self.management_token).await?;
            let mut server = connector.open(view.address, self.management_token)?;
            let policies = StoredPolicies::read(&mut server).await?;
            self.plan_acls(&mut server, &policies).await
        };
        plan.await.err().filter(anyhow::Error::is::<PermanentError>).map_or(Ok(()), Err)
    }

    /// In a new federation, creates the management token first.
    async fn find_federation(&mut self) -> anyhow::Result<FederationView<'a>> {
        let Self { inventory, management_token, checks, .. } = self;
        let find = || FederationView::find(checks.connector, inventory, management_token);
        let remedy = format!(
            "If the management token was replaced, write the new one to {MANAGEMENT_TOKEN_FILE}"
        );
        let view = match find().await {
            Ok(view) => view,
            Err(error) if self.progress.management && self.on_revoked == OnRevoked::Report => {
                bail!(
                    "{error}\nRebuilt servers first have to copy the tokens from another datacenter. {remedy}. \
                 If all datacenters have lost their data, add -recreate"
                )
            }
            Err(_) => {
                let created = bootstrap(checks.connector, inventory, management_token).await;
                created.map_err(|error| anyhow!("{error}\n{remedy}"))?;
                self.changes.push(AclChange::WriteToken);
                find().await?
            }
        };
        self.progress.management = true;
        self.directory.write_json(PROGRESS_FILE, &self.progress)?;
        Ok(view)
    }

    async fn plan_acls(
        &self,
        server: &mut MachineConnection,
        policies: &StoredPolicies,
    ) -> anyhow::Result<AclPlan> {
        let MachineChecks { secrets, lock, .. } = self.checks;
        let check = |revision| lock.revisions.ensure_builds_on(revision, "the federation");
        let divergence = match policies.revision().map_or(Ok(()), check) {
            Err(error) if !self.is_forced => bail!(PermanentError::OtherRevision(error)),
            checked => checked.err(),
        };

        let wanted = &self.wanted;
        let created = &self.progress.accessors;
        let planner = AclPlanner { wanted, secrets, created, on_revoked: self.on_revoked };
        let plan = planner.plan(server, policies).await?;
        // The discarded revision may have replaced these tokens. Their successors must stay until that is repeated.
        ensure!(
            divergence.is_none() || plan.revoked.is_empty(),
            PermanentError::Revoked(plan.revoked)
        );
        Ok(plan)
    }

    /// Returns what is left to do. That only includes writes if the primary datacenter is lost.
    async fn sync_acls(
        &mut self,
        server: &mut MachineConnection,
        view: &FederationView<'_>,
    ) -> anyhow::Result<AclPlan> {
        let policies = StoredPolicies::read(server).await?;
        let mut plan = self.plan_acls(server, &policies).await?;
        if view.is_primary_lost() {
            return Ok(plan);
        }
        // The copy of another datacenter may be outdated.
        ensure!(
            view.status.datacenter == view.primary,
            "no server of the primary datacenter {} is ready",
            view.primary
        );

        // From here on, older copies of the directory are refused.
        let revision = self.checks.lock.revisions.latest();
        if policies.revision() != Some(revision) {
            policies.write_revision(revision).send(server).await?;
        }
        for write in plan.writes.drain(..) {
            write.send(server).await?;
            self.changes.push(write.change);
        }
        self.progress.accessors =
            self.wanted.tokens.iter().map(|token| text(token, "AccessorID").to_owned()).collect();
        self.directory.write_json(PROGRESS_FILE, &self.progress)?;
        Ok(plan)
    }

    async fn complete_evictions(&mut self, dc: &'a Datacenter) -> anyhow::Result<()> {
        let Some(evictions) = &self.checks.secrets.datacenters[dc].evictions else { return Ok(()) };
        let key_hash = sha256_hex(evictions.gossip_key.as_bytes());
        if self.progress.gossip_keys.contains(&key_hash) {
            return Ok(());
        }

        let mut server = None;
        for (agent, address) in self.inventory.servers().filter(|(agent, _)| agent.dc == *dc) {
            let connection =
                server.insert(self.checks.connector.open(address, self.management_token)?);
            let checked = self.checks.check_revision(connection, agent).await;
            checked.with_context(|| format!("the eviction waits for {}", agent.name))?;
        }
        let mut server = server.expect("every datacenter has a server");
        eviction::complete(&mut server, self.inventory, dc, evictions).await?;

        self.evicted_in.push(dc);
        self.progress.gossip_keys.insert(key_hash);
        self.directory.write_json(PROGRESS_FILE, &self.progress)
    }

    fn print_changes(&self, call: &mut Invocation<'_>) -> anyhow::Result<()> {
        let count = |change| self.changes.iter().filter(|made| **made == change).count();
        call.print(format!(
            "Policies: {} created, {} deleted. Tokens: {} created, {} deleted.",
            count(AclChange::WritePolicy),
            count(AclChange::DeletePolicy),
            count(AclChange::WriteToken),
            count(AclChange::DeleteToken)
        ))?;
        for dc in &self.evicted_in {
            call.print(format!(
                "{dc} has a new gossip key, and no evicted machine is left in its catalog."
            ))?;
        }
        Ok(())
    }
}

async fn bootstrap(
    connector: &MachineConnector<'_>,
    inventory: &Inventory,
    management_token: &str,
) -> anyhow::Result<()> {
    let body = json!({ "BootstrapSecret": management_token });
    let mut problems = Vec::new();
    for (server, address) in
        inventory.servers().filter(|(server, _)| server.dc == inventory.primary)
    {
        let response = connector
            .open(address, "")?
            .write(Method::PUT, "/v1/acl/bootstrap", &[], Some(&body))
            .await;
        match response.read_body(&server.name) {
            Ok(_) => return Ok(()),
            Err(error) => problems.push(error.to_string()),
        }
    }
    bail!("cannot create the management token:\n  {}", problems.join("\n  "))
}

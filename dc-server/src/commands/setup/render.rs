//! `setup render`: updates the secrets, writes the bundles, and says what the operator has to do next.
//!
//! All checks precede the first write.

use std::collections::BTreeSet;

use anyhow::{Context, ensure};
use cli::{
    CliCommand, Invocation,
    flags::{ArgumentCount, ParsedArgs},
    tls::CERTIFICATE_DAYS,
};
use time::{Date, OffsetDateTime};
use topology::NodeRole;
use uuid::Uuid;

use super::{
    authorities::ReplacementStep,
    bundle::Bundle,
    directory::{SetupDirectory, StoredState},
    inventory::{Agent, Inventory},
    operator_files,
    rendered_files::{self, FileKind, PendingFiles, RenderedFile},
    revision::{LOCK_FILE, LockFile},
    secrets::{Renewal, Secrets},
};

/// How long before its expiry the command asks to renew a datacenter.
const REMINDER_DAYS: i64 = 30;

pub(in crate::commands) const COMMAND: CliCommand = CliCommand {
    name: "setup render",
    about: "Write the configuration and certificates of all machines",
    usage: "[options] FILE",
    arguments: ArgumentCount::One,
    help: "Reads a file that lists datacenters, machines, and who gets which of your configuration\n\
           files. The services in these files need no token:\n\n    \
           primary = \"dc1\"\n    [datacenter.dc1]\n    \
           servers = { dc1-s1 = \"10.1.0.1\", dc1-s2 = \"10.1.0.2\", dc1-s3 = \"10.1.0.3\" }\n    \
           clients = { dc1-web1 = \"10.1.1.1\" }\n    pools   = [\"batch-\"]\n    \
           [files]\n    \"web.hcl\" = [\"dc1-web1\"]\n\n\
           Beside that file, it writes secrets/, an archive for each machine in bundles/,\n\
           federation.lock, prometheus/, and the scripts install.sh and connect.sh. It contacts no\n\
           machine. Repeat these commands after each change of a file:\n\n    \
           $ % setup render federation.toml\n    $ ./install.sh\n    $ % setup tokens federation.toml",
    flags: cli::flags! {
        "evict=name" =>
            "Revoke everything in this bundle, and issue a new one. For a pool that has lost a machine \
             to a thief. Can be repeated.",
        "renew=datacenter" => "Issue new certificates for this datacenter. Can be repeated.",
        "replace-ca=step" =>
            "Replace the CA in three steps: trust, sign and retire. Install all bundles after each step.",
        "replace-token=name" =>
            "Replace the stolen or revoked token of this bundle, or of Prometheus. Can be repeated.",
        "remove" => "Evict the machines, pools and datacenters that the file no longer lists.",
    },
    ..CliCommand::local(run)
};

fn run(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    let (directory, inventory) = SetupDirectory::open(call)?;
    let renewal = parse_renewal(call.args, &inventory)?;
    let now = OffsetDateTime::now_utc();
    let today = now.date();

    let stored = directory.load()?;
    let is_new = stored.is_none();
    let asks_for_change = renewal != Renewal::default() || call.args.is_set("remove");
    ensure!(
        !(is_new && asks_for_change),
        "there are no secrets to change beside this file: restore secrets/ from your copy. For a new \
         federation, run the command without options"
    );
    let (previous, management_token) = match stored {
        Some(stored) => (stored, directory.management_token()?),
        None => {
            // An interrupted first run may have written the token.
            let token = directory.management_token().unwrap_or_else(|_| Uuid::new_v4().to_string());
            (StoredState { secrets: Secrets::create(today)?, lock: None }, token)
        }
    };

    let unlisted = previous.secrets.unlisted(&inventory).join(", ");
    ensure!(
        unlisted.is_empty() || call.args.is_set("remove"),
        "the file no longer lists {unlisted} as before. Correct the file, or add -remove to evict \
         these agents"
    );
    let secrets = previous.secrets.updated(&inventory, &renewal, today)?;
    let bundles = Bundle::all(&directory, &inventory, &secrets, &management_token)?;
    let digests = Bundle::digests(&bundles);
    let time = now.unix_timestamp().try_into()?;
    let lock = LockFile::updated(previous.lock.clone(), secrets.revision, digests, time);

    let mut files = operator_files::settings(&inventory, &secrets, call.required_argument("FILE")?);
    for bundle in &bundles {
        let path = bundle_path(&bundle.agent.name);
        files.push(RenderedFile::private(path, bundle.archive(&lock)?, FileKind::Data));
    }
    let mut pending = PendingFiles::check(&directory, files)?;

    if is_new {
        directory.save_management_token(&management_token)?;
    }
    directory.begin_render(&secrets, &lock)?;
    for name in secrets.removed.values().filter(|name| !secrets.agents.contains_key(*name)) {
        directory.remove(&bundle_path(name))?;
    }
    let scripts = operator_files::scripts();
    for name in rendered_files::set_aside(&directory, &scripts)? {
        call.print(format!(
            "Renamed an outdated script to {name}. Copy your edits, if any, and delete it."
        ))?;
    }
    pending.add(scripts)?;
    for path in &pending.outdated {
        call.print(format!(
            "Kept {path}, which was edited or is outdated. For a new one, delete it and render again."
        ))?;
    }
    let changed = pending.write()?;
    directory.finish_render()?;

    print_changes(call, &previous, &secrets, &lock)?;
    print_next_steps(call, &inventory, &changed)?;
    print_expiry(call, &secrets, today)
}

fn bundle_path(name: &str) -> String {
    format!("bundles/{name}.tar")
}

fn print_changes(
    call: &mut Invocation<'_>,
    previous: &StoredState,
    secrets: &Secrets,
    lock: &LockFile,
) -> anyhow::Result<()> {
    if *secrets != previous.secrets {
        let verb = if previous.secrets.agents.is_empty() { "Created" } else { "Changed" };
        call.print(format!(
            "{verb} secrets/. Keep a copy outside your datacenters, and give it to your team."
        ))?;
    }
    if previous.lock.as_ref() != Some(lock) {
        call.print(format!(
            "Wrote revision {}. Commit {LOCK_FILE} with your files.",
            lock.revisions.latest()
        ))?;
    }
    for agent in previous.secrets.evicted_in(secrets) {
        call.print(format!(
            "Revoked the bundle of {}. It stays valid until you have run ./install.sh and \"setup tokens\".",
            agent.name
        ))?;
        if agent.role == NodeRole::Server {
            call.print("If that server was stolen, also replace the CA and all tokens.")?;
        }
    }
    Ok(())
}

fn print_next_steps(
    call: &mut Invocation<'_>,
    inventory: &Inventory,
    changed: &BTreeSet<String>,
) -> anyhow::Result<()> {
    let agents =
        inventory.agents.iter().filter(|agent| changed.contains(&bundle_path(&agent.name)));
    call.print(describe_bundles(&Vec::from_iter(agents), inventory))?;
    if changed.iter().any(|path| path.starts_with("prometheus/")) {
        call.print("Wrote prometheus/. Copy it to the machine that runs Prometheus.")?;
    }
    for dc in &inventory.datacenters {
        if inventory.servers().filter(|(server, _)| server.dc == *dc).count() == 2 {
            call.print(format!(
                "Warning: {dc} stops when one of its two servers fails. Add a third."
            ))?;
        }
    }
    Ok(())
}

fn parse_renewal(args: &ParsedArgs, inventory: &Inventory) -> anyhow::Result<Renewal> {
    let find = |name: &str| {
        let found = inventory.datacenters.iter().find(|dc| dc.as_str().eq_ignore_ascii_case(name));
        found.cloned().with_context(|| {
            format!(
                "cannot renew {name:?}: name one datacenter of the file, as in -renew={}",
                inventory.primary
            )
        })
    };
    Ok(Renewal {
        datacenters: args.values("renew").map(find).collect::<anyhow::Result<_>>()?,
        tokens: args.values("replace-token").map(str::to_owned).collect(),
        evicted: args.values("evict").map(str::to_owned).collect(),
        ca_step: args.value("replace-ca").map(str::parse).transpose()?,
    })
}

/// Says how to install the changed bundles. A datacenter stands for its machines if all have changed.
fn describe_bundles(changed: &[&Agent], inventory: &Inventory) -> String {
    if changed.is_empty() {
        return "No bundle has changed.".to_owned();
    }
    let (machines, pools): (Vec<&Agent>, Vec<&Agent>) =
        changed.iter().partition(|agent| agent.address().is_some());

    let mut targets = Vec::new();
    for dc in &inventory.datacenters {
        let names: Vec<_> = machines
            .iter()
            .filter(|agent| agent.dc == *dc)
            .map(|agent| agent.name.as_str())
            .collect();
        if names.len() == inventory.machines().filter(|(agent, _)| agent.dc == *dc).count() {
            targets.push(dc.as_str());
        } else {
            targets.extend(names);
        }
    }

    let mut text = format!("Wrote {} of {} bundles.", changed.len(), inventory.agents.len());
    if !targets.is_empty() {
        text += &format!(" To install: ./install.sh {}", targets.join(" "));
    }
    for pool in pools {
        text += &format!("\nInstall bundles/{}.tar on all machines of that pool.", pool.name);
    }
    text
}

fn print_expiry(call: &mut Invocation<'_>, secrets: &Secrets, today: Date) -> anyhow::Result<()> {
    let mut days: Vec<_> =
        secrets.datacenters.iter().map(|(dc, stored)| (stored.expires, dc)).collect();
    days.sort();
    let listed: Vec<_> = days.iter().map(|(day, dc)| format!("{dc} {day}")).collect();
    let ca_expires = secrets.authorities.expires()?;
    call.print(format!("Certificates expire: {}, the CA {ca_expires}", listed.join(", ")))?;
    for (_, dc) in days.iter().filter(|(day, _)| (*day - today).whole_days() <= REMINDER_DAYS) {
        call.print(format!("Renew the certificates of {dc} now, with -renew={dc}."))?;
    }

    call.print(match secrets.authorities.next_step() {
        ReplacementStep::Trust if (ca_expires - today).whole_days() > CERTIFICATE_DAYS.into() => {
            return Ok(());
        }
        ReplacementStep::Trust => {
            "The CA has less than a year left. Replace it with -replace-ca=trust."
        }
        ReplacementStep::Sign => {
            "When ALL machines have their bundles, continue with -replace-ca=sign."
        }
        ReplacementStep::Retire => {
            "Two minutes after ALL machines have their bundles, continue with -replace-ca=retire."
        }
    })
}

//! `version`

use api::versions::CONSUL_VERSION;
use serde_json::json;

use super::{CliCommand, FORMAT, Invocation};
use crate::release::{Revision, VERSION};

pub(super) const COMMAND: CliCommand = CliCommand {
    name: "version",
    about: "Show the version",
    help: "Shows the version, the compatible version of Consul and, for release builds, the\n\
           commit.",
    flags: flags![FORMAT],
    ..CliCommand::local(run)
};

fn run(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    let Revision { commit, date } = call.revision;
    if call.wants_json()? {
        let mut shown = json!({
            "Version": VERSION,
            "ConsulVersion": CONSUL_VERSION,
            "Revision": commit,
            "Prerelease": "",
        });
        if let Some(date) = date {
            shown["BuildDate"] = date.into();
        }
        return call.print_json(&shown);
    }
    call.print(format!("Causeway v{VERSION}"))?;
    call.print(format!("Reports itself as Consul v{CONSUL_VERSION}"))?;
    if let Some(date) = date {
        call.print(format!("Revision {commit}"))?;
        call.print(format!("Build Date {date}"))?;
    }
    Ok(())
}

//! Bundles on a machine that is a temporary directory.

use tempfile::TempDir;

use super::*;
use crate::commands::setup::tests::{FILE, Workstation};

const WITH_FILES: &str = "[files]\n'web.hcl' = ['s1']\n'local-gateway.env' = ['s1']";

struct Machine(TempDir);

impl Machine {
    fn new() -> Self {
        let machine = Self(TempDir::new().unwrap());
        fs::create_dir(machine.path("causeway.d")).unwrap();
        fs::write(machine.path("causeway.d/agent.hcl"), "# From the package.").unwrap();
        machine
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn install(&self, workstation: &Workstation) -> Result<(), String> {
        let bundle = ReceivedBundle::read(workstation.bundle("s1").as_slice()).unwrap();
        let files = MachineFiles::open(&self.path("causeway.d")).unwrap();
        files.check_revision(&bundle).map_err(|error| error.to_string())?;
        let edited = files.find_edited(&bundle).unwrap();
        if !edited.is_empty() {
            return Err(format!("{edited:?}"));
        }
        files.replace(&bundle).unwrap();
        files.save_manifest(&bundle).unwrap();
        Ok(())
    }
}

fn with_files() -> Workstation {
    let workstation = Workstation::rendered();
    workstation.write("web.hcl", "service { name = \"web\" }");
    workstation.write("local-gateway.env", "OPTIONS=-tcp=db:15432");
    workstation.render(format!("{FILE}{WITH_FILES}"), &[]).unwrap();
    workstation
}

#[test]
fn an_older_or_diverged_revision_is_refused() {
    let machine = Machine::new();
    let workstation = Workstation::rendered();
    let older = workstation.copy();
    let diverged = workstation.copy();
    workstation.render(FILE, &["-replace-token=s1"]).unwrap();
    diverged.render(FILE, &["-renew=dc2"]).unwrap();
    diverged.render(FILE, &["-renew=dc1"]).unwrap();

    for accepted in [&older, &workstation, &workstation] {
        machine.install(accepted).unwrap();
    }
    for refused in [&older, &diverged] {
        assert!(machine.install(refused).unwrap_err().starts_with("this machine has revision 2-"));
    }
}

#[test]
fn a_file_that_leaves_the_list_leaves_the_machine_but_the_users_files_stay() {
    let machine = Machine::new();
    fs::write(machine.path("causeway.d/local.hcl"), "").unwrap();
    let workstation = with_files();
    let exist = || {
        let names = ["causeway.d/local.hcl", "causeway.d/web.hcl", "causeway/local-gateway.env"];
        names.map(|name| machine.path(name).exists())
    };

    machine.install(&workstation).unwrap();
    assert_eq!(exist(), [true, true, true]);
    assert_eq!(
        fs::metadata(machine.path("causeway/local-gateway.env")).unwrap().mode() & 0o777,
        0o600
    );
    workstation.render(FILE, &[]).unwrap();
    machine.install(&workstation).unwrap();
    assert_eq!(exist(), [true, false, false]);
}

#[test]
fn a_file_that_a_user_has_added_or_edited_is_not_replaced() {
    let machine = Machine::new();
    let workstation = with_files();
    for name in ["causeway.d/web.hcl", "causeway.d/agent.hcl", "causeway/local-gateway.env"] {
        fs::write(machine.path(name), "# Mine.").unwrap();
        assert!(machine.install(&workstation).unwrap_err().contains(name));
        fs::remove_file(machine.path(name)).unwrap();
        machine.install(&workstation).unwrap();
    }
}

#[test]
fn a_server_keeps_a_revocation_that_another_copy_lacks() {
    let machine = Machine::new();
    let workstation = Workstation::rendered();
    let diverged = workstation.copy();
    workstation.render(FILE, &["-evict=dc1-pool-batch"]).unwrap();
    machine.install(&workstation).unwrap();

    let files = MachineFiles::open(&machine.path("causeway.d")).unwrap();
    let check = |flag| {
        diverged.render(FILE, &[flag]).unwrap();
        let bundle = ReceivedBundle::read(diverged.bundle("s1").as_slice()).unwrap();
        files.check_revocations(&bundle, Date::MIN).map_err(|error| error.to_string())
    };
    assert!(
        check("-replace-token=dc1-pool-batch")
            .unwrap_err()
            .contains("of dc1-pool-batch would be valid")
    );
    assert_eq!(check("-evict=dc1-pool-batch"), Ok(()));
}

#[test]
fn a_truncated_bundle_is_refused() {
    let bundle = with_files().bundle("s1");
    // An archive ends with two empty blocks, and the last file has at least one more.
    for len in (0..bundle.len() - 3 * 512).step_by(256) {
        assert!(ReceivedBundle::read(&bundle[..len]).is_err(), "{len}");
    }
}

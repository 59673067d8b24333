//! The directory of the inventory, which also has the secrets and all rendered files.
//!
//! One command at a time uses it, and each file is replaced atomically. Loading fails unless the secrets
//! and the lock file belong together: with missing or outdated secrets, a command would undo the
//! changes of a colleague.

use std::{
    fs::{self, File, TryLockError},
    io::ErrorKind,
    path::{Path, PathBuf},
};

use anyhow::{Context, anyhow, bail, ensure};
use cli::Invocation;
use host::files::{self, PRIVATE_FILE_MODE, new_file};
use primitives::text;
use serde::{Serialize, de::DeserializeOwned};

use super::{
    inventory::Inventory,
    revision::{LOCK_FILE, LockFile},
    secrets::Secrets,
};

pub(super) const CA_FILE: &str = "secrets/ca.pem";
pub(super) const MANAGEMENT_TOKEN_FILE: &str = "secrets/management.token";
const SECRETS_FILE: &str = "secrets/secrets.json";

/// A copy of the lock file that the bundles were rendered from, which `install.sh` compares with the
/// lock file. It is empty while `render` writes.
const RENDERED_LOCK_FILE: &str = "bundles/.lock";

pub(super) struct SetupDirectory {
    root: PathBuf,
    _lock: File,
}

pub(super) struct StoredState {
    pub secrets: Secrets,
    /// `None` if the operator has deleted the file, or if an earlier version has rendered the directory.
    pub lock: Option<LockFile>,
}

impl SetupDirectory {
    /// Reads the file that the command names, and locks its directory.
    pub(super) fn open(call: &Invocation<'_>) -> anyhow::Result<(Self, Inventory)> {
        let name = call.required_argument("FILE")?;
        let path = call.working_dir.join(name);
        let text = fs::read(&path).and_then(text::decode);
        let text = text.with_context(|| format!("cannot read {name}"))?;
        let inventory = Inventory::parse(&text).with_context(|| name.to_owned())?;

        let root = path.parent().expect("a readable file has a parent").to_owned();
        Ok((Self::lock(root)?, inventory))
    }

    pub(super) fn lock(root: PathBuf) -> anyhow::Result<Self> {
        let lock = File::open(root.join(".")).context("cannot open the directory of the file")?;
        // Other errors mean that the file system cannot lock directories.
        if let Err(TryLockError::WouldBlock) = lock.try_lock() {
            bail!("another setup command is using this directory: wait until it has ended");
        }
        Ok(Self { root, _lock: lock })
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.root.join(name)
    }

    /// Returns `None` for a new federation.
    pub(super) fn load(&self) -> anyhow::Result<Option<StoredState>> {
        let Some(secrets) = self.read_json::<Secrets>(SECRETS_FILE)? else {
            for name in [LOCK_FILE, "prometheus", "connect.sh", "install.sh", CA_FILE] {
                ensure!(
                    !self.path(name).exists(),
                    "{name} exists, but {SECRETS_FILE} is missing, and running agents would reject a \
                     new CA. Restore secrets/ from your copy. For a new federation, use an empty directory"
                );
            }
            return Ok(None);
        };

        let lock = self.read_json::<LockFile>(LOCK_FILE).map_err(|error| {
            anyhow!(
                "{error}. After a conflict in git, take your colleague's {LOCK_FILE} and secrets/ as \
                 they are, and repeat your own change"
            )
        })?;
        if let Some(lock) = &lock
            && lock.secrets != secrets.revision
        {
            ensure!(
                secrets.revision.is_later_than(lock.secrets),
                "secrets/ is older than {LOCK_FILE}, or has diverged: fetch the secrets/ of revision {} \
                 from the colleague who has rendered it. Only if they are lost, delete {LOCK_FILE}",
                lock.revisions.latest()
            );
            let was_interrupted =
                fs::read(self.path(RENDERED_LOCK_FILE)).is_ok_and(|copy| copy.is_empty());
            ensure!(
                was_interrupted,
                "secrets/ is newer than {LOCK_FILE}: run \"git pull\", or ask the colleague who has changed \
                 secrets/ to commit it. If you have reverted {LOCK_FILE}, restore its latest version. Only if \
                 that version is lost, delete the file"
            );
        }
        Ok(Some(StoredState { secrets, lock }))
    }

    pub(super) fn save_management_token(&self, token: &str) -> anyhow::Result<()> {
        self.exclude_from_git("secrets")?;
        self.write(MANAGEMENT_TOKEN_FILE, format!("{token}\n"), PRIVATE_FILE_MODE).map(drop)
    }

    pub(super) fn management_token(&self) -> anyhow::Result<String> {
        client::token::read_file(&self.path(MANAGEMENT_TOKEN_FILE).to_string_lossy()).map_err(
            |error| anyhow!("{error:#}. Restore the file, or write another management token to it"),
        )
    }

    /// Must precede every file that is rendered from this state.
    pub(super) fn begin_render(&self, secrets: &Secrets, lock: &LockFile) -> anyhow::Result<()> {
        for name in ["secrets", "bundles"] {
            self.exclude_from_git(name)?;
        }
        self.write(RENDERED_LOCK_FILE, "", PRIVATE_FILE_MODE)?;
        self.write_json(SECRETS_FILE, secrets)?;
        self.write(CA_FILE, secrets.authorities.trusted(), PRIVATE_FILE_MODE)?;
        self.write(LOCK_FILE, serde_json::to_string_pretty(lock)? + "\n", 0o644)?;
        self.exclude_from_git("prometheus")
    }

    pub(super) fn finish_render(&self) -> anyhow::Result<()> {
        self.write(RENDERED_LOCK_FILE, fs::read(self.path(LOCK_FILE))?, PRIVATE_FILE_MODE).map(drop)
    }

    fn exclude_from_git(&self, directory: &str) -> anyhow::Result<()> {
        self.write(&format!("{directory}/.gitignore"), "*\n", PRIVATE_FILE_MODE).map(drop)
    }

    /// Returns `None` if the file does not exist.
    pub(super) fn read_json<T: DeserializeOwned>(&self, name: &str) -> anyhow::Result<Option<T>> {
        let bytes = match fs::read(self.path(name)) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            read => read.with_context(|| format!("cannot read {name}"))?,
        };
        // The message of the parser could quote a secret.
        serde_json::from_str(&text::decode(bytes).context(name.to_owned())?).map(Some).map_err(|error| {
            anyhow!(
                "{name} is damaged in line {}, or comes from a later version: restore it from your \
                 copy, or upgrade this program",
                error.line()
            )
        })
    }

    pub(super) fn write_json(&self, name: &str, value: &impl Serialize) -> anyhow::Result<()> {
        self.write(name, serde_json::to_vec_pretty(value)?, PRIVATE_FILE_MODE).map(drop)
    }

    /// Returns whether the content has changed. Only the owner can enter new directories.
    pub(super) fn write(
        &self,
        name: &str,
        content: impl AsRef<[u8]>,
        mode: u32,
    ) -> anyhow::Result<bool> {
        let path = self.path(name);
        if fs::read(&path).is_ok_and(|stored| stored == content.as_ref()) {
            return Ok(false);
        }
        files::create_dir(path.parent().unwrap_or(Path::new(".")))
            .and_then(|()| new_file::replace(&path, content.as_ref(), mode))
            .with_context(|| format!("cannot write {name}"))?;
        Ok(true)
    }

    pub(super) fn remove(&self, name: &str) -> anyhow::Result<()> {
        files::remove(&self.path(name)).with_context(|| format!("cannot delete {name}"))
    }
}

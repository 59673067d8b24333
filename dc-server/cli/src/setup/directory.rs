//! The directory of the inventory, which also has the secrets and all rendered files.
//!
//! One command at a time uses it, and each file is replaced atomically. If the rendered files show that
//! the secrets are missing or outdated, loading fails: new secrets would not match the running agents.

use std::{
    fs::{self, File, TryLockError},
    io::ErrorKind,
    path::{Path, PathBuf},
};

use anyhow::{Context, anyhow, bail, ensure};
use host::files::{self, PRIVATE_FILE_MODE, new_file};
use primitives::text;
use serde::{Serialize, de::DeserializeOwned};
use uuid::Uuid;

use super::{
    inventory::Inventory,
    secrets::{Secrets, SecretsRevision},
};
use crate::Invocation;

pub(super) const CA_FILE: &str = "secrets/ca.pem";
pub(super) const MANAGEMENT_TOKEN_FILE: &str = "secrets/management.token";
const SECRETS_FILE: &str = "secrets/secrets.json";
const REVISION_FILE: &str = "bundles/.revision";

pub(super) struct SetupDirectory {
    root: PathBuf,
    _lock: File,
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
        let lock = File::open(root.join("."))
            .with_context(|| format!("cannot open the directory of {name}"))?;
        // Other errors mean that the file system cannot lock directories.
        if let Err(TryLockError::WouldBlock) = lock.try_lock() {
            bail!(
                "another setup command is using the directory of {name}: wait until it has ended"
            );
        }
        Ok((Self { root, _lock: lock }, inventory))
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.root.join(name)
    }

    /// Returns `None` for a new federation.
    pub(super) fn load_secrets(&self) -> anyhow::Result<Option<Secrets>> {
        let Some(secrets) = self.read_json::<Secrets>(SECRETS_FILE)? else {
            for name in ["bundles", "prometheus", "connect.sh", "install.sh", CA_FILE] {
                ensure!(
                    !self.path(name).exists(),
                    "{name} exists, but {SECRETS_FILE} is missing, and running agents would reject a \
                     new CA. Restore secrets/ from your copy. For a new federation, use an empty directory"
                );
            }
            return Ok(None);
        };

        if let Some(rendered) = self.read_json::<SecretsRevision>(REVISION_FILE)? {
            ensure!(
                rendered.federation == secrets.revision.federation
                    && rendered.number <= secrets.revision.number,
                "bundles/ was rendered from newer or other secrets: restore the latest copy of \
                 secrets/. If that copy is lost, delete bundles/, render again, and install all bundles"
            );
        }
        Ok(Some(secrets))
    }

    /// Keeps the token of an interrupted first run.
    pub(super) fn create_management_token(&self) -> anyhow::Result<()> {
        self.exclude_from_git("secrets")?;
        if !self.path(MANAGEMENT_TOKEN_FILE).exists() {
            self.write(MANAGEMENT_TOKEN_FILE, format!("{}\n", Uuid::new_v4()), PRIVATE_FILE_MODE)?;
        }
        Ok(())
    }

    pub(super) fn management_token(&self) -> anyhow::Result<String> {
        client::token::read_file(&self.path(MANAGEMENT_TOKEN_FILE).to_string_lossy()).map_err(
            |error| anyhow!("{error:#}. Restore the file, or write another management token to it"),
        )
    }

    /// Must precede every file that is rendered from these secrets.
    pub(super) fn save_secrets(&self, secrets: &Secrets) -> anyhow::Result<()> {
        self.write_json(SECRETS_FILE, secrets)?;
        for name in ["secrets", "bundles", "prometheus"] {
            self.exclude_from_git(name)?;
        }
        self.write_json(REVISION_FILE, &secrets.revision)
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

//! Reads the keys of mounted Secrets, and turns them into settings of a server.

use std::{fs, path::Path};

use serde_json::{Value, json};

use crate::error::{Error, Result};

/// Removes the line break that `kubectl create secret --from-file` keeps.
pub(crate) fn read_secret(path: &Path) -> Result<String> {
    let text = fs::read_to_string(path).map_err(|error| Error::File(path.into(), error))?;
    Ok(text.trim().to_owned())
}

/// Each file in `directory` is named after a key of the configuration, such as `acl.tokens.agent`.
pub(crate) fn settings(directory: &Path) -> Result<Value> {
    let unreadable = |error| Error::File(directory.into(), error);
    let mut settings = json!({});
    for file in fs::read_dir(directory).map_err(unreadable)? {
        let file = file.map_err(unreadable)?;
        let key = file.file_name().to_string_lossy().into_owned();
        // The kubelet keeps the versions of a volume in directories such as `..data`.
        if !key.starts_with('.') {
            let setting = key.split('.').fold(&mut settings, |parent, name| &mut parent[name]);
            *setting = read_secret(&file.path())?.into();
        }
    }
    Ok(settings)
}

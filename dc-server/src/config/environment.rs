//! Settings from environment variables: the shared secret, and those of Consul's container image.
//!
//! Consul's image has a script that puts flags before those of the user. The same order applies here, except that
//! files on the command line can choose another `data_dir`:
//!
//! ```text
//! /consul/config with CONSUL_LOCAL_CONFIG as local.json ─▶ /consul/data ─▶ files ─▶ -hcl ─▶ variables ─▶ flags
//! ```

use std::{
    collections::BTreeMap,
    env,
    ffi::OsString,
    fs,
    path::{Path, PathBuf},
};

use cli::{
    account::IMAGE,
    config_text::{self, ConfigFormat, ConfigTextError, SourceText},
};
use serde_json::{Value, json};

use super::{error::ConfigError, flags::ConfigSources, host::HostInfo, overrides::Origin};

const LOCAL_CONFIG: &str = "CONSUL_LOCAL_CONFIG";
const DATA_DIR: &str = "CONSUL_DATA_DIR";

/// What follows `CONSUL_` in the variables that the agent or other commands read everywhere.
const USED: &str = "LOCAL_CONFIG BIND_INTERFACE CLIENT_INTERFACE INTRO_TOKEN CACERT CAPATH CLIENT_CERT CLIENT_KEY \
    GRPC_ADDR GRPC_CACERT GRPC_CAPATH HTTP_ADDR HTTP_AUTH HTTP_SSL HTTP_SSL_VERIFY HTTP_TOKEN HTTP_TOKEN_FILE \
    TLS_SERVER_NAME";

const USED_IN_IMAGE: [&str; 3] = ["CONFIG_DIR", "DATA_DIR", "DISABLE_PERM_MGMT"];

/// What the environment adds to the sources of the command line.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct EnvironmentSources {
    /// Only in the image.
    pub config_dir: Option<PathBuf>,
    /// Only in the image.
    pub data_dir: Option<PathBuf>,
    local_config: Option<SourceText>,
    pub(super) settings: Vec<SourceText>,
    /// Variables that name network interfaces, with their values.
    interfaces: Vec<(&'static str, String)>,
    pub(super) warning: Option<String>,
}

impl EnvironmentSources {
    pub fn new(variables: &BTreeMap<String, String>) -> Self {
        let get = |name: &str| variables.get(name).map(String::as_str).filter(|it| !it.is_empty());
        let is_image = get(IMAGE).is_some();
        let directory =
            |name, default| is_image.then(|| PathBuf::from(get(name).unwrap_or(default)));
        let setting = |name, value: fn(&str) -> Value| Some(source(name, &value(get(name)?)));
        let settings = [
            setting("CAUSEWAY_SHARED_SECRET", |it| json!({ "tls": { "shared_secret": it } })),
            setting(
                "CAUSEWAY_SHARED_SECRET_FILE",
                |it| json!({ "tls": { "shared_secret_file": it } }),
            ),
            setting("CONSUL_BIND_INTERFACE", |it| json!({ "bind_addr": interface_address(it) })),
            setting(
                "CONSUL_CLIENT_INTERFACE",
                |it| json!({ "client_addr": interface_address(it) }),
            ),
            setting("CONSUL_INTRO_TOKEN", |it| json!({ "auto_config": { "intro_token": it } })),
        ];
        let is_used = |name: &str| {
            USED.split(' ').any(|used| used == name) || (is_image && USED_IN_IMAGE.contains(&name))
        };
        let names = variables.keys().map(String::as_str);
        let unused: Vec<_> = names
            .filter(|name| name.strip_prefix("CONSUL_").is_some_and(|it| !is_used(it)))
            .collect();
        let interfaces = ["CONSUL_BIND_INTERFACE", "CONSUL_CLIENT_INTERFACE"];
        Self {
            config_dir: directory("CONSUL_CONFIG_DIR", "/consul/config"),
            data_dir: directory(DATA_DIR, "/consul/data"),
            local_config: get(LOCAL_CONFIG)
                .map(|body| SourceText::new(LOCAL_CONFIG, body.to_owned())),
            interfaces: interfaces
                .iter()
                .filter_map(|it| Some((*it, get(it)?.to_owned())))
                .collect(),
            settings: settings.into_iter().flatten().collect(),
            warning: (!unused.is_empty()).then(|| {
                let names = unused.join(", ");
                let advice = "use flags or CONSUL_LOCAL_CONFIG";
                format!("environment variables have no effect: {names}. Remove them, or {advice}")
            }),
        }
    }

    /// Returns the file that `CONSUL_LOCAL_CONFIG` stands for.
    fn local_file(&self) -> Option<PathBuf> {
        self.local_config.as_ref().and(self.config_dir.as_ref()).map(|dir| dir.join("local.json"))
    }

    /// Returns a warning if that file exists, and has another content.
    pub(super) fn check_local_file(&self) -> Option<String> {
        let file = self.local_file()?;
        let differs =
            fs::read_to_string(&file).ok()?.trim() != self.local_config.as_ref()?.body.trim();
        differs.then(|| {
            format!(
                "{} has no effect, because {LOCAL_CONFIG} replaces it: rename the file",
                file.display()
            )
        })
    }

    pub(super) fn check_interfaces(&self, host: &HostInfo) -> Result<(), ConfigError> {
        let addresses = host.addresses.iter().filter(|address| address.ip().is_ipv4());
        let known: Vec<_> = addresses.map(|address| address.interface.as_str()).collect();
        match self.interfaces.iter().find(|(_, name)| !known.contains(&name.as_str())) {
            Some((variable, name)) => Err(ConfigError::Rule(format!(
                "{variable}: no interface {name} with an IPv4 address: use one of {}",
                known.join(", ")
            ))),
            None => Ok(()),
        }
    }
}

/// Returns the variables of this process. Bytes that are not UTF-8 become U+FFFD, which a configuration rejects.
pub fn variables() -> BTreeMap<String, String> {
    let text = |bytes: OsString| bytes.to_string_lossy().into_owned();
    env::vars_os().map(|(name, value)| (text(name), text(value))).collect()
}

impl ConfigSources {
    /// Rejects symbolic links without a target in the directories. A reload would remove what their files define.
    pub fn check_links(&self) -> Result<(), ConfigError> {
        let dirs = self.paths.iter().chain(&self.environment.config_dir);
        for entry in dirs.flat_map(|dir| dir.read_dir()).flatten().flatten() {
            let path = entry.path();
            let is_config = self.format.is_some()
                || path.extension().is_some_and(|it| it == "hcl" || it == "json");
            // Editors use hidden links as locks.
            let is_hidden = entry.file_name().as_encoded_bytes().starts_with(b".");
            if is_config && !is_hidden && !path.exists() {
                let path = path.display();
                return Err(ConfigError::Rule(format!(
                    "{path}: the link has no target: restore or remove it"
                )));
            }
        }
        Ok(())
    }

    /// Reads all texts that precede the values of `-hcl`.
    pub fn read(&self) -> Result<Vec<SourceText>, ConfigTextError> {
        let EnvironmentSources { config_dir, data_dir, local_config, .. } = &self.environment;
        let local_file = self.environment.local_file();
        // The command line can name the directory again, or files in it.
        let is_included =
            |path: &&PathBuf| [config_dir, &local_file].iter().any(|it| it.as_ref() == Some(*path));
        let paths: Vec<_> = self.paths.iter().filter(|path| !is_included(path)).cloned().collect();
        let named = config_text::read(&paths, self.format)?;
        // A volume on its parent can hide the directory.
        let is_named = config_dir.as_ref().is_some_and(|dir| self.paths.contains(dir));
        let dir = config_dir.clone().filter(|dir| is_named || dir.exists());
        let mut texts = config_text::read(dir.as_slice(), self.format)?;
        texts.retain(|text| {
            !named.contains(text) && Some(Path::new(&text.name)) != local_file.as_deref()
        });
        let position =
            texts.partition_point(|text| Some(Path::new(&text.name)) < local_file.as_deref());
        texts.splice(position..position, local_config.clone());
        let data_dir = data_dir.as_ref().filter(|_| !self.dev);
        let data_dir = data_dir.map(|dir| source(DATA_DIR, &json!({ "data_dir": dir })));
        let position = if is_named { 0 } else { texts.len() };
        texts.splice(position..position, data_dir);
        texts.extend(named);
        Ok(texts)
    }
}

/// Returns where a text of [`ConfigSources::read`] comes from.
pub(super) fn origin(text: &SourceText) -> Origin {
    match text.name.as_str() {
        LOCAL_CONFIG => Origin::Process,
        DATA_DIR => Origin::Image,
        _ => Origin::File,
    }
}

/// Returns whether an argument names Consul's program. In its image, a command can begin with that.
pub fn is_consul(argument: impl AsRef<Path>) -> bool {
    argument.as_ref().ends_with("consul")
}

fn source(name: &str, settings: &Value) -> SourceText {
    SourceText { name: name.to_owned(), format: ConfigFormat::Json, body: settings.to_string() }
}

/// Returns a template for the first IPv4 address of an interface.
fn interface_address(name: &str) -> String {
    format!(
        r#"{{{{ GetAllInterfaces | include "name" "^{name}$" | include "type" "IPv4" | limit 1 | attr "address" }}}}"#
    )
}

#[cfg(test)]
mod tests;

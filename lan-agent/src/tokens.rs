//! The tokens that an agent uses for its own requests (`acl.tokens`).
//!
//! ```text
//! configuration ──▶ AgentTokens ──▶ requests of the agent
//!                     ▲   │
//!     /v1/agent/token ┘   └──▶ acl-tokens.json     with `enable_token_persistence`
//! ```
//!
//! Tokens from the API take precedence over configured ones until the agent restarts, or beyond if
//! they are saved. Reading a token takes no lock.

pub mod cache;
pub(crate) mod recency;

use std::{io, path::Path, sync::Arc};

use api::{acl::Secret, token_name::TokenName};
use arc_swap::ArcSwap;
use aws_lc_rs::constant_time;
use host::files::saved_file::SavedFile;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tracing::warn;

/// The file with the tokens from the API, in Consul's format.
pub const TOKENS_FILE: &str = "acl-tokens.json";

/// Maximum size of the file. Tokens are UUIDs.
const FILE_LEN_MAX: u64 = 64 * 1024;

/// One token for each [`TokenName`]; empty for none.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TokenValues {
    #[serde(skip_serializing_if = "Secret::is_empty")]
    pub default: Secret,
    #[serde(skip_serializing_if = "Secret::is_empty")]
    pub agent: Secret,
    #[serde(skip_serializing_if = "Secret::is_empty", alias = "agent_master")]
    pub agent_recovery: Secret,
    #[serde(skip_serializing_if = "Secret::is_empty")]
    pub replication: Secret,
    #[serde(skip_serializing_if = "Secret::is_empty")]
    pub config_file_service_registration: Secret,
    #[serde(skip_serializing_if = "Secret::is_empty")]
    pub dns: Secret,
}

impl TokenValues {
    pub fn get(&self, name: TokenName) -> &Secret {
        match name {
            TokenName::Default => &self.default,
            TokenName::Agent => &self.agent,
            TokenName::AgentRecovery => &self.agent_recovery,
            TokenName::Replication => &self.replication,
            TokenName::ConfigFileServiceRegistration => &self.config_file_service_registration,
            TokenName::Dns => &self.dns,
        }
    }

    fn get_mut(&mut self, name: TokenName) -> &mut Secret {
        match name {
            TokenName::Default => &mut self.default,
            TokenName::Agent => &mut self.agent,
            TokenName::AgentRecovery => &mut self.agent_recovery,
            TokenName::Replication => &mut self.replication,
            TokenName::ConfigFileServiceRegistration => &mut self.config_file_service_registration,
            TokenName::Dns => &mut self.dns,
        }
    }

    /// Returns the token for the agent's own requests.
    pub fn for_agent(&self) -> &Secret {
        self.or_default(TokenName::Agent)
    }

    /// Returns the token for services and checks from files that have none of their own.
    pub fn for_files(&self) -> &Secret {
        self.or_default(TokenName::ConfigFileServiceRegistration)
    }

    /// Returns the token for DNS questions.
    pub fn for_dns(&self) -> &Secret {
        self.or_default(TokenName::Dns)
    }

    fn or_default(&self, name: TokenName) -> &Secret {
        let token = self.get(name);
        if token.is_empty() { &self.default } else { token }
    }
}

/// The tokens of an agent. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct AgentTokens(Arc<TokensInner>);

#[derive(Debug, Default)]
struct TokensInner {
    current: ArcSwap<TokenValues>,
    sources: Mutex<TokenSources>,
    /// Where tokens from the API are saved; `None` if they are not.
    file: SavedFile,
    /// Notified after each change.
    changes: watch::Sender<()>,
}

#[derive(Debug, Default)]
struct TokenSources {
    configured: TokenValues,
    from_api: TokenValues,
    /// An agent token of `auto_config` in the configuration, and the token that replaces it.
    reissued: Option<(Secret, Secret)>,
}

impl AgentTokens {
    /// Combines the configured tokens with those that were saved in `data_dir`. `None` saves none.
    pub fn new(configured: TokenValues, data_dir: Option<&Path>) -> Self {
        let path = data_dir.map(|dir| dir.join(TOKENS_FILE));
        let file = SavedFile::new(path, "the tokens that were set through the API", FILE_LEN_MAX);
        let from_api = file.load();
        let sources = TokenSources { configured, from_api, reissued: None };
        sources.warn_about_conflicts();
        let current = ArcSwap::from_pointee(sources.combined());
        let sources = Mutex::new(sources);
        Self(Arc::new(TokensInner { current, sources, file, changes: watch::Sender::default() }))
    }

    /// Returns the current tokens.
    pub fn current(&self) -> Arc<TokenValues> {
        self.0.current.load_full()
    }

    /// Returns the token of a request, or the default token if it has none.
    pub fn or_default(&self, token: Secret) -> Secret {
        if token.is_empty() { self.0.current.load().default.clone() } else { token }
    }

    /// Returns whether a secret is the recovery token. Takes equally long for all secrets of the
    /// same length.
    pub fn is_recovery(&self, secret: &Secret) -> bool {
        let current = self.0.current.load();
        let expected = current.agent_recovery.expose();
        let given = secret.expose();
        !expected.is_empty()
            && constant_time::verify_slices_are_equal(expected.as_bytes(), given.as_bytes()).is_ok()
    }

    /// Sets a token from the API, and saves it if the agent saves tokens. An empty token removes
    /// the previous one; after a restart, the configured one applies again.
    ///
    /// Writes to disk. The token is in effect even if that fails.
    pub fn set(&self, name: TokenName, token: Secret) -> io::Result<()> {
        let mut sources = self.0.sources.lock();
        *sources.from_api.get_mut(name) = token.clone();
        if token.is_empty() {
            *sources.configured.get_mut(name) = token;
        }
        self.publish(&sources);
        self.0.file.save_blocking(&sources.from_api)
    }

    /// Replaces the configured tokens.
    pub fn configure(&self, configured: TokenValues) {
        let mut sources = self.0.sources.lock();
        sources.configured = configured;
        sources.warn_about_conflicts();
        self.publish(&sources);
    }

    /// Replaces the agent token that `auto_config` has issued, also after a reload. A token that an operator has set stays.
    pub fn reissue_agent_token(&self, former: &Secret, token: Secret) {
        let mut sources = self.0.sources.lock();
        let configured = sources.reissued.take().map_or_else(|| former.clone(), |(first, _)| first);
        sources.reissued = Some((configured, token));
        self.publish(&sources);
    }

    /// Notifies about each change.
    pub fn changes(&self) -> watch::Receiver<()> {
        self.0.changes.subscribe()
    }

    fn publish(&self, sources: &TokenSources) {
        let combined = sources.combined();
        if combined != **self.0.current.load() {
            self.0.current.store(Arc::new(combined));
            self.0.changes.send_replace(());
        }
    }
}

impl TokenSources {
    fn combined(&self) -> TokenValues {
        let mut all = self.configured.clone();
        if let Some((_, token)) = self.reissued.as_ref().filter(|(former, _)| *former == all.agent)
        {
            all.agent = token.clone();
        }
        for name in TokenName::ALL {
            let token = self.from_api.get(name);
            if !token.is_empty() {
                *all.get_mut(name) = token.clone();
            }
        }
        all
    }

    fn warn_about_conflicts(&self) {
        for name in TokenName::ALL {
            let configured = self.configured.get(name);
            let token = self.from_api.get(name);
            if !configured.is_empty() && !token.is_empty() && configured != token {
                warn!(
                    token = name.as_str(),
                    "configured token not used: one that was set through the API takes precedence"
                );
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::PermissionsExt};

    use super::*;

    fn configured() -> TokenValues {
        TokenValues { default: Secret::new("d"), dns: Secret::new("n"), ..TokenValues::default() }
    }

    #[test]
    fn missing_tokens_are_replaced_by_the_default_one() {
        let tokens = configured();
        assert_eq!(tokens.for_agent().expose(), "d");
        assert_eq!(tokens.for_files().expose(), "d");
        assert_eq!(tokens.for_dns().expose(), "n");
        assert!(tokens.get(TokenName::Replication).is_empty());
    }

    #[test]
    fn older_names_are_accepted() {
        for name in TokenName::ALL {
            assert_eq!(TokenName::parse(name.as_str()), Some(name));
        }
        for (name, expected) in [
            ("acl_token", Some(TokenName::Default)),
            ("acl_agent_token", Some(TokenName::Agent)),
            ("acl_agent_master_token", Some(TokenName::AgentRecovery)),
            ("agent_master", Some(TokenName::AgentRecovery)),
            ("acl_replication_token", Some(TokenName::Replication)),
            ("master", None),
            ("", None),
        ] {
            assert_eq!(TokenName::parse(name), expected, "{name}");
        }
    }

    #[test]
    fn tokens_from_the_api_are_saved_and_take_precedence() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join(TOKENS_FILE);
        let tokens = AgentTokens::new(configured(), Some(dir.path()));
        let mut changes = tokens.changes();
        assert!(!file.exists());
        tokens.set(TokenName::Default, Secret::new("new")).unwrap();
        assert!(changes.has_changed().unwrap());
        changes.mark_unchanged();
        assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(fs::read_to_string(&file).unwrap(), r#"{"default":"new"}"#);
        tokens.configure(configured());
        assert!(!changes.has_changed().unwrap(), "nothing has changed");
        let restarted = AgentTokens::new(configured(), Some(dir.path()));
        assert_eq!(restarted.current().default.expose(), "new");
        assert_eq!(restarted.current().dns.expose(), "n");
        restarted.set(TokenName::Default, Secret::default()).unwrap();
        assert!(restarted.current().default.is_empty());
        let restarted = AgentTokens::new(configured(), Some(dir.path()));
        assert_eq!(restarted.current().default.expose(), "d");
    }

    #[test]
    fn saved_tokens_of_consul_are_read() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join(TOKENS_FILE);
        fs::write(&file, r#"{"agent_master":"r","agent":"a","new":"x"}"#).unwrap();
        let tokens = AgentTokens::new(TokenValues::default(), Some(dir.path()));
        assert_eq!(tokens.current().for_agent().expose(), "a");
        assert!(tokens.is_recovery(&Secret::new("r")));
        assert!(!tokens.is_recovery(&Secret::new("a")));
        fs::write(&file, "{").unwrap();
        let tokens = AgentTokens::new(configured(), Some(dir.path()));
        assert_eq!(*tokens.current(), configured());
        assert!(!tokens.is_recovery(&Secret::default()), "there is no recovery token");
    }

    #[test]
    fn debug_output_hides_tokens() {
        let tokens = AgentTokens::new(
            TokenValues { agent: Secret::new("s3cret"), ..TokenValues::default() },
            None,
        );
        assert!(!format!("{tokens:?}").contains("s3cret"));
    }
}

//! Configuration errors. All errors are reported at once.

use cli::{config_text::ConfigTextError, secret_pairs};

use crate::auto_join::JoinSource;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    #[error(transparent)]
    Text(#[from] ConfigTextError),
    #[error("{location}: invalid config key {key}{}", did_you_mean(nearest))]
    UnknownKey {
        /// File with line and column if known, or flag.
        location: String,
        /// Dotted path as written.
        key: String,
        /// Most similar known key.
        nearest: Option<&'static str>,
    },
    #[error("{location}: {key}: expected {expected}, found {}", without_credentials(found))]
    BadValue {
        /// File with line and column if known, or flag.
        location: String,
        /// Dotted path.
        key: String,
        expected: String,
        found: String,
    },
    /// Settings are missing or conflict.
    #[error("{0}")]
    Rule(String),
}

fn without_credentials(value: &str) -> String {
    if JoinSource::is_source(value) {
        "a text for auto-join".to_owned()
    } else {
        secret_pairs::hide(value)
    }
}

fn did_you_mean(nearest: &Option<&'static str>) -> String {
    nearest.map_or(String::new(), |key| format!(", did you mean {key}?"))
}

/// All errors; never empty. Prints one error per line.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}", Vec::from_iter(.0.iter().map(ToString::to_string)).join("\n"))]
pub struct ConfigErrors(pub Vec<ConfigError>);

impl<E: Into<ConfigError>> From<E> for ConfigErrors {
    fn from(error: E) -> Self {
        Self(vec![error.into()])
    }
}

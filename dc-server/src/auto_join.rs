//! Addresses to join from a cloud provider (`provider=aws ...`) or from a program (`exec=PROGRAM ...`).
//!
//! Only the configuration can name these sources, never a request. Their texts can contain credentials, so logs,
//! errors and `/v1/agent/self` show a label instead.

mod program;

use std::{collections::BTreeMap, env, time::Duration};

use anyhow::{Context, anyhow, bail, ensure};
use cli::{
    aws::{AwsEnvironment, discovery::AwsQuery},
    secret_pairs,
};
use futures::future::join_all;
use serde::{Serialize, Serializer};
use tokio::time::timeout;
use tracing::{debug, warn};

/// Timeout of one source, including its retries.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Maximum number of addresses that are used of one source.
const ADDRESSES_MAX: usize = 1024;

#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
pub enum JoinSource {
    Aws(Box<AwsQuery>),
    Program {
        path: String,
        #[debug(skip)]
        args: Vec<String>,
    },
}

impl JoinSource {
    /// Returns whether an entry of a list is a source instead of an address.
    pub fn is_source(entry: &str) -> bool {
        entry.contains("provider=") || entry.contains("exec=")
    }

    pub fn parse(entry: &str) -> anyhow::Result<Self> {
        if let Some(command) = entry.trim_start().strip_prefix("exec=") {
            let mut words = split_words(command)?.into_iter();
            let path = words.next().context("exec= requires a program")?;
            return Ok(Self::Program { path, args: words.collect() });
        }
        if let Some(line) = exec_line(entry) {
            bail!("{OTHER_PROVIDER}: {line:?}");
        }
        let mut keys = BTreeMap::new();
        for word in split_words(entry)? {
            let (key, value) = word
                .split_once('=')
                .context("expected key=value: put values with spaces in double quotes")?;
            let is_new = keys.insert(key.to_owned(), value.to_owned()).is_none();
            ensure!(is_new, "{} is repeated", secret_pairs::key_name(key));
        }
        let provider =
            keys.remove("provider").context("expected provider=NAME, or exec= at the beginning")?;
        ensure!(
            provider == "aws",
            "expected provider=NAME: separate the keys with spaces, not with commas"
        );
        Ok(Self::Aws(AwsQuery::new(keys)?.into()))
    }

    /// Describes the parts of the entry that have no effect.
    pub fn warning(&self) -> Option<String> {
        match self {
            Self::Aws(query) => query.warning(),
            Self::Program { .. } => None,
        }
    }

    fn label(&self) -> String {
        secret_pairs::hide(&match self {
            Self::Aws(query) => query.label(),
            Self::Program { path, .. } => format!("exec={path}"),
        })
    }

    async fn addresses(&self) -> anyhow::Result<Vec<String>> {
        match self {
            Self::Aws(query) => {
                let variables = env::vars_os().map(|(name, value)| {
                    (name.to_string_lossy().into_owned(), value.to_string_lossy().into_owned())
                });
                let environment = AwsEnvironment(variables.collect());
                Ok(query.addresses(environment).await?.iter().map(ToString::to_string).collect())
            }
            Self::Program { path, args } => program::addresses(path, args)
                .await
                .map_err(|error| anyhow!(hide(format!("{error:#}"), args))),
        }
    }
}

impl Serialize for JoinSource {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.label())
    }
}

/// Asks all sources for IP addresses, which can have a port. Logs the sources that have none.
pub async fn discover(sources: &[JoinSource]) -> Vec<String> {
    let results = join_all(sources.iter().map(|it| timeout(TIMEOUT, it.addresses()))).await;
    let mut all = Vec::new();
    for (source, result) in sources.iter().map(JoinSource::label).zip(results) {
        match result.unwrap_or_else(|_| Err(anyhow!("no result in {TIMEOUT:?}"))) {
            Ok(found) if found.is_empty() => warn!(source, "auto-join found no address"),
            Ok(found) => {
                debug!(source, ?found, "auto-join found addresses");
                all.extend(found.into_iter().take(ADDRESSES_MAX));
            }
            Err(error) => {
                let error = secret_pairs::hide(&format!("{error:#}"));
                warn!(source, error, "auto-join failed");
            }
        }
    }
    all
}

/// Introduces an [`exec_line`].
pub const OTHER_PROVIDER: &str = "only provider=aws is built in. Use a program that prints the addresses, such as \
    discover of go-discover";

/// Returns the replacement of an entry whose provider is not built in, without its secrets.
pub fn exec_line(entry: &str) -> Option<String> {
    let words = split_words(entry).ok()?;
    let provider = words.iter().find_map(|word| word.strip_prefix("provider="))?;
    let is_name =
        provider.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'-'));
    if provider == "aws" || !is_name || entry.trim_start().starts_with("exec=") {
        return None;
    }
    let shown = words.iter().map(|word| match (secret_pairs::split(word), word.split_once('=')) {
        (Some((key, _)), _) => format!("{key}=..."),
        (None, Some((_, "" | "="))) => "...".to_owned(),
        // The program parses the quotes again.
        (None, Some((key, value))) if value.contains([' ', '=']) => format!("'{key}={value:?}'"),
        (None, Some(_)) => word.clone(),
        (None, None) => "...".to_owned(),
    });
    Some(format!("exec=discover -q addrs {}", shown.collect::<Vec<_>>().join(" ")))
}

/// Returns an entry of a list in a form that can be printed.
pub fn without_secrets(entry: &str) -> String {
    split_words(entry).map_or_else(|_| "...".to_owned(), |words| hide(entry.to_owned(), &words))
}

/// Removes the secrets among `words` from a text.
fn hide(text: String, words: &[String]) -> String {
    let secrets = words.iter().filter_map(|word| secret_pairs::split(word));
    secrets.fold(text, |text, (_, secret)| text.replace(secret, "hidden"))
}

/// Splits a text into words like a shell.
fn split_words(text: &str) -> anyhow::Result<Vec<String>> {
    shlex::split(text).context("a closing quote is missing")
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn run(entry: &str) -> Result<Vec<String>, String> {
        JoinSource::parse(entry).unwrap().addresses().await.map_err(|error| format!("{error:#}"))
    }

    #[test]
    fn quotes_group_words() {
        assert_eq!(split_words(r#" a="b \"c\"" 'd "e' '' "#).unwrap(), [r#"a=b "c""#, "d \"e", ""]);
        assert!(split_words("a=\"b").is_err());
    }

    #[tokio::test]
    async fn program_prints_addresses() {
        let found = run(r"exec=printf '10.0.0.1 ::1\n10.0.0.2:9\n'").await.unwrap();
        assert_eq!(found, ["10.0.0.1", "::1", "10.0.0.2:9"]);
    }

    #[tokio::test]
    async fn failures_of_programs_are_explained_without_secrets() {
        for (entry, expected) in [
            (
                "exec=sh -c 'echo 10.0.0.1; echo bad $0 >&2; exit 3' token=abc",
                "exit status: 3: bad token=hidden",
            ),
            ("exec=echo 10.0.0.1 abc", "word 2 of the output is not an IP address"),
            ("exec=yes", "the output is longer than"),
            ("exec=/missing", "cannot start the program"),
        ] {
            let error = run(entry).await.unwrap_err();
            assert!(error.starts_with(expected), "{error}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn program_that_hangs_has_no_result() {
        assert!(discover(&[JoinSource::parse("exec=sleep 600").unwrap()]).await.is_empty());
    }
}

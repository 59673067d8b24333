//! The format of the jobs of `causeway exec`, which is that of Consul.
//!
//! ```text
//! event   {"Prefix":"_rexec","Session":"ID"}
//! keys    PREFIX/SESSION/job                 the command
//!         PREFIX/SESSION/NODE/ack            the node runs the command
//!         PREFIX/SESSION/NODE/out/00000 ...  output; empty if there was none for a while
//!         PREFIX/SESSION/NODE/exit           exit code
//! ```

use std::time::Duration;

use primitives::loggable;
use serde::{Deserialize, Serialize};

/// Name of the events of remote execution. Only subscribers get them.
pub const REMOTE_EXEC: &str = "_rexec";

/// Default prefix of the keys.
pub const PREFIX: &str = "_rexec";

/// Minimum time between two keys that only say that a command is still running.
const QUIET_MIN: Duration = Duration::from_millis(100);

/// The keys of a job. Agents receive it as the payload of an event.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct JobKeys {
    pub prefix: String,
    /// The ID of the client's session.
    pub session: String,
}

/// What to run: one of `command`, `args` and `script`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct JobSpec {
    /// A command line for a shell.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub command: Option<String>,
    /// A program and its arguments.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub args: Option<Vec<String>>,
    /// The content of a script in base64.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub script: Option<String>,
    /// After this time without any answer, the client does not expect further nodes. In nanoseconds.
    pub wait: u64,
}

/// What a key below the directory of a job says about a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum NodeKey<'a> {
    Acknowledged,
    Output(&'a str),
    ExitCode,
}

impl JobKeys {
    /// Returns the directory of the job, with a slash at the end.
    pub fn directory(&self) -> String {
        match self.prefix.trim_matches('/') {
            "" => format!("{}/", self.session),
            prefix => format!("{prefix}/{}/", self.session),
        }
    }

    /// Returns the key of the [`JobSpec`].
    pub fn spec(&self) -> String {
        format!("{}job", self.directory())
    }

    pub fn acknowledgement(&self, node: &str) -> String {
        format!("{}{node}/ack", self.directory())
    }

    pub fn output(&self, node: &str, number: u32) -> String {
        format!("{}{node}/out/{number:05x}", self.directory())
    }

    pub fn exit_code(&self, node: &str) -> String {
        format!("{}{node}/exit", self.directory())
    }
}

impl JobSpec {
    /// Returns the time after which an agent reports that a command without output is still running.
    pub fn quiet_max(&self) -> Duration {
        Duration::from_nanos(self.wait).max(QUIET_MIN)
    }

    /// Returns the program for the log. Its arguments may be secret.
    pub fn program(&self) -> &str {
        match (&self.command, &self.args) {
            (Some(command), _) => loggable::program(command),
            (None, Some(args)) => args.first().map_or("", String::as_str),
            (None, None) => "(script)",
        }
    }
}

impl<'a> NodeKey<'a> {
    /// Parses a key without the directory of the job. Returns also the name of the node.
    pub fn parse(key: &'a str) -> Option<(&'a str, Self)> {
        if let Some(node) = key.strip_suffix("/ack") {
            return Some((node, NodeKey::Acknowledged));
        }
        if let Some(node) = key.strip_suffix("/exit") {
            return Some((node, NodeKey::ExitCode));
        }
        key.rsplit_once("/out/").map(|(node, number)| (node, NodeKey::Output(number)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn format_is_that_of_consul() {
        // From Consul 1.8.7.
        let event = r#"{"Prefix":"_rexec","Session":"a095ccbf"}"#;
        let keys: JobKeys = serde_json::from_str(event).unwrap();
        assert_eq!(serde_json::to_string(&keys).unwrap(), event);
        assert_eq!(keys.spec(), "_rexec/a095ccbf/job");
        for spec in [
            r#"{"Command":"uptime","Wait":2000000000}"#,
            r#"{"Args":["sleep","2"],"Wait":3000000000}"#,
            r#"{"Script":"ZWNobwo=","Wait":2000000000}"#,
        ] {
            let parsed: JobSpec = serde_json::from_str(spec).unwrap();
            assert_eq!(serde_json::to_string(&parsed).unwrap(), spec);
            assert!(parsed.quiet_max() >= Duration::from_secs(2));
        }
    }

    #[test]
    fn prefixes_may_have_outer_slashes_or_be_empty() {
        for (prefix, directory) in [("a/b", "a/b/s/"), ("/a/", "a/s/"), ("", "s/"), ("/", "s/")] {
            let keys = JobKeys { prefix: prefix.to_owned(), session: "s".to_owned() };
            assert_eq!(keys.directory(), directory);
        }
    }

    #[test]
    fn keys_of_nodes_are_parsed() {
        let keys = JobKeys { prefix: PREFIX.to_owned(), session: "s".to_owned() };
        let directory = keys.directory();
        for node in ["n1", "a/out/b"] {
            for (key, expected) in [
                (keys.acknowledgement(node), NodeKey::Acknowledged),
                (keys.output(node, 0x1f), NodeKey::Output("0001f")),
                (keys.exit_code(node), NodeKey::ExitCode),
            ] {
                let key = key.strip_prefix(&directory).unwrap();
                assert_eq!(NodeKey::parse(key), Some((node, expected)));
            }
        }
        assert_eq!(NodeKey::parse("job"), None);
    }

    #[test]
    fn acknowledgement_is_before_output_and_exit_code() {
        let mut keys = [NodeKey::ExitCode, NodeKey::Output("1"), NodeKey::Acknowledged];
        keys.sort_unstable();
        assert_eq!(keys, [NodeKey::Acknowledged, NodeKey::Output("1"), NodeKey::ExitCode]);
    }
}

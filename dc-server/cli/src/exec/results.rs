//! Prints the results of nodes, in the format of Consul.

use std::{
    collections::BTreeMap,
    io::{self, Write},
    mem,
};

use api::remote_exec::NodeKey;

/// What the nodes have reported.
#[derive(Debug, Default)]
pub(super) struct JobResults {
    /// Also print acknowledgements and heartbeats.
    is_verbose: bool,
    nodes: BTreeMap<String, NodeResult>,
}

#[derive(Debug, Default)]
struct NodeResult {
    /// The beginning of a line whose end has not arrived yet.
    line: Vec<u8>,
    /// `None` while the command is running.
    exit_code: Option<String>,
}

impl JobResults {
    pub(super) fn new(is_verbose: bool) -> Self {
        Self { is_verbose, ..Self::default() }
    }

    /// Prints the value of a key.
    pub(super) fn print(
        &mut self,
        node: &str,
        key: NodeKey<'_>,
        value: &[u8],
        out: &mut dyn Write,
    ) -> io::Result<()> {
        let result = self.nodes.entry(node.to_owned()).or_default();
        match key {
            NodeKey::Acknowledged if self.is_verbose => writeln!(out, "==> {node}: acknowledged"),
            NodeKey::Output(_) if self.is_verbose && value.is_empty() => {
                writeln!(out, "==> {node}: heartbeat received")
            }
            NodeKey::Acknowledged => Ok(()),
            NodeKey::Output(_) => result.print_lines(node, value, out),
            NodeKey::ExitCode => {
                let code = String::from_utf8_lossy(value).into_owned();
                result.print_rest(node, out)?;
                writeln!(out, "==> {node}: finished with exit code {code}")?;
                result.exit_code = Some(code);
                Ok(())
            }
        }
    }

    /// Prints which nodes have not ended, and a summary.
    pub(super) fn finish(&mut self, out: &mut dyn Write) -> io::Result<()> {
        let mut completed = 0;
        for (node, result) in &mut self.nodes {
            match result.exit_code {
                Some(_) => completed += 1,
                None => {
                    result.print_rest(node, out)?;
                    writeln!(out, "==> {node}: did not finish in time")?;
                }
            }
        }
        writeln!(out, "{completed} / {} node(s) completed / acknowledged", self.nodes.len())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.nodes.is_empty()
    }

    /// Returns whether the command has ended on all nodes that acknowledged it.
    pub(super) fn are_complete(&self) -> bool {
        self.nodes.values().all(|result| result.exit_code.is_some())
    }

    pub(super) fn is_success(&self) -> bool {
        self.nodes.values().all(|result| result.exit_code.as_deref() == Some("0"))
    }
}

impl NodeResult {
    /// Prints complete lines with the name of the node.
    fn print_lines(&mut self, node: &str, output: &[u8], out: &mut dyn Write) -> io::Result<()> {
        for part in output.split_inclusive(|byte| *byte == b'\n') {
            self.line.extend_from_slice(part);
            if part.ends_with(b"\n") {
                write!(out, "    {node}: ")?;
                out.write_all(&mem::take(&mut self.line))?;
            }
        }
        Ok(())
    }

    fn print_rest(&mut self, node: &str, out: &mut dyn Write) -> io::Result<()> {
        if self.line.is_empty() { Ok(()) } else { self.print_lines(node, b"\n", out) }
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;

    fn printed(results: &mut JobResults, keys: &[(&str, NodeKey<'_>, &str)]) -> String {
        let mut out = Vec::new();
        for (node, key, value) in keys {
            results.print(node, *key, value.as_bytes(), &mut out).unwrap();
        }
        results.finish(&mut out).unwrap();
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn output_is_printed_in_complete_lines() {
        let mut results = JobResults::new(false);
        let text = printed(
            &mut results,
            &[
                ("n1", NodeKey::Acknowledged, ""),
                ("n2", NodeKey::Acknowledged, ""),
                ("n1", NodeKey::Output("0"), "one\n\ntw"),
                ("n2", NodeKey::Output("0"), "other\n"),
                ("n1", NodeKey::Output("1"), ""),
                ("n1", NodeKey::Output("2"), "o\nthree"),
                ("n1", NodeKey::ExitCode, "0"),
                ("n2", NodeKey::ExitCode, "0"),
            ],
        );
        expect![[r#"
                n1: one
                n1: 
                n2: other
                n1: two
                n1: three
            ==> n1: finished with exit code 0
            ==> n2: finished with exit code 0
            2 / 2 node(s) completed / acknowledged
        "#]]
        .assert_eq(&text);
        assert!(results.is_success());
    }

    #[test]
    fn failed_and_silent_nodes_are_reported() {
        let mut results = JobResults::new(true);
        assert!(results.is_success() && results.are_complete() && results.is_empty());
        let text = printed(
            &mut results,
            &[
                ("n1", NodeKey::Acknowledged, ""),
                ("n1", NodeKey::Output("0"), ""),
                ("n1", NodeKey::Output("1"), "half"),
                ("n2", NodeKey::Acknowledged, ""),
                ("n2", NodeKey::ExitCode, "3"),
            ],
        );
        expect![[r#"
            ==> n1: acknowledged
            ==> n1: heartbeat received
            ==> n2: acknowledged
            ==> n2: finished with exit code 3
                n1: half
            ==> n1: did not finish in time
            1 / 2 node(s) completed / acknowledged
        "#]]
        .assert_eq(&text);
        assert!(!results.is_success() && !results.are_complete());
    }
}

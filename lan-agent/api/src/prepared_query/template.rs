//! Templates of prepared queries. Variables are replaced by parts of the name that the query is
//! executed with.
//!
//! | variable | value |
//! | --- | --- |
//! | `${name.full}` | the whole name |
//! | `${name.prefix}` | the template's own name, which is a prefix of the whole name |
//! | `${name.suffix}` | the rest of the name |
//! | `${match(N)}` | group N of the regular expression, 0 for the whole match; empty without a match |
//! | `${agent.segment}` | LAN segment of the agent that executes the query; empty for the default one |
//!
//! `$${` is an escaped `${`. Consul's other expressions (arithmetic, functions) are rejected.

use std::cell::Cell;

use regex::{Captures, Regex};

use super::QueryServiceFields;
use crate::re2;

/// Maximum length of all texts of a rendered query, in bytes: twice the limit of a definition. A
/// definition may contain a long name thousands of times.
const RENDERED_LEN_MAX: usize = 2 * super::DEFINITION_LEN_MAX;

#[derive(Debug)]
pub(super) struct QueryTemplate {
    regex: Option<Regex>,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TemplateError {
    #[error("Bad Template.Type '{0}'")]
    Kind(String),
    #[error("Bad Regexp: {0}")]
    Regexp(String),
    /// A `${` without `}`.
    #[error("Bad format '{0}': a ${{ has no }}")]
    Unterminated(String),
    /// The rendered query exceeds the limit.
    #[error("the rendered query is longer than {RENDERED_LEN_MAX} bytes: use a shorter name")]
    TooLong,
    #[error(
        "Bad evaluation for '{text}': {asked:?} is none of name.full, name.prefix, name.suffix, match(N), agent.segment"
    )]
    Unknown { text: String, asked: String },
}

/// Values of the variables.
struct TemplateVariables<'a> {
    full: &'a str,
    prefix: &'a str,
    groups: Option<Captures<'a>>,
    segment: &'a str,
    /// Remaining length for the rendered query.
    remaining: Cell<usize>,
}

impl QueryTemplate {
    /// Compiles the regular expression (empty for none) and validates the variables in all texts.
    pub(super) fn compile(
        regexp: &str,
        service: &QueryServiceFields,
    ) -> Result<Self, TemplateError> {
        let regex = match regexp {
            "" => None,
            _ => Some(re2::compile(regexp, re2::COMPILED_LEN_MAX).map_err(TemplateError::Regexp)?),
        };
        let template = Self { regex };
        template.render(&mut service.clone(), "", "", "")?;
        Ok(template)
    }

    /// Replaces the variables in a query. `prefix` is the template's name, `segment` that of the agent.
    pub(super) fn render(
        &self,
        query: &mut QueryServiceFields,
        full: &str,
        prefix: &str,
        segment: &str,
    ) -> Result<(), TemplateError> {
        let groups = self.regex.as_ref().and_then(|regex| regex.captures(full));
        let remaining = Cell::new(RENDERED_LEN_MAX);
        let name = TemplateVariables { full, prefix, groups, segment, remaining };
        let failover = &mut query.failover;
        let lists = [&mut failover.datacenters, &mut query.ignore_check_ids, &mut query.tags];
        let texts =
            lists.into_iter().flatten().flatten().chain([&mut query.service, &mut query.near]);
        for meta in [&mut query.node_meta, &mut query.service_meta].into_iter().flatten() {
            for text in meta.values_mut() {
                *text = name.render(text)?.into();
            }
        }
        let targets = failover.targets.iter_mut().flatten().map(|target| &mut target.datacenter);
        for text in texts.chain(targets) {
            *text = name.render(text)?;
        }
        Ok(())
    }
}

impl TemplateVariables<'_> {
    fn push(&self, output: &mut String, text: &str) -> Result<(), TemplateError> {
        let Some(remaining) = self.remaining.get().checked_sub(text.len()) else {
            crate::limits::exceeded("query_template");
            return Err(TemplateError::TooLong);
        };
        self.remaining.set(remaining);
        output.push_str(text);
        Ok(())
    }

    fn render(&self, text: &str) -> Result<String, TemplateError> {
        let mut output = String::with_capacity(text.len());
        let mut rest = text;
        while let Some(at) = rest.find("${") {
            let before = &rest[..at];
            let after = &rest[at + 2..];
            if let Some(before) = before.strip_suffix('$') {
                self.push(&mut output, before)?;
                self.push(&mut output, "${")?;
                rest = after;
                continue;
            }
            self.push(&mut output, before)?;
            let end =
                after.find('}').ok_or_else(|| TemplateError::Unterminated(text.to_owned()))?;
            let asked = after[..end].trim();
            let found = self.get(asked).ok_or_else(|| TemplateError::Unknown {
                text: text.to_owned(),
                asked: asked.to_owned(),
            })?;
            self.push(&mut output, found)?;
            rest = &after[end + 1..];
        }
        self.push(&mut output, rest)?;
        Ok(output)
    }

    fn get(&self, asked: &str) -> Option<&str> {
        match asked {
            "name.full" => Some(self.full),
            "name.prefix" => Some(self.prefix),
            // Names are compared in lower case. This assumes that both forms have the same length.
            "name.suffix" => Some(self.full.get(self.prefix.len()..).unwrap_or_default()),
            "agent.segment" => Some(self.segment),
            _ => {
                let group = asked.strip_prefix("match(")?.strip_suffix(')')?.trim();
                let group: usize = group.parse().ok()?;
                let found = self.groups.as_ref().and_then(|groups| groups.get(group));
                Some(found.map_or("", |found| found.as_str()))
            }
        }
    }
}

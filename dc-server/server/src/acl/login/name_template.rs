//! Names with variables, such as `dev-${serviceaccount.name}`.
//!
//! The syntax is a part of Consul's (HIL): only variables, no expressions. `$${` stands for `${`.
//! Values are converted to lower case, as in Consul.

use super::VerifiedIdentity;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct NameTemplate(Vec<Part>);

#[derive(Debug, Clone, PartialEq, Eq)]
enum Part {
    Text(String),
    Variable(String),
}

impl NameTemplate {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let mut parts = Vec::new();
        let mut rest = text;
        while let Some(start) = rest.find("${") {
            let before = &rest[..start];
            let after = &rest[start + 2..];
            if let Some(before) = before.strip_suffix('$') {
                parts.push(Part::Text(format!("{before}${{")));
                rest = after;
                continue;
            }
            let end = after.find('}').ok_or_else(|| format!("{text:?}: missing \"}}\""))?;
            parts.push(Part::Text(before.to_owned()));
            parts.push(Part::Variable(after[..end].trim().to_owned()));
            rest = &after[end + 1..];
        }
        parts.push(Part::Text(rest.to_owned()));
        Ok(Self(parts))
    }

    /// Returns whether an identity has all values that the name contains.
    pub(super) fn has_values(&self, identity: &VerifiedIdentity) -> bool {
        self.0.iter().all(|part| match part {
            Part::Text(_) => true,
            Part::Variable(variable) => identity.value(variable).is_some(),
        })
    }

    pub(super) fn render(&self, identity: &VerifiedIdentity) -> Result<String, String> {
        let mut name = String::new();
        for part in &self.0 {
            match part {
                Part::Text(text) => name.push_str(text),
                Part::Variable(variable) => match identity.value(variable) {
                    Some(value) => name.push_str(&value.to_lowercase()),
                    None => {
                        let known: Vec<String> = identity.value_names().collect();
                        return Err(format!(
                            "unknown variable {variable:?}: the auth method has {}",
                            if known.is_empty() { "none".to_owned() } else { known.join(", ") }
                        ));
                    }
                },
            }
        }
        Ok(name)
    }
}

//! Binding rules: what the tokens of an auth method permit.
//!
//! ```text
//! Selector: value.team == "web" and "admins" in list.groups
//! BindType: service
//! BindName: web-${value.region}
//! ```

use api::{acl_record::template, rpc::RpcError};
use serde_json::{Value, json};
use topology::Datacenter;

use super::{AuthMethod, LoginError, VerifiedIdentity, name_template::NameTemplate};
use crate::acl::write::{POLICY_NAME_LEN_MAX, ROLE_NAME_LEN_MAX, is_record_name};

#[derive(Debug, Clone)]
pub struct BindingRule {
    id: String,
    /// Empty for all identities.
    selector: String,
    kind: BindType,
    name: NameTemplate,
    /// `BindVars.Name`, for templated policies that have a variable.
    variable: Option<NameTemplate>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum BindType {
    Service,
    Node,
    Role,
    Policy,
    TemplatedPolicy,
}

/// Something that a token is linked to.
#[derive(Debug, Clone, PartialEq, Eq, derive_more::Display)]
pub enum Binding {
    #[display("service {_0:?}")]
    Service(String),
    #[display("node {_0:?}")]
    Node(String),
    #[display("role {_0:?}")]
    Role(String),
    #[display("policy {_0:?}")]
    Policy(String),
    #[display("templated policy {template:?}")]
    TemplatedPolicy {
        template: String,
        /// The variable `Name` of the template.
        name: Option<String>,
    },
}

/// Returns what the token of an identity is linked to, without duplicates.
pub fn bind(
    rules: &[BindingRule],
    identity: &VerifiedIdentity,
) -> Result<Vec<Binding>, LoginError> {
    let mut bindings = Vec::new();
    for rule in rules {
        if !rule.applies_to(identity) {
            continue;
        }
        let failed = |reason| LoginError::Binding { rule: rule.id.clone(), reason };
        let binding = rule.binding(identity).map_err(failed)?;
        if !bindings.contains(&binding) {
            bindings.push(binding);
        }
    }
    Ok(bindings)
}

impl BindingRule {
    /// Parses the JSON of a binding rule with Consul's field names, and checks that it is valid for
    /// the attributes of its auth method.
    pub fn parse(record: &Value, method: &AuthMethod) -> Result<Self, RpcError> {
        let invalid = |reason: String| RpcError::Bad(format!("Invalid Binding Rule: {reason}"));
        let rule = Self::from_record(record).map_err(invalid)?;
        // Consul uses the same value to check names.
        let example = method.example_identity("fake");
        if let Err(error) = example.matches(&rule.selector) {
            return Err(invalid(format!("Selector: {error}")));
        }
        rule.binding(&example).map_err(|reason| invalid(format!("BindName: {reason}")))?;
        Ok(rule)
    }

    fn from_record(record: &Value) -> Result<Self, String> {
        let text = |name: &str| record[name].as_str().unwrap_or_default();
        let kind = match text("BindType") {
            "service" => BindType::Service,
            "node" => BindType::Node,
            "role" => BindType::Role,
            "policy" => BindType::Policy,
            "templated-policy" => BindType::TemplatedPolicy,
            other => {
                return Err(format!(
                    "BindType: {other:?} is not one of service, node, role, policy, \
                     templated-policy"
                ));
            }
        };
        let name = match text("BindName") {
            "" => return Err("BindName: required".to_owned()),
            name => NameTemplate::parse(name).map_err(|reason| format!("BindName: {reason}"))?,
        };
        let variable = record["BindVars"]["Name"].as_str().filter(|name| !name.is_empty());
        let variable = variable.map(NameTemplate::parse).transpose();
        let variable = variable.map_err(|reason| format!("BindVars.Name: {reason}"))?;
        let id = text("ID").to_owned();
        let selector = text("Selector").to_owned();
        Ok(Self { id, selector, kind, name, variable })
    }

    /// Like in Consul, a rule whose selector is not valid any more has no effect. Neither has one whose
    /// name contains a claim that the client does not have.
    fn applies_to(&self, identity: &VerifiedIdentity) -> bool {
        let mut names = [Some(&self.name), self.variable.as_ref()].into_iter().flatten();
        identity.matches(&self.selector).unwrap_or(false)
            && names.all(|name| name.has_values(identity))
    }

    fn binding(&self, identity: &VerifiedIdentity) -> Result<Binding, String> {
        let name = self.name.render(identity)?;
        let (is_valid, create): (_, fn(String) -> Binding) = match self.kind {
            BindType::Service => (template::is_valid_name(&name), Binding::Service),
            BindType::Node => (template::is_valid_name(&name), Binding::Node),
            BindType::Role => (is_record_name(&name, ROLE_NAME_LEN_MAX), Binding::Role),
            BindType::Policy => (is_record_name(&name, POLICY_NAME_LEN_MAX), Binding::Policy),
            BindType::TemplatedPolicy => {
                let variable = self.variable.as_ref().map(|name| name.render(identity));
                let variable = variable.transpose()?;
                template::check(&name, variable.as_deref().unwrap_or_default())?;
                return Ok(Binding::TemplatedPolicy { template: name, name: variable });
            }
        };
        if is_valid { Ok(create(name)) } else { Err(format!("invalid bind name: {name:?}")) }
    }
}

impl Binding {
    /// Returns the list in the JSON of a token that the link belongs to, and the link.
    pub(super) fn to_link(&self, datacenter: &Datacenter) -> (&'static str, Value) {
        match self {
            Binding::Service(name) => ("ServiceIdentities", json!({ "ServiceName": name })),
            Binding::Node(name) => {
                let datacenter = datacenter.to_string();
                ("NodeIdentities", json!({ "NodeName": name, "Datacenter": datacenter }))
            }
            Binding::Role(name) => ("Roles", json!({ "Name": name })),
            Binding::Policy(name) => ("Policies", json!({ "Name": name })),
            Binding::TemplatedPolicy { template, name: None } => {
                ("TemplatedPolicies", json!({ "TemplateName": template }))
            }
            Binding::TemplatedPolicy { template, name: Some(name) } => {
                let variables = json!({ "Name": name });
                let link = json!({ "TemplateName": template, "TemplateVariables": variables });
                ("TemplatedPolicies", link)
            }
        }
    }
}

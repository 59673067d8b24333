//! What tokens and roles have in common: the policies that they link to, directly or through
//! identities.

use serde::{Deserialize, Serialize};
use topology::Datacenter;

use super::template;
use crate::catalog::Text;

/// The permissions of a token or a role.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Grants {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub policies: Vec<Link>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub service_identities: Vec<ServiceIdentity>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub node_identities: Vec<NodeIdentity>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub templated_policies: Vec<TemplatedPolicy>,
}

/// A link to a policy or a role. Only the ID is stored. Answers also contain the current name, and
/// requests may contain either.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Link {
    #[serde(rename = "ID", skip_serializing_if = "str::is_empty")]
    pub id: Text,
    #[serde(rename = "Name", skip_serializing_if = "str::is_empty")]
    pub name: Text,
}

/// Permits an agent to register a service.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ServiceIdentity {
    pub service_name: Text,
    /// Where it is valid; empty for all datacenters.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub datacenters: Vec<Text>,
}

/// Permits an agent to register its node.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct NodeIdentity {
    pub node_name: Text,
    /// The only datacenter where it is valid.
    pub datacenter: Text,
}

/// Permits what a built-in template says about a name.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct TemplatedPolicy {
    pub template_name: Text,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub template_variables: Option<TemplateVariables>,
    /// Where it is valid; empty for all datacenters.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub datacenters: Vec<Text>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct TemplateVariables {
    #[serde(skip_serializing_if = "str::is_empty")]
    pub name: Text,
}

impl Grants {
    /// Returns the identities and templated policies, all as templated policies.
    pub fn templates(&self) -> impl Iterator<Item = TemplatedPolicy> {
        let services = self.service_identities.iter().map(|identity| {
            TemplatedPolicy::new(template::SERVICE, &identity.service_name, &identity.datacenters)
        });
        let nodes = self.node_identities.iter().map(|identity| {
            let datacenters = std::slice::from_ref(&identity.datacenter);
            TemplatedPolicy::new(template::NODE, &identity.node_name, datacenters)
        });
        services.chain(nodes).chain(self.templated_policies.iter().cloned())
    }
}

impl Link {
    pub fn to_id(id: &Text) -> Self {
        Self { id: id.clone(), name: Text::default() }
    }
}

impl TemplatedPolicy {
    fn new(template: &str, name: &Text, datacenters: &[Text]) -> Self {
        let template_variables = Some(TemplateVariables { name: name.clone() });
        Self {
            template_name: template.into(),
            template_variables,
            datacenters: datacenters.to_vec(),
        }
    }

    /// Returns the variable `Name`; empty if there is none.
    pub fn name(&self) -> &str {
        self.template_variables.as_ref().map_or("", |variables| &variables.name)
    }
}

/// Tells whether something with a list of datacenters is valid in one of them. An empty list stands
/// for all.
pub(super) fn is_valid_in(datacenters: &[Text], dc: &Datacenter) -> bool {
    datacenters.is_empty() || datacenters.iter().any(|valid| **valid == *dc.as_str())
}

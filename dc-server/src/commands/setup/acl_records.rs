//! The ACL policies and tokens that an inventory needs, as bodies of requests.
//!
//! All tokens are global, so a rebuilt datacenter copies them back from the others. The anonymous token
//! gets no permission, because every machine of the network can reach the HTTPS port.
//!
//! The descriptions mark the records that `setup` owns. So it also finds the records that were created
//! from another copy of the directory.

use api::acl_record::sha256_hex;
use serde_json::{Value, json};

use super::{
    application::TokenPurpose,
    bundle::Bundle,
    inventory::Placement,
    secrets::{METRICS_HOLDER, Secrets, TokenIds},
};

/// The start of the description of a policy.
pub(super) const POLICY_MARK: &str = "Created by causeway setup";

/// The end of the description of a token.
pub(super) const TOKEN_MARK: &str = " (causeway setup)";

/// For DNS and path checks. A node identity only applies in its own datacenter.
const DISCOVERY_RULES: &str =
    "node_prefix \"\" { policy = \"read\" }\nservice_prefix \"\" { policy = \"read\" }";
const METRICS_RULES: &str = "agent_prefix \"\" { policy = \"read\" }";

pub(super) struct AclRecords {
    pub policies: Vec<Value>,
    pub tokens: Vec<Value>,
}

impl AclRecords {
    pub(super) fn new(bundles: &[Bundle<'_>], secrets: &Secrets) -> Self {
        let mut records = Self {
            policies: vec![policy("discovery", DISCOVERY_RULES), policy("metrics", METRICS_RULES)],
            tokens: vec![token(METRICS_HOLDER, secrets.metrics_token, &["metrics"])],
        };
        for bundle in bundles {
            records.add_agent(bundle, secrets);
            records.add_application(bundle, secrets);
        }
        records
    }

    fn add_agent(&mut self, Bundle { agent, .. }: &Bundle<'_>, secrets: &Secrets) {
        let name = &agent.name;
        let holder = format!("agent {name}");
        let ids = secrets.agents[name].token;
        match &agent.placement {
            Placement::Machine(_) => {
                let mut body = token(&holder, ids, &["discovery"]);
                body["NodeIdentities"] = json!([{ "NodeName": name, "Datacenter": agent.dc }]);
                self.tokens.push(body);
            }
            Placement::Pool(prefix) => {
                // Named after the token, so that a changed pool never inherits the old rules.
                let purpose = format!("pool-{}", ids.accessor);
                let mut body =
                    policy(&purpose, &format!("node_prefix \"{prefix}\" {{ policy = \"write\" }}"));
                body["Datacenters"] = json!([agent.dc]);
                self.policies.push(body);
                self.tokens.push(token(&holder, ids, &["discovery", &purpose]));
            }
        }
    }

    fn add_application(&mut self, bundle: &Bundle<'_>, secrets: &Secrets) {
        let agent = bundle.agent;
        for (purpose, rules) in &bundle.application.rules {
            let ids = secrets.derived_token(agent, &purpose.to_string());
            let name = format!("{purpose}-{}", ids.accessor);
            let holder = format!("{purpose} of {}", agent.name);
            let mut body = policy(&name, rules);
            // The hash tells a change of the user's files from an operator's change of the policy.
            let hash = sha256_hex(rules.as_bytes());
            body["Description"] = json!(format!("{POLICY_MARK}: {holder}, rules {}", &hash[..16]));
            if *purpose == TokenPurpose::Services {
                body["Datacenters"] = json!([agent.dc]);
            }
            self.policies.push(body);
            self.tokens.push(token(&holder, ids, &[&name]));
        }
    }
}

fn policy_name(purpose: &str) -> String {
    format!("setup-{purpose}")
}

fn policy(purpose: &str, rules: &str) -> Value {
    json!({ "Name": policy_name(purpose), "Description": POLICY_MARK, "Rules": rules })
}

fn token(holder: &str, ids: TokenIds, purposes: &[&str]) -> Value {
    let policies: Vec<_> =
        purposes.iter().map(|purpose| json!({ "Name": policy_name(purpose) })).collect();
    json!({
        "AccessorID": ids.accessor,
        "SecretID": ids.secret,
        "Description": format!("{holder}{TOKEN_MARK}"),
        "Policies": policies,
    })
}

//! Why a request has failed. Consul's API has no error codes, so this is the one place that reads the texts of its errors.

use api::{acl::UNCHECKED_TOKEN, error_text};

const FORBIDDEN: u16 = 403;

/// The parts of error messages that identify a failure. A message may contain several, so the first match counts.
const TEXTS: [(&str, Failure); 10] = [
    (error_text::REBUILT, Failure::Rebuilt),
    (UNCHECKED_TOKEN, Failure::UncheckedToken),
    (error_text::UNREPLICATED_TOKENS, Failure::UnreplicatedTokens),
    (error_text::REBUILT_WITHOUT_TOKENS, Failure::RebuiltWithoutTokens),
    (error_text::UNKNOWN_ACL_RECORD, Failure::UnknownAclRecord),
    (error_text::UNKNOWN_TOKEN, Failure::UnknownToken),
    (error_text::NO_LEADER, Failure::NoLeader),
    (error_text::ALREADY_EXISTS, Failure::AlreadyExists),
    (error_text::UNKNOWN_ENTRY_KIND, Failure::MeshUnsupported),
    (error_text::MESH_DISABLED, Failure::MeshUnsupported),
];

/// The fields of ACL records, each with a part of the error messages that reject its value.
const ACL_FIELD_TEXTS: [(&str, &str); 12] = [
    ("Name", " Name"),
    ("Description", "Description"),
    ("Policies", "No such ACL policy"),
    ("Roles", "No such ACL role"),
    ("ServiceIdentities", "Service identity"),
    ("ServiceIdentities", "service identity"),
    ("NodeIdentities", "Node identity"),
    ("NodeIdentities", "node identity"),
    ("Rules", error_text::ACL_RULES),
    ("Datacenters", "Datacenters"),
    ("Local", "local"),
    ("ExpirationTTL", "Expiration"),
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Failure {
    /// The token lacks a permission, or the request had no token.
    MissingPermission,
    /// The agent reaches no server that could check the token. Despite its status 403, this is an outage.
    UncheckedToken,
    /// The servers have never copied the tokens of the primary datacenter, usually because they cannot join it.
    UnreplicatedTokens,
    /// The servers replace a lost cluster, and have not reached a datacenter that has the tokens.
    RebuiltWithoutTokens,
    /// The servers replace a lost cluster, and lack the requested record or the token of the request.
    Rebuilt,
    /// The token of the request does not exist, or has expired.
    UnknownToken,
    /// The token, policy or role that the request asks for does not exist.
    UnknownAclRecord,
    NoLeader,
    /// Another record has the same name.
    AlreadyExists,
    /// Consul 1.8 does not know a kind of configuration entry, or a later version runs without a service mesh.
    MeshUnsupported,
    Other,
}

impl Failure {
    /// Classifies the status and the body of a response that is not successful.
    pub fn of(status: u16, text: &str) -> Self {
        let is_denied =
            text.contains(error_text::LACKS_PERMISSION) || text.trim_end() == "Permission denied";
        if status == FORBIDDEN && is_denied {
            return Self::MissingPermission;
        }
        let known = TEXTS.iter().find(|(part, _)| text.contains(part));
        known.map_or(Self::Other, |(_, failure)| *failure)
    }
}

/// Tells whether the rejection of a token, a role or a policy is about the field with this name in the API.
pub fn is_about_acl_field(text: &str, field: &str) -> bool {
    ACL_FIELD_TEXTS.iter().any(|(name, part)| *name == field && text.contains(part))
}

#[cfg(test)]
mod tests {
    use api::rpc::RpcError;

    use super::*;

    #[test]
    fn failures_are_classified_by_status_and_text() {
        let no_leader = RpcError::NoLeader.to_string();
        for (status, text, expected) in [
            (500, &*no_leader, Failure::NoLeader),
            (403, &format!("{UNCHECKED_TOKEN}: {no_leader}"), Failure::UncheckedToken),
            (403, "Permission denied\n", Failure::MissingPermission),
            (500, "Permission denied", Failure::Other),
            (403, &RpcError::token_not_found().to_string(), Failure::UnknownToken),
            (403, "Requested role does not exist: ACL not found", Failure::UnknownAclRecord),
            (400, "a policy with this name already exists", Failure::AlreadyExists),
            (500, "Connect must be enabled in order to", Failure::MeshUnsupported),
        ] {
            assert_eq!(Failure::of(status, text), expected, "{status} {text}");
        }
    }
}

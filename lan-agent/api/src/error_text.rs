//! The parts of error messages by which clients recognise a failure (`answers::failure`).
//!
//! Consul's API has no error codes. Consul and earlier versions of Causeway send these texts too, so
//! they must not change.

pub const NO_LEADER: &str = "No cluster leader";

/// Part of a denial, before the name of the permission.
pub const LACKS_PERMISSION: &str = "lacks permission";

/// The token of the request does not exist, or has expired.
pub const UNKNOWN_TOKEN: &str = "ACL not found";

/// Follows the kind of the requested ACL record. Ends with [`UNKNOWN_TOKEN`], as in Consul.
pub const UNKNOWN_ACL_RECORD: &str = "does not exist: ACL not found";

/// A secondary datacenter has never copied the ACL records, so it cannot check any token. Only Causeway sends this.
pub const UNREPLICATED_TOKENS: &str = "has not received the tokens of the primary datacenter";

/// Follows the name of a datacenter that cannot check tokens. Only Causeway sends this.
pub const REBUILT_WITHOUT_TOKENS: &str =
    "was rebuilt, and has not copied the tokens from another datacenter yet";

/// Follows the name of a datacenter that has lost its data. Only Causeway sends this.
pub const REBUILT: &str = "was rebuilt, and only its backup can answer this request";

/// Follows the name or ID of a record.
pub const ALREADY_EXISTS: &str = "already exists";

pub const UNKNOWN_ENTRY_KIND: &str = "invalid config entry kind";

pub const MESH_DISABLED: &str = "Connect must be enabled";

/// Part of the rejection of a policy whose rules cannot be parsed.
pub const ACL_RULES: &str = "ACL rules";

//! Names of datacenters and nodes.
//!
//! The name of a datacenter is a lower-case DNS label, because it is part of DNS names
//! (`web.service.dc2.consul`), certificates and URLs. The name of a node can contain all
//! characters except control characters, as in Consul; DNS only finds it if it is a DNS name. Nodes
//! with the same name are distinguished by their [`NodeId`], which is stored in the data directory.

use std::{borrow::Borrow, str::FromStr, sync::Arc};

use serde::{Deserialize, Serialize};
use uuid::Uuid;

/// Longest label of a DNS name (RFC 1035, section 2.3.4), such as a datacenter.
pub const DNS_LABEL_LEN_MAX: usize = 63;

/// Longest name of a node in bytes: enough for every host name.
pub const NODE_NAME_LEN_MAX: usize = 255;

/// Why a name is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NameError {
    #[error("a {what} name can't be empty")]
    Empty {
        /// `datacenter` or `node`.
        what: &'static str,
    },
    #[error("{what} name {name:?} is longer than {len_max} characters")]
    TooLong { what: &'static str, name: String, len_max: usize },
    #[error("{what} name {name:?} can't hold {found:?}: use {allowed}")]
    Character { what: &'static str, name: String, found: char, allowed: &'static str },
}

/// Name of a datacenter: 1 to 63 of `a-z`, `0-9`, `-` and `_`. Upper case is converted to lower
/// case.
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[derive(derive_more::Display, derive_more::Debug)]
#[serde(try_from = "String", into = "String")]
#[debug("{_0}")]
pub struct Datacenter(Arc<str>);

/// Name of a node, unique in its datacenter: 1 to 255 bytes without control characters.
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[derive(derive_more::Display, derive_more::Debug)]
#[serde(try_from = "String", into = "String")]
#[debug("{_0}")]
pub struct NodeName(Arc<str>);

/// ID of a node's data directory: a random UUID that is generated when the directory is first used.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[derive(derive_more::Display, derive_more::Debug)]
#[serde(transparent)]
#[display("{_0}")]
#[debug("{_0}")]
pub struct NodeId(pub Uuid);

fn check_name(
    what: &'static str,
    name: &str,
    len_max: usize,
    allowed: &'static str,
    allows: fn(char) -> bool,
) -> Result<(), NameError> {
    if name.is_empty() {
        return Err(NameError::Empty { what });
    }
    if name.len() > len_max {
        return Err(NameError::TooLong { what, name: name.to_owned(), len_max });
    }
    match name.chars().find(|c| !allows(*c)) {
        None => Ok(()),
        Some(found) => Err(NameError::Character { what, name: name.to_owned(), found, allowed }),
    }
}

impl Datacenter {
    pub fn new(name: impl AsRef<str>) -> Result<Self, NameError> {
        let lower = name.as_ref().to_ascii_lowercase();
        check_name(
            "datacenter",
            &lower,
            DNS_LABEL_LEN_MAX,
            "letters, digits, dashes and underscores",
            |c| c.is_ascii_alphanumeric() || c == '-' || c == '_',
        )?;
        Ok(Self(lower.into()))
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl NodeName {
    pub fn new(name: impl AsRef<str>) -> Result<Self, NameError> {
        let name = name.as_ref();
        check_name("node", name, NODE_NAME_LEN_MAX, "printable characters", |c| !c.is_control())?;
        Ok(Self(name.into()))
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Tells whether the name is a label of letters, digits and dashes.
    pub fn is_dns_label(&self) -> bool {
        is_dns_label(&self.0)
    }

    /// Tells whether DNS clients can ask for the node: the name consists of labels.
    pub fn is_dns_name(&self) -> bool {
        self.0.split('.').all(is_dns_label)
    }

    /// Returns the name of the node in the WAN pool: `node.dc`.
    pub fn wan_name(&self, dc: &Datacenter) -> String {
        format!("{self}.{dc}")
    }
}

/// Tells whether DNS clients can ask for a text as one part of a name.
pub(crate) fn is_dns_label(text: &str) -> bool {
    (1..=DNS_LABEL_LEN_MAX).contains(&text.len())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
}

macro_rules! text_name {
    ($name:ident) => {
        impl FromStr for $name {
            type Err = NameError;
            fn from_str(text: &str) -> Result<Self, NameError> {
                Self::new(text)
            }
        }

        impl TryFrom<String> for $name {
            type Error = NameError;
            fn try_from(text: String) -> Result<Self, NameError> {
                Self::new(text)
            }
        }

        impl From<$name> for String {
            fn from(name: $name) -> Self {
                name.0.as_ref().to_owned()
            }
        }

        impl Borrow<str> for $name {
            fn borrow(&self) -> &str {
                &self.0
            }
        }
    };
}

text_name!(Datacenter);
text_name!(NodeName);

impl NodeId {
    /// Returns the 64-bit ID of the server in Raft: the first half of the UUID.
    ///
    /// The probability that two servers of a datacenter share it is below 2^-50.
    pub fn raft_id(&self) -> u64 {
        self.0.as_u64_pair().0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn datacenter_names_are_lowercased() {
        assert_eq!(Datacenter::new("DC1").unwrap().as_str(), "dc1");
    }

    #[test]
    fn datacenter_names_cannot_contain_dots() {
        let error = Datacenter::new("dc.1").unwrap_err();
        assert!(error.to_string().contains("'.'"), "{error}");
    }

    #[test]
    fn node_names_can_contain_all_printable_characters() {
        for (name, is_dns_label) in
            [("web-1", true), ("web.rack-1", false), ("test node", false), ("ümlaut|/%", false)]
        {
            assert_eq!(NodeName::new(name).map(|name| name.is_dns_label()), Ok(is_dns_label));
        }
        let is_dns_name = |name: &str| NodeName::new(name).unwrap().is_dns_name();
        assert!(is_dns_name("web.rack-1") && !is_dns_name("web..1") && !is_dns_name("a b"));
        assert!(!is_dns_name(&"n".repeat(DNS_LABEL_LEN_MAX + 1)));
        assert!(NodeName::new("a\nb").is_err());
        assert!(NodeName::new("").is_err());
        assert!(NodeName::new("n".repeat(NODE_NAME_LEN_MAX + 1)).is_err());
    }
}

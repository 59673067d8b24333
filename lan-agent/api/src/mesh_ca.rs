//! The certificate authority of the service mesh, as each datacenter stores it.
//!
//! All datacenters have the [`TrustBundle`] of the primary one, and an [`Intermediate`] of their own.
//! Only the datacenter that has created the active root has its key. `server::mesh` changes these
//! records.

use std::time::Duration;

use primitives::duration;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use topology::Datacenter;
use uuid::Uuid;

use crate::{
    catalog::Text,
    confidential::Confidential,
    json_record::{
        FieldError,
        FieldType::{self, Any, Flag, Ignored, Number},
        ObjectSchema, RecordFields, RecordFormat,
    },
    timestamp::Timestamp,
};

/// The only provider: the built-in one.
pub const PROVIDER: &str = "consul";

/// Longest configuration in JSON, with a certificate and a key.
pub const CONFIGURATION_LEN_MAX: usize = 64 * 1024;

/// Range for the life of leaf certificates, as in Consul.
const LEAF_TTL_MIN: Duration = Duration::from_hours(1);
const LEAF_TTL_MAX: Duration = Duration::from_hours(365 * 24);

const ROOT_TTL_MAX: Duration = Duration::from_hours(100 * 365 * 24);

/// An intermediate lives at least this many times as long as a leaf, as in Consul.
const INTERMEDIATE_FACTOR: u32 = 3;

const CONFIGURATION: ObjectSchema = &[
    ("Provider", FieldType::Text),
    ("Config", Any),
    ("ForceWithoutCrossSigning", Flag),
    ("State", Ignored),
];

/// The lifetimes are texts, because other durations are limited to a year.
const PROVIDER_CONFIG: ObjectSchema = &[
    ("LeafCertTTL", FieldType::Text),
    ("IntermediateCertTTL", FieldType::Text),
    ("RootCertTTL", FieldType::Text),
    ("RootCert", FieldType::Text),
    ("PrivateKey", FieldType::Text),
    ("PrivateKeyType", FieldType::Text),
    ("PrivateKeyBits", Number),
    ("ClusterID", FieldType::Name),
    ("CSRMaxPerSecond", Any),
    ("CSRMaxConcurrent", Any),
    ("RotationPeriod", Any),
    ("SkipValidate", Ignored),
];

/// Settings of Consul that are returned as they were written, and have no effect.
const UNUSED_SETTINGS: [&str; 3] = ["CSRMaxPerSecond", "CSRMaxConcurrent", "RotationPeriod"];

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MeshCa {
    pub bundle: TrustBundle,
    /// The key of the active root in PEM form.
    pub root_key: Option<Confidential<Text>>,
    pub intermediate: Intermediate,
}

/// What all datacenters share. It contains no secrets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrustBundle {
    pub trust_domain: Text,
    /// The datacenter that maintains the bundle.
    pub primary: Datacenter,
    /// The root of new certificates.
    pub active: CaRoot,
    /// Former roots, whose certificates may still be in use.
    pub retired: Vec<RetiredRoot>,
    /// Certificates in PEM form that lead from the active root to the retired ones.
    pub cross_signed: Vec<Text>,
    /// The IDs of roots that were replaced by force. Other datacenters must not bring them back.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub revoked: Vec<Text>,
    /// Whether an operator has provided the active root. Then it is not replaced automatically.
    pub is_external: bool,
    pub lifetimes: CaLifetimes,
    #[serde(default, skip_serializing_if = "Map::is_empty")]
    pub unused_settings: Map<String, Value>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CaRoot {
    /// The fingerprint.
    pub id: Text,
    /// In PEM form.
    pub certificate: Text,
    pub validity: Validity,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetiredRoot {
    pub root: CaRoot,
    /// `None` until the leader has set it.
    pub trusted_until: Option<Timestamp>,
}

/// Signs the leaf certificates of a datacenter. Its issuer is the active root.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Intermediate {
    /// Like the key, in PEM form.
    pub certificate: Text,
    pub key: Confidential<Text>,
    pub validity: Validity,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Validity {
    /// Certificates are valid from an hour earlier, for machines whose clocks are slow.
    pub issued: Timestamp,
    pub expires: Timestamp,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct CaLifetimes {
    pub leaf: Duration,
    pub intermediate: Duration,
    pub root: Duration,
}

/// What operators configure: `connect.ca_config`, or `PUT /v1/connect/ca/configuration`.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct CaConfiguration {
    pub lifetimes: CaLifetimes,
    pub external: Option<ExternalRoot>,
    /// Whether a new root may replace one that cannot cross-sign it.
    pub force: bool,
    /// From `ClusterID`; `None` for a random one.
    pub trust_domain: Option<Text>,
    /// Returned as they were written, without effect.
    pub unused_settings: Map<String, Value>,
}

/// A root of another origin, in PEM form.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExternalRoot {
    pub certificate: Text,
    /// `None` is only possible for the active root: clients send back what they have read.
    pub key: Option<Confidential<Text>>,
}

impl TrustBundle {
    /// Returns all trusted roots, the active one first.
    pub fn roots(&self) -> impl Iterator<Item = &CaRoot> {
        [&self.active].into_iter().chain(self.retired.iter().map(|retired| &retired.root))
    }

    pub fn trusts(&self, root_id: &str) -> bool {
        self.roots().any(|root| *root.id == *root_id)
    }
}

/// Part of the life of a root or an intermediate after which it is replaced, in percent.
const RENEWAL_PERCENT: u64 = 50;

impl Validity {
    /// Returns when a root or an intermediate is replaced.
    pub fn renewal_time(&self) -> Timestamp {
        self.after_percent(RENEWAL_PERCENT)
    }

    /// Returns when a percentage of the certificate's life is over.
    pub fn after_percent(&self, percent: u64) -> Timestamp {
        Timestamp(self.issued.0 + self.expires.0.saturating_sub(self.issued.0) / 100 * percent)
    }
}

/// The defaults are Consul's.
impl Default for CaLifetimes {
    fn default() -> Self {
        let year = Duration::from_hours(365 * 24);
        Self { leaf: Duration::from_hours(72), intermediate: year, root: 10 * year }
    }
}

impl CaConfiguration {
    /// Reads the body of a request.
    pub fn parse(body: &str) -> Result<Self, FieldError> {
        let value: Value = serde_json::from_str(body).map_err(FieldError::new)?;
        let fields =
            RecordFields::new(&value, RecordFormat::Converted)?.normalize(CONFIGURATION)?;
        check_provider(fields.get("Provider").and_then(Value::as_str).unwrap_or_default())
            .map_err(|error| error.in_field("Provider"))?;
        let config = fields.get("Config").cloned().unwrap_or(Value::Object(Map::new()));
        let config = Self::from_provider_config(&config).map_err(|it| it.in_field("Config"))?;
        Ok(Self { force: fields.contains_key("ForceWithoutCrossSigning"), ..config })
    }

    /// Reads the settings of the provider. Missing ones have their defaults.
    pub fn from_provider_config(config: &Value) -> Result<Self, FieldError> {
        let fields = RecordFields::new(config, RecordFormat::Converted)?;
        let fields = Value::Object(fields.normalize(PROVIDER_CONFIG)?);
        let invalid = |field: &str, reason: &str| Err(FieldError::new(reason).in_field(field));
        let text = |field: &str| fields[field].as_str().map(Text::from);
        let external = match (text("RootCert"), text("PrivateKey")) {
            (None, None) => None,
            (None, Some(_)) => return invalid("RootCert", "required together with PrivateKey"),
            (Some(certificate), key) => {
                Some(ExternalRoot { certificate, key: key.map(Confidential) })
            }
        };
        let is_ec = text("PrivateKeyType").is_none_or(|kind| &*kind == "ec");
        let is_p256 = is_ec && matches!(fields["PrivateKeyBits"].as_u64(), None | Some(0 | 256));
        if external.is_none() && !is_p256 {
            let reason = "generated keys are always ec with 256 bits; \
                          for another root, set RootCert and PrivateKey";
            return invalid("PrivateKeyType", reason);
        }
        let time = |field: &str, default: Duration| match text(field) {
            Some(text) => duration::parse(&text).map_err(|it| FieldError::new(it).in_field(field)),
            None => Ok(default),
        };
        let default = CaLifetimes::default();
        let leaf = time("LeafCertTTL", default.leaf)?;
        let intermediate = time("IntermediateCertTTL", default.intermediate)?;
        let root = time("RootCertTTL", default.root)?;
        if !(LEAF_TTL_MIN..=LEAF_TTL_MAX).contains(&leaf) {
            return invalid("LeafCertTTL", "must be between 1h and 8760h");
        }
        if intermediate < leaf * INTERMEDIATE_FACTOR {
            return invalid("IntermediateCertTTL", "must be at least 3 times LeafCertTTL");
        }
        if !(intermediate..=ROOT_TTL_MAX).contains(&root) {
            return invalid("RootCertTTL", "must be between IntermediateCertTTL and 876000h");
        }
        let Ok(cluster) = text("ClusterID").map(|id| Uuid::try_parse(&id)).transpose() else {
            return invalid("ClusterID", "must be a UUID: the trust domain without .consul");
        };
        let unused = |name: &str| Some((name.to_owned(), fields.get(name)?.clone()));
        Ok(Self {
            lifetimes: CaLifetimes { leaf, intermediate, root },
            external,
            force: false,
            trust_domain: cluster.map(|id| format!("{id}.consul").into()),
            unused_settings: UNUSED_SETTINGS.into_iter().filter_map(unused).collect(),
        })
    }
}

/// Returns the names for the certificate of an ingress gateway among the `Hosts` of one of its services.
pub fn ingress_host_names(link: &Map<String, Value>) -> impl Iterator<Item = String> {
    let hosts = link.get("Hosts").and_then(Value::as_array).into_iter().flatten();
    let names = hosts.filter_map(|host| host.as_str()?.split(':').next());
    let is_label = |label: &str| {
        !label.is_empty()
            && label.bytes().all(|it| it.is_ascii_alphanumeric() || b"-_".contains(&it))
    };
    let is_name =
        move |name: &&str| name.strip_prefix("*.").unwrap_or(name).split('.').all(is_label);
    names.filter(is_name).map(str::to_ascii_lowercase)
}

/// Rejects other providers than the built-in one.
pub fn check_provider(name: &str) -> Result<(), FieldError> {
    match name {
        "" | PROVIDER => Ok(()),
        other => Err(FieldError::new(format!(
            "the CA provider {other:?} is not supported: use \"consul\", with RootCert and \
             PrivateKey for an external authority"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_configuration_of_consul_is_accepted() {
        let body = r#"{"Provider":"consul","Config":{"IntermediateCertTTL":"8760h","LeafCertTTL":"2h",
            "RootCertTTL":"87600h0m0s","RotationPeriod":"2160h"},"State":null,"ForceWithoutCrossSigning":false,"CreateIndex":5}"#;
        let lifetimes = CaLifetimes { leaf: Duration::from_hours(2), ..CaLifetimes::default() };
        let unused_settings = Map::from_iter([("RotationPeriod".to_owned(), "2160h".into())]);
        let expected = CaConfiguration { lifetimes, unused_settings, ..CaConfiguration::default() };
        assert_eq!(CaConfiguration::parse(body), Ok(expected));
    }

    #[test]
    fn invalid_configurations_name_the_field() {
        for (body, expected) in [
            (r#"{"Provider":"vault"}"#, "Provider: the CA provider \"vault\" is not supported"),
            (r#"{"Config":{"LeafCertTTL":"1m"}}"#, "Config.LeafCertTTL: must be between"),
            (r#"{"Config":{"IntermediateCertTTL":"72h"}}"#, "at least 3 times LeafCertTTL"),
            (r#"{"Config":{"root_cert_ttl":"72h"}}"#, "Config.RootCertTTL: must be between"),
            (r#"{"Config":{"PrivateKey":"x"}}"#, "Config.RootCert: required"),
            (r#"{"Config":{"PrivateKeyType":"rsa"}}"#, "always ec with 256 bits"),
            (r#"{"Config":{"LeafTTL":"2h"}}"#, "Config.LeafTTL: unknown field"),
        ] {
            let error = CaConfiguration::parse(body).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}

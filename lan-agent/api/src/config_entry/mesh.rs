//! The entry `mesh`, and the TLS settings of gateways. Servers validate with the same functions
//! with which proxies read them.

use serde_json::Value;

use crate::json_record::FieldError;

/// The position in each of these lists is the number in Envoy's API.
const VERSIONS: [&str; 5] = ["TLS_AUTO", "TLSv1_0", "TLSv1_1", "TLSv1_2", "TLSv1_3"];
const SLASH_ACTIONS: [&str; 5] = [
    "IMPLEMENTATION_SPECIFIC_DEFAULT",
    "KEEP_UNCHANGED",
    "REJECT_REQUEST",
    "UNESCAPE_AND_REDIRECT",
    "UNESCAPE_AND_FORWARD",
];
const UNDERSCORE_ACTIONS: [&str; 3] = ["ALLOW", "REJECT_REQUEST", "DROP_HEADER"];

pub const TLS_1_2: u8 = 3;
pub const TLS_1_3: u8 = 4;

/// The suites that Envoy has. Both kinds of proxy know them by these standard names.
const CIPHER_SUITES: [&str; 14] = [
    "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256",
    "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",
    "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA",
    "TLS_RSA_WITH_AES_128_GCM_SHA256",
    "TLS_RSA_WITH_AES_256_GCM_SHA384",
    "TLS_RSA_WITH_AES_128_CBC_SHA",
    "TLS_RSA_WITH_AES_256_CBC_SHA",
];

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MeshSettings {
    pub incoming: TlsPolicy,
    pub outgoing: TlsPolicy,
    pub hides_client_certificate: bool,
    pub keeps_paths: bool,
    pub merges_slashes: bool,
    /// A number of Envoy's API, like the next one.
    pub escaped_slashes_action: u8,
    pub underscores_action: u8,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TlsPolicy {
    /// A number such as [`TLS_1_2`], like the next one.
    pub version_min: u8,
    pub version_max: u8,
    /// Up to TLS 1.2; empty for the defaults of the proxy.
    pub cipher_suites: Vec<&'static str>,
}

/// What an ingress gateway offers to its clients.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListenerTls {
    pub policy: TlsPolicy,
    /// A certificate and its key; `None` for the leaf certificate of the gateway.
    pub files: Option<(String, String)>,
}

impl MeshSettings {
    /// `entry` may be `null`.
    pub fn parse(entry: &Value) -> Result<Self, FieldError> {
        let tls = |direction: &str| {
            TlsPolicy::parse(&entry["TLS"][direction])
                .map_err(|error| error.in_field(direction).in_field("TLS"))
        };
        let requests = &entry["HTTP"]["Incoming"]["RequestNormalization"];
        Ok(Self {
            incoming: tls("Incoming")?,
            outgoing: tls("Outgoing")?,
            hides_client_certificate: entry["HTTP"]["SanitizeXForwardedClientCert"] == true,
            keeps_paths: requests["InsecureDisablePathNormalization"] == true,
            merges_slashes: requests["MergeSlashes"] == true,
            escaped_slashes_action: choice(
                requests,
                "PathWithEscapedSlashesAction",
                &SLASH_ACTIONS,
            )?,
            underscores_action: choice(
                requests,
                "HeadersWithUnderscoresAction",
                &UNDERSCORE_ACTIONS,
            )?,
        })
    }
}

impl TlsPolicy {
    fn parse(settings: &Value) -> Result<Self, FieldError> {
        let version = |field, default| {
            choice(settings, field, &VERSIONS).map(|it| if it == 0 { default } else { it })
        };
        let version_min = version("TLSMinVersion", TLS_1_2)?;
        let version_max = version("TLSMaxVersion", TLS_1_3)?;
        if version_max < version_min.max(TLS_1_2) {
            let reason = "must be at least TLSv1_2, and at least TLSMinVersion";
            return Err(FieldError::new(reason).in_field("TLSMaxVersion"));
        }
        let mut cipher_suites = Vec::new();
        for name in settings["CipherSuites"].as_array().into_iter().flatten() {
            let known = CIPHER_SUITES.into_iter().find(|known| name == known);
            cipher_suites.push(known.ok_or_else(|| unknown("CipherSuites", &CIPHER_SUITES))?);
        }
        Ok(Self { version_min, version_max, cipher_suites })
    }
}

impl Default for TlsPolicy {
    fn default() -> Self {
        Self { version_min: TLS_1_2, version_max: TLS_1_3, cipher_suites: Vec::new() }
    }
}

impl ListenerTls {
    /// Returns `None` for a listener without TLS. Its fields replace those of the entry, but it cannot
    /// turn TLS off: clients send `Enabled: false` if it is not set.
    pub fn parse(entry: &Value, listener: &Value) -> Result<Option<Self>, FieldError> {
        let layers = [&entry["TLS"], &listener["TLS"]];
        let fields = layers.into_iter().filter_map(Value::as_object).flatten();
        let settings: Value = fields.map(|(name, value)| (name.clone(), value.clone())).collect();
        let files = match (settings["CertFile"].as_str(), settings["KeyFile"].as_str()) {
            (Some(certificate), Some(key)) => Some((certificate.to_owned(), key.to_owned())),
            (None, None) => None,
            _ => return Err(FieldError::new("CertFile and KeyFile must be used together")),
        };
        let is_enabled = files.is_some() || layers.iter().any(|it| it["Enabled"] == true);
        let policy = TlsPolicy::parse(&settings)?;
        Ok(is_enabled.then_some(Self { policy, files }))
    }
}

/// Rejects incomplete TLS settings for a service behind a terminating gateway.
pub fn check_link_tls(service: &Value) -> Result<(), FieldError> {
    let [ca, certificate, key, sni] = ["CAFile", "CertFile", "KeyFile", "SNI"]
        .map(|field| service[field].as_str().is_some_and(|it| !it.is_empty()));
    if certificate != key {
        return Err(FieldError::new("CertFile and KeyFile must be used together"));
    }
    if !ca && (certificate || sni) {
        return Err(FieldError::new("CertFile and SNI are for TLS, which requires CAFile"));
    }
    Ok(())
}

/// Returns the position of the value of a field; 0 if it is missing.
fn choice(object: &Value, field: &str, names: &[&str]) -> Result<u8, FieldError> {
    let Some(given) = object[field].as_str() else { return Ok(0) };
    let found = names.iter().zip(0..).find(|(name, _)| **name == given);
    found.map(|(_, position)| position).ok_or_else(|| unknown(field, names))
}

fn unknown(field: &str, names: &[&str]) -> FieldError {
    FieldError::new(format!("use one of {}", names.join(", "))).in_field(field)
}

//! The schema of each kind: the fields from Consul's documentation and Causeway's own.

use crate::json_record::{
    FieldType::{
        Any, Bool, Duration, Flag, Ignored, KeptDuration, KeptTextList, Name, Number, Object,
        ObjectList, ObjectMap, OnlyDefault, Opaque, OpaqueWith, Percent, SmallNumber,
        SmallNumberList, Text, TextList, TextMap, TextOr, Time, Timeout, Unsupported,
    },
    ObjectSchema,
};

const PEERS: &str = "cluster peers";
const SAMENESS_GROUPS: &str = "sameness groups";
const JWT: &str = "JSON web tokens";

pub(super) const SERVICE_RESOLVER: ObjectSchema = &[
    ("Kind", Text),
    ("Name", Name),
    ("DefaultSubset", Name),
    ("Subsets", ObjectMap(&[("Filter", Text), ("OnlyPassing", Bool)])),
    ("Redirect", Object(REDIRECT)),
    ("Failover", ObjectMap(FAILOVER)),
    ("PrioritizeByLocality", Object(MODE)),
    ("ConnectTimeout", Duration),
    ("RequestTimeout", Timeout),
    ("LoadBalancer", Object(LOAD_BALANCER)),
    ("Meta", TextMap),
];

const REDIRECT: ObjectSchema = &[
    ("Service", Name),
    ("ServiceSubset", Name),
    ("SamenessGroup", OnlyDefault(SAMENESS_GROUPS)),
    ("Datacenter", Name),
    ("Peer", Unsupported(PEERS)),
];

/// The fields after `Policy` are extensions of Causeway.
pub(super) const FAILOVER: ObjectSchema = &[
    ("Service", Name),
    ("ServiceSubset", Name),
    ("SamenessGroup", OnlyDefault(SAMENESS_GROUPS)),
    ("Datacenters", KeptTextList),
    ("Targets", ObjectList(TARGET)),
    ("Policy", Object(&[("Mode", Text), ("Regions", TextList)])),
    ("MinHealthy", Any),
    ("Spill", Bool),
    ("ByCapacity", Bool),
    ("HoldDown", KeptDuration),
    ("Return", Text),
    ("ReturnHealthy", Text),
    ("ReturnOver", KeptDuration),
    ("Weights", Opaque),
    ("OnErrors", Text),
    ("NormalSize", Opaque),
    ("ScaleInDelay", KeptDuration),
];

const TARGET: ObjectSchema = &[
    ("Service", Name),
    ("ServiceSubset", Name),
    ("Datacenter", Name),
    ("Peer", Unsupported(PEERS)),
];

const MODE: ObjectSchema = &[("Mode", Text)];

const LOAD_BALANCER: ObjectSchema = &[
    ("Policy", Text),
    ("LeastRequestConfig", Object(&[("ChoiceCount", Number)])),
    ("RingHashConfig", Object(&[("MinimumRingSize", Number), ("MaximumRingSize", Number)])),
    (
        "HashPolicies",
        ObjectList(&[
            ("Field", Text),
            ("FieldValue", Text),
            ("CookieConfig", Object(&[("Session", Bool), ("TTL", Duration), ("Path", Text)])),
            ("SourceIP", Bool),
            ("Terminal", Bool),
        ]),
    ),
];

pub(super) const SERVICE_ROUTER: ObjectSchema = &[
    ("Kind", Text),
    ("Name", Name),
    (
        "Routes",
        ObjectList(&[
            ("Match", Object(&[("HTTP", Object(HTTP_MATCH))])),
            ("Destination", Object(ROUTE_DESTINATION)),
        ]),
    ),
    ("Meta", TextMap),
];

const HTTP_MATCH: ObjectSchema = &[
    ("PathExact", Text),
    ("PathPrefix", Text),
    ("PathRegex", Text),
    ("CaseInsensitive", Flag),
    ("Header", ObjectList(HEADER_MATCH)),
    (
        "QueryParam",
        ObjectList(&[("Name", Text), ("Present", Flag), ("Exact", Text), ("Regex", Text)]),
    ),
    ("Methods", TextList),
];

const HEADER_MATCH: ObjectSchema = &[
    ("Name", Text),
    ("Present", Flag),
    ("Exact", Text),
    ("Prefix", Text),
    ("Suffix", Text),
    ("Contains", Text),
    ("Regex", Text),
    ("Invert", Flag),
    ("IgnoreCase", Flag),
];

const ROUTE_DESTINATION: ObjectSchema = &[
    ("Service", Name),
    ("ServiceSubset", Name),
    ("PrefixRewrite", Text),
    ("RequestTimeout", Timeout),
    ("IdleTimeout", Timeout),
    ("NumRetries", SmallNumber),
    ("RetryOnConnectFailure", Flag),
    ("RetryOn", TextList),
    ("RetryOnStatusCodes", SmallNumberList),
    ("RequestHeaders", Object(HEADER_MODIFIERS)),
    ("ResponseHeaders", Object(HEADER_MODIFIERS)),
];

const HEADER_MODIFIERS: ObjectSchema = &[("Add", TextMap), ("Set", TextMap), ("Remove", TextList)];

pub(super) const SERVICE_SPLITTER: ObjectSchema = &[
    ("Kind", Text),
    ("Name", Name),
    (
        "Splits",
        ObjectList(&[
            ("Weight", Percent),
            ("Service", Name),
            ("ServiceSubset", Name),
            ("RequestHeaders", Object(HEADER_MODIFIERS)),
            ("ResponseHeaders", Object(HEADER_MODIFIERS)),
        ]),
    ),
    ("Meta", TextMap),
];

pub(super) const SERVICE_DEFAULTS: ObjectSchema = &[
    ("Kind", Text),
    ("Name", Name),
    ("Protocol", Text),
    ("BalanceInboundConnections", Text),
    ("Mode", Text),
    (
        "UpstreamConfig",
        Object(&[("Overrides", ObjectList(UPSTREAM)), ("Defaults", Object(UPSTREAM))]),
    ),
    ("TransparentProxy", Object(TRANSPARENT_PROXY)),
    ("MutualTLSMode", Text),
    ("EnvoyExtensions", ObjectList(ENVOY_EXTENSION)),
    ("Destination", Object(&[("Addresses", TextList), ("Port", Number)])),
    ("MaxInboundConnections", Number),
    ("LocalConnectTimeoutMs", Number),
    ("LocalRequestTimeoutMs", Number),
    ("MaxRequestHeadersKB", Number),
    ("MeshGateway", Object(MODE)),
    ("ExternalSNI", Text),
    ("Expose", Object(EXPOSE)),
    ("RateLimits", Object(&[("InstanceLevel", Object(RATE_LIMITS))])),
    ("Meta", TextMap),
];

const UPSTREAM: ObjectSchema = &[
    ("Name", Name),
    ("Peer", Unsupported(PEERS)),
    ("EnvoyListenerJSON", Text),
    ("EnvoyClusterJSON", Text),
    ("Protocol", Text),
    ("ConnectTimeoutMs", Number),
    ("Limits", Object(LIMITS)),
    ("PassiveHealthCheck", Object(PASSIVE_HEALTH_CHECK)),
    ("MeshGateway", Object(MODE)),
    ("BalanceOutboundConnections", Text),
];

const LIMITS: ObjectSchema = &[
    ("MaxConnections", Number),
    ("MaxPendingRequests", Number),
    ("MaxConcurrentRequests", Number),
];

const PASSIVE_HEALTH_CHECK: ObjectSchema = &[
    ("Interval", Duration),
    ("MaxFailures", Number),
    ("EnforcingConsecutive5xx", Number),
    ("Consecutive5xx", Number),
    ("ConsecutiveGatewayFailure", Number),
    ("EnforcingConsecutiveGatewayFailure", Number),
    ("MaxEjectionPercent", Number),
    ("BaseEjectionTime", Duration),
];

const TRANSPARENT_PROXY: ObjectSchema =
    &[("OutboundListenerPort", Number), ("DialedDirectly", Bool)];

const ENVOY_EXTENSION: ObjectSchema = &[
    ("Name", Name),
    ("Required", Bool),
    ("Arguments", Opaque),
    ("ConsulVersion", Text),
    ("EnvoyVersion", Text),
];

const EXPOSE: ObjectSchema = &[
    ("Checks", Bool),
    (
        "Paths",
        ObjectList(&[
            ("ListenerPort", Number),
            ("Path", Text),
            ("LocalPathPort", Number),
            ("Protocol", Text),
            ("ParsedFromCheck", Bool),
        ]),
    ),
];

const RATE_LIMITS: ObjectSchema = &[
    ("RequestsPerSecond", Number),
    ("RequestsMaxBurst", Number),
    (
        "Routes",
        ObjectList(&[
            ("PathExact", Text),
            ("PathPrefix", Text),
            ("PathRegex", Text),
            ("RequestsPerSecond", Number),
            ("RequestsMaxBurst", Number),
        ]),
    ),
];

pub(super) const PROXY_DEFAULTS: ObjectSchema = &[
    ("Kind", Text),
    ("Name", Name),
    ("Config", Opaque),
    ("Mode", Text),
    ("TransparentProxy", Object(TRANSPARENT_PROXY)),
    ("MutualTLSMode", Text),
    ("MeshGateway", Object(MODE)),
    ("Expose", Object(EXPOSE)),
    (
        "AccessLogs",
        Object(&[
            ("Enabled", Bool),
            ("DisableListenerLogs", Bool),
            ("Type", Text),
            ("Path", Text),
            ("JSONFormat", Text),
            ("TextFormat", Text),
        ]),
    ),
    ("EnvoyExtensions", ObjectList(ENVOY_EXTENSION)),
    ("FailoverPolicy", Object(&[("Mode", Text), ("Regions", TextList)])),
    ("PrioritizeByLocality", Object(MODE)),
    ("Meta", TextMap),
];

pub(super) const SERVICE_INTENTIONS: ObjectSchema = &[
    ("Kind", Text),
    ("Name", Name),
    ("Sources", ObjectList(INTENTION_SOURCE)),
    ("JWT", Unsupported(JWT)),
    ("Meta", TextMap),
];

const INTENTION_SOURCE: ObjectSchema = &[
    ("Name", Name),
    ("Action", Text),
    (
        "Permissions",
        ObjectList(&[
            ("Action", Text),
            ("HTTP", Object(HTTP_PERMISSION)),
            ("JWT", Unsupported(JWT)),
        ]),
    ),
    ("Precedence", Ignored),
    ("Type", Text),
    ("Description", Text),
    ("LegacyID", Name),
    ("LegacyMeta", TextMap),
    ("LegacyCreateTime", Time),
    ("LegacyUpdateTime", Time),
    ("Peer", Unsupported(PEERS)),
    ("SamenessGroup", Unsupported(SAMENESS_GROUPS)),
];

const HTTP_PERMISSION: ObjectSchema = &[
    ("PathExact", Text),
    ("PathPrefix", Text),
    ("PathRegex", Text),
    ("CaseInsensitive", Flag),
    ("Methods", TextList),
    ("Header", ObjectList(HEADER_MATCH)),
];

pub(super) const INGRESS_GATEWAY: ObjectSchema = &[
    ("Kind", Text),
    ("Name", Name),
    ("TLS", Object(LISTENER_TLS)),
    (
        "Listeners",
        ObjectList(&[
            ("Port", SmallNumber),
            ("Protocol", TextOr("tcp")),
            ("TLS", Object(LISTENER_TLS)),
            ("Services", ObjectList(INGRESS_SERVICE)),
        ]),
    ),
    ("Defaults", OpaqueWith(&[("PassiveHealthCheck", OpaqueWith(PASSIVE_HEALTH_CHECK))])),
    ("Meta", TextMap),
];

/// The files are an extension of Causeway.
const LISTENER_TLS: ObjectSchema = &[
    ("Enabled", Bool),
    ("SDS", Opaque),
    ("CertFile", Text),
    ("KeyFile", Text),
    ("TLSMinVersion", Text),
    ("TLSMaxVersion", Text),
    ("CipherSuites", TextList),
];

const INGRESS_SERVICE: ObjectSchema = &[
    ("Name", Name),
    ("Hosts", TextList),
    ("TLS", Opaque),
    ("RequestHeaders", Object(HEADER_MODIFIERS)),
    ("ResponseHeaders", Object(HEADER_MODIFIERS)),
    ("MaxConnections", Number),
    ("MaxPendingRequests", Number),
    ("MaxConcurrentRequests", Number),
    ("PassiveHealthCheck", OpaqueWith(PASSIVE_HEALTH_CHECK)),
    ("Meta", TextMap),
];

pub(super) const TERMINATING_GATEWAY: ObjectSchema = &[
    ("Kind", Text),
    ("Name", Name),
    (
        "Services",
        ObjectList(&[
            ("Name", Name),
            ("CAFile", Text),
            ("CertFile", Text),
            ("KeyFile", Text),
            ("SNI", Text),
            ("DisableAutoHostRewrite", Flag),
        ]),
    ),
    ("Meta", TextMap),
];

pub(super) const MESH: ObjectSchema = &[
    ("Kind", Text),
    ("Name", TextOr(super::MESH)),
    ("TransparentProxy", Object(&[("MeshDestinationsOnly", Bool)])),
    ("AllowEnablingPermissiveMutualTLS", Flag),
    ("ValidateClusters", Flag),
    ("TLS", Object(&[("Incoming", Object(MESH_TLS)), ("Outgoing", Object(MESH_TLS))])),
    (
        "HTTP",
        Object(&[
            ("SanitizeXForwardedClientCert", Bool),
            ("Incoming", Object(&[("RequestNormalization", Object(NORMALIZATION))])),
        ]),
    ),
    ("Peering", Object(&[("PeerThroughMeshGateways", Flag)])),
    ("Meta", TextMap),
];

const MESH_TLS: ObjectSchema =
    &[("TLSMinVersion", Text), ("TLSMaxVersion", Text), ("CipherSuites", TextList)];

const NORMALIZATION: ObjectSchema = &[
    ("InsecureDisablePathNormalization", Flag),
    ("MergeSlashes", Flag),
    ("PathWithEscapedSlashesAction", Text),
    ("HeadersWithUnderscoresAction", Text),
];

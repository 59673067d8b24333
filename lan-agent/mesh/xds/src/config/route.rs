//! The routes of a discovery chain, in Envoy's form.

use std::time::Duration;

use api::{
    discovery_chain::{Route, Split},
    http_route::{
        CLIENT_CERT_HEADERS, HeaderChanges, HeaderModifiers, HttpMatch, RouteDestination,
    },
};
use discovery::load_balancer::{HashInput, LoadBalancer};

use super::matcher;
use crate::{
    encoding::{duration, pack},
    messages::{
        ClusterWeight, HashConnection, HashCookie, HashHeader, HashParameter, HashPolicy,
        HeaderAppendAction, HeaderValue, HeaderValueOption, HttpRoute, PreviousHostsPredicate,
        PreviousPriorities, RetryHostPredicate, RetryPolicy, RetryPriority, RouteAction,
        RouteConfiguration, VirtualHost, WeightedCluster,
    },
};

/// For requests that no instance has seen, unless the route has retries of its own.
const CONNECT_RETRIES: u32 = 5;

/// What Envoy replaces in the values of headers. It rejects all routes because of an unknown variable.
const VARIABLES: [&str; 8] = [
    "%DOWNSTREAM_LOCAL_ADDRESS%",
    "%DOWNSTREAM_LOCAL_PORT%",
    "%DOWNSTREAM_REMOTE_ADDRESS%",
    "%DOWNSTREAM_REMOTE_ADDRESS_WITHOUT_PORT%",
    "%HOSTNAME%",
    "%PROTOCOL%",
    "%START_TIME%",
    "%UPSTREAM_REMOTE_ADDRESS%",
];

/// Sets the fields for header changes, which three kinds of messages have.
macro_rules! with_headers {
    ($changes:expr, $message:ident { $($fields:tt)* }) => {{
        let HeaderChanges { request_headers, response_headers } = $changes;
        $message {
            request_headers_to_add: added(request_headers),
            request_headers_to_remove: removed(request_headers),
            response_headers_to_add: added(response_headers),
            response_headers_to_remove: removed(response_headers),
            $($fields)*
        }
    }};
}

pub(super) fn configuration(name: &str, virtual_hosts: Vec<VirtualHost>) -> RouteConfiguration {
    RouteConfiguration { name: name.to_owned(), virtual_hosts, ignore_port_in_host_matching: true }
}

pub(super) fn virtual_host(
    name: &str,
    domains: Vec<String>,
    routes: Vec<HttpRoute>,
    changes: &HeaderChanges,
) -> VirtualHost {
    let mut host = with_headers!(
        changes,
        VirtualHost { name: name.to_owned(), domains, routes, ..VirtualHost::default() }
    );
    // Envoy itself removes or replaces the usual spelling.
    let others = CLIENT_CERT_HEADERS.into_iter().filter(|name| name.contains('_'));
    host.request_headers_to_remove.extend(others.map(str::to_owned));
    host
}

/// Returns the host for all names.
pub(super) fn only_host(name: &str, routes: Vec<HttpRoute>) -> VirtualHost {
    virtual_host(name, vec!["*".to_owned()], routes, &HeaderChanges::default())
}

/// Sends matching requests to a cluster.
pub(super) fn direct(http: &HttpMatch, cluster: &str, action: RouteAction) -> HttpRoute {
    let action = RouteAction { cluster: Some(cluster.to_owned()), ..action };
    HttpRoute {
        r#match: Some(matcher::route_match(http)),
        route: Some(action),
        ..HttpRoute::default()
    }
}

/// `splits` are the usable ones, with their clusters.
pub(super) fn of_chain(route: &Route, splits: &[(&Split, &str)]) -> HttpRoute {
    let destination = &route.definition.destination;
    let weighted = splits.iter().map(|(split, cluster)| {
        with_headers!(
            &split.headers,
            ClusterWeight { name: (*cluster).to_owned(), weight: Some(split.weight) }
        )
    });
    let mut by_split = splits.iter().map(|(split, _)| LoadBalancer::of(split).hash_policies);
    let policies = by_split.find(|policies| !policies.is_empty()).unwrap_or_default();
    let action = RouteAction {
        cluster: None,
        auto_host_rewrite: None,
        weighted_clusters: Some(WeightedCluster { clusters: weighted.collect() }),
        prefix_rewrite: destination.prefix_rewrite.to_string(),
        timeout: route.request_timeout().map(duration),
        idle_timeout: Some(destination.idle_timeout).filter(|it| !it.is_zero()).map(duration),
        retry_policy: Some(retry_policy(destination)),
        hash_policy: policies.iter().filter_map(hash_policy).collect(),
    };
    let matcher = Some(matcher::route_match(&route.definition.matcher.http));
    with_headers!(
        &destination.headers,
        HttpRoute { r#match: matcher, route: Some(action), metadata: None }
    )
}

pub(super) fn retry_policy(destination: &RouteDestination) -> RetryPolicy {
    let RouteDestination { retry_on, retry_on_status_codes, .. } = destination;
    let mut conditions = vec!["connect-failure", "refused-stream"];
    conditions.extend(retry_on.iter().map(|condition| &**condition));
    conditions.extend(retry_on_status_codes.first().map(|_| "retriable-status-codes"));
    let other_host = RetryHostPredicate {
        name: "previous_hosts".to_owned(),
        typed_config: pack(&PreviousHostsPredicate {}),
    };
    // After two failed connections, a request tries the instances that would take over.
    let standby = RetryPriority {
        name: "previous_priorities".to_owned(),
        typed_config: pack(&PreviousPriorities { update_frequency: 2 }),
    };
    RetryPolicy {
        retry_priority: (retry_on.is_empty() && retry_on_status_codes.is_empty())
            .then_some(standby),
        retry_on: conditions.join(","),
        num_retries: Some(match destination.retries() {
            0 => CONNECT_RETRIES,
            retries => retries.into(),
        }),
        retry_host_predicate: vec![other_host],
        host_selection_retry_max_attempts: 3,
        retriable_status_codes: retry_on_status_codes.iter().copied().map(u32::from).collect(),
    }
}

/// Returns `None` for a policy that Envoy would reject. Resolvers store them unchecked.
fn hash_policy(policy: &HashInput) -> Option<HashPolicy> {
    let mut hash = HashPolicy { terminal: policy.terminal, ..HashPolicy::default() };
    if policy.source_ip {
        hash.connection_properties = Some(HashConnection { source_ip: true });
        return Some(hash);
    }
    let name = policy.field_value.clone();
    if name.is_empty() || name.contains(char::is_control) {
        return None;
    }
    match policy.field.as_str() {
        "header" => hash.header = Some(HashHeader { header_name: name }),
        "query_parameter" => hash.query_parameter = Some(HashParameter { name }),
        "cookie" => {
            let cookie = &policy.cookie_config;
            // With a lifetime, Envoy sets the cookie; with zero, for the session.
            let ttl = if cookie.session {
                Some(Duration::ZERO)
            } else {
                primitives::duration::parse(&cookie.ttl).ok()
            };
            let path = cookie.path.clone();
            hash.cookie = Some(HashCookie { name, ttl: ttl.map(duration), path });
        }
        _ => return None,
    }
    Some(hash)
}

fn added(HeaderModifiers { add, set, .. }: &HeaderModifiers) -> Vec<HeaderValueOption> {
    let actions = [
        (add, HeaderAppendAction::AppendIfExistsOrAdd),
        (set, HeaderAppendAction::OverwriteIfExistsOrAdd),
    ];
    let options = actions.into_iter().flat_map(|(headers, action)| {
        headers.iter().map(move |(name, value)| HeaderValueOption {
            header: Some(HeaderValue { key: name.to_string(), value: escape(value) }),
            append_action: action.into(),
            keep_empty_value: true,
        })
    });
    options.collect()
}

fn removed(modifiers: &HeaderModifiers) -> Vec<String> {
    modifiers.remove.iter().map(ToString::to_string).collect()
}

/// Doubles each percent sign that is not part of a known variable.
fn escape(mut value: &str) -> String {
    let mut escaped = String::new();
    while let Some(at) = value.find('%') {
        let variable = VARIABLES.into_iter().find(|variable| value[at..].starts_with(variable));
        // Otherwise, a client could choose its address with `X-Forwarded-For`.
        let direct =
            variable.unwrap_or("%%").replace("DOWNSTREAM_REMOTE", "DOWNSTREAM_DIRECT_REMOTE");
        escaped.extend([&value[..at], &direct]);
        value = &value[at + variable.map_or(1, str::len)..];
    }
    escaped + value
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_in_headers_stays_text() {
        assert_eq!(
            escape("100% of %UNKNOWN% at %HOSTNAME%%"),
            "100%% of %%UNKNOWN%% at %HOSTNAME%%%"
        );
    }
}

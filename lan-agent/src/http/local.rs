//! `/v1/agent/`: information about this node, and its operation.

use std::{collections::BTreeMap, sync::Arc};

use answers::agent::{AgentConfig, AgentVersion, Member};
use api::{
    acl::{Access, Permission, Resource},
    versions::CONSUL_VERSION,
};
use axum::http::header;
use serde_json::{Value, json};
use tokio::task::spawn_blocking;
use topology::{
    Datacenter, MemberProfile, MemberStatus, NodeRole, PoolMember, member::segment_label,
};

use super::{
    access::ListFilter,
    context::RequestContext,
    debug_config::debug_config,
    error::RequestError,
    host_info,
    json_filter::{JsonFilter, MissingField},
    reply::{ApiReply, ApiResult},
    stats::stats,
};
use crate::{agent::CAUSEWAY_VERSION_KEY, pool::LanPoolError, sockets::address};

/// Consul's tag that tells whether a node has access control. Nodes without it do not set it.
const ACLS_TAG: &str = "acls";

/// Default port of the WAN pool, as in Consul.
const WAN_PORT: u16 = 8302;

/// `/v1/agent/members`: the LAN pool with `?segment`, or the WAN pool with `?wan`; with `?filter`.
pub(super) async fn members(cx: RequestContext) -> ApiResult {
    let filter = JsonFilter::from_request(&cx, MissingField::Invalid).await?;
    let mut members: Vec<Member> = if cx.query.is_true("wan") {
        let members = cx.agent.rpc_client.server().map(|server| server.wan_members());
        members.unwrap_or_default().iter().map(describe_wan_member).collect()
    } else {
        lan_members(&cx)?.iter().map(describe_member).collect()
    };
    let mut readable = ListFilter::new(cx.authorizer().await?);
    members.retain(|it| readable.shows(&Permission::exact(Resource::Node, Access::Read, &it.name)));
    let list = members.iter().map(|member| json!(member)).collect();
    Ok(readable.mark(ApiReply::value(&Value::from(filter.select(list)?))))
}

/// Returns the members of the requested segment. As in Consul, `_all` stands for all segments of the
/// agent. The default is the segment of a client agent, and the default one of a server.
fn lan_members(cx: &RequestContext) -> Result<Arc<Vec<PoolMember>>, RequestError> {
    let pool = &cx.agent.pool;
    let query = &cx.query;
    let segment = match query.get("segment") {
        Some("_all") => return Ok(pool.members()),
        None | Some("") => pool.segment(),
        Some(segment) => segment,
    };
    pool.segment_members(segment).ok_or_else(|| {
        let known: Vec<&str> = pool.segments().into_iter().map(segment_label).collect();
        RequestError::bad_request(format!(
            "this agent is not in LAN segment {segment:?}, but in {}. Servers are in all segments",
            known.join(", ")
        ))
    })
}

/// `/v1/agent/reload`: reloads the configuration. Unlike Consul, the response names settings that
/// need a restart.
pub(super) async fn reload(cx: RequestContext) -> ApiResult {
    // The reload completes even if the client disconnects.
    let reloaded = cx.agent.process.reloads.reload().await.map_err(RequestError::internal)?;
    Ok(match reloaded.warning() {
        Some(warning) => ApiReply::text("text/plain; charset=utf-8", warning),
        None => ApiReply::empty(),
    })
}

/// `/v1/agent/self`.
pub(super) async fn agent_self(cx: RequestContext) -> ApiResult {
    let config = &cx.agent.config;
    let me = &config.me;
    let members = cx.agent.pool.members();
    let member = members
        .iter()
        .find(|member| member.profile.name == me.name)
        .cloned()
        .unwrap_or_else(|| PoolMember { profile: me.clone(), status: MemberStatus::Alive });
    let mut shown = json!({
        "Config": AgentConfig {
            datacenter: me.dc.clone(),
            primary_datacenter: config.primary_dc.to_string(),
            node_name: me.name.to_string(),
            node_id: me.id.to_string(),
            revision: config.revision.to_owned(),
            server: me.role == NodeRole::Server,
            version: CONSUL_VERSION.to_owned(),
            causeway_version: Some(me.version.clone()),
        },
        "DebugConfig": debug_config(&cx.agent),
        "Coord": cx.agent.pool.coordinate(),
        "Member": describe_member(&member),
        "Stats": stats(&cx.agent, &members),
        "Meta": cx.agent.local.read(|state| state.node().meta.clone()),
    });
    if let Some(xds) = config.grpc_ports.describe() {
        shown["xDS"] = json!(xds);
    }
    Ok(ApiReply::value(&shown))
}

/// `/v1/agent/version`.
pub(super) async fn version(cx: RequestContext) -> ApiResult {
    let config = &cx.agent.config;
    let version = AgentVersion {
        revision: config.revision.to_owned(),
        build_date: config.build_date.map(str::to_owned),
        human_version: config.me.version.clone(),
        fips: String::new(),
    };
    Ok(ApiReply::value(&json!(version)))
}

/// `/v1/agent/host`.
pub(super) async fn host(cx: RequestContext) -> ApiResult {
    let now_ms = cx.agent.now_ms();
    let text = spawn_blocking(move || host_info::describe(now_ms).to_string()).await?;
    Ok(ApiReply::json(text))
}

/// `/v1/agent/metrics`; in Prometheus' format with `?format=prometheus` or if the client accepts it.
pub(super) async fn metrics(cx: RequestContext) -> ApiResult {
    let registry = &cx.agent.process.registry;
    let accepted = cx.parts.headers.get_all(header::ACCEPT).iter();
    let accepts = accepted.filter_map(|value| value.to_str().ok()).any(accepts_prometheus);
    if accepts || cx.query.get("format") == Some("prometheus") {
        let content_type = "text/plain; version=0.0.4; charset=utf-8";
        return Ok(ApiReply::text(content_type, registry.prometheus()));
    }
    Ok(ApiReply::value(&registry.json(cx.agent.now_ms())))
}

/// Returns whether an `Accept` header names a format of Prometheus. Like Consul, ignores wildcards
/// and `text/plain` without a version.
fn accepts_prometheus(accepted: &str) -> bool {
    accepted.to_ascii_lowercase().split(',').any(|one| {
        let mut parts = one.split(';').map(str::trim);
        match parts.next() {
            Some("application/openmetrics-text") => true,
            Some("text/plain") => parts.any(|part| part.starts_with("version=")),
            _ => false,
        }
    })
}

/// `/v1/agent/join/:address`; joins the WAN pool with `?wan`.
pub(super) async fn join(cx: RequestContext) -> ApiResult {
    let addr = cx.path_end()?;
    if addr.is_empty() {
        return Err(RequestError::bad_request("Missing address to join"));
    }
    if cx.query.is_true("wan") {
        let Some(server) = cx.agent.rpc_client.server() else {
            return Err(RequestError::internal("Must be a server to join WAN cluster"));
        };
        let addrs = address::resolve(&addr, WAN_PORT).await;
        let addrs = addrs.map_err(|error| RequestError::internal(error.to_string()))?;
        server.wan_join(addrs).await.map_err(RequestError::internal)?;
    } else {
        cx.agent.pool.join(vec![addr]).await?;
    }
    Ok(ApiReply::empty())
}

/// `/v1/agent/leave`, with `?force`: responds once the other nodes are informed. The agent then stops.
pub(super) async fn leave(cx: RequestContext) -> ApiResult {
    // The leave completes even if the client disconnects.
    let agent = cx.agent.clone();
    let force = cx.query.is_true("force");
    let leaving = async move {
        // Unlike a restart, this may begin a move to another installation.
        if let Some(memory) = agent.rpc_client.memory()
            && agent.rpc_client.current_status().is_connected()
        {
            memory.forget_first().await;
        }
        agent.leave(force).await
    };
    tokio::spawn(leaving).await??;
    Ok(ApiReply::empty())
}

/// `/v1/agent/force-leave/:node`, with `?prune`. Like Consul, applies to both pools, or only to the
/// WAN pool with `?wan`. If a client agent handles the request, the leader updates the WAN pool
/// when it receives the change in the LAN pool.
pub(super) async fn force_leave(cx: RequestContext) -> ApiResult {
    let name = cx.path_end()?;
    let prune = cx.query.has("prune");
    let server = cx.agent.rpc_client.server();
    if cx.query.is_true("wan") {
        let Some(server) = server else {
            return Err(RequestError::internal("Must be a server to force a node out of the WAN"));
        };
        server.wan_force_leave(&name, prune).await.map_err(RequestError::internal)?;
        return Ok(ApiReply::empty());
    }
    let node = node_name(&name, &cx.agent.config.me.dc, &cx.agent.pool.members());
    let in_lan = cx.agent.pool.force_leave(node, prune).await;
    let in_wan = match server {
        Some(server) => server.force_leave(node, prune).await.map_err(RequestError::internal)?,
        None => false,
    };
    match in_lan {
        // The server is known only in the WAN pool.
        Err(LanPoolError::NoMember { .. }) if in_wan => Ok(ApiReply::empty()),
        Err(LanPoolError::NoMember { .. }) => Err(LanPoolError::NoMember { name }.into()),
        in_lan => Ok(in_lan.map(|()| ApiReply::empty())?),
    }
}

/// Returns the node name from `NODE` or `NODE.DC`. Names may contain dots, so an exact match takes
/// precedence.
fn node_name<'a>(given: &'a str, dc: &Datacenter, members: &[PoolMember]) -> &'a str {
    if members.iter().any(|member| member.profile.name.as_str() == given) {
        return given;
    }
    let node = given.strip_suffix(dc.as_str()).and_then(|rest| rest.strip_suffix('.'));
    node.unwrap_or(given)
}

/// Members of the WAN pool are named `node.dc`.
fn describe_wan_member(member: &PoolMember) -> Member {
    let profile = &member.profile;
    Member { name: profile.name.wan_name(&profile.dc), ..describe_member(member) }
}

fn describe_member(PoolMember { profile, status }: &PoolMember) -> Member {
    Member {
        name: profile.name.to_string(),
        addr: profile.addr.ip().to_string(),
        port: profile.addr.port(),
        tags: tags(profile),
        status_number: Member::number_of(*status),
        protocol_min: 1,
        protocol_max: 5,
        protocol_cur: 2,
        delegate_min: 2,
        delegate_max: 5,
        delegate_cur: 4,
    }
}

/// Returns Consul's tags, which include fields of the profile.
fn tags(profile: &MemberProfile) -> BTreeMap<String, String> {
    let mut tags = profile.tags.clone();
    // Consul's tag of a server that bootstraps alone.
    let bootstraps_alone = tags.get("expect").is_some_and(|expected| expected == "1");
    let has_acls = tags.contains_key(ACLS_TAG);
    let mut add = |name: &str, value: String| {
        tags.insert(name.to_owned(), value);
    };
    if bootstraps_alone {
        add("bootstrap", "1".to_owned());
    }
    if !has_acls {
        add(ACLS_TAG, "0".to_owned());
    }
    add("build", format!("{CONSUL_VERSION}:"));
    add(CAUSEWAY_VERSION_KEY, profile.version.clone());
    add("dc", profile.dc.to_string());
    add("id", profile.id.to_string());
    add("segment", profile.segment().to_owned());
    add("vsn", "2".to_owned());
    add("vsn_min", "2".to_owned());
    add("vsn_max", "3".to_owned());
    match profile.role {
        NodeRole::Client => add("role", "node".to_owned()),
        NodeRole::Server => {
            add("role", "consul".to_owned());
            add("raft_vsn", "3".to_owned());
            if let Some(link) = profile.link {
                add("port", link.port().to_string());
            }
            if let Some(wan) = profile.wan {
                add("wan_join_port", wan.port().to_string());
            }
        }
    }
    tags
}

#[cfg(test)]
mod tests;

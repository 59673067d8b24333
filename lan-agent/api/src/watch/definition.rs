//! Parses watches from configuration files and command lines. Error messages are those of Consul.

use std::time::Duration;

use serde_json::{Map, Value};

use super::{WatchConfig, WatchHandler, WatchTarget, target::WatchQuery};
use crate::{
    acl::Secret,
    definition::{CheckTlsOptions, HttpProbe},
    filter::{Filter, FilterError},
    json_record::{FieldError, RecordFields, RecordFormat},
    rpc::Operation,
};

/// Default timeout of HTTP handlers, as in Consul.
const HTTP_TIMEOUT: Duration = Duration::from_secs(10);

/// Default timeout of programs, ten times longer than a handler that restarts something slow. The
/// watch reports no other changes meanwhile.
const PROGRAM_TIMEOUT: Duration = Duration::from_secs(600);

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WatchError {
    #[error("a watch is a block, such as {{ type = \"key\" key = \"a\" args = [\"program\"] }}")]
    NotABlock,
    #[error("Watch type must be specified")]
    NoType,
    #[error("Unsupported watch type: {0}")]
    UnknownType(String),
    /// The subject of the watch is missing.
    #[error("Must specify a single {0} to watch")]
    Missing(&'static str),
    #[error("Cannot specify service and state")]
    ServiceAndState,
    #[error("Invalid state {0:?}: one of any, passing, warning and critical")]
    InvalidState(String),
    /// The type does not have these parameters.
    #[error("Invalid parameters: [{0}]")]
    UnknownParameters(String),
    #[error(transparent)]
    WrongType(#[from] FieldError),
    #[error("Invalid filter: {0}")]
    Filter(FilterError),
    #[error("Must define a watch handler")]
    NoHandler,
    #[error("Only one watch handler allowed")]
    TwoHandlers,
    #[error("Handler type '{0}' not recognized")]
    UnknownHandler(String),
    #[error("Handler type 'http' requires 'http_handler_config' to be set, with a path")]
    NoUrl,
}

/// Parses a watch from a configuration.
pub fn read(value: &Value) -> Result<WatchConfig, WatchError> {
    let Value::Object(block) = value else { return Err(WatchError::NotABlock) };
    let mut fields = RecordFields::of_object(block, RecordFormat::File);
    let (handler, timeout) = read_handler(&mut fields)?;
    let target = read_target(&mut fields)?;
    let watch = WatchConfig {
        filter: read_filter(&mut fields, &target)?,
        target,
        datacenter: fields.get("datacenter")?,
        stale: fields.get("stale")?,
        token: Secret::new(fields.text("token")?),
        handler,
        timeout,
    };
    finish(fields)?;
    Ok(watch)
}

/// Parses a watch without a handler: its target and its filter.
pub fn read_view(parameters: &Map<String, Value>) -> Result<(WatchTarget, String), WatchError> {
    let mut fields = RecordFields::of_object(parameters, RecordFormat::File);
    let target = read_target(&mut fields)?;
    let filter = read_filter(&mut fields, &target)?;
    finish(fields)?;
    Ok((target, filter))
}

fn read_target(fields: &mut RecordFields<'_>) -> Result<WatchTarget, WatchError> {
    let kind: String = fields.get("type")?;
    let mut required = |name| {
        let text: String = fields.get(name)?;
        if text.is_empty() { Err(WatchError::Missing(name)) } else { Ok(text) }
    };
    Ok(match kind.as_str() {
        "" => return Err(WatchError::NoType),
        "key" => WatchTarget::Key(required("key")?),
        "keyprefix" => WatchTarget::KeyPrefix(required("prefix")?),
        "services" => WatchTarget::Services,
        "nodes" => WatchTarget::Nodes,
        "service" => WatchTarget::Service {
            name: required("service")?,
            tags: fields.get("tag")?,
            passing: fields.get("passingonly")?,
        },
        "checks" => match (fields.get::<String>("service")?, fields.get::<String>("state")?) {
            (service, state) if service.is_empty() && state.is_empty() => {
                WatchTarget::Checks("any".to_owned())
            }
            (service, state) if state.is_empty() => WatchTarget::ServiceChecks(service),
            (service, state) if service.is_empty() => match state.as_str() {
                "any" | "passing" | "warning" | "critical" => WatchTarget::Checks(state),
                _ => return Err(WatchError::InvalidState(state)),
            },
            _ => return Err(WatchError::ServiceAndState),
        },
        "event" => WatchTarget::Event(fields.get("name")?),
        "federation" => WatchTarget::Federation,
        "connect_roots" => WatchTarget::ConnectRoots,
        "connect_leaf" => WatchTarget::ConnectLeaf(required("service")?),
        _ => return Err(WatchError::UnknownType(kind)),
    })
}

/// Parses the filter, which only watches of the catalog have.
fn read_filter(fields: &mut RecordFields<'_>, target: &WatchTarget) -> Result<String, WatchError> {
    if !matches!(target.query(""), WatchQuery::Servers(Operation::Lookup(_))) {
        return Ok(String::new());
    }
    let text: String = fields.get("filter")?;
    if let WatchQuery::Servers(Operation::Lookup(lookup)) = target.query(&text) {
        Filter::for_lookup(&lookup).map_err(WatchError::Filter)?;
    }
    Ok(text)
}

/// Parses the handler and its timeout.
fn read_handler(fields: &mut RecordFields<'_>) -> Result<(WatchHandler, Duration), WatchError> {
    let kind: String = fields.get("handlertype")?;
    let line: String = fields.get("handler")?;
    let args: Vec<String> = fields.get("args")?;
    let http = fields.object("httphandlerconfig")?;
    let handler = match kind.as_str() {
        "" | "script" => match (line.is_empty(), args.is_empty()) {
            (true, true) => return Err(WatchError::NoHandler),
            (false, true) => WatchHandler::Shell(line),
            (true, false) => WatchHandler::Program(args),
            (false, false) => return Err(WatchError::TwoHandlers),
        },
        "http" if !line.is_empty() || !args.is_empty() => return Err(WatchError::TwoHandlers),
        "http" => return http_handler(http.ok_or(WatchError::NoUrl)?),
        _ => return Err(WatchError::UnknownHandler(kind)),
    };
    Ok((handler, read_timeout(fields, PROGRAM_TIMEOUT)?))
}

fn http_handler(mut fields: RecordFields<'_>) -> Result<(WatchHandler, Duration), WatchError> {
    let url = fields.text("path")?;
    let method = fields.text("method")?;
    if url.is_empty() {
        return Err(WatchError::NoUrl);
    }
    let timeout = read_timeout(&mut fields, HTTP_TIMEOUT)?;
    let skip_verify = fields.get("tlsskipverify")?;
    let request = HttpProbe {
        url,
        method: if method.is_empty() { "POST".into() } else { method },
        headers: fields.get("header")?,
        tls: CheckTlsOptions { skip_verify, ..CheckTlsOptions::default() },
        ..HttpProbe::default()
    };
    finish(fields)?;
    Ok((WatchHandler::Http(request), timeout))
}

fn read_timeout(fields: &mut RecordFields<'_>, default: Duration) -> Result<Duration, WatchError> {
    let timeout: Duration = fields.get("timeout")?;
    Ok(if timeout.is_zero() { default } else { timeout })
}

/// Rejects unknown parameters.
fn finish(fields: RecordFields<'_>) -> Result<(), WatchError> {
    let unknown = fields.unknown();
    if unknown.is_empty() { Ok(()) } else { Err(WatchError::UnknownParameters(unknown.join(" "))) }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::catalog::Text;

    #[test]
    fn watches_of_consul_are_accepted() {
        let key = |value: Value| {
            let mut watch = json!({ "type": "key", "key": "a" });
            watch.as_object_mut().unwrap().extend(value.as_object().unwrap().clone());
            read(&watch)
        };
        let program =
            |args: &[&str]| WatchHandler::Program(args.iter().map(|it| (*it).to_owned()).collect());
        let watch =
            key(json!({ "args": ["x", "y z"], "stale": true, "datacenter": "dc2", "token": "t" }));
        let expected = WatchConfig {
            target: WatchTarget::Key("a".to_owned()),
            filter: String::new(),
            datacenter: "dc2".to_owned(),
            stale: true,
            token: Secret::new("t"),
            handler: program(&["x", "y z"]),
            timeout: PROGRAM_TIMEOUT,
        };
        assert_eq!(watch, Ok(expected));
        let watch = key(json!({ "handler": "x | y", "handler_type": "script" })).unwrap();
        assert_eq!(watch.handler, WatchHandler::Shell("x | y".to_owned()));
        assert_eq!(key(json!({ "args": "x" })).unwrap().handler, program(&["x"]));
        let watch = key(json!({ "args": "x", "timeout": "1h" })).unwrap();
        assert_eq!(watch.timeout, Duration::from_secs(3600));
        let http =
            json!([{ "path": "http://a/b", "header": { "x-a": ["1", "2"] }, "timeout": "3s" }]);
        let watch = key(json!({ "handler_type": "http", "http_handler_config": http })).unwrap();
        let WatchHandler::Http(http) = watch.handler else { panic!("{:?}", watch.handler) };
        assert_eq!((&*http.url, &*http.method), ("http://a/b", "POST"));
        assert_eq!((watch.timeout, http.tls.skip_verify), (Duration::from_secs(3), false));
        assert_eq!(http.headers["x-a"], ["1".into(), Text::from("2")]);
        let watch = json!({ "type": "service", "service": "web", "tag": "a", "passingonly": true, "args": ["x"] });
        let target = WatchTarget::Service {
            name: "web".to_owned(),
            tags: vec!["a".to_owned()],
            passing: true,
        };
        assert_eq!(read(&watch).unwrap().target, target);
        let watch = json!({ "type": "nodes", "filter": "Meta.rack == 7", "args": ["x"] });
        let watch = read(&watch).unwrap();
        let query = watch.target.query(&watch.filter);
        let WatchQuery::Servers(Operation::Lookup(lookup)) = query else { panic!("{query:?}") };
        assert_eq!(&*lookup.selection.filter, "Meta.rack == 7");
        for (watch, name) in [
            (json!({ "type": "event", "args": ["x"] }), ""),
            (json!({ "type": "event", "name": "deploy", "args": ["x"] }), "deploy"),
        ] {
            assert_eq!(read(&watch).unwrap().target, WatchTarget::Event(name.to_owned()));
        }
    }

    #[test]
    fn invalid_watches_are_rejected_with_the_messages_of_consul() {
        for (watch, message) in [
            (json!({ "args": ["x"] }), "Watch type must be specified"),
            (json!({ "type": "key", "args": ["x"] }), "Must specify a single key to watch"),
            (json!({ "type": "service", "args": ["x"] }), "Must specify a single service to watch"),
            (json!({ "type": "bogus", "args": ["x"] }), "Unsupported watch type: bogus"),
            (
                json!({ "type": "event", "filter": "a == b", "args": ["x"] }),
                "Invalid parameters: [filter]",
            ),
            (json!({ "type": "nodes" }), "Must define a watch handler"),
            (
                json!({ "type": "nodes", "args": ["x"], "handler": "y" }),
                "Only one watch handler allowed",
            ),
            (json!({ "type": "nodes", "args": ["x"], "zzz": 1 }), "Invalid parameters: [zzz]"),
            (json!({ "type": "nodes", "args": ["x"], "key": "a" }), "Invalid parameters: [key]"),
            (
                json!({ "type": "key", "key": "a", "filter": "a == b", "args": ["x"] }),
                "Invalid parameters: [filter]",
            ),
            (
                json!({ "type": "nodes", "filter": "a ==", "args": ["x"] }),
                "Invalid filter: 1:5 (4): no match found, expected a value, found the end",
            ),
            (
                json!({ "type": "nodes", "handler_type": "mail" }),
                "Handler type 'mail' not recognized",
            ),
            (
                json!({ "type": "nodes", "handler_type": "http" }),
                "Handler type 'http' requires 'http_handler_config' to be set, with a path",
            ),
            (
                json!({ "type": "nodes", "handler_type": "http",
                        "http_handler_config": { "path": "http://a", "timeout": "zz" } }),
                "timeout: time: invalid duration \"zz\"",
            ),
            (
                json!({ "type": "checks", "service": "a", "state": "any", "args": ["x"] }),
                "Cannot specify service and state",
            ),
            (json!({ "type": "nodes", "args": [1] }), "args[0]: expected a string, found 1"),
        ] {
            assert_eq!(read(&watch).unwrap_err().to_string(), message, "{watch}");
        }
    }
}

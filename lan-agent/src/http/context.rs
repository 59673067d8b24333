//! The context of a request, and the parameters that all endpoints share.
//!
//! A future is copied by each function that awaits it. Functions that most requests pass therefore
//! use their large arguments first, and return a future that does not contain them.

use std::{sync::Arc, time::Duration};

use api::{
    acl::{Authorizer, DefaultPolicy, Secret},
    catalog::{CatalogLookup, Text},
    json_record::ignored::{DATACENTER, IgnoredFields},
    rpc::{
        Answer, Blocking, Consistency, Operation, RpcError, RpcRequest, TraceId, UnionLookup,
        import::Author,
    },
};
use axum::{
    body::Body,
    extract::MatchedPath,
    http::{HeaderMap, HeaderValue, Request, Uri, header, request::Parts},
};
use bytes::Bytes;
use futures::{TryFutureExt, future::Either};
use parking_lot::Mutex;
use primitives::duration::{self, DurationError};
use tokio::{sync::Semaphore, time::Instant};
use topology::Datacenter;
use uuid::Uuid;

use super::{
    encoding::COMPRESSORS_MAX,
    error::RequestError,
    go_json::first_value,
    lookup::CachePolicy,
    origin::OriginRules,
    query_params::{QueryParams, decode_path},
    reply::{ApiReply, ApiResult, IndexHeader},
    request_body::BodyReceiver,
    rules::{AccessRules, HttpLimits, PeerAddress},
    tree_reads::{self, TreeReads},
    union::{DatacenterSelection, parse_index_vector},
    warnings::{FAILURE_LOG_PERIOD, LOG_PERIOD, LoggedWarnings},
};
use crate::{
    agent::{
        Agent, hold,
        lookup::{LookupAnswer, LookupRequest},
    },
    cache::{CacheKey, CachedRead, rules::CacheControl},
    limits::long_work::LongWork,
    sockets::ClientKey,
};

/// The trace ID, in requests and responses.
pub(super) const TRACE_HEADER: &str = "x-causeway-trace";

/// The trace ID in W3C Trace Context format.
pub(super) const TRACEPARENT_HEADER: &str = "traceparent";

const TOKEN_HEADER: &str = "x-consul-token";

/// Maximum number of records that are encoded at once. More take longer than a millisecond.
const RECORDS_MAX: usize = 100;

/// The paths to which [`RemoteDatacenter`] applies. Creating a session names no key, and transactions and lists
/// cross prefixes, so it cannot depend on the key.
const REMOTE_PATHS: [&str; 3] = ["/v1/kv/", "/v1/txn", "/v1/session/"];

/// Marks the requests of a listener on which `?dc` has another default.
#[derive(Clone)]
pub(super) struct RemoteDatacenter(pub(super) Datacenter);

type AnswerResult = Result<Answer, RequestError>;

/// The state shared by all requests.
pub(super) struct HttpState {
    pub(super) agent: Arc<Agent>,
    pub(super) rules: AccessRules,
    pub(super) origins: OriginRules,
    pub(super) bounds: HttpLimits,
    /// Permits for compressing long bodies.
    pub(super) compressors: Arc<Semaphore>,
    pub(super) tree_reads: TreeReads,
    pub(super) bodies: BodyReceiver,
    /// Answers from the state of this agent.
    pub(super) long_work: LongWork<Option<ClientKey>>,
    pub(super) logged_warnings: LoggedWarnings,
    pub(super) logged_failures: LoggedWarnings,
}

pub(super) struct RequestContext {
    pub(super) agent: Arc<Agent>,
    pub(super) bounds: HttpLimits,
    /// Boxed, because handlers pass the context on by value.
    pub(super) parts: Box<Parts>,
    pub(super) query: QueryParams,
    pub(super) trace_id: TraceId,
    /// The response gets a warning about these.
    pub(super) ignored: IgnoredFields,
    state: Arc<HttpState>,
    /// Empty after it was received. In a mutex only because it is not `Sync`, but the context has to
    /// be: futures borrow it.
    body: Mutex<Body>,
}

/// The options that all requests support, as query parameters or headers.
#[derive(Debug, PartialEq, Eq)]
struct RequestOptions {
    dc: Option<Datacenter>,
    datacenters: Option<DatacenterSelection>,
    consistency: Consistency,
    max_stale: Option<Duration>,
    blocking: Option<Blocking>,
    cached: Option<CacheControl>,
    /// Empty for the default token of the agent.
    token: Secret,
}

impl HttpState {
    pub(super) fn new(
        agent: Arc<Agent>,
        rules: AccessRules,
        origins: OriginRules,
        bounds: HttpLimits,
    ) -> Self {
        Self {
            agent,
            rules,
            origins,
            bounds,
            compressors: Arc::new(Semaphore::new(COMPRESSORS_MAX)),
            tree_reads: TreeReads::without_join_window(),
            bodies: BodyReceiver::new(),
            long_work: LongWork::default(),
            logged_warnings: LoggedWarnings::new(Instant::now(), LOG_PERIOD),
            logged_failures: LoggedWarnings::new(Instant::now(), FAILURE_LOG_PERIOD),
        }
    }

    /// Rejects the pages of other websites. They have no token, so ACLs that demand one are protection enough.
    pub(super) fn check_host(&self, headers: &HeaderMap) -> Result<(), RequestError> {
        let config = &self.agent.config;
        let demands_token = || {
            config.acl.enabled
                && config.acl.default_policy == DefaultPolicy::Deny
                && config.tokens.current().default.is_empty()
        };
        self.origins
            .check_host(headers)
            .or_else(|refusal| demands_token().then_some(()).ok_or(refusal))
    }
}

impl RequestContext {
    pub(super) fn new(state: &Arc<HttpState>, request: Request<Body>) -> Self {
        let (parts, body) = request.into_parts();
        let agent = state.agent.clone();
        let mut query = QueryParams::parse(parts.uri.query().unwrap_or_default());
        if let Some(RemoteDatacenter(dc)) = parts.extensions.get()
            && REMOTE_PATHS.iter().any(|path| parts.uri.path().starts_with(path))
            && query.get("dc").is_none_or(str::is_empty)
        {
            query = query.with_first("dc", dc.as_str());
        }
        Self {
            trace_id: trace_id(&parts.headers).unwrap_or_else(|| agent.new_trace_id()),
            agent,
            bounds: state.bounds,
            query,
            parts: Box::new(parts),
            ignored: IgnoredFields::default(),
            state: state.clone(),
            body: Mutex::new(body),
        }
    }

    pub(super) fn peer(&self) -> Option<&PeerAddress> {
        self.parts.extensions.get()
    }

    /// Returns the percent-decoded end of the path that the route does not determine.
    pub(super) fn path_end(&self) -> Result<String, RequestError> {
        let route = self.parts.extensions.get().map_or("", MatchedPath::as_str);
        let fixed_len = route.find('{').unwrap_or(route.len());
        let end = self.parts.uri.path().get(fixed_len..).unwrap_or_default();
        let text =
            decode_path(end).ok_or_else(|| RequestError::bad_request("The path is not UTF-8"))?;
        Ok(text.into_owned())
    }

    /// Returns the name at the end of the path, or an error if it is missing.
    pub(super) fn name(&self, missing: &'static str) -> Result<Text, RequestError> {
        let name = self.path_end()?;
        if name.is_empty() { Err(RequestError::bad_request(missing)) } else { Ok(name.into()) }
    }

    /// Returns the token that the client has sent; empty if there is none.
    pub(super) fn client_token(&self) -> Secret {
        token(&self.query, &self.parts.headers)
    }

    /// Returns the wait of a blocking query; `None` if the request does not block.
    pub(super) fn blocking(&self) -> Result<Option<Blocking>, RequestError> {
        Ok(self.options()?.blocking)
    }

    /// Returns the datacenter of the request; `None` for the local one.
    pub(super) fn remote_datacenter(&self) -> Result<Option<Datacenter>, RequestError> {
        let dc = self.options()?.single_datacenter()?.dc;
        Ok(dc.filter(|dc| *dc != self.agent.config.me.dc))
    }

    /// Fails if an ignored field or parameter names a namespace, or another datacenter than the one that gets the
    /// request. That is `in_body`, or else the one in the parameters, or else the local one.
    pub(super) fn guard_destination(
        &self,
        in_body: Option<&Datacenter>,
    ) -> Result<(), RequestError> {
        if self.ignored.is_empty() {
            return Ok(());
        }
        self.ignored.guard_namespace()?;

        let named = in_body.map(Datacenter::as_str).or(self.query.non_empty("dc"));
        let dc = named.unwrap_or(self.agent.config.me.dc.as_str());
        Ok(self.ignored.guard(DATACENTER, &dc.into())?)
    }

    /// Resolves what the token of the request permits.
    pub(super) async fn authorizer(&self) -> Result<Arc<Authorizer>, RequestError> {
        Ok(self.agent.client_authorizer(&self.client_token()).await?)
    }

    /// Runs work for a number of records, without delaying other requests if there are many.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        records: usize,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, RequestError> {
        if records <= RECORDS_MAX { Ok(work()) } else { self.run_apart(work).await }
    }

    /// Compiles the parameter `filter`, without delaying other requests.
    pub(super) async fn compile_filter<T: Send + 'static>(
        &self,
        compile: impl FnOnce(&str) -> T + Send + 'static,
    ) -> Result<T, RequestError> {
        let text = self.query.get("filter").unwrap_or_default();
        if !api::filter::has_patterns(text) {
            return Ok(compile(text));
        }
        let text = text.to_owned();
        self.run_apart(move || compile(&text)).await
    }

    async fn run_apart<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, RequestError> {
        let client = self.peer().map(PeerAddress::key);
        Ok(self.state.long_work.run(&client, work).await.map_err(RpcError::from)?)
    }

    /// Sends an operation with the options of the request, which may include blocking.
    pub(super) fn read(&self, operation: Operation) -> impl Future<Output = AnswerResult> {
        self.send(self.options(), operation)
    }

    /// Answers like [`RequestContext::answer_read`], but always from the local datacenter, because `dc` has a different meaning.
    pub(super) async fn answer_local(self, operation: Operation, index: IndexHeader) -> ApiResult {
        let options = self.options().map(|options| RequestOptions { dc: None, ..options });
        Ok(ApiReply::answer(self.send(options, operation).await?, index))
    }

    /// Sends an operation without blocking.
    pub(super) fn call(&self, operation: Operation) -> impl Future<Output = AnswerResult> {
        self.call_in(None, operation)
    }

    /// Sends an operation without blocking to `dc`, or else to the datacenter of the request.
    pub(super) fn call_in(
        &self,
        dc: Option<Datacenter>,
        operation: Operation,
    ) -> impl Future<Output = AnswerResult> {
        let options = self.options().map(|options| RequestOptions {
            dc: dc.or(options.dc),
            blocking: None,
            ..options
        });
        self.send(options, operation)
    }

    /// Answers with what [`RequestContext::read`] returns, and its index.
    pub(super) async fn answer_read(self, operation: Operation) -> ApiResult {
        Ok(ApiReply::answer(self.read(operation).await?, IndexHeader::Yes))
    }

    /// Answers with what [`RequestContext::call`] returns.
    pub(super) async fn answer_call(self, operation: Operation) -> ApiResult {
        Ok(ApiReply::answer(self.call(operation).await?, IndexHeader::No))
    }

    fn send(
        &self,
        options: Result<RequestOptions, RequestError>,
        operation: Operation,
    ) -> impl Future<Output = AnswerResult> {
        match options.and_then(RequestOptions::single_datacenter) {
            Ok(options) => {
                let request = options.into_request(self, operation);
                Either::Left(self.send_request(request).err_into())
            }
            Err(error) => Either::Right(std::future::ready(Err(error))),
        }
    }

    fn send_request(&self, request: RpcRequest) -> impl Future<Output = Result<Answer, RpcError>> {
        let Self { agent, state, .. } = self;
        if agent.rpc_client.server().is_some() {
            return Either::Left(agent.call(request));
        }
        // Boxed: the futures of all requests would have room for this one.
        let send = |request| tree_reads::call(agent, &state.tree_reads, request);
        Either::Right(Box::pin(hold::call(agent, request, send)))
    }

    pub(super) async fn look_up(
        &self,
        lookup: impl Into<CachedRead>,
        cache: CachePolicy,
    ) -> Result<LookupAnswer, RequestError> {
        Ok(hold::look_up(&self.agent, self.lookup_request(lookup, cache)?).await?)
    }

    pub(super) fn lookup_request(
        &self,
        lookup: impl Into<CachedRead>,
        cache: CachePolicy,
    ) -> Result<LookupRequest, RequestError> {
        let RequestOptions { dc, consistency, max_stale, blocking, cached, token, .. } =
            self.options()?.single_datacenter()?;
        let config = &self.agent.config;
        Ok(LookupRequest {
            key: CacheKey {
                dc: dc.filter(|dc| *dc != config.me.dc),
                token: config.tokens.or_default(token),
                lookup: lookup.into(),
            },
            consistency,
            max_stale,
            blocking,
            cached: cached.filter(|_| cache == CachePolicy::IfRequested),
            is_probe: false,
            trace_id: self.trace_id,
            deadline: Instant::now() + self.agent.timeout(blocking),
        })
    }

    /// Looks up records in all datacenters that `dc` names.
    pub(super) async fn look_up_union(
        &self,
        mut lookup: CatalogLookup,
    ) -> Result<Answer, RequestError> {
        let mut options = self.options()?;
        let selected = options.datacenters.take().unwrap_or_default();
        let DatacenterSelection { datacenters, seen } = selected;
        lookup.selection.wan = self.agent.config.translate_wan;
        let operation = Operation::Union(UnionLookup { datacenters, lookup, seen });
        Ok(self.send_request(options.into_request(self, operation)).await?)
    }

    /// Returns a request without blocking, to send variants of it one after the other.
    pub(super) fn request(&self, operation: Operation) -> Result<RpcRequest, RequestError> {
        let options = RequestOptions { blocking: None, ..self.options()? }.single_datacenter()?;
        Ok(options.into_request(self, operation))
    }

    /// Returns the body, which is not received yet.
    pub(super) fn take_body(&mut self) -> Body {
        std::mem::take(self.body.get_mut())
    }

    /// Receives the body, up to `len_max` bytes. `setting` explains in the error how to change the
    /// limit.
    pub(super) async fn receive_body(
        &mut self,
        len_max: usize,
        setting: &str,
    ) -> Result<Bytes, RequestError> {
        let body = self.take_body();
        self.state.bodies.receive(&self.parts.headers, body, len_max, setting).await
    }

    /// Receives a JSON body, which the servers decode.
    pub(super) async fn receive_json(
        &mut self,
        len_max: usize,
        setting: &str,
    ) -> Result<Text, RequestError> {
        Ok(first_value(&self.receive_body(len_max, setting).await?)?.into())
    }

    fn options(&self) -> Result<RequestOptions, RequestError> {
        RequestOptions::parse(&self.query, &self.parts.headers, &self.bounds)
    }
}

impl RequestOptions {
    fn parse(
        query: &QueryParams,
        headers: &HeaderMap,
        bounds: &HttpLimits,
    ) -> Result<Self, RequestError> {
        let wait = time(query.non_empty("wait"), |_| "Invalid wait time".to_owned())?;
        let invalid_stale = |text: &str| format!("Invalid max_stale value {text:?}");
        let max_stale = time(query.non_empty("max_stale"), invalid_stale)?;
        let mut dc = None;
        let mut datacenters = None;
        let long_form = query.non_empty("datacenter");
        if long_form.is_some() && long_form != query.non_empty("dc") {
            let text = "Cannot specify different datacenters in ?dc and ?datacenter";
            return Err(RequestError::bad_request(text));
        }
        match query.non_empty("dc") {
            Some(names) if DatacenterSelection::is_multiple(names) => {
                datacenters = Some(DatacenterSelection::parse(names)?);
            }
            Some(name) => dc = Some(Datacenter::new(name)?),
            None => {}
        }
        let invalid_index = || RequestError::bad_request("Invalid index");
        let index = match query.non_empty("index").map(|text| (text, parse_index_vector(text))) {
            None => 0,
            Some((number, None)) => number.parse().map_err(|_| invalid_index())?,
            // Any index above 0 enables blocking. The vector contains the actual indexes.
            Some((_, Some(seen))) => {
                datacenters.as_mut().ok_or_else(invalid_index)?.seen = seen;
                1
            }
        };
        let stale = query.has("stale") || max_stale.is_some_and(|max| !max.is_zero());
        let cached = query.has("cached");
        let consistency = match (stale, query.has("consistent")) {
            (true, true) => {
                let text = "Cannot specify ?stale with ?consistent, conflicting semantics.";
                return Err(RequestError::bad_request(text));
            }
            (false, true) if cached => {
                let text = "Cannot specify ?cached with ?consistent, conflicting semantics.";
                return Err(RequestError::bad_request(text));
            }
            (true, false) => Consistency::Stale,
            (false, true) => Consistency::Consistent,
            (false, false) => Consistency::Default,
        };
        let wait = bounds.wait(wait.unwrap_or_default());
        Ok(Self {
            dc,
            datacenters,
            consistency,
            max_stale,
            blocking: (index > 0).then_some(Blocking { index, wait }),
            cached: if cached { Some(cache_control(headers)?) } else { None },
            token: token(query, headers),
        })
    }

    /// Returns an error if the request names several datacenters.
    fn single_datacenter(self) -> Result<Self, RequestError> {
        match self.datacenters {
            None => Ok(self),
            Some(_) => Err(RequestError::bad_request(
                "Several datacenters are supported only for lists of /v1/catalog and /v1/health: \
                 specify one in ?dc",
            )),
        }
    }

    fn into_request(self, cx: &RequestContext, operation: Operation) -> RpcRequest {
        let config = &cx.agent.config;
        RpcRequest {
            dc: self.dc.filter(|dc| *dc != config.me.dc),
            consistency: self.consistency,
            max_stale: self.max_stale,
            trace_id: cx.trace_id,
            author: match cx.query.get("import") {
                None => Author::User,
                Some("overwrite") => Author::OverwritingImport,
                Some(_) => Author::Import,
            },
            ..cx.agent.request(operation, config.tokens.or_default(self.token), self.blocking)
        }
    }
}

/// Parses the parameters of a request; for fuzzing. The first line is the request target, the next
/// lines are the `Cache-Control`, `traceparent` and `X-Consul-Token` headers.
pub fn parses_request(bytes: &[u8]) -> bool {
    let mut lines = bytes.split(|byte| *byte == b'\n');
    let Ok(uri) = Uri::try_from(lines.next().unwrap_or_default()) else { return false };
    let mut headers = HeaderMap::new();
    for (name, line) in
        [header::CACHE_CONTROL.as_str(), TRACEPARENT_HEADER, TOKEN_HEADER].into_iter().zip(lines)
    {
        let Ok(value) = HeaderValue::from_bytes(line) else { return false };
        headers.insert(name, value);
    }
    let query = QueryParams::parse(uri.query().unwrap_or_default());
    let options = RequestOptions::parse(&query, &headers, &HttpLimits::default());
    let path = decode_path(uri.path());
    options.is_ok() && path.is_some() && trace_id(&headers).is_some()
}

/// Parses the maximum wait of a blocking query, such as `1m30s`; `None` if it is no duration.
///
/// Like in Consul, negative durations count as 0.
pub(super) fn parse_wait(text: &str) -> Option<Duration> {
    match duration::parse(text) {
        Ok(wait) => Some(wait),
        Err(DurationError::Negative(_)) => Some(Duration::ZERO),
        Err(_) => None,
    }
}

fn time(
    value: Option<&str>,
    invalid: impl Fn(&str) -> String,
) -> Result<Option<Duration>, RequestError> {
    let parse = |text| parse_wait(text).ok_or_else(|| RequestError::bad_request(invalid(text)));
    value.map(parse).transpose()
}

fn cache_control(headers: &HeaderMap) -> Result<CacheControl, RequestError> {
    let header = headers.get(header::CACHE_CONTROL).map_or(Some(""), |value| value.to_str().ok());
    let control = header.and_then(CacheControl::parse);
    control.ok_or_else(|| RequestError::bad_request("Invalid Cache-Control header."))
}

/// Returns the first header with a name in lower case. Requests have few headers, so that this is
/// several times faster than [`HeaderMap::get`], which validates and hashes the name.
pub(super) fn find_header<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a HeaderValue> {
    headers.iter().find(|(found, _)| found.as_str() == name).map(|(_, value)| value)
}

/// Returns the token of a request; empty if there is none.
fn token(query: &QueryParams, headers: &HeaderMap) -> Secret {
    query.non_empty("token").map(Secret::new).or_else(|| header_token(headers)).unwrap_or_default()
}

fn header_token(headers: &HeaderMap) -> Option<Secret> {
    let text = |name: &str| find_header(headers, name)?.to_str().ok();
    if let Some(token) = text(TOKEN_HEADER).filter(|token| !token.is_empty()) {
        return Some(Secret::new(token));
    }
    let (scheme, token) = text("authorization")?.trim().split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| Secret::new(token.trim()))
}

/// Reads the trace ID from `X-Causeway-Trace` or W3C's `traceparent`.
fn trace_id(headers: &HeaderMap) -> Option<TraceId> {
    if let Some(trace) = find_header(headers, TRACE_HEADER) {
        return Uuid::try_parse(trace.to_str().ok()?).ok().map(TraceId);
    }
    let parent = find_header(headers, TRACEPARENT_HEADER)?.to_str().ok()?;
    let id = parent.split('-').nth(1).filter(|id| id.len() == 32)?;
    u128::from_str_radix(id, 16).ok().filter(|id| *id != 0).map(|id| TraceId(Uuid::from_u128(id)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::rules::WAIT_DEFAULT;

    fn parse_options(query: &str) -> Result<RequestOptions, RequestError> {
        RequestOptions::parse(&QueryParams::parse(query), &HeaderMap::new(), &HttpLimits::default())
    }

    #[test]
    fn index_zero_does_not_block() {
        assert_eq!(parse_options("index=0&wait=5s").unwrap().blocking, None);
        let wait = Duration::from_secs(5);
        let blocking = parse_options("index=7&wait=5s").unwrap().blocking;
        assert_eq!(blocking, Some(Blocking { index: 7, wait }));
        let blocking = parse_options("index=7").unwrap().blocking;
        assert_eq!(blocking, Some(Blocking { index: 7, wait: WAIT_DEFAULT }));
    }

    #[test]
    fn wait_is_limited_by_configuration() {
        let [wait_default, wait_max] = [7, 20].map(Duration::from_secs);
        let bounds = HttpLimits { wait_default, wait_max, ..HttpLimits::default() };
        for (query, seconds) in [("index=1", 7), ("index=1&wait=9s", 9), ("index=1&wait=1m", 20)] {
            let options =
                RequestOptions::parse(&QueryParams::parse(query), &HeaderMap::new(), &bounds)
                    .unwrap();
            let wait = Duration::from_secs(seconds);
            assert_eq!(options.blocking, Some(Blocking { index: 1, wait }), "{query}");
        }
    }

    #[test]
    fn invalid_parameters_have_consul_error_texts() {
        for (query, text) in [
            ("index=x", "Invalid index"),
            ("index=-1", "Invalid index"),
            ("index=99999999999999999999999", "Invalid index"),
            ("wait=5", "Invalid wait time"),
            ("stale&consistent", "Cannot specify ?stale with ?consistent, conflicting semantics."),
        ] {
            assert_eq!(
                parse_options(query).unwrap_err(),
                RequestError::bad_request(text),
                "{query}"
            );
        }
        assert!(parse_options("dc=a/b").unwrap_err().text.contains("'/'"));
    }

    #[test]
    fn tokens_come_from_the_parameter_then_the_header_then_bearer() {
        let mut headers = HeaderMap::new();
        headers.insert("authorization", "Bearer three".parse().unwrap());
        let bounds = HttpLimits::default();
        let token = |query, headers: &HeaderMap| {
            RequestOptions::parse(&QueryParams::parse(query), headers, &bounds)
                .unwrap()
                .token
                .expose()
                .to_owned()
        };
        assert_eq!(token("", &headers), "three");
        headers.insert("x-consul-token", "two".parse().unwrap());
        assert_eq!(token("", &headers), "two");
        assert_eq!(token("token=one", &headers), "one");
    }

    #[test]
    fn trace_id_is_read_from_both_headers() {
        let mut headers = HeaderMap::new();
        assert_eq!(trace_id(&headers), None);
        let parent = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
        headers.insert("traceparent", parent.parse().unwrap());
        let id = Uuid::from_u128(0x4bf9_2f35_77b3_4da6_a3ce_929d_0e0e_4736);
        assert_eq!(trace_id(&headers), Some(TraceId(id)));
        headers.insert(TRACE_HEADER, "nonsense".parse().unwrap());
        assert_eq!(trace_id(&headers), None);
    }

    #[test]
    fn go_durations_are_read() {
        for (text, millis) in [
            ("10s", 10_000),
            ("1m30s", 90_000),
            ("1.5s", 1_500),
            ("250ms", 250),
            ("+5s", 5_000),
            (".5s", 500),
            ("1µs1ms", 1),
            ("10m", 600_000),
        ] {
            let wait = parse_wait(text).map(|wait| wait.as_millis());
            assert_eq!(wait, Some(millis), "{text}");
        }
    }

    #[test]
    fn negative_durations_are_zero() {
        for text in ["0", "0s", "-1s", "-5m"] {
            assert_eq!(parse_wait(text), Some(Duration::ZERO), "{text}");
        }
    }

    #[test]
    fn invalid_durations_are_rejected() {
        for text in ["", "x", "5", "1d", "1 s", "s", ".s", "1s5", "--1s", "1..5s", "-"] {
            assert_eq!(parse_wait(text), None, "{text}");
        }
    }
}

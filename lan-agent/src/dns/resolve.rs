//! Resolves a question: parses the name, queries the catalog and encodes the answer.
//!
//! All decisions are made in [`super::name`], [`super::answer`] and [`super::message`]; this module
//! connects them. [`super::aliases`] resolves the names that an answer refers to.

use std::{
    net::IpAddr,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use api::{
    catalog::{
        AnswerFormat, CONSUL_SERVICE, CatalogLookup, LookupSubject, PreparedQueryRun, Selection,
        Text,
    },
    rpc::RpcError,
};
use arc_swap::ArcSwap;
use hickory_proto::{
    op::{Query, ResponseCode},
    rr::{
        DNSClass, RecordType,
        rdata::opt::{EdnsCode, EdnsOption},
    },
};
use rand::{SeedableRng, rngs::SmallRng};
use topology::Datacenter;

use super::{
    aliases,
    answer::{AnswerContext, DnsReply},
    message::{self, Transport},
    name::{self, ParsedName, ServiceQuestion, ServiceScope, ZoneQuestion},
    records::LookupRecords,
    recursor::{RecursorClient, RecursorQuestion},
    request::DnsRequest,
    settings::{DnsSettings, Zone},
    source::RecordSource,
};
use crate::{agent::Agent, limits};

/// A request and what all lookups for its answer depend on.
pub(super) struct RequestContext<'a> {
    request: &'a DnsRequest,
    transport: Transport,
    pub(super) settings: &'a DnsSettings,
    /// Address that the request came from.
    from: IpAddr,
}

pub(super) struct DnsResolver {
    pub(super) agent: Arc<Agent>,
    source: RecordSource,
    recursor: RecursorClient,
    settings: ArcSwap<DnsSettings>,
    /// Name of the service of all servers.
    servers: Text,
    next_seed: AtomicU64,
}

impl DnsResolver {
    pub(super) fn new(agent: Arc<Agent>, settings: DnsSettings) -> Self {
        Self {
            source: RecordSource::new(agent.clone()),
            recursor: RecursorClient::new(limits::recursion_sockets()),
            settings: ArcSwap::from_pointee(settings),
            servers: CONSUL_SERVICE.into(),
            next_seed: AtomicU64::new(agent.config.seed),
            agent,
        }
    }

    pub(super) fn update_settings(&self, settings: DnsSettings) {
        self.settings.store(Arc::new(settings));
    }

    /// Returns whether the local datacenter can answer without recursors and other datacenters.
    pub(super) fn is_local(&self, query: &Query) -> bool {
        let local = &self.agent.config.me.dc;
        match name::parse(&query.name, query.query_type, &self.settings.load()) {
            ParsedName::InZone(
                _,
                ZoneQuestion::Node(_, dc)
                | ZoneQuestion::Service(ServiceQuestion { dc, .. })
                | ZoneQuestion::Parent(dc),
            ) => dc.is_none_or(|dc| dc == *local),
            ParsedName::InZone(_, ZoneQuestion::Query(..)) | ParsedName::External => false,
            ParsedName::InZone(
                _,
                ZoneQuestion::Address(_) | ZoneQuestion::Virtual(_) | ZoneQuestion::Invalid,
            )
            | ParsedName::Reverse(_) => true,
        }
    }

    /// Returns the encoded answer to a question of the client with this address.
    pub(super) async fn answer(
        self: Arc<Self>,
        request: Box<DnsRequest>,
        transport: Transport,
        from: IpAddr,
    ) -> (ResponseCode, Vec<u8>) {
        let settings = self.settings.load_full();
        let cx = RequestContext { request: &request, transport, settings: &settings, from };
        let reply = self.reply(&cx).await;
        (reply.code, message::encode(&request, &reply, &settings, transport))
    }

    async fn reply(&self, cx: &RequestContext<'_>) -> DnsReply {
        let query = &cx.request.query;
        if cx.request.edns.as_ref().is_some_and(|edns| edns.version() > 0) {
            return DnsReply::code(ResponseCode::BADVERS);
        }
        if !matches!(query.query_class, DNSClass::IN | DNSClass::ANY) {
            return DnsReply::code(ResponseCode::Refused);
        }
        if matches!(query.query_type, RecordType::AXFR | RecordType::IXFR) {
            return DnsReply::code(ResponseCode::NotImp);
        }

        let mut reply = self.resolve_name(query, cx).await;
        let follows =
            matches!(query.query_type, RecordType::A | RecordType::AAAA | RecordType::ANY);
        // Few answers refer to other names. The futures for these are large, so they are boxed.
        if follows && aliases::unresolved_alias(&reply.answers).is_some() {
            Box::pin(self.follow_aliases(&mut reply.answers, query.query_type, cx)).await;
        }
        if !reply.host_targets.is_empty() {
            Box::pin(self.add_target_addresses(&mut reply, cx)).await;
        }
        reply
    }

    /// Answers a question about one name, without following CNAMEs.
    pub(super) async fn resolve_name(&self, query: &Query, cx: &RequestContext<'_>) -> DnsReply {
        let (zone, question) = match name::parse(&query.name, query.query_type, cx.settings) {
            ParsedName::InZone(zone, question) => (zone, question),
            ParsedName::Reverse(address) => return self.reverse_lookup(query, address, cx).await,
            ParsedName::External => return self.ask_recursors(query, cx).await,
        };

        let mut context = self.answer_context(query, zone, cx);
        if let ZoneQuestion::Node(_, Some(dc))
        | ZoneQuestion::Query(_, Some(dc))
        | ZoneQuestion::Service(ServiceQuestion { dc: Some(dc), .. }) = &question
        {
            context.dc = dc;
        }

        // Resolvers ask for names outside of ASCII in Punycode, but the catalog may also have a name in that spelling.
        if let Some(unicode) = question.to_unicode() {
            let found = Box::pin(self.resolve_in_zone(&context, &unicode, cx)).await;
            let reply = found.unwrap_or_else(|error| error_reply(&context, &error));
            if reply.code != ResponseCode::NXDomain {
                return reply;
            }
        }

        let found = self.resolve_in_zone(&context, &question, cx).await;
        found.unwrap_or_else(|error| error_reply(&context, &error))
    }

    /// Returns the context for a question about the local datacenter.
    fn answer_context<'a>(
        &'a self,
        query: &'a Query,
        zone: &'a Zone,
        cx: &RequestContext<'a>,
    ) -> AnswerContext<'a> {
        AnswerContext {
            query,
            zone,
            dc: &self.agent.config.me.dc,
            settings: cx.settings,
            len_max: message::answer_len_max(cx.request, cx.transport),
            now: u32::try_from(self.agent.now_ms() / 1000).unwrap_or(u32::MAX),
        }
    }

    async fn ask_recursors(&self, query: &Query, cx: &RequestContext<'_>) -> DnsReply {
        let recursors = &cx.settings.recursors;
        if recursors.servers.is_empty() {
            return DnsReply::code(ResponseCode::Refused);
        }
        let question = RecursorQuestion::new(query, cx.request);
        let random = self.new_random();
        let reply = self.recursor.resolve(&question, cx.transport, recursors, random).await;
        reply.unwrap_or_else(|| DnsReply::code(ResponseCode::ServFail))
    }

    async fn reverse_lookup(
        &self,
        query: &Query,
        address: IpAddr,
        cx: &RequestContext<'_>,
    ) -> DnsReply {
        let context = self.answer_context(query, &cx.settings.domain, cx);
        let subject = LookupSubject::Address(address.to_string().into());
        let found = self.source.lookup(None, CatalogLookup::records(subject), cx.settings).await;
        let reply = match found {
            Ok(found) => context.reverse(&found.owners),
            Err(error) => error_reply(&context, &error),
        };

        // The catalog only knows few addresses.
        if reply.answers.is_empty() && !cx.settings.recursors.servers.is_empty() {
            return self.ask_recursors(query, cx).await;
        }
        reply
    }

    async fn resolve_in_zone(
        &self,
        context: &AnswerContext<'_>,
        question: &ZoneQuestion,
        cx: &RequestContext<'_>,
    ) -> Result<DnsReply, RpcError> {
        if matches!(context.query.query_type, RecordType::SOA | RecordType::NS) {
            let found = self.instances(context, &self.server_question(None)).await?;
            return Ok(context.zone(&found.instances, &mut self.new_random()));
        }

        match question {
            ZoneQuestion::Node(name, dc) => {
                let lookup = CatalogLookup::records(LookupSubject::Node(name.clone()));
                let found = self.source.lookup(dc.as_ref(), lookup, context.settings).await?;
                Ok(context.node(found.node.as_ref()))
            }
            ZoneQuestion::Service(service) => {
                let found = self.instances(context, service).await?;
                let port = service.port.as_ref();
                Ok(context.service(&service.name, port, &found.instances, &mut self.new_random()))
            }
            ZoneQuestion::Query(name, dc) => {
                let agent = self.agent.config.me.name.to_string().into();
                let run = PreparedQueryRun { name: name.clone(), limit: 0, agent, connect: false };
                let selection = Selection { client: client_address(cx), ..Selection::default() };
                let lookup = lookup(LookupSubject::Query(run), selection);
                let found = self.source.lookup(dc.as_ref(), lookup, context.settings).await?;
                let random = &mut self.new_random();
                let reply = context.service(name, None, &found.instances, random);
                Ok(DnsReply { client_specific: true, ..reply })
            }
            ZoneQuestion::Virtual(name) => {
                let question = ServiceQuestion {
                    name: name.clone(),
                    scope: ServiceScope::Mesh,
                    ..self.server_question(None)
                };
                let found = self.instances(context, &question).await?;
                Ok(if found.instances.all.is_empty() {
                    context.nxdomain()
                } else {
                    context.address(virtual_address(name))
                })
            }
            ZoneQuestion::Address(address) => Ok(context.address(*address)),
            ZoneQuestion::Parent(None) => Ok(context.no_data()),
            ZoneQuestion::Parent(dc) => {
                // Fails if there is no such datacenter.
                self.instances(context, &self.server_question(dc.clone())).await?;
                Ok(context.no_data())
            }
            ZoneQuestion::Invalid => Ok(context.nxdomain()),
        }
    }

    /// Asks for the servers of a datacenter.
    fn server_question(&self, dc: Option<Datacenter>) -> ServiceQuestion {
        let name = self.servers.clone();
        ServiceQuestion { name, tag: None, port: None, scope: ServiceScope::Instances, dc }
    }

    async fn instances(
        &self,
        context: &AnswerContext<'_>,
        question: &ServiceQuestion,
    ) -> Result<Arc<LookupRecords>, RpcError> {
        let ServiceQuestion { name, tag, scope, dc, .. } = question;
        let passing = context.settings.only_passing;
        let tags = tag.iter().cloned().collect();
        let tagged = Selection { tags, ..Selection::default() };
        let selection = match scope {
            ServiceScope::Instances => self.agent.for_client(tagged),
            ServiceScope::NoFailover => Selection { no_failover: true, ..tagged },
            ServiceScope::Mesh => Selection { connect: true, ..tagged },
            ServiceScope::Ingress => tagged.for_ingress(),
        };
        let lookup = lookup(LookupSubject::Health { service: name.clone(), passing }, selection);
        self.source.lookup(dc.as_ref(), lookup, context.settings).await
    }

    /// Returns a new random number generator, so that questions do not share one.
    fn new_random(&self) -> SmallRng {
        SmallRng::seed_from_u64(self.next_seed.fetch_add(1, Ordering::Relaxed))
    }
}

/// Returns the address that a client is located by: that of its subnet if a resolver asks for it
/// (RFC 7871).
fn client_address(cx: &RequestContext<'_>) -> Text {
    let subnet = cx.request.edns.as_ref().and_then(|edns| edns.option(EdnsCode::Subnet));
    let address = match subnet {
        Some(EdnsOption::Subnet(subnet)) => subnet.addr(),
        _ => cx.from.to_canonical(),
    };
    address.to_string().into()
}

/// Returns an address in 240.0.0.0/4, Consul's range. It follows from the name, so that it is the same
/// in all datacenters.
fn virtual_address(service: &str) -> IpAddr {
    const FIRST: u32 = 0xf000_0001;
    let hash = primitives::hash::short_hash(service.to_lowercase().as_bytes());
    std::net::Ipv4Addr::from_bits(FIRST + hash % (u32::MAX - FIRST)).into()
}

fn lookup(subject: LookupSubject, selection: Selection) -> CatalogLookup {
    CatalogLookup { subject, selection, format: AnswerFormat::Records }
}

/// Maps an error to a response code. No other place does.
fn error_reply(context: &AnswerContext<'_>, error: &RpcError) -> DnsReply {
    tracing::debug!(name = %context.query.name, %error, "DNS lookup failed");
    match error {
        // An unknown datacenter is part of a name that does not exist.
        RpcError::NoPath { .. } => context.nxdomain(),
        RpcError::NoServer { .. }
        | RpcError::Rebuilt { .. }
        | RpcError::NoLeader
        | RpcError::OutcomeUnknown
        | RpcError::NotPrimary(_)
        | RpcError::Disconnected(_)
        | RpcError::Deadline(_)
        | RpcError::Busy(_)
        | RpcError::RateLimited { .. }
        | RpcError::Bad(_)
        | RpcError::Denied(_)
        | RpcError::TooLarge(_)
        | RpcError::Failed(_) => DnsReply::code(ResponseCode::ServFail),
    }
}

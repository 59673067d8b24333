//! Reads of the service mesh: its certificate authority, intentions and discovery chains as JSON. No
//! answer contains a key.

use std::collections::BTreeMap;

use answers::{
    certificates::{RootCertificate, RootList},
    mesh::{CaStatus, Intermediate, Root},
};
use api::{
    acl::{Access, Authorizer, DefaultPolicy, Permission, Resource},
    acl_record::Timestamp,
    catalog::Text,
    config_entry::SERVICE_INTENTIONS,
    discovery_chain::compile::{compile, dependencies},
    go_json,
    intention::{self, Intention, WILDCARD, entry::ServiceIntentions},
    intention_change::IntentionKey,
    mesh_ca::{CaRoot, MeshCa, PROVIDER},
    rpc::{RpcError, mesh::MeshRead},
};
use bytes::Bytes;
use certs::mesh::authority::CertificateDetails;
use primitives::duration;
use serde_json::{Value, json};
use state::{
    ReplicatedState,
    config_entries::{ConfigEntry, ConfigEntryTable},
    record_table::{Link, RecordKey},
    watch::WatchTopic,
};
use topology::{Datacenter, letter_case::is_same_name};

use super::visibility::Visibility;

/// The data that an answer is made from.
enum MeshSource<'a> {
    Authority,
    /// The entries of a destination and of the wildcard.
    Destination([&'a str; 2]),
    /// The entries with intentions from a source, or from the wildcard.
    Source([&'a str; 2]),
    AllIntentions,
    /// The entries that the chain of a service depends on, and the trust domain.
    Chain(&'a Text),
}

impl<'a> MeshSource<'a> {
    fn of(read: &'a MeshRead) -> Self {
        match read {
            MeshRead::Roots
            | MeshRead::CaConfiguration
            | MeshRead::CaStatus
            | MeshRead::TrustBundle => Self::Authority,
            MeshRead::IntentionsTo(destination)
            | MeshRead::DecidingIntention { destination, .. }
            | MeshRead::Intention(IntentionKey::Names { destination, .. }) => {
                Self::Destination([destination, WILDCARD])
            }
            MeshRead::IntentionsFrom(source) => Self::Source([source, WILDCARD]),
            MeshRead::Intentions | MeshRead::Intention(IntentionKey::Id(_)) => Self::AllIntentions,
            MeshRead::DiscoveryChain(request) => Self::Chain(&request.service),
        }
    }
}

pub(super) fn topics(state: &ReplicatedState, read: &MeshRead) -> Vec<WatchTopic> {
    let kind = SERVICE_INTENTIONS.into();
    match MeshSource::of(read) {
        MeshSource::Authority => vec![WatchTopic::MeshCa],
        MeshSource::Destination(names) => {
            names.map(|name| WatchTopic::ConfigEntry(RecordKey::new(&kind, name))).into()
        }
        MeshSource::Source(names) => names.map(|name| WatchTopic::Link(Link::new(name))).into(),
        MeshSource::AllIntentions => vec![WatchTopic::ConfigKind(kind)],
        MeshSource::Chain(service) => {
            let entries = dependencies(state.config_entries(), service).into_iter();
            let keys = entries.map(|(kind, name)| RecordKey::new(&kind.into(), &name));
            keys.map(WatchTopic::ConfigEntry).chain([WatchTopic::MeshCa]).collect()
        }
    }
}

/// Returns the size of the entries that an answer is made from, as far as they may be many.
pub(super) fn source_len(entries: &ConfigEntryTable, read: &MeshRead) -> usize {
    match MeshSource::of(read) {
        MeshSource::AllIntentions => entries.size(),
        MeshSource::Source([source, _]) => {
            entries_from(entries, source).map(|entry| entry.definition.body.len()).sum()
        }
        // Splits and failovers multiply the targets.
        MeshSource::Chain(service) => {
            let names = dependencies(entries, service);
            let found = names.iter().filter_map(|(kind, name)| entries.get(kind, name));
            found.map(|entry| entry.definition.body.len()).sum::<usize>() * names.len()
        }
        MeshSource::Authority | MeshSource::Destination(_) => 0,
    }
}

/// Returns the index of an answer, and whether its record exists.
pub(super) fn head(state: &ReplicatedState, read: &MeshRead) -> (u64, bool) {
    let entries = state.config_entries();
    let of_kind = entries.last_change_of_kind(SERVICE_INTENTIONS).unwrap_or(0);
    let index = match MeshSource::of(read) {
        MeshSource::Authority => {
            // Adding the creation time of the cluster keeps the index above all earlier ones after the datacenter is rebuilt.
            let record = state.mesh_ca();
            return (state.clock().created_ms() + record.index(), record.get().is_some());
        }
        MeshSource::Destination(names) => {
            let entries = names.map(|name| entries.get(SERVICE_INTENTIONS, name));
            entries
                .map(|found| found.map_or(of_kind, |entry| entry.changed_index))
                .into_iter()
                .fold(0, u64::max)
        }
        MeshSource::Source(_) | MeshSource::AllIntentions => of_kind,
        MeshSource::Chain(service) => {
            let changes = dependencies(entries, service).into_iter().filter_map(|(kind, name)| {
                let entry = entries.get(kind, &name);
                entry.map(|it| it.changed_index).or_else(|| entries.last_change_of_kind(kind))
            });
            changes.fold(state.mesh_ca().index(), u64::max)
        }
    };

    match read {
        MeshRead::Intention(key) => (index, find(entries, key).is_some()),
        _ => (index, true),
    }
}

pub(super) fn body(
    state: &ReplicatedState,
    home: &Datacenter,
    read: &MeshRead,
    authorizer: &Authorizer,
    visibility: &Visibility<'_>,
) -> Result<Option<Bytes>, RpcError> {
    let entries = state.config_entries();
    let record = state.mesh_ca();
    let ca = record.get();
    let index = record.index();
    let list = |mut intentions: Vec<Intention>| {
        intention::sort(&mut intentions);
        Some(json!(intentions))
    };

    let value = match read {
        MeshRead::Roots => ca.map(|ca| roots(ca, index)).transpose()?,
        MeshRead::CaConfiguration => ca.map(|ca| configuration(ca, index)),
        MeshRead::CaStatus => ca.map(|ca| status(ca, home)).transpose()?,
        MeshRead::TrustBundle => ca.map(|ca| json!(ca.bundle)),
        MeshRead::DiscoveryChain(request) => {
            let trust_domain = ca.map_or("consul", |ca| &ca.bundle.trust_domain);
            Some(json!({ "Chain": compile(entries, request, home, trust_domain) }))
        }
        MeshRead::Intentions => {
            let is_visible = |it: &Intention| {
                authorizer.may_read(Resource::Intention, &it.source_name)
                    || visibility.shows(&read_permission(it))
            };
            list(all(entries).filter(is_visible).collect())
        }
        MeshRead::IntentionsFrom(source) => {
            let candidates = entries_from(entries, source).flat_map(of_entry);
            list(candidates.filter(|it| intention::covers(&it.source_name, source)).collect())
        }
        MeshRead::IntentionsTo(destination) => list(intentions_to(entries, destination)),
        MeshRead::DecidingIntention { source, destination } => {
            let candidates = intentions_to(entries, destination);
            let decision = intention::decide(&candidates, source, destination, DefaultPolicy::Deny);
            list(decision.intention.into_iter().cloned().collect())
        }
        MeshRead::Intention(key) => {
            let found = find(entries, key);
            let names = match (key, &found) {
                (IntentionKey::Names { source, destination }, _) => Some((source, destination)),
                (IntentionKey::Id(_), found) => {
                    found.as_ref().map(|it| (&it.source_name, &it.destination_name))
                }
            };
            if let Some((source, destination)) = names
                && !authorizer.may_read(Resource::Intention, source)
            {
                authorizer.require(&Permission::exact(
                    Resource::Intention,
                    Access::Read,
                    destination,
                ))?;
            }
            found.map(|intention| json!(intention))
        }
    };

    Ok(value.map(|value| go_json::to_string(&value).into()))
}

pub fn intention_by_id(entries: &ConfigEntryTable, id: &str) -> Option<Intention> {
    let entries = entries.of_kind(SERVICE_INTENTIONS);
    let candidates = entries.filter(|entry| !id.is_empty() && entry.definition.body.contains(id));
    candidates.flat_map(|entry| of_entry(entry)).find(|intention| *intention.id == *id)
}

fn find(entries: &ConfigEntryTable, key: &IntentionKey) -> Option<Intention> {
    match key {
        IntentionKey::Id(id) => intention_by_id(entries, id),
        IntentionKey::Names { source, destination } => {
            let mut all = of_entry(entries.get(SERVICE_INTENTIONS, destination)?).into_iter();
            all.find(|intention| is_same_name(&intention.source_name, source))
        }
    }
}

fn all(entries: &ConfigEntryTable) -> impl Iterator<Item = Intention> + '_ {
    entries.of_kind(SERVICE_INTENTIONS).flat_map(|entry| of_entry(entry))
}

/// Returns the entries that have an intention whose source includes a service.
fn entries_from<'a>(
    entries: &'a ConfigEntryTable,
    source: &str,
) -> impl Iterator<Item = &'a ConfigEntry> + use<'a> {
    let linked = [source, WILDCARD].map(|name| entries.linked_to(SERVICE_INTENTIONS, name));
    let by_name = linked.into_iter().flatten().map(|entry| (&entry.definition.name, &**entry));
    BTreeMap::from_iter(by_name).into_values()
}

/// Returns the intentions whose destination includes a service.
pub(crate) fn intentions_to(entries: &ConfigEntryTable, destination: &str) -> Vec<Intention> {
    let names = [destination].into_iter().chain((destination != WILDCARD).then_some(WILDCARD));
    let entries = names.filter_map(|name| entries.get(SERVICE_INTENTIONS, name));
    entries.flat_map(|entry| of_entry(entry)).collect()
}

fn of_entry(entry: &ConfigEntry) -> Vec<Intention> {
    let parsed = ServiceIntentions::from_stored(&entry.definition.name, &entry.definition.body);
    parsed.intentions(entry.create_index, entry.modify_index).collect()
}

fn read_permission(intention: &Intention) -> Permission<'_> {
    Permission::exact(Resource::Intention, Access::Read, &intention.destination_name)
}

fn roots(ca: &MeshCa, index: u64) -> Result<Value, RpcError> {
    let bundle = &ca.bundle;
    let encode = |root: &CaRoot| -> Result<RootCertificate, RpcError> {
        let details = CertificateDetails::from_pem(&root.certificate)
            .map_err(|error| RpcError::Failed(error.to_string()))?;
        let is_active = root.id == bundle.active.id;
        let chain = bundle.cross_signed.iter().chain([&ca.intermediate.certificate]);
        let serial = details.serial.split(':').filter_map(|byte| u8::from_str_radix(byte, 16).ok());
        Ok(RootCertificate {
            id: root.id.clone(),
            serial_number: serial.fold(0_u32, |number, byte| number << 8 | u32::from(byte)).into(),
            name: details.common_name,
            signing_key_id: details.key_id,
            external_trust_domain: bundle.trust_domain.trim_end_matches(".consul").to_owned(),
            not_before: Timestamp::of(details.not_before),
            not_after: root.validity.expires,
            root_cert: root.certificate.to_string(),
            intermediate_certs: is_active.then(|| chain.map(ToString::to_string).collect()),
            active: is_active,
            private_key_type: details.key.0.to_owned(),
            private_key_bits: details.key.1,
            create_index: index,
            modify_index: index,
        })
    };

    Ok(json!(RootList {
        active_root_id: bundle.active.id.clone(),
        trust_domain: bundle.trust_domain.clone(),
        roots: bundle.roots().map(encode).collect::<Result<_, _>>()?,
    }))
}

fn configuration(ca: &MeshCa, index: u64) -> Value {
    let lifetimes = ca.bundle.lifetimes;
    let mut config = json!({
        "IntermediateCertTTL": duration::format(lifetimes.intermediate),
        "LeafCertTTL": duration::format(lifetimes.leaf),
        "RootCertTTL": duration::format(lifetimes.root),
    });
    ca.bundle.unused_settings.iter().for_each(|(name, value)| config[name] = value.clone());
    if ca.bundle.is_external {
        config["RootCert"] = json!(ca.bundle.active.certificate);
    }

    json!({
        "Provider": PROVIDER,
        "Config": config,
        "State": null,
        "ForceWithoutCrossSigning": false,
        "CreateIndex": index,
        "ModifyIndex": index,
    })
}

fn status(ca: &MeshCa, home: &Datacenter) -> Result<Value, RpcError> {
    let MeshCa { bundle, root_key, intermediate } = ca;
    let encode = |root: &CaRoot| -> Result<Root, RpcError> {
        let details = CertificateDetails::from_pem(&root.certificate)
            .map_err(|error| RpcError::Failed(error.to_string()))?;
        let retired = bundle.retired.iter().find(|retired| retired.root.id == root.id);
        Ok(Root {
            id: root.id.clone(),
            name: details.common_name,
            active: retired.is_none(),
            not_before: Timestamp::of(details.not_before),
            not_after: root.validity.expires,
            trusted_until: retired.and_then(|retired| retired.trusted_until),
        })
    };
    Ok(json!(CaStatus {
        datacenter: home.to_string(),
        trust_domain: bundle.trust_domain.clone(),
        active_root_id: bundle.active.id.clone(),
        is_external: bundle.is_external,
        has_root_key: root_key.is_some(),
        roots: bundle.roots().map(encode).collect::<Result<_, _>>()?,
        intermediate: Some(Intermediate {
            root_id: bundle.active.id.clone(),
            not_before: intermediate.validity.issued,
            not_after: intermediate.validity.expires,
            renew_at: intermediate.validity.renewal_time(),
        }),
    }))
}

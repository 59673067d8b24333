//! The keys, certificates and tokens of a federation, and how they follow its inventory.
//!
//! A secret stays until the operator asks for a renewal or a removal, or changes the machine that it
//! belongs to. All certificates of a datacenter expire together at 00:00 UTC, also those that are added
//! later. This module only changes values in memory, so an error leaves all files as they were.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, bail, ensure};
use api::acl_record::sha256_hex;
use certs::{
    ca::{Authority, CertificateSubject, CertificateValidity, San},
    identity::{CONSUL_DOMAIN, Identity},
};
use cli::keygen;
use serde::{Deserialize, Serialize};
use time::Date;
use topology::{Datacenter, NodeName};
use uuid::Uuid;

use super::{
    authorities::{Authorities, CertifiedKey, ReplacementStep},
    expiry::ExpirySchedule,
    inventory::{Agent, Inventory},
};

/// No agent can have this name, because it has an upper-case letter.
pub(super) const METRICS_HOLDER: &str = "Prometheus";

time::serde::format_description!(iso_date, Date, "[year]-[month]-[day]");

/// Unknown fields are rejected, because saving would drop the secrets of a later version.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Secrets {
    pub revision: SecretsRevision,
    pub authorities: Authorities,
    pub metrics_token: TokenIds,
    pub datacenters: BTreeMap<Datacenter, DatacenterSecrets>,
    pub agents: BTreeMap<String, AgentSecrets>,
    /// The holders of removed and replaced tokens, by accessor ID. They stay listed, because the
    /// restore of a snapshot can bring a deleted token back.
    pub removed: BTreeMap<Uuid, String>,
    /// The tokens for the user's files are derived from this value, which is in no bundle. So an edit
    /// of such a file does not change the secrets.
    #[serde(default)]
    token_seed: Uuid,
    #[serde(default)]
    pub revoked: Vec<IssuedSerial>,
    /// The signed lists of the revoked certificates, as PEM.
    #[serde(default)]
    pub revocation_lists: String,
}

/// Reveals an outdated copy of the secrets, and the secrets of another federation.
#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(super) struct SecretsRevision {
    pub federation: Uuid,
    /// Increases with every change.
    pub number: u64,
    /// Random, so that two different changes of the same secrets differ.
    #[serde(default)]
    pub id: Uuid,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct DatacenterSecrets {
    /// The first key. Client agents keep it in their bundles, and get later ones from their servers.
    pub gossip_key: String,
    #[serde(with = "iso_date")]
    pub expires: Date,
    /// `None` until the first eviction.
    pub evictions: Option<Evictions>,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Evictions {
    /// A key that none of the agents knows.
    pub gossip_key: String,
    pub agents: Vec<Agent>,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct AgentSecrets {
    issued_for: Agent,
    pub tls: CertifiedKey,
    pub token: TokenIds,
    /// The replaced certificates, which a thief may have, too.
    #[serde(default)]
    earlier: Vec<IssuedSerial>,
}

/// Identifies a certificate for as long as it may have to be revoked.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct IssuedSerial {
    /// The name of the bundle.
    pub holder: String,
    serial: String,
    #[serde(with = "iso_date")]
    pub expires: Date,
}

#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(super) struct TokenIds {
    pub accessor: Uuid,
    pub secret: Uuid,
}

/// The secrets that the operator has asked to replace.
#[derive(Default, PartialEq)]
pub(super) struct Renewal {
    pub datacenters: Vec<Datacenter>,
    /// Names of agents, or [`METRICS_HOLDER`].
    pub tokens: Vec<String>,
    /// Names of agents that stay in the inventory, but get all their secrets anew.
    pub evicted: Vec<String>,
    pub ca_step: Option<ReplacementStep>,
}

impl Secrets {
    pub(super) fn create(today: Date) -> anyhow::Result<Self> {
        Ok(Self {
            revision: SecretsRevision { federation: Uuid::new_v4(), number: 0, id: Uuid::nil() },
            authorities: Authorities::create(today)?,
            metrics_token: TokenIds::generate(),
            datacenters: BTreeMap::new(),
            agents: BTreeMap::new(),
            removed: BTreeMap::new(),
            token_seed: Uuid::nil(),
            revoked: Vec::new(),
            revocation_lists: String::new(),
        })
    }

    /// Tells whether exactly the agents of the inventory have secrets.
    pub(super) fn matches(&self, inventory: &Inventory) -> bool {
        self.agents.len() == inventory.agents.len()
            && inventory.agents.iter().all(|agent| self.is_issued(agent))
    }

    fn is_issued(&self, agent: &Agent) -> bool {
        self.agents.get(&agent.name).is_some_and(|stored| stored.issued_for == *agent)
    }

    /// Returns the names of the agents that the inventory no longer lists. An agent that needs other
    /// permissions, for example in another datacenter, counts as removed and added.
    pub(super) fn unlisted(&self, inventory: &Inventory) -> Vec<String> {
        let listed: BTreeMap<_, _> =
            inventory.agents.iter().map(|agent| (&agent.name, agent)).collect();
        let is_listed =
            |old: &Agent| listed.get(&old.name).is_some_and(|new| can_keep_token(old, new));
        let agents = self.agents.values().map(|stored| &stored.issued_for);
        agents.filter(|old| !is_listed(old)).map(|old| old.name.clone()).collect()
    }

    /// Returns the agents of these secrets whose certificates `later` has revoked.
    pub(super) fn evicted_in<'a>(&'a self, later: &'a Self) -> impl Iterator<Item = &'a Agent> {
        let is_revoked = |stored: &&AgentSecrets| {
            stored
                .serials()
                .is_ok_and(|serials| serials.iter().any(|own| later.revoked.contains(own)))
        };
        self.agents.values().filter(is_revoked).map(|stored| &stored.issued_for)
    }

    /// Returns the secrets for this inventory.
    pub(super) fn updated(
        &self,
        inventory: &Inventory,
        renewal: &Renewal,
        today: Date,
    ) -> anyhow::Result<Self> {
        let mut next = self.clone();
        next.datacenters.retain(|dc, _| inventory.datacenters.contains(dc));
        if next.token_seed.is_nil() {
            next.token_seed = Uuid::new_v4();
        }
        let evicted = self.unlisted(inventory).into_iter().chain(renewal.evicted.iter().cloned());
        for name in BTreeSet::from_iter(evicted) {
            next.evict(name)?;
        }

        if let Some(step) = renewal.ca_step {
            next.authorities.apply(step, today)?;
        }
        let ca = next.authorities.signing()?;
        let has_new_ca = ca.certificate_pem() != self.authorities.signing()?.certificate_pem();
        let is_renewed = |dc| has_new_ca || renewal.datacenters.contains(dc);

        let ca_expires = next.authorities.expires()?;
        let schedule =
            ExpirySchedule { today, ca_expires, datacenter_count: inventory.datacenters.len() };
        for dc in &inventory.datacenters {
            if is_renewed(dc) || !next.datacenters.contains_key(dc) {
                next.schedule(dc, &schedule)?;
            }
        }
        for agent in &inventory.agents {
            if is_renewed(&agent.dc) || !next.is_issued(agent) {
                next.issue(agent, &ca, today)?;
            }
        }
        for holder in &renewal.tokens {
            next.replace_token(holder)?;
        }

        if next.revoked != self.revoked || next.authorities != self.authorities {
            next.sign_revocation_lists(today)?;
        }

        if next != *self {
            next.revision.number += 1;
            next.revision.id = Uuid::new_v4();
        }
        Ok(next)
    }

    /// Returns the token of an agent for one purpose. It changes whenever the agent's own token does.
    pub(super) fn derived_token(&self, agent: &Agent, purpose: &str) -> TokenIds {
        let own = self.agents[&agent.name].token.accessor;
        let derive = |part: &str| {
            let hash = sha256_hex(format!("{} {own} {purpose} {part}", self.token_seed).as_bytes());
            Uuid::parse_str(&hash[..32]).expect("32 hexadecimal digits are a UUID")
        };
        TokenIds { accessor: derive("accessor"), secret: derive("secret") }
    }

    /// Makes everything invalid that the bundle of an agent contains.
    fn evict(&mut self, name: String) -> anyhow::Result<()> {
        let stored = self.agents.remove(&name).with_context(|| {
            format!("cannot evict {name:?}: use the name of a bundle, such as dc1-web1 or dc1-pool-batch")
        })?;
        self.removed.insert(stored.token.accessor, name);
        self.revoked.extend(stored.serials()?);

        if let Some(dc) = self.datacenters.get_mut(&stored.issued_for.dc) {
            let mut agents = dc.evictions.take().map(|earlier| earlier.agents).unwrap_or_default();
            agents.retain(|agent| agent.name != stored.issued_for.name);
            agents.push(stored.issued_for);
            dc.evictions = Some(Evictions { gossip_key: keygen::generate()?, agents });
        }
        Ok(())
    }

    fn sign_revocation_lists(&mut self, today: Date) -> anyhow::Result<()> {
        self.revoked.retain(|issued| issued.expires >= today);
        let serials = Vec::from_iter(self.revoked.iter().map(|issued| issued.serial.as_str()));
        self.revocation_lists = if serials.is_empty() {
            String::new()
        } else {
            self.authorities.revocation_lists(&serials, self.revision.number, today)?
        };
        Ok(())
    }

    fn replace_token(&mut self, holder: &str) -> anyhow::Result<()> {
        let token = match self.agents.get_mut(holder) {
            Some(stored) => &mut stored.token,
            None if holder.eq_ignore_ascii_case(METRICS_HOLDER) => &mut self.metrics_token,
            None => bail!("{holder:?} has no token: use the name of a bundle, or {METRICS_HOLDER}"),
        };
        self.removed.insert(token.accessor, holder.to_owned());
        *token = TokenIds::generate();
        Ok(())
    }

    fn schedule(&mut self, dc: &Datacenter, schedule: &ExpirySchedule) -> anyhow::Result<()> {
        let current = self.datacenters.remove(dc);
        let others: Vec<_> = self.datacenters.values().map(|other| other.expires).collect();
        let chosen = schedule.choose(current.as_ref().map(|stored| stored.expires), &others);
        let expires = chosen.with_context(|| {
            format!(
                "cannot issue certificates for {dc}: the CA is only valid until {}. Replace it with -replace-ca={}",
                schedule.ca_expires,
                self.authorities.next_step()
            )
        })?;

        let renewed = match current {
            Some(stored) => DatacenterSecrets { expires, ..stored },
            None => DatacenterSecrets { gossip_key: keygen::generate()?, expires, evictions: None },
        };
        self.datacenters.insert(dc.clone(), renewed);
        Ok(())
    }

    fn issue(&mut self, agent: &Agent, ca: &Authority, today: Date) -> anyhow::Result<()> {
        let Agent { name, dc, role, .. } = agent;
        let expires = self.datacenters[dc].expires;
        ensure!(
            expires > today,
            "cannot issue a certificate for {name}: {dc} expired on {expires}. Add -renew={dc}"
        );

        let node = agent.address().map(|_| NodeName::new(name)).transpose()?;
        let subject = CertificateSubject {
            identity: Identity::new(dc.clone(), *role, node),
            domain: CONSUL_DOMAIN.to_owned(),
            sans: agent.address().map(San::Ip).into_iter().collect(),
        };
        let days = u32::try_from((expires - today).whole_days())?;
        let issued = ca.issue(&subject.with_local_names(), today.midnight().assume_utc(), days)?;

        let tls = CertifiedKey { certificate: issued.certificate_pem, key: issued.key_pem };
        let (token, mut earlier) = match self.agents.get(name) {
            Some(stored) => (stored.token, stored.serials()?),
            None => (TokenIds::generate(), Vec::new()),
        };
        earlier.retain(|issued| issued.expires >= today);
        let renewed = AgentSecrets { issued_for: agent.clone(), tls, token, earlier };
        self.agents.insert(name.clone(), renewed);
        Ok(())
    }
}

impl SecretsRevision {
    pub(super) fn is_later_than(self, other: Self) -> bool {
        self.federation == other.federation && self.number > other.number
    }
}

impl AgentSecrets {
    /// Returns the earlier certificates and the current one.
    fn serials(&self) -> anyhow::Result<Vec<IssuedSerial>> {
        let CertificateValidity { serial, not_after, .. } =
            CertificateValidity::from_pem(&self.tls.certificate)?;
        let holder = self.issued_for.name.clone();
        Ok([&self.earlier[..], &[IssuedSerial { holder, serial, expires: not_after.date() }]]
            .concat())
    }
}

impl TokenIds {
    fn generate() -> Self {
        Self { accessor: Uuid::new_v4(), secret: Uuid::new_v4() }
    }
}

/// The token of a machine depends on neither its address nor its role.
fn can_keep_token(old: &Agent, new: &Agent) -> bool {
    let are_machines = old.address().is_some() && new.address().is_some();
    old == new || (are_machines && old.dc == new.dc)
}

//! Decides how the certificate authority changes. Functions of its record and the time; only the keys
//! are random.
//!
//! - Every certificate is replaced when half of its life is over, or earlier.
//! - A new root is cross-signed by the old one, which stays trusted until its leaves have expired.
//!   So each proxy accepts each other one, whichever roots and leaves they have received so far.
//! - A datacenter changes its root and its intermediate together.
//! - A promoted primary has no root key. When it needs one, it creates a root and cross-signs it with
//!   its intermediate.
//! - The primary keeps trusting the roots that other datacenters still use, also if it has lost them.
//! - A primary that was started from old data replaces a root that other datacenters have seen replaced.

use std::time::Duration;

use api::{
    acl_record::Timestamp,
    catalog::Text,
    mesh_ca::{
        CaConfiguration, CaLifetimes, CaRoot, ExternalRoot, Intermediate, MeshCa, RetiredRoot,
        TrustBundle, Validity,
    },
    rpc::{
        RpcError,
        acl::Confidential,
        mesh::{IntermediateGrant, IntermediateRequest, LeafGrant, LeafRequest},
    },
};
use certs::{
    error::CertError,
    mesh::{
        authority::{
            CertificateDetails, MeshAuthority, MeshKey,
            constraints::{check_path_len, check_trust_domain, permitted_host_names},
            verify_leaf,
        },
        identity::ServiceIdentity,
    },
};
use time::OffsetDateTime;
use topology::Datacenter;
use tracing::warn;

/// Maximum number of DNS names in a leaf. TLS libraries limit a chain to 64 KiB.
const HOST_NAMES_MAX: usize = 200;

/// Maximum number of retired roots. Proxies receive them all.
const RETIRED_MAX: usize = 32;

/// Maximum number of cross-signed certificates in a chain. WebPKI follows six certificates between
/// the leaf and the root.
const CROSS_SIGNED_MAX: usize = 4;

#[derive(Debug, thiserror::Error)]
pub enum CaError {
    #[error(transparent)]
    Certificate(#[from] CertError),
    #[error("invalid RootCert or PrivateKey: {0}")]
    InvalidRoot(CertError),
    #[error(
        "this datacenter does not have the key of the external root: set RootCert and PrivateKey \
         with `causeway connect ca set-config`"
    )]
    NoRootKey,
    #[error("PrivateKey is required together with a new RootCert")]
    MissingKey,
    #[error(
        "the current root cannot cross-sign the new one: {0}; with ForceWithoutCrossSigning, \
         connections fail until all proxies have the new root"
    )]
    CrossSigning(CertError),
    #[error(
        "{RETIRED_MAX} former roots are still trusted: retry when their certificates have expired"
    )]
    TooManyRoots,
    #[error("ClusterID cannot be changed: the trust domain is {0}")]
    OtherTrustDomain(Text),
}

/// The datacenter that changes its authority, and the time.
#[derive(Debug, Clone, Copy)]
pub struct CaContext<'a> {
    pub dc: &'a Datacenter,
    pub now: OffsetDateTime,
}

/// What another datacenter than the primary does with the primary's bundle.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FollowStep {
    Nothing,
    Store(Box<MeshCa>),
    RequestIntermediate,
}

/// Creates an authority. `known` is what other datacenters have, if this one was rebuilt.
pub fn create(
    config: &CaConfiguration,
    new_trust_domain: &str,
    known: &[TrustBundle],
    cx: CaContext<'_>,
) -> Result<MeshCa, CaError> {
    let new_trust_domain = config.trust_domain.as_deref().unwrap_or(new_trust_domain);
    let trust_domain = known.first().map_or(new_trust_domain, |it| &it.trust_domain);
    let lifetimes = known.first().map_or(config.lifetimes, |it| it.lifetimes);
    let root = new_root(config.external.as_ref(), trust_domain, lifetimes, cx)?;
    let mut bundle = TrustBundle {
        trust_domain: trust_domain.into(),
        primary: cx.dc.clone(),
        active: describe_root(&root, cx)?,
        retired: Vec::new(),
        cross_signed: Vec::new(),
        revoked: Vec::new(),
        is_external: config.external.is_some(),
        lifetimes,
        unused_settings: config.unused_settings.clone(),
    };
    known.iter().for_each(|known| keep_trusting(&mut bundle, known, cx));
    with_root(bundle, &root, cx)
}

/// Applies a configuration. Another root than the active one replaces it. Without any, a generated
/// root stays, and an external one is replaced by a generated one.
pub fn configure(
    ca: &MeshCa,
    config: &CaConfiguration,
    cx: CaContext<'_>,
) -> Result<MeshCa, CaError> {
    if config.trust_domain.as_ref().is_some_and(|it| *it != ca.bundle.trust_domain) {
        return Err(CaError::OtherTrustDomain(ca.bundle.trust_domain.clone()));
    }
    let mut ca = ca.clone();
    ca.bundle.lifetimes = config.lifetimes;
    ca.bundle.unused_settings.clone_from(&config.unused_settings);
    let configured = match &config.external {
        None if !ca.bundle.is_external => Ok(ca),
        Some(external) if is_active(&ca, external)? => match external.key {
            None => Ok(ca),
            Some(_) => with_root(ca.bundle, &load_external(external)?, cx),
        },
        _ => rotate(&ca, config, cx),
    };
    if config.force { configured.map(without_former_roots) } else { configured }
}

fn without_former_roots(mut ca: MeshCa) -> MeshCa {
    let TrustBundle { retired, cross_signed, revoked, .. } = &mut ca.bundle;
    revoked.splice(..0, retired.drain(..).map(|retired| retired.root.id));
    revoked.truncate(2 * RETIRED_MAX);
    cross_signed.clear();
    ca
}

/// Replaces the root by a generated one.
pub fn rotate_generated(ca: &MeshCa, cx: CaContext<'_>) -> Result<MeshCa, CaError> {
    rotate(ca, &CaConfiguration { force: true, ..CaConfiguration::default() }, cx)
}

/// Renews what is due in the primary datacenter, and forgets roots that are no longer in use.
pub fn maintain(ca: &MeshCa, cx: CaContext<'_>) -> Result<MeshCa, CaError> {
    let mut ca = ca.clone();
    ca.bundle.primary = cx.dc.clone();
    let now = Timestamp::of(cx.now);
    let until = trusted_until(&ca.bundle, cx);
    ca.bundle.retired.retain_mut(|retired| *retired.trusted_until.get_or_insert(until) > now);
    if ca.bundle.retired.is_empty() {
        ca.bundle.cross_signed.clear();
    }
    if !ca.bundle.is_external && ca.bundle.active.validity.renewal_time() <= now {
        return rotate_generated(&ca, cx);
    }
    if !is_intermediate_due(&ca, cx) {
        return Ok(ca);
    }
    let (ca, root) = with_root_key(&ca, cx)?;
    with_root(ca.bundle, &root, cx)
}

/// Signs the intermediate of another datacenter. Also returns the authority, which may have changed.
pub fn sign_intermediate(
    ca: &MeshCa,
    request: &IntermediateRequest,
    cx: CaContext<'_>,
) -> Result<(MeshCa, IntermediateGrant), CaError> {
    let merged = request.bundle.as_ref().map(|known| merge(ca, known, cx)).transpose()?;
    let (ca, root) = with_root_key(merged.as_ref().unwrap_or(ca), cx)?;
    let for_sender = CaContext { dc: &request.dc, ..cx };
    let grant = grant(ca.bundle.clone(), &root, &request.public_key, for_sender)?;
    Ok((ca, grant))
}

/// Adds what another datacenter knows: the roots that it trusts, and those that it has seen revoked.
fn merge(ca: &MeshCa, known: &TrustBundle, cx: CaContext<'_>) -> Result<MeshCa, CaError> {
    let own = &ca.bundle;
    let missed = Vec::from_iter(missed_revocations(own, known));
    let is_retired = known.trusts(&own.active.id) && !own.trusts(&known.active.id);
    let is_replaced = missed.contains(&own.active.id) || (is_retired && !own.is_external);
    let mut ca = if is_replaced { rotate_generated(ca, cx)? } else { ca.clone() };
    ca.bundle.retired.retain(|retired| !missed.contains(&retired.root.id));
    ca.bundle.revoked.extend(missed);
    keep_trusting(&mut ca.bundle, known, cx);
    Ok(ca)
}

/// Returns the roots that `bundle` trusts, because it does not know that they were revoked.
fn missed_revocations(bundle: &TrustBundle, known: &TrustBundle) -> impl Iterator<Item = Text> {
    // An operator can configure a revoked root again.
    let revoked = known.revoked.iter().filter(|id| !known.trusts(id));
    revoked.filter(|id| bundle.trusts(id) && !bundle.revoked.contains(id)).cloned()
}

/// Decides how to follow the bundle of the primary datacenter.
pub fn follow(own: Option<&MeshCa>, primary: &TrustBundle, cx: CaContext<'_>) -> FollowStep {
    let Some(own) = own.filter(|own| own.bundle.active.id == primary.active.id) else {
        return FollowStep::RequestIntermediate;
    };
    if missed_revocations(primary, &own.bundle).next().is_some() {
        return FollowStep::RequestIntermediate;
    }
    if own.bundle != *primary {
        return FollowStep::Store(Box::new(MeshCa { bundle: primary.clone(), ..own.clone() }));
    }
    if is_intermediate_due(own, cx) { FollowStep::RequestIntermediate } else { FollowStep::Nothing }
}

/// Returns the authority with an intermediate for `key`. A former primary keeps the key of its root
/// while that is the active one.
pub fn with_grant(own: Option<&MeshCa>, grant: IntermediateGrant, key: &MeshKey) -> MeshCa {
    let IntermediateGrant { bundle, certificate, validity } = grant;
    let own = own.filter(|own| own.bundle.active.id == bundle.active.id);
    let key = Confidential(key.private_pem.as_str().into());
    MeshCa {
        root_key: own.and_then(|own| own.root_key.clone()),
        bundle,
        intermediate: Intermediate { certificate, key, validity },
    }
}

/// `host_names` are those of an ingress gateway.
pub fn sign_leaf(
    ca: &MeshCa,
    request: &LeafRequest,
    host_names: Vec<String>,
    now: OffsetDateTime,
) -> Result<LeafGrant, CaError> {
    let MeshCa { bundle, intermediate, .. } = ca;
    let identity = ServiceIdentity {
        trust_domain: bundle.trust_domain.to_string(),
        dc: request.dc.clone(),
        service: request.service.to_string(),
    };
    let signer = MeshAuthority::load(&intermediate.certificate, &intermediate.key.0)?;
    // A single name that the root does not permit would make the leaf invalid for the mesh, too.
    let mut names = permitted_host_names(&bundle.active.certificate, &host_names)?;
    names.truncate(HOST_NAMES_MAX);
    if names.len() < host_names.len() {
        warn!(
            gateway = %request.service,
            missing = host_names.len() - names.len(),
            "the leaf lacks host names: the root does not permit them, or there are more than {HOST_NAMES_MAX}"
        );
    }
    let leaf = signer.sign_leaf_for_hosts(
        &request.public_key,
        &identity,
        &names,
        now,
        bundle.lifetimes.leaf,
    )?;
    Ok(LeafGrant {
        validity: validity(&leaf, now)?,
        chain: format!("{leaf}{}{}", intermediate.certificate, bundle.cross_signed.concat()).into(),
        uri: identity.to_string().into(),
        root_id: bundle.active.id.clone(),
        host_names,
    })
}

/// An intermediate that expires with its root cannot be extended.
fn is_intermediate_due(ca: &MeshCa, cx: CaContext<'_>) -> bool {
    let validity = &ca.intermediate.validity;
    validity.renewal_time() <= Timestamp::of(cx.now)
        && validity.expires < ca.bundle.active.validity.expires
}

fn rotate(ca: &MeshCa, config: &CaConfiguration, cx: CaContext<'_>) -> Result<MeshCa, CaError> {
    let old = &ca.bundle;
    if old.retired.len() >= RETIRED_MAX {
        return Err(CaError::TooManyRoots);
    }
    let root = new_root(config.external.as_ref(), &old.trust_domain, old.lifetimes, cx)?;
    let cross_signed = match cross_sign(ca, &root, cx) {
        Ok(chain) => chain,
        Err(_) if config.force => Vec::new(),
        Err(error) => return Err(CaError::CrossSigning(error)),
    };
    let active = describe_root(&root, cx)?;
    let is_external = config.external.is_some();
    let retired = old.retired.iter().filter(|it| it.root.id != active.id).cloned().collect();
    let mut bundle = TrustBundle { active, retired, cross_signed, is_external, ..old.clone() };
    keep_trusting(&mut bundle, old, cx);
    with_root(bundle, &root, cx)
}

/// Returns the certificates that lead from a new root to the current one, and on to earlier ones.
fn cross_sign(
    ca: &MeshCa,
    root: &MeshAuthority,
    cx: CaContext<'_>,
) -> Result<Vec<Text>, CertError> {
    let MeshCa { bundle, root_key, intermediate } = ca;
    let (certificate, key) = match root_key {
        Some(key) => (&bundle.active.certificate, key),
        None => (&intermediate.certificate, &intermediate.key),
    };
    let signer = MeshAuthority::load(certificate, &key.0)?;
    let signed = signer.cross_sign(root.certificate_pem(), &bundle.trust_domain, cx.now)?;
    let mut chain = vec![Text::from(signed)];
    chain.extend(root_key.is_none().then(|| certificate.clone()));
    // The intermediate of the new root follows them.
    check_path_len(&bundle.active.certificate, chain.len() + 1)?;
    chain.extend(bundle.cross_signed.iter().cloned());
    chain.truncate(CROSS_SIGNED_MAX);
    Ok(chain)
}

/// Adds the roots of another bundle. Its active one may have signed leaves until now.
fn keep_trusting(bundle: &mut TrustBundle, other: &TrustBundle, cx: CaContext<'_>) {
    let until = Some(trusted_until(other, cx).max(trusted_until(bundle, cx)));
    let active = RetiredRoot { root: other.active.clone(), trusted_until: until };
    for retired in [&active].into_iter().chain(&other.retired) {
        let is_over = bundle.revoked.contains(&retired.root.id)
            || retired.trusted_until.is_some_and(|until| until <= Timestamp::of(cx.now));
        if is_over || retired.root.id == bundle.active.id {
            continue;
        }
        match bundle.retired.iter_mut().find(|known| known.root.id == retired.root.id) {
            Some(known) => known.trusted_until = known.trusted_until.max(retired.trusted_until),
            None => bundle.retired.push(retired.clone()),
        }
    }
}

/// Returns until when a root is trusted that is retired now: twice the life of a leaf, as in Consul.
fn trusted_until(bundle: &TrustBundle, cx: CaContext<'_>) -> Timestamp {
    Timestamp::of(cx.now + bundle.lifetimes.leaf * 2)
}

/// Returns the authority with its root, which is a new one if the key is in another datacenter.
fn with_root_key(ca: &MeshCa, cx: CaContext<'_>) -> Result<(MeshCa, MeshAuthority), CaError> {
    match &ca.root_key {
        Some(key) => Ok((ca.clone(), MeshAuthority::load(&ca.bundle.active.certificate, &key.0)?)),
        None if ca.bundle.is_external => Err(CaError::NoRootKey),
        None => with_root_key(&rotate_generated(ca, cx)?, cx),
    }
}

/// Returns the authority with the key of its root and a new intermediate. Fails if its leaves would be
/// rejected, which is possible with an external root.
fn with_root(
    bundle: TrustBundle,
    root: &MeshAuthority,
    cx: CaContext<'_>,
) -> Result<MeshCa, CaError> {
    let key = MeshKey::generate()?;
    let ca = with_grant(None, grant(bundle, root, &key.public_der, cx)?, &key);
    let public_key = key.public_der.into();
    let request = LeafRequest { service: "test".into(), dc: cx.dc.clone(), public_key };
    let leaf = sign_leaf(&ca, &request, Vec::new(), cx.now)?;
    verify_leaf(&leaf.chain, root.certificate_pem(), cx.now).map_err(CaError::InvalidRoot)?;
    Ok(MeshCa { root_key: Some(Confidential(root.key_pem().into())), ..ca })
}

fn grant(
    bundle: TrustBundle,
    root: &MeshAuthority,
    public_key: &[u8],
    CaContext { dc, now }: CaContext<'_>,
) -> Result<IntermediateGrant, CertError> {
    let ttl: Duration = bundle.lifetimes.intermediate;
    let certificate = root.sign_intermediate(public_key, (&bundle.trust_domain, dc), now, ttl)?;
    let validity = validity(&certificate, now)?;
    Ok(IntermediateGrant { bundle, certificate: certificate.into(), validity })
}

fn new_root(
    external: Option<&ExternalRoot>,
    trust_domain: &str,
    lifetimes: CaLifetimes,
    cx: CaContext<'_>,
) -> Result<MeshAuthority, CaError> {
    match external {
        Some(external) => {
            let root = load_external(external)?;
            check_trust_domain(root.certificate_pem(), trust_domain)
                .map_err(CaError::InvalidRoot)?;
            Ok(root)
        }
        None => Ok(MeshAuthority::create_root(trust_domain, cx.now, lifetimes.root)?),
    }
}

/// Loads and checks a root that an operator has provided.
pub fn load_external(external: &ExternalRoot) -> Result<MeshAuthority, CaError> {
    let key = external.key.as_ref().ok_or(CaError::MissingKey)?;
    let root = MeshAuthority::load(&external.certificate, &key.0).map_err(CaError::InvalidRoot)?;
    root.check_root().map_err(CaError::InvalidRoot)?;
    Ok(root)
}

fn is_active(ca: &MeshCa, external: &ExternalRoot) -> Result<bool, CaError> {
    let details = CertificateDetails::from_pem(&external.certificate);
    Ok(details.map_err(CaError::InvalidRoot)?.fingerprint == *ca.bundle.active.id)
}

fn describe_root(root: &MeshAuthority, cx: CaContext<'_>) -> Result<CaRoot, CertError> {
    let certificate = root.certificate_pem();
    Ok(CaRoot {
        id: CertificateDetails::from_pem(certificate)?.fingerprint.into(),
        certificate: certificate.into(),
        validity: validity(certificate, cx.now)?,
    })
}

fn validity(certificate: &str, now: OffsetDateTime) -> Result<Validity, CertError> {
    let expires = Timestamp::of(CertificateDetails::from_pem(certificate)?.not_after);
    Ok(Validity { issued: Timestamp::of(now), expires })
}

impl From<CaError> for RpcError {
    fn from(error: CaError) -> Self {
        match error {
            CaError::InvalidRoot(_)
            | CaError::MissingKey
            | CaError::CrossSigning(_)
            | CaError::OtherTrustDomain(_)
            | CaError::TooManyRoots => RpcError::Bad(error.to_string()),
            CaError::Certificate(_) | CaError::NoRootKey => RpcError::Failed(error.to_string()),
        }
    }
}

#[cfg(test)]
mod tests;

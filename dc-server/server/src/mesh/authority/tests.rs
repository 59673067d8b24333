//! Rotations, promotions and rebuilds keep proxies trusting each other.

use super::*;

mod simulation;

const DOMAIN: &str = "test.consul";
const HOUR: Duration = Duration::from_hours(1);

fn start() -> OffsetDateTime {
    OffsetDateTime::from_unix_timestamp(1_800_000_000).unwrap()
}

fn dc(number: usize) -> Datacenter {
    Datacenter::new(format!("dc{}", number + 1)).unwrap()
}

fn at(dc: &Datacenter, now: OffsetDateTime) -> CaContext<'_> {
    CaContext { dc, now }
}

fn created(config: &CaConfiguration) -> MeshCa {
    create(config, DOMAIN, &[], at(&dc(0), start())).unwrap()
}

/// Lets a datacenter follow the primary, like one round of its leader.
fn synchronize(
    own: Option<&MeshCa>,
    primary: &mut MeshCa,
    (own_dc, primary_dc): (&Datacenter, &Datacenter),
    now: OffsetDateTime,
) -> MeshCa {
    match follow(own, &primary.bundle, at(own_dc, now)) {
        FollowStep::Nothing => own.unwrap().clone(),
        FollowStep::Store(ca) => *ca,
        FollowStep::RequestIntermediate => {
            let key = MeshKey::generate().unwrap();
            let public_key = key.public_der.clone().into();
            let bundle = own.map(|it| it.bundle.clone());
            let request = IntermediateRequest { dc: own_dc.clone(), public_key, bundle };
            let (changed, grant) =
                sign_intermediate(primary, &request, at(primary_dc, now)).unwrap();
            *primary = changed;
            with_grant(own, grant, &key)
        }
    }
}

fn secondary_of(primary: &mut MeshCa) -> MeshCa {
    synchronize(None, primary, (&dc(1), &dc(0)), start())
}

fn leaf(ca: &MeshCa, now: OffsetDateTime) -> LeafGrant {
    let public_key = MeshKey::generate().unwrap().public_der.into();
    sign_leaf(ca, &LeafRequest { service: "web".into(), dc: dc(0), public_key }, Vec::new(), now)
        .unwrap()
}

fn accepts(bundle: &TrustBundle, leaf: &LeafGrant, now: OffsetDateTime) -> bool {
    let roots: String = bundle.roots().map(|root| &*root.certificate).collect();
    verify_leaf(&leaf.chain, &roots, now).is_ok()
}

fn assert_mutual_trust(all: &[&MeshCa]) {
    for (a, issuer) in all.iter().enumerate() {
        for (b, verifier) in all.iter().enumerate() {
            assert!(accepts(&verifier.bundle, &leaf(issuer, start()), start()), "{b} rejects {a}");
        }
    }
}

fn external() -> CaConfiguration {
    let root = MeshAuthority::create_root("other", start(), HOUR * 10_000).unwrap();
    let key = Some(Confidential(root.key_pem().into()));
    let external = Some(ExternalRoot { certificate: root.certificate_pem().into(), key });
    CaConfiguration { external, ..CaConfiguration::default() }
}

#[test]
fn proxies_that_have_missed_rotations_trust_each_other() {
    let home = dc(0);
    let first = created(&CaConfiguration::default());
    let cx = at(&home, start());
    let second = rotate_generated(&first, cx).unwrap();
    let third = configure(&second, &external(), cx).unwrap();
    let fourth = configure(&third, &CaConfiguration::default(), cx).unwrap();
    assert_eq!((third.bundle.is_external, fourth.bundle.is_external), (true, false));
    assert_mutual_trust(&[&first, &second, &third, &fourth]);
}

#[test]
fn a_primary_with_old_data_does_not_bring_a_revoked_root_back() {
    let home = dc(0);
    let stolen = created(&CaConfiguration::default());
    let rotated = rotate_generated(&stolen, at(&home, start())).unwrap();
    let force = CaConfiguration { force: true, ..CaConfiguration::default() };
    let before = secondary_of(&mut configure(&rotated, &force, at(&home, start())).unwrap());
    for mut primary in [stolen.clone(), rotated] {
        let after = synchronize(Some(&before), &mut primary, (&dc(1), &home), start());
        for ca in [&before, &after, &primary] {
            assert!(!accepts(&ca.bundle, &leaf(&stolen, start()), start()));
            assert!(accepts(&ca.bundle, &leaf(&before, start()), start()));
        }
    }
}

#[test]
fn a_replaced_root_is_rejected_after_twice_the_life_of_a_leaf() {
    let home = dc(0);
    let old = created(&CaConfiguration::default());
    let new = rotate_generated(&old, at(&home, start())).unwrap();
    for (hours, is_trusted) in [(143, true), (144, false)] {
        let now = start() + HOUR * hours;
        let maintained = maintain(&new, at(&home, now)).unwrap();
        assert_eq!(accepts(&maintained.bundle, &leaf(&old, now), now), is_trusted);
    }
}

#[test]
fn a_promoted_primary_replaces_the_root_only_when_it_needs_the_key() {
    let mut lost = created(&CaConfiguration::default());
    let before = secondary_of(&mut lost);
    assert_eq!(before.root_key, None);
    let mut promoted = maintain(&before, at(&dc(1), start())).unwrap();
    assert_eq!(promoted.bundle.active, before.bundle.active);
    let new = synchronize(None, &mut promoted, (&dc(2), &dc(1)), start());
    assert_ne!(promoted.bundle.active, before.bundle.active);
    assert_mutual_trust(&[&lost, &promoted, &new]);
}

#[test]
fn an_external_root_is_only_replaced_by_an_operator() {
    let config = external();
    let home = dc(1);
    let promoted = secondary_of(&mut created(&config));
    let late = at(&home, start() + HOUR * 5000);
    assert!(matches!(maintain(&promoted, late), Err(CaError::NoRootKey)));
    let with_key = maintain(&configure(&promoted, &config, late).unwrap(), late).unwrap();
    assert_eq!(with_key.bundle.active, promoted.bundle.active);
    assert!(with_key.intermediate.validity.expires > promoted.intermediate.validity.expires);
}

#[test]
fn a_rebuilt_primary_keeps_trusting_the_other_datacenters() {
    let mut lost = created(&CaConfiguration::default());
    let secondary = secondary_of(&mut lost);
    // The other datacenter answers when the authority is created, or is unreachable until later.
    for known in [vec![secondary.bundle.clone()], Vec::new()] {
        let config = CaConfiguration::default();
        let mut rebuilt = create(&config, "new.consul", &known, at(&dc(0), start())).unwrap();
        let following = synchronize(Some(&secondary), &mut rebuilt, (&dc(1), &dc(0)), start());
        assert_mutual_trust(&[&rebuilt, &following]);
        for ca in [&rebuilt, &following] {
            assert!(accepts(&ca.bundle, &leaf(&secondary, start()), start()));
        }
    }
}

#[test]
fn a_root_with_another_key_changes_nothing() {
    let mut config = external();
    let other = external().external.unwrap();
    config.external.as_mut().unwrap().key = other.key;
    let ca = created(&CaConfiguration::default());
    let error = configure(&ca, &config, at(&dc(0), start())).unwrap_err().to_string();
    assert_eq!(
        error,
        "invalid RootCert or PrivateKey: the private key does not match the certificate"
    );
}

#[test]
fn the_cluster_id_sets_the_trust_domain_once() {
    let config = CaConfiguration { trust_domain: Some("id.consul".into()), ..Default::default() };
    assert!(leaf(&created(&config), start()).uri.starts_with("spiffe://id.consul/"));
    let changed = configure(&created(&CaConfiguration::default()), &config, at(&dc(0), start()));
    assert!(matches!(changed, Err(CaError::OtherTrustDomain(_))));
}

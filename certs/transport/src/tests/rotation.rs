//! Replacing certificates and authorities without interrupting requests.

use std::{fs, time::Duration};

use base64::{Engine, prelude::BASE64_STANDARD};
use certs::{
    ca::CertificateSubject,
    error::CertError,
    store::{
        KeyFiles, ReloadOutcome,
        shared_secret::{SecretKeys, SecretSource, SharedSecrets},
    },
};

use super::nodes::{ECHO, LinkNode, authority, bundle, keys, network, server};
use crate::endpoint::{dial::RENEWAL_DURATION_MAX, path::PeerPath};

#[tokio::test(start_paused = true)]
async fn rotating_an_authority_loses_no_request() {
    let network = network();
    let old = authority();
    let new = authority();
    let a = server("dc1", "a");
    let b = server("dc1", "b");
    let one = LinkNode::start(&network, "10.0.0.1:8300", &a, keys(bundle(&old, &a, &[&old])), 1);
    let two = LinkNode::start(&network, "10.0.0.2:8300", &b, keys(bundle(&old, &b, &[&old])), 2);
    let call = async |body: &[u8]| one.call(&two, ECHO, body).await.unwrap();
    call(b"before").await;
    let stages = [
        (bundle(&old, &a, &[&old, &new]), bundle(&old, &b, &[&old, &new])),
        (bundle(&new, &a, &[&old, &new]), bundle(&old, &b, &[&old, &new])),
        (bundle(&new, &a, &[&old, &new]), bundle(&new, &b, &[&old, &new])),
        (bundle(&new, &a, &[&new]), bundle(&new, &b, &[&new])),
    ];
    for (of_a, of_b) in stages {
        assert_eq!(one.keys.replace(of_a).unwrap(), ReloadOutcome::Changed);
        call(b"one replaced").await;
        assert_eq!(two.keys.replace(of_b).unwrap(), ReloadOutcome::Changed);
        assert_eq!(one.endpoint.open_connections(), 1, "the connection was closed");
        call(b"both replaced").await;
        // New handshakes use the new keys.
        let from = one.endpoint.local_addr();
        let to = two.endpoint.local_addr();
        network.links().cut_one_way(&[from.ip()], &[to.ip()]);
        one.path_when(to, |path| !path.is_up()).await;
        network.links().heal_all();
        one.endpoint.connect(&two.target());
        one.path_when(to, PeerPath::is_up).await;
        call(b"new handshake").await;
        one.endpoint.disconnect(&two.target());
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    // A node that only trusts the old authority is rejected.
    let late = server("dc1", "late");
    let late =
        LinkNode::start(&network, "10.0.0.3:0", &late, keys(bundle(&old, &late, &[&old])), 3);
    assert!(late.call(&two, ECHO, b"").await.is_err());
}

#[tokio::test(start_paused = true)]
async fn changing_the_secret_and_moving_to_an_authority_lose_no_request() {
    let network = network();
    let ca = authority();
    let dir = tempfile::tempdir().unwrap();
    let ca_file = dir.path().join("ca");
    fs::write(&ca_file, ca.certificate_pem()).unwrap();
    let files = |name: &str| {
        let own = bundle(&ca, &server("dc1", name), &[]);
        let file = dir.path().join(name);
        fs::write(&file, own.certificates + &own.key).unwrap();
        KeyFiles { certificate: file.clone(), key: file, authorities: vec![ca_file.clone()] }
    };
    let secret = |name: &str, bytes: &[u8]| {
        let text: String = bytes.iter().map(|it| BASE64_STANDARD.encode([*it; 32]) + ",").collect();
        SecretKeys {
            secrets: SecretSource::Value(SharedSecrets::parse(&text).unwrap()),
            subject: CertificateSubject::new(server("dc1", name)),
            authorities: vec![ca_file.clone()],
            files: None,
        }
    };
    let [one, two, outdated] = [("a", 1), ("b", 2), ("c", 3)].map(|(name, number)| {
        let me = server("dc1", name);
        let keys = keys(bundle(&ca, &me, &[&ca]));
        keys.prepare_secret(secret(name, &[1])).unwrap().commit();
        LinkNode::start(&network, &format!("10.0.0.{number}:8300"), &me, keys, number)
    });
    for step in 0..5 {
        for (name, node) in [("a", &one), ("b", &two)] {
            let prepared = match step {
                0 => node.keys.prepare_secret(secret(name, &[1, 2])),
                1 => node.keys.prepare_secret(secret(name, &[2, 1])),
                2 => node.keys.prepare_secret(secret(name, &[2])),
                3 => node
                    .keys
                    .prepare_secret(SecretKeys { files: Some(files(name)), ..secret(name, &[2]) }),
                _ => node.keys.prepare(files(name)),
            };
            assert_eq!(prepared.unwrap().commit(), ReloadOutcome::Changed);
            for _ in 0..100 {
                one.call(&two, ECHO, b"").await.unwrap();
                tokio::time::sleep(RENEWAL_DURATION_MAX / 100).await;
            }
        }
    }
    assert!(outdated.call(&two, ECHO, b"").await.is_err());
}

#[tokio::test(start_paused = true)]
async fn a_certificate_of_another_node_is_not_loaded() {
    let ca = authority();
    let a = server("dc1", "a");
    let b = server("dc1", "b");
    let keys = keys(bundle(&ca, &a, &[&ca]));
    let error = keys.replace(bundle(&ca, &b, &[&ca])).unwrap_err();
    assert!(matches!(error, CertError::IdentityMismatch { .. }), "{error}");
    assert_eq!(keys.identity(), a);
}

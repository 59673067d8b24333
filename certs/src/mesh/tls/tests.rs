//! Handshakes between services, in memory.

use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};
use topology::Datacenter;

use super::*;
use crate::{
    mesh::authority::{MeshAuthority, MeshKey},
    store::WallClock,
};

const DAY: Duration = Duration::from_hours(24);
const DB: Destination<'_> = Destination { service: "db", dc: "dc1", subset: "" };

fn root() -> MeshAuthority {
    MeshAuthority::create_root("x.consul", WallClock::System.now(), DAY).unwrap()
}

fn service(name: &str, issuer: &MeshAuthority, trusted: &MeshAuthority) -> MeshTls {
    let key = MeshKey::generate().unwrap();
    let dc = Datacenter::new("dc1").unwrap();
    let identity = ServiceIdentity { trust_domain: "x.consul".into(), dc, service: name.into() };
    let certificates =
        issuer.sign_leaf_for_hosts(&key.public_der, &identity, &[], WallClock::System.now(), DAY);
    let authorities = vec![trusted.certificate_pem().to_owned()];
    let bundle =
        PemBundle { certificates: certificates.unwrap(), key: key.private_pem, authorities };
    MeshTls::new(&bundle).unwrap()
}

/// Returns what the client has learned after its first byte, and what the server has.
async fn meet(
    client: &MeshTls,
    destination: Destination<'_>,
    offered: MeshProtocol,
    server: &MeshTls,
) -> (Result<MeshProtocol, HandshakeError>, Result<String, HandshakeError>) {
    let (near, far) = duplex(1 << 16);
    let connecting = async {
        let (mut stream, protocol) = client.connect(destination, offered, near).await?;
        stream.read_u8().await.map_err(|error| handshake_error(&error))?;
        Ok(protocol)
    };
    let accepting = async {
        let (mut stream, source, _) = server.accept(far).await?;
        stream.write_u8(0).await.unwrap();
        Ok(source.service)
    };
    tokio::join!(connecting, accepting)
}

#[tokio::test]
async fn the_server_learns_the_source_and_speaks_the_offered_protocol() {
    let root = root();
    let web = service("web", &root, &root);
    let db = service("db", &root, &root);
    for offered in [MeshProtocol::Bare, MeshProtocol::Confirmed] {
        let (protocol, source) = meet(&web, DB, offered, &db).await;
        assert_eq!((protocol.unwrap(), source.unwrap().as_str()), (offered, "web"));
    }
}

#[tokio::test]
async fn a_client_accepts_its_destination_in_any_letter_case() {
    let root = root();
    let web = service("web", &root, &root);
    let server = service("Übersicht", &root, &root);
    let wanted = Destination { service: "üBERSICHT", ..DB };
    meet(&web, wanted, MeshProtocol::Confirmed, &server).await.0.unwrap();
}

#[tokio::test]
async fn a_client_rejects_another_service_and_another_datacenter() {
    let root = root();
    let web = service("web", &root, &root);
    let db = service("db", &root, &root);
    for wanted in [Destination { service: "bank", ..DB }, Destination { dc: "dc2", ..DB }] {
        let error = meet(&web, wanted, MeshProtocol::Confirmed, &db).await.0.unwrap_err();
        assert!(
            matches!(&error, HandshakeError::Certificate(it) if it.contains("/svc/db, expected"))
        );
    }
}

#[tokio::test]
async fn both_sides_report_a_certificate_of_another_root() {
    let other = root();
    let root = root();
    for (web_issuer, db_issuer) in [(&other, &root), (&root, &other)] {
        let web = service("web", web_issuer, &root);
        let db = service("db", db_issuer, &root);
        let outcome = meet(&web, DB, MeshProtocol::Confirmed, &db).await;
        let (Err(HandshakeError::Certificate(_)), Err(HandshakeError::Certificate(_))) = outcome
        else {
            panic!("{outcome:?}");
        };
    }
}

#[test]
fn server_names_name_a_service_and_a_datacenter() {
    for (service, dc) in [("db", "dc1"), ("a.internal.default", "default"), ("a", "internal")] {
        let name = Destination { service, dc, ..DB }.server_name("x.consul");
        assert_eq!(
            Destination::from_server_name(&name.to_str()),
            Some(Destination { service, dc, ..DB })
        );
    }
    for name in ["", "example.com", ".default.dc1.internal.x", "db.other.dc1.internal.x"] {
        assert_eq!(Destination::from_server_name(name), None, "{name}");
    }
}

//! Development authority of the current user.
//!
//! Agents on loopback without TLS configuration (`-dev`, `topology up`) trust each other through an
//! authority in a directory of the user. The first process that needs it creates it in a temporary
//! directory, which is then renamed, so that concurrent processes use the same one. The directory
//! must only be accessible to its owner.

use std::{
    fs,
    net::{IpAddr, Ipv4Addr},
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
};

use time::OffsetDateTime;

use crate::{
    ca::{Authority, CertificateSubject, KeyAlgorithm, San},
    error::CertError,
    identity::{Identity, IdentityDomains},
    pem,
    store::{KeyStore, PemBundle, WallClock},
};

/// File name of the authority's certificate.
pub const CERTIFICATE_FILE: &str = "causeway-agent-ca.pem";

/// File name of the authority's key.
pub const KEY_FILE: &str = "causeway-agent-ca-key.pem";

/// Validity of the authority, as in Consul.
const AUTHORITY_DAYS: u32 = 5 * 365;

/// Validity of certificates, which only exist in memory until their process ends.
const CERTIFICATE_DAYS: u32 = 365;

/// Number of attempts if other processes create the authority at the same time.
const ATTEMPTS: u32 = 3;

/// Loads the authority from `directory`, or creates it.
pub fn authority(directory: &Path, now: OffsetDateTime) -> Result<Authority, CertError> {
    let mut last = None;
    for _ in 0..ATTEMPTS {
        if directory.join(CERTIFICATE_FILE).exists() {
            return read(directory);
        }
        match make(directory, now) {
            Ok(()) => {}
            Err(error) => last = Some(error),
        }
    }
    last.map_or_else(|| read(directory), Err)
}

/// Issues a certificate of the authority in `directory` and keeps it in memory.
pub fn keys(directory: &Path, me: &Identity, clock: WallClock) -> Result<KeyStore, CertError> {
    KeyStore::from_memory(bundle(directory, me, &[], clock)?, IdentityDomains::default(), clock)
}

/// Issues a certificate of the authority in `directory` for a node on this machine, which is also
/// reachable at `addrs`.
pub fn bundle(
    directory: &Path,
    me: &Identity,
    addrs: &[IpAddr],
    clock: WallClock,
) -> Result<PemBundle, CertError> {
    let now = clock.now();
    let authority = authority(directory, now)?;
    let mut subject = CertificateSubject::new(me.clone());
    subject.sans = vec![San::Dns("localhost".to_owned()), San::Ip(Ipv4Addr::LOCALHOST.into())];
    let further = addrs.iter().filter(|addr| **addr != Ipv4Addr::LOCALHOST);
    subject.sans.extend(further.map(|addr| San::Ip(*addr)));
    let issued = authority.issue(&subject, now, CERTIFICATE_DAYS)?;
    Ok(PemBundle {
        certificates: issued.certificate_pem,
        key: issued.key_pem,
        authorities: vec![authority.certificate_pem().to_owned()],
    })
}

fn read(directory: &Path) -> Result<Authority, CertError> {
    pem::check_permissions(directory, 0o700)?;
    let key = directory.join(KEY_FILE);
    pem::check_permissions(&key, 0o600)?;
    Authority::read(&directory.join(CERTIFICATE_FILE), &key)
}

/// Creates the authority in a temporary directory and renames it. Fails if another process was
/// faster.
fn make(directory: &Path, now: OffsetDateTime) -> Result<(), CertError> {
    if let Some(parent) = directory.parent() {
        fs::create_dir_all(parent).map_err(|error| create_error(parent, error))?;
    }
    // The name distinguishes it from those of other machines.
    let name = format!("Causeway development CA {:016x}", random()?);
    let temporary = draft_beside(directory)?;
    fs::DirBuilder::new()
        .mode(0o700)
        .create(&temporary)
        .map_err(|error| create_error(&temporary, error))?;
    let authority = Authority::create(&name, KeyAlgorithm::EcdsaP256, now, AUTHORITY_DAYS)
        .and_then(|authority| {
            authority.write(&temporary.join(CERTIFICATE_FILE), &temporary.join(KEY_FILE))
        });
    // Renaming to a non-empty directory fails, so the first process wins.
    let renamed = authority.and_then(|()| {
        fs::rename(&temporary, directory).map_err(|error| create_error(directory, error))
    });
    if renamed.is_err() {
        // Do not leave an unused key behind.
        fs::remove_dir_all(&temporary).map_err(|error| create_error(&temporary, error))?;
    }
    renamed
}

fn create_error(path: &Path, source: std::io::Error) -> CertError {
    CertError::File { what: "can't create", path: path.to_owned(), source }
}

fn draft_beside(directory: &Path) -> Result<PathBuf, CertError> {
    let name = directory.file_name().unwrap_or_default().to_string_lossy();
    Ok(directory.with_file_name(format!(".{name}.{:016x}", random()?)))
}

fn random() -> Result<u64, CertError> {
    let mut random = [0; 8];
    aws_lc_rs::rand::fill(&mut random).map_err(|_| rcgen::Error::RingUnspecified)?;
    Ok(u64::from_be_bytes(random))
}

#[cfg(test)]
mod tests {
    use std::{
        os::unix::fs::PermissionsExt,
        sync::{Arc, Barrier},
    };

    use super::*;

    fn now() -> OffsetDateTime {
        OffsetDateTime::from_unix_timestamp(1_800_000_000).unwrap()
    }

    #[test]
    fn concurrent_processes_share_one_authority() {
        let home = tempfile::tempdir().unwrap();
        let directory = home.path().join("new").join("ca");
        let barrier = Arc::new(Barrier::new(8));
        let made: Vec<_> = (0..8)
            .map(|_| {
                let directory = directory.clone();
                let barrier = Arc::clone(&barrier);
                std::thread::spawn(move || {
                    barrier.wait();
                    authority(&directory, now()).unwrap().certificate_pem().to_owned()
                })
            })
            .collect();
        let made: Vec<_> = made.into_iter().map(|thread| thread.join().unwrap()).collect();
        assert!(made.iter().all(|pem| *pem == made[0]));
        let left: Vec<_> = fs::read_dir(directory.parent().unwrap()).unwrap().collect();
        assert_eq!(left.len(), 1, "{left:?}");
    }

    #[test]
    fn only_the_owner_can_read_the_authority() {
        let home = tempfile::tempdir().unwrap();
        let directory = home.path().join("ca");
        authority(&directory, now()).unwrap();
        let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
        assert_eq!((mode(&directory), mode(&directory.join(KEY_FILE))), (0o700, 0o600));
    }

    #[test]
    fn a_readable_key_is_rejected() {
        let home = tempfile::tempdir().unwrap();
        let directory = home.path().join("ca");
        authority(&directory, now()).unwrap();
        let key = directory.join(KEY_FILE);
        fs::set_permissions(&key, fs::Permissions::from_mode(0o644)).unwrap();
        let error = authority(&directory, now()).err().unwrap().to_string();
        assert!(error.contains("chmod 600"), "{error}");
    }
}

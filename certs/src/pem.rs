//! Reads and writes PEM files.
//!
//! Private keys are written to new files with mode 0600. Errors name the invalid file.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Write},
    os::unix::fs::{OpenOptionsExt, PermissionsExt},
    path::{Path, PathBuf},
};

use pem::{EncodeConfig, LineEnding, Pem, encode_config};
use primitives::text;
use rcgen::KeyPair;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject};

use crate::error::CertError;

/// Longest PEM file; a bundle of a hundred certificates is much shorter.
const FILE_LEN_MAX: u64 = 1 << 20;

/// Maximum number of files in a directory of authorities; a rotation needs two.
const AUTHORITY_FILES_MAX: usize = 64;

/// Reads a text file with a limited length.
pub(crate) fn read(path: &Path) -> Result<String, CertError> {
    let failed = |source| CertError::File { what: "can't read", path: path.to_owned(), source };
    let len = fs::metadata(path).map_err(failed)?.len();
    if len > FILE_LEN_MAX {
        return Err(failed(std::io::Error::other("the file is too long for PEM")));
    }
    fs::read(path).map(text::decode_lossy).map_err(failed)
}

pub(crate) fn write_private(path: &Path, text: &str) -> Result<(), CertError> {
    write(path, text, 0o600)
}

/// Replaces a private file atomically.
pub(crate) fn replace_private(path: &Path, text: &str) -> Result<(), CertError> {
    let failed = |source| CertError::File { what: "can't replace", path: path.to_owned(), source };
    let draft = path.with_extension("new");
    match fs::remove_file(&draft) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(failed(error)),
        _ => {}
    }
    write_private(&draft, text)?;
    fs::rename(&draft, path).map_err(failed)?;
    // After a power failure, the directory contains the old or the new file.
    path.parent().map_or(Ok(()), |parent| File::open(parent)?.sync_all()).map_err(failed)
}

pub(crate) fn write_public(path: &Path, text: &str) -> Result<(), CertError> {
    write(path, text, 0o644)
}

fn write(path: &Path, text: &str, mode: u32) -> Result<(), CertError> {
    let written = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(mode)
        .open(path)
        .and_then(|mut file| file.write_all(text.as_bytes()).and_then(|()| file.sync_all()));
    written.map_err(|source| CertError::File { what: "can't write", path: path.to_owned(), source })
}

/// Returns an error that proposes the mode `wanted` if other users have access.
pub(crate) fn check_permissions(path: &Path, wanted: u32) -> Result<(), CertError> {
    let failed = |source| CertError::File { what: "can't read", path: path.to_owned(), source };
    let mode = fs::metadata(path).map_err(failed)?.permissions().mode() & 0o777;
    if mode & 0o077 != 0 {
        return Err(CertError::InsecurePermissions { path: path.to_owned(), mode, wanted });
    }
    Ok(())
}

/// Parses all certificates of a text, at least one.
pub(crate) fn certificates(
    text: &str,
    what: &str,
) -> Result<Vec<CertificateDer<'static>>, CertError> {
    let missing = || CertError::Pem { what: what.to_owned(), expected: "certificate" };
    let certificates: Vec<_> = CertificateDer::pem_slice_iter(text.as_bytes())
        .collect::<Result<_, _>>()
        .map_err(|_| missing())?;
    if certificates.is_empty() { Err(missing()) } else { Ok(certificates) }
}

/// Parses the private key of a text in any common form.
pub(crate) fn private_key(text: &str, what: &str) -> Result<PrivateKeyDer<'static>, CertError> {
    PrivateKeyDer::from_pem_slice(text.as_bytes())
        .map_err(|_| CertError::Pem { what: what.to_owned(), expected: "private key" })
}

/// Encodes a PEM block.
pub(crate) fn encode_block(label: &str, der: &[u8]) -> String {
    encode_config(&Pem::new(label, der), EncodeConfig::new().set_line_ending(LineEnding::LF))
}

/// Parses a private key for signing certificates.
pub(crate) fn signing_key(text: &str) -> Result<KeyPair, CertError> {
    let key = private_key(text, "the authority's key")?;
    Ok(KeyPair::try_from(&key)?)
}

/// Reads the files of authorities, including those in directories.
pub(crate) fn authorities(paths: &[PathBuf]) -> Result<Vec<String>, CertError> {
    let mut texts = Vec::new();
    for path in paths {
        if path.is_dir() {
            for file in list_certificate_files(path)? {
                texts.push(read(&file)?);
            }
        } else {
            texts.push(read(path)?);
        }
    }
    Ok(texts)
}

/// Returns the certificate files of a directory in alphabetical order.
fn list_certificate_files(directory: &Path) -> Result<Vec<PathBuf>, CertError> {
    let failed =
        |source| CertError::File { what: "can't list", path: directory.to_owned(), source };
    let mut files = Vec::new();
    for entry in fs::read_dir(directory).map_err(failed)? {
        let path = entry.map_err(failed)?.path();
        let extension = path.extension().and_then(|extension| extension.to_str());
        if matches!(extension, Some("pem" | "crt" | "cer")) && path.is_file() {
            files.push(path);
        }
    }
    files.sort();
    files.truncate(AUTHORITY_FILES_MAX);
    Ok(files)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_with_a_byte_order_mark_are_read() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a.pem");
        let block = encode_block("CERTIFICATE", b"der");
        fs::write(&path, format!("\u{feff}{}", block.replace('\n', "\r\n"))).unwrap();
        let text = read(&path).unwrap();
        assert_eq!(certificates(&text, "a").unwrap()[0].as_ref(), b"der");
    }
}

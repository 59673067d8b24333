//! Snapshots that are compressed with gzip, as `snapshot save` writes them.
//!
//! Only files are compressed. The Raft log gets the plain format, so that servers of all versions
//! can apply it, and so that the size of an entry limits the work of applying it.

use std::io::{self, Read};

use flate2::read::GzDecoder;

use super::{MAGIC, SnapshotFormatError};

/// How much of the start of a file [`is_gzipped`] needs. The header of gzip can contain a file name.
pub const START_LEN: usize = 16 * 1024;

/// Returns whether a file with this start is a compressed snapshot of Causeway. The snapshots of
/// Consul are gzip files, too.
pub fn is_gzipped(start: &[u8]) -> bool {
    // Without the version, so that the snapshot of a newer version gets the right error.
    let mut name = [0; MAGIC.len() - 1];
    GzDecoder::new(start).read_exact(&mut name).is_ok() && MAGIC.starts_with(&name)
}

/// Describes why the decompression has failed after `offset` bytes of content.
pub fn damaged(offset: u64, error: &io::Error) -> SnapshotFormatError {
    let why = if error.kind() == io::ErrorKind::UnexpectedEof {
        "the file is incomplete".to_owned()
    } else {
        error.to_string()
    };
    SnapshotFormatError::Damaged { offset, why }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use flate2::{Compression, GzBuilder};

    use super::*;

    fn gzip(content: &[u8]) -> Vec<u8> {
        let builder = GzBuilder::new().filename("backup.snap");
        let mut encoder = builder.write(Vec::new(), Compression::default());
        encoder.write_all(content).unwrap();
        encoder.finish().unwrap()
    }

    #[test]
    fn only_a_snapshot_within_gzip_is_recognised() {
        assert!(is_gzipped(&gzip(MAGIC)));
        assert!(is_gzipped(&gzip(b"CWSNAP\0\x02")));
        for other in [&gzip(b"meta.json\0"), &gzip(b"CW"), MAGIC.as_slice(), &[]] {
            assert!(!is_gzipped(other), "{other:?}");
        }
    }
}

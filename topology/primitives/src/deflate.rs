//! Compresses long messages between nodes (RFC 1951).

use std::io::{self, Read, Write};

use flate2::{Compression, bufread::DeflateDecoder, write::DeflateEncoder};

/// Compresses with the fastest level.
pub fn deflate(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = DeflateEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(bytes).and_then(|()| encoder.finish()).expect("writing to memory cannot fail")
}

/// Fails if the bytes are invalid, or stand for more than `len_max` bytes.
pub fn inflate(bytes: &[u8], len_max: usize) -> io::Result<Vec<u8>> {
    let mut inflated = Vec::with_capacity(bytes.len().saturating_mul(8).min(len_max));
    DeflateDecoder::new(bytes).take(len_max as u64 + 1).read_to_end(&mut inflated)?;
    if inflated.len() > len_max {
        return Err(io::Error::other(format!("it is longer than {len_max} bytes")));
    }
    Ok(inflated)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_complete_messages_within_the_limit_are_inflated() {
        let text = "service web is passing; ".repeat(1000).into_bytes();
        let deflated = deflate(&text);
        assert!(deflated.len() < text.len() / 10);
        assert_eq!(inflate(&deflated, text.len()).unwrap(), text);
        assert!(inflate(&deflated, text.len() - 1).is_err());
        assert!(inflate(&deflated[..deflated.len() / 2], text.len()).is_err());
    }
}

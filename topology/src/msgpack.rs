//! MessagePack, the format of the messages between nodes and of most stored data.
//!
//! Structs are maps with the names of their fields, and the variants of enums are names too. So a later
//! version can add a field, and an earlier version skips it.
//!
//! rmp-serde encodes. The decoder is Causeway's own, because rmp-serde compiles its whole parser again for
//! each type that it decodes. Here, [`token`] parses once for all types, and [`decoder`] only passes the
//! results to serde. It reads what [`encode`] writes, except for integers of 128 bits.
//!
//! Damaged input is an error. It cannot cause a panic, a stack overflow or a large allocation.

mod decoder;
mod token;

use std::fmt::Display;

use serde::{Deserialize, Serialize};

use decoder::Decoder;

pub type EncodeError = rmp_serde::encode::Error;

/// Why bytes are not a value of the expected type. The text is boxed to keep every decoder's result small.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct DecodeError(Box<Reason>);

#[derive(Debug, derive_more::Display)]
struct Reason(String);

pub fn encode<T: Serialize + ?Sized>(value: &T) -> Result<Vec<u8>, EncodeError> {
    let mut bytes = Vec::new();
    append(&mut bytes, value)?;
    Ok(bytes)
}

/// Encodes a value after the bytes that `out` already contains.
pub fn append<T: Serialize + ?Sized>(out: &mut Vec<u8>, value: &T) -> Result<(), EncodeError> {
    rmp_serde::encode::write_named(out, value)
}

/// Decodes the first value in `bytes`, and ignores the rest, where a later version may put more values.
pub fn decode<'de, T: Deserialize<'de>>(bytes: &'de [u8]) -> Result<T, DecodeError> {
    T::deserialize(&mut Decoder::new(bytes))
}

/// Decodes the first value in `bytes`, and returns the bytes after it too.
pub fn decode_first<'de, T: Deserialize<'de>>(
    bytes: &'de [u8],
) -> Result<(T, &'de [u8]), DecodeError> {
    let mut decoder = Decoder::new(bytes);
    let value = T::deserialize(&mut decoder)?;
    Ok((value, decoder.rest()))
}

/// Splits `bytes` after the first value, whatever its type.
pub fn split_first(bytes: &[u8]) -> Result<(&[u8], &[u8]), DecodeError> {
    let mut rest = bytes;
    token::skip_value(&mut rest)?;
    Ok(bytes.split_at(bytes.len() - rest.len()))
}

impl DecodeError {
    #[cold]
    fn new(reason: &dyn Display) -> Self {
        Self(Box::new(Reason(reason.to_string())))
    }
}

impl serde::de::Error for DecodeError {
    fn custom<T: Display>(reason: T) -> Self {
        Self::new(&reason)
    }
}

#[cfg(test)]
mod tests;

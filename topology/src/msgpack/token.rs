//! Splits MessagePack into tokens (<https://github.com/msgpack/msgpack/blob/master/spec.md>).
//!
//! A token is a whole value, or the start of an array or a map, whose items follow as further tokens.
//! Nothing in this file is generic over the decoded type, so it is compiled once.

use rmp::Marker;
use serde::de::Unexpected;

use super::DecodeError;

#[derive(Debug, Clone, Copy)]
pub(super) enum Token<'de> {
    Nil,
    Bool(bool),
    Unsigned(u64),
    Signed(i64),
    F32(f32),
    F64(f64),
    /// Not always UTF-8: Consul writes bytes as strings too.
    String(&'de [u8]),
    /// Bytes, or the data of an extension without its type.
    Bytes(&'de [u8]),
    /// The start of an array, with the number of its items.
    Array(u32),
    /// The start of a map, with the number of its pairs of key and value.
    Map(u32),
}

impl<'de> Token<'de> {
    /// Removes the first token from `input`.
    #[inline]
    pub(super) fn read(input: &mut &'de [u8]) -> Result<Self, DecodeError> {
        let [marker] = take(input)?;
        Ok(match Marker::from_u8(marker) {
            Marker::Null => Self::Nil,
            Marker::False => Self::Bool(false),
            Marker::True => Self::Bool(true),
            Marker::FixPos(number) => Self::Unsigned(number.into()),
            Marker::U8 => Self::Unsigned(u8::from_be_bytes(take(input)?).into()),
            Marker::U16 => Self::Unsigned(u16::from_be_bytes(take(input)?).into()),
            Marker::U32 => Self::Unsigned(u32::from_be_bytes(take(input)?).into()),
            Marker::U64 => Self::Unsigned(u64::from_be_bytes(take(input)?)),
            Marker::FixNeg(number) => Self::Signed(number.into()),
            Marker::I8 => Self::Signed(i8::from_be_bytes(take(input)?).into()),
            Marker::I16 => Self::Signed(i16::from_be_bytes(take(input)?).into()),
            Marker::I32 => Self::Signed(i32::from_be_bytes(take(input)?).into()),
            Marker::I64 => Self::Signed(i64::from_be_bytes(take(input)?)),
            Marker::F32 => Self::F32(f32::from_be_bytes(take(input)?)),
            Marker::F64 => Self::F64(f64::from_be_bytes(take(input)?)),
            Marker::FixStr(len) => Self::String(take_slice(len.into(), input)?),
            Marker::Str8 => Self::String(take_slice(take_len::<1>(input)?, input)?),
            Marker::Str16 => Self::String(take_slice(take_len::<2>(input)?, input)?),
            Marker::Str32 => Self::String(take_slice(take_len::<4>(input)?, input)?),
            Marker::Bin8 => Self::Bytes(take_slice(take_len::<1>(input)?, input)?),
            Marker::Bin16 => Self::Bytes(take_slice(take_len::<2>(input)?, input)?),
            Marker::Bin32 => Self::Bytes(take_slice(take_len::<4>(input)?, input)?),
            Marker::FixArray(len) => Self::Array(len.into()),
            Marker::Array16 => Self::Array(take_len::<2>(input)?),
            Marker::Array32 => Self::Array(take_len::<4>(input)?),
            Marker::FixMap(len) => Self::Map(len.into()),
            Marker::Map16 => Self::Map(take_len::<2>(input)?),
            Marker::Map32 => Self::Map(take_len::<4>(input)?),
            Marker::FixExt1 => Self::Bytes(take_extension(1, input)?),
            Marker::FixExt2 => Self::Bytes(take_extension(2, input)?),
            Marker::FixExt4 => Self::Bytes(take_extension(4, input)?),
            Marker::FixExt8 => Self::Bytes(take_extension(8, input)?),
            Marker::FixExt16 => Self::Bytes(take_extension(16, input)?),
            Marker::Ext8 => Self::Bytes(take_extension(take_len::<1>(input)?, input)?),
            Marker::Ext16 => Self::Bytes(take_extension(take_len::<2>(input)?, input)?),
            Marker::Ext32 => Self::Bytes(take_extension(take_len::<4>(input)?, input)?),
            Marker::Reserved => return Err(DecodeError::new(&"a value has the unused type 0xc1")),
        })
    }

    /// Describes the token for serde's message about a wrong type.
    pub(super) fn describe(self) -> Unexpected<'de> {
        match self {
            Self::Nil => Unexpected::Unit,
            Self::Bool(flag) => Unexpected::Bool(flag),
            Self::Unsigned(number) => Unexpected::Unsigned(number),
            Self::Signed(number) => Unexpected::Signed(number),
            Self::F32(number) => Unexpected::Float(number.into()),
            Self::F64(number) => Unexpected::Float(number),
            // Without the text, which may be long or secret.
            Self::String(_) => Unexpected::Other("string"),
            Self::Bytes(bytes) => Unexpected::Bytes(bytes),
            Self::Array(_) => Unexpected::Seq,
            Self::Map(_) => Unexpected::Map,
        }
    }
}

/// Removes the first value from `input`, with all of its items. Needs no recursion, so any depth is safe.
pub(super) fn skip_value(input: &mut &[u8]) -> Result<(), DecodeError> {
    let mut tokens_left: u64 = 1;
    while tokens_left > 0 {
        let items = match Token::read(input)? {
            Token::Array(len) => u64::from(len),
            Token::Map(len) => 2 * u64::from(len),
            _ => 0,
        };
        tokens_left = (tokens_left - 1).saturating_add(items);
    }
    Ok(())
}

fn take<const LEN: usize>(input: &mut &[u8]) -> Result<[u8; LEN], DecodeError> {
    let (bytes, rest) = input.split_first_chunk().ok_or_else(truncated)?;
    *input = rest;
    Ok(*bytes)
}

/// Removes a length of `LEN` bytes, the most significant one first.
fn take_len<const LEN: usize>(input: &mut &[u8]) -> Result<u32, DecodeError> {
    Ok(take::<LEN>(input)?.into_iter().fold(0, |len, byte| len << 8 | u32::from(byte)))
}

fn take_slice<'de>(len: u32, input: &mut &'de [u8]) -> Result<&'de [u8], DecodeError> {
    input.split_off(..len as usize).ok_or_else(truncated)
}

fn take_extension<'de>(len: u32, input: &mut &'de [u8]) -> Result<&'de [u8], DecodeError> {
    let [_type] = take(input)?;
    take_slice(len, input)
}

#[cold]
fn truncated() -> DecodeError {
    DecodeError::new(&"the data ends within a value")
}

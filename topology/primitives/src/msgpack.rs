//! MessagePack, the format of the messages between nodes and of most stored data.
//!
//! Structs are maps with the names of their fields, and the variants of enums are names too. So a later
//! version can add a field, and an earlier version skips it.
//!
//! Damaged input is an error. rmp-serde limits the nesting of arrays and maps to 1,024 levels, and serde
//! reserves little memory for a length that the input only claims.

use serde::{
    Deserialize, Serialize,
    de::{DeserializeOwned, IgnoredAny},
};

pub type EncodeError = rmp_serde::encode::Error;
pub type DecodeError = rmp_serde::decode::Error;

pub fn encode<T: Serialize + ?Sized>(value: &T) -> Result<Vec<u8>, EncodeError> {
    rmp_serde::to_vec_named(value)
}

/// Encodes a value after the bytes that `out` already contains.
pub fn append<T: Serialize + ?Sized>(out: &mut Vec<u8>, value: &T) -> Result<(), EncodeError> {
    rmp_serde::encode::write_named(out, value)
}

/// Decodes the first value in `bytes`, and ignores the rest, where a later version may put more values.
pub fn decode<'de, T: Deserialize<'de>>(bytes: &'de [u8]) -> Result<T, DecodeError> {
    rmp_serde::from_slice(bytes)
}

/// Decodes the first value in `bytes`, and returns the bytes after it too.
pub fn decode_first<T: DeserializeOwned>(bytes: &[u8]) -> Result<(T, &[u8]), DecodeError> {
    let mut rest = bytes;
    let value = rmp_serde::from_read(&mut rest)?;
    Ok((value, rest))
}

/// Splits `bytes` after the first value, whatever its type.
pub fn split_first(bytes: &[u8]) -> Result<(&[u8], &[u8]), DecodeError> {
    let (IgnoredAny, rest) = decode_first(bytes)?;
    Ok(bytes.split_at(bytes.len() - rest.len()))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    type Sample = BTreeMap<String, Vec<Option<i64>>>;

    fn sample() -> impl Strategy<Value = Sample> {
        let numbers = prop::collection::vec(any::<Option<i64>>(), 0..4);
        prop::collection::btree_map(".{0,40}", numbers, 0..4)
    }

    proptest! {
        #[test]
        fn an_encoded_value_is_decoded_up_to_its_end(value in sample(), rest: Vec<u8>) {
            let first = encode(&value).unwrap();
            let bytes = [&first[..], &rest].concat();
            assert_eq!(decode::<Sample>(&bytes).unwrap(), value);
            assert_eq!(split_first(&bytes).unwrap(), (&first[..], &rest[..]));
        }

        #[test]
        fn a_truncated_value_is_an_error(value in sample(), end: prop::sample::Index) {
            let bytes = encode(&value).unwrap();
            let truncated = &bytes[..end.index(bytes.len())];
            assert!(decode::<Sample>(truncated).is_err() && split_first(truncated).is_err());
        }
    }

    #[test]
    fn fields_of_a_later_version_are_skipped() {
        #[derive(Serialize)]
        struct Later {
            added: Sample,
            known: u8,
        }
        #[derive(Deserialize)]
        struct Earlier {
            known: u8,
        }
        let added = Sample::from([("a".to_owned(), vec![Some(1), None])]);
        let bytes = encode(&Later { added, known: 7 }).unwrap();
        assert_eq!(decode::<Earlier>(&bytes).unwrap().known, 7);
    }

    #[test]
    fn deep_nesting_is_an_error() {
        let nested = [vec![0x91; 1_000_000], vec![0x90]].concat();
        assert!(matches!(decode::<IgnoredAny>(&nested), Err(DecodeError::DepthLimitExceeded)));
        assert!(matches!(split_first(&nested), Err(DecodeError::DepthLimitExceeded)));
    }

    #[test]
    fn a_length_beyond_the_data_is_an_error() {
        for marker in [0xc6, 0xdb, 0xdd, 0xdf] {
            let bytes = [marker, 0xff, 0xff, 0xff, 0xff];
            assert!(decode::<Vec<u64>>(&bytes).is_err() && split_first(&bytes).is_err());
        }
    }
}

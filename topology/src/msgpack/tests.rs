//! Compares the decoder with rmp-serde's, which wrote and read the data of all releases.

use std::{collections::BTreeMap, net::SocketAddr, time::Duration};

use bytes::Bytes;
use proptest::{collection, option, prelude::*};
use serde::de::IgnoredAny;
use uuid::Uuid;

use super::{decoder::DEPTH_MAX, *};

/// Has a variant for each kind of value in serde's data model.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
enum Sample {
    Unit,
    Marker(Marker),
    Integers(u8, u16, u32, u64, i8, i16, i32, i64),
    Floats(f32, f64),
    Text(String, char),
    Bytes(Bytes),
    Library(Uuid, SocketAddr, Duration),
    Optional(Option<Wrapper>),
    List(Vec<Sample>),
    Map(BTreeMap<String, Sample>),
    Fields { flag: bool, inner: Box<Sample> },
    Flattened(Box<Flattened>),
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Marker;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Wrapper(u64);

/// serde reads flattened and untagged values without knowing their types.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Flattened {
    number: i64,
    #[serde(flatten)]
    rest: Untagged,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
enum Untagged {
    Texts { texts: Vec<Option<String>> },
    Bytes { bytes: Bytes, flag: bool },
}

/// Generates integers of every encoded width.
fn integer() -> impl Strategy<Value = i64> {
    (any::<i64>(), 0..64).prop_map(|(number, shift)| number >> shift)
}

fn sample() -> impl Strategy<Value = Sample> {
    let bytes = || collection::vec(any::<u8>(), 0..300).prop_map(Bytes::from);
    let untagged = prop_oneof![
        collection::vec(option::of(".*"), 0..3).prop_map(|texts| Untagged::Texts { texts }),
        (bytes(), any::<bool>()).prop_map(|(bytes, flag)| Untagged::Bytes { bytes, flag }),
    ];
    let leaf = prop_oneof![
        Just(Sample::Unit),
        Just(Sample::Marker(Marker)),
        integer().prop_map(|n| {
            Sample::Integers(n as _, n as _, n as _, n as _, n as _, n as _, n as _, n)
        }),
        (-1e9..1e9_f32, -1e99..1e99).prop_map(|(short, long)| Sample::Floats(short, long)),
        (".{0,300}", any::<char>()).prop_map(|(text, letter)| Sample::Text(text, letter)),
        bytes().prop_map(Sample::Bytes),
        any::<(u128, std::net::IpAddr, u16, Duration)>().prop_map(|(id, ip, port, duration)| {
            Sample::Library(Uuid::from_u128(id), SocketAddr::new(ip, port), duration)
        }),
        option::of(any::<u64>().prop_map(Wrapper)).prop_map(Sample::Optional),
        (integer(), untagged)
            .prop_map(|(number, rest)| Sample::Flattened(Box::new(Flattened { number, rest }))),
    ];
    leaf.prop_recursive(3, 60, 20, |inner| {
        prop_oneof![
            collection::vec(inner.clone(), 0..20).prop_map(Sample::List),
            collection::btree_map(".*", inner.clone(), 0..20).prop_map(Sample::Map),
            (any::<bool>(), inner)
                .prop_map(|(flag, inner)| Sample::Fields { flag, inner: Box::new(inner) }),
        ]
    })
}

proptest! {
    #[test]
    fn an_encoded_value_is_decoded_up_to_its_end(value in sample(), rest: Vec<u8>) {
        let encoded = encode(&value).unwrap();
        assert_eq!(encoded, rmp_serde::to_vec_named(&value).unwrap());
        let bytes = [&encoded[..], &rest].concat();
        assert_eq!(decode_first::<Sample>(&bytes).unwrap(), (value, &rest[..]));
        assert_eq!(split_first(&bytes).unwrap(), (&encoded[..], &rest[..]));
    }

    #[test]
    fn a_truncated_value_is_an_error(value in sample(), end: prop::sample::Index) {
        let encoded = encode(&value).unwrap();
        let truncated = &encoded[..end.index(encoded.len())];
        assert!(decode::<Sample>(truncated).is_err());
        assert!(split_first(truncated).is_err());
    }

    #[test]
    fn damaged_data_is_rejected_or_means_the_same_as_for_rmp_serde(
        value in sample(),
        position: prop::sample::Index,
        byte: u8,
    ) {
        let mut bytes = encode(&value).unwrap();
        *position.get_mut(&mut bytes) = byte;
        if let (Ok(own), Ok(reference)) = (decode::<Sample>(&bytes), rmp_serde::from_slice::<Sample>(&bytes)) {
            // Compared as bytes, because the damage can make a number NaN.
            assert_eq!(encode(&own).unwrap(), encode(&reference).unwrap());
        }
    }
}

#[test]
fn lengths_of_four_bytes_are_read() {
    let len = 70_000;
    let value = Sample::List(vec![
        Sample::Text("a".repeat(len), 'b'),
        Sample::Bytes(vec![1; len].into()),
        Sample::List(vec![Sample::Unit; len]),
        Sample::Map((0..len).map(|key| (key.to_string(), Sample::Unit)).collect()),
    ]);
    assert!(decode::<Sample>(&encode(&value).unwrap()).unwrap() == value);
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
    let added = Sample::Fields { flag: true, inner: Box::new(Sample::List(vec![Sample::Unit])) };
    let bytes = encode(&Later { added, known: 7 }).unwrap();
    assert_eq!(decode::<Earlier>(&bytes).unwrap().known, 7);
}

#[test]
fn strings_that_are_not_utf_8_and_extensions_are_bytes() {
    let string = [0xa2, 0xff, 0xfe];
    assert_eq!(decode::<Bytes>(&string).unwrap(), [0xff, 0xfe][..]);
    assert!(decode::<String>(&string).unwrap_err().to_string().starts_with("a text is not UTF-8"));
    for extension in [&[0xd5, 9, 1, 2][..], &[0xc7, 2, 9, 1, 2], &[0xc8, 0, 2, 9, 1, 2]] {
        assert_eq!(decode::<Bytes>(extension).unwrap(), [1, 2][..]);
    }
}

#[test]
fn nesting_is_limited_unless_the_value_is_skipped() {
    #[derive(Debug, Deserialize)]
    struct Nested(#[expect(dead_code, reason = "only the depth matters")] Vec<Nested>);
    let nested = |depth: usize| [vec![0x91; depth - 1], vec![0x90]].concat();
    decode::<Nested>(&nested(DEPTH_MAX.into())).unwrap();
    let error = decode::<Nested>(&nested(usize::from(DEPTH_MAX) + 1)).unwrap_err();
    assert_eq!(error.to_string(), "depth limit exceeded");
    decode::<IgnoredAny>(&nested(1_000_000)).unwrap();
}

#[test]
fn errors_name_the_cause() {
    fn error<'de, T: Deserialize<'de> + std::fmt::Debug>(bytes: &'de [u8]) -> String {
        decode::<T>(bytes).unwrap_err().to_string()
    }
    assert_eq!(error::<Vec<u8>>(&[0xdd, 0xff, 0xff, 0xff, 0xff]), "the data ends within a value");
    assert_eq!(error::<Vec<u8>>(b"\xa6secret"), "invalid type: string, expected a sequence");
    assert_eq!(error::<(u8, u8)>(&[0x93, 1, 2, 3]), "1 more items than expected");
    assert_eq!(error::<Sample>(b"\xa4List"), "a variant lacks its content");
    assert_eq!(error::<Sample>(b"\x81\xa4Unit\x01"), "a variant has unexpected content");
    assert_eq!(error::<u8>(&[0xc1]), "a value has the unused type 0xc1");
}

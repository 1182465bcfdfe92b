//! Compares the codec with `rmp-serde`, which wrote the existing stores, and checks its bounds.

use std::collections::BTreeMap;

use proptest::collection::{btree_map, vec};
use proptest::option;
use proptest::prelude::*;
use serde::de::IgnoredAny;
use serde_bytes::ByteBuf;
use uuid::Uuid;

use super::decoder::DEPTH_MAX;
use super::*;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Unit;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Newtype(u32);

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Record {
    id: Uuid,
    digest: [u8; 3],
    child: Option<Box<Value>>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    appended: Vec<u16>,
}

/// Untagged enums are decoded through `deserialize_any`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
enum Untagged {
    Number(i64),
    Pair(bool, String),
    Map(BTreeMap<String, Option<u64>>),
}

/// Covers every type of serde's data model. Floats are finite, so that `==` can compare them.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
enum Value {
    Empty,
    Units((), Unit),
    Bool(bool),
    Unsigned(u8, u16, Newtype, u64),
    Signed(i8, i16, i32, i64),
    Wide(u128, i128),
    Floats { single: f32, double: f64 },
    Char(char),
    Text(String),
    Bytes(ByteBuf),
    Untagged(Untagged),
    List(Vec<Value>),
    Map(BTreeMap<u64, Value>),
    Record(Record),
}

/// Integers of every width, because the width selects the encoding.
fn unsigned() -> impl Strategy<Value = u64> {
    (any::<u64>(), 0..64).prop_map(|(bits, shift)| bits >> shift)
}

fn signed() -> impl Strategy<Value = i64> {
    (any::<i64>(), 0..64).prop_map(|(bits, shift)| bits >> shift)
}

fn value() -> impl Strategy<Value = Value> {
    let untagged = prop_oneof![
        signed().prop_map(Untagged::Number),
        (any::<bool>(), ".{0,40}").prop_map(|(flag, text)| Untagged::Pair(flag, text)),
        btree_map("[a-z]{0,3}", option::of(unsigned()), 0..20).prop_map(Untagged::Map),
    ];
    let leaf = prop_oneof![
        Just(Value::Empty),
        Just(Value::Units((), Unit)),
        any::<bool>().prop_map(Value::Bool),
        unsigned().prop_map(|n| Value::Unsigned(n as u8, n as u16, Newtype(n as u32), n)),
        signed().prop_map(|n| Value::Signed(n as i8, n as i16, n as i32, n)),
        any::<(u128, i128)>().prop_map(|(unsigned, signed)| Value::Wide(unsigned, signed)),
        (-1e30_f32..1e30, -1e300..1e300)
            .prop_map(|(single, double)| Value::Floats { single, double }),
        any::<char>().prop_map(Value::Char),
        ".{0,200}".prop_map(Value::Text),
        vec(any::<u8>(), 0..300).prop_map(|bytes| Value::Bytes(ByteBuf::from(bytes))),
        untagged.prop_map(Value::Untagged),
    ];
    leaf.prop_recursive(4, 64, 20, |inner| {
        let record = (any::<(u128, [u8; 3])>(), option::of(inner.clone()), vec(any::<u16>(), 0..3));
        prop_oneof![
            vec(inner.clone(), 0..20).prop_map(Value::List),
            btree_map(unsigned(), inner, 0..20).prop_map(Value::Map),
            record.prop_map(|((id, digest), child, appended)| {
                let (id, child) = (Uuid::from_u128(id), child.map(Box::new));
                Value::Record(Record { id, digest, child, appended })
            }),
        ]
    })
}

fn assert_same_as_rmp_serde(value: &Value) {
    let expected = rmp_serde::to_vec(value).unwrap();
    assert_eq!(encode(value), expected);
    assert_eq!(&decode::<Value>(&expected).unwrap(), value);
    decode::<IgnoredAny>(&expected).unwrap();
}

proptest! {
    #[test]
    fn values_have_the_same_bytes_as_with_rmp_serde(value in value()) {
        assert_same_as_rmp_serde(&value);
    }

    #[test]
    fn truncated_input_is_rejected(value in value(), cut: prop::sample::Index) {
        let bytes = encode(&value);
        prop_assert!(decode::<Value>(&bytes[..cut.index(bytes.len())]).is_err());
    }

    #[test]
    fn corrupt_input_is_rejected_or_read_as_rmp_serde_reads_it(
        value in value(),
        position: prop::sample::Index,
        byte: u8,
    ) {
        let mut bytes = encode(&value);
        *position.get_mut(&mut bytes) = byte;

        // A changed float may be NaN, so compare the encodings.
        if let Ok(ours) = decode::<Value>(&bytes) {
            let theirs: Value = rmp_serde::from_slice(&bytes).unwrap();
            prop_assert_eq!(encode(&ours), encode(&theirs));
        }
    }
}

#[test]
fn every_boundary_between_two_widths_matches_rmp_serde() {
    for length in [15, 16, 31, 32, 255, 256, 65_535, 65_536] {
        assert_same_as_rmp_serde(&Value::Text("x".repeat(length)));
        assert_same_as_rmp_serde(&Value::Bytes(ByteBuf::from(vec![7; length])));
        assert_same_as_rmp_serde(&Value::List(vec![Value::Empty; length]));
        let entries = (0..length as u64).map(|key| (key, Value::Empty));
        assert_same_as_rmp_serde(&Value::Map(entries.collect()));
    }

    for power in (0..64).map(|exponent| 1_u64 << exponent) {
        for number in [power - 1, power, power + 1] {
            assert_same_as_rmp_serde(&Value::Unsigned(0, 0, Newtype(0), number));
            assert_same_as_rmp_serde(&Value::Signed(0, 0, 0, number as i64));
            assert_same_as_rmp_serde(&Value::Signed(0, 0, 0, (number as i64).wrapping_neg()));
        }
    }
}

#[test]
fn nesting_is_bounded() {
    #[derive(Debug, Deserialize)]
    enum Chain {
        A(#[expect(dead_code, reason = "only decoded")] Box<Chain>),
        B,
    }
    let nested = |level: &[u8], depth: usize| [&level.repeat(depth), &b"\xa1B"[..]].concat();
    let (array, map) = (b"\x91", b"\x81\xa1A");

    for (depth, is_accepted) in [(DEPTH_MAX, true), (DEPTH_MAX + 1, false), (1_000_000, false)] {
        assert_eq!(decode::<IgnoredAny>(&nested(array, depth)).is_ok(), is_accepted);
        assert_eq!(decode::<IgnoredAny>(&nested(map, depth)).is_ok(), is_accepted);
        assert_eq!(decode::<Chain>(&nested(map, depth)).is_ok(), is_accepted);
    }
}

#[test]
fn a_length_beyond_the_input_is_rejected_before_anything_is_allocated() {
    /// Panics if it is told to reserve space.
    struct Reserving;

    impl<'de> serde::de::Visitor<'de> for Reserving {
        type Value = ();

        fn expecting(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            out.write_str("a collection")
        }

        fn visit_seq<A: serde::de::SeqAccess<'de>>(self, items: A) -> Result<(), A::Error> {
            panic!("would reserve {:?} items", items.size_hint())
        }

        fn visit_map<A: serde::de::MapAccess<'de>>(self, entries: A) -> Result<(), A::Error> {
            panic!("would reserve {:?} entries", entries.size_hint())
        }
    }

    for first in [marker::ARRAY32, marker::MAP32, marker::STR32, marker::BIN32] {
        let bytes = [first, 0xff, 0xff, 0xff, 0xff, 0];
        assert!(
            serde::Deserializer::deserialize_any(&mut Decoder::new(&bytes), Reserving).is_err()
        );
    }
}

#[test]
fn a_field_that_the_reader_does_not_know_is_an_error() {
    let new = New { number: 7, text: "seven".to_owned(), added: vec![1] };
    assert!(decode::<Old>(&encode(&new)).is_err());
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Old(u8, String);

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct New {
    number: u8,
    text: String,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    added: Vec<u8>,
}

#[test]
fn fields_are_appended_without_a_change_of_old_bytes() {
    let old = encode(&Old(7, "seven".to_owned()));
    let new = New { number: 7, text: "seven".to_owned(), added: Vec::new() };
    assert_eq!(encode(&new), old);
    assert_eq!(decode::<New>(&old).unwrap(), new);
}

#[test]
fn two_values_follow_one_another() {
    let mut bytes = encode(&1_u8);
    encode_to(&mut bytes, "two");
    assert_eq!(decode_pair::<u8, String>(&bytes).unwrap(), (1, "two".to_owned()));
    assert!(decode_pair::<u8, String>(&bytes[..2]).is_err());
}

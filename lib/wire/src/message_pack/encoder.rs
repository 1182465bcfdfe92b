//! A serde `Serializer` that appends MessagePack to a `Vec`, always in the shortest form.

use std::fmt::{self, Display};

use serde::{Serialize, ser};

use super::marker;

/// The error type of an encoder that cannot fail. It has no values, so the compiler drops the error
/// path after each field.
#[derive(Debug)]
pub(super) enum Infallible {}

impl Display for Infallible {
    fn fmt(&self, _: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {}
    }
}

impl std::error::Error for Infallible {}

impl ser::Error for Infallible {
    fn custom<T: Display>(message: T) -> Self {
        panic!("a value has no encoding: {message}")
    }
}

type Result<T = ()> = std::result::Result<T, Infallible>;

pub(super) struct Encoder<'a>(pub(super) &'a mut Vec<u8>);

impl Encoder<'_> {
    fn put<const N: usize>(&mut self, marker: u8, data: [u8; N]) {
        self.0.push(marker);
        self.0.extend_from_slice(&data);
    }

    /// Writes a length with the 16-bit marker if it fits, and otherwise with the 32-bit one.
    fn long_length(&mut self, length: usize, marker16: u8, marker32: u8) {
        if let Ok(length) = u16::try_from(length) {
            self.put(marker16, length.to_be_bytes());
        } else {
            let length = u32::try_from(length).expect("no format has an item of 4 GiB");
            self.put(marker32, length.to_be_bytes());
        }
    }

    fn array_header(&mut self, length: usize) {
        match length {
            0..16 => self.0.push(marker::FIXARRAY | length as u8),
            _ => self.long_length(length, marker::ARRAY16, marker::ARRAY32),
        }
    }

    fn map_header(&mut self, length: usize) {
        match length {
            0..16 => self.0.push(marker::FIXMAP | length as u8),
            _ => self.long_length(length, marker::MAP16, marker::MAP32),
        }
    }

    fn text(&mut self, text: &str) {
        match text.len() {
            length @ 0..32 => self.0.push(marker::FIXSTR | length as u8),
            length @ 32..256 => self.put(marker::STR8, [length as u8]),
            length => self.long_length(length, marker::STR16, marker::STR32),
        }
        self.0.extend_from_slice(text.as_bytes());
    }

    /// Starts a variant that has content.
    fn variant_header(&mut self, name: &str) {
        self.map_header(1);
        self.text(name);
    }
}

/// Implements the methods for narrower integers with the one for 64 bits.
macro_rules! widen {
    ($($method:ident($type:ty) => $wide:ident,)+) => {$(
        fn $method(self, value: $type) -> Result {
            self.$wide(value.into())
        }
    )+};
}

impl ser::Serializer for &mut Encoder<'_> {
    type Ok = ();
    type Error = Infallible;
    type SerializeSeq = Self;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeMap = Self;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    fn is_human_readable(&self) -> bool {
        false
    }

    fn serialize_bool(self, value: bool) -> Result {
        self.0.push(if value { marker::TRUE } else { marker::FALSE });
        Ok(())
    }

    widen! {
        serialize_u8(u8) => serialize_u64,
        serialize_u16(u16) => serialize_u64,
        serialize_u32(u32) => serialize_u64,
        serialize_i8(i8) => serialize_i64,
        serialize_i16(i16) => serialize_i64,
        serialize_i32(i32) => serialize_i64,
    }

    fn serialize_u64(self, value: u64) -> Result {
        match value {
            0..0x80 => self.0.push(value as u8),
            0x80..0x100 => self.put(marker::UINT8, [value as u8]),
            0x100..0x1_0000 => self.put(marker::UINT16, (value as u16).to_be_bytes()),
            0x1_0000..0x1_0000_0000 => self.put(marker::UINT32, (value as u32).to_be_bytes()),
            _ => self.put(marker::UINT64, value.to_be_bytes()),
        }
        Ok(())
    }

    fn serialize_i64(self, value: i64) -> Result {
        match value {
            0.. => return self.serialize_u64(value as u64),
            -32..0 => self.0.push(value as u8),
            -0x80..-32 => self.put(marker::INT8, [value as u8]),
            -0x8000..-0x80 => self.put(marker::INT16, (value as i16).to_be_bytes()),
            -0x8000_0000..-0x8000 => self.put(marker::INT32, (value as i32).to_be_bytes()),
            _ => self.put(marker::INT64, value.to_be_bytes()),
        }
        Ok(())
    }

    fn serialize_u128(self, value: u128) -> Result {
        self.serialize_bytes(&value.to_be_bytes())
    }

    fn serialize_i128(self, value: i128) -> Result {
        self.serialize_bytes(&value.to_be_bytes())
    }

    fn serialize_f32(self, value: f32) -> Result {
        self.put(marker::FLOAT32, value.to_be_bytes());
        Ok(())
    }

    fn serialize_f64(self, value: f64) -> Result {
        self.put(marker::FLOAT64, value.to_be_bytes());
        Ok(())
    }

    fn serialize_char(self, value: char) -> Result {
        self.serialize_str(value.encode_utf8(&mut [0; 4]))
    }

    fn serialize_str(self, value: &str) -> Result {
        self.text(value);
        Ok(())
    }

    fn serialize_bytes(self, value: &[u8]) -> Result {
        match value.len() {
            length @ 0..256 => self.put(marker::BIN8, [length as u8]),
            length => self.long_length(length, marker::BIN16, marker::BIN32),
        }
        self.0.extend_from_slice(value);
        Ok(())
    }

    fn serialize_none(self) -> Result {
        self.serialize_unit()
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result {
        value.serialize(self)
    }

    fn serialize_unit(self) -> Result {
        self.0.push(marker::NIL);
        Ok(())
    }

    fn serialize_unit_struct(self, _: &'static str) -> Result {
        self.array_header(0);
        Ok(())
    }

    fn serialize_unit_variant(self, _: &'static str, _: u32, variant: &'static str) -> Result {
        self.serialize_str(variant)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: &'static str, value: &T) -> Result {
        value.serialize(self)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        value: &T,
    ) -> Result {
        self.variant_header(variant);
        value.serialize(self)
    }

    fn serialize_seq(self, length: Option<usize>) -> Result<Self> {
        self.serialize_tuple(length.expect("no format has a sequence of unknown length"))
    }

    // The default goes through `Iterator::try_for_each`, which is several functions per item type.
    fn collect_seq<I: IntoIterator<Item: Serialize>>(self, items: I) -> Result {
        let items = items.into_iter();
        let (lower, upper) = items.size_hint();
        let encoder = self.serialize_seq((upper == Some(lower)).then_some(lower))?;
        for item in items {
            item.serialize(&mut *encoder)?;
        }
        Ok(())
    }

    fn serialize_tuple(self, length: usize) -> Result<Self> {
        self.array_header(length);
        Ok(self)
    }

    fn serialize_tuple_struct(self, _: &'static str, length: usize) -> Result<Self> {
        self.serialize_tuple(length)
    }

    fn serialize_tuple_variant(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        length: usize,
    ) -> Result<Self> {
        self.variant_header(variant);
        self.serialize_tuple(length)
    }

    fn serialize_map(self, length: Option<usize>) -> Result<Self> {
        self.map_header(length.expect("no format has a map of unknown length"));
        Ok(self)
    }

    fn serialize_struct(self, _: &'static str, length: usize) -> Result<Self> {
        self.serialize_tuple(length)
    }

    fn serialize_struct_variant(
        self,
        name: &'static str,
        index: u32,
        variant: &'static str,
        length: usize,
    ) -> Result<Self> {
        self.serialize_tuple_variant(name, index, variant, length)
    }
}

/// Implements serde's traits for the items of a collection. They follow its header directly, and
/// the names of fields are not written.
macro_rules! items {
    ($($trait:ident { $(fn $method:ident($($name:ty)?);)+ })+) => {$(
        impl ser::$trait for &mut Encoder<'_> {
            type Ok = ();
            type Error = Infallible;

            $(fn $method<T: Serialize + ?Sized>(&mut self, $(_: $name,)? item: &T) -> Result {
                item.serialize(&mut **self)
            })+

            fn end(self) -> Result {
                Ok(())
            }
        }
    )+};
}

items! {
    SerializeSeq { fn serialize_element(); }
    SerializeTuple { fn serialize_element(); }
    SerializeTupleStruct { fn serialize_field(); }
    SerializeTupleVariant { fn serialize_field(); }
    SerializeMap { fn serialize_key(); fn serialize_value(); }
    SerializeStruct { fn serialize_field(&'static str); }
    SerializeStructVariant { fn serialize_field(&'static str); }
}

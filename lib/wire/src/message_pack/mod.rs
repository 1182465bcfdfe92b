//! The MessagePack encoding of messages, log entries and rows.
//!
//! ```text
//!   struct, tuple   an array of its fields; `#[serde(default)]` fills in missing ones at the end
//!   variant         its name; if it has content, a map of one entry from the name to the content
//!   newtype         its content
//!   None, ()        nil
//! ```
//!
//! The bytes are exactly those of `rmp-serde` with its default settings, and a property test
//! compares the two. We do not use that crate because of the code that it generates. It decodes
//! every type through `deserialize_any`, so each of our several hundred structs gets code for maps,
//! floats and strings, which it never encounters. That code was a sixth of the binary. Our decoder
//! reads only the kind of value that the type asks for, and our encoder has no error paths.
//!
//! Specification: <https://github.com/msgpack/msgpack/blob/master/spec.md>. The module `message`
//! lists the types that nodes exchange.

mod decoder;
mod encoder;
mod marker;
#[cfg(test)]
mod tests;

use serde::{Deserialize, Serialize};

pub use self::decoder::{Decoder, Error};
use self::encoder::Encoder;

/// The initial capacity of the buffer, in bytes. It is enough for a short message.
const INITIAL_CAPACITY: usize = 128;

/// Returns the bytes of `value`.
///
/// # Panics
/// If `value` contains a sequence or map of unknown length (as `#[serde(flatten)]` produces), an
/// item of 4 GiB or more, or a `Serialize` implementation that fails. None of our formats does.
pub fn encode<T: Serialize + ?Sized>(value: &T) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(INITIAL_CAPACITY);
    encode_to(&mut bytes, value);
    bytes
}

/// Appends the bytes of `value`.
///
/// # Panics
/// Like [`encode`].
pub fn encode_to<T: Serialize + ?Sized>(bytes: &mut Vec<u8>, value: &T) {
    let Ok(()) = value.serialize(&mut Encoder(bytes));
}

/// Decodes the value at the start of `bytes`, and ignores any bytes after it.
///
/// # Errors
/// Fails if it is not a valid `T`, or if it is nested more than 32 levels deep.
pub fn decode<'de, T: Deserialize<'de>>(bytes: &'de [u8]) -> Result<T, Error> {
    Decoder::new(bytes).read()
}

/// Decodes the two values at the start of `bytes`.
///
/// # Errors
/// Like [`decode`].
pub fn decode_pair<'de, T, U>(bytes: &'de [u8]) -> Result<(T, U), Error>
where
    T: Deserialize<'de>,
    U: Deserialize<'de>,
{
    let mut decoder = Decoder::new(bytes);
    Ok((decoder.read()?, decoder.read()?))
}

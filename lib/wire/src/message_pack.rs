//! The MessagePack encoding of messages, log entries and rows. It is that of
//! `rmp-serde` with its default settings.
//!
//! ```text
//!   struct, tuple   an array of its fields; `#[serde(default)]` fills in missing ones at the end
//!   variant         its name; if it has content, a map of one entry from the name to the content
//!   newtype         its content
//!   None, ()        nil
//! ```
//!
//! Everything is encoded and decoded by these functions. They use only one type of writer and one
//! of reader, so the compiler generates the code for each type only once. Messages between nodes
//! have their own functions, which are not generic (see `message`), so their code is generated only
//! in this crate.
//!
//! Not here: which types are messages (`message`).

use std::fmt::{self, Display};

use rmp_serde::Deserializer;
use rmp_serde::decode::ReadRefReader;
use serde::{Deserialize, Serialize};

/// Why a value cannot be decoded.
#[derive(Debug)]
pub struct Error(rmp_serde::decode::Error);

impl Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl std::error::Error for Error {}

/// Returns the bytes of `value`.
///
/// # Panics
/// If `value` contains a sequence of unknown length. None of our formats does.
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
    rmp_serde::encode::write(bytes, value).expect("formats hold only what has an encoding");
}

/// Decodes the value at the start of `bytes`.
///
/// # Errors
/// Fails if it is not a valid `T`.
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

/// Decodes values that follow one another.
pub struct Decoder<'de>(Deserializer<ReadRefReader<'de, [u8]>>);

impl<'de> Decoder<'de> {
    /// Begins at the start of `bytes`.
    pub fn new(bytes: &'de [u8]) -> Self {
        Self(Deserializer::from_read_ref(bytes))
    }

    /// Decodes the next value.
    ///
    /// # Errors
    /// Like [`decode`].
    pub fn read<T: Deserialize<'de>>(&mut self) -> Result<T, Error> {
        T::deserialize(&mut self.0).map_err(Error)
    }
}

/// The initial capacity of the buffer, in bytes. It is enough for a short message.
const INITIAL_CAPACITY: usize = 128;

#[cfg(test)]
mod tests {
    use super::*;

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
}

//! SHA-256 for what every request signs: its head and its body.
//!
//! It is that of `ring`, which is faster than `sha2` on processors without instructions for SHA.

use std::fmt;

use ring::{digest, hmac};

/// The SHA-256 of a message that arrives in pieces.
#[derive(Clone)]
pub struct Sha256(digest::Context);

impl Default for Sha256 {
    fn default() -> Self {
        Self(digest::Context::new(&digest::SHA256))
    }
}

impl Sha256 {
    /// Returns the digest of a whole message.
    pub fn digest(message: &[u8]) -> [u8; 32] {
        to_array(digest::digest(&digest::SHA256, message))
    }

    /// Adds the next bytes of the message.
    pub fn update(&mut self, data: &[u8]) {
        self.0.update(data);
    }

    /// Returns the digest of the message.
    pub fn finish(self) -> [u8; 32] {
        to_array(self.0.finish())
    }
}

impl fmt::Debug for Sha256 {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Sha256")
    }
}

/// Returns the HMAC-SHA256 of a message in parts.
pub(crate) fn hmac<'a>(key: &[u8], parts: impl IntoIterator<Item = &'a [u8]>) -> [u8; 32] {
    let mut mac = hmac::Context::with_key(&hmac::Key::new(hmac::HMAC_SHA256, key));
    parts.into_iter().for_each(|part| mac.update(part));
    to_array(mac.sign())
}

fn to_array(digest: impl AsRef<[u8]>) -> [u8; 32] {
    digest.as_ref().try_into().expect("SHA-256 has 32 bytes")
}

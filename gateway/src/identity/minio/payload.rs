//! Decrypts the bodies that `mc admin` encrypts with the caller's secret key.
//!
//! ```text
//!   salt (32) | algorithm (1) | nonce (8) | ciphertext | tag (16)
//! ```
//!
//! The format divides a long text into fragments. Only bodies of one fragment are accepted, because
//! they hold a password or a few names.

use argon2::{Algorithm, Argon2, Params, Version};
use ring::aead::{self, Aad, LessSafeKey, Nonce, UnboundKey};
use ring::pbkdf2;
use tokio::sync::Semaphore;
use wire::om::Secret;

use crate::protocol::error::S3Error;

const SALT_BYTES: usize = 32;
const NONCE_BYTES: usize = 8;
const TAG_BYTES: usize = 16;
const FRAGMENT_BYTES: usize = 16 << 10;
/// Maximum size of a body in bytes.
pub(super) const BODY_BYTES_MAX: usize = SALT_BYTES + 1 + NONCE_BYTES + FRAGMENT_BYTES + TAG_BYTES;

const ARGON2_AES: u8 = 0;
const ARGON2_CHACHA: u8 = 1;
/// Clients that are built for FIPS 140 use this algorithm.
const PBKDF2_AES: u8 = 2;
const ARGON2_MEMORY_KIB: u32 = 64 << 10;
const ARGON2_LANES: u32 = 4;
const PBKDF2_ROUNDS: u32 = 8192;
/// The first byte of the associated data of the last fragment.
const LAST_FRAGMENT: u8 = 0x80;

/// Lets the process derive one key at a time, because Argon2 takes 64 MiB of memory.
static DERIVATION: Semaphore = Semaphore::const_new(1);

/// Returns the plain text of a body. Call this only for an authorized caller, since it is costly.
pub(super) async fn decrypt(body: &[u8], secret: &Secret) -> Result<Vec<u8>, S3Error> {
    let permit = DERIVATION.acquire().await.expect("the semaphore is never closed");
    let (body, secret) = (body.to_vec(), secret.clone());

    // The thread keeps the permit, because it goes on if the client disconnects.
    let task = platform::task::spawn_bulk(move || {
        let _permit = permit;
        open(&body, secret.0.as_bytes())
    });
    let failed = |_| S3Error::internal("The request could not be decrypted. Please try again.");
    task.await.map_err(failed)?.ok_or_else(|| {
        S3Error::invalid_request("The body is not encrypted with the caller's secret key.")
    })
}

fn open(body: &[u8], secret: &[u8]) -> Option<Vec<u8>> {
    let (salt, rest) = body.split_at_checked(SALT_BYTES)?;
    let (algorithm, rest) = rest.split_first()?;
    let (prefix, sealed) = rest.split_at_checked(NONCE_BYTES)?;

    let key = derive_key(*algorithm, secret, salt)?;
    let nonce = |number: u32| {
        Nonce::try_assume_unique_for_key(&[prefix, &number.to_le_bytes()].concat()).ok()
    };

    // The tag of an empty text with the number 0 is part of each fragment's associated data.
    let tag = key.seal_in_place_separate_tag(nonce(0)?, Aad::empty(), &mut []).ok()?;
    let associated = Aad::from([&[LAST_FRAGMENT], tag.as_ref()].concat());
    key.open_in_place(nonce(1)?, associated, &mut sealed.to_vec()).ok().map(|plain| plain.to_vec())
}

fn derive_key(algorithm: u8, secret: &[u8], salt: &[u8]) -> Option<LessSafeKey> {
    let mut key = [0; 32];
    match algorithm {
        ARGON2_AES | ARGON2_CHACHA => {
            let params = Params::new(ARGON2_MEMORY_KIB, 1, ARGON2_LANES, None).ok()?;
            let argon2 = Argon2::new(Algorithm::Argon2id, Version::V0x13, params);
            argon2.hash_password_into(secret, salt, &mut key).ok()?;
        }
        PBKDF2_AES => {
            let rounds = PBKDF2_ROUNDS.try_into().ok()?;
            pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA256, rounds, salt, secret, &mut key);
        }
        _ => return None,
    }

    let cipher =
        if algorithm == ARGON2_CHACHA { &aead::CHACHA20_POLY1305 } else { &aead::AES_256_GCM };
    UnboundKey::new(cipher, &key).ok().map(LessSafeKey::new)
}

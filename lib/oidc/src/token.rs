//! Reads key sets, and checks a token's signature and claims. No I/O.

use jsonwebtoken::dangerous::insecure_decode;
use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::jwk::{Jwk, PublicKeyUse};
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey, Header, Validation};
use serde::Deserialize;
use serde_json::{Map, Value};

use crate::Error;

/// Maximum length of a token in bytes, as on AWS.
const TOKEN_BYTES_MAX: usize = 20_000;
/// Maximum length of the claim `sub` in bytes, as OpenID Connect defines it.
const SUBJECT_BYTES_MAX: usize = 255;
/// Maximum number of keys that are kept of one issuer, as on AWS.
const KEYS_MAX: usize = 100;
/// By how many seconds the clocks of an issuer and of this machine may differ.
const CLOCK_SKEW_S: u64 = 60;

/// The claim with AWS's session tags. Issuers without nested claims append the path of each value.
const TAGS_CLAIM: &str = "https://aws.amazon.com/tags";

const MALFORMED: &str = "The web identity token is not a JWT with an issuer and a signature by \
                         RSA, ECDSA or Ed25519.";

/// What a verified token says.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Token {
    /// The claim `sub`.
    pub subject: String,
    /// The client id for which it was made: the claim `azp`, or without that one of `aud`.
    pub audience: String,
    /// Its other claims that are a text, a number, a boolean or a list of these, as texts. As on
    /// AWS, `oaud` has the values of `aud`.
    pub claims: Vec<(String, Vec<String>)>,
    /// The keys and values of its session tags.
    pub tags: Vec<(String, String)>,
    /// The keys of those that are transitive.
    pub transitive_tag_keys: Vec<String>,
}

impl Token {
    /// Returns whether its claim `aud` has this client id.
    pub(crate) fn is_addressed_to(&self, client_id: &String) -> bool {
        self.claims.iter().any(|(name, values)| name == "oaud" && values.contains(client_id))
    }

    /// Adds the session tags in a claim. `path` is the claim's name after [`TAGS_CLAIM`]. Returns
    /// None if it is malformed, because a tag that a denial refers to must not get lost.
    fn add_tags(&mut self, path: &str, claim: &Value) -> Option<()> {
        match (path, claim) {
            // Keycloak's mappers can put the object in a list.
            ("", Value::Array(items)) => items.iter().try_for_each(|it| self.add_tags("", it))?,
            ("" | "/principal_tags", Value::Object(fields)) => {
                for (name, value) in fields {
                    self.add_tags(&format!("{path}/{name}"), value)?;
                }
            }
            ("/transitive_tag_keys", _) => self.transitive_tag_keys.extend(texts(claim)?),
            _ => {
                let key = path.strip_prefix("/principal_tags/")?;
                let [value] = <[String; 1]>::try_from(texts(claim)?).ok()?;
                self.tags.push((key.to_owned(), value));
            }
        }
        Some(())
    }

    /// Returns the first value of a claim.
    pub(crate) fn claim(&self, name: &str) -> Option<&str> {
        let (_, values) = self.claims.iter().find(|(other, _)| other == name)?;
        values.first().map(String::as_str)
    }
}

/// Returns the URL of a token's issuer. Nothing is verified.
pub fn issuer_of(token: &str) -> Result<String, Error> {
    Ok(crate::issuer::canonical(&Unverified::parse(token)?.issuer).to_owned())
}

/// A token that is well-formed.
pub(crate) struct Unverified<'a> {
    text: &'a str,
    header: Header,
    pub(crate) issuer: String,
}

#[derive(Deserialize)]
struct IssuerClaim {
    iss: String,
}

impl<'a> Unverified<'a> {
    pub(crate) fn parse(text: &'a str) -> Result<Self, Error> {
        // Tokens often come from a file that ends with a line break.
        let text = text.trim();
        if text.len() > TOKEN_BYTES_MAX {
            return Err(Error::Invalid(format!(
                "The web identity token is longer than {TOKEN_BYTES_MAX} bytes."
            )));
        }

        let token = insecure_decode::<IssuerClaim>(text).map_err(|_| Error::invalid(MALFORMED))?;
        if AlgorithmFamily::Hmac.algorithms().contains(&token.header.alg) {
            return Err(Error::invalid(MALFORMED));
        }
        if token.header.crit.is_some() {
            return Err(Error::invalid(
                "The web identity token needs an extension (crit) that is not supported.",
            ));
        }
        Ok(Self { text, header: token.header, issuer: token.claims.iss })
    }

    /// Checks that `key` has signed the token for one of `client_ids`, and that it is valid now.
    pub(crate) fn verify(&self, key: &DecodingKey, client_ids: &[String]) -> Result<Token, Error> {
        crate::signature::install();
        let mut validation = Validation::new(self.header.alg);
        validation.leeway = CLOCK_SKEW_S;
        validation.validate_nbf = true;
        validation.validate_aud = false;
        validation.set_required_spec_claims(&["exp", "aud", "sub"]);
        let claims: Map<String, Value> =
            jsonwebtoken::decode(self.text, key, &validation).map_err(refusal)?.claims;

        let subject = claims.get("sub").and_then(Value::as_str).unwrap_or_default().to_owned();
        if !(1..=SUBJECT_BYTES_MAX).contains(&subject.len()) {
            return Err(Error::Invalid(format!(
                "The subject (sub) of the web identity token must have 1 to {SUBJECT_BYTES_MAX} \
                 bytes."
            )));
        }
        let audience = audience_of(&claims, client_ids)?;

        // The keys for these are case-insensitive, so a claim `SUB` could pass for the subject.
        let is_other =
            |name: &str| !["sub", "aud", "oaud"].iter().any(|own| name.eq_ignore_ascii_case(own));
        let (tags, transitive_tag_keys) = (Vec::new(), Vec::new());
        let mut token = Token { subject, audience, claims: Vec::new(), tags, transitive_tag_keys };
        for (name, value) in &claims {
            if let Some(path) = name.strip_prefix(TAGS_CLAIM) {
                token.add_tags(path, value).ok_or_else(|| {
                    Error::invalid(
                        "The session tags of the web identity token are malformed. They may have \
                         principal_tags with one value each, and transitive_tag_keys.",
                    )
                })?;
            } else if name == "aud" || is_other(name) {
                let name = if name == "aud" { "oaud" } else { name.as_str() };
                token.claims.extend(texts(value).map(|values| (name.to_owned(), values)));
            }
        }
        Ok(token)
    }
}

/// Returns the registered client id for which a token was made. As on AWS, that is the client that
/// asked for it (`azp`), if the token names one.
fn audience_of(claims: &Map<String, Value>, client_ids: &[String]) -> Result<String, Error> {
    if let Some(party) = claims.get("azp") {
        return client_ids.iter().find(|id| party == *id).cloned().ok_or_else(|| {
            Error::invalid(
                "The web identity token was given to a client (azp) that is not among the client \
                 ids of the provider.",
            )
        });
    }

    let mut audiences = claims.get("aud").and_then(texts).into_iter().flatten();
    audiences
        .find(|audience| client_ids.contains(audience))
        .ok_or_else(|| refusal(ErrorKind::InvalidAudience.into()))
}

/// Returns a claim as texts, or None if it is neither a plain value nor a list of them.
fn texts(claim: &Value) -> Option<Vec<String>> {
    let text = |value: &Value| match value {
        Value::String(text) => Some(text.clone()),
        Value::Number(_) | Value::Bool(_) => Some(value.to_string()),
        _ => None,
    };
    match claim {
        Value::Array(values) => values.iter().map(text).collect(),
        value => Some(vec![text(value)?]),
    }
}

fn refusal(error: jsonwebtoken::errors::Error) -> Error {
    match error.kind() {
        ErrorKind::ExpiredSignature => Error::Expired,
        ErrorKind::InvalidSignature => Error::invalid(
            "The signature of the web identity token is wrong. The token was changed, or its \
             issuer did not sign it.",
        ),
        ErrorKind::ImmatureSignature => Error::invalid(
            "The web identity token is not valid yet (nbf). Check the clocks of its issuer and of \
             this server.",
        ),
        ErrorKind::InvalidAudience => Error::invalid(
            "The audience (aud) of the web identity token is not among the client ids of the \
             provider.",
        ),
        ErrorKind::MissingRequiredClaim(name) | ErrorKind::InvalidClaimFormat(name) => {
            Error::Invalid(format!(
                "The claim {name} of the web identity token is missing or has the wrong type."
            ))
        }
        _ => Error::invalid(MALFORMED),
    }
}

/// The public keys with which an issuer signs.
#[derive(Debug)]
pub(crate) struct KeySet(Vec<PublicKey>);

#[derive(Debug)]
struct PublicKey {
    id: Option<String>,
    /// The only algorithm for this key, if the issuer names one.
    algorithm: Option<Algorithm>,
    key: DecodingKey,
}

#[derive(Deserialize)]
struct KeySetDocument {
    keys: Vec<Value>,
}

impl KeySet {
    /// Reads a JSON Web Key Set, or returns None if it is none. Keys that are of an unknown kind
    /// or not for signatures are skipped.
    pub(crate) fn parse(document: &[u8]) -> Option<Self> {
        let document: KeySetDocument = serde_json::from_slice(document).ok()?;
        Some(Self(document.keys.into_iter().filter_map(PublicKey::parse).take(KEYS_MAX).collect()))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the key that a token names. It needs to name none if only one key fits.
    pub(crate) fn find(&self, token: &Unverified) -> Option<&DecodingKey> {
        let Header { alg, kid, .. } = &token.header;
        let mut fitting = self.0.iter().filter(|key| {
            key.key.family().algorithms().contains(alg)
                && key.algorithm.is_none_or(|only| only == *alg)
        });

        let found = match kid {
            Some(_) => fitting.find(|key| key.id == *kid),
            None => fitting.next().filter(|_| fitting.next().is_none()),
        };
        found.map(|key| &key.key)
    }
}

impl PublicKey {
    fn parse(value: Value) -> Option<Self> {
        let algorithm = value["alg"].as_str().map(str::parse).transpose().ok()?;
        let jwk: Jwk = serde_json::from_value(value).ok()?;
        let key = DecodingKey::from_jwk(&jwk).ok()?;

        let is_for_signatures =
            matches!(jwk.common.public_key_use, None | Some(PublicKeyUse::Signature));
        let is_usable = is_for_signatures && key.family() != AlgorithmFamily::Hmac;
        is_usable.then_some(Self { id: jwk.common.key_id, algorithm, key })
    }
}

#[cfg(test)]
mod tests {
    use base64::Engine;
    use base64::prelude::BASE64_URL_SAFE_NO_PAD as BASE64;
    use ring::rand::SystemRandom;
    use ring::signature::{self, EcdsaKeyPair, Ed25519KeyPair, KeyPair};
    use serde_json::json;

    use super::*;

    /// Returns the public key of a new pair, and a token with these claims that it has signed.
    fn signed(algorithm: &str, more: Value) -> (Value, String) {
        let mut claims = json!({ "iss": "i", "sub": "s", "aud": "a", "exp": u32::MAX });
        claims.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        let parts =
            [json!({ "alg": algorithm }), claims].map(|part| BASE64.encode(part.to_string()));
        let message = parts.join(".");

        let random = SystemRandom::new();
        let ecdsa = |curve, kind| {
            let document = EcdsaKeyPair::generate_pkcs8(kind, &random).unwrap();
            let pair = EcdsaKeyPair::from_pkcs8(kind, document.as_ref(), &random).unwrap();
            let point = &pair.public_key().as_ref()[1..];
            let (x, y) = point.split_at(point.len() / 2);
            let key =
                json!({"kty": "EC", "crv": curve, "x": BASE64.encode(x), "y": BASE64.encode(y)});
            (key, pair.sign(&random, message.as_bytes()).unwrap())
        };
        let (key, signature) = match algorithm {
            "ES256" => ecdsa("P-256", &signature::ECDSA_P256_SHA256_FIXED_SIGNING),
            "ES384" => ecdsa("P-384", &signature::ECDSA_P384_SHA384_FIXED_SIGNING),
            _ => {
                let pair =
                    Ed25519KeyPair::from_seed_unchecked(&wire::random::array::<32>()).unwrap();
                let x = BASE64.encode(pair.public_key());
                (json!({ "kty": "OKP", "crv": "Ed25519", "x": x }), pair.sign(message.as_bytes()))
            }
        };
        (key, format!("{message}.{}", BASE64.encode(signature)))
    }

    fn verify(keys: &[&Value], token: &str) -> Result<Token, Error> {
        let keys = KeySet::parse(json!({ "keys": keys }).to_string().as_bytes()).unwrap();
        let token = Unverified::parse(token)?;
        let key = keys.find(&token).ok_or(Error::invalid("no key"))?;
        token.verify(key, &["a".to_owned(), "b".to_owned()])
    }

    #[test]
    fn each_curve_accepts_only_its_own_key() {
        for algorithm in ["ES256", "ES384", "EdDSA"] {
            let (key, token) = signed(algorithm, json!({}));
            let (other, _) = signed(algorithm, json!({}));

            assert_eq!(verify(&[&key], &token).unwrap().subject, "s");
            assert!(verify(&[&other], &token).unwrap_err().to_string().contains("signature"));
            assert_eq!(verify(&[&key, &other], &token), Err(Error::invalid("no key")));
        }
    }

    #[test]
    fn keys_for_other_purposes_are_skipped() {
        let (key, token) = signed("ES256", json!({}));
        let unknown = json!({ "kty": "AKP" });
        assert!(verify(&[&unknown, &json!(7), &key], &token).is_ok());

        for (name, value) in [("use", "enc"), ("alg", "ES384"), ("alg", "ECDH-ES")] {
            let mut key = key.clone();
            key[name] = value.into();
            assert_eq!(verify(&[&key], &token), Err(Error::invalid("no key")), "{value}");
        }
    }

    #[test]
    fn the_audience_is_a_registered_one() {
        let audience = |claims| {
            let (key, token) = signed("EdDSA", claims);
            verify(&[&key], &token).ok().map(|token| token.audience)
        };

        assert_eq!(audience(json!({ "aud": ["x", "b"] })).as_deref(), Some("b"));
        assert_eq!(audience(json!({ "aud": ["a", "b"], "azp": "b" })).as_deref(), Some("b"));
        assert_eq!(audience(json!({ "aud": "a", "azp": "b" })).as_deref(), Some("b"));
        assert_eq!(audience(json!({ "aud": "x", "azp": "a" })).as_deref(), Some("a"));
        assert_eq!(audience(json!({ "aud": "a", "azp": "x" })), None);
        assert_eq!(audience(json!({ "aud": [] })), None);
    }

    #[test]
    fn plain_claims_become_texts_and_none_passes_for_the_subject() {
        let more = json!({ "SUB": "root", "oaud": "b", "groups": ["g", 1], "ok": true, "deep": { "a": 1 } });
        let (key, token) = signed("EdDSA", more);
        let token = verify(&[&key], &token).unwrap();

        let shown =
            token.claims.iter().map(|(name, values)| format!("{name}={}", values.join(",")));
        assert_eq!(
            shown.collect::<Vec<_>>(),
            ["oaud=a", "exp=4294967295", "groups=g,1", "iss=i", "ok=true"]
        );
    }
}

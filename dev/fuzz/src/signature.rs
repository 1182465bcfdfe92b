//! Request heads with SigV4 and SigV2 signatures, in a header or in the query.
//!
//! An input is a line `METHOD URI` and a line `name:value` for each header. The right signature
//! replaces [`PLACEHOLDER`]. The headers also serve as the credential fields of a POST form.
//!
//! Property: a signed request is refused if its method changes.

use anyhow::{Context, Result, bail};
use auth::{
    AuthError, SecretKey, SignatureSettings, SigningKey, UnverifiedSignature, VerifiedRequest,
};
use base64::prelude::{BASE64_STANDARD, Engine};
use hmac::{Hmac, KeyInit, Mac};
use http::request::Parts;
use http::{Method, Request};
use sha2::Sha256;

use crate::input::replace;

pub(crate) const ACCESS_KEY: &str = "FUZZACCESSKEY";
pub(crate) const SECRET: &str = "the-secret-of-the-fuzzer";
pub(crate) const PLACEHOLDER: &str =
    "5555555555555555555555555555555555555555555555555555555555555555";

/// The time of all inputs, and the same in the forms of SigV4.
pub(crate) const NOW_MS: u64 = 1_369_353_600_000;
pub(crate) const TIMESTAMP: &str = "20130524T000000Z";
pub(crate) const SCOPE: &str = "20130524/us-east-1/s3/aws4_request";

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let credential = format!("{ACCESS_KEY}/{SCOPE}");
    let hash = "ab".repeat(32);
    let heads = [
        head_v4(
            "PUT /b/a%20b//c?partNumber=1&uploadId=x%2F",
            TIMESTAMP,
            &["content-length:0", &format!("x-amz-content-sha256:{hash}"), "x-amz-meta-a:b  c"],
        ),
        format!(
            "GET /b/k?X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Credential={credential}&\
             X-Amz-Date={TIMESTAMP}&X-Amz-Expires=60&X-Amz-SignedHeaders=host&\
             X-Amz-Signature={PLACEHOLDER}\nhost:localhost"
        ),
        format!(
            "PUT /b/k?X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Credential={credential}&\
             X-Amz-Date={TIMESTAMP}&X-Amz-Expires=60&X-Amz-Content-Sha256={hash}&\
             X-Amz-SignedHeaders=host%3Bx-amz-content-sha256%3Bx-amz-meta-a&x-amz-meta-a=b+%20c&\
             X-Amz-Signature={PLACEHOLDER}\nhost:localhost"
        ),
        format!(
            "PUT /b/k?acl&versionId=1\nhost:localhost\ndate:Fri, 24 May 2013 00:00:00 GMT\n\
             content-type:text/plain\nx-amz-acl:private\n\
             authorization:AWS {ACCESS_KEY}:{PLACEHOLDER}"
        ),
        format!(
            "GET /b/k?AWSAccessKeyId={ACCESS_KEY}&Expires=1369353660&Signature={PLACEHOLDER}&\
             response-content-type=a%2Fb\nhost:localhost\nawsaccesskeyid:a\nsignature:b"
        ),
        format!(
            "POST /b\nhost:localhost\nx-amz-algorithm:AWS4-HMAC-SHA256\nx-amz-date:{TIMESTAMP}\n\
             x-amz-credential:{credential}\nx-amz-signature:{hash}"
        ),
    ];
    heads.map(String::into_bytes).into()
}

pub(crate) fn run(input: &[u8]) -> Result<()> {
    auth::redact::urls(input);
    let unsigned = parse_head(input)?;

    let field = |name: &str| unsigned.headers.get(name)?.to_str().ok();
    if let Ok(UnverifiedSignature::V4(form)) =
        auth::parse_form(field, &SignatureSettings::default())
    {
        form.verify_policy("", &SigningKey::decoy()).expect_err("a form needs its signature");
        return Ok(());
    }

    let (mut head, _) = sign(input, NOW_MS)?;
    let verified = verify(&head)?;
    head.method = if head.method == Method::PUT { Method::DELETE } else { Method::PUT };
    assert!(verify(&head).is_err(), "the signature does not cover the method");

    verified.chunk_decoder(&head.headers)?;
    Ok(())
}

/// Returns a head whose SigV4 signature, which is yet to be filled in, covers all headers.
pub(crate) fn head_v4(request: &str, timestamp: &str, headers: &[&str]) -> String {
    let date = format!("x-amz-date:{timestamp}");
    let headers = [&["host:localhost", &date], headers].concat();
    let mut names: Vec<_> = headers.iter().filter_map(|line| line.split(':').next()).collect();
    names.sort_unstable();

    let (headers, names, day) = (headers.join("\n"), names.join(";"), &timestamp[..8]);
    format!(
        "{request}\n{headers}\nauthorization:AWS4-HMAC-SHA256 \
         Credential={ACCESS_KEY}/{day}/us-east-1/s3/aws4_request,\
         SignedHeaders={names},Signature={PLACEHOLDER}"
    )
}

/// Signs the string that the verifier expects. Returns the signed head and its signature.
pub(crate) fn sign(text: &[u8], now_ms: u64) -> Result<(Parts, String)> {
    sign_for("s3", text, now_ms)
}

/// Like [`sign`], for any service.
pub(crate) fn sign_for(service: &'static str, text: &[u8], now_ms: u64) -> Result<(Parts, String)> {
    let head = parse_head(text)?;
    let settings = SignatureSettings { service, ..SignatureSettings::default() };
    let signature = match auth::parse(&head, now_ms, &settings)? {
        UnverifiedSignature::V4(presented) => {
            let key = SigningKey::derive(&secret(), presented.day(), presented.region(), service)
                .context("the day is invalid")?;
            match presented.verify(&head, &SigningKey::decoy()).expect_err("the key is wrong") {
                AuthError::SignatureDoesNotMatch(found) => sign_v4(&key, &found.string_to_sign),
                error => return Err(error.into()),
            }
        }
        UnverifiedSignature::V2(presented) => {
            let signature = sign_v2(&presented.strings_to_sign(&head, None)[0]);
            let is_in_query = !head.headers.contains_key("authorization");
            if is_in_query { signature.replace('+', "%2B") } else { signature }
        }
        UnverifiedSignature::Anonymous(_) => bail!("the request is anonymous"),
    };
    Ok((parse_head(&replace(text, PLACEHOLDER.as_bytes(), signature.as_bytes()))?, signature))
}

pub(crate) fn verify(head: &Parts) -> Result<VerifiedRequest> {
    Ok(match auth::parse(head, NOW_MS, &SignatureSettings::default())? {
        UnverifiedSignature::V4(presented) => {
            presented.verify(head, &signing_key(presented.day(), presented.region())?)?
        }
        UnverifiedSignature::V2(presented) => presented.verify(head, &secret(), None)?,
        UnverifiedSignature::Anonymous(_) => bail!("the request is anonymous"),
    })
}

pub(crate) fn signing_key(day: &str, region: &str) -> Result<SigningKey> {
    SigningKey::derive(&secret(), day, region, "s3").context("the day is invalid")
}

pub(crate) fn sign_v4(key: &SigningKey, text: &str) -> String {
    let mac = Hmac::<Sha256>::new_from_slice(key.as_bytes()).expect("HMAC takes any key");
    hex::encode(mac.chain_update(text).finalize().into_bytes())
}

pub(crate) fn sign_v2(text: &str) -> String {
    BASE64_STANDARD.encode(auth::sign_v2(&secret(), text))
}

fn secret() -> SecretKey {
    SecretKey::new(SECRET.to_owned())
}

fn parse_head(text: &[u8]) -> Result<Parts> {
    let mut lines = text.split(|byte| *byte == b'\n');
    let first = str::from_utf8(lines.next().unwrap_or_default())?;
    let (method, uri) = first.split_once(' ').context("there is no URI")?;

    let mut request = Request::builder().method(method).uri(uri);
    for line in lines {
        let colon = memchr::memchr(b':', line).context("a header has no colon")?;
        request = request.header(&line[..colon], &line[colon + 1..]);
    }
    Ok(request.body(())?.into_parts().0)
}

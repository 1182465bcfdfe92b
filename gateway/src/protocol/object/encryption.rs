//! Server-side encryption settings: parses the request headers and a bucket's default encryption
//! configuration.
//!
//! Invariant: no error, log line or `Debug` output contains a customer-provided (SSE-C) key.

use http::header::{HeaderMap, HeaderName, HeaderValue};
use md5::{Digest, Md5};
use wire::om::{CLUSTER_ENCRYPTION_KEY, DataKeyCustodian, Encryption, encryption_key_name};

use crate::protocol::error::S3Error;
use crate::protocol::response::set;
use crate::protocol::xml::{self, XmlElement, XmlWriter};

const ALGORITHM: &str = "AES256";
const KMS: &str = "aws:kms";
const SSE: &str = "x-amz-server-side-encryption";
const KMS_KEY: &str = "x-amz-server-side-encryption-aws-kms-key-id";
const BUCKET_KEY: &str = "x-amz-server-side-encryption-bucket-key-enabled";
const CONTEXT: &str = "x-amz-server-side-encryption-context";
const CUSTOMER_ALGORITHM: &str = "x-amz-server-side-encryption-customer-algorithm";
const CUSTOMER_KEY_MD5: &str = "x-amz-server-side-encryption-customer-key-md5";

/// A key that a client sends with each request (SSE-C).
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct CustomerKey(pub(crate) [u8; 32]);

impl std::fmt::Debug for CustomerKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("***")
    }
}

/// The object that a customer key is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CustomerKeyRole {
    /// The object that the request names.
    Target,
    /// The source of a copy.
    Source,
}

impl CustomerKeyRole {
    /// Returns the names of the headers with the algorithm, the key and its MD5.
    const fn headers(self) -> [&'static str; 3] {
        match self {
            Self::Target => {
                [CUSTOMER_ALGORITHM, "x-amz-server-side-encryption-customer-key", CUSTOMER_KEY_MD5]
            }
            Self::Source => [
                "x-amz-copy-source-server-side-encryption-customer-algorithm",
                "x-amz-copy-source-server-side-encryption-customer-key",
                "x-amz-copy-source-server-side-encryption-customer-key-md5",
            ],
        }
    }
}

/// AWS names this header in all errors about encryption.
fn invalid(message: &str, value: &str) -> S3Error {
    S3Error::invalid_argument(message, SSE, value)
}

fn text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name).map(|value| value.to_str().unwrap_or("").trim())
}

/// Whether a request says anything about encryption. Most do not, and one scan of their headers is
/// cheaper than a search for each name.
pub(crate) fn is_named(headers: &HeaderMap) -> bool {
    headers.keys().any(|name| name.as_str().contains("server-side-encryption"))
}

/// Returns whether a header is about the encryption of an object or of a copy's source.
pub(crate) fn is_of_family(name: &str) -> bool {
    name.starts_with(SSE) || name.starts_with("x-amz-copy-source-server-side-encryption")
}

/// Returns whether a header of that family is understood.
pub(crate) fn is_known_header(name: &str) -> bool {
    let roles = [CustomerKeyRole::Target, CustomerKeyRole::Source];
    [SSE, KMS_KEY, BUCKET_KEY, CONTEXT].contains(&name)
        || roles.into_iter().any(|role| role.headers().contains(&name))
}

/// Returns the key that a client sent. Fails if it is incomplete.
pub(crate) fn customer_key(
    headers: &HeaderMap,
    of: CustomerKeyRole,
) -> Result<Option<CustomerKey>, S3Error> {
    let [algorithm, key, md5] = of.headers().map(|name| text(headers, name));
    if algorithm.is_none() && key.is_none() && md5.is_none() {
        return Ok(None);
    }

    match algorithm {
        Some(ALGORITHM) => {}
        None => {
            let message = "Requests specifying Server Side Encryption with Customer provided \
                           keys must provide a valid encryption algorithm.";
            return Err(invalid(message, ""));
        }
        Some(other) => {
            let message =
                "The Encryption request you specified is not valid. Supported value: AES256.";
            return Err(S3Error {
                code: "InvalidEncryptionAlgorithmError",
                ..invalid(message, other)
            });
        }
    }

    let Some(key) = key else {
        let message = "Requests specifying Server Side Encryption with Customer provided keys \
                       must provide an appropriate secret key.";
        return Err(invalid(message, ""));
    };
    let key: Option<[u8; 32]> = decode(key);
    let (Some(key), Some(md5)) = (key, md5) else {
        return Err(invalid("The secret key was invalid for the specified algorithm.", ""));
    };

    if decode::<16>(md5) != Some(Md5::digest(key).into()) {
        let message =
            "The calculated MD5 hash of the key did not match the hash that was provided.";
        return Err(invalid(message, ""));
    }
    Ok(Some(CustomerKey(key)))
}

fn decode<const LENGTH: usize>(text: &str) -> Option<[u8; LENGTH]> {
    use base64::Engine;
    base64::engine::general_purpose::STANDARD.decode(text).ok()?.try_into().ok()
}

/// Whether a customer key came without its MD5. AWS treats it as a wrong key when an object is
/// read.
pub(crate) fn lacks_key_md5(headers: &HeaderMap, of: CustomerKeyRole) -> bool {
    let [algorithm, key, md5] = of.headers().map(|name| headers.contains_key(name));
    algorithm && key && !md5
}

/// How a client or bucket wants a new object to be encrypted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum RequestedEncryption {
    /// By the client's own key.
    Customer(CustomerKey),
    /// By the cluster.
    Cluster,
    /// By the encryption key with this name or ARN. A bucket's configuration keeps the spelling.
    Named { key: String, has_bucket_key: bool },
}

impl RequestedEncryption {
    /// Returns what the headers of a write ask for. None: nothing.
    pub(crate) fn of_headers(headers: &HeaderMap) -> Result<Option<Self>, S3Error> {
        if !is_named(headers) {
            return Ok(None);
        }

        let customer_key = customer_key(headers, CustomerKeyRole::Target)?;
        let (method, key) = (text(headers, SSE), text(headers, KMS_KEY));
        if customer_key.is_some() && (method.is_some() || key.is_some()) {
            let message = "Server Side Encryption with Customer provided key is incompatible \
                           with the encryption method specified";
            return Err(invalid(message, method.unwrap_or("")));
        }
        if headers.contains_key(CONTEXT) {
            return Err(S3Error::not_implemented(&format!("the header {CONTEXT}")));
        }

        let has_bucket_key =
            text(headers, BUCKET_KEY).is_some_and(|value| value.eq_ignore_ascii_case("true"));
        match method {
            Some(KMS) => Ok(Some(Self::named(key, has_bucket_key))),
            _ if key.is_some() => {
                let message = "Server Side Encryption with AWS KMS managed key requires HTTP \
                               header x-amz-server-side-encryption : aws:kms";
                Err(invalid(message, method.unwrap_or("")))
            }
            None => Ok(customer_key.map(Self::Customer)),
            Some(ALGORITHM) => Ok(Some(Self::Cluster)),
            Some("aws:kms:dsse" | "aws:fsx") => {
                Err(S3Error::not_implemented("this method of encryption"))
            }
            Some(other) => Err(invalid("The encryption method specified is not supported", other)),
        }
    }

    /// Returns who holds the key of an object that is encrypted in this way.
    pub(crate) fn holder(&self) -> DataKeyCustodian {
        match self {
            Self::Customer(_) => DataKeyCustodian::Customer,
            Self::Cluster => DataKeyCustodian::Cluster,
            Self::Named { key, has_bucket_key } => {
                let key = encryption_key_name(key).to_owned();
                DataKeyCustodian::Named { key, has_bucket_key: *has_bucket_key }
            }
        }
    }

    fn named(key: Option<&str>, has_bucket_key: bool) -> Self {
        let key = key.filter(|key| !key.is_empty()).unwrap_or(CLUSTER_ENCRYPTION_KEY);
        Self::Named { key: key.to_owned(), has_bucket_key }
    }

    /// Reads an `ApplyServerSideEncryptionByDefault` element.
    fn of_default(default: &XmlElement, has_bucket_key: bool) -> Result<Self, S3Error> {
        xml::children(default, ["SSEAlgorithm", "KMSMasterKeyID"])?;
        let key = default.child_text("KMSMasterKeyID").map(str::trim).filter(|key| !key.is_empty());
        match (default.child_text("SSEAlgorithm").map(str::trim), key) {
            (Some(KMS), key) => Ok(Self::named(key, has_bucket_key)),
            (Some(ALGORITHM), None) => Ok(Self::Cluster),
            (Some(ALGORITHM), Some(_)) => {
                let message = "a KMSMasterKeyID is not applicable if the default sse algorithm \
                               is not aws:kms or aws:kms:dsse";
                Err(S3Error::invalid_argument(message, "ApplyServerSideEncryptionByDefault", ""))
            }
            (Some("aws:kms:dsse"), _) => Err(S3Error::not_implemented("this method of encryption")),
            _ => Err(S3Error::malformed_xml("SSEAlgorithm must be AES256 or aws:kms")),
        }
    }
}

/// A bucket's encryption configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct BucketEncryption {
    /// How objects are encrypted whose request says nothing. Never by a customer's key.
    pub(crate) default: RequestedEncryption,
    /// `BucketKeyEnabled`. It has no effect without SSE-KMS, but Terraform expects it back.
    has_bucket_key: bool,
    /// Whether uploads with SSE-C are rejected. `None` if the configuration does not say, which
    /// allows them.
    pub(crate) blocks_customer_keys: Option<bool>,
}

impl BucketEncryption {
    /// The root element of its document.
    pub(crate) const ROOT: &str = "ServerSideEncryptionConfiguration";

    /// Parses a stored document.
    pub(crate) fn parse(document: &[u8]) -> Result<Self, S3Error> {
        Self::read(&xml::read(document, Self::ROOT, xml::ELEMENTS_MAX)?)
    }

    /// Reads a document. AWS allows only one rule.
    pub(crate) fn read(root: &XmlElement) -> Result<Self, S3Error> {
        let [Some(rule)] = xml::children(root, ["Rule"])? else {
            return Err(root.needs("one Rule"));
        };
        let [default, _, blocked] = xml::children(
            rule,
            ["ApplyServerSideEncryptionByDefault", "BucketKeyEnabled", "BlockedEncryptionTypes"],
        )?;

        let has_bucket_key = match rule.child_text("BucketKeyEnabled").map(str::trim) {
            None | Some("false") => false,
            Some("true") => true,
            Some(_) => {
                return Err(S3Error::malformed_xml("BucketKeyEnabled must be true or false"));
            }
        };

        let default = match default {
            Some(default) => RequestedEncryption::of_default(default, has_bucket_key)?,
            None => RequestedEncryption::Cluster,
        };
        let blocks_customer_keys = blocked.map(blocks_customer_keys).transpose()?.flatten();
        Ok(Self { default, has_bucket_key, blocks_customer_keys })
    }

    /// Writes the content of the document that [`Self::read`] reads.
    pub(crate) fn write(&self, out: &mut XmlWriter) {
        out.open("Rule");
        out.open("ApplyServerSideEncryptionByDefault");
        match &self.default {
            RequestedEncryption::Named { key, .. } => {
                out.text("SSEAlgorithm", KMS);
                if key != CLUSTER_ENCRYPTION_KEY {
                    out.text("KMSMasterKeyID", key);
                }
            }
            RequestedEncryption::Cluster | RequestedEncryption::Customer(_) => {
                out.text("SSEAlgorithm", ALGORITHM);
            }
        }
        out.close("ApplyServerSideEncryptionByDefault");
        out.boolean("BucketKeyEnabled", self.has_bucket_key);

        if let Some(is_blocked) = self.blocks_customer_keys {
            out.open("BlockedEncryptionTypes");
            out.text("EncryptionType", if is_blocked { "SSE-C" } else { "NONE" });
            out.close("BlockedEncryptionTypes");
        }
        out.close("Rule");
    }
}

/// Reads a `BlockedEncryptionTypes` element. Returns `None` if it is empty.
fn blocks_customer_keys(blocked: &XmlElement) -> Result<Option<bool>, S3Error> {
    blocked.allow_only(&["EncryptionType"])?;
    let all_are = |name| blocked.children.iter().all(|kind| kind.text.trim() == name);
    match (all_are("SSE-C"), all_are("NONE")) {
        (true, true) => Ok(None),
        (false, false) => Err(blocked.needs("either the EncryptionType SSE-C or NONE")),
        (is_blocked, _) => Ok(Some(is_blocked)),
    }
}

/// Rejects headers that only a write can have.
pub(crate) fn reject_method(headers: &HeaderMap) -> Result<(), S3Error> {
    match [SSE, KMS_KEY].into_iter().find(|name| headers.contains_key(*name)) {
        Some(name) => {
            let message = format!("{name} header is not supported for this operation.");
            Err(S3Error::invalid_argument(message, name, text(headers, name).unwrap_or("")))
        }
        None => Ok(()),
    }
}

/// Tells a client how an object is encrypted. `request_headers` are the headers of its request.
pub(crate) fn show(
    encryption: Option<&Encryption>,
    request_headers: &HeaderMap,
    response: &mut HeaderMap,
) {
    let Some(encryption) = encryption else { return };
    match &encryption.holder {
        DataKeyCustodian::Customer => {
            for name in [CUSTOMER_ALGORITHM, CUSTOMER_KEY_MD5] {
                if let Some(value) = request_headers.get(name) {
                    response.insert(HeaderName::from_static(name), value.clone());
                }
            }
        }
        DataKeyCustodian::Cluster => {
            drop(response.insert(SSE, HeaderValue::from_static(ALGORITHM)))
        }
        DataKeyCustodian::Named { key, has_bucket_key } => {
            response.insert(SSE, HeaderValue::from_static(KMS));
            set(response, HeaderName::from_static(KMS_KEY), key);
            if *has_bucket_key {
                response.insert(BUCKET_KEY, HeaderValue::from_static("true"));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: &str = "pO3upElrwuEXSoFwCfnZPdSsmt/xWeFa0N9KgDijwVs=";
    const MD5: &str = "DWygnHRtgiJ77HCm+1rvHw==";

    fn headers(pairs: &[(&str, &str)]) -> HeaderMap {
        let name = |short: &str| HeaderName::try_from(format!("{SSE}{short}")).unwrap();
        pairs.iter().map(|(short, value)| (name(short), value.parse().unwrap())).collect()
    }

    #[test]
    fn customer_keys_are_complete_or_refused() {
        let (algorithm, key, md5) = ("-customer-algorithm", "-customer-key", "-customer-key-md5");
        let of = |pairs: &[(&str, &str)]| customer_key(&headers(pairs), CustomerKeyRole::Target);
        assert!(of(&[(algorithm, "AES256"), (key, KEY), (md5, MD5)]).unwrap().is_some());
        assert_eq!(of(&[]), Ok(None));

        for (pairs, code) in [
            (&[(algorithm, "KMS"), (key, KEY), (md5, MD5)][..], "InvalidEncryptionAlgorithmError"),
            (&[(key, KEY), (md5, MD5)], "InvalidArgument"),
            (&[(algorithm, "AES256"), (md5, MD5)], "InvalidArgument"),
            (&[(algorithm, "AES256"), (key, KEY)], "InvalidArgument"),
            (&[(algorithm, "AES256"), (key, "c2hvcnQ="), (md5, MD5)], "InvalidArgument"),
            (
                &[(algorithm, "AES256"), (key, KEY), (md5, "AAAAAAAAAAAAAAAAAAAAAA==")],
                "InvalidArgument",
            ),
        ] {
            let refusal = of(pairs).unwrap_err();
            assert_eq!(refusal.code, code, "{pairs:?}");
            assert!(!format!("{refusal:?}").contains(KEY));
        }
    }

    #[test]
    fn methods_exclude_one_another() {
        let (algorithm, key, md5) = ("-customer-algorithm", "-customer-key", "-customer-key-md5");
        let of = |pairs: &[(&str, &str)]| {
            RequestedEncryption::of_headers(&headers(pairs)).map_err(|refusal| refusal.code)
        };
        let named =
            |key: &str| RequestedEncryption::Named { key: key.to_owned(), has_bucket_key: false };

        assert_eq!(of(&[("", "AES256")]), Ok(Some(RequestedEncryption::Cluster)));
        assert_eq!(of(&[("", "aws:kms")]), Ok(Some(named("aws/s3"))));
        assert_eq!(of(&[("", "aws:kms"), ("-aws-kms-key-id", "k")]), Ok(Some(named("k"))));

        for (pairs, code) in [
            (&[("", "AES256"), ("-aws-kms-key-id", "k")][..], "InvalidArgument"),
            (&[("-aws-kms-key-id", "k")], "InvalidArgument"),
            (&[("", "aes:kms")], "InvalidArgument"),
            (&[("", "")], "InvalidArgument"),
            (&[("", "aws:kms:dsse")], "NotImplemented"),
            (&[("", "aws:kms"), ("-context", "e30=")], "NotImplemented"),
            (&[("", "AES256"), (algorithm, "AES256"), (key, KEY), (md5, MD5)], "InvalidArgument"),
        ] {
            assert_eq!(of(pairs), Err(code), "{pairs:?}");
        }
    }

    #[test]
    fn defaults_come_back_as_they_were_written() {
        let root = "ServerSideEncryptionConfiguration";
        let parse = |rules: &str| {
            let document = format!("<{root}>{rules}</{root}>");
            BucketEncryption::parse(document.as_bytes()).map_err(|error| error.code)
        };
        let rule = |content: &str| {
            format!(
                "<Rule>\
                 <ApplyServerSideEncryptionByDefault>{content}</ApplyServerSideEncryptionByDefault>\
                 </Rule>"
            )
        };

        let blocking = |types: &str| {
            format!("<Rule><BlockedEncryptionTypes>{types}</BlockedEncryptionTypes></Rule>")
        };

        for good in [
            rule("<SSEAlgorithm>AES256</SSEAlgorithm>"),
            rule("<SSEAlgorithm>aws:kms</SSEAlgorithm>"),
            rule("<SSEAlgorithm>aws:kms</SSEAlgorithm><KMSMasterKeyID>k</KMSMasterKeyID>"),
            "<Rule><BucketKeyEnabled>true</BucketKeyEnabled></Rule>".to_owned(),
            blocking("<EncryptionType>SSE-C</EncryptionType>"),
            blocking("<EncryptionType>NONE</EncryptionType>"),
        ] {
            let requested = parse(&good).unwrap();
            let mut written = XmlWriter::new();
            requested.write(&mut written);
            let written = String::from_utf8(written.finish().to_vec()).unwrap();
            let written = &written[written.find("<Rule>").unwrap()..];
            assert_eq!(parse(written), Ok(requested), "{good}");
        }

        let aes = "<SSEAlgorithm>AES256</SSEAlgorithm>";
        for (bad, code) in [
            (String::new(), "MalformedXML"),
            (rule(aes) + &rule(aes), "MalformedXML"),
            (rule("<SSEAlgorithm>ROT13</SSEAlgorithm>"), "MalformedXML"),
            (rule(""), "MalformedXML"),
            (rule(&format!("{aes}{aes}")), "MalformedXML"),
            (
                rule("<SSEAlgorithm>aws:kms</SSEAlgorithm><KMSMasterKeyId>k</KMSMasterKeyId>"),
                "MalformedXML",
            ),
            (rule(&format!("{aes}<KMSMasterKeyID>k</KMSMasterKeyID>")), "InvalidArgument"),
            (blocking("<EncryptionType>SSE-KMS</EncryptionType>"), "MalformedXML"),
            ("<Rule><Unknown/></Rule>".to_owned(), "MalformedXML"),
        ] {
            assert_eq!(parse(&bad), Err(code), "{bad}");
        }
    }
}

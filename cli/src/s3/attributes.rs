//! The options of `ferrozone cp` that set the metadata of new objects.

use clap::Args;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderName, HeaderValue};
use jiff::Timestamp;
use mirror::copy::SYSTEM_METADATA;

const USER_METADATA_PREFIX: &str = "x-amz-meta-";
const STORAGE_CLASS: HeaderName = HeaderName::from_static("x-amz-storage-class");

/// CopyObject resets these and the storage class to the bucket's defaults, unless the request
/// repeats them.
pub(super) static ENCRYPTION: [HeaderName; 2] = [
    HeaderName::from_static("x-amz-server-side-encryption"),
    HeaderName::from_static("x-amz-server-side-encryption-aws-kms-key-id"),
];

const RETAIN_UNTIL: &str = "x-amz-object-lock-retain-until-date";

/// Returns the headers that give a new version the legal hold and the remaining retention of `source`.
pub(super) fn locks_of(source: &HeaderMap, now: Timestamp) -> HeaderMap {
    let until = source.get(RETAIN_UNTIL).and_then(|it| it.to_str().ok()?.parse::<Timestamp>().ok());
    let names: &[&str] = match until.is_some_and(|until| until > now) {
        true => &["x-amz-object-lock-legal-hold", "x-amz-object-lock-mode", RETAIN_UNTIL],
        false => &["x-amz-object-lock-legal-hold"],
    };
    let header =
        |name: &&'static str| Some((HeaderName::from_static(name), source.get(*name)?.clone()));
    names.iter().filter_map(header).collect()
}

#[derive(Debug, Args)]
pub(super) struct AttributeArgs {
    /// Content type of the new objects [default: the source's, or guessed from the file extension].
    #[arg(long, value_name = "TYPE")]
    content_type: Option<HeaderValue>,
    /// User metadata to set on the new objects. Can be repeated.
    #[arg(long, value_name = "NAME=VALUE", value_parser = parse_metadata)]
    metadata: Vec<(HeaderName, HeaderValue)>,
    /// Storage class of the new objects, such as STANDARD_IA.
    #[arg(long, value_name = "CLASS")]
    storage_class: Option<HeaderValue>,
}

impl AttributeArgs {
    /// Returns the request headers that the options stand for.
    pub(super) fn headers(&self) -> HeaderMap {
        let system = [(CONTENT_TYPE, &self.content_type), (STORAGE_CLASS, &self.storage_class)];
        let system = system.into_iter().filter_map(|(name, value)| Some((name, value.clone()?)));
        system.chain(self.metadata.iter().cloned()).collect()
    }
}

fn parse_metadata(text: &str) -> Result<(HeaderName, HeaderValue), &'static str> {
    let (name, value) =
        text.split_once('=').filter(|it| !it.0.is_empty()).ok_or("expected NAME=VALUE")?;
    let name = format!("{USER_METADATA_PREFIX}{name}").parse();
    Ok((
        name.map_err(|_| "the name must be a valid HTTP header name")?,
        HeaderValue::from_bytes(value.as_bytes())
            .map_err(|_| "the value must not contain control characters")?,
    ))
}

/// Returns the headers of a CopyObject request that applies `changes` and keeps the source's other
/// metadata. `source` is the response to HeadObject. A copy in place also keeps the storage class and
/// the encryption.
pub(super) fn for_copy(source: &HeaderMap, changes: &HeaderMap, is_in_place: bool) -> HeaderMap {
    let is_kept = |name: &HeaderName| {
        SYSTEM_METADATA.contains(name)
            || name.as_str().starts_with(USER_METADATA_PREFIX)
            || (is_in_place && (name == STORAGE_CLASS || ENCRYPTION.contains(name)))
    };
    let kept = source.iter().filter(|(name, _)| is_kept(name));

    let mut headers = HeaderMap::from_iter(kept.map(|(name, value)| (name.clone(), value.clone())));
    headers.extend(changes.clone());
    headers.insert("x-amz-metadata-directive", HeaderValue::from_static("REPLACE"));

    // The metadata must not be combined with the data of a newer object.
    if let Some(etag) = source.get(http::header::ETAG) {
        headers.insert("x-amz-copy-source-if-match", etag.clone());
    }
    headers
}

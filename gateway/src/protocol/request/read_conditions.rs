//! The conditions (`If-*` headers) of reads and of the source of a copy. They are checked here,
//! against the version that OM returned.

use http::{HeaderMap, HeaderName, HeaderValue};
use wire::clock::UnixMs;
use wire::object::checksum::Etag;

/// The result of checking the conditions of a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PreconditionResult {
    /// The request may proceed.
    Holds,
    /// 304 for GET and HEAD; 412 for a copy's source.
    NotModified,
    /// 412.
    Failed,
}

/// The names of the four headers.
pub(crate) struct ConditionHeaders {
    if_match: HeaderName,
    if_none_match: HeaderName,
    if_modified_since: HeaderName,
    if_unmodified_since: HeaderName,
}

/// The headers of GetObject and HeadObject.
pub(crate) static READ: ConditionHeaders = ConditionHeaders {
    if_match: HeaderName::from_static("if-match"),
    if_none_match: HeaderName::from_static("if-none-match"),
    if_modified_since: HeaderName::from_static("if-modified-since"),
    if_unmodified_since: HeaderName::from_static("if-unmodified-since"),
};

/// The headers of CopyObject and UploadPartCopy that concern the source.
pub(crate) static COPY_SOURCE: ConditionHeaders = ConditionHeaders {
    if_match: HeaderName::from_static("x-amz-copy-source-if-match"),
    if_none_match: HeaderName::from_static("x-amz-copy-source-if-none-match"),
    if_modified_since: HeaderName::from_static("x-amz-copy-source-if-modified-since"),
    if_unmodified_since: HeaderName::from_static("x-amz-copy-source-if-unmodified-since"),
};

/// The headers of RenameObject that concern the source.
pub(crate) static RENAME_SOURCE: ConditionHeaders = ConditionHeaders {
    if_match: HeaderName::from_static("x-amz-rename-source-if-match"),
    if_none_match: HeaderName::from_static("x-amz-rename-source-if-none-match"),
    if_modified_since: HeaderName::from_static("x-amz-rename-source-if-modified-since"),
    if_unmodified_since: HeaderName::from_static("x-amz-rename-source-if-unmodified-since"),
};

impl ConditionHeaders {
    pub(crate) fn names(&self) -> [&str; 4] {
        [&self.if_match, &self.if_none_match, &self.if_modified_since, &self.if_unmodified_since]
            .map(HeaderName::as_str)
    }

    /// Checks the conditions by RFC 9110 section 13.2.2, as S3 documents it. If-Match takes
    /// precedence over If-Unmodified-Since, and If-None-Match over If-Modified-Since. Malformed
    /// dates and dates in the future are ignored.
    pub(crate) fn decide(
        &self,
        headers: &HeaderMap,
        etag: Etag,
        modified_ms: UnixMs,
        now_ms: UnixMs,
    ) -> PreconditionResult {
        let text = |name| headers.get(name).and_then(|value| value.to_str().ok());
        let modified = modified_ms / 1000;
        // Objects are dated by OM's clock, which may be ahead of this one.
        let present = modified.max(now_ms / 1000);
        let date = |name| text(name).and_then(seconds_of_date).filter(|date| *date <= present);

        match text(&self.if_match) {
            Some(list) if !names(list, etag) => return PreconditionResult::Failed,
            Some(_) => {}
            None if date(&self.if_unmodified_since).is_some_and(|date| modified > date) => {
                return PreconditionResult::Failed;
            }
            None => {}
        }

        match text(&self.if_none_match) {
            Some(list) if names(list, etag) => PreconditionResult::NotModified,
            Some(_) => PreconditionResult::Holds,
            None if date(&self.if_modified_since).is_some_and(|date| modified <= date) => {
                PreconditionResult::NotModified
            }
            None => PreconditionResult::Holds,
        }
    }
}

/// Whether the value of `If-Range` describes this version, so that a resumed download may continue
/// with a range of it. Only a strong validator does (RFC 9110 section 13.1.5). A date is none,
/// because two versions of a key can be written within one second.
pub(crate) fn is_same_version(if_range: &HeaderValue, etag: Etag) -> bool {
    if_range.to_str().ok().and_then(Etag::parse) == Some(etag)
}

/// Whether a list of ETags contains this one, or is `*`. Items may be quoted or bare, weak or
/// strong.
fn names(list: &str, etag: Etag) -> bool {
    list.split(',').map(str::trim).any(|item| {
        item == "*"
            || Etag::parse(item.strip_prefix("W/").unwrap_or(item)).is_some_and(|item| item == etag)
    })
}

/// Converts an HTTP date to seconds since the epoch.
fn seconds_of_date(text: &str) -> Option<u64> {
    let time = httpdate::parse_http_date(text.trim()).ok()?;
    time.duration_since(std::time::UNIX_EPOCH).ok().map(|elapsed| elapsed.as_secs())
}

#[cfg(test)]
mod tests {
    use super::*;

    const ETAG: Etag = Etag { md5: [0x11; 16], parts: 0 };
    const MODIFIED_MS: u64 = 1_700_000_000_500;
    /// A minute later.
    const NOW_MS: u64 = MODIFIED_MS + 60_000;

    fn decide(headers: &[(&'static str, &str)]) -> PreconditionResult {
        let headers = headers.iter().map(|(name, value)| {
            (http::HeaderName::from_static(name), value.parse::<http::HeaderValue>().unwrap())
        });
        READ.decide(&headers.collect(), ETAG, MODIFIED_MS, NOW_MS)
    }

    fn date(offset: i64) -> String {
        let seconds = (MODIFIED_MS / 1000).checked_add_signed(offset).unwrap();
        httpdate::fmt_http_date(std::time::UNIX_EPOCH + std::time::Duration::from_secs(seconds))
    }

    #[test]
    fn single_conditions() {
        let (own, other) = (format!("\"{ETAG}\""), "\"22222222222222222222222222222222\"");
        assert_eq!(decide(&[("if-match", &own)]), PreconditionResult::Holds);
        assert_eq!(decide(&[("if-match", &ETAG.to_string())]), PreconditionResult::Holds);
        assert_eq!(decide(&[("if-match", "*")]), PreconditionResult::Holds);
        assert_eq!(decide(&[("if-match", other)]), PreconditionResult::Failed);

        assert_eq!(
            decide(&[("if-none-match", &format!("{other}, W/{own}"))]),
            PreconditionResult::NotModified
        );
        assert_eq!(decide(&[("if-none-match", other)]), PreconditionResult::Holds);

        assert_eq!(decide(&[("if-modified-since", &date(0))]), PreconditionResult::NotModified);
        assert_eq!(decide(&[("if-modified-since", &date(-1))]), PreconditionResult::Holds);
        assert_eq!(decide(&[("if-unmodified-since", &date(0))]), PreconditionResult::Holds);
        assert_eq!(decide(&[("if-unmodified-since", &date(-1))]), PreconditionResult::Failed);
        assert_eq!(decide(&[("if-modified-since", "never")]), PreconditionResult::Holds);
        assert_eq!(decide(&[("if-modified-since", &date(60))]), PreconditionResult::NotModified);
        assert_eq!(
            decide(&[("if-modified-since", &date(61))]),
            PreconditionResult::Holds,
            "in the future"
        );
    }

    #[test]
    fn etags_outweigh_dates() {
        let own = format!("\"{ETAG}\"");
        assert_eq!(
            decide(&[("if-match", &own), ("if-unmodified-since", &date(-9))]),
            PreconditionResult::Holds
        );
        let other = "\"22222222222222222222222222222222\"";
        assert_eq!(
            decide(&[("if-none-match", other), ("if-modified-since", &date(9))]),
            PreconditionResult::Holds
        );
    }
}

//! Every error as S3 reports it: code, status, message and further elements. All internal errors
//! become S3 codes here.
//!
//! Invariant: messages state the cause, but never reveal file paths or other internals. A node's
//! name appears only if that node prevents an authorized write.
//!
//! A temporary condition is reported with 503 and `Retry-After`, never with 500.
//! docs/concepts/failures.md lists the response for each condition.

use std::sync::Arc;

use auth::redact::{self, REDACTED};
use auth::{AuthError, PolicyError, UserIdentity};
use http::StatusCode;
use rpc::http::Throttled;
use rpc::service::CallError;
use wire::names::NameError;
use wire::om::{IamErrorKind, Rejection, SnapshotKind};
use wire::status::{DISKS_FULL_REASON, Failure, Status};

/// Seconds after which a client should try again when the server is overloaded or starting.
const RETRY_AFTER_S: u64 = 1;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{code}: {message}")]
pub(crate) struct S3Error {
    /// `<Code>`.
    pub(crate) code: &'static str,
    pub(crate) status: StatusCode,
    /// `<Message>`.
    pub(crate) message: String,
    /// Further elements of the body, in order.
    pub(crate) details: Vec<(&'static str, String)>,
    /// Headers that are sent with this error.
    pub(crate) headers: Vec<(&'static str, String)>,
    /// The reason for a denial, for operators. It is never sent to the client.
    pub(crate) denial: Option<Box<Denial>>,
    /// Whether it is written as STS writes errors. Its clients do not understand those of S3.
    pub(crate) is_of_sts: bool,
}

/// Why a request was denied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Denial {
    /// The user who signed it.
    pub(crate) user: Option<Arc<UserIdentity>>,
    /// The rule or fact that caused the denial, as a sentence.
    pub(crate) why: String,
}

impl S3Error {
    pub(crate) fn new(code: &'static str, status: StatusCode, message: impl Into<String>) -> Self {
        Self {
            code,
            status,
            message: message.into(),
            details: Vec::new(),
            headers: Vec::new(),
            denial: None,
            is_of_sts: false,
        }
    }

    /// Makes an error with status 400.
    pub(crate) fn bad_request(code: &'static str, message: impl Into<String>) -> Self {
        Self::new(code, StatusCode::BAD_REQUEST, message)
    }

    /// Makes an error with status 404.
    pub(crate) fn not_found(code: &'static str, message: impl Into<String>) -> Self {
        Self::new(code, StatusCode::NOT_FOUND, message)
    }

    #[must_use]
    pub(crate) fn with(mut self, name: &'static str, value: impl Into<String>) -> Self {
        self.details.push((name, value.into()));
        self
    }

    #[must_use]
    pub(crate) fn with_header(mut self, name: &'static str, value: impl Into<String>) -> Self {
        self.headers.push((name, value.into()));
        self
    }

    /// Writes the error as STS does.
    #[must_use]
    pub(crate) fn of_sts(self) -> Self {
        Self { is_of_sts: true, ..self }
    }

    /// 400 InvalidArgument about one parameter or header. Credentials are not repeated.
    pub(crate) fn invalid_argument(message: impl Into<String>, name: &str, value: &str) -> Self {
        let error = Self::bad_request("InvalidArgument", message).with("ArgumentName", name);
        match value {
            "" => error,
            _ if redact::is_credential(name) => error.with("ArgumentValue", REDACTED),
            _ => error.with(
                "ArgumentValue",
                clip(&String::from_utf8_lossy(&redact::urls(value.as_bytes()))),
            ),
        }
    }

    pub(crate) fn invalid_request(message: impl Into<String>) -> Self {
        Self::bad_request("InvalidRequest", message)
    }

    /// 400 InvalidURI: the path or query cannot be decoded.
    pub(crate) fn invalid_uri() -> Self {
        Self::bad_request("InvalidURI", "Couldn't parse the specified URI.")
    }

    pub(crate) fn invalid_bucket_name(name: &str) -> Self {
        Self::bad_request("InvalidBucketName", "The specified bucket is not valid.")
            .with("BucketName", clip(name))
    }

    /// 400 MalformedXML. `reason` names the element and says what is wrong with it.
    pub(crate) fn malformed_xml(reason: impl AsRef<str>) -> Self {
        let message = "The XML you provided was not well-formed or did not validate against our \
                       published schema";
        Self::bad_request("MalformedXML", format!("{message}: {}", clip(reason.as_ref())))
    }

    /// 501 NotImplemented, with the name of the missing feature.
    pub(crate) fn not_implemented(what: &str) -> Self {
        let what = clip(what);
        let message = format!(
            "A header or query you provided requests a function that is not implemented: {what}. \
             Nothing was stored."
        );
        Self::new("NotImplemented", StatusCode::NOT_IMPLEMENTED, message)
    }

    pub(crate) fn method_not_allowed(method: &str, resource: &'static str) -> Self {
        let message = "The specified method is not allowed against this resource.";
        Self::new("MethodNotAllowed", StatusCode::METHOD_NOT_ALLOWED, message)
            .with("Method", clip(method))
            .with("ResourceType", resource)
    }

    /// 403 AccessDenied. Only operators learn the reason.
    pub(crate) fn access_denied(why: impl Into<String>) -> Self {
        let denial = Some(Box::new(Denial { user: None, why: why.into() }));
        Self { denial, ..Self::new("AccessDenied", StatusCode::FORBIDDEN, "Access Denied") }
    }

    /// 403 AccessDenied with a reason that the caller may know.
    pub(crate) fn access_denied_openly(why: &str) -> Self {
        Self { message: why.to_owned(), ..Self::access_denied(why) }
    }

    /// 403 AccessDenied because of Block Public Access. As on AWS, the client is told the reason.
    pub(crate) fn blocked(what: &str, setting: &str) -> Self {
        let why = format!("{what} are blocked by the {setting} block public access setting");
        let message = format!(
            "Access Denied because {why}. The bucket's owner can change that with \
             PutPublicAccessBlock. New buckets do not have the setting if the server runs with \
             s3.new_buckets_open or --compat minio."
        );
        Self { message, ..Self::access_denied(why) }
    }

    /// Adds the user to the denial details for operators. Leaves other errors unchanged.
    #[must_use]
    pub(crate) fn with_denied_user(mut self, user: Option<&Arc<UserIdentity>>) -> Self {
        if self.status == StatusCode::FORBIDDEN {
            let mut denial = self.take_denial();
            denial.user = denial.user.or_else(|| user.cloned());
            self.denial = Some(Box::new(denial));
        }
        self
    }

    /// Takes the denial details for operators. The reason defaults to the error message.
    pub(crate) fn take_denial(&mut self) -> Denial {
        let denial = self.denial.take().map(|denial| *denial);
        denial.unwrap_or_else(|| Denial { user: None, why: clip(&self.message) })
    }

    pub(crate) fn no_such_bucket(name: &str) -> Self {
        Self::not_found("NoSuchBucket", "The specified bucket does not exist")
            .with("BucketName", clip(name))
    }

    /// 400 InvalidBucketOwnerAWSAccountID if an expected owner has neither the form of an account's
    /// id nor that of a canonical one.
    pub(crate) fn of_malformed_owner(given: &[u8]) -> Option<Self> {
        let is_id = (given.len() == 12 && given.iter().all(u8::is_ascii_digit))
            || (given.len() == 64 && given.iter().all(u8::is_ascii_hexdigit));
        let message = format!(
            "The value of the expected bucket owner parameter must be an AWS Account ID... [{}]",
            clip(&String::from_utf8_lossy(given))
        );
        (!is_id).then(|| Self::bad_request("InvalidBucketOwnerAWSAccountID", message))
    }

    /// The error for a bucket that the operator has blocked.
    pub(crate) fn all_access_disabled() -> Self {
        let message = "All access to this bucket has been disabled by the operator.";
        Self::new("AllAccessDisabled", StatusCode::FORBIDDEN, message)
    }

    pub(crate) fn no_such_key(key: &str) -> Self {
        Self::not_found("NoSuchKey", "The specified key does not exist.").with("Key", key)
    }

    pub(crate) fn no_such_version(key: &str, version: &str) -> Self {
        Self::not_found("NoSuchVersion", "The specified version does not exist.")
            .with("Key", key)
            .with("VersionId", clip(version))
    }

    /// 412 PreconditionFailed, with the header that does not hold.
    pub(crate) fn precondition_failed(condition: &str) -> Self {
        let message = "At least one of the pre-conditions you specified did not hold";
        Self::new("PreconditionFailed", StatusCode::PRECONDITION_FAILED, message)
            .with("Condition", condition)
    }

    /// 400 BadDigest: the body has another digest than the request declares.
    pub(crate) fn bad_digest(algorithm: &str, place: &str, declared: &str, computed: &str) -> Self {
        let message =
            format!("The {algorithm} you specified did not match the calculated checksum.");
        Self::bad_request("BadDigest", message)
            .with("Algorithm", algorithm)
            .with("Place", place)
            .with("ExpectedDigest", clip(declared))
            .with("CalculatedDigest", computed)
    }

    /// 400 InvalidDigest: the value of Content-MD5 is malformed.
    pub(crate) fn invalid_digest(value: &str) -> Self {
        Self::bad_request("InvalidDigest", "The Content-MD5 you specified was invalid.")
            .with("Content-MD5", clip(value))
    }

    pub(crate) fn incomplete_body() -> Self {
        Self::bad_request(
            "IncompleteBody",
            "You did not provide the number of bytes specified by the Content-Length HTTP header",
        )
    }

    pub(crate) fn entity_too_large(proposed: u64, maximum: u64) -> Self {
        Self::bad_request("EntityTooLarge", "Your proposed upload exceeds the maximum allowed size")
            .with("ProposedSize", proposed.to_string())
            .with("MaxSizeAllowed", maximum.to_string())
    }

    pub(crate) fn missing_content_length() -> Self {
        Self::new(
            "MissingContentLength",
            StatusCode::LENGTH_REQUIRED,
            "You must provide the Content-Length HTTP header.",
        )
    }

    /// 400 RequestTimeout: the body arrived too slowly.
    pub(crate) fn request_timeout() -> Self {
        let message = "Your socket connection to the server was not read from or written to \
                       within the timeout period.";
        Self::bad_request("RequestTimeout", message)
    }

    /// 503 SlowDown, with the limit that was reached.
    pub(crate) fn slow_down(limit: &str) -> Self {
        let message = format!("Please reduce your request rate: {limit}.");
        Self::new("SlowDown", StatusCode::SERVICE_UNAVAILABLE, message)
            .with_header("retry-after", RETRY_AFTER_S.to_string())
    }

    /// 503 ServiceUnavailable: the access key was given to another user during the request. SDKs
    /// retry automatically.
    pub(crate) fn access_key_moved() -> Self {
        Self::unavailable("The access key now belongs to another user. Please try again.")
    }

    /// 503 ServiceUnavailable, with the reason.
    pub(crate) fn unavailable(message: impl Into<String>) -> Self {
        Self::new("ServiceUnavailable", StatusCode::SERVICE_UNAVAILABLE, message)
            .with_header("retry-after", RETRY_AFTER_S.to_string())
    }

    pub(crate) fn internal(message: impl Into<String>) -> Self {
        Self::new("InternalError", StatusCode::INTERNAL_SERVER_ERROR, message)
    }

    /// 409 OperationAborted: another request won, and the client should try again.
    pub(crate) fn conflict() -> Self {
        let message = "A conflicting conditional operation is currently in progress against this \
                       resource. Please try again.";
        Self::new("OperationAborted", StatusCode::CONFLICT, message)
    }
}

/// Cuts off long text from a client, so that responses stay small.
pub(crate) fn clip(text: &str) -> String {
    const ECHO_BYTES_MAX: usize = 1024;
    let end = (0..=ECHO_BYTES_MAX.min(text.len()))
        .rev()
        .find(|at| text.is_char_boundary(*at))
        .unwrap_or(0);
    text[..end].to_owned()
}

impl From<AuthError> for S3Error {
    fn from(error: AuthError) -> Self {
        let mut refusal = Self::new(error.s3_code(), error.status(), error.to_string());
        refusal.details = error.details();
        refusal
    }
}

/// The status is not 503, because a load balancer could then take the server out of service for
/// everybody.
impl From<Throttled> for S3Error {
    fn from(throttled: Throttled) -> Self {
        Self::new(
            "SlowDown",
            StatusCode::TOO_MANY_REQUESTS,
            format!("The request was rejected: {throttled}."),
        )
        .with_header("retry-after", throttled.retry_after_s.to_string())
    }
}

impl From<PolicyError> for S3Error {
    fn from(error: PolicyError) -> Self {
        let mut refusal = Self::new(error.s3_code(), error.status(), error.to_string());
        refusal.details = error.details();
        refusal
    }
}

impl From<NameError> for S3Error {
    fn from(error: NameError) -> Self {
        match &error {
            NameError::Bucket(name, why) => Self::bad_request(
                "InvalidBucketName",
                format!("The specified bucket is not valid: {why}."),
            )
            .with("BucketName", name.clone()),
            NameError::KeyTooLong(bytes) => {
                Self::bad_request("KeyTooLongError", "Your key is too long")
                    .with("Size", bytes.to_string())
                    .with("MaxSizeAllowed", wire::limits::KEY_NAME_BYTES_MAX.to_string())
            }
            NameError::KeyEmpty => Self::invalid_argument("The key is empty.", "key", ""),
            NameError::KeyNotUtf8 => Self::invalid_uri(),
        }
    }
}

impl From<Rejection> for S3Error {
    fn from(rejection: Rejection) -> Self {
        match rejection {
            Rejection::NoSuchBucket => {
                Self::not_found("NoSuchBucket", "The specified bucket does not exist")
            }
            Rejection::BucketExists { .. } => Self::new(
                "BucketAlreadyExists",
                StatusCode::CONFLICT,
                "The requested bucket name is not available. The bucket namespace is shared by \
                 all users of the system. Please select a different name and try again.",
            ),
            Rejection::BucketNotEmpty => Self::new(
                "BucketNotEmpty",
                StatusCode::CONFLICT,
                "The bucket you tried to delete is not empty",
            ),
            Rejection::TooManyBuckets => Self::bad_request(
                "TooManyBuckets",
                "You have attempted to create more buckets than allowed",
            )
            .with("MaxBuckets", wire::limits::BUCKETS_PER_OWNER_MAX.to_string()),
            // The gateway handles both by repeating the permission check. They reach the client
            // only if that fails several times.
            Rejection::StaleBucket(_) | Rejection::StaleAccess { .. } | Rejection::InGroup(_) => {
                Self::conflict()
            }
            Rejection::NoSuchAccessKey => {
                AuthError::InvalidAccessKeyId { access_key: String::new() }.into()
            }
            Rejection::NoSuchKey => {
                Self::not_found("NoSuchKey", "The specified key does not exist.")
            }
            // The ETag is left out, because a caller who may write may not be allowed to read.
            Rejection::PreconditionFailed { .. } => Self::new(
                "PreconditionFailed",
                StatusCode::PRECONDITION_FAILED,
                "At least one of the pre-conditions you specified did not hold",
            ),
            Rejection::NoSuchUpload => Self::not_found(
                "NoSuchUpload",
                "The specified upload does not exist. The upload ID may be invalid, or the \
                 upload may have been aborted or completed.",
            ),
            // The client's `ETag` is added by the handler, which alone knows it.
            Rejection::InvalidPart { part, .. } => Self::bad_request(
                "InvalidPart",
                "One or more of the specified parts could not be found.  The part may not have \
                 been uploaded, or the specified entity tag may not match the part's entity tag.",
            )
            .with("PartNumber", part.to_string()),
            Rejection::InvalidPartOrder => Self::bad_request(
                "InvalidPartOrder",
                "The list of parts was not in ascending order. Parts must be ordered by part \
                 number.",
            ),
            Rejection::PartTooSmall { part, size, minimum } => Self::bad_request(
                "EntityTooSmall",
                "Your proposed upload is smaller than the minimum allowed size",
            )
            .with("ProposedSize", size.to_string())
            .with("MinSizeAllowed", minimum.to_string())
            .with("PartNumber", part.to_string()),
            Rejection::ChecksumMismatch { algorithm, computed } => Self::bad_request(
                "BadDigest",
                format!(
                    "The {} you specified did not match the calculated checksum.",
                    algorithm.name().to_ascii_lowercase()
                ),
            )
            .with("CalculatedDigest", computed),
            Rejection::SizeMismatch { declared, actual } => Self::invalid_request(format!(
                "The provided 'x-amz-mp-object-size' header value {declared} does not match what \
                 was computed: {actual}"
            )),
            // The gateway's session ended while the body was being stored. Nothing was committed,
            // so the client can try again.
            Rejection::SessionEnded | Rejection::NotOnLoan(_) | Rejection::Forgotten => {
                Self::slow_down("the request took too long and its space was reclaimed")
            }
            Rejection::SourceChanged | Rejection::ObjectChanged => Self::conflict(),
            Rejection::CannotShare => Self::internal("The source cannot be copied by reference."),
            Rejection::Invalid(message) => Self::invalid_request(message),
            // S3 has no quotas. This is the code and status that Ozone and Ceph send.
            Rejection::QuotaExceeded { of, unit, limit, wanted } => {
                let hint = match unit {
                    wire::om::QuotaUnit::Buckets => "",
                    _ => {
                        " Older versions and unfinished multipart uploads count too. So do the \
                         users, policies and bucket settings of an account, beyond 1.5 MiB."
                    }
                };
                let message = format!(
                    "The quota of {of} is {limit} {}, this request would make it {wanted}. \
                     Nothing was stored.{hint}",
                    unit.name()
                );
                Self::new("QuotaExceeded", StatusCode::FORBIDDEN, message)
            }
            // Handlers that know the request say more about these two.
            Rejection::NoSuchVersion => {
                Self::not_found("NoSuchVersion", "The specified version does not exist.")
            }
            Rejection::IsDeleteMarker(_) => {
                Self::not_found("NoSuchKey", "The specified key does not exist.")
            }
            Rejection::Locked => Self::new(
                "AccessDenied",
                StatusCode::FORBIDDEN,
                "Access Denied because object protected by object lock.",
            ),
            Rejection::Closed => Self::unavailable(
                "The store is closed while its operator checks a recovery. Please try again later.",
            ),
            Rejection::Unconfirmed => Self::unavailable(
                "Versions in buckets with Object Lock cannot be deleted until the operator has \
                 confirmed a recovery.",
            ),
            Rejection::NoSuchSnapshot(name) => {
                Self::not_found("NoSuchSnapshot", format!("The bucket has no snapshot {name}."))
            }
            Rejection::SnapshotExists(name) => {
                let message = format!("The bucket already has a snapshot {name}.");
                Self::new("SnapshotAlreadyExists", StatusCode::CONFLICT, message)
            }
            Rejection::TooManySnapshots { kind, is_of_account, limit } => {
                let whose = if is_of_account { "account" } else { "bucket" };
                let what = match kind {
                    SnapshotKind::Manual => "manual snapshots",
                    SnapshotKind::Scheduled => "scheduled snapshots",
                    SnapshotKind::Rollback => "snapshots of rollbacks (undo-...)",
                };
                let message = format!("The {whose} has {limit} {what} already. Delete one first.");
                Self::bad_request("TooManySnapshots", message)
            }
            Rejection::HasSnapshots => Self::new(
                "BucketNotEmpty",
                StatusCode::CONFLICT,
                "The bucket you tried to delete has snapshots or a schedule of them. Delete the \
                 snapshots first, which needs the permission snapshot:Delete.",
            ),
            Rejection::ReadOnly => Self::access_denied_openly(
                "Access Denied because the bucket is a read-only link to a snapshot.",
            ),
            Rejection::NoObjectLock => {
                Self::invalid_request("Bucket is missing Object Lock Configuration")
            }
            Rejection::WrongVersioning => Self::new(
                "InvalidBucketState",
                StatusCode::CONFLICT,
                "Versioning must be 'Enabled' on the bucket to apply a Object Lock configuration",
            ),
            Rejection::NoSuchEncryptionKey(key) => Self::bad_request(
                "KMS.NotFoundException",
                format!("Invalid keyId '{}'", clip(&key)),
            ),
            Rejection::EncryptionKeyDisabled(key) => {
                Self::bad_request("KMS.DisabledException", format!("{} is disabled.", clip(&key)))
            }
            Rejection::InvalidToken => Self::bad_request(
                "InvalidToken",
                "The provided token is malformed or otherwise invalid.",
            ),
            Rejection::Iam(kind, message) => match kind {
                IamErrorKind::NoSuchEntity => Self::not_found("NoSuchEntity", message),
                IamErrorKind::EntityAlreadyExists => {
                    Self::new("EntityAlreadyExists", StatusCode::CONFLICT, message)
                }
                IamErrorKind::DeleteConflict => {
                    Self::new("DeleteConflict", StatusCode::CONFLICT, message)
                }
                IamErrorKind::LimitExceeded => {
                    Self::new("LimitExceeded", StatusCode::CONFLICT, message)
                }
                IamErrorKind::ValidationError => Self::bad_request("ValidationError", message),
                IamErrorKind::AccessDenied => Self::access_denied_openly(&message),
            },
            // These come only from operators' calls.
            Rejection::NoSuchVolume => {
                Self::not_found("NoSuchVolume", "The specified volume does not exist.")
            }
            Rejection::VolumeExists
            | Rejection::VolumeNotEmpty
            | Rejection::EncryptionKeyExists(_) => Self::conflict(),
            Rejection::DamagedRow => Self::internal(
                "The metadata of this object is damaged. Nothing was changed. An operator should \
                 run `ferrozone status`.",
            ),
        }
    }
}

/// The beginning of the message of a write that finds no space.
pub(crate) const DISKS_FULL: &str =
    "Too many disks are full: nothing was stored. Reads and deletions still work.";

impl From<Failure> for S3Error {
    fn from(failure: Failure) -> Self {
        match failure.status {
            Status::DiskFull => {
                let advice = match failure.needs_operator {
                    true => failure.message.as_str(),
                    false => {
                        "Delete objects, or add a disk. `ferrozone status` lists the full ones."
                    }
                };
                Self::unavailable(format!("{DISKS_FULL} {advice}"))
                    .with("Reason", DISKS_FULL_REASON)
            }
            _ if failure.needs_operator => {
                Self::unavailable(format!("Nothing was stored. {}", failure.message))
            }
            Status::Retry | Status::Refused | Status::NotReady => {
                Self::slow_down("the service is starting or overloaded")
            }
            Status::NotLeader => Self::unavailable(
                "The metadata service has no leader at the moment. Please try again.",
            ),
            Status::Unknown => Self::unavailable(
                "The outcome of the request is unknown. Check whether it took effect, or retry it.",
            ),
            Status::Invalid => Self::invalid_request(failure.message),
            Status::Corrupt => Self::internal(
                "The data of this object is damaged, and no intact replica is left. An operator \
                 should run `ferrozone status`.",
            ),
            // OM never returns this. It comes from datanodes that lack a block.
            Status::NotFound => Self::internal(
                "The data of this object is missing on all disks. An operator should run \
                 `ferrozone status`.",
            ),
            Status::Denied | Status::Internal => {
                Self::internal("We encountered an internal error. Please try again.")
            }
        }
    }
}

impl From<CallError> for S3Error {
    fn from(error: CallError) -> Self {
        match error {
            CallError::Rejected(rejection) => rejection.into(),
            CallError::Failed(failure) => {
                // Log the details here, because the client does not get them.
                tracing::warn!(
                    status = ?failure.status,
                    message = %failure.message,
                    "a call failed"
                );
                failure.into()
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use wire::object::checksum::Etag;
    use wire::om::UserId;

    #[test]
    fn rejections_have_their_codes() {
        let owner = UserId("u".to_owned());
        for (rejection, status, code) in [
            (Rejection::NoSuchBucket, 404, "NoSuchBucket"),
            (Rejection::BucketExists { owner }, 409, "BucketAlreadyExists"),
            (Rejection::BucketNotEmpty, 409, "BucketNotEmpty"),
            (Rejection::TooManyBuckets, 400, "TooManyBuckets"),
            (Rejection::NoSuchKey, 404, "NoSuchKey"),
            (
                Rejection::PreconditionFailed { current: Some(Etag::default()) },
                412,
                "PreconditionFailed",
            ),
            (Rejection::NoSuchUpload, 404, "NoSuchUpload"),
            (Rejection::InvalidPart { part: 1, actual: None }, 400, "InvalidPart"),
            (Rejection::InvalidPartOrder, 400, "InvalidPartOrder"),
            (Rejection::PartTooSmall { part: 1, size: 1, minimum: 5 }, 400, "EntityTooSmall"),
            (Rejection::SizeMismatch { declared: 1, actual: 2 }, 400, "InvalidRequest"),
            (Rejection::SessionEnded, 503, "SlowDown"),
            (Rejection::DamagedRow, 500, "InternalError"),
            (
                Rejection::QuotaExceeded {
                    of: "bucket b".to_owned(),
                    unit: wire::om::QuotaUnit::Bytes,
                    limit: 1,
                    wanted: 2,
                },
                403,
                "QuotaExceeded",
            ),
        ] {
            let error = S3Error::from(rejection);
            assert_eq!((error.status.as_u16(), error.code), (status, code));
        }
    }

    #[test]
    fn failures_say_what_to_do_and_hide_internals() {
        let secret = "open /var/lib/x: permission denied";
        for (status, http, code, words) in [
            (Status::Retry, 503, "SlowDown", "overloaded"),
            (Status::NotLeader, 503, "ServiceUnavailable", "leader"),
            (Status::Unknown, 503, "ServiceUnavailable", "is unknown"),
            (Status::DiskFull, 503, "ServiceUnavailable", "disks are full"),
            (Status::Corrupt, 500, "InternalError", "damaged"),
            (Status::NotFound, 500, "InternalError", "missing"),
            (Status::Internal, 500, "InternalError", "internal error"),
        ] {
            let error = S3Error::from(Failure::new(status, secret));
            assert_eq!((error.status.as_u16(), error.code), (http, code), "{status:?}");
            assert!(
                error.message.contains(words) && !error.message.contains("/var"),
                "{}",
                error.message
            );
            assert_eq!(error.headers.iter().any(|(name, _)| *name == "retry-after"), http == 503);
            let has_reason = error.details.contains(&("Reason", DISKS_FULL_REASON.to_owned()));
            assert_eq!(has_reason, status == Status::DiskFull);
        }
    }

    #[test]
    fn echoes_are_short_and_cut_between_characters() {
        assert_eq!(clip(&"\u{e9}".repeat(2000)).len(), 1024);
        assert_eq!(clip(&format!("a{}", "\u{e9}".repeat(2000))).len(), 1023);
    }
}

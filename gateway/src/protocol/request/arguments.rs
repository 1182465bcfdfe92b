//! The arguments of an operation: the header and query values that policies can test. They are
//! parsed once, so that a request cannot be authorized for one value and executed with another.
//!
//! ```text
//!   headers, query or form --(the route's list)--> Arguments --+--> the authorizer
//!                                                              +--> the handler
//! ```
//!
//! Invariants:
//! * The authorizer and the handler read the same [`Arguments`]. The parsers of their headers are
//!   private to `protocol`.
//! * Each route lists its operation's arguments. Any other value is ignored, so it can neither
//!   satisfy a policy condition nor affect the operation.

use std::sync::atomic::{AtomicBool, Ordering};

use auth::{AclArguments, ListingArguments, Ownership, WriteArguments};
use http::HeaderMap;
use wire::clock::UnixMs;
use wire::ids::WriteId;
use wire::om::{
    DataKeyCustodian, GivenTime, KeySettings, REPLICA_HEADER, SnapshotName, StorageClass,
    WriteCondition,
};

use crate::protocol::error::{S3Error, clip};
use crate::protocol::object::acl::{self, UnresolvedAcl};
use crate::protocol::object::encryption::RequestedEncryption;
use crate::protocol::object::ids::upload_id;
use crate::protocol::object::{headers, lock, tags};
use crate::protocol::query::Query;
use crate::protocol::request::conditions::write_condition;
use crate::protocol::request::copy_source::{COPY_SOURCE_HEADER, CopySource};
use crate::protocol::request::listing::{name_parameter, page_size};

/// Our own header, by which an admin or replication gives a new version the modification time that
/// it had on another server. It begins with `x-amz-`, so a signature must cover it and it cannot be
/// added to a presigned URL.
pub(crate) const LAST_MODIFIED: &str = "x-amz-ferrozone-last-modified";

/// Our own header that accompanies [`LAST_MODIFIED`] if the version was renamed in the other store.
const RENAMED: &str = "x-amz-ferrozone-renamed";

/// Our own query parameter, which names a snapshot of the bucket.
pub(crate) const SNAPSHOT_NAME: &str = "snapshotName";

/// A value, or a group of values, that an operation can have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Argument {
    /// `versionId`.
    Version,
    /// `uploadId`.
    Upload,
    /// `prefix`, `delimiter` and `max-keys`.
    Listing,
    /// `If-Match` and `If-None-Match` of a write.
    Condition,
    /// `x-amz-bypass-governance-retention`.
    Bypass,
    /// `x-amz-acl` and `x-amz-grant-*`.
    Acl,
    /// An ACL in the body, if the head has none. The handler tells the authorizer what it is.
    AclBody,
    /// `x-amz-tagging`.
    Tags,
    /// `x-amz-object-lock-*`.
    Lock,
    /// `x-amz-storage-class`.
    Class,
    /// `x-amz-server-side-encryption*` of a new object.
    Encryption,
    /// `x-amz-website-redirect-location`.
    Redirect,
    /// `x-amz-copy-source`.
    CopySource,
    /// `x-amz-metadata-directive` and `x-amz-tagging-directive`, with `x-amz-tagging` if the tags
    /// are replaced.
    Directives,
    /// [`LAST_MODIFIED`] and [`RENAMED`].
    Modified,
    /// [`REPLICA_HEADER`].
    Replica,
    /// `x-amz-object-ownership` and `x-amz-bucket-namespace`.
    NewBucket,
    /// [`SNAPSHOT_NAME`], if the operation reads that snapshot instead of the bucket.
    Snapshot,
    /// The storage class and encryption of an object that is moved as it is stored. The handler
    /// tells the authorizer what they are.
    AsStored,
}

/// The arguments of a request. Those that it or its operation does not have are empty.
#[derive(Default)]
pub(crate) struct Arguments {
    /// A version id has only one spelling. Decoding it needs the bucket.
    pub(crate) version_id: Option<String>,
    pub(crate) upload: WriteId,
    pub(crate) prefix: Option<String>,
    pub(crate) delimiter: Option<String>,
    pub(crate) max_keys: Option<u32>,
    pub(crate) condition: WriteCondition,
    pub(crate) bypasses_governance: bool,
    pub(crate) acl: Option<UnresolvedAcl>,
    /// The tags, retention and legal hold of a new object. Its ACL depends on its owner, who is
    /// known at the commit.
    pub(crate) settings: KeySettings,
    pub(crate) storage_class: Option<StorageClass>,
    pub(crate) encryption: Option<RequestedEncryption>,
    pub(crate) redirect: Option<Vec<u8>>,
    pub(crate) copy_source: Option<CopySource>,
    pub(crate) replaces_metadata: Option<bool>,
    pub(crate) replaces_tags: bool,
    pub(crate) modified_ms: Option<UnixMs>,
    renamed_ms: Option<UnixMs>,
    pub(crate) is_replica: bool,
    /// See [`Self::set_time_allowed`].
    is_time_allowed: AtomicBool,
    pub(crate) ownership: Option<Ownership>,
    has_global_namespace: bool,
    pub(crate) snapshot: Option<SnapshotName>,
    /// Derived from `acl` for the authorizer.
    acl_arguments: Option<Box<AclArguments>>,
    /// Derived from `encryption` for the authorizer.
    key_custodian: Option<DataKeyCustodian>,
    /// The error about the first invalid argument.
    error: Option<Box<S3Error>>,
}

impl Arguments {
    /// Parses the listed arguments. An invalid one stays empty and makes [`Self::check`] fail,
    /// because a caller without permission must get AccessDenied first.
    pub(crate) fn parse(
        listed: &[Argument],
        headers: &HeaderMap,
        query: &Query,
        now_ms: UnixMs,
    ) -> Self {
        let mut arguments = Self::default();
        for argument in listed {
            if let Err(error) = arguments.read(*argument, headers, query, now_ms) {
                arguments.error.get_or_insert_with(|| Box::new(error));
            }
        }
        arguments
    }

    /// Fails if an argument is invalid.
    pub(crate) fn check(&self) -> Result<(), S3Error> {
        self.error.as_deref().cloned().map_or(Ok(()), Err)
    }

    fn read(
        &mut self,
        argument: Argument,
        headers: &HeaderMap,
        query: &Query,
        now_ms: UnixMs,
    ) -> Result<(), S3Error> {
        match argument {
            Argument::Version => self.version_id = query.get("versionId").map(str::to_owned),
            Argument::Upload => self.upload = upload_id(query.get("uploadId").unwrap_or("")),
            Argument::Listing => {
                let given = |name| query.has(name).then(|| name_parameter(query, name)).transpose();
                self.prefix = given("prefix")?;
                self.delimiter = given("delimiter")?;
                self.max_keys = Some(page_size(query, "max-keys")?);
            }
            Argument::Condition => self.condition = write_condition(headers)?,
            Argument::Bypass => {
                let given = text(headers, "x-amz-bypass-governance-retention");
                self.bypasses_governance =
                    given.is_some_and(|text| text.trim().eq_ignore_ascii_case("true"));
            }
            Argument::Acl => {
                self.acl = acl::of_headers(headers)?;
                self.acl_arguments = self.acl.as_ref().map(|acl| Box::new(acl.arguments(&[])));
            }
            Argument::AclBody => {}
            Argument::Snapshot => self.snapshot = snapshot_name(query, SNAPSHOT_NAME)?,
            Argument::AsStored => reject_changes(headers)?,
            Argument::Tags => self.settings.tags = tags::of_headers(headers)?,
            Argument::Lock => {
                (self.settings.retention, self.settings.legal_hold) =
                    lock::of_headers(headers, now_ms)?;
            }
            Argument::Class => self.storage_class = headers::storage_class(headers)?,
            Argument::Encryption => {
                self.encryption = RequestedEncryption::of_headers(headers)?;
                self.key_custodian = self.encryption.as_ref().map(RequestedEncryption::holder);
            }
            Argument::Redirect => self.redirect = headers::redirect(headers)?,
            Argument::CopySource => {
                self.copy_source =
                    text(headers, COPY_SOURCE_HEADER).map(CopySource::parse).transpose()?;
            }
            Argument::Directives => {
                self.replaces_metadata = replaces(headers, "x-amz-metadata-directive", "metadata")?;
                self.replaces_tags =
                    replaces(headers, "x-amz-tagging-directive", "tagging")? == Some(true);
                if self.replaces_tags {
                    self.read(Argument::Tags, headers, query, now_ms)?;
                }
            }
            Argument::Replica => self.is_replica = headers.contains_key(REPLICA_HEADER),
            Argument::NewBucket => {
                let namespace = text(headers, "x-amz-bucket-namespace");
                self.has_global_namespace = namespace.is_some_and(|it| it.trim() == "global");
                self.ownership = ownership(headers)?;
            }
            Argument::Modified => {
                self.modified_ms = time_header(headers, LAST_MODIFIED)?;
                if self.modified_ms.is_some() {
                    self.renamed_ms = time_header(headers, RENAMED)?;
                }
            }
        }
        Ok(())
    }

    /// Records whether the caller may set the time of the new version. The authorizer calls this in
    /// each attempt, so OM confirms the policies behind it like those of any other decision.
    pub(crate) fn set_time_allowed(&self, is_allowed: bool) {
        self.is_time_allowed.store(is_allowed, Ordering::Relaxed);
    }

    /// Returns the time that a new version had in another store. If the caller may not set it, the
    /// version gets the time of its arrival.
    pub(crate) fn given_time(&self) -> Option<GivenTime> {
        let modified_ms = self.modified_ms?;
        Some(match self.is_time_allowed.load(Ordering::Relaxed) {
            true => GivenTime::new(modified_ms, self.renamed_ms, self.is_replica),
            // OM caps the time at that of the command, and still records a replica's arrival.
            false => GivenTime::new(UnixMs::MAX, None, self.is_replica),
        })
    }

    /// Returns when the new version was renamed in another store.
    pub(crate) fn renamed_ms(&self) -> Option<UnixMs> {
        self.renamed_ms
    }

    /// Returns the arguments of a listing as the authorizer takes them.
    pub(crate) fn listing(&self) -> ListingArguments<'_> {
        ListingArguments {
            prefix: self.prefix.as_deref(),
            delimiter: self.delimiter.as_deref(),
            max_keys: self.max_keys,
        }
    }

    /// Returns the arguments of a write as the authorizer takes them.
    pub(crate) fn writing(&self) -> WriteArguments<'_> {
        WriteArguments {
            is_partial: false,
            condition: Some(&self.condition),
            acl: self.acl_arguments.as_deref(),
            is_acl_unknown: false,
            copy_source: self
                .copy_source
                .as_ref()
                .map(|source| (source.bucket.as_str(), source.key.as_str())),
            replaces_metadata: self.replaces_metadata,
            redirect: self.redirect.as_deref(),
            storage_class: self.storage_class,
            encryption: self.key_custodian.as_ref(),
            is_upload_unknown: false,
            is_redirect_unknown: false,
            ownership: self.ownership,
            has_global_namespace: self.has_global_namespace,
        }
    }
}

/// Reads a query parameter that names a snapshot.
pub(crate) fn snapshot_name(query: &Query, name: &str) -> Result<Option<SnapshotName>, S3Error> {
    let parse = |text: &str| {
        SnapshotName::try_from(text.to_owned())
            .map_err(|why| S3Error::invalid_argument(why, name, text))
    };
    query.get(name).map(parse).transpose()
}

/// Returns the snapshot that an operation on snapshots is about.
pub(crate) fn required_snapshot(query: &Query) -> Result<SnapshotName, S3Error> {
    let missing =
        || S3Error::invalid_argument("The request has no snapshot name.", SNAPSHOT_NAME, "");
    snapshot_name(query, SNAPSHOT_NAME)?.ok_or_else(missing)
}

/// Rejects the headers that would change an object which is moved as it is stored.
fn reject_changes(headers: &HeaderMap) -> Result<(), S3Error> {
    const PREFIXES: [&str; 4] = [
        "x-amz-object-lock-",
        "x-amz-server-side-encryption",
        "x-amz-storage-class",
        "x-amz-tagging",
    ];
    let changes = |name: &&str| PREFIXES.iter().any(|prefix| name.starts_with(prefix));
    headers.keys().map(|name| name.as_str()).find(changes).map_or(Ok(()), |name| {
        let message =
            "This operation keeps the object as it is stored. Use CopyObject to change it.";
        Err(S3Error::invalid_argument(message, name, ""))
    })
}

/// Returns a header's value, or an empty text if that is not ASCII.
fn text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name).map(|value| value.to_str().unwrap_or(""))
}

fn ownership(headers: &HeaderMap) -> Result<Option<Ownership>, S3Error> {
    const HEADER: &str = "x-amz-object-ownership";
    let parse = |name: &str| {
        let message = || format!("Invalid {HEADER} header: {}", clip(name));
        Ownership::named(name).ok_or_else(|| S3Error::invalid_argument(message(), HEADER, ""))
    };
    text(headers, HEADER).map(str::trim).map(parse).transpose()
}

fn time_header(headers: &HeaderMap, name: &str) -> Result<Option<UnixMs>, S3Error> {
    let parse = |given| {
        auth::parse_iso_time(given).and_then(|ms| u64::try_from(ms).ok()).ok_or_else(|| {
            let message = "The modification time must be in ISO 8601 format, and not before 1970.";
            S3Error::invalid_argument(message, name, given)
        })
    };
    text(headers, name).map(parse).transpose()
}

/// Reads a directive of a copy, and returns whether it is `REPLACE`.
fn replaces(headers: &HeaderMap, name: &str, what: &str) -> Result<Option<bool>, S3Error> {
    match text(headers, name) {
        None => Ok(None),
        Some("COPY") => Ok(Some(false)),
        Some("REPLACE") => Ok(Some(true)),
        Some(other) => {
            Err(S3Error::invalid_argument(format!("Unknown {what} directive."), name, other))
        }
    }
}

//! The input of the authorizer: who requests which action on which resource, and the values that
//! policy conditions can refer to.
//!
//! A query holds the same parsed arguments that the request's handler acts on, so the two cannot
//! interpret a request differently. Of the raw headers, only `Referer` and `User-Agent` can help to
//! grant access. Policies in MinIO's dialect also see the other headers and the query string, but
//! these can only restrict access.

use std::net::IpAddr;

use wire::clock::UnixMs;
use wire::om::{Acl, DataKeyCustodian, KeySettings, Permission, StorageClass, WriteCondition};

use crate::request::action::{Action, ActionScope};
use crate::request::bucket_settings::Ownership;
use crate::request::identity::UserIdentity;
use crate::signature::verified::SignatureInfo;

/// Who sends the request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Requester<'a> {
    /// The request is not signed.
    Anonymous,
    /// A user whose signature was verified.
    User(&'a UserIdentity),
    /// The service that writes the access logs of a bucket into another one.
    LogDelivery(&'a LoggedBucket),
}

/// The bucket whose access logs are written. Policies can refer to it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LoggedBucket {
    /// Its name.
    pub name: String,
    /// The canonical id of its owner.
    pub owner: String,
}

impl<'a> Requester<'a> {
    /// Returns the canonical user id. An empty id is an error elsewhere and counts as none, so that
    /// it matches nobody.
    pub(crate) fn user_id(self) -> Option<&'a str> {
        self.user().map(|user| user.user_id.as_str())
    }

    /// Returns the identity of a signed request.
    pub(crate) fn user(self) -> Option<&'a UserIdentity> {
        match self {
            Self::Anonymous | Self::LogDelivery(_) => None,
            Self::User(user) => Some(user).filter(|user| !user.user_id.is_empty()),
        }
    }

    /// Returns the name by which policies know the service that sends the request.
    pub(crate) fn service(self) -> Option<&'static str> {
        match self {
            Self::Anonymous | Self::User(_) => None,
            Self::LogDelivery(_) => Some("logging.s3.amazonaws.com"),
        }
    }
}

/// A query to [`authorize`](fn@crate::authorize).
#[derive(Debug, Clone, Copy)]
pub struct AccessQuery<'a> {
    /// Who sends the request.
    pub requester: Requester<'a>,
    /// What the request does.
    pub action: Action,
    /// The bucket's name. None if the action is about no bucket, not even a new one.
    pub bucket: Option<&'a str>,
    /// The object's key, if the action is about an object.
    pub key: Option<&'a str>,
    /// The object's version, if the request names one.
    pub version_id: Option<&'a str>,
    /// What is known of the object. None if it has not been looked up.
    pub object: Option<ObjectAccessInfo<'a>>,
    /// The tags, retention and legal hold that the request sets, by its headers or its body. None
    /// while they are not known.
    pub settings: Option<&'a KeySettings>,
    /// The arguments of a listing, for condition keys such as `s3:prefix`.
    pub listing: ListingArguments<'a>,
    /// The arguments of a write, for condition keys such as `s3:x-amz-acl`.
    pub writing: WriteArguments<'a>,
    /// How the request was sent.
    pub conditions: RequestProperties<'a>,
}

/// A query about a call of IAM, STS or the admin API.
#[derive(Debug, Clone, Copy)]
pub struct ServiceCall<'a> {
    /// Who calls. The bearer of a provider's token is anonymous.
    pub requester: Requester<'a>,
    /// The ARN of the OpenID Connect provider whose verified token the caller has.
    pub provider: Option<&'a str>,
    /// The action, such as `iam:CreateUser` or `admin:GetStatus`.
    pub action: &'a str,
    /// The ARN of what it is about, or `*`.
    pub resource: &'a str,
    /// The condition keys that only such calls have, such as `sts:ExternalId`, with their values.
    pub values: &'a [(String, Vec<String>)],
    /// How the call was sent.
    pub conditions: RequestProperties<'a>,
}

impl ServiceCall<'_> {
    /// The prefix of the actions of the admin API.
    pub(crate) const ADMIN_PREFIX: &'static str = "admin:";

    pub(crate) fn is_admin_action(&self) -> bool {
        self.action.starts_with(Self::ADMIN_PREFIX)
    }
}

impl<'a> AccessQuery<'a> {
    /// Returns a query that names no bucket and has no arguments.
    pub fn of_service(
        requester: Requester<'a>,
        action: Action,
        conditions: RequestProperties<'a>,
    ) -> Self {
        Self {
            requester,
            action,
            bucket: None,
            key: None,
            version_id: None,
            object: None,
            settings: None,
            listing: ListingArguments::default(),
            writing: WriteArguments::default(),
            conditions,
        }
    }

    /// Returns whether the query names the resource of its action.
    pub(crate) fn has_resource(&self) -> bool {
        match self.action.scope() {
            ActionScope::Service => true,
            ActionScope::Bucket => self.bucket.is_some(),
            ActionScope::Object => self.bucket.is_some() && self.key.is_some(),
        }
    }
}

/// The owner, ACL and tags of the object that a request acts on.
///
/// For an action on a multipart upload, this describes the upload, whose owner is its initiator. A
/// write that sets an ACL is also checked for `s3:PutObjectAcl`, and in that check this describes
/// the object being created.
#[derive(Debug, Clone, Copy)]
pub struct ObjectAccessInfo<'a> {
    /// The canonical id of its owner. Empty if it has none. Then the bucket's owner counts.
    pub owner: &'a str,
    /// Its access control list, if it has one.
    pub acl: Option<&'a Acl>,
    /// The tags as key-value pairs, for `s3:ExistingObjectTag`.
    pub tags: &'a [(String, String)],
    /// For an object in a snapshot, the last tags that it had in the bucket, if they differ.
    pub last_tags: Option<&'a [(String, String)]>,
}

impl ObjectAccessInfo<'static> {
    /// Stands for a key without an object.
    pub const MISSING: Self = Self { owner: "", acl: None, tags: &[], last_tags: None };
}

/// The parameters of a listing.
#[derive(Debug, Clone, Copy, Default)]
pub struct ListingArguments<'a> {
    /// `prefix`
    pub prefix: Option<&'a str>,
    /// `delimiter`
    pub delimiter: Option<&'a str>,
    /// `max-keys`
    pub max_keys: Option<u32>,
}

/// Properties of a request that policies can refer to.
#[derive(Debug, Clone, Copy, Default)]
pub struct RequestProperties<'a> {
    /// The client's address. None if the request did not come over a network.
    pub address: Option<IpAddr>,
    /// When the request arrived.
    pub time_ms: UnixMs,
    /// Whether it came over TLS.
    pub is_secure: bool,
    /// How it was signed. None if it was not.
    pub signature: Option<SignatureInfo>,
    /// How its body is protected, as [`PayloadMode::text`](crate::PayloadMode::text) says it.
    pub payload: Option<&'a str>,
    /// The headers, for `aws:Referer` and `aws:UserAgent` only. Few policies use these keys, so they
    /// are looked up on demand.
    pub headers: Option<&'a http::HeaderMap>,
    /// The server's region. It is not that of the signature, which the client chooses.
    pub region: Option<&'a str>,
    /// The request as it was sent. Only MinIO's reading of a policy looks at it.
    pub head: Option<&'a http::request::Parts>,
}

/// An ACL that a request sets, as condition keys see it.
#[derive(Debug, Clone, Default)]
pub struct AclArguments {
    /// The name of the canned ACL that it is.
    pub canned: Option<&'static str>,
    /// If it is not canned: the canned ACLs that open as much to the public as some of its grants.
    pub implied: Vec<&'static str>,
    /// The grantees of each permission in all their spellings, such as `id=a,uri=b`: sorted, and
    /// without quotes and spaces.
    pub grants: Vec<(Permission, Vec<String>)>,
}

/// The arguments of a write. Those that its operation does not have are empty.
#[derive(Debug, Clone, Copy, Default)]
pub struct WriteArguments<'a> {
    /// Whether it only begins a multipart upload or adds a part. These uses of `s3:PutObject`
    /// create no object.
    pub is_partial: bool,
    /// The condition under which it takes effect.
    pub condition: Option<&'a WriteCondition>,
    /// Its ACL.
    pub acl: Option<&'a AclArguments>,
    /// Whether its ACL is in a body that has not been read, or names users who have not been looked
    /// up.
    pub is_acl_unknown: bool,
    /// The bucket and key that it copies.
    pub copy_source: Option<(&'a str, &'a str)>,
    /// Whether a copy replaces the metadata of its source, if the request says.
    pub replaces_metadata: Option<bool>,
    /// Where a website sends visitors of the object.
    pub redirect: Option<&'a [u8]>,
    /// The storage class of the object.
    pub storage_class: Option<StorageClass>,
    /// How the object is encrypted.
    pub encryption: Option<&'a DataKeyCustodian>,
    /// Whether the storage class and the encryption are those of a multipart upload that has not
    /// been looked up.
    pub is_upload_unknown: bool,
    /// Whether the redirect is that of a stored object that has not been looked up.
    pub is_redirect_unknown: bool,
    /// The Object Ownership setting that a new bucket asks for.
    pub ownership: Option<Ownership>,
    /// Whether a new bucket asks for the global namespace, which is the only one here.
    pub has_global_namespace: bool,
}

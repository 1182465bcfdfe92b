//! Condition keys: the facts about a request that a policy can refer to, such as `aws:SourceIp`.
//!
//! A condition key exists only for the actions for which AWS's Service Authorization Reference
//! lists it. Otherwise `GET /bucket/secret?prefix=public/` would satisfy a condition on `s3:prefix`
//! that was meant for listings. Each key's value has one source: the connection, the verified
//! signature, a parsed argument of the operation, or the object. So a client cannot inject values.
//!
//! Special cases:
//! * Keys for AWS features that do not exist here, such as VPC endpoints, are accepted but never
//!   have a value.
//! * An account has both a canonical id and a twelve-digit id. A condition on a key such as
//!   `aws:PrincipalAccount` matches either, and a policy variable expands to the canonical id.
//! * A key is *opaque* if its value cannot be determined: it is unsupported, or it refers to an
//!   OpenID Connect claim that was too large to keep with the temporary credentials. Treating it as
//!   missing would be unsafe, because a missing key satisfies `StringNotEquals`.

use http::header::{REFERER, USER_AGENT};
use wire::om::{
    CLUSTER_ENCRYPTION_KEY, DataKeyCustodian, EntityKind, Permission, PrincipalKind, RetentionMode,
    WriteCondition, account_id,
};

use super::claim::{canonical, claim_of_session, is_claim, is_same_claim};
use super::context::PolicyContext;
use super::value::ConditionValue;
use super::work::WorkBudget;
use crate::request::action::{Action, ActionSet};
use crate::request::query::{AccessQuery, Requester};
use crate::signature::verified::SignatureScheme;

const DAY_MS: u64 = 24 * 3600 * 1000;
/// What a listing without `max-keys` means.
const MAX_KEYS_DEFAULT: u32 = 1000;
/// Work budget steps needed to compute the id of an account.
const ACCOUNT_ID_STEPS: usize = 128;
/// Work budget steps needed to look at one claim of a session.
const CLAIM_STEPS: usize = 8;

/// Keys that never have a value.
const ABSENT: [&str; 40] = [
    "aws:calledvia",
    "aws:calledviafirst",
    "aws:calledvialast",
    "aws:multifactorauthage",
    "aws:multifactorauthpresent",
    "aws:principalorgid",
    "aws:principalorgpaths",
    "aws:principalservicenameslist",
    "aws:resourceorgid",
    "aws:resourceorgpaths",
    "aws:sourceidentity",
    "aws:sourceorgid",
    "aws:sourceorgpaths",
    "aws:sourceowner",
    "aws:sourcevpc",
    "aws:sourcevpce",
    "aws:vpcsourceip",
    "s3:accessgrantscope",
    "s3:accessgrantsinstancearn",
    "s3:accessgrantslocationscope",
    "s3:accesspointnetworkorigin",
    "s3:annotation-prefix",
    "s3:dataaccesspointaccount",
    "s3:dataaccesspointarn",
    "s3:deliverysourcearn",
    "s3:destinationregion",
    "s3:existingjoboperation",
    "s3:existingjobpriority",
    "s3:inventoryaccessibleoptionalfields",
    "s3:isreplicationpauserequest",
    "s3:jobsuspendedcause",
    "s3:logtype",
    "s3:max-annotation-results",
    "s3:object-lock-event-hold",
    "s3:object-lock-event-hold-duration-days",
    "s3:requestjoboperation",
    "s3:requestjobpriority",
    "s3:resourcearnbeingauthorized",
    "s3:x-amz-object-annotation-directive",
    "s3:x-amz-object-if-match",
];

/// Keys that only calls of IAM and STS have.
const OF_CALLS: [&str; 5] = [
    "aws:tagkeys",
    "iam:policyarn",
    "sts:externalid",
    "sts:rolesessionname",
    "sts:transitivetagkeys",
];
/// Families of such keys, with a tag's key at the end.
const TAGS_OF_CALLS: [&str; 3] = ["aws:requesttag", "aws:resourcetag", "iam:resourcetag"];

/// Keys that tell where a request comes from. A policy that allows access only for a fixed value of
/// one of them is not public. No caller can choose their values, as it can the name of an encryption
/// key.
const ORIGINS: [&str; 14] = [
    "aws:principalaccount",
    "aws:principalarn",
    "aws:principalorgid",
    "aws:principalorgpaths",
    "aws:sourceaccount",
    "aws:sourcearn",
    "aws:sourceip",
    "aws:sourceorgid",
    "aws:sourceowner",
    "aws:sourcevpc",
    "aws:sourcevpce",
    "aws:userid",
    "s3:dataaccesspointaccount",
    "s3:dataaccesspointarn",
];

/// Actions on an object that has tags.
const TAGGED: [Action; 14] = [
    Action::DeleteObjectTagging,
    Action::DeleteObjectVersionTagging,
    Action::GetObject,
    Action::GetObjectAcl,
    Action::GetObjectAttributes,
    Action::GetObjectTagging,
    Action::GetObjectVersion,
    Action::GetObjectVersionAcl,
    Action::GetObjectVersionAttributes,
    Action::GetObjectVersionTagging,
    Action::PutObjectAcl,
    Action::PutObjectTagging,
    Action::PutObjectVersionAcl,
    Action::PutObjectVersionTagging,
];
const SETS_TAGS: [Action; 4] = [
    Action::BypassGovernanceRetention,
    Action::PutObject,
    Action::PutObjectTagging,
    Action::PutObjectVersionTagging,
];
const SETS_ACL: [Action; 5] = [
    Action::BypassGovernanceRetention,
    Action::PutBucketAcl,
    Action::PutObject,
    Action::PutObjectAcl,
    Action::PutObjectVersionAcl,
];
const SETS_CLASS: [Action; 4] = [
    Action::BypassGovernanceRetention,
    Action::PutObject,
    Action::PutObjectAcl,
    Action::PutObjectVersionAcl,
];
const WRITES: [Action; 2] = [Action::BypassGovernanceRetention, Action::PutObject];
const LISTS: [Action; 2] = [Action::ListBucket, Action::ListBucketVersions];

#[derive(Debug, Clone)]
pub(super) struct ConditionKey {
    attribute: RequestAttribute,
    /// The actions that have the key.
    actions: ActionSet,
    /// Whether it tells where a request comes from.
    pub(super) is_origin: bool,
}

/// The request attribute that a condition key refers to.
#[derive(Debug, Clone, PartialEq, Eq)]
enum RequestAttribute {
    /// A known condition key that never has a value here.
    Nothing,
    /// An unsupported condition key, with its name.
    Unsupported(String),
    Region,
    Address,
    SecureTransport,
    TlsVersion,
    CurrentTime,
    EpochTime,
    Referer,
    UserAgent,
    IfMatch,
    IfNoneMatch,
    CannedAcl,
    StorageClass,
    MetadataDirective,
    Encryption,
    EncryptionKey,
    CustomerAlgorithm,
    Redirect,
    ObjectOwnership,
    BucketNamespace,
    Grant(Permission),
    UserId,
    UserName,
    UserAccount,
    UserArn,
    UserTag(String),
    TokenIssueTime,
    Provider,
    /// A key of `ServiceCall::values`.
    OfCall(String),
    /// A claim of a provider's token, as `PROVIDER:CLAIM`.
    Claim(String),
    UserType,
    /// Whether a service sends the request, or another one on behalf of a user.
    IsService,
    ServiceName,
    /// The bucket on whose behalf a service sends the request.
    SourceArn,
    /// The owner of that bucket.
    SourceAccount,
    Owner,
    AuthType,
    SignatureVersion,
    SignatureAge,
    PayloadHash,
    Prefix,
    Delimiter,
    MaxKeys,
    VersionId,
    CopySource,
    CreatesObject,
    LockMode,
    RetainUntil,
    RetentionDays,
    LegalHold,
    NewTag(String),
    NewTagKeys,
    ObjectTag(String),
}

/// The values that a key has in a request.
#[derive(Debug, Clone)]
pub(super) enum KeyValues<'a> {
    Missing,
    One(ConditionValue<'a>),
    /// The keys of these tags. There is at least one.
    TagKeys(&'a [(String, String)]),
    /// Two or more texts.
    Many(&'a [String]),
    /// One value in two spellings.
    Either([ConditionValue<'a>; 2]),
    /// One text in any number of spellings.
    Spellings(&'a [String]),
}

impl KeyValues<'_> {
    /// Returns the steps of work that it takes to decode them and to read them once.
    pub(super) fn steps(&self) -> usize {
        2 * match self {
            Self::One(ConditionValue::Text(text)) => text.len(),
            Self::TagKeys(tags) => tags.iter().map(|(key, _)| key.len()).sum(),
            Self::Many(texts) | Self::Spellings(texts) => texts.iter().map(String::len).sum(),
            Self::Either(_) => ACCOUNT_ID_STEPS,
            Self::Missing | Self::One(_) => 0,
        }
    }
}

impl ConditionKey {
    /// Finds the key with this name. Case does not matter.
    pub(super) fn parse(name: &str) -> Option<Self> {
        let lower = name.to_ascii_lowercase();
        let everywhere = |attribute| (attribute, ActionSet::default().complement());
        let only = |attribute, actions: &[Action]| {
            (attribute, ActionSet::of(|action| actions.contains(&action)))
        };

        let (attribute, actions) = match lower.as_str() {
            "aws:currenttime" => everywhere(RequestAttribute::CurrentTime),
            "aws:epochtime" => everywhere(RequestAttribute::EpochTime),
            "aws:federatedprovider" => everywhere(RequestAttribute::Provider),
            "aws:principalaccount" => everywhere(RequestAttribute::UserAccount),
            "aws:tokenissuetime" => everywhere(RequestAttribute::TokenIssueTime),
            "aws:userid" => everywhere(RequestAttribute::UserId),
            "aws:username" => everywhere(RequestAttribute::UserName),
            "aws:principalarn" => everywhere(RequestAttribute::UserArn),
            "aws:principalisawsservice" | "aws:viaawsservice" => {
                everywhere(RequestAttribute::IsService)
            }
            "aws:principalservicename" => everywhere(RequestAttribute::ServiceName),
            "aws:principaltype" => everywhere(RequestAttribute::UserType),
            "aws:referer" => everywhere(RequestAttribute::Referer),
            "aws:requestedregion" => everywhere(RequestAttribute::Region),
            "aws:resourceaccount" | "s3:resourceaccount" => everywhere(RequestAttribute::Owner),
            "aws:securetransport" => everywhere(RequestAttribute::SecureTransport),
            "aws:sourceaccount" => everywhere(RequestAttribute::SourceAccount),
            "aws:sourcearn" => everywhere(RequestAttribute::SourceArn),
            "aws:sourceip" => everywhere(RequestAttribute::Address),
            "aws:useragent" => everywhere(RequestAttribute::UserAgent),
            "s3:authtype" => everywhere(RequestAttribute::AuthType),
            "s3:signatureage" => everywhere(RequestAttribute::SignatureAge),
            "s3:signatureversion" => everywhere(RequestAttribute::SignatureVersion),
            "s3:tlsversion" => everywhere(RequestAttribute::TlsVersion),
            "s3:x-amz-content-sha256" => everywhere(RequestAttribute::PayloadHash),
            "s3:delimiter" => only(RequestAttribute::Delimiter, &LISTS),
            "s3:locationconstraint" => only(RequestAttribute::Region, &[Action::CreateBucket]),
            "s3:max-keys" => only(RequestAttribute::MaxKeys, &LISTS),
            "s3:prefix" => only(
                RequestAttribute::Prefix,
                &[&LISTS[..], &[Action::ListenBucketNotification, Action::ListenNotification]]
                    .concat(),
            ),
            "s3:versionid" => (
                RequestAttribute::VersionId,
                ActionSet::of(|action| action.name().contains("ObjectVersion")),
            ),
            "s3:if-match" => {
                only(RequestAttribute::IfMatch, &[Action::DeleteObject, Action::PutObject])
            }
            "s3:if-none-match" => only(RequestAttribute::IfNoneMatch, &[Action::PutObject]),
            "s3:object-lock-legal-hold" => {
                only(RequestAttribute::LegalHold, &[Action::PutObject, Action::PutObjectLegalHold])
            }
            "s3:object-lock-mode" => {
                only(RequestAttribute::LockMode, &[Action::PutObject, Action::PutObjectRetention])
            }
            "s3:object-lock-remaining-retention-days" => only(
                RequestAttribute::RetentionDays,
                &[Action::PutObject, Action::PutObjectRetention],
            ),
            "s3:object-lock-retain-until-date" => only(
                RequestAttribute::RetainUntil,
                &[Action::PutObject, Action::PutObjectRetention],
            ),
            "s3:objectcreationoperation" => {
                only(RequestAttribute::CreatesObject, &[Action::PutObject])
            }
            "s3:requestobjecttagkeys" => only(RequestAttribute::NewTagKeys, &SETS_TAGS),
            "s3:x-amz-acl" => only(RequestAttribute::CannedAcl, &SETS_ACL),
            "s3:x-amz-grant-full-control" => {
                only(RequestAttribute::Grant(Permission::FullControl), &SETS_ACL)
            }
            "s3:x-amz-grant-read" => only(RequestAttribute::Grant(Permission::Read), &SETS_ACL),
            "s3:x-amz-grant-read-acp" => {
                only(RequestAttribute::Grant(Permission::ReadAcp), &SETS_ACL)
            }
            "s3:x-amz-grant-write" => only(RequestAttribute::Grant(Permission::Write), &SETS_ACL),
            "s3:x-amz-grant-write-acp" => {
                only(RequestAttribute::Grant(Permission::WriteAcp), &SETS_ACL)
            }
            "s3:x-amz-storage-class" => only(RequestAttribute::StorageClass, &SETS_CLASS),
            "s3:x-amz-copy-source" => only(RequestAttribute::CopySource, &WRITES),
            "s3:x-amz-metadata-directive" => only(RequestAttribute::MetadataDirective, &WRITES),
            "s3:x-amz-server-side-encryption" => only(RequestAttribute::Encryption, &WRITES),
            "s3:x-amz-server-side-encryption-aws-kms-key-id" => {
                only(RequestAttribute::EncryptionKey, &WRITES)
            }
            "s3:x-amz-server-side-encryption-customer-algorithm" => {
                only(RequestAttribute::CustomerAlgorithm, &WRITES)
            }
            "s3:x-amz-website-redirect-location" => only(RequestAttribute::Redirect, &WRITES),
            "s3:x-amz-object-ownership" => {
                only(RequestAttribute::ObjectOwnership, &[Action::CreateBucket])
            }
            "s3:x-amz-bucket-namespace" => {
                only(RequestAttribute::BucketNamespace, &[Action::CreateBucket])
            }
            absent if ABSENT.contains(&absent) => everywhere(RequestAttribute::Nothing),
            known if OF_CALLS.contains(&known) => {
                everywhere(RequestAttribute::OfCall(name.to_owned()))
            }
            claim if is_claim(claim) => everywhere(RequestAttribute::Claim(canonical(name))),
            _ => {
                let (family, _) = lower.split_once('/')?;
                let tag = name[family.len() + 1..].to_owned();
                match family {
                    _ if tag.is_empty() => return None,
                    "s3:existingobjecttag" => only(RequestAttribute::ObjectTag(tag), &TAGGED),
                    "s3:requestobjecttag" => only(RequestAttribute::NewTag(tag), &SETS_TAGS),
                    "s3:accesspointtag" | "s3:buckettag" => everywhere(RequestAttribute::Nothing),
                    "aws:principaltag" => everywhere(RequestAttribute::UserTag(tag)),
                    _ if TAGS_OF_CALLS.contains(&family) => {
                        everywhere(RequestAttribute::OfCall(name.to_owned()))
                    }
                    _ => return None,
                }
            }
        };

        Some(Self { attribute, actions, is_origin: ORIGINS.contains(&lower.as_str()) })
    }

    /// Like [`Self::parse`], but also accepts any other name of the form `SERVICE:NAME`.
    pub(super) fn parse_any(name: &str) -> Option<Self> {
        Self::parse(name).or_else(|| {
            let (service, rest) = name.split_once(':')?;
            (!service.is_empty() && !rest.is_empty()).then(|| Self {
                attribute: RequestAttribute::Unsupported(name.to_owned()),
                actions: ActionSet::default().complement(),
                is_origin: false,
            })
        })
    }

    /// Returns whether it is `s3:VersionId`.
    pub(super) fn is_version_id(&self) -> bool {
        matches!(self.attribute, RequestAttribute::VersionId)
    }

    /// Returns its name if it is unsupported.
    pub(super) fn unsupported_name(&self) -> Option<&str> {
        if let RequestAttribute::Unsupported(name) = &self.attribute { Some(name) } else { None }
    }

    /// Returns whether its value cannot be determined. See the comment on this module.
    pub(super) fn is_opaque(&self, context: &PolicyContext<'_>, work: &WorkBudget) -> bool {
        let RequestAttribute::Claim(name) = &self.attribute else {
            return self.unsupported_name().is_some();
        };
        let Some((web, claim)) = claim_of_session(context, name) else { return false };

        // This also pays for the other searches of the claim.
        work.add(CLAIM_STEPS * web.claims.len());
        let is_kept = web.claims.get(claim).is_some_and(|values| !values.is_empty())
            || ["sub", "aud"].iter().any(|own| own.eq_ignore_ascii_case(claim));

        // The empty name stands for all claims of which not even the name was kept.
        let is_meant = |known: &String| known.is_empty() || known.eq_ignore_ascii_case(claim);
        let mut left_out = web.claims.iter().filter(|(_, values)| values.is_empty());
        work.is_exceeded() || (!is_kept && left_out.any(|(known, _)| is_meant(known)))
    }

    /// Returns `PROVIDER:CLAIM` if it is a claim of a provider's token.
    pub(super) fn claim(&self) -> Option<&str> {
        let RequestAttribute::Claim(name) = &self.attribute else { return None };
        Some(name)
    }

    /// Returns whether its value is the key of an object, or the beginning of one.
    pub(super) fn is_path(&self) -> bool {
        matches!(self.attribute, RequestAttribute::Prefix | RequestAttribute::CopySource)
    }

    /// Returns whether requests for one of these actions can have the key.
    pub(super) fn exists_for(&self, actions: ActionSet) -> bool {
        !self.actions.intersection(actions).is_empty()
    }

    /// Returns whether a request can give it several values.
    pub(super) fn has_many_values(&self) -> bool {
        self.attribute == RequestAttribute::NewTagKeys
    }

    /// Returns whether the value comes from the object, or from what the request sets of it. A
    /// query may not say these yet.
    pub(super) fn reads_object(&self) -> bool {
        self.reads_existing_object() || self.reads_settings()
    }

    /// Returns whether the value can differ between the objects of one request.
    pub(super) fn differs_by_object(&self) -> bool {
        self.reads_object()
            || matches!(
                self.attribute,
                RequestAttribute::VersionId
                    | RequestAttribute::IfMatch
                    | RequestAttribute::IfNoneMatch
            )
    }

    fn reads_existing_object(&self) -> bool {
        matches!(self.attribute, RequestAttribute::ObjectTag(_))
    }

    fn reads_settings(&self) -> bool {
        matches!(
            self.attribute,
            RequestAttribute::NewTag(_)
                | RequestAttribute::NewTagKeys
                | RequestAttribute::LockMode
                | RequestAttribute::RetainUntil
                | RequestAttribute::RetentionDays
                | RequestAttribute::LegalHold
        )
    }

    fn reads_acl(&self) -> bool {
        matches!(self.attribute, RequestAttribute::CannedAcl | RequestAttribute::Grant(_))
    }

    fn reads_redirect(&self) -> bool {
        matches!(self.attribute, RequestAttribute::Redirect)
    }

    fn reads_upload(&self) -> bool {
        matches!(
            self.attribute,
            RequestAttribute::StorageClass
                | RequestAttribute::Encryption
                | RequestAttribute::EncryptionKey
                | RequestAttribute::CustomerAlgorithm
        )
    }

    /// Returns whether its value is the name of an encryption key.
    pub(super) fn is_encryption_key(&self) -> bool {
        matches!(self.attribute, RequestAttribute::EncryptionKey)
    }

    /// Returns the name of the request's encryption key and its ARN, which has the store's region
    /// and the account of the bucket's owner. For a pattern with variables, the account is spelled
    /// as they spell it.
    pub(super) fn name_and_arn<'a>(
        &self,
        context: &PolicyContext<'a>,
        has_variables: bool,
    ) -> KeyValues<'a> {
        let KeyValues::One(name) = self.values(context) else { return KeyValues::Missing };
        let region = context.question.conditions.region.unwrap_or_default();
        let owner = context.owner.unwrap_or_default();
        let account = if has_variables { owner.to_owned() } else { account_id(owner) };
        let arn = format!("arn:aws:kms:{region}:{account}:key/{}", name.text());
        KeyValues::Either([name, ConditionValue::Text(arn.into())])
    }

    /// Returns a value of a policy in the one spelling that the key's values have in requests.
    pub(super) fn canonical(&self, wanted: &str) -> String {
        match self.attribute {
            RequestAttribute::IfMatch => wanted.replace('"', ""),
            RequestAttribute::EncryptionKey if !wanted.contains(['*', '?', '$']) => {
                wire::om::encryption_key_name(wanted).to_owned()
            }
            RequestAttribute::Grant(_) => {
                let bare = wanted.replace(['"', ' '], "");
                let grantee = |text: &str| match text.split_once('=') {
                    Some((kind, name)) => {
                        format!(
                            "{}={name}",
                            kind.to_ascii_lowercase().replace("address", "Address")
                        )
                    }
                    None => text.to_owned(),
                };
                let mut grantees: Vec<String> = bare.split(',').map(grantee).collect();
                grantees.sort_unstable();
                grantees.join(",")
            }
            _ => wanted.to_owned(),
        }
    }

    /// Returns whether the query does not include yet what the value is.
    pub(super) fn is_unknown(&self, context: &PolicyContext<'_>) -> bool {
        let PolicyContext { question, .. } = context;
        let is_missing = (question.object.is_none() && self.reads_existing_object())
            || (question.settings.is_none() && self.reads_settings())
            || (question.writing.is_upload_unknown && self.reads_upload())
            || (question.writing.is_redirect_unknown && self.reads_redirect())
            || (question.writing.is_acl_unknown && self.reads_acl());
        is_missing && self.actions.contains(question.action)
    }

    /// Returns the values that the key has in the request.
    pub(super) fn values<'a>(&self, context: &PolicyContext<'a>) -> KeyValues<'a> {
        let question = context.question;
        if !self.actions.contains(question.action) {
            return KeyValues::Missing;
        }

        if self.attribute == RequestAttribute::NewTagKeys {
            return match question.settings {
                Some(settings) if !settings.tags.is_empty() => KeyValues::TagKeys(&settings.tags),
                _ => KeyValues::Missing,
            };
        }
        if let RequestAttribute::Grant(wanted) = &self.attribute {
            let mut grants = question.writing.acl.iter().flat_map(|acl| &acl.grants);
            let found = grants.find(|(permission, _)| permission == wanted);
            return found.map_or(KeyValues::Missing, |(_, texts)| KeyValues::Spellings(texts));
        }
        let values = self.values_of_identity(context);
        values.or_else(|| self.value(question).map(KeyValues::One)).unwrap_or(KeyValues::Missing)
    }

    /// Returns the values that the request does not give the key, although it has their effect.
    pub(super) fn implied_values<'a>(&self, context: &PolicyContext<'a>) -> &'a [&'static str] {
        let question = context.question;
        match (&self.attribute, question.writing.acl) {
            (RequestAttribute::CannedAcl, Some(acl)) if self.actions.contains(question.action) => {
                &acl.implied
            }
            _ => &[],
        }
    }

    /// Returns the values of a claim that the token has only in another case.
    pub(super) fn values_in_other_case<'a>(
        &self,
        context: &PolicyContext<'a>,
    ) -> Option<KeyValues<'a>> {
        let RequestAttribute::Claim(name) = &self.attribute else { return None };
        if self.values_of_identity(context).is_some() {
            return None;
        }
        let Some((web, claim)) = claim_of_session(context, name) else {
            return values_of_call(context, &|known| known.eq_ignore_ascii_case(name));
        };
        values_of_texts(web.claims.iter().find(|(known, _)| known.eq_ignore_ascii_case(claim))?.1)
    }

    /// Returns whether it is the claim or the key of calls with this name.
    pub(super) fn is_named(&self, wanted: &str) -> bool {
        matches!(
            &self.attribute,
            RequestAttribute::Claim(name) | RequestAttribute::OfCall(name)
                if name.eq_ignore_ascii_case(wanted)
        )
    }

    /// Returns the value that the key had for the account of an IAM user or role before there were
    /// any. A stored denial names an account by it, and its root must not escape by making a user.
    pub(super) fn former_value(
        &self,
        context: &PolicyContext<'_>,
    ) -> Option<ConditionValue<'static>> {
        let user = context.question.requester.user()?;
        let id = &user.user_id;
        let text = match self.attribute {
            _ if !context.is_bucket_denial || user.iam().is_none() || *id == user.account_id => {
                return None;
            }
            RequestAttribute::UserId | RequestAttribute::UserName => id.clone(),
            RequestAttribute::UserArn => format!("arn:aws:iam::{id}:user/{id}"),
            _ => return None,
        };
        Some(ConditionValue::Text(text.into()))
    }

    /// Returns whether the value has a name that the bucket's owner gave to one of its own users.
    /// A wildcard is then meant for such names, and matches the former value only by chance.
    pub(super) fn tells_own_name(&self, context: &PolicyContext<'_>) -> bool {
        self.attribute != RequestAttribute::UserId
            && context.question.requester.user_id() == context.owner
    }

    /// Returns the values of a key that tells who asks, or who owns the resource.
    fn values_of_identity<'a>(&self, context: &PolicyContext<'a>) -> Option<KeyValues<'a>> {
        let owned = |text: String| ConditionValue::Text(text.into());
        let one = |text: &'a str| KeyValues::One(ConditionValue::of_text(text));
        let account =
            |id: &'a str| KeyValues::Either([ConditionValue::of_text(id), owned(account_id(id))]);
        let of_call = |is_meant: &dyn Fn(&str) -> bool| values_of_call(context, is_meant);

        let requester = context.question.requester;
        let user = requester.user();
        let member = user.and_then(|user| user.iam());
        let session = user.and_then(|user| user.principal.as_ref()?.session.as_ref());
        let web_identity = session.and_then(|session| session.web_identity.as_ref());

        Some(match (&self.attribute, member) {
            (RequestAttribute::Owner, _) => account(context.owner?),
            (RequestAttribute::SourceAccount, _) => match requester {
                Requester::LogDelivery(source) => account(&source.owner),
                Requester::Anonymous | Requester::User(_) => return None,
            },
            (RequestAttribute::UserAccount, _) | (RequestAttribute::UserId, None) => {
                account(&user?.user_id)
            }
            (RequestAttribute::UserId, Some(_)) => KeyValues::One(owned(user?.unique_id())),
            (RequestAttribute::UserName, None) => one(&user?.user_id),
            (RequestAttribute::UserName, Some(member)) if member.kind == PrincipalKind::User => {
                // A bucket policy or a trust policy may trust this name. Other accounts choose
                // their users' names, so they must not be able to take it.
                let user = user?;
                let home = if context.call.is_some() { &user.account_id } else { &user.user_id };
                if context.is_own_policy || context.owner == Some(home.as_str()) {
                    one(&member.name)
                } else {
                    KeyValues::One(owned(format!("{}:{}", user.account_id, member.name)))
                }
            }
            (RequestAttribute::UserArn, None) => {
                let id = &user?.user_id;
                KeyValues::Either([format!("arn:aws:iam::{id}:user/{id}"), user?.arn()].map(owned))
            }
            (RequestAttribute::UserArn, Some(member)) => one(&member.arn),
            (RequestAttribute::UserType, None) => match requester {
                Requester::Anonymous => one("Anonymous"),
                Requester::LogDelivery(_) => one("Service"),
                Requester::User(_) => {
                    KeyValues::Either(["User", "Account"].map(ConditionValue::of_text))
                }
            },
            (RequestAttribute::UserType, Some(member)) => {
                one(if member.kind == PrincipalKind::Role { "AssumedRole" } else { "User" })
            }
            (RequestAttribute::UserTag(key), Some(member)) => {
                // Only the trust policy of a role can allow session tags.
                let session = session.filter(|_| member.kind == PrincipalKind::Role);
                let of_session = session.into_iter().flat_map(|session| &session.tags);
                let mut tags = of_session.map(|tag| (&tag.key, &tag.value)).chain(&member.tags);
                one(tags.find(|(other, _)| other.eq_ignore_ascii_case(key))?.1)
            }
            (RequestAttribute::TokenIssueTime, _) => {
                KeyValues::One(ConditionValue::Time(seconds(session?.issued_ms)))
            }
            (RequestAttribute::Provider, _) => KeyValues::One(owned(EntityKind::Provider.arn(
                &user?.account_id,
                "/",
                &web_identity?.provider,
            ))),
            (RequestAttribute::OfCall(name), _) => {
                of_call(&|known| known.eq_ignore_ascii_case(name))?
            }
            // A session keeps the claims of the token with which it began.
            (RequestAttribute::Claim(name), _) => match claim_of_session(context, name) {
                None => {
                    let (_, provider) = EntityKind::Provider.split_arn(context.call?.provider?)?;
                    of_call(&|known| is_same_claim(known, name, provider))?
                }
                Some((web, claim)) if claim.eq_ignore_ascii_case("sub") => one(&web.subject),
                Some((web, claim)) if claim.eq_ignore_ascii_case("aud") => one(&web.audience),
                Some((web, claim)) => values_of_texts(web.claims.get(claim)?)?,
            },
            _ => return None,
        })
    }

    /// Returns the value of any other key.
    fn value<'a>(&self, question: &'a AccessQuery<'a>) -> Option<ConditionValue<'a>> {
        let AccessQuery { conditions, writing, .. } = question;
        // A value that is not UTF-8 still counts, or a client could hide it from conditions.
        let text = |bytes: &'a [u8]| ConditionValue::Text(String::from_utf8_lossy(bytes));
        let source = match question.requester {
            Requester::LogDelivery(source) => Some(source),
            Requester::Anonymous | Requester::User(_) => None,
        };
        let retention = question.settings.and_then(|settings| settings.retention);

        let value = match &self.attribute {
            RequestAttribute::Nothing
            | RequestAttribute::Unsupported(_)
            | RequestAttribute::NewTagKeys
            | RequestAttribute::Grant(_)
            | RequestAttribute::Owner
            | RequestAttribute::SourceAccount
            | RequestAttribute::UserAccount
            | RequestAttribute::UserId
            | RequestAttribute::UserName
            | RequestAttribute::UserArn
            | RequestAttribute::UserType
            | RequestAttribute::UserTag(_)
            | RequestAttribute::TokenIssueTime
            | RequestAttribute::Provider
            | RequestAttribute::OfCall(_)
            | RequestAttribute::Claim(_) => return None,
            // An IPv4 client of an IPv6 socket has a mapped address.
            RequestAttribute::Address => {
                ConditionValue::Address(conditions.address?.to_canonical())
            }
            RequestAttribute::Region => ConditionValue::of_text(conditions.region?),
            RequestAttribute::SecureTransport => ConditionValue::Bool(conditions.is_secure),
            // No connection has an older version. The query does not say whether it has a newer
            // one.
            RequestAttribute::TlsVersion if conditions.is_secure => ConditionValue::of_text("1.2"),
            RequestAttribute::TlsVersion => return None,
            RequestAttribute::CurrentTime => ConditionValue::Time(seconds(conditions.time_ms)),
            RequestAttribute::EpochTime => {
                ConditionValue::Number(seconds(conditions.time_ms) as f64)
            }
            RequestAttribute::Referer => text(conditions.headers?.get(REFERER)?.as_bytes()),
            RequestAttribute::UserAgent => text(conditions.headers?.get(USER_AGENT)?.as_bytes()),
            RequestAttribute::IfMatch => match writing.condition? {
                WriteCondition::IfMatch(etag) => ConditionValue::Text(etag.to_string().into()),
                WriteCondition::IfPresent
                | WriteCondition::IfNoneMatch { must_exist: true, .. } => {
                    ConditionValue::of_text("*")
                }
                _ => return None,
            },
            // Policies demand this key so that nothing is overwritten. A list of ETags does not
            // promise that.
            RequestAttribute::IfNoneMatch => match writing.condition? {
                WriteCondition::IfAbsent => ConditionValue::of_text("*"),
                _ => return None,
            },
            RequestAttribute::CannedAcl => ConditionValue::of_text(writing.acl?.canned?),
            RequestAttribute::StorageClass => {
                ConditionValue::of_text(writing.storage_class?.name())
            }
            RequestAttribute::MetadataDirective => {
                ConditionValue::of_text(if writing.replaces_metadata? { "REPLACE" } else { "COPY" })
            }
            RequestAttribute::Redirect => text(writing.redirect?),
            RequestAttribute::ObjectOwnership => ConditionValue::of_text(writing.ownership?.name()),
            RequestAttribute::BucketNamespace => {
                ConditionValue::of_text(writing.has_global_namespace.then_some("global")?)
            }
            RequestAttribute::Encryption => match writing.encryption? {
                DataKeyCustodian::Cluster => ConditionValue::of_text("AES256"),
                DataKeyCustodian::Named { .. } => ConditionValue::of_text("aws:kms"),
                DataKeyCustodian::Customer => return None,
            },
            // Naming the default key is the same as naming none.
            RequestAttribute::EncryptionKey => match writing.encryption? {
                DataKeyCustodian::Named { key, .. } if key != CLUSTER_ENCRYPTION_KEY => {
                    ConditionValue::of_text(key)
                }
                _ => return None,
            },
            RequestAttribute::CustomerAlgorithm => match writing.encryption? {
                DataKeyCustodian::Customer => ConditionValue::of_text("AES256"),
                _ => return None,
            },
            RequestAttribute::IsService => ConditionValue::Bool(source.is_some()),
            RequestAttribute::ServiceName => ConditionValue::of_text(question.requester.service()?),
            RequestAttribute::SourceArn => {
                ConditionValue::Text(format!("arn:aws:s3:::{}", source?.name).into())
            }
            RequestAttribute::AuthType => {
                ConditionValue::of_text(match conditions.signature?.scheme {
                    SignatureScheme::HeaderV4 | SignatureScheme::HeaderV2 => "REST-HEADER",
                    SignatureScheme::QueryV4 | SignatureScheme::QueryV2 => "REST-QUERY-STRING",
                    SignatureScheme::FormV4 | SignatureScheme::FormV2 => "POST",
                })
            }
            RequestAttribute::SignatureVersion => {
                ConditionValue::of_text(match conditions.signature?.scheme {
                    SignatureScheme::HeaderV4
                    | SignatureScheme::QueryV4
                    | SignatureScheme::FormV4 => "AWS4-HMAC-SHA256",
                    SignatureScheme::HeaderV2
                    | SignatureScheme::QueryV2
                    | SignatureScheme::FormV2 => "AWS",
                })
            }
            RequestAttribute::SignatureAge => ConditionValue::Number(
                conditions.time_ms.saturating_sub(conditions.signature?.signed_ms?) as f64,
            ),
            RequestAttribute::PayloadHash => ConditionValue::of_text(conditions.payload?),
            RequestAttribute::Prefix => ConditionValue::of_text(question.listing.prefix?),
            RequestAttribute::Delimiter => ConditionValue::of_text(question.listing.delimiter?),
            RequestAttribute::MaxKeys => {
                ConditionValue::Number(question.listing.max_keys.unwrap_or(MAX_KEYS_DEFAULT).into())
            }
            RequestAttribute::VersionId => ConditionValue::of_text(question.version_id?),
            RequestAttribute::CopySource => {
                let (bucket, key) = writing.copy_source?;
                ConditionValue::Text(format!("{bucket}/{key}").into())
            }
            RequestAttribute::CreatesObject => ConditionValue::Bool(!writing.is_partial),
            RequestAttribute::LockMode => ConditionValue::of_text(match retention?.mode {
                RetentionMode::Governance => "GOVERNANCE",
                RetentionMode::Compliance => "COMPLIANCE",
            }),
            RequestAttribute::RetainUntil => ConditionValue::Time(seconds(retention?.until_ms)),
            // Rounded up: a client that asks for 30 days does so a moment before the request
            // arrives.
            RequestAttribute::RetentionDays => {
                let left_ms = retention?.until_ms.saturating_sub(conditions.time_ms);
                ConditionValue::Number(left_ms.div_ceil(DAY_MS) as f64)
            }
            RequestAttribute::LegalHold => {
                ConditionValue::of_text(if question.settings?.legal_hold? { "ON" } else { "OFF" })
            }
            RequestAttribute::NewTag(key) => tag(&question.settings?.tags, key)?,
            RequestAttribute::ObjectTag(key) => tag(question.object?.tags, key)?,
        };
        Some(value)
    }
}

/// Returns the values of the first key of a call of IAM or STS that `is_meant` accepts.
fn values_of_call<'a>(
    context: &PolicyContext<'a>,
    is_meant: &dyn Fn(&str) -> bool,
) -> Option<KeyValues<'a>> {
    let mut values = context.call?.values.iter();
    values_of_texts(&values.find(|(known, _)| is_meant(known))?.1)
}

fn values_of_texts(texts: &[String]) -> Option<KeyValues<'_>> {
    match texts {
        [] => None,
        [value] => Some(KeyValues::One(ConditionValue::of_text(value))),
        values => Some(KeyValues::Many(values)),
    }
}

fn seconds(ms: u64) -> i64 {
    i64::try_from(ms / 1000).unwrap_or(i64::MAX)
}

/// Returns the value of a tag. As in all names of condition keys, the case of the tag's key does
/// not matter. If two tags differ only in that, the one with the same case counts.
fn tag<'a>(tags: &'a [(String, String)], key: &str) -> Option<ConditionValue<'a>> {
    let exact = tags.iter().find(|(other, _)| other == key);
    let found = exact.or_else(|| tags.iter().find(|(other, _)| other.eq_ignore_ascii_case(key)));
    found.map(|(_, value)| ConditionValue::of_text(value))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::policy::testing::{context, question};

    /// Returns the value of a key as text, or its values with commas.
    fn value(key: &str, context: &PolicyContext<'_>) -> Option<String> {
        match ConditionKey::parse(key).unwrap_or_else(|| panic!("{key}")).values(context) {
            KeyValues::Missing => None,
            KeyValues::One(value) | KeyValues::Either([value, _]) => {
                Some(value.text().into_owned())
            }
            KeyValues::Many(texts) | KeyValues::Spellings(texts) => Some(texts.join(",")),
            KeyValues::TagKeys(tags) => {
                Some(tags.iter().map(|(key, _)| key.as_str()).collect::<Vec<_>>().join(","))
            }
        }
    }

    #[test]
    fn keys_tell_the_facts_of_a_request() {
        let (put, get, list) = (Action::PutObject, Action::GetObjectVersion, Action::ListBucket);
        for (key, action, expected) in [
            ("AWS:sourceip", get, Some("192.0.2.1")),
            ("aws:SecureTransport", get, Some("true")),
            ("s3:TlsVersion", get, Some("1.2")),
            ("aws:CurrentTime", get, Some("2013-05-24T00:00:00Z")),
            ("aws:EpochTime", get, Some("1369353600")),
            ("aws:Referer", get, Some("http://example.org/")),
            ("aws:UserAgent", get, Some("curl")),
            ("aws:RequestedRegion", get, Some("eu-west-1")),
            ("aws:username", get, Some("us*r")),
            ("aws:userid", get, Some("us*r")),
            ("aws:PrincipalAccount", get, Some("us*r")),
            ("aws:PrincipalArn", get, Some("arn:aws:iam::us*r:user/us*r")),
            ("aws:PrincipalType", get, Some("User")),
            ("aws:PrincipalIsAWSService", get, Some("false")),
            ("s3:ResourceAccount", get, Some("owner")),
            ("s3:authType", get, Some("REST-QUERY-STRING")),
            ("s3:signatureversion", get, Some("AWS4-HMAC-SHA256")),
            ("s3:signatureAge", get, Some("5000")),
            ("s3:x-amz-content-sha256", get, Some("UNSIGNED-PAYLOAD")),
            ("s3:VersionId", get, Some("version")),
            ("s3:prefix", list, Some("home/")),
            ("s3:delimiter", list, Some("/")),
            ("s3:max-keys", list, Some("1000")),
            ("s3:x-amz-acl", put, Some("private")),
            ("s3:x-amz-grant-read", put, Some("id=reader")),
            ("s3:x-amz-grant-write", put, None),
            ("s3:x-amz-copy-source", put, Some("source/a b c")),
            ("s3:x-amz-server-side-encryption", put, Some("AES256")),
            ("s3:x-amz-storage-class", put, Some("STANDARD")),
            ("s3:if-none-match", put, Some("*")),
            ("s3:ObjectCreationOperation", put, Some("true")),
            ("s3:object-lock-mode", put, Some("GOVERNANCE")),
            ("s3:object-lock-retain-until-date", put, Some("2013-06-22T00:00:00Z")),
            ("s3:object-lock-remaining-retention-days", put, Some("30")),
            ("s3:object-lock-legal-hold", put, Some("ON")),
            ("s3:RequestObjectTag/Project", put, Some("x")),
            ("s3:RequestObjectTag/other", put, None),
            ("s3:RequestObjectTagKeys", put, Some("Project,Team")),
            ("s3:ExistingObjectTag/Team", get, Some("red")),
            ("s3:existingobjecttag/team", get, Some("blue")),
            ("s3:ExistingObjectTag/TEAM", get, Some("red")),
            ("aws:PrincipalOrgID", get, None),
            ("aws:PrincipalTag/team", get, None),
            ("aws:SourceVpce", get, None),
        ] {
            assert_eq!(value(key, &context(action)).as_deref(), expected, "{key}");
        }
    }

    #[test]
    fn a_key_exists_only_for_its_actions() {
        // A client can add the parameters of a listing and the headers of an upload to any request.
        for (key, action) in [
            ("s3:prefix", Action::GetObject),
            ("s3:prefix", Action::GetBucketPolicy),
            ("s3:max-keys", Action::ListBucketMultipartUploads),
            ("s3:x-amz-acl", Action::GetObject),
            ("s3:x-amz-server-side-encryption", Action::DeleteObject),
            ("s3:VersionId", Action::GetObject),
            ("s3:ExistingObjectTag/team", Action::PutObject),
            ("s3:RequestObjectTag/Project", Action::GetObject),
        ] {
            assert_eq!(value(key, &context(action)), None, "{key}");
        }
    }

    #[test]
    fn strangers_have_no_name() {
        let anonymous =
            AccessQuery { requester: Requester::Anonymous, ..question(Action::GetObject) };
        let context = PolicyContext::new(&anonymous, Some("owner"));
        for key in ["aws:username", "aws:userid", "aws:PrincipalArn", "aws:PrincipalAccount"] {
            assert_eq!(value(key, &context), None, "{key}");
        }
        assert_eq!(value("aws:PrincipalType", &context).as_deref(), Some("Anonymous"));
    }

    #[test]
    fn what_the_question_does_not_say_is_unknown() {
        let known = question(Action::PutObjectTagging);
        let (object, settings) = ("s3:ExistingObjectTag/team", "s3:RequestObjectTagKeys");
        let is_unknown = |key: &str, question: &AccessQuery<'_>| {
            ConditionKey::parse(key).unwrap().is_unknown(&PolicyContext::new(question, None))
        };

        assert!(!is_unknown(object, &known) && !is_unknown(settings, &known));
        assert!(is_unknown(object, &AccessQuery { object: None, ..known }));
        assert!(!is_unknown(settings, &AccessQuery { object: None, ..known }));
        assert!(is_unknown(settings, &AccessQuery { settings: None, ..known }));
        // The action has no such key, so it is missing and not unknown.
        assert!(!is_unknown(
            settings,
            &AccessQuery { action: Action::GetObject, settings: None, ..known }
        ));
    }

    #[test]
    fn other_names_are_no_keys() {
        for name in [
            "",
            "aws:",
            "prefix",
            "s3:Foo",
            "s3:ExistingObjectTag",
            "s3:ExistingObjectTag/",
            "s3:a/b",
        ] {
            assert!(ConditionKey::parse(name).is_none(), "{name}");
        }
    }
}

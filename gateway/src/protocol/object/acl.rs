//! Access control lists (ACLs) as clients write and read them: canned ones, grants in headers, and
//! XML.
//!
//! ```text
//!   headers or XML --> UnresolvedAcl --(look up users)--> NewAcl --(owner)--> Acl (stored)
//! ```
//!
//! The private ACL, which grants FULL_CONTROL to the owner alone, is stored as None.

use std::collections::BTreeSet;

use auth::AclArguments;
use http::HeaderMap;
use wire::om::{Acl, Grantee, Permission, UserId, UserInfo, UserName};

use crate::protocol::error::S3Error;
use crate::protocol::response::{self, Response};
use crate::protocol::xml::{self, ELEMENTS_MAX, XmlElement, XmlWriter};

/// Maximum number of grants in an ACL, as on AWS.
const GRANTS_MAX: usize = 100;

const CANNED_HEADER: &str = "x-amz-acl";
const ROOT: &str = "AccessControlPolicy";

/// Headers with grants, and what they grant.
const GRANT_HEADERS: [(&str, Permission); 5] = [
    ("x-amz-grant-read", Permission::Read),
    ("x-amz-grant-write", Permission::Write),
    ("x-amz-grant-read-acp", Permission::ReadAcp),
    ("x-amz-grant-write-acp", Permission::WriteAcp),
    ("x-amz-grant-full-control", Permission::FullControl),
];

const GROUPS: [(&str, Grantee); 3] = [
    ("http://acs.amazonaws.com/groups/global/AllUsers", Grantee::AllUsers),
    ("http://acs.amazonaws.com/groups/global/AuthenticatedUsers", Grantee::AuthenticatedUsers),
    ("http://acs.amazonaws.com/groups/s3/LogDelivery", Grantee::LogDelivery),
];

pub(crate) use wire::om::{ANONYMOUS_ID, MACHINES_ID};

/// An ACL with a name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CannedAcl {
    Private,
    PublicRead,
    PublicReadWrite,
    AuthenticatedRead,
    AwsExecRead,
    /// Only for objects. For buckets it is the private one.
    BucketOwnerRead,
    /// Only for objects. For buckets it is the private one.
    BucketOwnerFullControl,
    LogDeliveryWrite,
}

const CANNED: [(&str, CannedAcl); 8] = [
    ("private", CannedAcl::Private),
    ("public-read", CannedAcl::PublicRead),
    ("public-read-write", CannedAcl::PublicReadWrite),
    ("authenticated-read", CannedAcl::AuthenticatedRead),
    ("aws-exec-read", CannedAcl::AwsExecRead),
    ("bucket-owner-read", CannedAcl::BucketOwnerRead),
    ("bucket-owner-full-control", CannedAcl::BucketOwnerFullControl),
    ("log-delivery-write", CannedAcl::LogDeliveryWrite),
];

/// An ACL whose users have not been looked up.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum UnresolvedAcl {
    Canned(CannedAcl),
    Grants(Vec<(UnresolvedGrantee, Permission)>),
}

impl UnresolvedAcl {
    /// Returns it as policies see it. They can name each of the `users` by its id or its e-mail
    /// address, whichever the request has used.
    pub(crate) fn arguments(&self, users: &[UserInfo]) -> AclArguments {
        let grants = match self {
            Self::Canned(canned) => {
                return AclArguments { canned: Some(canned.name()), ..AclArguments::default() };
            }
            Self::Grants(grants) => grants,
        };

        let spellings = |(_, wanted): (&str, Permission)| {
            let granted = grants.iter().filter(|(_, permission)| *permission == wanted);
            let names: Vec<_> = granted.map(|(named, _)| named.spellings(users)).collect();
            let list = |form: usize| {
                let sorted: BTreeSet<_> = names.iter().map(|name| name[form].as_str()).collect();
                Vec::from_iter(sorted).join(",")
            };
            (!names.is_empty()).then(|| (wanted, (0..3).map(list).collect()))
        };

        // Whoever may change an ACL can give itself all other permissions.
        let implied = grants.iter().flat_map(|(named, permission)| match (named, permission) {
            (
                UnresolvedGrantee::Group(Grantee::AllUsers),
                Permission::Read | Permission::ReadAcp,
            ) => [CannedAcl::PublicRead].as_slice(),
            (UnresolvedGrantee::Group(Grantee::AllUsers), _) => {
                &[CannedAcl::PublicRead, CannedAcl::PublicReadWrite]
            }
            (UnresolvedGrantee::Group(Grantee::AuthenticatedUsers), _) => {
                &[CannedAcl::AuthenticatedRead]
            }
            _ => &[],
        });
        let implied: BTreeSet<_> = implied.map(|canned| canned.name()).collect();

        AclArguments {
            canned: None,
            implied: implied.into_iter().collect(),
            grants: GRANT_HEADERS.into_iter().filter_map(spellings).collect(),
        }
    }
}

impl CannedAcl {
    fn name(self) -> &'static str {
        CANNED.iter().find(|(_, canned)| *canned == self).map_or("", |(name, _)| name)
    }
}

/// Returns the name of the canned ACL that has exactly the grants of `acl`, in any order.
pub(crate) fn canned_name(
    acl: &NewAcl,
    owner: &UserId,
    bucket_owner: &UserId,
) -> Option<&'static str> {
    let grants = |acl: &NewAcl| acl.of_object(owner, bucket_owner).map(|acl| acl.grants);
    let given = grants(acl);
    let is_same = |canned: CannedAcl| match (&given, grants(&NewAcl::Canned(canned))) {
        (Some(given), Some(other)) => {
            given.iter().all(|grant| other.contains(grant))
                && other.iter().all(|grant| given.contains(grant))
        }
        (given, other) => given.is_none() && other.is_none(),
    };
    CANNED.iter().find(|(_, canned)| is_same(*canned)).map(|(name, _)| *name)
}

/// A grantee as a client names it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum UnresolvedGrantee {
    Group(Grantee),
    /// A user, and the name of the argument for error messages.
    User(UserName, &'static str),
}

impl UnresolvedGrantee {
    /// Returns its text as the request has it, by its id, and by its e-mail address. A form that
    /// `users` do not tell is the first one again.
    fn spellings(&self, users: &[UserInfo]) -> [String; 3] {
        let (given, user) = match self {
            Self::Group(group) => (format!("uri={}", group_uri(group)), None),
            Self::User(UserName::Email(email), _) => {
                let has_email = |user: &&UserInfo| {
                    user.email.as_ref().is_some_and(|own| own.eq_ignore_ascii_case(email))
                };
                (format!("emailAddress={email}"), users.iter().find(has_email))
            }
            Self::User(
                UserName::Id(UserId(id)) | UserName::DisplayName(id) | UserName::Principal(id),
                _,
            ) => (format!("id={id}"), users.iter().find(|user| user.id.0 == *id)),
        };
        let by_id = user.map_or_else(|| given.clone(), |user| format!("id={}", user.id.0));
        let email = user.and_then(|user| user.email.as_ref());
        let by_email = email.map_or_else(|| given.clone(), |email| format!("emailAddress={email}"));
        [given, by_id, by_email]
    }
}

/// An ACL that a client wants to set.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum NewAcl {
    Canned(CannedAcl),
    Grants(Acl),
}

impl NewAcl {
    /// Returns the ACL of a bucket with this owner.
    pub(crate) fn of_bucket(&self, owner: &UserId) -> Option<Acl> {
        self.of_object(owner, owner)
    }

    /// Returns the ACL of an object.
    pub(crate) fn of_object(&self, owner: &UserId, bucket_owner: &UserId) -> Option<Acl> {
        let canned = match self {
            Self::Grants(acl) => return Some(acl.clone()).filter(|acl| !is_private(acl, owner)),
            Self::Canned(canned) => canned,
        };

        let others = match canned {
            CannedAcl::Private => vec![],
            CannedAcl::PublicRead => vec![(Grantee::AllUsers, Permission::Read)],
            CannedAcl::PublicReadWrite => {
                vec![(Grantee::AllUsers, Permission::Read), (Grantee::AllUsers, Permission::Write)]
            }
            CannedAcl::AuthenticatedRead => vec![(Grantee::AuthenticatedUsers, Permission::Read)],
            CannedAcl::AwsExecRead => {
                vec![(Grantee::User(MACHINES_ID.to_owned()), Permission::Read)]
            }
            CannedAcl::BucketOwnerRead | CannedAcl::BucketOwnerFullControl
                if owner == bucket_owner =>
            {
                vec![]
            }
            CannedAcl::BucketOwnerRead => {
                vec![(Grantee::User(bucket_owner.0.clone()), Permission::Read)]
            }
            CannedAcl::BucketOwnerFullControl => {
                vec![(Grantee::User(bucket_owner.0.clone()), Permission::FullControl)]
            }
            CannedAcl::LogDeliveryWrite => {
                vec![
                    (Grantee::LogDelivery, Permission::Write),
                    (Grantee::LogDelivery, Permission::ReadAcp),
                ]
            }
        };

        if others.is_empty() {
            return None;
        }
        let mut grants = vec![(Grantee::User(owner.0.clone()), Permission::FullControl)];
        grants.extend(others);
        Some(Acl { grants })
    }
}

fn is_private(acl: &Acl, owner: &UserId) -> bool {
    matches!(
        acl.grants.as_slice(),
        [(Grantee::User(id), Permission::FullControl)] if *id == owner.0
    )
}

/// Whether the ACL grants nothing to anybody but this user.
pub(crate) fn is_only_for(acl: &Acl, owner: &UserId) -> bool {
    acl.grants.iter().all(|(grantee, _)| matches!(grantee, Grantee::User(id) if *id == owner.0))
}

/// Reads the ACL that the headers of a request ask for. Returns None if there is none.
pub(crate) fn of_headers(headers: &HeaderMap) -> Result<Option<UnresolvedAcl>, S3Error> {
    let mut grants = Vec::new();
    let mut has_grants = false;
    for (header, permission) in GRANT_HEADERS {
        for value in headers.get_all(header) {
            has_grants = true;
            let grantees = read_grantees(header, value.to_str().unwrap_or(""))?;
            grants.extend(grantees.into_iter().map(|grantee| (grantee, permission)));
            check_count(grants.len())?;
        }
    }

    let Some(canned) = headers.get(CANNED_HEADER).filter(|value| !value.is_empty()) else {
        return Ok(has_grants.then_some(UnresolvedAcl::Grants(grants)));
    };
    let text = canned.to_str().unwrap_or("").trim();
    let Some((_, canned)) = CANNED.iter().find(|(name, _)| *name == text) else {
        return Err(S3Error::invalid_argument("The canned ACL is not valid.", CANNED_HEADER, text));
    };
    if has_grants {
        let message = "Specifying both Canned ACLs and Header Grants is not allowed";
        return Err(S3Error::invalid_request(message));
    }
    Ok(Some(UnresolvedAcl::Canned(*canned)))
}

/// Reads `id="..", uri="..", emailAddress=".."`. The quotes may be missing.
fn read_grantees(header: &'static str, text: &str) -> Result<Vec<UnresolvedGrantee>, S3Error> {
    let mut is_quoted = false;
    let pieces = text.split(|character| {
        is_quoted ^= character == '"';
        character == ',' && !is_quoted
    });

    let read = |piece: &str| {
        let malformed =
            || S3Error::invalid_argument("Argument format not recognized", header, piece);
        let (name, value) = piece.split_once('=').ok_or_else(malformed)?;
        let value = value.trim();
        let value =
            value.strip_prefix('"').and_then(|value| value.strip_suffix('"')).unwrap_or(value);
        match name.trim().to_ascii_lowercase().as_str() {
            "id" => Ok(UnresolvedGrantee::User(UserName::Id(UserId(value.to_owned())), "id")),
            "emailaddress" => {
                Ok(UnresolvedGrantee::User(UserName::Email(value.to_owned()), "emailAddress"))
            }
            "uri" => group(value, "uri"),
            _ => Err(malformed()),
        }
    };
    pieces.map(|piece| read(piece.trim())).collect()
}

fn group(uri: &str, argument: &str) -> Result<UnresolvedGrantee, S3Error> {
    match GROUPS.iter().find(|(known, _)| *known == uri) {
        Some((_, grantee)) => Ok(UnresolvedGrantee::Group(grantee.clone())),
        None => Err(S3Error::invalid_argument("Invalid group uri", argument, uri)),
    }
}

fn group_uri(group: &Grantee) -> &'static str {
    GROUPS.iter().find(|(_, known)| known == group).map_or("", |(uri, _)| uri)
}

fn check_count(count: usize) -> Result<(), S3Error> {
    if count <= GRANTS_MAX {
        return Ok(());
    }
    Err(S3Error::bad_request(
        "MalformedACLError",
        format!("An ACL can have at most {GRANTS_MAX} grants."),
    ))
}

/// The error for a user that does not exist.
pub(crate) fn no_such_user(name: &UserName, argument: &str) -> S3Error {
    match name {
        UserName::Id(UserId(id)) | UserName::DisplayName(id) | UserName::Principal(id) => {
            S3Error::invalid_argument("Invalid id", argument, id)
        }
        UserName::Email(email) => S3Error::bad_request(
            "UnresolvableGrantByEmailAddress",
            "The e-mail address you provided does not match any account on record.",
        )
        .with("EmailAddress", crate::protocol::error::clip(email)),
    }
}

/// Reads an AccessControlPolicy. Returns the owner that it names and the grants.
pub(crate) fn read(body: &[u8]) -> Result<(UserId, UnresolvedAcl), S3Error> {
    let malformed = |refusal| S3Error { code: "MalformedACLError", ..refusal };
    let root = xml::read(body, ROOT, ELEMENTS_MAX).map_err(malformed)?;
    root.allow_only(&["Owner", "AccessControlList"]).map_err(malformed)?;
    for owner in root.children_named("Owner") {
        owner.allow_only(&["ID", "DisplayName"]).map_err(malformed)?;
    }
    let owner = root.child("Owner").and_then(|owner| owner.child_text("ID"));
    let owner = owner.ok_or_else(|| malformed(root.needs("an Owner with an ID")))?;
    let list = root
        .child("AccessControlList")
        .ok_or_else(|| malformed(root.needs("AccessControlList")))?;

    let grants = read_grants(list).map_err(|refusal| match refusal.code {
        "MalformedXML" => malformed(refusal),
        _ => refusal,
    })?;
    Ok((UserId(owner.trim().to_owned()), UnresolvedAcl::Grants(grants)))
}

/// Reads a list of `Grant` elements.
pub(crate) fn read_grants(
    list: &XmlElement,
) -> Result<Vec<(UnresolvedGrantee, Permission)>, S3Error> {
    check_count(list.children.len())?;
    let mut grants = Vec::with_capacity(list.children.len());
    for grant in &list.children {
        let permission = grant.child_text("Permission").and_then(|name| permission(name.trim()));
        let permission = permission.filter(|_| grant.name == "Grant").ok_or_else(|| {
            S3Error::malformed_xml(
                "each Grant needs a Permission: READ, WRITE, READ_ACP, WRITE_ACP or FULL_CONTROL",
            )
        })?;

        grant.allow_only(&["Grantee", "Permission"])?;
        let grantee = grant.child("Grantee").ok_or_else(|| grant.needs("Grantee"))?;
        grants.push((
            read_grantee(grantee)?.ok_or_else(|| {
                grantee.needs("the ID, URI or EmailAddress that its xsi:type names")
            })?,
            permission,
        ));
    }
    Ok(grants)
}

/// Returns None if the element does not have what its type needs.
fn read_grantee(grantee: &XmlElement) -> Result<Option<UnresolvedGrantee>, S3Error> {
    // minio-go repeats the type as an element.
    grantee.allow_only(&["ID", "DisplayName", "EmailAddress", "URI", "Type"])?;
    let text = |name| grantee.child_text(name).map(str::trim);
    Ok(match grantee.kind.as_deref() {
        Some("CanonicalUser") => text("ID").map(|id| {
            UnresolvedGrantee::User(UserName::Id(UserId(id.to_owned())), "CanonicalUser/ID")
        }),
        Some("AmazonCustomerByEmail") => text("EmailAddress").map(|email| {
            UnresolvedGrantee::User(
                UserName::Email(email.to_owned()),
                "AmazonCustomerByEmail/EmailAddress",
            )
        }),
        Some("Group") => text("URI").map(|uri| group(uri, "Group/URI")).transpose()?,
        _ => None,
    })
}

const PERMISSIONS: [(&str, Permission); 5] = [
    ("READ", Permission::Read),
    ("WRITE", Permission::Write),
    ("READ_ACP", Permission::ReadAcp),
    ("WRITE_ACP", Permission::WriteAcp),
    ("FULL_CONTROL", Permission::FullControl),
];

fn permission(name: &str) -> Option<Permission> {
    PERMISSIONS.iter().find(|(known, _)| *known == name).map(|(_, permission)| *permission)
}

/// Responds with an ACL. `users` has the users that it names, as far as they still exist.
pub(crate) fn to_response(owner: &UserInfo, acl: Option<&Acl>, users: &[UserInfo]) -> Response {
    let private = [(Grantee::User(owner.id.0.clone()), Permission::FullControl)];
    let mut xml = XmlWriter::of(ROOT);
    xml.owner("Owner", owner);
    xml.open("AccessControlList");

    for (grantee, permission) in acl.map_or(private.as_slice(), |acl| &acl.grants) {
        let Grantee::User(id) = grantee else {
            write_grant(&mut xml, &UnresolvedGrantee::Group(grantee.clone()), *permission);
            continue;
        };
        let user = users.iter().chain([owner]).find(|user| user.id.0 == *id);
        let name = user.map(|user| ("DisplayName", user.display_name.as_str()));
        write(&mut xml, "CanonicalUser", [Some(("ID", id)), name], *permission);
    }
    xml.close("AccessControlList");
    xml.close(ROOT);
    response::xml(xml)
}

/// Writes a grant as the client named its grantee.
pub(crate) fn write_grant(
    xml: &mut XmlWriter,
    grantee: &UnresolvedGrantee,
    permission: Permission,
) {
    let mut write = |kind, name, text| write(xml, kind, [Some((name, text)), None], permission);
    match grantee {
        UnresolvedGrantee::User(UserName::Email(email), _) => {
            write("AmazonCustomerByEmail", "EmailAddress", email.as_str())
        }
        UnresolvedGrantee::User(
            UserName::Id(UserId(id)) | UserName::DisplayName(id) | UserName::Principal(id),
            _,
        ) => {
            write("CanonicalUser", "ID", id.as_str());
        }
        UnresolvedGrantee::Group(group) => write("Group", "URI", group_uri(group)),
    }
}

fn write(
    xml: &mut XmlWriter,
    kind: &str,
    texts: [Option<(&str, &str)>; 2],
    permission: Permission,
) {
    xml.open("Grant");
    xml.raw("<Grantee xmlns:xsi=\"http://www.w3.org/2001/XMLSchema-instance\" xsi:type=\"");
    xml.raw(kind);
    xml.raw("\">");
    for (name, text) in texts.into_iter().flatten() {
        xml.text(name, text);
    }
    xml.close("Grantee");

    let name =
        PERMISSIONS.iter().find(|(_, known)| *known == permission).map_or("", |(name, _)| name);
    xml.text("Permission", name);
    xml.close("Grant");
}

/// The error for an ACL on a bucket with ACLs disabled, in CreateBucket or
/// PutBucketOwnershipControls.
pub(crate) fn acl_conflicts_with_ownership() -> S3Error {
    S3Error::bad_request(
        "InvalidBucketAclWithObjectOwnership",
        "Bucket cannot have ACLs set with ObjectOwnership's BucketOwnerEnforced setting",
    )
}

#[cfg(test)]
mod tests {
    use http::HeaderName;

    use super::*;

    fn of(pairs: &[(&'static str, &str)]) -> Result<Option<UnresolvedAcl>, (&'static str, String)> {
        let pairs = pairs
            .iter()
            .map(|(name, value)| (HeaderName::from_static(name), value.parse().unwrap()));
        of_headers(&pairs.collect())
            .map_err(|error| (error.code, error.details.last().cloned().unwrap_or_default().1))
    }

    fn user(id: &str, argument: &'static str) -> UnresolvedGrantee {
        UnresolvedGrantee::User(UserName::Id(UserId(id.to_owned())), argument)
    }

    #[test]
    fn headers_name_an_acl_or_its_grants() {
        assert_eq!(of(&[("content-type", "x")]), Ok(None));
        assert_eq!(
            of(&[("x-amz-acl", "public-read")]),
            Ok(Some(UnresolvedAcl::Canned(CannedAcl::PublicRead)))
        );

        let read =
            r#"id="a,b", uri="http://acs.amazonaws.com/groups/global/AllUsers",emailAddress=c@d"#;
        let email = UnresolvedGrantee::User(UserName::Email("c@d".to_owned()), "emailAddress");
        let expected = vec![
            (user("a,b", "id"), Permission::Read),
            (UnresolvedGrantee::Group(Grantee::AllUsers), Permission::Read),
            (email, Permission::Read),
            (user("e", "id"), Permission::WriteAcp),
        ];
        let given = of(&[("x-amz-grant-write-acp", "id=e"), ("x-amz-grant-read", read)]);
        assert_eq!(given, Ok(Some(UnresolvedAcl::Grants(expected))));

        let many = |count| vec!["id=a"; count].join(",");
        assert!(of(&[("x-amz-grant-read", &many(100))]).is_ok());
        for (pairs, code, detail) in [
            (&[("x-amz-acl", "fake-acl")][..], "InvalidArgument", "fake-acl"),
            (&[("x-amz-acl", "private"), ("x-amz-grant-read", "id=a")], "InvalidRequest", ""),
            (&[("x-amz-grant-write", r#"fakekey="1234""#)], "InvalidArgument", r#"fakekey="1234""#),
            (&[("x-amz-grant-write", "")], "InvalidArgument", "x-amz-grant-write"),
            (&[("x-amz-grant-write", r#"uri="http://x""#)], "InvalidArgument", "http://x"),
            (
                &[("x-amz-grant-write", "id=a"), ("x-amz-grant-read", &many(100))],
                "MalformedACLError",
                "",
            ),
        ] {
            assert_eq!(of(pairs), Err((code, detail.to_owned())), "{pairs:?}");
        }
    }

    #[test]
    fn canned_acls_grant_more_to_others_than_the_owner() {
        let (writer, owner) = (UserId("writer".to_owned()), UserId("owner".to_owned()));
        let of_object = |canned, by: &UserId| {
            let acl = NewAcl::Canned(canned).of_object(by, &owner)?;
            assert_eq!(acl.grants[0], (Grantee::User(by.0.clone()), Permission::FullControl));
            Some(acl.grants[1..].to_vec())
        };
        let to_owner = |permission| Some(vec![(Grantee::User("owner".to_owned()), permission)]);

        for (canned, expected) in [
            (CannedAcl::Private, None),
            (
                CannedAcl::AuthenticatedRead,
                Some(vec![(Grantee::AuthenticatedUsers, Permission::Read)]),
            ),
            (CannedAcl::BucketOwnerRead, to_owner(Permission::Read)),
            (CannedAcl::BucketOwnerFullControl, to_owner(Permission::FullControl)),
        ] {
            assert_eq!(of_object(canned, &writer), expected, "{canned:?}");
        }

        assert_eq!(of_object(CannedAcl::BucketOwnerRead, &owner), None);
        assert_eq!(of_object(CannedAcl::BucketOwnerFullControl, &owner), None);
    }

    fn policy(grantee: &str, permission: &str) -> String {
        format!(
            "<AccessControlPolicy><Owner><ID>o</ID></Owner><AccessControlList><Grant>
            <Grantee xmlns:xsi=\"x\" {grantee}</Grantee><Permission>{permission}</Permission>
            </Grant></AccessControlList></AccessControlPolicy>"
        )
    }

    #[test]
    fn xml_names_users_and_groups() {
        let all = "http://acs.amazonaws.com/groups/global/AllUsers";
        for (grantee, expected) in [
            (
                "xsi:type=\"CanonicalUser\"><ID>a</ID><DisplayName>b</DisplayName>",
                user("a", "CanonicalUser/ID"),
            ),
            (
                &format!("xsi:type='Group'><URI>{all}</URI>"),
                UnresolvedGrantee::Group(Grantee::AllUsers),
            ),
        ] {
            let (owner, unresolved) = read(policy(grantee, "READ_ACP").as_bytes()).unwrap();
            assert_eq!(unresolved, UnresolvedAcl::Grants(vec![(expected, Permission::ReadAcp)]));
            assert_eq!(owner.0, "o");
        }

        let user = "xsi:type=\"CanonicalUser\"><ID>a</ID>";
        for (body, code) in [
            (policy(user, "EVERYTHING"), "MalformedACLError"),
            (policy("><ID>a</ID>", "READ"), "MalformedACLError"),
            (policy("xsi:type=\"BadType\"><ID>a</ID>", "READ"), "MalformedACLError"),
            (policy("xsi:type=\"Group\"><ID>a</ID>", "READ"), "MalformedACLError"),
            (policy("xsi:type=\"Group\"><URI>http://x</URI>", "READ"), "InvalidArgument"),
            (policy(user, "READ").replace("Owner", "Other"), "MalformedACLError"),
            ("<AccessControlPolicy/>".to_owned(), "MalformedACLError"),
            ("<".to_owned(), "MalformedACLError"),
        ] {
            assert_eq!(read(body.as_bytes()).unwrap_err().code, code, "{body}");
        }

        let grant = |body: &str| {
            body[body.find("<Grant>").unwrap()..body.find("</AccessControlList>").unwrap()]
                .to_owned()
        };
        let one = policy(user, "READ");
        let many = |count: usize| one.replace(&grant(&one), &grant(&one).repeat(count));
        assert!(read(many(100).as_bytes()).is_ok());
        assert!(read(many(101).as_bytes()).unwrap_err().message.contains("100"));
        assert!(read(many(0).as_bytes()).is_ok());
    }
}

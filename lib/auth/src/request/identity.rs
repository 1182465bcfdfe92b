//! The identity of whoever signs a request.

use wire::om::{Principal, PrincipalKind, UserInfo, account_id};

/// An account, and who in it signs. The root user's account is like any other and owns only what
/// its root, users and roles create.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct UserIdentity {
    /// The access key id the request was signed with.
    pub access_key: String,
    /// The account's canonical id. Buckets name their owner by it.
    pub user_id: String,
    /// The account's twelve-digit id.
    pub account_id: String,
    /// The account's name, which is shown with the id.
    pub display_name: String,
    /// E-mail address, if the configuration has one.
    pub email: Option<String>,
    /// Who in the account signs. None for the root with a key of the configuration.
    pub principal: Option<Principal>,
}

impl UserIdentity {
    /// Returns whether it acts for the root of the account with this canonical id, even if limited.
    pub fn is_root_of(&self, account: &str) -> bool {
        use wire::om::PrincipalKind::{LimitedRoot, Root};
        self.user_id == account
            && self.principal.as_ref().is_none_or(|it| matches!(it.kind, Root | LimitedRoot))
    }

    /// Returns the identity of a principal of `account`.
    pub fn new(access_key: &str, account: UserInfo, principal: Option<Principal>) -> Self {
        Self {
            access_key: access_key.to_owned(),
            account_id: account_id(&account.id.0),
            user_id: account.id.0,
            display_name: account.display_name,
            email: account.email,
            principal,
        }
    }

    /// Returns the IAM user or role that signs, or None if the account's root does. A root whom
    /// policies limit counts as a user.
    pub fn iam(&self) -> Option<&Principal> {
        self.principal.as_ref().filter(|principal| principal.kind != PrincipalKind::Root)
    }

    /// Returns whether it may make no call of IAM, STS or the admin API.
    pub fn is_s3_only(&self) -> bool {
        self.principal.as_ref().is_some_and(|principal| principal.is_s3_only)
    }

    /// Returns whether the credentials are temporary.
    pub fn is_temporary(&self) -> bool {
        self.principal.as_ref().is_some_and(|principal| principal.session.is_some())
    }

    /// Returns the display name: that of the user or role, or for a root that of the account.
    pub fn name(&self) -> &str {
        match self.iam() {
            Some(principal) if principal.kind != PrincipalKind::LimitedRoot => &principal.name,
            _ if self.display_name.is_empty() => &self.user_id,
            _ => &self.display_name,
        }
    }

    /// Returns the ARN of the root, the user or the role's session.
    pub fn arn(&self) -> String {
        let account = &self.account_id;
        match (self.iam(), self.role_session()) {
            (Some(role), Some(session)) => {
                format!("arn:aws:sts::{account}:assumed-role/{}/{session}", role.name)
            }
            (Some(principal), None) => principal.arn.clone(),
            (None, _) => format!("arn:aws:iam::{account}:root"),
        }
    }

    /// Returns who obtained the credentials, if they are temporary.
    pub fn obtained_by(&self) -> Option<&str> {
        let session = self.principal.as_ref()?.session.as_ref()?;
        Some(session.obtained_by.as_str()).filter(|name| !name.is_empty())
    }

    /// Returns who acts, as the server's log names it.
    pub fn actor(&self) -> String {
        let origin = self.obtained_by().map(|name| format!(", obtained by {name}"));
        format!("{} with key {}{}", self.arn(), self.access_key, origin.unwrap_or_default())
    }

    /// Returns the unique id, as GetCallerIdentity and the key `aws:userid` have it.
    pub fn unique_id(&self) -> String {
        match (self.iam(), self.role_session()) {
            (Some(role), Some(session)) => format!("{}:{session}", role.id),
            (Some(principal), None) => principal.id.clone(),
            (None, _) => self.account_id.clone(),
        }
    }

    /// Returns whether `id` is the canonical or the twelve-digit id of its account.
    pub fn is_of_account(&self, id: &str) -> bool {
        !id.is_empty() && (self.user_id == id || self.account_id == id)
    }

    fn role_session(&self) -> Option<&str> {
        let role = self.iam().filter(|principal| principal.kind == PrincipalKind::Role)?;
        Some(&role.session.as_ref()?.name)
    }
}

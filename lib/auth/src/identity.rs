//! The identity of a user.

/// A user, found by an access key. The root user is like any other and owns only what it creates.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct UserIdentity {
    /// The access key id the request was signed with.
    pub access_key: String,
    /// Canonical user id. Buckets name their owner by it.
    pub user_id: String,
    /// Name that is shown with the id.
    pub display_name: String,
    /// E-mail address, if the configuration has one.
    pub email: Option<String>,
}

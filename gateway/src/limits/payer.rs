//! Who is charged for the connections and the memory that a request uses.
//!
//! Each user has an account. The presigned links and forms of a user have a second one, because the
//! signer does not control those who hold them. All anonymous clients share one account, because
//! addresses are cheap.
//!
//! Many people share the last two kinds of account, so these are divided into groups: by the path
//! of a link, and by the network of an anonymous client or of the sender of a form. One group
//! cannot use up its account.
//!
//! Not here: how much an account or a group may hold (`budget`).

use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::IpAddr;
use std::sync::Arc;

use auth::SignatureScheme;
use rpc::http::network_of;

/// Number of groups in an account. It is fixed, so that many links or addresses cannot make a
/// budget large or slow.
const GROUPS: u64 = 64;

/// Who is charged for a request.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Payer {
    /// The id of the user who signed the request. Empty for anonymous clients.
    pub(crate) user: Arc<str>,
    /// The group of a link, form or stranger. None if the user sent the request.
    pub(crate) group: Option<u8>,
}

impl Payer {
    /// Returns the payer of a request for `path` that `user` signed and that came from `address`.
    pub(crate) fn signed(
        user: impl Into<Arc<str>>,
        scheme: SignatureScheme,
        path: &str,
        address: Option<IpAddr>,
    ) -> Self {
        if matches!(scheme, SignatureScheme::QueryV4 | SignatureScheme::QueryV2) {
            // A signature is valid for every spelling of its path.
            Self::in_group(user, percent_encoding::percent_decode_str(path).collect::<Vec<u8>>())
        } else if matches!(scheme, SignatureScheme::FormV4 | SignatureScheme::FormV2) {
            Self::in_group(user, address.map(network_of))
        } else {
            Self::user(user)
        }
    }

    /// Returns the payer of a user's own requests.
    pub(crate) fn user(id: impl Into<Arc<str>>) -> Self {
        Self { user: id.into(), group: None }
    }

    /// Returns the payer of a request without a valid signature.
    pub(crate) fn anonymous(address: Option<IpAddr>) -> Self {
        Self::in_group("", address.map(network_of))
    }

    fn in_group(user: impl Into<Arc<str>>, member: impl Hash) -> Self {
        let mut hasher = DefaultHasher::new();
        member.hash(&mut hasher);
        Self { user: user.into(), group: Some((hasher.finish() % GROUPS) as u8) }
    }

    /// Returns one payer for all groups of this account. Its requests wait in one queue, which is
    /// cheaper for things that are held only for a moment.
    pub(crate) fn ungrouped(&self) -> Self {
        Self { user: self.user.clone(), group: self.group.map(|_| 0) }
    }

    /// Returns a name that all groups of this account share.
    pub(crate) fn account(&self) -> String {
        format!("{} {}", if self.group.is_some() { "links" } else { "user" }, self.user)
    }

    pub(crate) fn is_anonymous(&self) -> bool {
        self.user.is_empty()
    }
}

/// Returns whether the signer may have handed a request to somebody else, as a link or a form.
pub(crate) const fn is_link(scheme: SignatureScheme) -> bool {
    use SignatureScheme::{FormV2, FormV4, QueryV2, QueryV4};
    matches!(scheme, QueryV4 | QueryV2 | FormV4 | FormV2)
}

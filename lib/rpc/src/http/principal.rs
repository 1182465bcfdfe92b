//! Decides who loses a share of a limited resource, such as a connection, on the console or the
//! operators' port.
//!
//! A tenant can create any number of keys, sessions and users, so a limit per key or per user is
//! easy to evade. Usage is therefore compared hierarchically: first between accounts, then between
//! an account's root and all its users together, and finally between those users. At each level,
//! the largest consumer is chosen.
//!
//! Invariant: an account loses a share only if no other account holds more. Likewise, a root loses
//! one only if it holds at least as much as its users together.
//!
//! The S3 port has its own limits, in `gateway`.

use std::collections::BTreeMap;

use wire::om::Principal;

/// The display name of a request's signer: the name of the IAM user or role, or `root`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SignerName(pub String);

impl SignerName {
    /// Returns the name of a user or role, or without one that of the account's root.
    pub fn new(principal: Option<&Principal>) -> Self {
        let name = principal.map(|it| it.name.as_str()).filter(|name| !name.is_empty());
        Self(name.unwrap_or("root").to_owned())
    }
}

/// The principal that resources are charged to: a user, a role or an account's root, regardless of
/// the access key used.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Holder {
    /// The twelve-digit id of the account.
    pub account: String,
    /// The unique id of the user or role, or a person's subject at an issuer. None for the root.
    pub user: Option<String>,
}

impl Holder {
    /// Identifies a user or role of an account, or its root if `principal` is `None`.
    pub fn new(account: &str, principal: Option<&Principal>) -> Self {
        let user = principal.map(|Principal { id, session, .. }| {
            // Many people share a role, so distinguish them by their OIDC subject, which they
            // cannot choose.
            match session.as_ref().and_then(|session| session.web_identity.as_ref()) {
                Some(person) => format!("{id} {}", person.subject),
                None => id.clone(),
            }
        });
        Self { account: account.to_owned(), user }
    }

    /// Chooses the item to evict, given each item's owner and size. Returns the index of the first
    /// item of the largest consumer, or `None` if there are no items.
    pub fn loser<'a>(parts: impl IntoIterator<Item = (&'a Self, usize)>) -> Option<usize> {
        let steps: [fn(&Self) -> &str; 3] = [
            |holder| &holder.account,
            |holder| if holder.user.is_some() { "users" } else { "root" },
            |holder| holder.user.as_deref().unwrap_or_default(),
        ];

        let mut parts: Vec<_> = parts.into_iter().enumerate().collect();
        for group_of in steps {
            let mut sums = BTreeMap::<&str, usize>::new();
            for (_, (holder, size)) in &parts {
                *sums.entry(group_of(holder)).or_default() += size;
            }
            let most = sums.values().max();
            let mut groups = parts.iter().map(|(_, (holder, _))| group_of(holder));
            let largest = groups.find(|group| sums.get(group) == most)?;
            parts.retain(|(_, (holder, _))| group_of(holder) == largest);
        }
        parts.first().map(|(index, _)| *index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A part is the letter of its account, followed by its user unless it is the root's.
    fn loser(parts: &str) -> Option<usize> {
        let holder = |part: &str| {
            let (account, user) = part.split_at(1);
            Holder { account: account.to_owned(), user: (!user.is_empty()).then(|| user.into()) }
        };
        let holders: Vec<_> = parts.split_whitespace().map(holder).collect();
        Holder::loser(holders.iter().map(|holder| (holder, 1)))
    }

    #[test]
    fn more_users_win_nothing_from_another_account_or_from_their_root() {
        assert_eq!(loser("a1 a1 b1 b2 b3"), Some(2));
        assert_eq!(loser("a a a1 a2 a3"), Some(2));
        assert_eq!(loser("a1 a2 a2"), Some(1));
        assert_eq!(loser("a1 a a"), Some(1));
        assert_eq!(loser("b a"), Some(0));
        assert_eq!(loser(""), None);
    }
}

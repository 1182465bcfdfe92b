//! Decides which access key and secret are valid for the root user, when OM and the nodes disagree.
//!
//! OM stores the authoritative credentials, but every node keeps a copy so that operators can sign
//! in while OM has no leader. An operator can change them through the environment variables of any
//! node. Two things could bring an old password back: a node that was down may start with outdated
//! variables, and OM may be restored from a backup that predates a change.
//!
//! So the credentials carry a version number, called their *generation* (normally the time of the
//! change), and the digests of the credentials that they replaced. Nodes send their copies to OM
//! regularly, and OM keeps the newest. Environment variables have no generation, so they are
//! ignored if they match one of the digests.
//!
//! For example, the password was A, then B, then C, and OM is restored from a backup with A. A node
//! with B updates OM to B, and a node with C then updates it to C. If the node with C comes first,
//! B is recognized as outdated and ignored.

use rpc::service::CallError;
use store::ReadView;
use wire::cluster::upgrade::FeatureLevel;
use wire::cluster_key::ClusterKey;
use wire::om::{KeyOrigin, Rejection, RootKey, RootKeyPurpose, Secret, SyncRootKey, UserInfo};
use wire::status::{Failure, Status};

use super::Handle;
use crate::leader_memory::LeaderMemory;
use crate::server::Om;
use crate::state::cluster::schema::{META, META_ROOT_KEY};
use crate::state::credentials::access::{self, PutUser, SetRootKey};
use crate::state::credentials::schema::RootKeyRow;
use crate::state::{RowsExt, StateError};

/// Maximum number of superseded credentials that are remembered.
const FORMER_MAX: usize = 64;
/// The generation given to a node's unversioned credentials when they replace unversioned ones that
/// OM restored from a backup.
const PROVISIONAL_GENERATION: u64 = 1;
/// The generation that an upgrade gives to the credentials in force. Later ones are timestamps.
const UPGRADED_GENERATION: u64 = 2;

impl Handle for SyncRootKey {
    async fn handle(self, om: &Om, _: &LeaderMemory) -> Result<Option<RootKey>, CallError> {
        let (given, purpose) = (&self.key, self.purpose);
        if om.group().status().level < FeatureLevel::V0_5 {
            return Err(
                Failure::new(Status::Retry, "the metadata has not been upgraded yet").into()
            );
        }

        // Every node asks once a second, so the usual response costs no Raft read. If this leader
        // has been deposed, the node learns of a change with its next request.
        if purpose == RootKeyPurpose::Copy
            && let (newest, None) = om.plan_root_key(&om.applied_view()?, &self)?
            && newest == *given
        {
            return Ok(None);
        }

        loop {
            let (newest, command) = om.plan_root_key(&*om.view().await?, &self)?;
            // The command fails if another node has changed the credentials since the view.
            let is_stored = match command {
                Some(command) => om.propose(command).await?,
                None => true,
            };
            if is_stored {
                return Ok((newest != *given).then_some(newest));
            }
        }
    }
}

/// The credentials that OM has.
struct StoredKey {
    key: RootKey,
    /// Whether they have no generation and come from a backup, so that any node's copy is newer.
    is_legacy_backup: bool,
}

impl Om {
    /// Returns the credentials that are to be in force, and the command that stores them if they
    /// differ.
    fn plan_root_key(
        &self,
        view: &ReadView,
        request: &SyncRootKey,
    ) -> Result<(RootKey, Option<SetRootKey>), CallError> {
        let stored = self.root_key(view).map_err(|error| self.state_error(error))?;
        let (cluster_key, now_ms) = (&self.config().cluster_key, wire::clock::now_ms());
        let newest = merge(stored.as_ref(), &request.key, request.purpose, cluster_key, now_ms);

        let RootKey { access_key, secret_key, generation, former } = newest.clone();
        let key = self.put_root_command(view, &request.user, &access_key, &secret_key)?;

        let replaces = stored.as_ref().map(|stored| stored.key.generation);
        let is_stored = key.is_none() && stored.is_some_and(|stored| stored.key == newest);
        let row = RootKeyRow { access_key, generation, former };
        Ok((newest, (!is_stored).then_some(SetRootKey { replaces, row, key })))
    }

    /// Returns the command that stores root with its access key, or `None` if both are unchanged.
    fn put_root_command(
        &self,
        view: &ReadView,
        user: &UserInfo,
        access_key: &str,
        secret: &Secret,
    ) -> Result<Option<PutUser>, CallError> {
        let origin = KeyOrigin::Configuration;
        match access::get(view, access_key) {
            Ok((row, _)) if row.details.is_some() => {
                let message = format!(
                    "the access key {access_key} was created through the API, so it cannot be \
                     used in the configuration"
                );
                return Err(Rejection::Invalid(message).into());
            }
            Ok((row, known)) => {
                let stored = self.cipher().open(access_key, &row);
                let is_same_key = stored.as_deref() == Some(&secret.0) && row.origin == origin;
                if known.into_info() == *user && is_same_key {
                    return Ok(None);
                }
            }
            Err(StateError::Reject(_)) => {}
            Err(error) => return Err(self.state_error(error)),
        }

        let nonce = wire::random::array();
        let sealed = self.cipher().seal(access_key, &secret.0, &nonce);
        let (user, access_key) = (user.clone(), access_key.to_owned());
        Ok(Some(PutUser { user, access_key, nonce, sealed, origin }))
    }

    /// Returns root's credentials, unless there are none or their secret cannot be decrypted.
    fn root_key(&self, view: &ReadView) -> Result<Option<StoredKey>, StateError> {
        let row = match view.row::<RootKeyRow>(META, META_ROOT_KEY)? {
            Some(row) => row,
            None => match access::newest_configured_key(view)? {
                Some((access_key, _)) => {
                    RootKeyRow { access_key, generation: 0, former: Vec::new() }
                }
                None => return Ok(None),
            },
        };
        let RootKeyRow { access_key, generation, former } = row;
        let key_row = match access::get(view, &access_key) {
            Err(StateError::Reject(_)) => return Ok(None),
            found => found?.0,
        };

        // A recovery sets the version of every access key to `era_floor`, so that value identifies
        // a restored key.
        let is_legacy_backup =
            generation == 0 && key_row.access_version == self.group().info().recovery.era_floor;
        Ok(self.cipher().open(&access_key, &key_row).map(|secret| StoredKey {
            key: RootKey { access_key, secret_key: Secret(secret.to_string()), generation, former },
            is_legacy_backup,
        }))
    }
}

/// Returns the credentials that are in force once a node has presented `given`.
fn merge(
    stored: Option<&StoredKey>,
    given: &RootKey,
    purpose: RootKeyPurpose,
    cluster_key: &ClusterKey,
    now_ms: u64,
) -> RootKey {
    // An attacker who once had the cluster key could otherwise leave a history so large that no
    // later change of the credentials fits in a command.
    let recent = &given.former[given.former.len().saturating_sub(FORMER_MAX)..];
    let history = recent.iter().filter(|digest| digest.len() == RootKey::DIGEST_LENGTH).cloned();

    let Some(StoredKey { key: stored, is_legacy_backup }) = stored else {
        let generation = given.generation.max(now_ms);
        return RootKey { generation, former: history.collect(), ..given.clone() };
    };

    let is_same =
        (&stored.access_key, &stored.secret_key) == (&given.access_key, &given.secret_key);
    let replaces = match purpose {
        _ if is_same => false,
        RootKeyPurpose::Force => true,
        // A single server may have returned to a former password.
        RootKeyPurpose::Copy
            if given.supersedes(stored, cluster_key) && given.generation > stored.generation =>
        {
            true
        }
        _ if stored.supersedes(given, cluster_key) => false,
        RootKeyPurpose::Change => true,
        RootKeyPurpose::Copy => {
            given.supersedes(stored, cluster_key)
                || given.generation > stored.generation
                || *is_legacy_backup
        }
    };
    // Such a copy is probably newer than the backup, but it may be from a node that was offline.
    if replaces
        && purpose == RootKeyPurpose::Copy
        && given.generation == 0
        && !given.supersedes(stored, cluster_key)
    {
        let generation = PROVISIONAL_GENERATION;
        return RootKey { generation, former: history.collect(), ..given.clone() };
    }

    let kept = if stored.generation == 0 { UPGRADED_GENERATION } else { stored.generation };
    let (next, seen) = (stored.generation.saturating_add(1), given.generation);
    let (winner, generation) = match (replaces, purpose) {
        (true, RootKeyPurpose::Copy) => (given, next.max(seen)),
        (true, _) => (given, next.max(seen.saturating_add(1)).max(now_ms)),
        (false, _) if is_same => (stored, kept.max(seen)),
        (false, _) => (stored, kept),
    };

    // The node may remember changes that a recovery has lost.
    let mut former = stored.former.clone();
    for digest in history.chain(replaces.then(|| stored.digest(cluster_key))) {
        if !former.contains(&digest) {
            former.push(digest);
        }
    }
    let own = winner.all_digests(cluster_key);
    former.retain(|digest| !own.contains(digest));
    former.drain(..former.len().saturating_sub(FORMER_MAX));
    RootKey { generation, former, ..winner.clone() }
}

#[cfg(test)]
mod tests {
    use RootKeyPurpose::{Change, Copy, Force};
    use wire::cluster_key::KeyRing;
    use wire::ids::ClusterId;

    use super::*;

    fn cluster_key() -> ClusterKey {
        ClusterKey::new(ClusterId::default(), [1; 32])
    }

    fn password(text: &str) -> RootKey {
        RootKey::new("root".to_owned(), Secret(text.to_owned()))
    }

    fn after(stored: &RootKey, given: &RootKey, purpose: RootKeyPurpose, now_ms: u64) -> RootKey {
        let stored = StoredKey { key: stored.clone(), is_legacy_backup: false };
        merge(Some(&stored), given, purpose, &cluster_key(), now_ms)
    }

    /// Returns the credentials after each of three changes.
    fn history() -> [RootKey; 3] {
        let first = merge(None, &password("a"), Change, &cluster_key(), 100);
        let second = after(&first, &password("b"), Change, 200);
        let third = after(&second, &password("c"), Change, 300);
        [first, second, third]
    }

    #[test]
    fn a_superseded_password_returns_only_on_a_single_server() {
        let [first, second, third] = history();
        for old in [first, second, password("a"), password("b")] {
            assert_eq!(after(&third, &old, Copy, 400), third);
            assert_eq!(after(&third, &old, Change, 400), third);

            let forced = after(&third, &old, Force, 400);
            assert!(
                forced.secret_key == old.secret_key && forced.supersedes(&third, &cluster_key())
            );
            assert!(!forced.supersedes(&old, &cluster_key()));
        }
        assert_eq!(after(&third, &password("placeholder"), Copy, 400), third);
    }

    #[test]
    fn after_a_recovery_the_newest_copy_wins_in_any_order() {
        let [first, second, third] = history();
        let stale_setting = (password("b"), Change);
        for one in [(first.clone(), Copy), (second, Copy), stale_setting] {
            let newest = (third.clone(), Copy);
            for order in [[&one, &newest], [&newest, &one]] {
                let present = |om: RootKey, (key, purpose): &_| after(&om, key, *purpose, 900);
                let om = order.into_iter().fold(first.clone(), present);
                assert_eq!(om.secret_key, third.secret_key);
                assert_eq!(after(&om, &om, Copy, 1000), om);
            }
        }
    }

    #[test]
    fn a_change_after_a_recovery_beats_the_copy_of_a_node_that_was_down() {
        let [first, _, third] = history();
        let changed = after(&first, &password("d"), Change, 900);
        assert_eq!(after(&changed, &third, Copy, 1000).secret_key, changed.secret_key);
    }

    #[test]
    fn after_a_recovery_from_a_legacy_backup_an_outdated_node_does_not_block_the_present_password()
    {
        let present = after(&password("c"), &password("c"), Copy, 100);
        let backup = StoredKey { key: password("c"), is_legacy_backup: true };
        let outdated = merge(Some(&backup), &password("z"), Copy, &cluster_key(), 200);
        let om = after(&outdated, &outdated, Copy, 300);

        let om = after(&om, &present, Copy, 400);
        assert_eq!(om.secret_key, present.secret_key);
        assert_eq!(after(&om, &outdated, Copy, 500), om);
    }

    #[test]
    fn a_recovery_does_not_undo_the_return_to_a_former_password() {
        let [_, second, _] = history();
        let returned = after(&second, &password("a"), Force, 300);
        assert_eq!(after(&second, &returned, Copy, 400).secret_key, returned.secret_key);
    }

    #[test]
    fn the_history_needs_the_cluster_key_and_survives_its_rotation() {
        let [first, _, third] = history();
        let guessed = ClusterKey::new(ClusterId::default(), [2; 32]);
        assert!(!third.supersedes(&first, &guessed));

        let ring = KeyRing { current: [2; 32], former: vec![[1; 32]], ..KeyRing::default() };
        let rotated = ClusterKey::with_ring(ClusterId::default(), ring);
        let stored = StoredKey { key: third.clone(), is_legacy_backup: false };
        assert_eq!(merge(Some(&stored), &first, Change, &rotated, 400), third);

        let forced = merge(Some(&stored), &first, Force, &rotated, 400);
        assert!(forced.supersedes(&third, &rotated) && !forced.supersedes(&first, &rotated));
    }

    #[test]
    fn the_history_is_bounded() {
        let change =
            |om: RootKey, number: u64| after(&om, &password(&number.to_string()), Change, 0);
        let last = (1..200).fold(password("0"), change);
        assert_eq!((last.generation, last.former.len()), (199, FORMER_MAX));
        assert!(last.supersedes(&password("198"), &cluster_key()));
    }

    #[test]
    fn the_history_accepts_only_digests() {
        let [.., third] = history();
        let hostile = RootKey { former: vec!["x".repeat(1000)], ..third.clone() };
        assert_eq!(after(&third, &hostile, Copy, 400), third);
        assert!(merge(None, &hostile, Copy, &cluster_key(), 400).former.is_empty());
    }
}

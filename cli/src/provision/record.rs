//! Remembers on the server what a file has declared, so that a later apply can withdraw it.
//!
//! Comparing a file with the server cannot tell a policy that was removed from the file from one
//! that an operator has attached by hand. Without a record, `policies = ["readwrite"]` could be
//! changed to `["readonly"]`, and the user would keep both. So each *item* of a file, such as one
//! key or one setting, is recorded by a digest. An item is withdrawn if this file's record has it,
//! and no file declares it now.
//!
//! Invariant: an item is recorded before it is created, and forgotten only after it is withdrawn.
//! So an interrupted apply leaves no access that a later one could not withdraw.

use std::collections::BTreeSet;

use admin_api::{Client, CompareProvisioning, ProvisioningHistory};
use sha2::{Digest, Sha256};
use wire::om::RecordProvisioning;

/// Maximum number of items in one call. The admin API accepts 64 KiB.
const ITEMS_PER_CALL_MAX: usize = 2000;
/// Maximum number of conflicts that status shows for a file.
const CONFLICTS_MAX: usize = 10;
/// Maximum number of characters of each.
const CONFLICT_CHARS_MAX: usize = 500;

/// Stands for the conflicts of new content until its first apply has ended.
const UNFINISHED: &str = "Its last apply has not finished.";

/// The digest of an item. Its upper half depends only on the user, bucket or account that has it.
pub(super) type Item = u64;

/// Returns the first eight bytes of a SHA-256.
pub(super) fn digest(hash: Sha256) -> u64 {
    hash.finalize()[..8].iter().fold(0, |number, byte| number << 8 | u64::from(*byte))
}

/// Identifies a subject, such as `user ci`. Like names in IAM, it ignores case.
fn subject_id(subject: &str) -> u64 {
    digest(Sha256::new_with_prefix(subject.to_lowercase())) >> 32
}

/// Returns the item of a subject, such as the `policy` named `readonly`.
pub(super) fn item(subject: &str, kind: &str, name: &str) -> Item {
    let own = digest(Sha256::new_with_prefix(format!("{kind}\n{name}")));
    subject_id(subject) << 32 | own >> 32
}

/// The record of one file, and what that file declares now.
pub(super) struct Record {
    file: String,
    content: u64,
    declared: BTreeSet<Item>,
    pub(super) history: ProvisioningHistory,
}

impl Record {
    pub(super) async fn read(
        api: &Client,
        file: String,
        content: u64,
        declared: BTreeSet<Item>,
    ) -> anyhow::Result<Self> {
        let history = api.call(CompareProvisioning { file: file.clone(), content }).await?;
        Ok(Self { file, content, declared, history })
    }

    /// Returns whether the file has declared an item, and no file does now.
    pub(super) fn withdraws(&self, item: Item) -> bool {
        self.history.items.contains(&item)
            && !self.declared.contains(&item)
            && !self.history.other_items.contains(&item)
    }

    /// Returns whether any item of a subject is to be withdrawn.
    pub(super) fn withdraws_from(&self, subject: &str) -> bool {
        let first = subject_id(subject) << 32;
        self.history.items.range(first..=first | u64::from(u32::MAX)).any(|it| self.withdraws(*it))
    }

    /// Returns whether no apply of this content has run to its end.
    pub(super) fn is_new_content(&self) -> bool {
        !self.history.is_current || self.history.conflicts == [UNFINISHED]
    }

    /// Records the content and its items. Call it before the first change. `skipped` items are left
    /// out, because what the server has in their place is not from this file.
    pub(super) async fn begin(&self, api: &Client, skipped: &BTreeSet<Item>) -> anyhow::Result<()> {
        let new = self.declared.difference(&self.history.items).filter(|it| !skipped.contains(it));
        for items in Vec::from_iter(new.copied()).chunks(ITEMS_PER_CALL_MAX) {
            api.call(RecordProvisioning { declared: items.to_vec(), ..self.change() }).await?;
        }
        if self.history.items.is_empty() {
            self.take_over_from_unnamed(api).await?;
        }
        if !self.history.is_current {
            let (content, conflicts) = (Some(self.content), Some(vec![UNFINISHED.to_owned()]));
            api.call(RecordProvisioning { content, conflicts, ..self.change() }).await?;
        }
        Ok(())
    }

    /// Treats a file that has just got its name as the next version of the unnamed one, if they have
    /// items in common. Otherwise that record would keep them from ever being withdrawn.
    async fn take_over_from_unnamed(&self, api: &Client) -> anyhow::Result<()> {
        let Some((account, _)) = self.file.split_once('/').filter(|(_, name)| !name.is_empty())
        else {
            return Ok(());
        };
        let (file, content) = (format!("{account}/"), self.content);
        let unnamed = api.call(CompareProvisioning { file: file.clone(), content }).await?;

        let common = Vec::from_iter(unnamed.items.intersection(&self.declared).copied());
        for items in common.chunks(ITEMS_PER_CALL_MAX) {
            let (file, withdrawn) = (file.clone(), items.to_vec());
            let (content, conflicts) = (Some(content), Some(Vec::new()));
            api.call(RecordProvisioning {
                file,
                content,
                withdrawn,
                conflicts,
                declared: Vec::new(),
            })
            .await?;
        }
        Ok(())
    }

    /// Forgets the withdrawn items, except those of the `unfinished` subjects, and records the
    /// conflicts.
    pub(super) async fn finish(
        &self,
        api: &Client,
        unfinished: &BTreeSet<String>,
        conflicts: &[String],
    ) -> anyhow::Result<()> {
        let unfinished = BTreeSet::from_iter(unfinished.iter().map(|it| subject_id(it)));
        let gone = self.history.items.difference(&self.declared).copied();
        let gone = Vec::from_iter(gone.filter(|item| !unfinished.contains(&(item >> 32))));
        for items in gone.chunks(ITEMS_PER_CALL_MAX) {
            api.call(RecordProvisioning { withdrawn: items.to_vec(), ..self.change() }).await?;
        }

        let shortened = |line: &String| String::from_iter(line.chars().take(CONFLICT_CHARS_MAX));
        let conflicts = Vec::from_iter(conflicts.iter().take(CONFLICTS_MAX).map(shortened));
        if !self.history.is_current || conflicts != self.history.conflicts {
            api.call(RecordProvisioning { conflicts: Some(conflicts), ..self.change() }).await?;
        }
        Ok(())
    }

    fn change(&self) -> RecordProvisioning {
        RecordProvisioning { file: self.file.clone(), ..RecordProvisioning::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_digest_of_an_item_never_changes() {
        assert_eq!(item("user CI", "policy", "readonly"), 0xd540_fd6e_adf4_941e);
    }
}

//! Says which keys a restore, a rollback or a diff is about.

use std::fmt;

use anyhow::Context;
use futures_util::stream::{self, BoxStream, LocalBoxStream, StreamExt, TryStreamExt};
use s3_client::{ListRequest, ObjectEntry, S3Client};

use super::copy::listed;
use super::sort::KEY_SEARCH_MAX;
use crate::address::S3Address;
use crate::output::{not_found, usage, warn};
use crate::show::quoted;
use crate::snapshot_client::{DiffResponse, KeyDifference, SnapshotClient};

/// One key, or all keys with a prefix.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct KeySelector {
    pub(super) bucket: String,
    pub(super) key: String,
    pub(super) is_prefix: bool,
}

impl KeySelector {
    pub(super) fn new(text: &str, is_recursive: bool, is_prefix: bool) -> anyhow::Result<Self> {
        let place: S3Address =
            text.parse().map_err(|why| usage(format!("{text:?} is no address: {why}")))?;
        let is_folder = is_recursive || text.ends_with('/');
        if place.key.is_empty() && !is_folder {
            return Err(usage(format!(
                "{place} is a bucket: write {place}/ to mean all its objects"
            )));
        }

        let key = if is_folder { place.folder() } else { place.key };
        Ok(Self { bucket: place.bucket, key, is_prefix: is_prefix || is_folder })
    }

    /// Returns the folder with the key's name, unless one of these snapshots has an object of that
    /// name. `None` stands for the present.
    pub(super) async fn or_folder(
        self,
        client: &S3Client,
        snapshots: impl IntoIterator<Item = Option<&str>>,
    ) -> anyhow::Result<Self> {
        let is_meant = self.is_prefix || self.is_in(client, snapshots).await?;
        Ok(if is_meant { self } else { self.folder() })
    }

    /// Like [`Self::or_folder`], but fails if that selects nothing, and warns if it could mean
    /// both.
    pub(super) async fn existing(
        self,
        client: &S3Client,
        snapshots: [Option<&str>; 2],
    ) -> anyhow::Result<Self> {
        let (place, found) = (self.to_string(), self.or_folder(client, snapshots).await?);
        if !found.key.is_empty() && !found.is_in(client, snapshots).await? {
            return Err(not_found(format!("{place} exists in neither of the two states")));
        }
        // The caller may have rights only for the object.
        if !found.is_prefix && found.folder().is_in(client, snapshots).await.unwrap_or(false) {
            warn(&format!("{place} means only that object; write {place}/ for the folder"));
        }
        Ok(found)
    }

    fn folder(&self) -> Self {
        Self { bucket: self.bucket.clone(), key: format!("{}/", self.key), is_prefix: true }
    }

    async fn is_in(
        &self,
        client: &S3Client,
        snapshots: impl IntoIterator<Item = Option<&str>>,
    ) -> anyhow::Result<bool> {
        for snapshot in snapshots {
            if self.objects(client, snapshot).try_next().await?.is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns the selected objects of a snapshot or of the present.
    pub(super) fn objects<'a>(
        &'a self,
        client: &'a S3Client,
        snapshot: Option<&str>,
    ) -> BoxStream<'a, anyhow::Result<ObjectEntry>> {
        let request = ListRequest {
            prefix: self.key.clone(),
            snapshot: snapshot.map(str::to_owned),
            ..ListRequest::default()
        };
        let objects = listed(client.list_pages(&self.bucket, request), self);
        let searched = objects.take(if self.is_prefix { usize::MAX } else { KEY_SEARCH_MAX });
        searched.try_filter(|object| std::future::ready(self.includes(&object.key))).boxed()
    }

    /// Returns the selected keys that differ between a snapshot and another one or the present.
    pub(super) fn diff<'a>(
        &'a self,
        client: SnapshotClient<'a>,
        from: &'a str,
        to: Option<&'a str>,
    ) -> LocalBoxStream<'a, anyhow::Result<KeyDifference>> {
        let read = move |after: Option<String>| async move {
            let Some(after) = after else { return anyhow::Ok(None) };
            let mut more = Vec::from_iter(to.map(|to| ("to", to)));
            more.extend((!after.is_empty()).then_some(("start-after", &*after)));
            let page = client.diff_page(from, &self.key, &more).await;
            let DiffResponse { changes, next } =
                page.with_context(|| format!("compare {self} with snapshot {from}"))?;

            // A key comes before longer ones that begin with it, so it is on the first page.
            let changes = changes.into_iter().filter(|it| self.includes(&it.key));
            Ok(Some((stream::iter(changes.map(Ok)), next.filter(|_| self.is_prefix))))
        };
        stream::try_unfold(Some(String::new()), read).try_flatten().boxed_local()
    }

    /// Returns the words with which a shell gives these keys to `ferrozone snapshot rollback`.
    pub(super) fn arguments(&self) -> String {
        let needs_flag = self.is_prefix && !S3Address::new(&self.bucket, &self.key).is_folder();
        quoted(&self.to_string()) + if needs_flag { " --prefix" } else { "" }
    }

    pub(super) fn includes(&self, key: &str) -> bool {
        if self.is_prefix { key.starts_with(&self.key) } else { key == self.key }
    }
}

impl fmt::Display for KeySelector {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        S3Address::new(&self.bucket, &self.key).fmt(formatter)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slash_at_the_end_means_all_keys_below() {
        let selector = |address: &str, prefix| KeySelector::new(address, false, prefix);
        for (address, prefix, key, is_prefix) in [
            ("s3://b/a/c", false, "a/c", false),
            ("s3://b/a/c", true, "a/c", true),
            ("s3://b/a/", false, "a/", true),
            ("s3://b/", false, "", true),
        ] {
            let expected = KeySelector { bucket: "b".to_owned(), key: key.to_owned(), is_prefix };
            assert_eq!(selector(address, prefix).unwrap(), expected, "{address}");
        }

        for address in ["s3://b", "s3://", "/s3v/b/"] {
            assert!(selector(address, false).is_err(), "{address}");
        }

        let key = selector("s3://b/a", false).unwrap();
        assert!(key.includes("a") && !key.includes("ab"));
    }
}

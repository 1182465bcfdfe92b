//! Compares two locations name by name: files below a folder, or objects below a prefix.
//!
//! Both listings are in the order of keys (`sort`), so one pass is enough, and memory does not grow
//! with the number of names.

use std::cmp::Ordering;
use std::fs::Metadata;
use std::path::{Path, PathBuf};

use anyhow::anyhow;
use futures_util::stream::{self, BoxStream, Fuse, StreamExt, TryStreamExt};
use jiff::Timestamp;
use s3_client::{ObjectEntry, S3Client};

use super::copy::objects;
use super::exclude::Exclusions;
use super::files::{FileKind, FileWalker};
use super::sort::sorted;
use crate::address::S3Address;

/// A file or object, and its name below the location that is compared.
#[derive(Debug)]
pub(super) struct SyncItem {
    pub(super) name: String,
    pub(super) content: FileOrObject,
}

#[derive(Debug)]
pub(super) enum FileOrObject {
    File(PathBuf, Metadata),
    Object(S3Address, ObjectEntry),
}

/// What two locations have under the same name. One of them may have nothing.
#[derive(Debug)]
pub(super) struct ItemPair {
    pub(super) source: Option<SyncItem>,
    pub(super) target: Option<SyncItem>,
}

/// An element of a listing.
#[derive(Debug)]
pub(super) enum ListingEntry {
    Item(SyncItem),
    /// Something that is not looked into, such as a link to a folder. What the other location has
    /// under or below this name is left alone.
    Skipped(String),
    /// The name of a file or folder that cannot be looked at, and why.
    Unreadable(String, anyhow::Error),
}

/// The content of a location in the order of keys. It ends after an error.
pub(super) type Listing<'a> = BoxStream<'a, anyhow::Result<ListingEntry>>;

/// The pairs of two locations.
pub(super) struct ItemPairs<'a> {
    source: PeekableListing<'a>,
    target: PeekableListing<'a>,
    /// The skipped names that others may still lie below, each with a slash at its end.
    skipped: Vec<String>,
    is_over: bool,
}

struct PeekableListing<'a> {
    listing: Fuse<Listing<'a>>,
    next: Option<ListingEntry>,
}

impl SyncItem {
    pub(super) fn size(&self) -> u64 {
        match &self.content {
            FileOrObject::File(_, found) => found.len(),
            FileOrObject::Object(_, object) => object.size_bytes,
        }
    }
}

impl ListingEntry {
    pub(super) fn name(&self) -> &str {
        match self {
            Self::Item(item) => &item.name,
            Self::Skipped(name) | Self::Unreadable(name, _) => name,
        }
    }
}

impl<'a> PeekableListing<'a> {
    fn new(listing: Listing<'a>) -> Self {
        Self { listing: listing.fuse(), next: None }
    }

    async fn peek(&mut self) -> anyhow::Result<Option<&ListingEntry>> {
        if self.next.is_none() {
            self.next = self.listing.next().await.transpose()?;
        }
        Ok(self.next.as_ref())
    }
}

impl<'a> ItemPairs<'a> {
    pub(super) fn new(source: Listing<'a>, target: Listing<'a>) -> Self {
        Self {
            source: PeekableListing::new(source),
            target: PeekableListing::new(target),
            skipped: Vec::new(),
            is_over: false,
        }
    }

    /// Returns the next pair. After an error, more pairs follow only if a file or folder could not
    /// be looked at. If a listing broke off, the pairs end, because names that it did not reach
    /// would seem to be missing.
    pub(super) async fn next(&mut self) -> Option<anyhow::Result<ItemPair>> {
        while !self.is_over {
            let order = match (self.source.peek().await, self.target.peek().await) {
                (Ok(None), Ok(None)) => return None,
                (Ok(source), Ok(target)) => order(source, target),
                (Err(error), _) | (_, Err(error)) => {
                    self.is_over = true;
                    return Some(Err(error));
                }
            };

            let source = if order.is_le() { self.source.next.take() } else { None };
            let target = if order.is_ge() { self.target.next.take() } else { None };
            let name = source.as_ref().or(target.as_ref())?.name().to_owned();
            self.skipped.retain(|folder| name < *folder || name.starts_with(folder));
            let is_hidden = self.skipped.iter().any(|folder| name.starts_with(folder))
                || [&source, &target].iter().any(|it| matches!(it, Some(ListingEntry::Skipped(_))));

            match (source, target) {
                (Some(ListingEntry::Unreadable(_, error)), _)
                | (_, Some(ListingEntry::Unreadable(_, error))) => {
                    return Some(Err(error));
                }
                (Some(ListingEntry::Item(_)), _) if is_hidden => {
                    let why = "the target has a link, a pipe or a device in its place";
                    return Some(Err(anyhow!("{name} was not copied, because {why}")));
                }
                (Some(ListingEntry::Skipped(_)), _) | (_, Some(ListingEntry::Skipped(_))) => {
                    self.skipped.push(format!("{}/", name.trim_end_matches('/')));
                }
                _ if is_hidden => {}
                (source, target) => {
                    return Some(Ok(ItemPair { source: item(source), target: item(target) }));
                }
            }
        }
        None
    }
}

/// Returns which side comes first. An unreadable entry always does, so that its error is reported
/// before its content seems to be missing.
fn order(source: Option<&ListingEntry>, target: Option<&ListingEntry>) -> Ordering {
    match (source, target) {
        (Some(ListingEntry::Unreadable(..)), _) => Ordering::Less,
        (_, Some(ListingEntry::Unreadable(..))) => Ordering::Greater,
        (Some(source), Some(target)) => source.name().cmp(target.name()),
        (Some(_), None) => Ordering::Less,
        (None, _) => Ordering::Greater,
    }
}

fn item(listed: Option<ListingEntry>) -> Option<SyncItem> {
    match listed {
        Some(ListingEntry::Item(item)) => Some(item),
        _ => None,
    }
}

/// Lists the files below a folder.
pub(super) fn files(folder: &Path, exclusions: &Exclusions) -> anyhow::Result<Listing<'static>> {
    let exclusions = exclusions.clone();
    let listed = FileWalker::below(folder, exclusions.clone())?.filter_map(move |entry| {
        let is_excluded = exclusions.contains(&entry.name);
        Some(Ok(match entry.kind {
            FileKind::File(_) if is_excluded => return None,
            FileKind::File(found) => ListingEntry::Item(SyncItem {
                name: entry.name,
                content: FileOrObject::File(entry.path, found),
            }),
            FileKind::Unreadable(error) if !is_excluded => {
                ListingEntry::Unreadable(entry.name, error)
            }
            // An excluded link may stand for a folder whose contents are not excluded.
            FileKind::Skipped | FileKind::Unreadable(_) => ListingEntry::Skipped(entry.name),
        }))
    });
    Ok(stream::iter(listed).boxed())
}

/// Lists the objects whose keys begin with the address. Without `with_folders`, keys that end with
/// a slash are skipped: they stand for folders, and cannot be files. In a source they are listed if
/// they have content, which must not be lost silently.
pub(super) fn keys<'a>(
    client: &'a S3Client,
    location: &'a S3Address,
    exclusions: &'a Exclusions,
    with_folders: bool,
    is_source: bool,
) -> Listing<'a> {
    let listed = objects(client, location, &s3_client::Revision::Current);

    // A server that pages out of order can list a key twice, and the second would look surplus.
    let mut last_key = None;
    let is_new = move |object: &ObjectEntry| {
        std::future::ready(last_key.replace(object.key.clone()).as_ref() != Some(&object.key))
    };
    let listed = sorted(listed, |object| &object.key).try_filter(is_new).map(|object| {
        let object = object?;
        let name = object.key.get(location.key.len()..).unwrap_or_default().to_owned();
        let address = S3Address::new(&location.bucket, &object.key);
        Ok(ListingEntry::Item(SyncItem { name, content: FileOrObject::Object(address, object) }))
    });

    let is_included = move |listed: &anyhow::Result<ListingEntry>| match listed {
        Ok(entry) if exclusions.contains(entry.name()) => false,
        Ok(ListingEntry::Item(item)) if (is_source || with_folders) && item.size() > 0 => true,
        Ok(ListingEntry::Item(item)) => {
            !item.name.is_empty() && (with_folders || !item.name.ends_with('/'))
        }
        _ => true,
    };
    listed.filter(move |listed| std::future::ready(is_included(listed))).boxed()
}

/// Returns when an object was written, in seconds since 1970.
pub(super) fn stored_s(object: &ObjectEntry) -> Option<i64> {
    object.last_modified.parse().ok().map(|time: Timestamp| time.as_second())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listing(names: &[&str]) -> Listing<'static> {
        let listed: Vec<_> = names
            .iter()
            .map(|name| match *name {
                "unreadable" => Ok(ListingEntry::Unreadable("z".to_owned(), anyhow!("unreadable"))),
                "broken" => Err(anyhow!("broken")),
                name if name.ends_with('/') => Ok(ListingEntry::Skipped(name.to_owned())),
                name => {
                    let object = ObjectEntry {
                        key: name.to_owned(),
                        size_bytes: 0,
                        etag: String::new(),
                        last_modified: String::new(),
                        renamed: None,
                    };
                    let content = FileOrObject::Object(S3Address::new("b", name), object);
                    Ok(ListingEntry::Item(SyncItem { name: name.to_owned(), content }))
                }
            })
            .collect();
        stream::iter(listed).boxed()
    }

    async fn pairs(source: &[&str], target: &[&str]) -> Vec<String> {
        let mut pairs = ItemPairs::new(listing(source), listing(target));
        let mut found = Vec::new();
        while let Some(pair) = pairs.next().await {
            let name =
                |item: Option<SyncItem>| item.map_or_else(|| "-".to_owned(), |item| item.name);
            found.push(match pair {
                Ok(pair) => format!("{} {}", name(pair.source), name(pair.target)),
                Err(error) => error.to_string(),
            });
        }
        found
    }

    #[tokio::test]
    async fn names_meet() {
        assert_eq!(
            pairs(&["a", "c", "d"], &["b", "c", "e"]).await,
            ["a -", "- b", "c c", "d -", "- e"]
        );
        assert_eq!(pairs(&[], &["a"]).await, ["- a"]);
    }

    #[tokio::test]
    async fn what_a_link_hides_is_not_missing() {
        assert_eq!(pairs(&["a", "l/", "m"], &["l/a", "l/b/c", "l0"]).await, ["a -", "- l0", "m -"]);
        let found = pairs(&["l/a", "m"], &["l/"]).await;
        assert!(found[0].starts_with("l/a was not copied") && found[1..] == ["m -"], "{found:?}");
    }

    #[tokio::test]
    async fn nothing_seems_missing_after_an_error() {
        assert_eq!(pairs(&["a", "broken"], &["a", "b"]).await, ["a a", "broken"]);
        assert_eq!(pairs(&["a", "b"], &["broken"]).await, ["broken"]);
        assert_eq!(pairs(&["unreadable", "b"], &["a", "b"]).await, ["unreadable", "- a", "b b"]);
    }
}

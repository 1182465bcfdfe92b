//! Compares two places name by name: files below a folder, or objects below a prefix.
//!
//! Both listings have the order of keys, so one pass is enough, and memory does not grow with the
//! number of names.

use std::cmp::Ordering;
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use futures_util::stream::{self, BoxStream, Fuse, StreamExt};
use jiff::Timestamp;
use s3_client::{ObjectEntry, S3Client};

use super::address::S3Address;
use super::copy::objects;
use super::files::{Files, Found};
use super::transfer::time_of;

/// A file or object, and its name below the place that is compared.
#[derive(Debug)]
pub(super) struct Item {
    pub(super) name: String,
    pub(super) content: Content,
}

#[derive(Debug)]
pub(super) enum Content {
    File(PathBuf, Metadata),
    Object(S3Address, ObjectEntry),
}

/// What two places have under the same name. One of them may have nothing.
#[derive(Debug)]
pub(super) struct Pair {
    pub(super) source: Option<Item>,
    pub(super) target: Option<Item>,
}

/// An element of a listing.
#[derive(Debug)]
pub(super) enum Listed {
    Item(Item),
    /// A link to a folder. What the other place has below this name is left alone.
    Link(String),
    /// The name of a file or folder that cannot be looked at, and why.
    Unreadable(String, anyhow::Error),
}

/// The content of a place in the order of keys. It ends after an error.
pub(super) type Listing<'a> = BoxStream<'a, anyhow::Result<Listed>>;

/// The pairs of two places.
pub(super) struct Pairs<'a> {
    source: Side<'a>,
    target: Side<'a>,
    /// The latest link to a folder.
    link: Option<String>,
    is_over: bool,
}

struct Side<'a> {
    listing: Fuse<Listing<'a>>,
    next: Option<Listed>,
}

impl Item {
    pub(super) fn size(&self) -> u64 {
        match &self.content {
            Content::File(_, found) => found.len(),
            Content::Object(_, object) => object.size_bytes,
        }
    }
}

impl Listed {
    pub(super) fn name(&self) -> &str {
        match self {
            Self::Item(item) => &item.name,
            Self::Link(name) | Self::Unreadable(name, _) => name,
        }
    }
}

impl<'a> Side<'a> {
    fn new(listing: Listing<'a>) -> Self {
        Self { listing: listing.fuse(), next: None }
    }

    async fn peek(&mut self) -> anyhow::Result<Option<&Listed>> {
        if self.next.is_none() {
            self.next = self.listing.next().await.transpose()?;
        }
        Ok(self.next.as_ref())
    }
}

impl<'a> Pairs<'a> {
    pub(super) fn new(source: Listing<'a>, target: Listing<'a>) -> Self {
        Self { source: Side::new(source), target: Side::new(target), link: None, is_over: false }
    }

    /// Returns the next pair. After an error, more pairs follow only if a file or folder could not
    /// be looked at. If a listing broke off, the pairs end, because names that it did not reach
    /// would seem to be missing.
    pub(super) async fn next(&mut self) -> Option<anyhow::Result<Pair>> {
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
            if let (Some(link), Some(listed)) = (&self.link, source.as_ref().or(target.as_ref()))
                && listed.name().starts_with(link)
            {
                continue;
            }
            match (source, target) {
                (Some(Listed::Unreadable(_, error)), _)
                | (_, Some(Listed::Unreadable(_, error))) => {
                    return Some(Err(error));
                }
                (Some(Listed::Link(name)), _) | (_, Some(Listed::Link(name))) => {
                    self.link = Some(name)
                }
                (source, target) => {
                    return Some(Ok(Pair { source: item(source), target: item(target) }));
                }
            }
        }
        None
    }
}

/// Says which side comes first. What cannot be looked at does, before anything in it is taken for
/// missing.
fn order(source: Option<&Listed>, target: Option<&Listed>) -> Ordering {
    match (source, target) {
        (Some(Listed::Unreadable(..)), _) => Ordering::Less,
        (_, Some(Listed::Unreadable(..))) => Ordering::Greater,
        (Some(source), Some(target)) => source.name().cmp(target.name()),
        (Some(_), None) => Ordering::Less,
        (None, _) => Ordering::Greater,
    }
}

fn item(listed: Option<Listed>) -> Option<Item> {
    match listed {
        Some(Listed::Item(item)) => Some(item),
        _ => None,
    }
}

/// Lists the files below a folder.
pub(super) fn files(folder: &Path) -> anyhow::Result<Listing<'static>> {
    let listed = Files::below(folder)?.map(|entry| {
        Ok(match entry.found {
            Found::File(found) => {
                Listed::Item(Item { name: entry.name, content: Content::File(entry.path, found) })
            }
            Found::Link => Listed::Link(entry.name),
            Found::Unreadable(error) => Listed::Unreadable(entry.name, error),
        })
    });
    Ok(stream::iter(listed).boxed())
}

/// Lists the objects whose keys begin with the address. Without `with_folders`, keys that end with
/// a slash are skipped: they stand for folders, and cannot be files. In a source they are listed if
/// they have content, which must not be lost silently.
pub(super) fn keys<'a>(
    client: &'a S3Client,
    place: &'a S3Address,
    with_folders: bool,
    is_source: bool,
) -> Listing<'a> {
    let listed = objects(client, place).map(|object| {
        let object = object?;
        let name = object.key.get(place.key.len()..).unwrap_or_default().to_owned();
        let address = S3Address::new(&place.bucket, &object.key);
        Ok(Listed::Item(Item { name, content: Content::Object(address, object) }))
    });
    let is_wanted = move |listed: &anyhow::Result<Listed>| match listed {
        Ok(Listed::Item(item)) if is_source && item.size() > 0 => true,
        Ok(Listed::Item(item)) => {
            !item.name.is_empty() && (with_folders || !item.name.ends_with('/'))
        }
        _ => true,
    };
    listed.filter(move |listed| std::future::ready(is_wanted(listed))).boxed()
}

/// Returns whether a file and an object of the same length have the same content, as far as their
/// times tell.
pub(super) fn times_agree(file: &Metadata, object: &ObjectEntry, is_upload: bool) -> bool {
    let Some(stored_s) = stored_s(object) else { return false };
    let modified =
        i32::try_from(file.mtime_nsec()).ok().and_then(|ns| Timestamp::new(file.mtime(), ns).ok());
    let is_fetched = modified.is_some() && modified == time_of(stored_s, &object.etag);
    // A file that replaced another one can have an old `mtime`, but its `ctime` is new.
    // A date in the future is from a wrong clock and proves nothing.
    let is_past = stored_s <= (wire::clock::now_ms() / 1000) as i64;
    is_fetched || (is_upload && is_past && file.mtime().max(file.ctime()) < stored_s)
}

/// Returns when an object was written, in seconds since 1970.
pub(super) fn stored_s(object: &ObjectEntry) -> Option<i64> {
    object.last_modified.parse().ok().map(|time: Timestamp| time.as_second())
}

#[cfg(test)]
mod tests {
    use anyhow::anyhow;

    use super::*;

    fn listing(names: &[&str]) -> Listing<'static> {
        let listed: Vec<_> = names
            .iter()
            .map(|name| match *name {
                "unreadable" => Ok(Listed::Unreadable("z".to_owned(), anyhow!("unreadable"))),
                "broken" => Err(anyhow!("broken")),
                name if name.ends_with('/') => Ok(Listed::Link(name.to_owned())),
                name => {
                    let object = ObjectEntry {
                        key: name.to_owned(),
                        size_bytes: 0,
                        etag: String::new(),
                        last_modified: String::new(),
                    };
                    let content = Content::Object(S3Address::new("b", name), object);
                    Ok(Listed::Item(Item { name: name.to_owned(), content }))
                }
            })
            .collect();
        stream::iter(listed).boxed()
    }

    async fn pairs(source: &[&str], target: &[&str]) -> Vec<String> {
        let mut pairs = Pairs::new(listing(source), listing(target));
        let mut found = Vec::new();
        while let Some(pair) = pairs.next().await {
            let name = |item: Option<Item>| item.map_or_else(|| "-".to_owned(), |item| item.name);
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
        assert_eq!(pairs(&["l/a", "m"], &["l/"]).await, ["m -"]);
    }

    #[tokio::test]
    async fn nothing_seems_missing_after_an_error() {
        assert_eq!(pairs(&["a", "broken"], &["a", "b"]).await, ["a a", "broken"]);
        assert_eq!(pairs(&["a", "b"], &["broken"]).await, ["broken"]);
        assert_eq!(pairs(&["unreadable", "b"], &["a", "b"]).await, ["unreadable", "- a", "b b"]);
    }
}

//! Lists the versions of keys, and matches the keys of two locations.

use anyhow::ensure;
use futures_util::stream::{self, BoxStream, Fuse, StreamExt, TryStreamExt};
use jiff::Timestamp;
use s3_client::{ListPages, ListRequest, S3Client, VersionEntry, VersionPages};

use crate::Location;

/// All versions and delete markers of one key, the oldest first.
#[derive(Debug, Default)]
pub struct KeyHistory {
    /// The key below the location that is mirrored.
    pub name: String,
    /// Its versions and delete markers.
    pub versions: Vec<VersionEntry>,
    /// Why the key's versions are unknown, if they are. `versions` is then empty, although the key
    /// exists.
    pub unreadable: Option<String>,
}

/// The keys below a location, in ascending order. After an error, the listing is incomplete.
pub type Histories<'a> = BoxStream<'a, anyhow::Result<KeyHistory>>;

/// Returns when a version was written, if its server says so in ISO 8601.
pub fn time_of(version: &VersionEntry) -> Option<Timestamp> {
    version.last_modified.parse().ok()
}

/// Returns when a version became the current one of its key, by a write or by a rename.
pub fn current_since(version: &VersionEntry) -> Option<Timestamp> {
    version.current_since().parse().ok()
}

/// Returns the id of a version. Without versions, an object has the id `null`.
pub fn id_of(version: &VersionEntry) -> &str {
    if version.version_id.is_empty() { "null" } else { &version.version_id }
}

enum ListingPages<'a> {
    Versions(VersionPages<'a>),
    Objects(ListPages<'a>),
}

impl ListingPages<'_> {
    async fn next(&mut self) -> Result<Option<Vec<VersionEntry>>, s3_client::Error> {
        let objects = match self {
            Self::Versions(pages) => return pages.next().await,
            Self::Objects(pages) => pages.next().await?.map(|page| page.objects),
        };

        let version = |object: s3_client::ObjectEntry| VersionEntry {
            key: object.key,
            is_latest: true,
            last_modified: object.last_modified,
            renamed: object.renamed,
            size_bytes: object.size_bytes,
            etag: object.etag,
            ..VersionEntry::default()
        };
        Ok(objects.map(|objects| objects.into_iter().map(version).collect()))
    }
}

/// The versions of a listing, as its server has sent them.
pub type Versions<'a> = BoxStream<'a, anyhow::Result<VersionEntry>>;

/// Lists a location. `lists_versions` tells whether the server can list versions.
pub fn versions<'a>(
    client: &'a S3Client,
    location: Location<'a>,
    lists_versions: bool,
) -> Versions<'a> {
    let pages = match lists_versions {
        true => ListingPages::Versions(client.version_pages(location.bucket, location.key)),
        false => {
            let request = ListRequest { prefix: location.key.to_owned(), ..ListRequest::default() };
            ListingPages::Objects(client.list_pages(location.bucket, request))
        }
    };
    let next = |mut pages: ListingPages<'a>| async move {
        let page = pages.next().await?;
        anyhow::Ok(page.map(|page| (stream::iter(page).map(Ok), pages)))
    };
    stream::try_unfold(pages, next).try_flatten().boxed()
}

/// Groups the versions below a location by their keys. Fails if those are out of order.
pub fn histories<'a>(versions: Versions<'a>, location: Location<'a>) -> Histories<'a> {
    // The state has the first version of the next key, if that was read.
    let next = move |(mut versions, first): (Fuse<Versions<'a>>, Option<VersionEntry>)| async move {
        let mut own = Vec::from_iter(first);
        let following = loop {
            match versions.try_next().await? {
                Some(version) if own.first().is_none_or(|it| it.key == version.key) => {
                    own.push(version)
                }
                following => break following,
            }
        };
        let Some(VersionEntry { key, .. }) = own.first() else { return Ok(None) };

        let Location { bucket, key: prefix } = location;
        let is_ordered = following.as_ref().is_none_or(|it| it.key > *key);
        ensure!(is_ordered, "the server lists s3://{bucket}/{prefix} out of order");
        let name = key.get(prefix.len()..).unwrap_or_default().to_owned();
        let history = KeyHistory { name, versions: own, unreadable: None };
        Ok(Some((history.in_order(), (versions, following))))
    };
    stream::try_unfold((versions.fuse(), None), next).boxed()
}

impl KeyHistory {
    /// Reverses the order of a listing, which has the newest version first.
    fn in_order(mut self) -> Self {
        self.versions.reverse();
        self
    }
}

/// The keys of two locations, matched by their names.
pub struct HistoryPairs<'a> {
    source: Fuse<Histories<'a>>,
    target: Fuse<Histories<'a>>,
    /// The next keys of both, if they were read.
    next: (Option<KeyHistory>, Option<KeyHistory>),
}

impl<'a> HistoryPairs<'a> {
    /// Pairs the listings of both sides.
    pub fn new(source: Histories<'a>, target: Histories<'a>) -> Self {
        Self { source: source.fuse(), target: target.fuse(), next: (None, None) }
    }

    /// Returns the next key with its versions in the source and in the target. One of them may have
    /// none.
    pub async fn next(&mut self) -> anyhow::Result<Option<(KeyHistory, KeyHistory)>> {
        if self.next.0.is_none() {
            self.next.0 = self.source.try_next().await?;
        }
        if self.next.1.is_none() {
            self.next.1 = self.target.try_next().await?;
        }

        let none = |name: &str| KeyHistory { name: name.to_owned(), ..KeyHistory::default() };
        Ok(match (self.next.0.take(), self.next.1.take()) {
            (None, None) => None,
            (Some(source), Some(target)) if source.name == target.name => Some((source, target)),
            (Some(source), target)
                if target.as_ref().is_none_or(|target| source.name < target.name) =>
            {
                self.next.1 = target;
                let target = none(&source.name);
                Some((source, target))
            }
            (source, Some(target)) => {
                self.next.0 = source;
                Some((none(&target.name), target))
            }
            (Some(source), None) => Some((none(&source.name), source)),
        })
    }
}

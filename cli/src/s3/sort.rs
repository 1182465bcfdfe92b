//! Puts a listing into the order of its keys.
//!
//! Two listings are compared in one pass, which takes a key for absent once a later one has come.
//! But SeaweedFS lists `docs/index.html` before `docs.html`, and AWS's directory buckets have no
//! order at all. A listing proves to be ordered only at its end, so it is always read in full
//! first. A long one is kept in temporary files as sorted *runs*, which are then merged. An ordered
//! listing makes a single run.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::fs::File;
use std::io::{BufReader, BufWriter, Seek, Write};

use anyhow::Context;
use futures_util::stream::{self, BoxStream, StreamExt, TryStreamExt};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// How far down a listing with a key as its prefix that key is looked for: one page. It comes first
/// on most servers, and after the contents of a folder of the same name on some.
pub(super) const KEY_SEARCH_MAX: usize = 1000;
/// Maximum number of entries in memory.
const BATCH_ENTRIES_MAX: usize = 100_000;

type Entries<'a, T> = Box<dyn Iterator<Item = anyhow::Result<T>> + Send + 'a>;

/// Sorts entries by their keys. Those with the same key keep their order. If the listing fails,
/// its error is the only item.
pub(super) fn sorted<'a, T: Serialize + DeserializeOwned + Send + 'a>(
    entries: BoxStream<'a, anyhow::Result<T>>,
    key: fn(&T) -> &str,
) -> BoxStream<'a, anyhow::Result<T>> {
    let merged = async move { sort(entries, key, BATCH_ENTRIES_MAX).await.map(stream::iter) };
    stream::once(merged).try_flatten().boxed()
}

async fn sort<'a, T: Serialize + DeserializeOwned + Send + 'a>(
    mut entries: BoxStream<'a, anyhow::Result<T>>,
    key: fn(&T) -> &str,
    batch_max: usize,
) -> anyhow::Result<Entries<'a, T>> {
    let (mut batch, mut runs) = (Vec::new(), Vec::new());
    while let Some(entry) = entries.try_next().await? {
        batch.push(entry);
        if batch.len() == batch_max {
            batch.sort_by(|one, other| key(one).cmp(key(other)));
            let context =
                || format!("sort a listing in {} (TMPDIR)", std::env::temp_dir().display());
            spill(&batch, key, &mut runs).with_context(context)?;
            batch.clear();
        }
    }
    batch.sort_by(|one, other| key(one).cmp(key(other)));

    let mut sources: Vec<Entries<'a, T>> = Vec::new();
    for Run { mut file, .. } in runs {
        file.rewind()?;
        let read = serde_json::Deserializer::from_reader(BufReader::new(file)).into_iter();
        sources.push(Box::new(read.map(|entry| entry.context("read a temporary file"))));
    }
    sources.push(Box::new(batch.into_iter().map(Ok)));
    merge(sources, key)
}

/// A temporary file with sorted entries.
struct Run {
    file: File,
    last_key: String,
}

/// Appends a sorted batch to the last run if it continues that, and otherwise to a new one.
fn spill<T: Serialize>(
    batch: &[T],
    key: fn(&T) -> &str,
    runs: &mut Vec<Run>,
) -> anyhow::Result<()> {
    let [first, .., last] = batch else { unreachable!("a batch has several entries") };
    let file = match runs.pop_if(|run| run.last_key.as_str() <= key(first)) {
        Some(run) => run.file,
        None => tempfile::tempfile()?,
    };

    let mut writer = BufWriter::new(&file);
    batch.iter().try_for_each(|entry| serde_json::to_writer(&mut writer, entry))?;
    writer.flush()?;
    drop(writer);
    runs.push(Run { file, last_key: key(last).to_owned() });
    Ok(())
}

fn merge<'a, T: Send + 'a>(
    mut sources: Vec<Entries<'a, T>>,
    key: fn(&T) -> &str,
) -> anyhow::Result<Entries<'a, T>> {
    let mut heads = Vec::new();
    for source in &mut sources {
        heads.push(source.next().transpose()?);
    }
    let ranked =
        move |at: usize, head: &Option<T>| Some(Reverse((key(head.as_ref()?).to_owned(), at)));
    let mut order: BinaryHeap<_> =
        heads.iter().enumerate().filter_map(|(at, it)| ranked(at, it)).collect();

    Ok(Box::new(std::iter::from_fn(move || {
        let Reverse((_, at)) = order.pop()?;
        match sources[at].next().transpose() {
            Ok(next) => {
                order.extend(ranked(at, &next));
                std::mem::replace(&mut heads[at], next).map(Ok)
            }
            Err(error) => {
                order.clear();
                Some(Err(error))
            }
        }
    })))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn any_order_is_sorted_and_equal_keys_keep_theirs() {
        for step in [1, 7, 49] {
            let mut entries =
                Vec::from_iter((0..200).map(|at| (format!("{:02}", at / 2 * step % 50), at)));
            let listing = stream::iter(entries.clone()).map(Ok).boxed();
            let found = sort(listing, |it: &(String, u32)| &it.0, 9).await.unwrap();

            entries.sort();
            assert_eq!(Vec::from_iter(found.map(Result::unwrap)), entries);
        }
    }
}

//! Reads MinIO's own files in `.minio.sys`. They are objects like any other, and need a quorum too.

use std::collections::BTreeMap;

use jiff::Timestamp;
use serde_json::Value;

use crate::drive::SYSTEM_BUCKET;
use crate::error::{Error, Result};
use crate::layout::ErasureSet;
use crate::message_pack::Reader;
use crate::object::{Content, Version};
use crate::quorum;
use crate::record::StoredVersion;
use crate::store::Store;

/// Maximum size of one such file in bytes.
const FILE_BYTES_MAX: u64 = 4 << 20;

/// Returns the content of a file, or `None` if it does not exist.
pub(crate) fn read(store: &Store, path: &str) -> Result<Option<Vec<u8>>> {
    content(store, path, store.look_up(SYSTEM_BUCKET, path))
}

/// Returns the content of the newest of a file's versions.
pub(crate) fn content(
    store: &Store,
    path: &str,
    versions: Result<Vec<StoredVersion>>,
) -> Result<Option<Vec<u8>>> {
    let read = || {
        let Some(newest) = versions?.into_iter().next() else { return Ok(None) };
        match Version::new(newest, &store.keyring, SYSTEM_BUCKET, path).content {
            Content::Object(object) if object.size > FILE_BYTES_MAX => {
                Err(Error::corrupt(format!("it is larger than {FILE_BYTES_MAX} bytes")))
            }
            Content::Object(object) => object.read().read_to_vec().map(Some),
            Content::DeleteMarker => Ok(None),
            Content::Unreadable(error) => Err(error),
        }
    };
    read().map_err(|error| locate(path, error))
}

/// Returns what `mc admin config set` has stored, by the names of the variables that override it.
pub(crate) fn settings(store: &Store) -> Result<BTreeMap<String, String>> {
    const PATH: &str = "config/config.json";
    let Some(content) = read(store, PATH)? else { return Ok(BTreeMap::new()) };
    let content = store.keyring.open_configuration(PATH, content).map_err(|it| locate(PATH, it))?;
    let stored: Value = serde_json::from_slice(&content)
        .map_err(|_| locate(PATH, Error::corrupt("the file is malformed")))?;

    let mut settings = BTreeMap::new();
    for (section, targets) in stored.as_object().into_iter().flatten() {
        for entry in targets["_"].as_array().into_iter().flatten() {
            if let Some((key, value)) = entry["key"].as_str().zip(entry["value"].as_str()) {
                settings.insert(format!("MINIO_{section}_{key}").to_uppercase(), value.to_owned());
            }
        }
    }
    Ok(settings)
}

pub(crate) fn locate(path: &str, error: Error) -> Error {
    error.context(format_args!("{SYSTEM_BUCKET}/{path}"))
}

/// Returns the MessagePack of a `.bin` file, which follows a format and a version of 16 bits each.
pub(crate) fn versioned_body(content: &[u8]) -> Result<Reader<'_>> {
    let body = content.strip_prefix(&[1, 0, 1, 0]).map(Reader);
    body.ok_or_else(|| Error::unknown("the format version is unknown"))
}

/// Fails if a pool is missing, or if that cannot be determined. Releases before 2022 have no
/// `pool.bin`, and always pass.
///
/// Each pool has a copy of the file, which lists the pools by their command lines. Nothing relates
/// those to the drives, so pools can only be counted. A decommissioned pool must not make up for a
/// missing one. So it is required while the newest copy lists it. Once MinIO has been started
/// without it, its own copy is outdated, and it does not count.
pub(crate) fn ensure_all_pools(store: &Store) -> Result<()> {
    if store.layout.is_plain {
        return Ok(());
    }
    let (mut sets, mut copies) = (store.layout.sets.iter(), Vec::new());
    for size in &store.layout.pool_sizes {
        let copy = pool_list(store, sets.by_ref().take(*size));
        copies.extend(copy.map_err(|error| error.context("the number of pools is unknown"))?);
    }

    let Some((_, newest)) = copies.iter().max() else { return Ok(()) };
    let removed = copies.iter().filter(|(_, pools)| pools != newest).count();
    let (expected, found) = (newest.len(), store.layout.pool_sizes.len() - removed);
    if found < expected {
        return Err(Error::no_quorum(format!(
            "MinIO had {expected} pools, but the drives of only {found} of them were specified. \
             Specify all drives with which MinIO last ran, including decommissioned pools"
        )));
    }
    Ok(())
}

/// Returns when a pool's copy of `pool.bin` was written, and the command lines that it lists.
fn pool_list<'a>(
    store: &Store,
    sets: impl Iterator<Item = &'a ErasureSet>,
) -> Result<Option<(Timestamp, Vec<Vec<u8>>)>> {
    const PATH: &str = "pool.bin";
    let mut versions = Vec::new();
    for set in sets {
        let found = quorum::versions(set, SYSTEM_BUCKET, &format!("{SYSTEM_BUCKET}/{PATH}"));
        versions.extend(found.map_err(|error| locate(PATH, error))?);
    }
    let modified = versions.first().map(|newest| newest.record.modified);
    let Some((modified, content)) = modified.zip(content(store, PATH, Ok(versions))?) else {
        return Ok(None);
    };

    let parse = |mut body: Reader<'_>| -> Option<Vec<_>> {
        let mut pools = body.fields()?.get("pls");
        let count = pools.array_length()?;
        (0..count).map(|_| Some(pools.fields()?.get("cl").bytes()?.to_vec())).collect()
    };
    let pools = versioned_body(&content)
        .and_then(|body| parse(body).ok_or_else(|| Error::corrupt("the file is malformed")));
    Ok(Some((modified, pools.map_err(|error| locate(PATH, error))?)))
}

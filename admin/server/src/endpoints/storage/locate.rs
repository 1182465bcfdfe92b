//! Finds a key's bytes by combining OM's block list with SCM's containers.

use std::collections::{BTreeMap, BTreeSet};

use admin_api::{BlockLocation, KeyLocation, LocateKey};
use wire::ids::ContainerId;
use wire::om::operator::{KeyBlocks, WhereKey};
use wire::om::segments::stored_range;
use wire::scm::operator::{ContainerDetails, GetContainers};

use crate::context::AdminContext;
use crate::error::ApiResult;
use crate::route::Route;

pub(crate) fn routes() -> Vec<Route> {
    vec![Route::new(key)]
}

async fn key(context: &AdminContext, request: LocateKey) -> ApiResult<KeyLocation> {
    let LocateKey { bucket, key, from, version_id } = request;
    let request = WhereKey { bucket: bucket.clone(), key: key.clone(), from, version_id };
    let blocks = context.om(request).await?;

    let containers: BTreeSet<ContainerId> =
        blocks.entries.iter().map(|entry| entry.block.container).collect();
    let details = if containers.is_empty() {
        Vec::new()
    } else {
        context.scm(GetContainers { containers: containers.into_iter().collect() }).await?
    };
    Ok(join(bucket.as_str(), key.as_str(), blocks, details))
}

fn join(bucket: &str, key: &str, blocks: KeyBlocks, details: Vec<ContainerDetails>) -> KeyLocation {
    let details: BTreeMap<ContainerId, ContainerDetails> =
        details.into_iter().map(|container| (container.container, container)).collect();

    let mut start = blocks.start;
    let mut locations = Vec::new();
    for entry in &blocks.entries {
        let container = details.get(&entry.block.container);
        locations.push(BlockLocation {
            start,
            length: entry.length,
            container: entry.block.container,
            local: entry.block.local,
            state: container.map(|container| container.state),
            health: container.map(|container| container.health.clone()).unwrap_or_default(),
            replicas: container.map(|container| container.replicas.clone()).unwrap_or_default(),
            code: container.and_then(|container| container.replication.code()),
        });
        start += entry.length;
    }

    let (info, head) = (&blocks.info, &blocks.info.head);
    let end = match info.attributes.encryption {
        Some(_) => stored_range(head.size, &info.parts, &(0..head.size)).end,
        None => head.size,
    };

    KeyLocation {
        bucket: bucket.to_owned(),
        key: key.to_owned(),
        size: head.size,
        etag: head.etag.to_string(),
        modified_ms: head.modified_ms,
        replication: blocks.info.replication,
        next_from: (start < end && !locations.is_empty()).then_some(start),
        blocks: locations,
    }
}

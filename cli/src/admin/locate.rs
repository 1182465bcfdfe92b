//! `ferrozone admin where s3://bucket/key`: shows the key's blocks, their containers, and their
//! datanodes and disks.

use admin_api::{BlockLocation, KeyLocation, LocateKey};
use wire::clock::{self, UnixMs};
use wire::names::{BucketName, KeyName};

use super::container::{health_text, replicas_text, with_shard};
use super::word;
use crate::api::CliContext;
use crate::show::{ago, fields, replicas, short, size, table};

pub(super) async fn run(
    context: &CliContext,
    (bucket, key): (BucketName, KeyName),
    version_id: Option<String>,
) -> anyhow::Result<()> {
    let request = LocateKey { bucket, key, from: 0, version_id };
    let mut whole = context.api.call(request.clone()).await?;

    // The list of a large key comes in pages.
    while let Some(from) = whole.next_from {
        let page = context.api.call(LocateKey { from, ..request.clone() }).await?;
        whole.next_from = page.next_from.filter(|next| *next > from);
        whole.blocks.extend(page.blocks);
    }
    context.print(&whole, &text(&whole, clock::now_ms()))
}

fn text(key: &KeyLocation, now_ms: UnixMs) -> String {
    let is_coded = key.blocks.iter().any(|block| block.code.is_some());
    let head = fields(&[
        ("object", format!("s3://{}/{}", key.bucket, key.key)),
        ("size", size(key.size)),
        ("etag", key.etag.clone()),
        ("written", ago(key.modified_ms, now_ms)),
        (
            "replication",
            if is_coded { "erasure-coded".to_owned() } else { replicas(key.replication) },
        ),
    ]);
    if key.blocks.is_empty() {
        return format!("{head}\nIt has no blocks: it is empty.\n");
    }

    let rows = key.blocks.iter().flat_map(block_rows);
    let header =
        [">from byte", ">length", "block", "container", "health", "datanode", "disk", "replica"];
    format!("{head}\n{}", table(&header, rows))
}

/// Returns a row for each replica. What they share is only in the first row.
fn block_rows(block: &BlockLocation) -> Vec<Vec<String>> {
    let state = match &block.state {
        Some(state) => block.code.map_or(word(state), |code| format!("{}, {code}", word(state))),
        None => "unknown to scm".to_owned(),
    };
    let shared = [
        block.start.to_string(),
        size(block.length),
        format!("{}/{}", block.container, block.local),
        state,
        health_text(&block.health),
    ];
    let blank = || shared.iter().map(|_| String::new());
    if block.replicas.is_empty() {
        return vec![shared.iter().cloned().chain(["none", "", ""].map(str::to_owned)).collect()];
    }

    let lines = block.replicas.iter().enumerate().map(|(index, replica)| {
        let first: Vec<String> = if index == 0 { shared.to_vec() } else { blank().collect() };
        let node =
            if replica.node.is_empty() { short(&replica.datanode) } else { replica.node.clone() };
        let description = replicas_text(std::slice::from_ref(replica));
        // Take what follows the name, such as `dead` from `d1 (dead)`.
        let problems = description
            .strip_prefix(&node)
            .unwrap_or_default()
            .trim()
            .trim_matches(['(', ')'])
            .to_owned();
        let health = if problems.is_empty() { "good".to_owned() } else { problems };
        first.into_iter().chain([with_shard(node, replica), replica.disk.clone(), health]).collect()
    });
    lines.collect()
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;
    use wire::cluster::node::LivenessInfo;
    use wire::ids::{ContainerId, DatanodeId, Generation, LocalId};
    use wire::scm::ContainerState;
    use wire::scm::operator::{ContainerHealth, ReplicaInfo};
    use wire::storage::block::Replication;

    use super::*;

    #[test]
    fn every_replica_has_its_datanode_disk_and_health() {
        let replica = |node: &str, liveness| ReplicaInfo {
            datanode: DatanodeId(Uuid::nil()),
            node: node.to_owned(),
            disk: "disk1".to_owned(),
            generation: Generation(1),
            state: "valid".to_owned(),
            liveness,
            is_reported: true,
            is_sealed: false,
            is_unhealthy: false,
            used_bytes: 0,
            block_count: 0,
            deletion_done: 0,
            shard: None,
        };
        let block = |start, state, replicas| BlockLocation {
            start,
            length: 1 << 20,
            container: ContainerId(3),
            local: LocalId(7),
            state,
            health: vec![ContainerHealth::Healthy],
            replicas,
            code: None,
        };
        let replicas = vec![replica("d1", LivenessInfo::Live), replica("d2", LivenessInfo::Dead)];

        let key = KeyLocation {
            bucket: "b".to_owned(),
            key: "a/k".to_owned(),
            size: 2 << 20,
            etag: "ab".to_owned(),
            modified_ms: 0,
            replication: Replication::Three,
            blocks: vec![
                block(0, Some(ContainerState::Open), replicas),
                block(1 << 20, None, Vec::new()),
            ],
            next_from: None,
        };

        assert_eq!(
            text(&key, 5000),
            "object       s3://b/a/k\nsize         2.0 MiB\netag         ab\nwritten      5 s \
             ago\nreplication  3 datanodes\n\nFROM BYTE   LENGTH  BLOCK  CONTAINER       \
             HEALTH   DATANODE  DISK   REPLICA\n\x20       0  1.0 MiB  3/7    open            \
             healthy  d1        disk1  \
             good\n\x20                                                   d2        disk1  \
             dead\n\x20 1048576  1.0 MiB  3/7    unknown to scm  healthy  none\n"
        );
    }
}

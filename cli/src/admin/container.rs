//! `ferrozone admin container`: containers (the unit of repair) with their replicas and keys.

use admin_api::{
    CloseContainer, GetContainer, GetDatanode, ListContainerKeys, ListContainers, Page,
};
use anyhow::Context;
use clap::Subcommand;
use serde::de::DeserializeOwned;
use wire::clock::{self, UnixMs};
use wire::cluster::node::LivenessInfo;
use wire::ids::{ContainerId, LocalId};
use wire::limits::PAGE_MAX;
use wire::om::operator::ContainerKey;
use wire::scm::operator::{ContainerDetails, ContainerHealth, ReplicaInfo};

use super::word;
use crate::api::{CliContext, PageArgs, more};
use crate::show::{ago, fields, replica_count, short, size, table};

/// Number of keys shown if `--max` is not given.
const KEYS_DEFAULT: u32 = 100;

#[derive(Debug, Subcommand)]
pub(super) enum ContainerCommand {
    /// List containers and their health.
    List {
        /// Filter by health: missing, under_replicated, over_replicated, unhealthy, misplaced or
        /// healthy.
        #[arg(long)]
        health: Option<String>,
        /// Filter by state: Open, Closing, Closed, Deleting or Deleted.
        #[arg(long)]
        state: Option<String>,
        /// Filter by a disk that holds a replica: its name, its id or a prefix of the id.
        #[arg(long)]
        datanode: Option<String>,
        #[command(flatten)]
        page: PageArgs,
    },
    /// Show a container with its replicas.
    Show {
        /// Id of the container.
        id: u64,
    },
    /// List the objects in a container, according to OM's block table.
    Keys {
        /// Id of the container.
        id: u64,
        /// Include freed blocks that are awaiting deletion.
        #[arg(long)]
        freed: bool,
        #[command(flatten)]
        page: PageArgs,
    },
    /// Close an open container to further writes.
    Close {
        /// Id of the container.
        id: u64,
    },
}

/// Returns `--after` for a list that is ordered by numeric ids. Empty means the first page.
fn after_id(page: &PageArgs) -> anyhow::Result<Option<u64>> {
    let after = page.after.as_deref().filter(|after| !after.is_empty());
    after.map(str::parse).transpose().context("--after requires a numeric id")
}

pub(super) async fn run(context: &CliContext, command: ContainerCommand) -> anyhow::Result<()> {
    match command {
        ContainerCommand::List { health, state, datanode, page } => {
            let datanode = match datanode {
                Some(id) => Some(context.api.call(GetDatanode { id }).await?.datanode.id),
                None => None,
            };
            let health = health.map(|health| health.replace('-', "_").to_lowercase());
            let request = ListContainers {
                after: after_id(&page)?.map(ContainerId),
                max: page.max,
                state: state.map(|name| parse_variant("state", &capitalised(&name))).transpose()?,
                datanode,
                health: health.map(|name| parse_variant("health", &name)).transpose()?,
            };

            context
                .show(request, |page| list_text(&page.items, clock::now_ms()) + &more(&page.next))
                .await
        }
        ContainerCommand::Show { id } => {
            let request = GetContainer { id: ContainerId(id) };
            context.show(request, |container| show_text(container, clock::now_ms())).await
        }
        ContainerCommand::Keys { id, freed, page } => {
            let found = keys(context, id, freed, page).await?;
            context.print(&found, &(keys_text(&found.items) + &more(&found.next)))
        }
        ContainerCommand::Close { id } => {
            context.api.call(CloseContainer { id: ContainerId(id) }).await?;
            context.done(
                &(),
                &format!("Container {id} is closing or closed, and accepts no more writes."),
            )
        }
    }
}

/// Returns a full page of keys. This may take several requests, because many freed blocks may lie
/// between live ones.
async fn keys(
    context: &CliContext,
    id: u64,
    freed: bool,
    page: PageArgs,
) -> anyhow::Result<Page<ContainerKey>> {
    let max = page.max.unwrap_or(KEYS_DEFAULT) as usize;
    let mut found: Page<ContainerKey> = Page { items: Vec::new(), next: None };
    let mut after = after_id(&page)?.map(LocalId);

    loop {
        let request = ListContainerKeys { id: ContainerId(id), after, max: Some(PAGE_MAX) };
        let part = context.api.call(request).await?;
        after = part.items.last().map(|last| last.local);

        found.items.extend(part.items.into_iter().filter(|key| freed || !key.is_freed));
        if found.items.len() > max {
            found.items.truncate(max);
            found.next = found.items.last().map(|last| last.local.to_string());
            return Ok(found);
        }
        if part.next.is_none() {
            return Ok(found);
        }
    }
}

/// Turns `closed` or `CLOSED` into `Closed`, as the API writes it.
fn capitalised(word: &str) -> String {
    let mut letters = word.chars();
    let first = letters.next().map(|first| first.to_ascii_uppercase());
    first.into_iter().chain(letters.flat_map(char::to_lowercase)).collect()
}

/// Parses a variant of an enum by its name in the API.
fn parse_variant<T: DeserializeOwned>(option: &str, name: &str) -> anyhow::Result<T> {
    serde_json::from_value(name.into()).with_context(|| format!("{option}={name}"))
}

/// Describes what is wrong with a container.
pub(super) fn health_text(health: &[ContainerHealth]) -> String {
    let words = health.iter().map(|health| match health {
        ContainerHealth::Healthy => "healthy".to_owned(),
        ContainerHealth::Missing => "MISSING".to_owned(),
        other => word(other),
    });
    words.collect::<Vec<_>>().join(", ")
}

fn node(replica: &ReplicaInfo) -> String {
    if replica.node.is_empty() { short(&replica.datanode) } else { replica.node.clone() }
}

/// Lists replicas as `d1, d2 (copying), d3 (dead)`.
pub(super) fn replicas_text(replicas: &[ReplicaInfo]) -> String {
    let words = replicas.iter().map(|replica| {
        let problems = problems(replica);
        if problems.is_empty() { node(replica) } else { format!("{} ({problems})", node(replica)) }
    });
    words.collect::<Vec<_>>().join(", ")
}

/// Says what is wrong with a replica. Empty if nothing is.
fn problems(replica: &ReplicaInfo) -> String {
    let mut words = Vec::new();
    if replica.state != "valid" {
        words.push(replica.state.clone());
    }
    if replica.is_unhealthy {
        words.push("damaged".to_owned());
    }

    if replica.liveness != LivenessInfo::Live {
        words.push(word(&replica.liveness));
    } else if !replica.is_reported {
        words.push("not reported".to_owned());
    }
    words.join(", ")
}

fn list_text(containers: &[ContainerDetails], now_ms: UnixMs) -> String {
    let rows = containers.iter().map(|container| {
        let used = container.replicas.iter().map(|replica| replica.used_bytes).max().unwrap_or(0);
        let used = used * container.replication.needed() as u64;
        vec![
            container.container.to_string(),
            word(&container.state),
            replica_counts(container),
            size(used),
            ago(container.created_ms, now_ms),
            health_text(&container.health),
            replicas_text(&container.replicas),
        ]
    });

    table(&[">id", "state", ">replicas", ">used", "opened", "health", "datanodes"], rows)
}

/// Describes how many of a container's replicas count: `2 of 3`, or `5 of 6 (rs-4-2)`.
fn replica_counts(container: &ContainerDetails) -> String {
    let valid = container.replicas.iter().filter(|it| it.state == "valid" && !it.is_unhealthy);
    let count = ReplicaInfo::count_distinct(valid);
    let code = container.replication.code().map(|code| format!(" ({code})")).unwrap_or_default();
    format!("{count} of {}{code}", replica_count(container.replication))
}

fn show_text(container: &ContainerDetails, now_ms: UnixMs) -> String {
    let stored_as = container.stored_as.map(|id| format!(" (stored as {id})")).unwrap_or_default();
    let head = fields(&[
        ("container", format!("{}{stored_as}", container.container)),
        ("state", word(&container.state)),
        ("health", health_text(&container.health)),
        ("replicas", replica_counts(container)),
        ("pipeline", container.pipeline.to_string()),
        ("opened", ago(container.created_ms, now_ms)),
    ]);
    format!("{head}\n{}", replica_table(&container.replicas))
}

/// Adds the number of a replica's shard to the name of its datanode.
pub(super) fn with_shard(node: String, replica: &ReplicaInfo) -> String {
    replica.shard.map_or(node.clone(), |shard| format!("{node} (shard {shard})"))
}

/// Shows the replicas with disk and health.
pub(super) fn replica_table(replicas: &[ReplicaInfo]) -> String {
    let rows = replicas.iter().map(|replica| {
        let problems = problems(replica);
        let sealed = if replica.is_sealed { "sealed" } else { "open" };
        vec![
            with_shard(node(replica), replica),
            short(&replica.datanode),
            replica.disk.clone(),
            if problems.is_empty() { "good".to_owned() } else { problems },
            sealed.to_owned(),
            replica.generation.to_string(),
            replica.block_count.to_string(),
            size(replica.used_bytes),
        ]
    });

    table(&["datanode", "id", "disk", "health", "state", ">generation", ">blocks", ">used"], rows)
}

fn keys_text(keys: &[ContainerKey]) -> String {
    let rows = keys.iter().map(|key| {
        let state = if key.is_freed { "freed" } else { "live" };
        vec![
            key.local.to_string(),
            size(key.length),
            state.to_owned(),
            key.bucket.clone().unwrap_or_else(|| "-".to_owned()),
            key.key.clone().unwrap_or_else(|| "-".to_owned()),
        ]
    });
    table(&[">block", ">size", "state", "bucket", "key"], rows)
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;
    use wire::ids::{DatanodeId, Generation, PipelineId, WriteId};
    use wire::scm::ContainerState;
    use wire::storage::block::Replication;

    use super::*;

    fn replica(node: &str, state: &str, liveness: LivenessInfo) -> ReplicaInfo {
        ReplicaInfo {
            datanode: DatanodeId(Uuid::from_u128(0xd1 << 96)),
            node: node.to_owned(),
            disk: "disk1".to_owned(),
            generation: Generation(2),
            state: state.to_owned(),
            liveness,
            is_reported: liveness == LivenessInfo::Live,
            is_sealed: true,
            is_unhealthy: false,
            used_bytes: 3 << 30,
            block_count: 12,
            deletion_done: 0,
            shard: None,
        }
    }

    fn container() -> ContainerDetails {
        ContainerDetails {
            container: ContainerId(17),
            state: ContainerState::Closed,
            replication: Replication::Three,
            pipeline: PipelineId(4),
            created_ms: 0,
            health: vec![ContainerHealth::UnderReplicated],
            replicas: vec![
                replica("d1", "valid", LivenessInfo::Live),
                replica("d2", "copying", LivenessInfo::Live),
                replica("", "valid", LivenessInfo::Dead),
            ],
            stored_as: None,
        }
    }

    #[test]
    fn list_says_what_is_wrong_and_where() {
        assert_eq!(
            list_text(&[container()], 7_200_000),
            "ID  STATE   REPLICAS     USED  OPENED   HEALTH            DATANODES\n17  closed    \
             1 of 3  3.0 GiB  2 h ago  under replicated  d1, d2 (copying), 000000d1 (dead)\n"
        );
    }

    #[test]
    fn container_is_shown_with_its_replicas() {
        let mut container = container();
        container.replicas.truncate(1);
        assert_eq!(
            show_text(&container, 60_000),
            "container  17\nstate      closed\nhealth     under replicated\nreplicas   1 of 3\n\
             pipeline   4\nopened     60 s ago\n\nDATANODE  ID        DISK   HEALTH  STATE   \
             GENERATION  BLOCKS     USED\nd1        000000d1  disk1  good    sealed           \
             2      12  3.0 GiB\n"
        );
    }

    #[test]
    fn keys_are_shown_with_those_that_wait_for_deletion() {
        let key = |local: u64, key: Option<&str>| ContainerKey {
            local: LocalId(local),
            length: 1024,
            is_freed: key.is_none(),
            write_id: WriteId::default(),
            bucket: key.map(|_| "photos".to_owned()),
            key: key.map(str::to_owned),
        };

        assert_eq!(
            keys_text(&[key(1, Some("a/b")), key(200, None)]),
            "BLOCK     SIZE  STATE  BUCKET  KEY\n    1  1.0 KiB  live   photos  a/b\n  200  1.0 \
             KiB  freed  -       -\n"
        );

        assert_eq!(more(&Some("200".to_owned())), "For the next page, add: --after 200\n");
        assert_eq!(
            (capitalised("closed"), capitalised("CLOSED")),
            ("Closed".to_owned(), "Closed".to_owned())
        );
    }
}

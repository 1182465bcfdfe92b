//! `ferrozone admin repair | pipeline`: shows copies under way, and which datanodes are written to
//! together.

use std::collections::BTreeMap;

use clap::Subcommand;
use wire::ids::DatanodeId;
use wire::scm::operator::{
    CopyInfo, GetRepair, ListDatanodes, ListPipelines, PipelineInfo, RepairInfo,
};

use crate::api::CliContext;
use crate::show::{count, fields, replica_count, short, size, table};

#[derive(Debug, Subcommand)]
pub(super) enum PipelineCommand {
    /// List pipelines with open containers.
    List,
}

type DatanodeNames = BTreeMap<DatanodeId, String>;

/// Returns the names of the datanodes, because answers contain only their ids.
async fn names(context: &CliContext) -> anyhow::Result<DatanodeNames> {
    let all = context.api.call(ListDatanodes {}).await?;
    Ok(all.into_iter().map(|datanode| (datanode.datanode.id, datanode.node)).collect())
}

fn name(names: &DatanodeNames, id: &DatanodeId) -> String {
    names.get(id).filter(|name| !name.is_empty()).cloned().unwrap_or_else(|| short(id))
}

pub(super) async fn run_pipeline(
    context: &CliContext,
    command: PipelineCommand,
) -> anyhow::Result<()> {
    let PipelineCommand::List = command;
    let names = names(context).await?;
    context.show(ListPipelines {}, |pipelines| pipelines_text(pipelines, &names)).await
}

fn pipelines_text(pipelines: &[PipelineInfo], names: &DatanodeNames) -> String {
    let rows = pipelines.iter().map(|pipeline| {
        let members: Vec<String> = pipeline.members.iter().map(|id| name(names, id)).collect();
        let containers: Vec<String> = pipeline.containers.iter().map(ToString::to_string).collect();
        vec![
            pipeline.id.to_string(),
            format!("{} of {}", members.len(), replica_count(pipeline.replication)),
            members.join(", "),
            containers.join(", "),
        ]
    });
    table(&[">id", ">replicas", "datanodes", "open containers"], rows)
}

pub(super) async fn run(context: &CliContext) -> anyhow::Result<()> {
    let names = names(context).await?;
    context.show(GetRepair {}, |repair| repair_text(repair, &names)).await
}

fn repair_text(repair: &RepairInfo, names: &DatanodeNames) -> String {
    let limit = match repair.bytes_per_second {
        0 => "none".to_owned(),
        limit => format!("{}/s for the copies of each disk", size(limit)),
    };

    let mut head = fields(&[
        (
            "missing",
            format!("{}: no intact replica can be reached", count(repair.missing, "container")),
        ),
        ("under-replicated", count(repair.under_replicated, "container")),
        ("over-replicated", count(repair.over_replicated, "container")),
        ("unhealthy", format!("{} with a damaged replica", count(repair.unhealthy, "container"))),
        (
            "misplaced",
            format!(
                "{} with replicas that share a node or rack",
                count(repair.misplaced, "container")
            ),
        ),
        ("being dropped", count(repair.deleting, "replica")),
        ("bandwidth limit", limit),
    ]);
    if repair.redundancy.unconfirmed > 0 {
        let containers = count(repair.redundancy.unconfirmed, "container");
        head +=
            &format!("\nNot counted: {containers} with replicas on disks that do not report.\n");
    }
    if repair.redundancy.is_scan_incomplete {
        head += "\nThe scan of all containers is incomplete, so these numbers may be too low.\n";
    }
    if repair.copies.is_empty() {
        return format!("{head}\nNo copies are in progress.\n");
    }

    let rows = repair.copies.iter().map(|copy| {
        vec![
            copy.container.to_string(),
            name(names, &copy.source),
            name(names, &copy.target),
            size(copy.received_bytes),
            size(copy.total_bytes),
            percent(copy),
        ]
    });
    format!("{head}\n{}", table(&[">container", "from", "to", ">copied", ">of", ">done"], rows))
}

fn percent(copy: &CopyInfo) -> String {
    match copy.total_bytes {
        0 => "?".to_owned(),
        total => format!("{}%", copy.received_bytes.min(total).saturating_mul(100) / total),
    }
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;
    use wire::ids::{ContainerId, PipelineId};
    use wire::storage::block::Replication;

    use super::*;

    fn id(number: u128) -> DatanodeId {
        DatanodeId(Uuid::from_u128(number << 96))
    }

    #[test]
    fn copies_are_shown_with_how_far_they_are() {
        let names = DatanodeNames::from([(id(1), "d1".to_owned())]);
        let copy = CopyInfo {
            container: ContainerId(5),
            source: id(1),
            target: id(2),
            received_bytes: 1 << 30,
            total_bytes: 4 << 30,
        };
        let repair = RepairInfo {
            rebuild: None,
            missing: 0,
            under_replicated: 1,
            over_replicated: 0,
            unhealthy: 0,
            deleting: 2,
            copies: vec![copy],
            bytes_per_second: 128 << 20,
            beyond_repair: 0,
            misplaced: 1,
            redundancy: Default::default(),
        };

        assert_eq!(
            repair_text(&repair, &names),
            "missing           0 containers: no intact replica can be reached\nunder-replicated  1 \
             container\nover-replicated   0 containers\nunhealthy         0 containers with a \
             damaged replica\nmisplaced         1 container with replicas that share a node or \
             rack\nbeing dropped     2 replicas\nbandwidth limit   128.0 MiB/s for the copies of \
             each disk\n\nCONTAINER  FROM  TO         COPIED       OF  DONE\n        5  d1    \
             00000002  1.0 GiB  4.0 GiB   25%\n"
        );
    }

    #[test]
    fn pipelines_name_their_datanodes() {
        let names = DatanodeNames::from([(id(1), "d1".to_owned()), (id(2), "d2".to_owned())]);
        let pipeline = PipelineInfo {
            id: PipelineId(3),
            replication: Replication::Three,
            members: vec![id(1), id(2)],
            containers: vec![ContainerId(5), ContainerId(6)],
        };

        assert_eq!(
            pipelines_text(&[pipeline], &names),
            "ID  REPLICAS  DATANODES  OPEN CONTAINERS\n 3    2 of 3  d1, d2     5, 6\n"
        );
    }
}

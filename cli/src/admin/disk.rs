//! `ferrozone disk`: lists, drains, removes, replaces and moves disks. Each data disk is a datanode.
//!
//! `replace` and `adopt` work on the directory itself, and need no server.
//!
//! Not here: whole nodes (`node`).

mod adopt;
mod replace;

use std::process::ExitCode;

use admin_api::{
    DecommissionDatanode, ErrorResponse, ForgetDatanode, GetDatanode, GetDatanodeDamage,
    GetDatanodeLoss, Loss, RecommissionDatanode,
};
use clap::{Args, Subcommand};
use node::config::Config;
use wire::cluster::node::LivenessInfo;
use wire::scm::operator::{DatanodeInfo, GetRepair, ListDatanodes, OperationalInfo, RepairInfo};
use wire::storage::health::Health;

use super::waiting::{Progress, WaitArgs, call_retrying};
use super::word;
use crate::api::CliContext;
use crate::connection::ConnectionArgs;
use crate::show::{count, short, size, span, table};

/// Arguments of `ferrozone disk`.
#[derive(Debug, Args)]
pub(crate) struct DiskArgs {
    #[command(flatten)]
    connection: ConnectionArgs,
    #[command(subcommand)]
    command: DiskCommand,
}

#[derive(Debug, Subcommand)]
enum DiskCommand {
    /// List the data disks of all nodes.
    ///
    /// A container is a file of up to a few GiB with the data of many objects. TO DRAIN counts
    /// those that must be copied elsewhere before the disk can be removed.
    List,
    /// Move all data off a disk so that it can be removed.
    Drain {
        /// The disk's name from `disk list`, or a prefix of its id.
        disk: String,
        /// Cancel the drain and return the disk to service.
        #[arg(long, conflicts_with_all = ["force", "wait", "wait_seconds"])]
        cancel: bool,
        /// Continue even if data would have too few replicas.
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        waiting: WaitArgs,
    },
    /// Remove a dead or drained disk that is no longer in use.
    Remove {
        /// The disk's name from `disk list`, or a prefix of its id.
        disk: String,
        /// Continue even if data would be lost.
        #[arg(long)]
        force: bool,
    },
    /// Replace a failed disk by the empty one that is mounted in its place.
    ///
    /// Run it on the disk's node, as root or as the server's user.
    ///
    /// The server rebuilds the old disk's data on it. The old disk is not changed.
    Replace(replace::ReplaceArgs),
    /// Move a disk with its data to another node of the cluster.
    ///
    /// Run it where the disk is mounted, as root or as the server's user. It sets the old node's
    /// metadata and keys aside, unless a quorum or a last copy depends on them.
    Adopt(adopt::AdoptArgs),
}

pub(crate) async fn run(DiskArgs { connection, command }: DiskArgs) -> anyhow::Result<ExitCode> {
    let context = || CliContext::connect(&connection);
    match command {
        DiskCommand::List => context()?.show(ListDatanodes {}, |all| list_text(all)).await?,
        DiskCommand::Drain { disk, cancel: true, .. } => cancel_drain(&context()?, disk).await?,
        DiskCommand::Drain { disk, force, waiting, .. } => {
            drain(&context()?, &disk, force, waiting).await?
        }
        DiskCommand::Remove { disk, force } => remove(&context()?, &disk, force).await?,
        DiskCommand::Replace(args) => replace::run(&connection, args).await?,
        DiskCommand::Adopt(args) => adopt::run(&connection, args).await?,
    }
    Ok(ExitCode::SUCCESS)
}

/// Returns the configuration of the server on this machine, or the default if there is no one such
/// server.
fn local_config(connection: &ConnectionArgs) -> anyhow::Result<Config> {
    let of_server = connection.local_server().and_then(|server| server.config());
    of_server.or_else(|_| Config::load(None, std::env::vars()))
}

async fn cancel_drain(context: &CliContext, id: String) -> anyhow::Result<()> {
    let id = context.api.call(RecommissionDatanode { id }).await?.datanode.to_string();
    context.show(GetDatanode { id }, |disk| state_text(disk) + "\n").await
}

async fn drain(
    context: &CliContext,
    id: &str,
    force: bool,
    waiting: WaitArgs,
) -> anyhow::Result<()> {
    let request = || DecommissionDatanode { id: id.to_owned(), force };
    let id = call_retrying(context, waiting.should_wait(), request).await?.datanode.to_string();

    let mut progress = Progress::new(waiting);
    loop {
        let disk = progress.call(context, || GetDatanode { id: id.clone() }).await?;
        if !waiting.should_wait() || disk.operational == OperationalInfo::Decommissioned {
            let damage = damage_text(context, &disk).await.map(|it| format!(" {it}."));
            return context.done(&disk, &(state_text(&disk) + &damage.unwrap_or_default()));
        }
        if disk.operational != OperationalInfo::Decommissioning {
            return Err(ErrorResponse::conflict(state_text(&disk)).into());
        }
        progress.pause(obstacle_text(context, &disk).await).await?;
    }
}

/// Says what a disk that is being taken out of service waits for.
pub(super) async fn obstacle_text(context: &CliContext, disk: &DatanodeInfo) -> String {
    if let Some(damage) = damage_text(context, disk).await {
        return damage;
    }
    let repair = context.api.call(GetRepair {}).await.ok();
    let all = context.api.call(ListDatanodes {}).await.unwrap_or_default();
    missing_text(disk, repair.as_ref(), &all)
}

pub(super) fn is_leaving_service(datanode: &DatanodeInfo) -> bool {
    matches!(
        datanode.operational,
        OperationalInfo::Decommissioning | OperationalInfo::EnteringMaintenance
    )
}

/// Names the damaged keys for which a datanode that is being taken out of service must wait, if
/// there are any.
pub(super) async fn damage_text(context: &CliContext, datanode: &DatanodeInfo) -> Option<String> {
    if !is_leaving_service(datanode) {
        return None;
    }
    let id = datanode.datanode.id.to_string();
    let damaged = context.api.call(GetDatanodeDamage { id }).await.ok()?;
    (!damaged.keys.is_empty()).then(|| {
        format!(
            "{} must wait, because replicas of these objects are damaged or missing: {}. If \
             repair does not fix this, run `ferrozone admin damage`",
            name(datanode),
            crate::show::printable(&damaged.to_string())
        )
    })
}

/// Says what still keeps a datanode from being switched off.
fn missing_text(
    datanode: &DatanodeInfo,
    repair: Option<&RepairInfo>,
    all: &[DatanodeInfo],
) -> String {
    let mut text = format!(
        "{} is {}: {} to be copied elsewhere",
        name(datanode),
        state_word(datanode.operational),
        count(datanode.containers_needing_it, "container")
    );
    if datanode.containers_needing_it == 0 {
        text.push_str("; its open containers are being closed");
        return text;
    }

    let Some(repair) = repair else { return text };
    text.push_str(&format!(
        ", {} in progress",
        match repair.copies.len() {
            0 => "no copy".to_owned(),
            1 => "1 copy".to_owned(),
            copies => format!("{copies} copies"),
        }
    ));
    if datanode.liveness != LivenessInfo::Live {
        text.push_str(&format!("; it is {} itself", health(datanode)));
    }

    let is_candidate = |other: &&DatanodeInfo| {
        other.datanode.id != datanode.datanode.id
            && other.liveness == LivenessInfo::Live
            && other.operational == OperationalInfo::InService
    };
    if repair.copies.is_empty() && repair.under_replicated == 0 {
        text.push_str("; the remaining replicas are being verified");
    } else if repair.copies.is_empty() {
        text.push_str(&format!(
            "; {} in service could take them: each needs one without a replica of it and with room",
            count(all.iter().filter(is_candidate).count() as u64, "other datanode")
        ));
    }

    if repair.missing > 0 {
        text.push_str(&format!(
            "; no intact replica of {} can be reached",
            count(repair.missing, "container")
        ));
    }
    text
}

/// Says what state a disk is in, and what the operator should do next.
fn state_text(disk: &DatanodeInfo) -> String {
    let name = name(disk);
    match disk.operational {
        OperationalInfo::Decommissioning => format!(
            "{name} is being drained: {} to be copied elsewhere. Keep it in use until it is drained.",
            count(disk.containers_needing_it, "container")
        ),
        OperationalInfo::Decommissioned => format!(
            "{name} is drained. Restart its server without it, then run `ferrozone disk remove \
             {name}`. To remove a whole node, use `ferrozone node drain` instead."
        ),
        state => format!("{name} is {}.", state_word(state)),
    }
}

fn state_word(state: OperationalInfo) -> String {
    match state {
        OperationalInfo::Decommissioning => "draining".to_owned(),
        OperationalInfo::Decommissioned => "drained".to_owned(),
        OperationalInfo::Maintenance => "in maintenance".to_owned(),
        state => word(&state),
    }
}

/// Removes a disk. A rejection says what would be lost, including some of the keys.
async fn remove(context: &CliContext, id: &str, force: bool) -> anyhow::Result<()> {
    let loss = context.api.call(GetDatanodeLoss { id: id.to_owned() }).await?;
    let outcome = context.api.call(ForgetDatanode { id: id.to_owned(), force }).await;
    let (response, lost) = with_losses(outcome, &[loss])?;
    context.done(&response, &format!("{id} is removed.{lost}"))
}

/// Adds what would be lost to the rejection of a removal. After a removal, it returns that text.
pub(super) fn with_losses<T>(
    outcome: Result<T, ErrorResponse>,
    losses: &[Loss],
) -> Result<(T, String), ErrorResponse> {
    let real = losses.iter().filter(|loss| loss.containers > 0);
    let text = String::from_iter(real.map(|loss| format!("\n{}", loss_text(loss))));
    match outcome {
        Ok(response) => Ok((response, text)),
        Err(refusal) if refusal.is_conflict() => {
            Err(ErrorResponse { message: format!("{refusal}{text}"), ..refusal })
        }
        Err(refusal) => Err(refusal),
    }
}

/// Lists the containers and keys that would be lost.
pub(super) fn loss_text(loss: &Loss) -> String {
    let ids: Vec<String> = loss.named.iter().map(ToString::to_string).collect();
    let more = if loss.containers > ids.len() as u64 { ", ..." } else { "" };
    let mut text = format!(
        "Nowhere else: {} ({}{more}), with {}{}:",
        count(loss.containers, "container"),
        ids.join(", "),
        if loss.more_keys { "more than " } else { "" },
        count(loss.keys.len() as u64, "object"),
    );

    for key in &loss.keys {
        text.push_str(&format!("\n  {}", crate::show::printable(key)));
    }
    text
}

pub(super) fn name(datanode: &DatanodeInfo) -> String {
    if datanode.node.is_empty() { short(&datanode.datanode.id) } else { datanode.node.clone() }
}

fn health(datanode: &DatanodeInfo) -> String {
    liveness_text(datanode.liveness, datanode.silent_ms)
}

pub(super) fn liveness_text(liveness: LivenessInfo, silent_ms: Option<u64>) -> String {
    let since = silent_ms.map(|ms| format!(" {}", span(ms))).unwrap_or_default();
    match liveness {
        LivenessInfo::Live => "live".to_owned(),
        LivenessInfo::Silent => format!("silent{since}"),
        LivenessInfo::Stale => format!("STALE{since}"),
        LivenessInfo::Dead => format!("DEAD{since}"),
        LivenessInfo::Unknown => "unknown".to_owned(),
    }
}

/// Describes the medium, as the disk last reported it.
fn condition(datanode: &DatanodeInfo) -> &'static str {
    match (datanode.disks.first(), datanode.health) {
        (None, _) => "unknown",
        (Some(disk), _) if disk.is_failed => "FAILED",
        (Some(disk), _) if disk.figures.is_failing => "FAILING",
        (_, Health::Stalled) => "STALLED",
        (_, Health::Slow) => "SLOW",
        _ => "good",
    }
}

pub(super) fn list_text(all: &[DatanodeInfo]) -> String {
    let mut all: Vec<&DatanodeInfo> = all.iter().collect();
    all.sort_by(|a, b| (&a.node, a.datanode.id).cmp(&(&b.node, b.datanode.id)));

    let rows = all.iter().map(|datanode| {
        let disks = &datanode.disks;
        vec![
            datanode.node.clone(),
            short(&datanode.datanode.id),
            datanode.rack.clone(),
            health(datanode),
            state_word(datanode.operational),
            condition(datanode).to_owned(),
            size(disks.iter().map(|disk| disk.available_bytes).sum()),
            size(disks.iter().map(|disk| disk.capacity_bytes).sum()),
            datanode.containers.to_string(),
            datanode.containers_needing_it.to_string(),
        ]
    });

    table(
        &[
            "disk",
            "id",
            "rack",
            "heartbeat",
            "state",
            "health",
            ">free",
            ">total",
            ">containers",
            ">to drain",
        ],
        rows,
    )
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;
    use wire::ids::{ContainerId, DatanodeId};
    use wire::scm::DiskReport;
    use wire::scm::operator::CopyInfo;
    use wire::storage::block::DatanodeAddress;

    use super::*;

    fn datanode() -> DatanodeInfo {
        let id = DatanodeId(Uuid::from_u128(0xd1 << 96));
        DatanodeInfo {
            datanode: DatanodeAddress { id, address: Some("d1:9002".parse().unwrap()) },
            owner: None,
            node: "d1".to_owned(),
            rack: "r1".to_owned(),
            liveness: LivenessInfo::Dead,
            silent_ms: Some(240_000),
            health: Default::default(),
            unreachable_from: Vec::new(),
            operational: OperationalInfo::EnteringMaintenance,
            maintenance_until_ms: Some(7_200_000),
            disks: vec![DiskReport {
                path: "/disk1".into(),
                capacity_bytes: 4 << 40,
                available_bytes: 1 << 40,
                is_failed: true,
                ..DiskReport::default()
            }],
            containers: 1200,
            containers_needing_it: 3,
        }
    }

    #[test]
    fn list_fits_a_screen_and_shows_what_is_wrong() {
        let text = list_text(&[datanode()]);
        assert_eq!(
            text,
            "DISK  ID        RACK  HEARTBEAT   STATE                 HEALTH     FREE    TOTAL  \
             CONTAINERS  TO DRAIN\nd1    000000d1  r1    DEAD 4 min  entering maintenance  \
             FAILED  1.0 TiB  4.0 TiB        1200         3\n"
        );
    }

    #[test]
    fn what_is_missing_is_said_with_its_cause() {
        let mut leaving = datanode();
        (leaving.operational, leaving.liveness) =
            (OperationalInfo::Decommissioning, LivenessInfo::Live);
        let mut other = datanode();
        other.datanode.id = DatanodeId(Uuid::from_u128(2));
        (other.operational, other.liveness) = (OperationalInfo::InService, LivenessInfo::Live);

        let mut repair = RepairInfo {
            rebuild: None,
            missing: 0,
            under_replicated: 3,
            over_replicated: 0,
            unhealthy: 0,
            deleting: 0,
            copies: Vec::new(),
            bytes_per_second: 0,
            redundancy: Default::default(),
            beyond_repair: 0,
            misplaced: 0,
        };
        let all = [leaving.clone(), other];

        assert_eq!(
            missing_text(&leaving, Some(&repair), &all),
            "d1 is draining: 3 containers to be copied elsewhere, no copy in progress; 1 \
             other datanode in service could take them: each needs one without a replica of it \
             and with room"
        );

        repair.missing = 1;
        repair.copies = vec![CopyInfo {
            container: ContainerId(1),
            source: leaving.datanode.id,
            target: all[1].datanode.id,
            received_bytes: 1,
            total_bytes: 2,
        }];
        assert_eq!(
            missing_text(&leaving, Some(&repair), &all),
            "d1 is draining: 3 containers to be copied elsewhere, 1 copy in progress; no intact replica of 1 container can be reached"
        );

        assert!(missing_text(&leaving, None, &[]).ends_with("copied elsewhere"));
        leaving.containers_needing_it = 0;
        assert!(missing_text(&leaving, Some(&repair), &all).ends_with("are being closed"));
    }

    #[test]
    fn loss_names_containers_and_keys() {
        let loss = Loss {
            containers: 7,
            named: vec![ContainerId(3), ContainerId(9)],
            keys: vec!["photos/a".to_owned(), "logs/b\n".to_owned()],
            more_keys: true,
        };

        assert_eq!(
            loss_text(&loss),
            "Nowhere else: 7 containers (3, 9, ...), with more than 2 objects:\n  photos/a\n  \
             logs/b\\n"
        );
    }
}

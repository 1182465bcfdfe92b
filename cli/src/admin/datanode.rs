//! `ferrozone admin datanode`: list, show, decommission, maintenance, recommission and forget.

use std::time::Duration;

use admin_api::{
    DatanodeChanged, DecommissionDatanode, Endpoint, ForgetDatanode, GetDatanode,
    GetDatanodeDamage, GetDatanodeLoss, GetOmGroups, Loss, RecommissionDatanode, Refusal,
    StartMaintenance, node_of,
};
use clap::Subcommand;
use node::config::Span;
use wire::clock::{self, UnixMs};
use wire::health::Health;
use wire::ids::DatanodeId;
use wire::operator::{
    DatanodeInfo, GetRepair, ListDatanodes, LivenessInfo, OperationalInfo, RepairInfo,
};

use super::{CliContext, word};
use crate::show::{count, fields, short, size, span, table, until};

/// Time between two checks of a datanode that is being emptied.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long the API may stay silent before waiting ends. Electing another leader takes only
/// seconds.
const UNAVAILABLE_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, Subcommand)]
pub(super) enum DatanodeCommand {
    /// List all datanodes.
    List,
    /// Show a datanode with its disks.
    Show {
        /// Name of its node, or its id or the beginning of the id.
        id: String,
    },
    /// Copy the data of a datanode to others, so that it can be removed.
    Decommission {
        /// Its name, its id or the beginning of the id. A node's name or address means all its disks.
        id: String,
        #[command(flatten)]
        force: ForceArgs,
        #[command(flatten)]
        waiting: WaitArgs,
    },
    /// Let a datanode be away for a while without replacing its replicas.
    Maintenance {
        /// Its name, its id or the beginning of the id. A node's name or address means all its disks.
        id: String,
        /// How long: 30m, 2h, 1d [default: until it is recommissioned].
        #[arg(long = "for", value_name = "SPAN", value_parser = parse_span)]
        duration: Option<Duration>,
        #[command(flatten)]
        force: ForceArgs,
        #[command(flatten)]
        waiting: WaitArgs,
    },
    /// Return a datanode to service.
    Recommission {
        /// Its name, its id or the beginning of the id. A node's name or address means all its disks.
        id: String,
    },
    /// Remove a datanode that is dead or decommissioned and will not return.
    Forget {
        /// Its name, its id or the beginning of the id. A node's name or address means all its disks.
        id: String,
        #[command(flatten)]
        force: ForceArgs,
    },
}

#[derive(Debug, Clone, Copy, clap::Args)]
pub(super) struct ForceArgs {
    /// Go on even if data would be lost or have too few replicas.
    #[arg(long)]
    force: bool,
}

#[derive(Debug, Clone, Copy, clap::Args)]
pub(super) struct WaitArgs {
    /// Wait until it may be switched off, and say what is still missing.
    #[arg(long)]
    wait: bool,
    /// Wait at most this long, then exit with code 6. The work goes on without this command.
    #[arg(long, value_name = "SECONDS")]
    wait_seconds: Option<u64>,
}

impl WaitArgs {
    /// Shows the state once, without waiting for the change.
    const NO_WAIT: Self = Self { wait: false, wait_seconds: None };

    fn should_wait(self) -> bool {
        self.wait || self.wait_seconds.is_some()
    }
}

fn parse_span(text: &str) -> Result<Duration, String> {
    text.parse::<Span>().map(|span| span.0)
}

pub(super) async fn run(context: &CliContext, command: DatanodeCommand) -> anyhow::Result<()> {
    match command {
        DatanodeCommand::List => context.show(ListDatanodes {}, |all| list_text(all)).await,
        DatanodeCommand::Show { id } => {
            let now_ms = clock::now_ms();
            context.show(GetDatanode { id }, |datanode| show_text(datanode, now_ms)).await
        }
        DatanodeCommand::Decommission { id, force, waiting } => {
            let request = |id| DecommissionDatanode { id, force: force.force };
            change(context, id, request, waiting, OperationalInfo::Decommissioned).await
        }
        DatanodeCommand::Maintenance { id, duration, force, waiting } => {
            let until_ms = duration.map(|duration| clock::now_ms() + duration.as_millis() as u64);
            let request = |id| StartMaintenance { id, until_ms, force: force.force };
            change(context, id, request, waiting, OperationalInfo::Maintenance).await
        }
        DatanodeCommand::Recommission { id } => {
            let request = |id| RecommissionDatanode { id };
            change(context, id, request, WaitArgs::NO_WAIT, OperationalInfo::InService).await
        }
        DatanodeCommand::Forget { id, force } => {
            let all = context.api.call(ListDatanodes {}).await?;
            let mut disks = disks_of_node(&all, &id);
            // A node that was wiped has come back with new datanodes, which stay.
            if disks.iter().any(|disk| disk.liveness != LivenessInfo::Live) {
                disks.retain(|disk| disk.liveness != LivenessInfo::Live);
            }
            if disks.is_empty() {
                return forget(context, &id, force.force).await;
            }
            for disk in disks {
                forget(context, &disk.datanode.id.to_string(), force.force).await?;
            }
            Ok(())
        }
    }
}

/// Returns the datanodes that `text` names as a whole node: by its address, or by the `NODE` of
/// their names `NODE:PATH`.
fn disks_of_node<'a>(all: &'a [DatanodeInfo], text: &str) -> Vec<&'a DatanodeInfo> {
    let is_named = |info: &&DatanodeInfo| {
        info.datanode.address.as_ref().is_some_and(|address| address.to_string() == text)
            || info.node.split_once(':').is_some_and(|(node, _)| node == text)
    };
    all.iter().filter(is_named).collect()
}

/// Sends a request for one datanode, or for all disks of a node, and shows their states. If it is
/// refused for one disk, the disks that it has taken out of service return to service.
async fn change<E: Endpoint<Response = DatanodeChanged>>(
    context: &CliContext,
    id: String,
    request: impl Fn(String) -> E,
    waiting: WaitArgs,
    target_state: OperationalInfo,
) -> anyhow::Result<()> {
    let retries = waiting.should_wait();
    let all = call_retrying(context, retries, || ListDatanodes {}).await?;
    let disks = disks_of_node(&all, &id);
    if disks.is_empty() {
        let changed = call_retrying(context, retries, || request(id.clone())).await?;
        let (datanode, text) =
            await_state(context, changed.datanode, waiting, target_state).await?;
        return context.done(&datanode, &text);
    }

    let id_of = |disk: &DatanodeInfo| disk.datanode.id.to_string();
    for (done, disk) in disks.iter().enumerate() {
        let Err(refusal) = call_retrying(context, retries, || request(id_of(disk))).await else {
            continue;
        };
        for disk in &disks[..done] {
            if disk.operational == OperationalInfo::InService {
                context.api.call(RecommissionDatanode { id: id_of(disk) }).await?;
            }
        }
        return Err(refusal.into());
    }

    // Nobody should read "switch it off" while another disk of the machine is still needed.
    let mut states = Vec::new();
    for disk in disks {
        states.push(await_state(context, disk.datanode.id, waiting, target_state).await?);
    }
    states.iter().try_for_each(|(datanode, text)| context.done(datanode, text))
}

/// Returns the datanode's state after a request, and its description. If asked to, waits until that
/// state is the wanted one.
async fn await_state(
    context: &CliContext,
    id: DatanodeId,
    waiting: WaitArgs,
    target_state: OperationalInfo,
) -> anyhow::Result<(DatanodeInfo, String)> {
    let mut last_message = String::new();
    let began = tokio::time::Instant::now();
    let mut last_response = began;

    loop {
        match context.api.call(GetDatanode { id: id.to_string() }).await {
            Ok(datanode) => {
                last_response = tokio::time::Instant::now();
                let damage = damage_text(context, &datanode).await;
                let voter = voter_text(context, &datanode).await.map_err(|mut error| {
                    error
                        .message
                        .insert_str(0, "leave the node running, because its voters are unknown: ");
                    error
                })?;
                let is_done = datanode.operational == target_state && voter.is_none();
                if !waiting.should_wait() || is_done {
                    let damage = damage.map(|damage| format!(" {damage}.")).unwrap_or_default();
                    let text = voter.unwrap_or_else(|| state_text(&datanode) + &damage);
                    return Ok((datanode, text));
                }
                if !is_leaving_service(&datanode) && datanode.operational != target_state {
                    return Err(Refusal::conflict(state_text(&datanode)).into());
                }

                // Report what is still missing, but only when that changes.
                let repair = context.api.call(GetRepair {}).await.ok();
                let all = context.api.call(ListDatanodes {}).await.unwrap_or_default();
                let missing = voter
                    .or(damage)
                    .unwrap_or_else(|| missing_text(&datanode, repair.as_ref(), &all));
                if last_message != missing {
                    eprintln!("{} s: {missing}", began.elapsed().as_secs());
                    last_message = missing;
                }
            }
            // Another leader may answer in a moment.
            Err(error) if is_transient(&error) && last_response.elapsed() < UNAVAILABLE_TIMEOUT => {
                let silence = format!("no answer: {error}");
                if last_message != silence {
                    eprintln!("{} s: {silence}", began.elapsed().as_secs());
                    last_message = silence;
                }
            }
            Err(error) => return Err(error.into()),
        }

        if waiting.wait_seconds.is_some_and(|limit| began.elapsed() >= Duration::from_secs(limit)) {
            let message = format!(
                "not done after {} s, and it goes on: {last_message}. `ferrozone admin repair` \
                 shows the copies",
                began.elapsed().as_secs()
            );
            return Err(Refusal::new("unavailable", message).into());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Makes a call that may be repeated. With `retries`, it repeats the call while the leader changes.
pub(super) async fn call_retrying<E: Endpoint>(
    context: &CliContext,
    retries: bool,
    request: impl Fn() -> E,
) -> Result<E::Response, Refusal> {
    let began = tokio::time::Instant::now();
    loop {
        match context.api.call(request()).await {
            // A node that cannot be reached at all was probably named wrongly.
            Err(error)
                if retries
                    && is_transient(&error)
                    && error.code != "unreachable"
                    && began.elapsed() < UNAVAILABLE_TIMEOUT =>
            {
                tokio::time::sleep(POLL_INTERVAL).await
            }
            result => return result,
        }
    }
}

/// Returns whether the same request may succeed in a moment.
pub(crate) fn is_transient(refusal: &Refusal) -> bool {
    matches!(refusal.code.as_str(), "unavailable" | "unreachable" | "outcome_unknown")
}

fn is_leaving_service(datanode: &DatanodeInfo) -> bool {
    matches!(
        datanode.operational,
        OperationalInfo::Decommissioning | OperationalInfo::EnteringMaintenance
    )
}

/// Names the damaged keys for which a datanode that is being taken out of service must wait, if
/// there are any.
async fn damage_text(context: &CliContext, datanode: &DatanodeInfo) -> Option<String> {
    if !is_leaving_service(datanode) {
        return None;
    }
    let id = datanode.datanode.id.to_string();
    let damaged = context.api.call(GetDatanodeDamage { id }).await.ok()?;
    (!damaged.keys.is_empty()).then(|| {
        format!(
            "{} must wait, because replicas of these objects are damaged or missing: {}. If repair \
             does not end this, `ferrozone admin damage` says what to do",
            name(datanode),
            crate::show::printable(&damaged.to_string())
        )
    })
}

/// Names the OM group that still needs a node whose datanodes are all decommissioned. Such a group
/// leaves the node only if another one is free.
async fn voter_text(
    context: &CliContext,
    datanode: &DatanodeInfo,
) -> Result<Option<String>, Refusal> {
    let is_empty = |info: &DatanodeInfo| info.operational == OperationalInfo::Decommissioned;
    if !is_empty(datanode) || datanode.liveness == LivenessInfo::Dead {
        return Ok(None);
    }
    let node = node_of(&datanode.node);
    let all = call_retrying(context, true, || ListDatanodes {}).await?;
    if !all.iter().filter(|other| node_of(&other.node) == node).all(is_empty) {
        return Ok(None);
    }

    let groups = call_retrying(context, true, GetOmGroups::default).await?;
    let mut pinned = groups.iter().filter(|group| !group.id.is_first() || !group.nodes.is_empty());
    let Some(id) = pinned.find(|group| group.members.contains(node)).map(|group| group.id) else {
        return Ok(None);
    };
    Ok(Some(format!(
        "{} is decommissioned, but leave {node} running while it has a voter of OM group {id}. If \
         that does not move by itself: `ferrozone admin om-group move {id} --nodes A,B,C`",
        name(datanode)
    )))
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
        word(&datanode.operational),
        count(datanode.containers_needing_it, "container")
    );
    if datanode.containers_needing_it == 0 {
        text.push_str("; what is open on it is being closed");
        return text;
    }

    let Some(repair) = repair else { return text };
    text.push_str(&format!(
        ", {} under way",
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
        text.push_str("; the replicas that stay are being read back");
    } else if repair.copies.is_empty() {
        text.push_str(&format!(
            "; {} in service could take them: each needs one without a replica of it and with room",
            count(all.iter().filter(is_candidate).count() as u64, "other datanode")
        ));
    }

    if repair.missing > 0 {
        text.push_str(&format!(
            "; no whole replica of {} can be reached",
            count(repair.missing, "container")
        ));
    }
    text
}

/// Says what state a datanode is in and what the operator should do next.
fn state_text(datanode: &DatanodeInfo) -> String {
    let name = name(datanode);
    let needing = count(datanode.containers_needing_it, "container");
    match datanode.operational {
        OperationalInfo::InService => format!("{name} is in service."),
        OperationalInfo::Decommissioning => format!(
            "{name} is being emptied: {needing} to be copied elsewhere. Leave it running until \
             it is decommissioned."
        ),
        OperationalInfo::Decommissioned => {
            format!(
                "{name} is decommissioned: switch it off, then `ferrozone admin datanode forget \
                 {name}`."
            )
        }
        OperationalInfo::EnteringMaintenance => {
            format!(
                "{name} enters maintenance: {needing} to be made safe without it. Leave it \
                 running until then."
            )
        }
        OperationalInfo::Maintenance => {
            format!(
                "{name} is in maintenance: it may be switched off. Then `ferrozone admin \
                 datanode recommission {name}`."
            )
        }
    }
}

/// Removes a datanode. A refusal says what would be lost, including some of the keys.
async fn forget(context: &CliContext, id: &str, force: bool) -> anyhow::Result<()> {
    let loss = context.api.call(GetDatanodeLoss { id: id.to_owned() }).await?;
    match context.api.call(ForgetDatanode { id: id.to_owned(), force }).await {
        Ok(response) => {
            let lost =
                if loss.containers == 0 { String::new() } else { format!(" {}", loss_text(&loss)) };
            context.done(&response, &format!("{id} is forgotten.{lost}"))
        }
        Err(refusal) if refusal.is_conflict() && loss.containers > 0 => {
            let message = format!("{refusal}\n{}", loss_text(&loss));
            Err(Refusal { message, ..refusal }.into())
        }
        Err(refusal) => Err(refusal.into()),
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
    let since = datanode.silent_ms.map(|ms| format!(" {}", span(ms))).unwrap_or_default();
    match datanode.liveness {
        LivenessInfo::Live => "live".to_owned(),
        LivenessInfo::Silent => format!("silent{since}"),
        LivenessInfo::Stale => format!("STALE{since}"),
        LivenessInfo::Dead => format!("DEAD{since}"),
        LivenessInfo::Unknown => "unknown".to_owned(),
    }
}

pub(super) fn list_text(all: &[DatanodeInfo]) -> String {
    let mut all: Vec<&DatanodeInfo> = all.iter().collect();
    all.sort_by(|a, b| (&a.node, a.datanode.id).cmp(&(&b.node, b.datanode.id)));

    let rows = all.iter().map(|datanode| {
        let disks = &datanode.disks;
        let failed = disks.iter().filter(|disk| disk.is_failed).count();
        let disk_count = match failed {
            0 => disks.len().to_string(),
            failed => format!("{}, {failed} FAILED", disks.len()),
        };
        vec![
            datanode.node.clone(),
            short(&datanode.datanode.id),
            datanode.rack.clone(),
            health(datanode),
            word(&datanode.operational),
            disk_count,
            size(disks.iter().map(|disk| disk.available_bytes).sum()),
            size(disks.iter().map(|disk| disk.capacity_bytes).sum()),
            datanode.containers.to_string(),
            datanode.containers_needing_it.to_string(),
        ]
    });

    table(
        &[
            "node",
            "id",
            "rack",
            "health",
            "state",
            ">disks",
            ">free",
            ">of",
            ">containers",
            ">needing it",
        ],
        rows,
    )
}

fn show_text(datanode: &DatanodeInfo, now_ms: UnixMs) -> String {
    let address = datanode
        .datanode
        .address
        .as_ref()
        .map_or_else(|| "in process".to_owned(), ToString::to_string);
    let mut lines = vec![
        ("node", datanode.node.clone()),
        ("id", datanode.datanode.id.to_string()),
        ("address", address),
        ("rack", datanode.rack.clone()),
        ("health", health(datanode)),
        ("state", word(&datanode.operational)),
    ];

    if let Some(until_ms) = datanode.maintenance_until_ms {
        lines.push(("maintenance ends", until(until_ms, now_ms)));
    }
    let needing = datanode.containers_needing_it;
    lines.push((
        "containers",
        format!("{}; {needing} would fall below their replicas without it", datanode.containers),
    ));

    let rows = datanode.disks.iter().map(|disk| {
        let health = match datanode.health {
            _ if disk.is_failed => "FAILED",
            _ if disk.figures.is_failing => "FAILING",
            Health::Stalled => "STALLED",
            Health::Slow => "SLOW",
            _ => "good",
        };
        vec![
            disk.path.clone(),
            health.to_owned(),
            size(disk.available_bytes),
            size(disk.capacity_bytes),
        ]
    });
    format!("{}\n{}", fields(&lines), table(&["disk", "health", ">free", ">of"], rows))
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;
    use wire::block::DatanodeAddress;
    use wire::ids::ContainerId;
    use wire::operator::CopyInfo;
    use wire::scm::DiskReport;

    use super::*;

    fn datanode() -> DatanodeInfo {
        let id = DatanodeId(Uuid::from_u128(0xd1 << 96));
        DatanodeInfo {
            datanode: DatanodeAddress { id, address: Some("d1:9002".parse().unwrap()) },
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
            "NODE  ID        RACK  HEALTH      STATE                       DISKS     FREE       \
             OF  CONTAINERS  NEEDING IT\nd1    000000d1  r1    DEAD 4 min  entering maintenance  \
             1, 1 FAILED  1.0 TiB  4.0 TiB        1200           3\n"
        );
    }

    #[test]
    fn a_whole_node_is_named_by_its_name_or_address() {
        let named = |node: &str| DatanodeInfo { node: node.to_owned(), ..datanode() };
        let mut all = [named("d1:/a"), named("d1:/b"), named("d10:/a")];
        all[2].datanode.address = None;
        let counts = ["d1", "d1:9002", "d10", "d1:/a"].map(|text| disks_of_node(&all, text).len());
        assert_eq!(counts, [2, 2, 1, 0]);
    }

    #[test]
    fn datanode_is_shown_with_its_disks() {
        assert_eq!(
            show_text(&datanode(), 3_600_000),
            "node              d1\nid                000000d1-0000-0000-0000-000000000000\n\
             address           d1:9002\nrack              r1\nhealth            DEAD 4 min\n\
             state             entering maintenance\nmaintenance ends  in 60 min\n\
             containers        1200; 3 would fall below their replicas without it\n\nDISK    \
             HEALTH     FREE       OF\n/disk1  FAILED  1.0 TiB  4.0 TiB\n"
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
            "d1 is decommissioning: 3 containers to be copied elsewhere, no copy under way; 1 \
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
            "d1 is decommissioning: 3 containers to be copied elsewhere, 1 copy under way; no \
             whole replica of 1 container can be reached"
        );

        assert!(missing_text(&leaving, None, &[]).ends_with("copied elsewhere"));
        leaving.containers_needing_it = 0;
        assert!(missing_text(&leaving, Some(&repair), &all).ends_with("is being closed"));
    }

    #[test]
    fn wait_outlives_a_change_of_leaders_and_no_refusal() {
        let error = |code: &str| Refusal::new(code, String::new());
        assert!(
            ["unavailable", "unreachable", "outcome_unknown"].map(error).iter().all(is_transient)
        );
        assert!(!["conflict", "not_found", "unauthenticated"].map(error).iter().any(is_transient));

        let mut gone = datanode();
        assert!(is_leaving_service(&gone));
        gone.operational = OperationalInfo::InService;
        assert!(!is_leaving_service(&gone), "called back by somebody else");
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

//! `ferrozone node`: lists, drains, replaces and removes the machines of a cluster.
//!
//! `replace` keeps no state. It derives its next step from the list of nodes, so it can be repeated
//! after an interruption:
//!
//! ```text
//!   wait until the new node has joined -> drain the old one -> wait until it is empty -> remove it
//! ```
//!
//! A dead node takes the same steps. Its data is then copied from the other replicas.
//!
//! Not here: single disks (`disk`).

use std::process::ExitCode;
use std::time::Duration;

use admin_api::{
    CreateJoinToken, DrainNode, ErrorResponse, GetDatanodeLoss, GetNode, GetNodes, NodeStatus,
    RemoveNode, ResumeNode, StartNodeMaintenance,
};
use clap::{Args, Subcommand};
use node::config::Span;
use tokio::time::Instant;
use wire::clock::{self, UnixMs};
use wire::cluster::node::{LivenessInfo, NodeInfo, NodeState, Role};
use wire::scm::{RawSpace, space_shares};

use super::disk::{
    self, damage_text, is_leaving_service, liveness_text, obstacle_text, with_losses,
};
use super::waiting::{Progress, WaitArgs, call_retrying};
use super::word;
use crate::api::CliContext;
use crate::connection::ConnectionArgs;
use crate::show::{count, fields, printable, short, size, table, until};

/// How long the token that `replace` prints is valid, in seconds.
const TOKEN_VALID_S: u64 = 3600;
/// How long a drain may be rejected after the new node has joined. Its disks register one by one.
const REGISTRATION_TIMEOUT: Duration = Duration::from_secs(20);

/// Arguments of `ferrozone node`.
#[derive(Debug, Args)]
pub(crate) struct NodeArgs {
    #[command(flatten)]
    connection: ConnectionArgs,
    #[command(subcommand)]
    command: NodeCommand,
}

#[derive(Debug, Subcommand)]
enum NodeCommand {
    /// List the nodes.
    List {
        /// Include removed nodes.
        #[arg(long)]
        all: bool,
    },
    /// Show a node and its disks.
    Show {
        /// The node's name, address or id.
        node: String,
    },
    /// Move all data and metadata off a node so that it can be removed.
    Drain {
        /// The node's name, address or id.
        node: String,
        /// Return the node to service.
        #[arg(long, conflicts_with_all = ["force", "wait", "wait_seconds"])]
        cancel: bool,
        /// Continue even if data would have too few replicas.
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        waiting: WaitArgs,
    },
    /// Replace a live or dead node with a new machine.
    ///
    /// If the command is interrupted, run it again.
    Replace {
        /// The name, address or id of the node to replace.
        old: String,
        /// The host name or node name of the new machine [default: that of the dead node].
        new: Option<String>,
        /// Wait at most this long, then exit with code 6.
        #[arg(long, value_name = "SECONDS")]
        wait_seconds: Option<u64>,
    },
    /// Remove a dead or drained node permanently. Its disks cannot rejoin.
    Remove {
        /// The node's name, address or id. If two nodes share a name, the one that is down.
        node: String,
        /// Continue even if data would be lost.
        #[arg(long)]
        force: bool,
    },
    /// Put a node into maintenance, so that its data is not rebuilt while it is down.
    Maintenance {
        /// The node's name, address or id.
        node: String,
        /// Duration, such as 30m, 2h or 1d [default: until --end].
        #[arg(long = "for", value_name = "SPAN")]
        duration: Option<Span>,
        /// Return the node to service.
        #[arg(long, conflicts_with_all = ["duration", "force", "wait", "wait_seconds"])]
        end: bool,
        /// Continue even if data or metadata would be unavailable without it.
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        waiting: WaitArgs,
    },
}

pub(crate) async fn run(NodeArgs { connection, command }: NodeArgs) -> anyhow::Result<ExitCode> {
    use NodeState::{Drained, Draining, EnteringMaintenance, Maintenance};
    let context = &CliContext::connect(&connection)?;
    match command {
        NodeCommand::List { all } => {
            let mut nodes = context.api.call(GetNodes {}).await?;
            nodes.retain(|it| all || !is_gone(it));
            context.print(&nodes, &list_text(&nodes))?;
        }
        NodeCommand::Show { node } => {
            context.show(GetNode { id: node }, |it| show_text(it, clock::now_ms())).await?;
        }
        NodeCommand::Drain { node, cancel: true, .. } => {
            resume(context, node, [Draining, Drained]).await?
        }
        NodeCommand::Drain { node, force, waiting, .. } => {
            let request = || DrainNode { id: node.clone(), force };
            let status = call_retrying(context, waiting.should_wait(), request).await;
            let status = status.map_err(|refusal| suggest_replace(refusal, &node))?;
            report(context, status, waiting, Goal::Empty).await?;
        }
        NodeCommand::Maintenance { node, end: true, .. } => {
            resume(context, node, [EnteringMaintenance, Maintenance]).await?;
        }
        NodeCommand::Maintenance { node, duration, force, waiting, .. } => {
            let until_ms = duration.map(|span| clock::now_ms().saturating_add(span.as_ms()));
            let request = || StartNodeMaintenance { id: node.clone(), until_ms, force };
            let status = call_retrying(context, waiting.should_wait(), request).await?;
            report(context, status, waiting, Goal::Maintenance).await?;
        }
        NodeCommand::Replace { old, new, wait_seconds } => {
            let progress = Progress::new(WaitArgs { wait: true, wait_seconds });
            replace(context, &old, new, progress).await?;
        }
        NodeCommand::Remove { node, force } => remove(context, &node, force).await?,
    }
    Ok(ExitCode::SUCCESS)
}

/// Returns whether a node's removal is complete.
fn is_gone(status: &NodeStatus) -> bool {
    status.node.state == NodeState::Removed && status.disks.is_empty()
}

/// Returns what identifies a node in the API even if another has its name.
fn id_of(node: &NodeInfo) -> String {
    node.id.map_or_else(|| node.name.clone(), |id| id.to_string())
}

fn suggest_replace(refusal: ErrorResponse, node: &str) -> ErrorResponse {
    if !refusal.is_conflict() || !refusal.message.contains("redundancy") {
        return refusal;
    }
    let message = format!("{refusal}. To replace this machine: ferrozone node replace {node} NEW");
    ErrorResponse { message, ..refusal }
}

/// Returns a node to service, if it is in one of these states.
async fn resume(context: &CliContext, id: String, states: [NodeState; 2]) -> anyhow::Result<()> {
    let before = context.api.call(GetNode { id }).await?;
    let name = printable(&before.node.name);
    if !states.contains(&before.node.state) && before.node.state != NodeState::InService {
        let message =
            format!("{name} is {}, so nothing was changed", state_word(before.node.state));
        return Err(ErrorResponse::conflict(message).into());
    }
    let after = context.api.call(ResumeNode { id: id_of(&before.node) }).await?;
    context.done(&after, &format!("{name} is in service."))
}

/// The state for which a command waits.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Goal {
    /// The node holds neither data nor metadata.
    Empty,
    Maintenance,
}

impl Goal {
    fn is_reached(self, status: &NodeStatus) -> bool {
        match self {
            Self::Empty => status.is_empty(),
            Self::Maintenance => {
                status.disks.is_empty() || status.node.state == NodeState::Maintenance
            }
        }
    }

    /// Returns whether the node is on its way. Another operator may have cancelled that.
    fn is_pursued(self, status: &NodeStatus) -> bool {
        match (self, status.node.state) {
            (Self::Empty, NodeState::InService) => status.disks.is_empty(),
            (Self::Empty, state) => matches!(state, NodeState::Draining | NodeState::Drained),
            (Self::Maintenance, state) => state == NodeState::EnteringMaintenance,
        }
    }
}

/// Waits if asked to, and then says whether the node may be switched off.
async fn report(
    context: &CliContext,
    mut status: NodeStatus,
    waiting: WaitArgs,
    goal: Goal,
) -> anyhow::Result<()> {
    if waiting.should_wait() {
        status = wait_for(context, status, goal, &mut Progress::new(waiting)).await?;
    }

    let name = printable(&status.node.name);
    let mut text = match (goal, goal.is_reached(&status)) {
        (Goal::Empty, true) => format!(
            "{name} is drained, and holds no data or metadata. Next: `ferrozone node remove {name}`."
        ),
        (Goal::Maintenance, true) if status.disks.is_empty() => {
            format!(
                "{name} stores no objects, so it needs no maintenance mode. It may be switched off."
            )
        }
        (Goal::Maintenance, true) => format!(
            "{name} is in maintenance: it may be switched off. Afterwards: `ferrozone node \
             maintenance {name} --end`."
        ),
        (_, false) => format!("{}. Leave it running until this is done.", remainder_text(&status)),
    };
    for disk in &status.disks {
        text.extend(damage_text(context, disk).await.map(|damage| format!(" {damage}.")));
    }
    context.done(&status, &text)
}

async fn wait_for(
    context: &CliContext,
    mut status: NodeStatus,
    goal: Goal,
    progress: &mut Progress,
) -> Result<NodeStatus, ErrorResponse> {
    while !goal.is_reached(&status) {
        if !goal.is_pursued(&status) {
            let (name, state) = (&status.node.name, state_word(status.node.state));
            return Err(ErrorResponse::conflict(format!("{name} is now {state}; stopped waiting")));
        }

        let mut lines = Vec::new();
        for disk in status.disks.iter().filter(|disk| is_leaving_service(disk)) {
            lines.push(obstacle_text(context, disk).await);
        }
        let message = if lines.is_empty() { remainder_text(&status) } else { lines.join("\n  ") };
        progress.pause(message).await?;
        status = progress.call(context, || GetNode { id: id_of(&status.node) }).await?;
    }
    Ok(status)
}

/// Says what still depends on a node that is being taken out of service.
fn remainder_text(status: &NodeStatus) -> String {
    let (name, state) = (printable(&status.node.name), status.node.state);
    if matches!(state, NodeState::Draining | NodeState::EnteringMaintenance) {
        let needing = status.disks.iter().map(|disk| disk.containers_needing_it).sum();
        return format!(
            "{name} is {}: {} to be copied elsewhere",
            state_word(state),
            count(needing, "container")
        );
    }

    let Some(groups) = &status.groups else {
        return format!(
            "it is unknown whether {name} holds metadata, because a group is not responding"
        );
    };
    let mut text = format!("{name} still has a voter of {}", groups.join(", "));
    // SCM's voter always moves. An OM group whose nodes were chosen needs a free one.
    if let Some(group) = groups.iter().find(|group| *group != "scm").filter(|_| groups.len() == 1) {
        let id = group.strip_prefix("om").filter(|id| !id.is_empty()).unwrap_or("0");
        text += &format!(
            ". If that does not move automatically: `ferrozone admin om-group move {id} --nodes A,B,C`"
        );
    }
    text
}

async fn remove(context: &CliContext, node: &str, force: bool) -> anyhow::Result<()> {
    let mut candidates = context.api.call(GetNodes {}).await?;
    candidates.retain(|it| it.node.is_named(node));
    if let Some(gone) = candidates.first().filter(|_| candidates.iter().all(is_gone)) {
        return context.done(gone, &format!("{} was removed already.", printable(node)));
    }

    let mut losses = Vec::new();
    for disk in candidates.iter().filter(|it| !it.node.is_live()).flat_map(|it| &it.disks) {
        losses.push(context.api.call(GetDatanodeLoss { id: disk.datanode.id.to_string() }).await?);
    }
    let outcome = context.api.call(RemoveNode { id: node.to_owned(), force }).await;
    let (removed, lost) = with_losses(outcome, &losses)?;
    context.done(&removed, &format!("{}{lost}", removed_text(&removed.node, !lost.is_empty())))
}

fn removed_text(node: &NodeInfo, has_only_copy: bool) -> String {
    let stops = if node.liveness == LivenessInfo::Live { ", and stops now" } else { "" };
    let keep = if has_only_copy { " Keep them: they have the only copy of some data." } else { "" };
    format!(
        "{} is removed{stops}. Its disks still have the cluster's keys, which `ferrozone cluster \
         rotate-key` revokes.{keep}",
        printable(&node.name)
    )
}

async fn replace(
    context: &CliContext,
    old: &str,
    new: Option<String>,
    mut progress: Progress,
) -> anyhow::Result<()> {
    let all = call_retrying(context, true, || GetNodes {}).await?;
    if let Some(done) = find_replaced(&all, old).filter(|_| new.as_ref().is_none_or(|it| it == old))
    {
        let name = printable(old);
        let text = format!(
            "Nothing was changed: {name} is running, and the former {name} is removed. To replace \
             the running node, run `ferrozone node replace {name} NEW`."
        );
        return context.done(done, &text);
    }

    let old = find_old(all, old, new.as_deref())?;
    let (id, name) = (id_of(&old.node), printable(&old.node.name));
    let new = new.unwrap_or_else(|| old.node.name.clone());
    let successor = await_successor(context, &old, &new, &mut progress).await?;

    if old.node.state != NodeState::Removed {
        let deadline = Instant::now() + REGISTRATION_TIMEOUT;
        let draining = loop {
            match progress.call(context, || DrainNode { id: id.clone(), force: false }).await {
                Err(refusal) if refusal.is_conflict() && Instant::now() < deadline => {
                    progress.pause(format!("waiting for the disks of {}", printable(&new))).await?;
                }
                outcome => break outcome?,
            }
        };
        wait_for(context, draining, Goal::Empty, &mut progress).await?;
    }

    let removed = progress.call(context, || RemoveNode { id: id.clone(), force: false }).await?;
    let text = format!(
        "{} has replaced {name}.\n{}",
        printable(&successor.name),
        removed_text(&removed.node, false)
    );
    context.done(&removed, &text)
}

/// Returns the removed node of a replacement under the same name that is complete.
fn find_replaced<'a>(all: &'a [NodeStatus], name: &str) -> Option<&'a NodeStatus> {
    let (gone, present): (Vec<_>, Vec<_>) =
        all.iter().filter(|it| it.node.name == name).partition(|it| is_gone(it));
    let is_complete = matches!(present[..], [successor] if successor.node.is_live());
    gone.into_iter().max_by_key(|it| it.node.joined_ms).filter(|_| is_complete)
}

/// Returns the node to replace. If a dead node and its successor have that name, it is the dead one.
fn find_old(
    mut all: Vec<NodeStatus>,
    old: &str,
    new: Option<&str>,
) -> Result<NodeStatus, ErrorResponse> {
    all.retain(|it| it.node.is_named(old));
    let rank = |it: &NodeStatus| (it.node.name == old, !is_gone(it), !it.node.is_live());
    let best = all.iter().map(rank).max();
    all.retain(|it| Some(rank(it)) == best);

    let found = all
        .pop()
        .ok_or_else(|| ErrorResponse::new("not_found", format!("there is no node {old}")))?;
    let name = &found.node.name;
    let obstacle = if !all.is_empty() && !is_gone(&found) {
        format!("{old} matches several nodes. Specify its id, which `ferrozone node list` shows")
    } else if found.node.id.is_none() {
        format!("{name} is a single server. Restart it with --advertise, so that others can join")
    } else if found.node.is_live() && new.is_none_or(|new| new == name) {
        format!(
            "{name} is running, so its successor needs another name: ferrozone node replace {name} NEW"
        )
    } else {
        return Ok(found);
    };
    Err(ErrorResponse::conflict(obstacle))
}

/// Waits until the new machine is a running member that can take over from the old node.
async fn await_successor(
    context: &CliContext,
    old: &NodeStatus,
    new: &str,
    progress: &mut Progress,
) -> anyhow::Result<NodeInfo> {
    let mut is_explained = false;
    loop {
        let mut all = progress.call(context, || GetNodes {}).await?;
        all.retain(|it| it.node.id != old.node.id && it.node.is_named(new) && !is_gone(it));
        let Some(NodeStatus { node, disks, .. }) = all.iter().find(|it| it.node.is_live()) else {
            if !std::mem::replace(&mut is_explained, true) && all.is_empty() {
                explain_join(context, &old.node, new).await;
            }
            progress.pause(format!("waiting for {} to join", printable(new))).await?;
            continue;
        };

        // The arguments may be swapped, and then the cluster would lose its new machine.
        if node.joined_ms < old.node.joined_ms {
            let name = &old.node.name;
            let message = format!(
                "{new} was in the cluster before {name}, so it is not its successor. To remove \
                 {name} without a successor, run `ferrozone node drain {name}` and `ferrozone \
                 node remove {name}`"
            );
            return Err(ErrorResponse::conflict(message).into());
        }

        let is_essential = |role: &&Role| matches!(role, Role::Om | Role::Datanode | Role::Gateway);
        let mut needed = old.node.roles.iter().filter(is_essential);
        if let Some(role) = needed.find(|role| !node.roles.contains(role)) {
            let (name, role) = (&old.node.name, role.name());
            let message = format!(
                "{new} lacks the role {role} of {name}. Add it to node.roles, or use `ferrozone \
                 node drain {name}` to remove it without a successor"
            );
            return Err(ErrorResponse::conflict(message).into());
        }
        if node.state != NodeState::InService {
            return Err(
                ErrorResponse::conflict(format!("{new} is {}", state_word(node.state))).into()
            );
        }
        if old.disks.is_empty() || disks.iter().any(|disk| disk.liveness == LivenessInfo::Live) {
            return Ok(node.clone());
        }
        progress.pause(format!("waiting for the disks of {}", printable(new))).await?;
    }
}

/// Prints the command that the new machine must run.
async fn explain_join(context: &CliContext, old: &NodeInfo, new: &str) {
    // A successor with the old name is expected on the same host.
    let old_address = old.address.as_ref().filter(|_| new == old.name);
    let address = old_address.map_or(new, |address| address.as_str());
    let (token, note) = match context.api.call(CreateJoinToken { valid_s: TOKEN_VALID_S }).await {
        Ok(created) => {
            (created.token.0, "For an hour, this token gives full access to the store.".to_owned())
        }
        Err(error) => {
            ("TOKEN".to_owned(), format!("Get TOKEN from `ferrozone cluster token` ({error})."))
        }
    };
    eprintln!(
        "Run this on the new machine, with its empty directories in place of DISKS:\n\n  ferrozone \
         server DISKS --join {token} --advertise {}\n\n{note}",
        printable(address)
    );
}

fn state_word(state: NodeState) -> String {
    if state == NodeState::Maintenance { "in maintenance".to_owned() } else { word(&state) }
}

fn roles_text(node: &NodeInfo) -> String {
    match node.roles.len() {
        0 => "-".to_owned(),
        count if count == Role::ALL.len() => "all".to_owned(),
        _ => Vec::from_iter(node.roles.iter().map(|role| role.name())).join(","),
    }
}

fn or_dash(value: Option<impl ToString>) -> String {
    value.map_or("-".to_owned(), |value| value.to_string())
}

fn list_text(nodes: &[NodeStatus]) -> String {
    let rows = nodes.iter().map(|NodeStatus { node, disks, .. }| {
        let reports = disks.iter().flat_map(|disk| &disk.disks).collect();
        let space: RawSpace = space_shares(reports).sum();
        vec![
            node.name.clone(),
            or_dash(node.id.as_ref().map(short)),
            or_dash(node.address.as_ref()),
            liveness_text(node.liveness, node.silent_ms),
            state_word(node.state),
            roles_text(node),
            node.version.clone(),
            disks.len().to_string(),
            size(space.available_bytes),
            size(space.capacity_bytes),
        ]
    });
    let header = [
        "name", "id", "address", "health", "state", "roles", "version", ">disks", ">free", ">size",
    ];
    table(&header, rows)
}

fn show_text(NodeStatus { node, disks, groups }: &NodeStatus, now_ms: UnixMs) -> String {
    let voters = match groups {
        None => "unknown".to_owned(),
        Some(groups) if groups.is_empty() => "none".to_owned(),
        Some(groups) => groups.join(", "),
    };
    let mut lines = vec![
        ("name", node.name.clone()),
        ("id", or_dash(node.id)),
        ("address", or_dash(node.address.as_ref())),
        ("roles", roles_text(node)),
        ("version", node.version.clone()),
        ("health", liveness_text(node.liveness, node.silent_ms)),
        ("state", state_word(node.state)),
        ("voters", voters),
    ];
    let end_ms = disks.iter().filter_map(|disk| disk.maintenance_until_ms).min();
    lines.extend(end_ms.map(|end_ms| ("maintenance ends", until(end_ms, now_ms))));

    match disks.is_empty() {
        true => fields(&lines),
        false => format!("{}\n{}", fields(&lines), disk::list_text(disks)),
    }
}

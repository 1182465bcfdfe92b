//! `ferrozone admin om | scm`: state and members of the two replicated services.

use std::path::PathBuf;
use std::time::Duration;

use admin_api::{ErrorResponse, GetGroup, GetOmGroups, RemoveMember, Service, TransferLeadership};
use anyhow::Context;
use clap::{Args, Subcommand, ValueEnum};
use serde_json::json;
use wire::clock::{self, UnixMs};
use wire::cluster::group::{GroupInfo, Member, MemberInfo};
use wire::ids::OmGroupId;
use wire::names::BucketName;
use wire::om::operator::{GetOmOverview, OmOverview};
use wire::om::{ConfirmTime, SetDefaultReplication};
use wire::scm::operator::{GetScmOverview, ScmOverview};
use wire::storage::block::Replication;

use super::word;
use crate::address::parse_bucket;
use crate::api::CliContext;
use crate::output::usage;
use crate::show::{ago, count, fields, replicas, size, table, time};

/// How long to wait for a new leader to answer. The other members find it within this.
const LEADER_TIMEOUT: Duration = Duration::from_secs(5);
/// Time between two checks meanwhile.
const POLL_INTERVAL: Duration = Duration::from_millis(300);

#[derive(Debug, Subcommand)]
pub(super) enum GroupCommand {
    /// Show the service's state and members.
    Show,
    /// Show the Raft group: members, leader and log indexes.
    Members,
    /// Remove a member. Its Raft id is never reused.
    RemovePeer {
        /// The member's node name or Raft id.
        peer: String,
        /// Continue even if this reduces fault tolerance or loses the quorum. The last voter is
        /// never removed.
        #[arg(long)]
        force: bool,
    },
    /// Back up only this service's metadata. `ferrozone admin backup` includes both.
    Backup {
        /// File to create. It must not exist.
        file: PathBuf,
    },
    /// Transfer leadership to another voter.
    TransferLeader {
        /// The voter's node name or Raft id [default: the most up-to-date voter].
        #[arg(long)]
        to: Option<String>,
    },
}

#[derive(Debug, Args)]
pub(super) struct OmArgs {
    /// The OM group, if there are several [default: 0].
    #[arg(long, global = true, value_name = "N", value_parser = super::om_group::parse_id)]
    group: Option<OmGroupId>,
    #[command(subcommand)]
    command: OmCommand,
}

#[derive(Debug, Subcommand)]
pub(super) enum OmCommand {
    #[command(flatten)]
    Group(GroupCommand),
    /// Confirm that the OM leader's clock is correct after it has jumped.
    ///
    /// Until then, retention periods follow the elapsed time instead of the clock. `ferrozone
    /// status` reports when this is needed.
    ConfirmTime,
    /// Set the number of replicas of new objects, for the cluster or for one bucket.
    SetReplication {
        /// Number of replicas.
        #[arg(value_enum)]
        replication: ReplicationArg,
        /// Set it for this bucket, overriding the cluster's default.
        #[arg(long, value_name = "s3://BUCKET", value_parser = parse_bucket)]
        bucket: Option<BucketName>,
    },
}

/// The number of datanodes that store a key.
#[derive(Debug, Clone, Copy, ValueEnum)]
pub(super) enum ReplicationArg {
    /// One replica.
    One,
    /// Three replicas.
    Three,
    /// The cluster's default (only for a bucket).
    Default,
}

pub(super) async fn run_om(context: &CliContext, args: OmArgs) -> anyhow::Result<()> {
    let id = args.group.unwrap_or_default();
    let (replication, bucket) = match args.command {
        OmCommand::Group(GroupCommand::Show) if args.group.is_some() => {
            return show_om_group(context, id).await;
        }
        OmCommand::Group(command) => return run(context, Service::Om(id), command).await,
        _ if args.group.is_some() => {
            return Err(usage("this command applies to all OM groups: omit --group"));
        }
        OmCommand::ConfirmTime => return confirm_time(context).await,
        OmCommand::SetReplication { replication, bucket } => (replication, bucket),
    };

    let requested = match replication {
        ReplicationArg::One => Some(Replication::One),
        ReplicationArg::Three => Some(Replication::Three),
        ReplicationArg::Default => None,
    };
    if requested.is_none() && bucket.is_none() {
        return Err(usage("`default` applies to a bucket: specify it with --bucket"));
    }

    context
        .api
        .call(SetDefaultReplication { bucket: bucket.clone(), replication: requested })
        .await?;

    let of = bucket.map_or_else(String::new, |bucket| format!(" of bucket {bucket}"));
    let on = match requested {
        Some(requested) => format!("on {}", replicas(requested)),
        None => "as the cluster's default specifies".to_owned(),
    };
    let existing = match requested {
        Some(Replication::Three) if of.is_empty() => {
            "Objects that were written with a default of one replica are copied in the background."
        }
        Some(Replication::One) => "Existing objects are unchanged.",
        _ => "Existing objects keep their replicas, or gain those that they lack.",
    };
    context.done(&(), &format!("New objects{of} are stored {on}. {existing}"))
}

/// Hands leadership to another voter, and waits until the new leader answers.
async fn transfer(
    context: &CliContext,
    service: Service,
    raft_id: Option<u64>,
) -> anyhow::Result<()> {
    context.api.call(TransferLeadership { group: service, raft_id }).await?;

    let began = tokio::time::Instant::now();
    while began.elapsed() < LEADER_TIMEOUT {
        let group = context.api.call(GetGroup { group: service }).await?;
        // Only the leader knows how far the others are, and a new one needs a moment to learn it.
        let is_from_leader = group.leader == Some(group.raft_id)
            && group
                .members
                .iter()
                .any(|info| info.is_leader && info.member.raft_id == group.raft_id);
        if is_from_leader && raft_id.is_none_or(|raft_id| group.raft_id == raft_id) {
            break;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

async fn confirm_time(context: &CliContext) -> anyhow::Result<()> {
    let confirmed = context.api.call(ConfirmTime {}).await?;
    let text = format!(
        "Modification times and the expiry of object locks follow the clock of OM's leader. It \
         says {}.",
        time(confirmed.now_ms)
    );
    context.done(&confirmed, &text)
}

pub(super) async fn run(
    context: &CliContext,
    service: Service,
    command: GroupCommand,
) -> anyhow::Result<()> {
    match command {
        GroupCommand::Show => show(context, service).await,
        GroupCommand::Members => show_members(context, service).await,
        GroupCommand::RemovePeer { peer, force } => {
            let group = context.api.call(GetGroup { group: service }).await?;
            let raft_id = find(&group, &peer)?.member.raft_id;
            context.api.call(RemoveMember { group: service, raft_id, force }).await?;
            show_members(context, service).await
        }
        GroupCommand::Backup { file } => {
            let length = super::backup::save(&context.api, service, &file).await?;
            let output = json!({ "file": file, "bytes": length });
            context.done(
                &output,
                &format!("{} of {} are in {}.", size(length), service.name(), file.display()),
            )
        }
        GroupCommand::TransferLeader { to } => {
            let raft_id = match to {
                Some(to) => Some(
                    find(&context.api.call(GetGroup { group: service }).await?, &to)?
                        .member
                        .raft_id,
                ),
                None => None,
            };
            transfer(context, service, raft_id).await?;
            show_members(context, service).await
        }
    }
}

async fn show_members(context: &CliContext, service: Service) -> anyhow::Result<()> {
    context.show(GetGroup { group: service }, group_text).await
}

async fn show(context: &CliContext, service: Service) -> anyhow::Result<()> {
    let (text, overview) = match service {
        Service::Om(_) => {
            let om = context.api.call(GetOmOverview {}).await?;
            (om_text(&om, clock::now_ms()), json!(om))
        }
        Service::Scm => {
            let scm = context.api.call(GetScmOverview {}).await?;
            (scm_text(&scm), json!(scm))
        }
    };
    let group = context.api.call(GetGroup { group: service }).await?;

    let text = format!("{text}\n{}", group_text(&group));
    context.print(&json!({ "overview": overview, "group": group }), &text)
}

/// Shows the contents of one OM group, where [`show`] has the sum of all.
async fn show_om_group(context: &CliContext, id: OmGroupId) -> anyhow::Result<()> {
    let group = context.api.call(GetGroup { group: Service::Om(id) }).await?;
    let all = context.api.call(GetOmGroups::default()).await?;
    let om = all.into_iter().find(|it| it.id == id).and_then(|it| it.overview);
    let om = om.ok_or_else(|| {
        ErrorResponse::new("unavailable", format!("OM group {id} is not responding"))
    })?;

    let text = format!("{}\n{}", om_text(&om, clock::now_ms()), group_text(&group));
    context.print(&json!({ "overview": om, "group": group }), &text)
}

/// Returns a member's name for people. A single server has no node name in its group.
pub(super) fn member_name(member: &Member) -> String {
    if member.node.is_empty() { format!("replica {}", member.raft_id) } else { member.node.clone() }
}

/// Finds a member by its node's name or its raft id.
pub(super) fn find<'a>(group: &'a GroupInfo, peer: &str) -> anyhow::Result<&'a MemberInfo> {
    let named: Vec<&MemberInfo> = group
        .members
        .iter()
        .filter(|member| member.member.node == peer || member.member.is_on(peer))
        .collect();
    if let [member] = named.as_slice() {
        return Ok(member);
    }

    let by_id = peer.parse().ok().and_then(|raft_id: u64| {
        group.members.iter().find(|member| member.member.raft_id == raft_id)
    });
    by_id.with_context(|| {
        let known: Vec<String> = group
            .members
            .iter()
            .map(|member| format!("{} ({})", member_name(&member.member), member.member.raft_id))
            .collect();
        format!("{} has no unique member {peer:?}; it has {}", group.group, known.join(", "))
    })
}

fn om_text(om: &OmOverview, now_ms: UnixMs) -> String {
    let backlog = match om.deletion_oldest_ms {
        Some(oldest_ms) => {
            format!(
                "{}, the oldest freed {}",
                count(om.deletion_backlog, "block"),
                ago(oldest_ms, now_ms)
            )
        }
        None => count(om.deletion_backlog, "block"),
    };

    fields(&[
        ("volumes", om.volumes.to_string()),
        ("buckets", om.buckets.to_string()),
        ("objects", format!("{}, {}", om.keys, size(om.bytes))),
        ("replication", replicas(om.default_replication)),
        ("sessions", format!("{} of gateways, {}", om.sessions, count(om.loans, "loan"))),
        ("uploads", om.uploads.to_string()),
        ("deletion", backlog),
        ("work", count(om.work_backlog, "item")),
    ])
}

fn scm_text(scm: &ScmOverview) -> String {
    let mut lines = vec![
        (
            "containers",
            format!(
                "{} open, {} closing, {} closed, {} deleting",
                scm.open, scm.closing, scm.closed, scm.deleting
            ),
        ),
        ("leases", scm.leases.to_string()),
        ("deletions", format!("{} pending", scm.deletions_pending)),
    ];
    match &scm.remedy {
        Some(remedy) => lines.push(("writes fail", remedy.clone())),
        None => lines.extend(scm.awaiting.iter().map(|awaited| ("writes wait", awaited.clone()))),
    }
    fields(&lines)
}

/// Shows how far each member is, then the numbers of the group itself.
pub(super) fn group_text(group: &GroupInfo) -> String {
    let behind = |index: u64| match group.log_last_index.saturating_sub(index) {
        0 => "-".to_owned(),
        entries => entries.to_string(),
    };

    let rows = group.members.iter().map(|member| {
        let health = match (member.is_leader, member.is_active) {
            (true, _) => "leads",
            (_, Some(true)) if member.is_behind => "BEHIND",
            (_, Some(true)) => "follows",
            (_, Some(false)) => "SILENT",
            (_, None) => "?",
        };
        vec![
            member.member.raft_id.to_string(),
            member_name(&member.member),
            member.member.address.to_string(),
            word(&member.role),
            health.to_owned(),
            member.match_index.map_or_else(|| "?".to_owned(), behind),
        ]
    });

    let members = table(&[">raft id", "node", "address", "role", "health", ">behind"], rows);
    format!(
        "{members}{} at term {}, {}; log {} to {}\n",
        group.group,
        group.term,
        format_args!("committed {}, applied {}", group.commit_index, group.applied_index),
        group.log_first_index,
        group.log_last_index
    )
}

#[cfg(test)]
mod tests {
    use super::super::status_details::tests::group_info;
    use super::*;

    #[test]
    fn members_are_shown_with_how_far_each_is() {
        assert_eq!(
            group_text(&group_info("om")),
            "RAFT ID  NODE  ADDRESS  ROLE     HEALTH   BEHIND\n\
             \x20     1  m1    m1:9002  voter    follows       -\n\
             \x20     2  m2    m2:9002  voter    leads         -\n\
             \x20     3  m3    m3:9002  learner  SILENT        1\n\
             om at term 4, committed 98, applied 98; log 1 to 98\n"
        );
    }

    #[test]
    fn member_is_found_by_name_or_number() {
        let group = group_info("om");
        assert_eq!(find(&group, "m3").unwrap().member.raft_id, 3);
        assert_eq!(find(&group, "1").unwrap().member.node, "m1");
        let error = find(&group, "m9").unwrap_err().to_string();
        assert_eq!(error, "om has no unique member \"m9\"; it has m1 (1), m2 (2), m3 (3)");
    }

    #[test]
    fn services_are_shown_at_a_glance() {
        let om = OmOverview {
            lifecycle_pass_ms: None,
            abandoned_uploads: Default::default(),
            volumes: 1,
            buckets: 2,
            keys: 3,
            bytes: 5 << 30,
            sessions: 1,
            loans: 1,
            uploads: 0,
            deletion_backlog: 4,
            deletion_oldest_ms: Some(1000),
            work_backlog: 0,
            default_replication: Replication::Three,
            delete_grace_ms: Some(3_600_000),
            deletion_bytes: 0,
            deletion_newest_ms: None,
            upload_bytes: 0,
            snapshot_bytes: 0,
            is_clock_held: false,
            clock: Default::default(),
            gateways: Vec::new(),
        };
        assert_eq!(
            om_text(&om, 61_000),
            "volumes      1\nbuckets      2\nobjects      3, 5.0 GiB\nreplication  3 datanodes\n\
             sessions     1 of gateways, 1 loan\nuploads      0\ndeletion     4 blocks, the \
             oldest freed 60 s ago\nwork         0 items\n"
        );

        let scm = ScmOverview {
            open: 1,
            closing: 0,
            closed: 2,
            deleting: 0,
            leases: 1,
            deletions_pending: 0,
            awaiting: vec!["three datanodes; one is live".to_owned()],
            awaiting_types: vec![Replication::Three],
            remedy: None,
            rebuild_after_ms: 600_000,
            without_room: Vec::new(),
            failure_domain: Default::default(),
        };
        assert!(scm_text(&scm).ends_with("writes wait  three datanodes; one is live\n"));
    }
}

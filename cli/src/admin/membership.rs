//! Adds a member to a Raft group of a cluster from files, and hands leadership over.
//!
//! A node that waits becomes a learner, catches up, and then votes. Every step first checks whether
//! it is already done, so that an interrupted command can simply be repeated.
//!
//! Not here: joint consensus, catching up (the crate `consensus`).

use std::path::{Path, PathBuf};
use std::time::Duration;

use admin_api::{AddMember, GetGroup, PromoteMember, Refusal, Service, TransferLeadership};
use anyhow::{Context, bail};
use clap::Args;
use node::config::{Config, Group, Span};
use node::identity::ClusterIdentity;
use wire::group::{GroupInfo, Member, MemberInfo, MemberRole};

use super::CliContext;

/// Time between two checks of a replica that catches up.
const POLL_INTERVAL: Duration = Duration::from_millis(300);
/// How long to wait for a new leader to answer. The other members find it within this.
const LEADER_TIMEOUT: Duration = Duration::from_secs(5);
/// A replica counts as caught up when it is at most this many entries behind, because new entries
/// keep coming.
const LAG_ENTRIES_MAX: u64 = 100;

/// Which node to add.
#[derive(Debug, Args)]
pub(super) struct NewPeerArgs {
    /// The new node's configuration, in which `join` is set.
    #[arg(value_name = "NODE_TOML")]
    node: PathBuf,
}

/// How long to wait for a replica.
#[derive(Debug, Clone, Args)]
pub(super) struct CatchUpArgs {
    /// How long a replica may take to catch up. Repeat the command to go on waiting.
    #[arg(long, default_value = "10m", value_parser = span)]
    pub(super) timeout: Duration,
}

fn span(text: &str) -> Result<Duration, String> {
    text.parse::<Span>().map(|span| span.0)
}

impl NewPeerArgs {
    /// Returns the replica that the node is waiting to become.
    pub(super) fn member(&self, context: &CliContext, service: Service) -> anyhow::Result<Member> {
        let name = service.name();
        waiting_member(context, &self.node, service)?.with_context(|| {
            format!("{} has no role {name}: nothing to add to {name}'s group", self.node.display())
        })
    }
}

/// Returns the replica that a configured node is waiting to become. `None` if it has no role of
/// this service.
fn waiting_member(
    context: &CliContext,
    file: &Path,
    service: Service,
) -> anyhow::Result<Option<Member>> {
    let config = Config::load(Some(file), std::iter::empty())?;
    let cluster = ClusterIdentity::load(&config.cluster_file())?;
    if let Some(own) = context.api.cluster().filter(|own| *own != cluster.id) {
        bail!(
            "{} is of cluster {}, the members are of cluster {}: give it their cluster.json",
            file.display(),
            cluster.id,
            own
        );
    }

    let group = match service {
        Service::Om(id) => Group::Om(id),
        Service::Scm => Group::Scm,
    };
    let Some(membership) = config.membership(group)? else { return Ok(None) };
    if !membership.is_joining {
        bail!(
            "{} is one of the first voters, which are members from the beginning; a node that is \
             to be added needs om.join and scm.join",
            config.node.name
        );
    }
    Ok(Some(membership.member))
}

/// Adds a replica and waits until it votes.
pub(super) async fn add(
    context: &CliContext,
    service: Service,
    member: &Member,
    catch_up: &CatchUpArgs,
) -> anyhow::Result<()> {
    let group = context.api.call(GetGroup { group: service }).await?;
    if member_info(&group, member)?.is_none() {
        context.api.call(AddMember { group: service, member: member.clone() }).await?;
        print_progress(service, member, "added as a learner");
    }

    // Wait until the learner has caught up, then promote it.
    let began = tokio::time::Instant::now();
    let mut last_message = String::new();
    loop {
        let group = context.api.call(GetGroup { group: service }).await?;
        let member_info = member_info(&group, member)?;
        let progress = match member_info {
            Some(MemberInfo { role: MemberRole::Voter, .. }) => {
                print_progress(service, member, "votes");
                return Ok(());
            }
            Some(info) => progress(&group, info),
            None => CatchUpState::Unavailable("not a member yet".to_owned()),
        };

        let promote = PromoteMember { group: service, raft_id: member.raft_id };
        match progress {
            CatchUpState::Ready => match context.api.call(promote).await {
                Ok(_) => continue,
                // It was a moment too early, or another change is under way.
                Err(error) if error.is_conflict() => {}
                Err(error) => return Err(error.into()),
            },
            CatchUpState::Unavailable(status) | CatchUpState::Behind(status)
                if status != last_message =>
            {
                print_progress(service, member, &status);
                last_message = status;
            }
            CatchUpState::Unavailable(_) | CatchUpState::Behind(_) => {}
        }

        if began.elapsed() >= catch_up.timeout {
            let message = format!(
                "{}: {} (raft id {}) did not catch up within {} s and stays a learner \
                 ({last_message}). Is its server running? Look at its log, then give the command \
                 again",
                service.name(),
                member.node,
                member.raft_id,
                catch_up.timeout.as_secs()
            );
            return Err(Refusal::new("unavailable", message).into());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Finds the member in the group. It is an error if its raft id belongs to another incarnation.
fn member_info<'a>(
    group: &'a GroupInfo,
    member: &Member,
) -> Result<Option<&'a MemberInfo>, Refusal> {
    let found = group.members.iter().find(|info| info.member.raft_id == member.raft_id);
    if found.is_some_and(|info| info.member.incarnation != member.incarnation) {
        return Err(Refusal::conflict(format!(
            "{} has another member with raft id {}: give the node one that was never used",
            group.group, member.raft_id
        )));
    }
    Ok(found)
}

enum CatchUpState {
    Unavailable(String),
    Behind(String),
    Ready,
}

fn progress(group: &GroupInfo, info: &MemberInfo) -> CatchUpState {
    match (info.is_active, info.match_index) {
        (Some(true), Some(matched)) if matched + LAG_ENTRIES_MAX >= group.log_last_index => {
            CatchUpState::Ready
        }
        (Some(true), Some(matched)) => {
            CatchUpState::Behind(format!("catches up: entry {matched} of {}", group.log_last_index))
        }
        (Some(false), _) => {
            CatchUpState::Unavailable("is waited for: its server must run".to_owned())
        }
        _ => CatchUpState::Unavailable("nobody leads at the moment".to_owned()),
    }
}

/// Prints progress on standard error, because standard output is for the answer.
fn print_progress(service: Service, member: &Member, what: &str) {
    eprintln!("{}: {} (raft id {}): {what}", service.name(), member.node, member.raft_id);
}

/// Hands leadership to another voter, and waits until the new leader answers.
pub(super) async fn transfer(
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

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::super::status::tests::group_info;
    use super::*;

    #[test]
    fn replica_is_ready_when_it_is_near_and_answers() {
        let mut group = group_info("om");
        group.log_last_index = 5000;
        let mut info = group.members[0].clone();
        assert!(matches!(
            progress(&group, &info),
            CatchUpState::Behind(status) if status == "catches up: entry 99 of 5000"
        ));

        info.match_index = Some(4950);
        assert!(matches!(progress(&group, &info), CatchUpState::Ready));

        info.is_active = Some(false);
        assert!(matches!(
            progress(&group, &info),
            CatchUpState::Unavailable(status) if status.contains("must run")
        ));

        (info.is_active, info.match_index) = (None, None);
        assert!(matches!(progress(&group, &info), CatchUpState::Unavailable(_)));
    }

    #[test]
    fn another_life_under_a_raft_id_is_refused() {
        let group = group_info("om");
        let mut member = group.members[0].member.clone();
        assert!(member_info(&group, &member).unwrap().is_some());

        member.incarnation = Uuid::from_u128(99);
        let error = member_info(&group, &member).unwrap_err();
        assert!(error.is_conflict() && error.to_string().contains("raft id 1"), "{error}");

        member.raft_id = 9;
        assert!(member_info(&group, &member).unwrap().is_none());
    }
}

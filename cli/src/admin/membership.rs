//! Adds, replaces and removes members of the Raft groups, and reports progress until the change is
//! complete.
//!
//! ```text
//!   add:      refused without the file of a node that waits -> learner -> catches up -> voter
//!   replace:  add in both groups -> remove the lost one from both
//! ```
//!
//! Every step first checks whether it is already done, so that an interrupted command can simply be
//! repeated.
//!
//! Invariants:
//! * A lost member is removed only after its successor votes, so that the group never gets smaller
//!   than necessary.
//! * The final decision is the leader's: it refuses a change that would cost the group its
//!   majority.
//!
//! Not here: joint consensus, catching up (the crate `consensus`).

use std::path::{Path, PathBuf};
use std::time::Duration;

use admin_api::{
    AddMember, GetGroup, PromoteMember, Refusal, RemoveMember, Service, TransferLeadership,
};
use anyhow::{Context, bail};
use clap::Args;
use node::config::{Config, Group, Span};
use node::identity::Cluster;
use serde_json::json;
use wire::group::{GroupInfo, Member, MemberInfo, MemberRole};

use super::Screen;
use super::group::group_text;

/// Time between two checks of a replica that catches up.
const LOOK_INTERVAL: Duration = Duration::from_millis(300);
/// How long to wait for a new leader to answer. The other members find it within this.
const LEADER_PATIENCE: Duration = Duration::from_secs(5);
/// A replica counts as caught up when it is at most this many entries behind, because new entries
/// keep coming.
const BEHIND_MAX: u64 = 100;

/// Which node to add.
#[derive(Debug, Args)]
pub(super) struct NewPeer {
    /// The new node's configuration, as `ferrozone cluster add-node` made it.
    #[arg(value_name = "NODE_TOML")]
    node: PathBuf,
}

/// How long to wait for a replica.
#[derive(Debug, Clone, Args)]
pub(super) struct Patience {
    /// How long a replica may take to catch up. Repeat the command to go on waiting.
    #[arg(long, default_value = "10m", value_parser = span)]
    timeout: Duration,
}

fn span(text: &str) -> Result<Duration, String> {
    text.parse::<Span>().map(|span| span.0)
}

impl NewPeer {
    /// Returns the replica that the node is waiting to become.
    pub(super) fn member(&self, screen: &Screen, service: Service) -> anyhow::Result<Member> {
        let name = service.name();
        waiting_member(screen, &self.node, service)?.with_context(|| {
            format!("{} has no role {name}: nothing to add to {name}'s group", self.node.display())
        })
    }
}

/// Returns the replica that a configured node is waiting to become. `None` if it has no role of
/// this service.
fn waiting_member(
    screen: &Screen,
    file: &Path,
    service: Service,
) -> anyhow::Result<Option<Member>> {
    let config = Config::load(Some(file), std::iter::empty())?;
    let cluster = Cluster::load(&config.cluster_file())?;
    if cluster.id != screen.api.cluster() {
        bail!(
            "{} is of cluster {}, the members are of cluster {}: make the node's files by \
             `ferrozone cluster add-node` from the directory of that cluster",
            file.display(),
            cluster.id,
            screen.api.cluster()
        );
    }

    let group = match service {
        Service::Om => Group::Om,
        Service::Scm => Group::Scm,
    };
    let Some(place) = config.place(group)? else { return Ok(None) };
    if !place.is_joining {
        bail!(
            "{} is one of the first voters, which are members from the beginning; a node that is \
             to be added is made by `ferrozone cluster add-node`",
            config.node.name
        );
    }
    Ok(Some(place.member))
}

/// Adds a replica and waits until it votes.
pub(super) async fn add(
    screen: &Screen,
    service: Service,
    member: &Member,
    patience: &Patience,
) -> anyhow::Result<()> {
    let group = screen.api.call(GetGroup { group: service }).await?;
    if standing(&group, member)?.is_none() {
        screen.api.call(AddMember { group: service, member: member.clone() }).await?;
        say(service, member, "added as a learner");
    }
    let began = tokio::time::Instant::now();
    let mut told = String::new();
    loop {
        let group = screen.api.call(GetGroup { group: service }).await?;
        let standing = standing(&group, member)?;
        let progress = match standing {
            Some(MemberInfo { role: MemberRole::Voter, .. }) => {
                say(service, member, "votes");
                return Ok(());
            }
            Some(info) => progress(&group, info),
            None => Progress::Away("not a member yet".to_owned()),
        };
        let promote = PromoteMember { group: service, raft_id: member.raft_id };
        match progress {
            Progress::Ready => match screen.api.call(promote).await {
                Ok(_) => continue,
                // It was a moment too early, or another change is under way.
                Err(error) if error.is_conflict() => {}
                Err(error) => return Err(error.into()),
            },
            Progress::Away(word) | Progress::Behind(word) if word != told => {
                say(service, member, &word);
                told = word;
            }
            Progress::Away(_) | Progress::Behind(_) => {}
        }
        if began.elapsed() >= patience.timeout {
            let message = format!(
                "{}: {} (raft id {}) did not catch up within {} s and stays a learner ({told}). \
                 Is its server running? Look at its log, then give the command again",
                service.name(),
                member.node,
                member.raft_id,
                patience.timeout.as_secs()
            );
            return Err(Refusal::new("unavailable", message).into());
        }
        tokio::time::sleep(LOOK_INTERVAL).await;
    }
}

/// Finds the member in the group. It is an error if its raft id belongs to another incarnation.
fn standing<'a>(group: &'a GroupInfo, member: &Member) -> Result<Option<&'a MemberInfo>, Refusal> {
    let found = group.members.iter().find(|info| info.member.raft_id == member.raft_id);
    if found.is_some_and(|info| info.member.incarnation != member.incarnation) {
        return Err(Refusal::conflict(format!(
            "{} has another member with raft id {}: make the node's files anew by `ferrozone \
             cluster add-node`",
            group.group, member.raft_id
        )));
    }
    Ok(found)
}

enum Progress {
    Away(String),
    Behind(String),
    Ready,
}

fn progress(group: &GroupInfo, info: &MemberInfo) -> Progress {
    match (info.is_active, info.match_index) {
        (Some(true), Some(held)) if held + BEHIND_MAX >= group.log_last_index => Progress::Ready,
        (Some(true), Some(held)) => {
            Progress::Behind(format!("catches up: entry {held} of {}", group.log_last_index))
        }
        (Some(false), _) => Progress::Away("is waited for: its server must run".to_owned()),
        _ => Progress::Away("nobody leads at the moment".to_owned()),
    }
}

/// Prints progress on standard error, because standard output is for the answer.
fn say(service: Service, member: &Member, what: &str) {
    eprintln!("{}: {} (raft id {}): {what}", service.name(), member.node, member.raft_id);
}

/// Removes a member.
pub(super) async fn remove(
    screen: &Screen,
    service: Service,
    raft_id: u64,
    force: bool,
) -> anyhow::Result<()> {
    screen.api.call(RemoveMember { group: service, raft_id, force }).await?;
    Ok(())
}

/// Hands leadership to another voter, and waits until the new leader answers.
pub(super) async fn transfer(
    screen: &Screen,
    service: Service,
    raft_id: Option<u64>,
) -> anyhow::Result<()> {
    screen.api.call(TransferLeadership { group: service, raft_id }).await?;
    let began = tokio::time::Instant::now();
    while began.elapsed() < LEADER_PATIENCE {
        let group = screen.api.call(GetGroup { group: service }).await?;
        // Only the leader knows how far the others are, and a new one needs a moment to learn it.
        let speaks_itself = group.leader == Some(group.raft_id)
            && group
                .members
                .iter()
                .any(|info| info.is_leader && info.member.raft_id == group.raft_id);
        if speaks_itself && raft_id.is_none_or(|raft_id| group.raft_id == raft_id) {
            break;
        }
        tokio::time::sleep(LOOK_INTERVAL).await;
    }
    Ok(())
}

/// A node that joins a group.
struct Joining {
    service: Service,
    member: Member,
    /// Raft ids of the node that it replaces.
    lost: Vec<u64>,
}

/// Adds a node to the groups of its roles. If `old` is given, removes that node from them
/// afterwards.
pub(super) async fn add_node(
    screen: &Screen,
    new: &Path,
    old: Option<&str>,
    patience: &Patience,
) -> anyhow::Result<()> {
    let mut all = Vec::new();
    for service in [Service::Scm, Service::Om] {
        let Some(member) = waiting_member(screen, new, service)? else { continue };
        let group = screen.api.call(GetGroup { group: service }).await?;
        let is_old = |info: &&MemberInfo| old == Some(info.member.node.as_str());
        let lost: Vec<u64> =
            group.members.iter().filter(is_old).map(|info| info.member.raft_id).collect();
        // If the command is repeated after it was done, the new node has already replaced the old
        // one.
        if let Some(old) = old.filter(|_| lost.is_empty())
            && standing(&group, &member)?.is_none()
        {
            super::group::find(&group, old)?;
        }
        all.push(Joining { service, member, lost });
    }
    if all.is_empty() {
        bail!(
            "{} has neither om nor scm: start its server, nothing is to be added; a lost \
             datanode is struck off by `ferrozone admin datanode forget`",
            new.display()
        );
    }
    for Joining { service, member, .. } in &all {
        add(screen, *service, member, patience).await?;
    }
    for Joining { service, member, lost } in &all {
        for raft_id in lost.iter().filter(|raft_id| **raft_id != member.raft_id) {
            remove(screen, *service, *raft_id, false).await?;
            eprintln!(
                "{}: {} (raft id {raft_id}): removed",
                service.name(),
                old.unwrap_or_default()
            );
        }
    }
    show_both(screen).await
}

/// Removes a node from both groups.
pub(super) async fn remove_node(screen: &Screen, node: &str, force: bool) -> anyhow::Result<()> {
    let mut found = Vec::new();
    for service in [Service::Scm, Service::Om] {
        let group = screen.api.call(GetGroup { group: service }).await?;
        if let Ok(member) = super::group::find(&group, node) {
            found.push((service, member.member.raft_id));
        }
    }
    if found.is_empty() {
        let message = format!(
            "neither om nor scm has one member {node:?}: `ferrozone admin om members` lists them"
        );
        return Err(Refusal::new("not_found", message).into());
    }
    for (service, raft_id) in found {
        remove(screen, service, raft_id, force).await?;
    }
    show_both(screen).await
}

async fn show_both(screen: &Screen) -> anyhow::Result<()> {
    let om = screen.api.call(GetGroup { group: Service::Om }).await?;
    let scm = screen.api.call(GetGroup { group: Service::Scm }).await?;
    let text = format!("{}\n{}", group_text(&om), group_text(&scm));
    screen.print(&json!({ "om": om, "scm": scm }), &text)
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
        assert!(
            matches!(progress(&group, &info), Progress::Behind(word) if word == "catches up: entry 99 of 5000")
        );
        info.match_index = Some(4950);
        assert!(matches!(progress(&group, &info), Progress::Ready));
        info.is_active = Some(false);
        assert!(
            matches!(progress(&group, &info), Progress::Away(word) if word.contains("must run"))
        );
        (info.is_active, info.match_index) = (None, None);
        assert!(matches!(progress(&group, &info), Progress::Away(_)));
    }

    #[test]
    fn another_life_under_a_raft_id_is_refused() {
        let group = group_info("om");
        let mut member = group.members[0].member.clone();
        assert!(standing(&group, &member).unwrap().is_some());
        member.incarnation = Uuid::from_u128(99);
        let error = standing(&group, &member).unwrap_err();
        assert!(error.is_conflict() && error.to_string().contains("raft id 1"), "{error}");
        member.raft_id = 9;
        assert!(standing(&group, &member).unwrap().is_none());
    }
}

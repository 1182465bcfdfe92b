//! Remembers the addresses of OM's and SCM's replicas over restarts.
//!
//! The configuration names only the first members of the cluster. Later ones are known to Raft, so
//! a node that starts when the first ones are gone would not find the cluster. Therefore every node
//! regularly asks for the members and saves their addresses.
//!
//! Invariants:
//! * The file is a hint. A node that it names must still answer with the cluster's key, and lead or
//!   name the leader.
//! * A member that left stays in the file until another one answers. At most [`CONTACTS_MAX`] are
//!   remembered.
//! * A meta node also remembers some datanodes. Their stamps tell it at its start that the metadata
//!   has gone on without it.
//!
//! Not here: who leads (the crate `client`).

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use client::failover::{OmClient, ScmClient};
use client::router::OmRouter;
use client::service::{ScmService, call_om, call_scm};
use platform::worker::{Progress, Spec, Worker};
use wire::group::GroupInfo;
use wire::host::HostPort;
use wire::operator::{GetGroup, GetLifecyclePaused, ListDatanodes, LivenessInfo};
use wire::status::Failure;
use wire::worker::ListPausedWorkers;

use crate::config::joined::JoinedNode;
use crate::config::{Config, Group};
use crate::files::{is_in_read_only_directory, read_json, write_json};

/// Time between two requests for the members. They change by hand, a few times a year.
const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum number of unanswered requests between two warnings. This makes one warning an hour.
const POLLS_BETWEEN_WARNINGS_MAX: u32 = 360;
/// Maximum number of remembered addresses: five replicas of each of the two groups.
const CONTACTS_MAX: usize = 10;

/// The name of the file with the remembered addresses.
const FILE_NAME: &str = "contacts.json";
/// The name of the file beside it with the addresses of datanodes.
const DATANODES_NAME: &str = "datanodes.json";

/// Returns that file. It lies outside the data if it can, so that a node that was wiped finds the
/// cluster, and founds no other.
fn file(config: &Config) -> PathBuf {
    let outside = config.marker_dir().join(FILE_NAME);
    let is_unusable = config.has_one_directory() && is_in_read_only_directory(&outside);
    if is_unusable { config.data_dir.join(FILE_NAME) } else { outside }
}

/// Reads the remembered addresses. If the file cannot be read there are none, and the configured
/// ones still work.
pub(crate) fn read(config: &Config) -> Vec<HostPort> {
    if let Some(joined) = &config.joined {
        return joined.record.lock().voters.keys().cloned().collect();
    }
    // 0.3.0 has kept it with the data.
    let older = || config.has_one_directory().then(|| read_json(&config.data_dir.join(FILE_NAME)));
    match read_json::<Vec<HostPort>>(&file(config)).transpose().or_else(|| older()?.transpose()) {
        Some(Ok(contacts)) => contacts.into_iter().take(CONTACTS_MAX).collect(),
        Some(Err(error)) => {
            tracing::warn!(%error, "contacts are not remembered");
            Vec::new()
        }
        None => Vec::new(),
    }
}

/// Reads the remembered addresses of datanodes.
pub(crate) fn read_datanodes(config: &Config) -> BTreeSet<HostPort> {
    if let Some(joined) = &config.joined {
        return joined.record.lock().datanodes.clone();
    }
    read_json(&file(config).with_file_name(DATANODES_NAME)).ok().flatten().unwrap_or_default()
}

/// Returns a group as its leader sees it. The first call only finds the leader, to which the client
/// then sends the second.
pub(crate) async fn leader_info(
    om: &OmRouter,
    scm: &dyn ScmService,
    group: Group,
) -> Option<GroupInfo> {
    match group {
        Group::Om(id) => {
            let om = &*om.group(id);
            call_om(om, GetLifecyclePaused {}).await.ok()?;
            call_om(om, GetGroup {}).await.ok()
        }
        Group::Scm => {
            call_scm(scm, ListPausedWorkers {}).await.ok()?;
            call_scm(scm, GetGroup {}).await.ok()
        }
    }
}

/// Regularly asks for the members, tells the clients, and saves them. If no node answers, it logs
/// which ones were asked, because the configuration may name the wrong ones.
pub(crate) struct Contacts {
    /// The client of group 0, which knows the members of the other groups.
    om: Arc<OmClient>,
    configured: Vec<HostPort>,
    file: PathBuf,
    /// A node that has joined keeps them in its own record, on all its disks.
    joined: Option<Arc<JoinedNode>>,
    written: BTreeSet<HostPort>,
    /// The datanodes that are remembered. `None` unless this is a meta node.
    datanodes: Option<BTreeSet<HostPort>>,
    backoff: WarningBackoff,
}

impl Contacts {
    pub(crate) fn new(om: Arc<OmClient>, config: &Config) -> Self {
        let (configured, file) =
            (config.meta.iter().map(|meta| meta.address.clone()).collect(), file(config));
        let written = read_json(&file).ok().flatten().unwrap_or_default();
        let datanodes = config.groups().next().map(|_| read_datanodes(config));
        let joined = config.joined.clone();
        Self {
            om,
            configured,
            file,
            joined,
            written,
            datanodes,
            backoff: WarningBackoff::default(),
        }
    }
}

impl Worker for Contacts {
    type Owner = ScmClient;

    fn spec(&self, _: &ScmClient) -> Spec {
        let essential = Some("a node that misses new members may not find the cluster again");
        Spec { essential, is_quiet: true, ..Spec::new("contacts", "checks", POLL_INTERVAL) }
    }

    async fn turn(&mut self, scm: &Arc<ScmClient>) -> Result<Progress, Failure> {
        let Self { om, configured, file, joined, written, datanodes, backoff } = self;
        let of_om = call_om(&**om, GetGroup {}).await;
        let of_scm = call_scm(&**scm, GetGroup {}).await;

        let error = backoff.error_to_log(&of_om, &of_scm);
        if let Some((error, joined)) = error.zip(joined.as_ref()) {
            let asked = Vec::from_iter(joined.record.lock().voters.keys().map(ToString::to_string));
            tracing::warn!(
                asked = asked.join(", "),
                %error,
                "no node with a voter answers: start them. If all were replaced while this node \
                 was away, start it with a new join token"
            );
        } else if let Some(error) = error {
            let asked: Vec<&str> = configured.iter().map(HostPort::as_str).collect();
            tracing::warn!(
                asked = asked.join(", "),
                asks = backoff.failures,
                %error,
                "no node with OM and SCM answers: start them, or see whether this host reaches \
                 them; if they have other addresses now, write these into the [[meta]] entries \
                 of this node's configuration and start it anew"
            );
        }

        let groups = [of_om.ok(), of_scm.clone().ok()];
        let found: BTreeSet<HostPort> = groups.iter().flatten().flat_map(addresses).collect();
        for address in &found {
            om.learn(address);
            scm.learn(address);
        }

        // If only one group answered, saving would forget the other. A replica that waits to be
        // added knows no members.
        let is_whole =
            groups.iter().all(|group| group.as_ref().is_some_and(|group| group.leader.is_some()));
        if let Some(joined) = joined.as_ref().filter(|_| is_whole) {
            let voters = groups.iter().flatten().flat_map(voters_of);
            joined.update(|record| record.voters = voters.collect());
        } else if is_whole && found != *written {
            match write_json(file, &found.iter().take(CONTACTS_MAX).collect::<Vec<_>>()) {
                Ok(()) => *written = found,
                Err(error) => {
                    tracing::warn!(error = format!("{error:#}"), "contacts are not remembered")
                }
            }
        }

        if let Some(written) = datanodes.as_mut().filter(|_| is_whole) {
            let mut all = call_scm(&**scm, ListDatanodes {}).await?;
            all.retain(|info| info.liveness != LivenessInfo::Dead);
            let found = all.into_iter().filter_map(|info| info.datanode.address);
            let found = BTreeSet::from_iter(found).into_iter().take(CONTACTS_MAX).collect();
            // A directory that cannot be written was reported above.
            if let Some(joined) = joined {
                joined.update(|record| record.datanodes = found);
            } else if found != *written
                && write_json(&file.with_file_name(DATANODES_NAME), &found).is_ok()
            {
                *written = found;
            }
        }
        of_scm.map(|_| Progress::done(1))
    }
}

/// Counts requests in a row that were not answered.
#[derive(Debug, Default)]
struct WarningBackoff {
    failures: u32,
    /// The unanswered request at which to warn next.
    next: u32,
}

impl WarningBackoff {
    /// Records the outcomes of a request to both groups. Returns the error if it is time to warn
    /// that neither answers.
    fn error_to_log<'a, T, E>(
        &mut self,
        of_om: &Result<T, impl Sized>,
        of_scm: &'a Result<T, E>,
    ) -> Option<&'a E> {
        let should_warn = self.should_warn(of_om.is_err() && of_scm.is_err());
        of_scm.as_ref().err().filter(|_| should_warn)
    }

    /// Records a request and returns whether to warn: after the first unanswered one, then at
    /// growing intervals.
    fn should_warn(&mut self, has_failed: bool) -> bool {
        if !has_failed {
            *self = Self::default();
            return false;
        }

        self.failures = self.failures.saturating_add(1);
        let is_now = self.failures >= self.next.max(1);
        if is_now {
            self.next = self.failures.saturating_add(self.failures.min(POLLS_BETWEEN_WARNINGS_MAX));
        }
        is_now
    }
}

fn addresses(group: &GroupInfo) -> impl Iterator<Item = HostPort> + '_ {
    group.members.iter().map(|member| member.member.address.clone())
}

/// Returns the node in the name of a datanode or a member. It is empty for one from the time before
/// the cluster.
pub(crate) fn node_of(name: &str) -> &str {
    name.split(":/").next().filter(|node| !node.contains('/')).unwrap_or_default()
}

/// Returns the address and the name of each node that has a member of a group.
pub(crate) fn voters_of(group: &GroupInfo) -> impl Iterator<Item = (HostPort, String)> + '_ {
    let members = group.members.iter().map(|info| &info.member);
    let named = members.filter(|it| !it.has_no_address() && !node_of(&it.node).is_empty());
    named.map(|member| (member.address.clone(), node_of(&member.node).to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn silence_is_told_at_growing_intervals_and_anew_after_an_answer() {
        let mut backoff = WarningBackoff::default();
        let warnings: Vec<u32> = (1..=1200).filter(|_| backoff.should_warn(true)).collect();
        assert_eq!(warnings, [1, 2, 4, 8, 16, 32, 64, 128, 256, 512, 872]);
        assert!(!backoff.should_warn(false));
        assert!(backoff.should_warn(true));
    }

    #[test]
    fn an_answer_of_either_group_ends_a_silence() {
        for (of_om, of_scm) in [(Ok(()), Ok(())), (Err("om"), Ok(())), (Ok(()), Err("scm"))] {
            let mut backoff = WarningBackoff::default();
            let warnings = (0..100)
                .filter_map(|_| backoff.error_to_log(&Err::<(), _>("om"), &Err("scm")))
                .count();
            assert_eq!(warnings, 7);
            assert_eq!(backoff.error_to_log(&of_om, &of_scm), None);
            assert_eq!(backoff.error_to_log(&Err::<(), _>("om"), &Err("scm")), Some(&"scm"));
        }
    }

    #[test]
    fn what_cannot_be_read_is_no_contact() {
        let dir = tempfile::tempdir().unwrap();
        let config = Config { data_dir: dir.path().to_owned(), ..Config::default() };
        let file = file(&config);
        assert!(read(&config).is_empty());
        std::fs::write(&file, "{").unwrap();
        assert!(read(&config).is_empty());
        let contacts = vec!["a:1".parse::<HostPort>().unwrap(), "b:2".parse().unwrap()];
        write_json(&file, &contacts).unwrap();
        assert_eq!(read(&config), contacts);
    }
}

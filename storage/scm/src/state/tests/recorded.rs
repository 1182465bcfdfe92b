//! Replays the recorded logs of each release. A failure means that replicas with this program and
//! with that release would have different rows.

use consensus::RecordedLogs;
use wire::cluster::worker::PauseWorker;
use wire::ids::ContainerId;
use wire::storage::block::Replication;
use wire::storage::domain::FailureDomain;

use super::{TestScmState, close, delete, grant, pass, register, replica_key, seal};
use crate::command::{
    Command, GrantLease, KeepReplica, RaiseContainers, ReinstateReplica, SetFailureDomain,
};
use crate::state::{Reply, ScmState, scrub_request};

/// Returns the name of the variant of an enum.
fn variant(value: &impl std::fmt::Debug) -> String {
    format!("{value:?}").chars().take_while(char::is_ascii_alphanumeric).collect()
}

fn describe(command: &[u8], reply: &Reply) -> Vec<String> {
    let outcome = match reply {
        Reply::Refused(why) => format!("Refused: {why}"),
        reply => variant(reply),
    };
    vec![format!("{} {outcome}", variant(&Command::decode(command).unwrap()))]
}

#[test]
fn recorded_logs_give_the_recorded_rows() {
    let cases = RecordedLogs::check::<ScmState>(describe);

    let accepted = cases.iter().filter(|case| !case.contains("Refused"));
    let mut kinds = RecordedLogs::variants::<Command>();
    kinds.retain(|kind| !accepted.clone().any(|case| case.starts_with(&format!("{kind} "))));
    assert!(kinds.is_empty(), "missing: {kinds:?}");
}

/// No script has these commands, and the recording needs each.
#[test]
fn the_commands_without_a_script_change_rows_once() {
    let mut core = TestScmState::new();
    for command in
        [register(1), register(2), grant(1, None, &[1], 1000), close(1, 2000), seal(1, &[1])]
    {
        core.apply(&command);
    }

    let (container, replica) = (ContainerId(1), replica_key(2, 1));
    for command in [
        Command::KeepReplica(KeepReplica { container, replica, index: 0 }),
        Command::ReinstateReplica(ReinstateReplica { container, replica, stored: replica.1 }),
        Command::SetClockBack(500),
        Command::PauseWorker(PauseWorker { name: "repair".to_owned(), is_paused: true }),
        Command::SetFailureDomain(SetFailureDomain {
            domain: FailureDomain::Node,
            is_automatic: false,
        }),
    ] {
        let before = core.store.state_hash();
        assert_eq!(core.apply_twice(&command), Reply::Done);
        assert_ne!(core.store.state_hash(), before, "{command:?}");
    }

    // Each request for a scrub gets a number of its own.
    for number in [3000, 3001] {
        core.apply(&Command::StartScrub(3000));
        assert_eq!(scrub_request(&core.store.view()).unwrap(), number);
    }
}

#[test]
fn only_unpinning_raises_a_container_with_one_replica_by_choice() {
    let mut core = TestScmState::new();
    core.apply(&register(1));
    let Command::GrantLease(lease) = grant(1, None, &[1], 1000) else { unreachable!() };
    core.apply(&Command::GrantLease(GrantLease { replication: Replication::PinnedOne, ..lease }));
    core.apply(&close(1, 2000));
    core.apply(&seal(1, &[1]));

    let raise = RaiseContainers { containers: vec![ContainerId(1)], now_ms: 2000 };
    let before = core.store.state_hash();
    core.apply(&Command::RaiseContainers(raise.clone()));
    assert_eq!(core.store.state_hash(), before);
    core.apply_twice(&Command::UnpinContainers(raise));
    assert_ne!(core.store.state_hash(), before);
}

#[test]
fn one_command_passes_the_deletions_of_several_containers() {
    let mut core = TestScmState::new();
    core.apply(&register(1));
    let passes = [1, 2].map(|id| {
        core.apply(&grant(id, None, &[1], 1000));
        core.apply(&delete(2 * id, 0, id, &[1]));
        core.apply(&delete(2 * id + 1, 0, id, &[2]));
        let Command::PassDeletions(pass) = pass(id, &[(1, id)]) else { unreachable!() };
        pass
    });

    core.apply_twice(&Command::PassManyDeletions(passes.into()));
    assert_eq!(core.deletions().into_keys().collect::<Vec<_>>(), [(1, 2)]);
}

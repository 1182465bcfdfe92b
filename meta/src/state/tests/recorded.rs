//! Replays the recorded logs of each release. A failure means that replicas with this program and
//! with that release would have different rows.

use consensus::RecordedLogs;
use wire::limits::LOAN_IDS_MAX;
use wire::om::{Rejection, ReleaseBlocks, WriteContext};

use super::{TestState, block_id};
use crate::state::command::Command;
use crate::state::{OmState, Reply};

/// The rejections that no log has. The first needs 10,000 buckets, and the last two a recovery. `apply`
/// never gives the others.
const NOT_RECORDED: &[&str] = &[
    "TooManyBuckets",
    "NoSuchAccessKey",
    "DamagedRow",
    "EncryptionKeyDisabled",
    "InvalidToken",
    "Closed",
    "Unconfirmed",
];

/// Returns the name of the variant of an enum.
fn variant(value: &impl std::fmt::Debug) -> String {
    format!("{value:?}").chars().take_while(char::is_ascii_alphanumeric).collect()
}

fn describe(command: &[u8], reply: &Reply) -> Vec<String> {
    let rejections = match reply {
        Reply::Rejected(rejection) => vec![rejection],
        Reply::Deleted(deleted) => {
            deleted.outcomes.iter().filter_map(|it| it.as_ref().err()).collect()
        }
        _ => Vec::new(),
    };
    let outcomes = rejections.into_iter().map(variant).chain([variant(reply)]);
    outcomes.map(|outcome| format!("{} {outcome}", command[0])).collect()
}

#[test]
fn recorded_logs_give_the_recorded_rows() {
    let cases = RecordedLogs::check::<OmState>(describe);

    let cases: Vec<_> = cases.iter().map(|case| case.split_once(' ').unwrap()).collect();
    let succeeds = |kind: &u8| {
        cases.iter().any(|(other, outcome)| *other == kind.to_string() && *outcome != "Rejected")
    };
    let kinds: Vec<_> = Command::KINDS.iter().filter(|kind| !succeeds(kind)).collect();
    let mut rejections = RecordedLogs::variants::<Rejection>();
    rejections.retain(|name| !cases.iter().any(|(_, outcome)| outcome == name));
    assert!(kinds.is_empty() && rejections == NOT_RECORDED, "missing: {kinds:?}, {rejections:?}");
}

#[test]
fn the_wording_of_a_rejection_is_not_stored() {
    let mut core = TestState::new();
    let session = core.open_session(1);
    let context = WriteContext { session, sequence: 1, acknowledged: 0 };
    let too_many = vec![block_id(1, 1); usize::from(LOAN_IDS_MAX) + 1];
    let [own, repeated] = [(); 2].map(|()| {
        match core.apply(ReleaseBlocks {
            context,
            blocks: too_many.clone(),
            loan: None,
            staged: None,
        }) {
            Reply::Rejected(Rejection::Invalid(message)) => message,
            other => panic!("{other:?}"),
        }
    });
    assert!(!own.contains("Send it again") && repeated.contains("Send it again"), "{repeated}");
}

//! Describes commands and rows for the report of a recovery, which tells the operator what is lost.

use consensus::CommandSummary;

use crate::state::buckets::schema::{BUCKET, BucketRow};
use crate::state::command::Command;
use crate::state::credentials::encryption_key;
use crate::state::encoding::decode;
use crate::state::groups::directory::Creation;

/// Returns the name of the bucket in a row, if it has object lock.
pub(crate) fn locked_bucket(table: &str, row_key: &[u8], value: &[u8]) -> Option<String> {
    let row: BucketRow =
        (table == BUCKET.name()).then(|| decode(BUCKET, row_key, value).ok())??;
    let name = row_key.rsplit(|byte| *byte == 0).next().filter(|_| row.settings.lock.is_some())?;
    Some(String::from_utf8_lossy(name).into_owned())
}

/// Describes a logged command. `change` is set if a client would have to redo the command.
pub(crate) fn describe(command: &[u8]) -> CommandSummary {
    let Some((command_time, command)) = Command::decode(command) else {
        return CommandSummary::default();
    };
    let command = match command {
        Command::CreateReserved(body) => match body.creation {
            Creation::Bucket(body) => body.into(),
            Creation::InVolume(body) => body.into(),
            Creation::OfSnapshot(body) => body.into(),
        },
        command => command,
    };

    let notable = match &command {
        Command::CreateBucket(body) => body.options.lock.as_ref().map(|_| body.name.to_string()),
        Command::SetObjectLock(body) => Some(body.bucket.name.to_string()),
        _ => None,
    };
    let preserved = match &command {
        Command::SetEncryptionKey(body) => encryption_key::added_by(body, command_time.wall_ms),
        _ => None,
    };
    CommandSummary {
        time_ms: Some(command_time.wall_ms),
        change: change_of(command),
        notable,
        preserved,
    }
}

/// Returns whether a logged command is bookkeeping that the store does on its own or before it
/// acknowledges a request. Diverged metadata that differs only by such commands is discarded
/// without asking the operator, so a command that is not listed counts as a change.
pub(crate) fn is_routine(command: &[u8]) -> bool {
    Command::decode(command).is_some_and(|(_, command)| {
        matches!(
            command,
            Command::OpenSession(_)
                | Command::EndSession(_)
                | Command::AddLease(_)
                | Command::EndLeases(_)
                | Command::DropLeases(_)
                | Command::TakeLoan(_)
                | Command::ExpireLoans(_)
                | Command::StageBlocks(_)
                | Command::ReleaseBlocks(_)
                | Command::WorkOff(_)
                | Command::BeginHandover(_)
                | Command::FinishHandover(_)
                | Command::PostponeDeletion(_)
                | Command::ExpireUploads(_)
                | Command::RetireContainer(_)
                | Command::FreeOrphans(_)
                | Command::NoteReconciliation(_)
                | Command::NoteLifecycle(_)
                | Command::RunSchedule(_)
                | Command::NoteKeyUse(_)
                | Command::NoteAlerts(_)
                | Command::AdvanceCursor(_)
                | Command::KeepWatch(_)
                | Command::TrimWatch(_)
                | Command::LimitJournal(_)
                | Command::NoteOmGroup(_)
                | Command::NoteUsedElsewhere(_)
                | Command::CopySharedRow(_)
                | Command::FinishCopy(_)
                | Command::EndReservations(_)
                // Each node has a copy of root's credentials, and registers the newest again.
                | Command::SetRootKey(_)
        )
    })
}

fn change_of(command: Command) -> Option<String> {
    Some(match command {
        Command::CommitKey(body) => format!("write of s3://{}/{}", body.bucket.name, body.key),
        Command::CopyKey(body) => format!("copy to s3://{}/{}", body.bucket.name, body.key),
        Command::RenameKey(body) => {
            format!("rename of s3://{}/{} to {}", body.bucket.name, body.source_key, body.key)
        }
        Command::RestoreKey(body) => {
            format!("rollback or clone of s3://{}/{}", body.bucket.name, body.key)
        }
        Command::ChangeSnapshots(body) => {
            format!("change of the snapshots of bucket {}", body.bucket.name)
        }
        Command::CompleteUpload(body) => {
            format!("multipart upload of s3://{}/{}", body.bucket.name, body.key)
        }
        Command::DeleteKeys(body) => {
            let keys: Vec<String> = body
                .keys
                .iter()
                .map(|(key, _)| format!("s3://{}/{key}", body.bucket.name))
                .collect();
            format!("deletion of {}", keys.join(", "))
        }
        Command::CreateBucket(body) => format!("creation of bucket {}", body.name),
        Command::DeleteBucket(body) => format!("deletion of bucket {}", body.bucket.name),
        Command::PutBucketConfig(body) => {
            format!("change of a setting of bucket {}", body.bucket.name)
        }
        Command::DeleteBucketConfig(body) => {
            format!("removal of a setting of bucket {}", body.bucket.name)
        }
        Command::SetObjectLock(body) => {
            format!("change of the object lock of bucket {}", body.bucket.name)
        }
        Command::ChangeSettings(body) => {
            format!("change of the lock, ACL or tags of s3://{}/{}", body.bucket.name, body.key)
        }
        Command::EditEntities(_) | Command::ChangeAccount(_) => {
            "change of an account, a user, an access key or a policy".to_owned()
        }
        _ => return None,
    })
}

//! `ferrozone admin encryption-key`: manages the keys of the built-in key service, by which objects
//! are encrypted.

use admin_api::ChangeEncryptionKey;
use clap::Subcommand;
use wire::clock::{self, UnixMs};
use wire::om::{EncryptionKeyChange, EncryptionKeyInfo, ListEncryptionKeys};

use super::CliContext;
use crate::show::{ago, printable, table};

#[derive(Debug, Subcommand)]
pub(crate) enum EncryptionKeyCommand {
    /// List all keys.
    List,
    /// Create a key. Clients name it in x-amz-server-side-encryption-aws-kms-key-id.
    Create {
        /// Its name.
        key: String,
        /// Name or id of the account in whose buckets it encrypts [default: the first one].
        #[arg(long)]
        account: Option<String>,
    },
    /// Give a key new material for new objects. The earlier material still opens earlier ones.
    Rotate {
        /// Its name.
        key: String,
    },
    /// Refuse all use of a key. Objects that it encrypts cannot be read until it is enabled again.
    Disable {
        /// Its name.
        key: String,
    },
    /// Allow the use of a key again.
    Enable {
        /// Its name.
        key: String,
    },
}

pub(super) async fn run(context: &CliContext, command: EncryptionKeyCommand) -> anyhow::Result<()> {
    let mut owner = None;
    let (key, change, done) = match command {
        EncryptionKeyCommand::List => {
            return context
                .show(ListEncryptionKeys {}, |keys| list_text(keys, clock::now_ms()))
                .await;
        }
        EncryptionKeyCommand::Create { key, account } => {
            owner = account;
            (key, EncryptionKeyChange::Create, "created")
        }
        EncryptionKeyCommand::Rotate { key } => {
            (key, EncryptionKeyChange::Rotate, "has new material")
        }
        EncryptionKeyCommand::Disable { key } => (key, EncryptionKeyChange::Disable, "disabled"),
        EncryptionKeyCommand::Enable { key } => (key, EncryptionKeyChange::Enable, "enabled"),
    };

    context.api.call(ChangeEncryptionKey { key: key.clone(), change, account: owner }).await?;
    context.done(&(), &format!("{} {done}", printable(&key)))
}

fn list_text(keys: &[EncryptionKeyInfo], now_ms: UnixMs) -> String {
    if keys.is_empty() {
        return "no encryption keys\n".to_owned();
    }

    let row = |key: &EncryptionKeyInfo| {
        let state = match (key.is_readable, key.is_enabled) {
            (false, _) => "made with another cluster key: bring back the former cluster.json",
            (true, true) => "enabled",
            (true, false) => "disabled",
        };
        vec![
            printable(&key.key),
            printable(key.account.as_deref().unwrap_or("all")),
            state.to_owned(),
            key.versions.to_string(),
            ago(key.rotated_ms, now_ms),
        ]
    };

    table(&["KEY", "ACCOUNT", "STATE", "VERSIONS", "LATEST VERSION"], keys.iter().map(row))
}

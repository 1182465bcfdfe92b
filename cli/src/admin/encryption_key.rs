//! `ferrozone admin encryption-key`: manages the keys of the built-in key service, by which objects
//! are encrypted.

use admin_api::ChangeEncryptionKey;
use clap::Subcommand;
use wire::clock::{self, UnixMs};
use wire::om::{EncryptionKeyChange, EncryptionKeyInfo, ListEncryptionKeys};

use crate::api::CliContext;
use crate::show::{ago, printable, table};

#[derive(Debug, Subcommand)]
pub(crate) enum EncryptionKeyCommand {
    /// List all keys.
    List,
    /// Create a key. Clients select it with x-amz-server-side-encryption-aws-kms-key-id.
    Create {
        /// The name.
        key: String,
        /// Name or id of the account whose buckets may use it [default: the root user's account].
        #[arg(long)]
        account: Option<String>,
    },
    /// Rotate a key. Existing objects remain readable with the earlier key material.
    Rotate {
        /// The name.
        key: String,
    },
    /// Disable a key. Objects encrypted with it cannot be read until it is enabled again.
    Disable {
        /// The name.
        key: String,
    },
    /// Enable a disabled key.
    Enable {
        /// The name.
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
            (false, _) => "created with another cluster key: restore the former cluster.json",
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

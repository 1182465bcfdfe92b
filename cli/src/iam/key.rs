//! `ferrozone key`: creates, imports, lists, disables and deletes access keys.
//!
//! A new key's settings go to standard output and all sentences to standard error, so that the
//! settings can be saved in a file or evaluated by a shell.

use std::path::PathBuf;

use admin_api::{
    CreateAccessKey, DeleteAccessKey, ImportAccessKey, ListAccessKeys, NewAccessKey, SetAccessKey,
};
use anyhow::Context;
use clap::{Args, Subcommand};
use node::config::Span;
use node::identity::Credentials;
use wire::clock::{self, UnixMs};
use wire::om::{AccessKeyInfo, Entity};

use super::entity::{GrantArgs, group_permissions, own_permissions, policy_line, section};
use super::{AccountEntities, InAccount};
use crate::api::CliContext;
use crate::api::{PageArgs, more};
use crate::connection::Server;
use crate::env::{Format, settings};
use crate::input::{secret_of_file, secret_of_variable};
use crate::show::{ago, printable, table, time, until};

/// The environment variable from which `import` takes the secret.
const SECRET_VARIABLE: &str = "FERROZONE_SECRET_KEY";

const CREATE_USAGE: &str =
    "ferrozone key create <USER> [--bucket <BUCKET> --allow read,write,delete] [OPTIONS]";

const CREATE_EXAMPLES: &str = "\
Examples:
  ferrozone key create ci --allow read,write --bucket builds --prefix nightly/ \
--expires 90d
  ferrozone key create reports --policy readonly > reports.env
  ferrozone key create monitor --policy admin-monitoring
  ferrozone key create --root --account sales";

#[derive(Debug, Subcommand)]
pub(crate) enum KeyCommand {
    /// Create an access key and print client settings.
    ///
    /// The user, its policy and the bucket are created if necessary.
    #[command(after_help = CREATE_EXAMPLES, override_usage = CREATE_USAGE)]
    Create(CreateArgs),
    /// List access keys and their last use, except the root user's configured key.
    List {
        /// List only this user's access keys.
        #[arg(long)]
        user: Option<String>,
        #[command(flatten)]
        page: PageArgs,
    },
    /// Import an access key from another store. An existing key is never replaced.
    Import {
        /// The access key id.
        access_key: String,
        /// The user who owns the key, which is created if necessary.
        #[arg(long)]
        user: String,
        /// File with the secret, or - for standard input [default: the secret is in the
        /// environment variable FERROZONE_SECRET_KEY].
        #[arg(long, value_name = "FILE")]
        secret_file: Option<PathBuf>,
        /// Lifetime of the key, such as 12h or 90d [default: unlimited].
        #[arg(long, value_name = "SPAN")]
        expires: Option<Span>,
    },
    /// Disable an access key and its sessions.
    Disable {
        /// The access key id.
        access_key: String,
    },
    /// Enable a disabled access key.
    Enable {
        /// The access key id.
        access_key: String,
    },
    /// Delete an access key and end its sessions. The user is kept.
    Delete {
        /// The access key id.
        access_key: String,
    },
}

#[derive(Debug, Args)]
pub(crate) struct CreateArgs {
    /// The user to create the key for, which is created if necessary. All keys of a user have the
    /// same permissions.
    #[arg(value_name = "USER", conflicts_with_all = ["user", "root"])]
    #[arg(required_unless_present_any = ["user", "root"])]
    name: Option<String>,
    /// The user as an option, as in the other key commands.
    #[arg(long)]
    user: Option<String>,
    /// Create a key for the account's root user, which has all permissions.
    #[arg(long, conflicts_with_all = ["user", "allow", "bucket", "policies"])]
    root: bool,
    #[command(flatten)]
    grant: GrantArgs,
    /// Policies to attach to the user, such as readonly, readwrite or writeonly.
    #[arg(long = "policy", value_name = "NAMES", value_delimiter = ',')]
    policies: Vec<String>,
    /// Lifetime of the key, such as 12h or 90d [default: unlimited].
    #[arg(long, value_name = "SPAN")]
    expires: Option<Span>,
    #[command(flatten)]
    settings: SettingsArgs,
}

/// How the client settings of a new key are printed.
#[derive(Debug, Args)]
pub(crate) struct SettingsArgs {
    /// Output format of the client settings.
    #[arg(long, value_enum, default_value = "sh")]
    format: Format,
    /// The S3 endpoint to print, if applications use another address than the server listens on.
    #[arg(long, value_name = "URL")]
    public_url: Option<String>,
}

impl SettingsArgs {
    /// Returns a function that prints a new key.
    pub(super) fn printer(
        self,
        context: &CliContext,
        server: &Server,
    ) -> impl FnOnce(&NewAccessKey) -> anyhow::Result<()> {
        let mut endpoints = server.endpoints();
        endpoints.s3 = self.public_url.unwrap_or(endpoints.s3);
        move |key: &NewAccessKey| {
            let (access_key, secret_key) = (key.access_key.clone(), key.secret_key.0.clone());
            let text = settings(self.format, &Credentials { access_key, secret_key }, &endpoints);
            context.print(key, &text)?;

            if !context.is_json {
                eprintln!("Save the secret now. It is never shown again.");
                if endpoints.s3.is_empty() {
                    eprintln!("The S3 endpoint is unknown here. Add the URL of a gateway.");
                }
            }
            Ok(())
        }
    }
}

pub(crate) async fn run(
    context: &CliContext,
    server: &Server,
    InAccount { account, command }: InAccount<KeyCommand>,
) -> anyhow::Result<()> {
    let api = &context.api;
    let (access_key, done) = match command {
        KeyCommand::Create(args) => return create(context, server, account, args).await,
        KeyCommand::List { user, page: PageArgs { after, max } } => {
            let request = ListAccessKeys { account, user, after, max };
            let now_ms = clock::now_ms();
            return context
                .show(request, |page| list_text(&page.items, now_ms) + &more(&page.next))
                .await;
        }
        KeyCommand::Import { access_key: id, user, secret_file, expires } => {
            let secret_key = match secret_file {
                Some(file) => secret_of_file(&file)?,
                None => secret_of_variable(SECRET_VARIABLE)
                    .context("without --secret-file, the secret comes from the environment")?,
            };
            let lifetime_ms = expires.map(|span| span.0.as_millis() as u64);
            let expires_ms = lifetime_ms.map(|ms| clock::now_ms().saturating_add(ms));
            let access_key = id.clone();
            let service_account = None;
            let import = ImportAccessKey {
                is_replacement: false,
                account,
                user,
                access_key,
                secret_key,
                expires_ms,
                service_account,
                is_disabled: false,
            };
            api.call(import).await?;
            (id, "imported. It has the permissions of its user")
        }
        KeyCommand::Disable { access_key: id } => {
            api.call(SetAccessKey { account, access_key: id.clone(), is_active: false }).await?;
            (id, "disabled")
        }
        KeyCommand::Enable { access_key: id } => {
            api.call(SetAccessKey { account, access_key: id.clone(), is_active: true }).await?;
            (id, "enabled")
        }
        KeyCommand::Delete { access_key: id } => {
            api.call(DeleteAccessKey { account, access_key: id.clone() }).await?;
            (id, "deleted")
        }
    };
    context.done(&(), &format!("The key {access_key} is {done}."))
}

async fn create(
    context: &CliContext,
    server: &Server,
    account: Option<String>,
    args: CreateArgs,
) -> anyhow::Result<()> {
    let print = args.settings.printer(context, server);
    let grant = args.grant.grant();
    let request = CreateAccessKey {
        account: account.clone(),
        user: args.name.or(args.user),
        is_root: args.root,
        grant: grant.clone(),
        policies: args.policies.clone(),
        expires_s: args.expires.map(|span| span.0.as_secs()),
    };
    let key = context.api.call(request).await?;
    print(&key)?;
    if context.is_json {
        return Ok(());
    }

    if let Some(grant) = grant.as_ref().filter(|_| key.is_bucket_new) {
        eprintln!("The bucket {} was created.", grant.bucket);
    }
    if let Some(expires_ms) = key.expires_ms {
        eprintln!("The key expires at {}.", time(expires_ms));
    }
    let Some(user) = &key.user else {
        eprintln!("It is a root key, with full access to the account {}.", key.account);
        return Ok(());
    };

    // Permissions belong to the user, so the key may do more than was asked for.
    let asked: Vec<_> = args.policies.iter().map(|name| policy_line(name)).collect();
    let entities = AccountEntities { api: &context.api, account };
    let of_groups = group_permissions(&entities, user).await.unwrap_or_else(|_| {
        user.groups.iter().map(|group| format!("the policies of group {group}")).collect()
    });
    eprint!("{}", permissions_text(user, grant.map(|grant| grant.to_string()), &asked, of_groups));
    Ok(())
}

/// Says what a new key may do: first what the command asked for, then what its user had before.
fn permissions_text(
    user: &Entity,
    grant: Option<String>,
    policies: &[String],
    of_groups: Vec<String>,
) -> String {
    let name = &user.name;
    let mut text = String::new();
    if let Some(grant) = &grant {
        text += &format!("The key may {}.\n", printable(grant));
    }
    text.extend(policies.iter().map(|line| format!("The key has the {}\n", sentence(line))));

    let is_asked = |line: &String| {
        grant.as_ref() == Some(line) || policies.iter().any(|new| new.eq_ignore_ascii_case(line))
    };
    let mut others = own_permissions(user);
    others.retain(|line| !is_asked(line));
    others.extend(of_groups);

    let is_changed = !text.is_empty();
    text += &match (is_changed, others.is_empty()) {
        (true, true) => format!("Its user {name} has no other permissions.\n"),
        (false, true) => {
            format!("Its user {name} has no permissions yet: see `ferrozone user grant --help`.\n")
        }
        (_, false) => {
            section(&format!("It also has the existing permissions of its user {name}"), &others)
        }
    };
    if is_changed && user.access_keys.len() > 1 {
        text += &format!("The other keys of {name} now have the same permissions.\n");
    }
    text
}

fn sentence(line: &str) -> String {
    format!("{}.", line.trim_end_matches('.'))
}

pub(super) fn list_text(keys: &[AccessKeyInfo], now_ms: UnixMs) -> String {
    let row = |key: &AccessKeyInfo| {
        let is_expired = key.expires_ms.is_some_and(|expires_ms| expires_ms <= now_ms);
        let state = match (is_expired, key.is_active) {
            (true, _) => "expired",
            (false, true) => "enabled",
            (false, false) => "disabled",
        };
        vec![
            key.access_key.clone(),
            match (key.user.as_deref().unwrap_or("(root)"), &key.service_account) {
                (user, Some(_)) => format!("{user}, service account"),
                (user, None) => user.to_owned(),
            },
            state.to_owned(),
            ago(key.created_ms, now_ms),
            key.expires_ms.map_or_else(|| "never".to_owned(), |ms| until(ms, now_ms)),
            key.last_used_ms.map_or_else(|| "-".to_owned(), |ms| ago(ms, now_ms)),
        ]
    };
    table(&["access key", "user", "state", "created", "expires", "last used"], keys.iter().map(row))
}

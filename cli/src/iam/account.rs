//! `ferrozone account`: creates, limits, suspends and deletes accounts.

use admin_api::{
    Client, CreateAccount, DeleteAccount, GetAccount, ListAccounts, Reason, SetAccount,
};
use clap::{Args, Subcommand};
use node::config::Size;
use wire::om::{Account, AccountQuota, Edit, EntityCounts};

use super::key::SettingsArgs;
use super::{AccountEntities, DELETION_ORDER};
use crate::api::CliContext;
use crate::api::{PageArgs, more};
use crate::connection::Server;
use crate::output::usage;
use crate::show::{fields, or_dash, size, table, used};

#[derive(Debug, Subcommand)]
pub(crate) enum AccountCommand {
    /// List accounts with their usage and quotas.
    List(PageArgs),
    /// Show an account.
    Show {
        /// The account's name or id [default: the root user's account].
        account: Option<String>,
    },
    /// Create an account and print client settings for its root user.
    Create {
        name: String,
        #[command(flatten)]
        quota: QuotaArgs,
        #[command(flatten)]
        settings: SettingsArgs,
    },
    /// Set or remove an account's quota. Existing data that exceeds it is kept.
    Quota {
        /// The account's name or id.
        account: String,
        #[command(flatten)]
        quota: QuotaArgs,
        /// Remove the limits that this command does not set.
        #[arg(long)]
        clear: bool,
    },
    /// Deny all access keys and sessions of an account. Its data and shared access are kept.
    Suspend {
        /// The account's name or id.
        account: String,
    },
    /// Resume a suspended account.
    Resume {
        /// The account's name or id.
        account: String,
    },
    /// Delete an account that has no buckets.
    Delete {
        /// The account's name or id.
        account: String,
        /// Also delete its users, their access keys, and its groups, roles, policies and providers.
        #[arg(long)]
        force: bool,
    },
}

#[derive(Debug, Args)]
pub(crate) struct QuotaArgs {
    /// Maximum size of all its buckets together, before replication: 10GiB, 5TiB.
    #[arg(long, value_name = "SIZE")]
    bytes: Option<Size>,
    /// Maximum number of its buckets.
    #[arg(long, value_name = "COUNT")]
    buckets: Option<u64>,
}

impl QuotaArgs {
    /// Returns `current`, changed by the quotas that are given.
    fn apply_to(&self, current: AccountQuota) -> AccountQuota {
        AccountQuota {
            bytes: self.bytes.map(|size| size.0).or(current.bytes),
            buckets: self.buckets.or(current.buckets),
        }
    }
}

pub(crate) async fn run(
    context: &CliContext,
    server: &Server,
    command: AccountCommand,
) -> anyhow::Result<()> {
    let api = &context.api;
    let (account, is_suspended, quota) = match command {
        AccountCommand::List(PageArgs { after, max }) => {
            let request = ListAccounts { after, max };
            return context.show(request, |page| list_text(&page.items) + &more(&page.next)).await;
        }
        AccountCommand::Show { account } => {
            return context.show(GetAccount { account }, show_text).await;
        }
        AccountCommand::Create { name, quota, settings } => {
            let print = settings.printer(context, server);
            let quota = quota.apply_to(AccountQuota::default());
            let key = api.call(CreateAccount { name: name.clone(), quota }).await?;
            print(&key)?;
            if !context.is_json {
                eprintln!("It is the root key of the new account {name} ({}).", key.account);
            }
            return Ok(());
        }
        AccountCommand::Delete { account, force } => {
            delete(api, &account, force).await?;
            return context.done(&(), &format!("The account {account} is deleted."));
        }
        AccountCommand::Quota { account, quota, clear } => {
            let is_given = clear || quota.bytes.is_some() || quota.buckets.is_some();
            if !is_given {
                return Err(usage("specify a quota: --bytes 10GiB, --buckets 5, or --clear"));
            }
            let current = api.call(GetAccount { account: Some(account.clone()) }).await?.quota;
            let quota = quota.apply_to(if clear { AccountQuota::default() } else { current });
            (account, None, Some(quota))
        }
        AccountCommand::Suspend { account } => (account, Some(true), None),
        AccountCommand::Resume { account } => (account, Some(false), None),
    };

    api.call(SetAccount { account: account.clone(), is_suspended, quota }).await?;
    context.show(GetAccount { account: Some(account) }, show_text).await
}

async fn delete(api: &Client, account: &str, force: bool) -> anyhow::Result<()> {
    // No user is deleted unless the server has no other reason to keep the account.
    let request = || DeleteAccount { account: account.to_owned() };
    match api.call(request()).await {
        Err(refusal) if force && refusal.reason == Some(Reason::AccountHasEntities) => {}
        Err(mut refusal) if refusal.reason == Some(Reason::AccountHasEntities) => {
            refusal.message += " --force does that.";
            return Err(refusal.into());
        }
        outcome => return Ok(outcome?),
    }

    let entities = AccountEntities { api, account: Some(account.to_owned()) };
    for kind in DELETION_ORDER {
        for entity in entities.all(kind).await? {
            entities.edit(kind, &entity.name, vec![Edit::Purge]).await?;
        }
    }
    Ok(api.call(request()).await?)
}

fn state(account: &Account) -> String {
    if account.is_suspended { "suspended" } else { "active" }.to_owned()
}

fn list_text(accounts: &[Account]) -> String {
    let row = |account: &Account| {
        vec![
            account.name.clone(),
            account.id.clone(),
            state(account),
            account.entities.users.to_string(),
            account.buckets.to_string(),
            or_dash(account.quota.buckets, |count| count.to_string()),
            size(account.used_bytes),
            or_dash(account.quota.bytes, size),
        ]
    };
    let header = ["account", "id", "state", ">users", ">buckets", ">quota", ">used", ">quota"];
    table(&header, accounts.iter().map(row))
}

fn show_text(account: &Account) -> String {
    let EntityCounts { users, groups, roles, policies, providers } = account.entities;
    let buckets_max = account.quota.buckets.map(|count| count.to_string());
    fields(&[
        ("account", account.name.clone()),
        ("id", account.id.clone()),
        ("canonical id", account.canonical_id.0.clone()),
        ("state", state(account)),
        ("buckets", used(account.buckets.to_string(), buckets_max)),
        ("used", used(size(account.used_bytes), account.quota.bytes.map(size))),
        ("users", users.to_string()),
        ("groups", groups.to_string()),
        ("roles", roles.to_string()),
        ("policies", policies.to_string()),
        ("providers", providers.to_string()),
    ])
}

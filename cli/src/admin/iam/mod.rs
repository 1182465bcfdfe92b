//! `ferrozone admin key | user | group | policy | account | bucket`: manages who may do what.
//!
//! Invariant: a secret is printed once, by the command that created it, and is never an argument.
//!
//! Not here: roles and OpenID Connect providers (the IAM API, `provision`), why a request was
//! refused (`access`).

pub(super) mod account;
pub(crate) mod bucket;
mod entity;
pub(crate) mod key;
pub(super) mod policy;
pub(super) mod user;

use admin_api::{ChangeEntities, Client, GetEntity, ListEntities, Refusal};
use clap::Args;
use wire::om::{Edit, Entity, EntityChange, EntityKind};

/// The arguments of a group of commands that work within one account.
#[derive(Debug, Args)]
pub(crate) struct InAccount<C: clap::Subcommand> {
    /// Name or id of the account [default: the first one, whose root is the root user].
    #[arg(long, global = true)]
    account: Option<String>,
    #[command(subcommand)]
    command: C,
}

/// The users, groups, roles, policies and providers of one account.
pub(crate) struct AccountEntities<'a> {
    pub(crate) api: &'a Client,
    /// None is the first account.
    pub(crate) account: Option<String>,
}

impl AccountEntities<'_> {
    pub(crate) async fn get(&self, kind: EntityKind, name: &str) -> Result<Entity, Refusal> {
        let (account, name) = (self.account.clone(), name.to_owned());
        self.api.call(GetEntity { account, kind, name }).await
    }

    /// Returns all entities of a kind.
    pub(crate) async fn all(&self, kind: EntityKind) -> Result<Vec<Entity>, Refusal> {
        self.list(kind, None).await
    }

    /// Returns the members of a group, or the entities to which a policy is attached.
    async fn referring_to(&self, target: &Entity) -> Result<Vec<Entity>, Refusal> {
        let mut entities = self.list(target.kind, Some(&target.name)).await?;
        entities.sort_by(|a, b| (a.kind.name(), &a.name).cmp(&(b.kind.name(), &b.name)));
        Ok(entities)
    }

    async fn list(&self, kind: EntityKind, target: Option<&str>) -> Result<Vec<Entity>, Refusal> {
        let page = |after, max| ListEntities {
            account: self.account.clone(),
            kind,
            referring_to: target.map(str::to_owned),
            after,
            max,
        };
        self.api.call_all(page).await
    }

    /// Edits one entity. All edits take effect, or none.
    pub(crate) async fn edit(
        &self,
        kind: EntityKind,
        name: &str,
        edits: Vec<Edit>,
    ) -> Result<(), Refusal> {
        self.change(vec![EntityChange { kind, name: name.to_owned(), edits }]).await
    }

    async fn change(&self, changes: Vec<EntityChange>) -> Result<(), Refusal> {
        let warnings: Vec<String> = changes.iter().flat_map(policy::warnings_of_change).collect();
        self.api.call(ChangeEntities { account: self.account.clone(), changes }).await?;
        for warning in warnings {
            eprintln!("Warning: {warning}.");
        }
        Ok(())
    }
}

/// The kinds of entities, in an order in which they can be deleted: each before those that it can
/// refer to.
pub(crate) const DELETION_ORDER: [EntityKind; 5] = [
    EntityKind::User,
    EntityKind::Role,
    EntityKind::Provider,
    EntityKind::Group,
    EntityKind::Policy,
];

//! `ferrozone policy`: manages managed policies, and attaches them to users, groups and
//! roles.

use std::path::{Path, PathBuf};

use admin_api::{ErrorResponse, ListBuiltInPolicies};
use anyhow::Context;
use auth::Policy;
use clap::{Args, Subcommand};
use serde_json::{Value, json};
use wire::om::{Edit, EntityChange, EntityKind, PolicyDocument, PolicyRef, built_in_policy};

use super::entity::section;
use super::{AccountEntities, InAccount};
use crate::api::CliContext;
use crate::show::{printable, table};

#[derive(Debug, Subcommand)]
pub(crate) enum PolicyCommand {
    /// List the account's policies and the built-in ones.
    List,
    /// Show a policy's document and what it is attached to.
    Show { name: String },
    /// Create a policy.
    Create {
        name: String,
        /// File with its document in AWS's policy language, or - for standard input.
        file: PathBuf,
    },
    /// Replace a policy's document. It takes effect immediately.
    Update {
        name: String,
        /// File with the document, or - for standard input.
        file: PathBuf,
    },
    /// Delete a policy that is not attached.
    Delete { name: String },
    /// Attach a policy to a user, group or role.
    Attach {
        name: String,
        #[command(flatten)]
        principal: PrincipalArgs,
    },
    /// Detach a policy from a user, group or role.
    Detach {
        name: String,
        #[command(flatten)]
        principal: PrincipalArgs,
    },
}

/// Who has a policy.
#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
pub(crate) struct PrincipalArgs {
    /// Name of the user.
    #[arg(long)]
    user: Option<String>,
    /// Name of the group.
    #[arg(long)]
    group: Option<String>,
    /// Name of the role.
    #[arg(long)]
    role: Option<String>,
}

impl PrincipalArgs {
    fn entity(self) -> (EntityKind, String) {
        match (self.user, self.group) {
            (Some(user), _) => (EntityKind::User, user),
            (_, Some(group)) => (EntityKind::Group, group),
            _ => (EntityKind::Role, self.role.unwrap_or_default()),
        }
    }
}

pub(crate) async fn run(
    context: &CliContext,
    InAccount { account, command }: InAccount<PolicyCommand>,
) -> anyhow::Result<()> {
    let entities = AccountEntities { api: &context.api, account };
    let ((kind, name), edits, done) = match command {
        PolicyCommand::List => return list(context, &entities).await,
        PolicyCommand::Show { name } => return show(context, &entities, &name).await,
        PolicyCommand::Create { name, file } => {
            let create = Edit::Create { path: "/".to_owned() };
            let edits = vec![create, Edit::SetDocument(read(&file)?)];
            ((EntityKind::Policy, name), edits, "is created".to_owned())
        }
        PolicyCommand::Update { name, .. } | PolicyCommand::Delete { name }
            if built_in_policy(&name).is_some() =>
        {
            return Err(ErrorResponse::conflict(format!(
                "{name} is a built-in policy and cannot be changed"
            ))
            .into());
        }
        PolicyCommand::Update { name, file } => {
            let edits = vec![Edit::SetDocument(read(&file)?)];
            ((EntityKind::Policy, name), edits, "has the new document".to_owned())
        }
        PolicyCommand::Delete { name } => {
            ((EntityKind::Policy, name), vec![Edit::Purge], "is deleted".to_owned())
        }
        PolicyCommand::Attach { name, principal } => {
            let done = format!("has the policy {name}");
            (principal.entity(), vec![Edit::Attach(PolicyRef::named(&name))], done)
        }
        PolicyCommand::Detach { name, principal } => {
            let done = format!("no longer has the policy {name}");
            (principal.entity(), vec![Edit::Detach(PolicyRef::named(&name))], done)
        }
    };

    entities.edit(kind, &name, edits).await?;
    context.done(&(), &format!("The {} {name} {done}.", kind.name()))
}

fn read(file: &Path) -> anyhow::Result<PolicyDocument> {
    Ok(crate::input::read_file_or_input(file)?.into())
}

async fn list(context: &CliContext, entities: &AccountEntities<'_>) -> anyhow::Result<()> {
    let own = entities.all(EntityKind::Policy).await?;
    let built_in = context.api.call(ListBuiltInPolicies {}).await?;

    let own_rows = own.iter().map(|policy| [&policy.name, "own", &policy.description]);
    let others = built_in.iter().map(|policy| [&policy.name, "built in", &policy.description]);
    let rows = own_rows.chain(others).map(|row| row.map(str::to_owned).to_vec());
    let text = table(&["policy", "kind", "description"], rows);
    context.print(&json!({"own": own, "built_in": built_in}), &text)
}

async fn show(
    context: &CliContext,
    entities: &AccountEntities<'_>,
    name: &str,
) -> anyhow::Result<()> {
    if built_in_policy(name).is_some() {
        let all = context.api.call(ListBuiltInPolicies {}).await?;
        let policy = all.iter().find(|policy| policy.name.eq_ignore_ascii_case(name));
        let policy = policy.with_context(|| format!("the server has no policy {name}"))?;
        let text = format!("{}\n\n{}", policy.description, indented(&policy.document)?);
        return context.print(policy, &text);
    }

    let policy = entities.get(EntityKind::Policy, name).await?;
    let stored = &policy.document().context("the policy has no document")?.text;
    let mut document = indented(stored)?;
    for warning in warnings(stored) {
        document.push_str(&format!("Warning: {warning}.\n"));
    }
    let principals = entities.referring_to(&policy).await?;
    let principals: Vec<_> = principals
        .iter()
        .map(|principal| format!("{} {}", principal.kind.name(), principal.name))
        .collect();
    let text = format!("{}\n\n{document}\n{}", policy.arn(), section("Attached to", &principals));
    context.print(&policy, &text)
}

/// Returns a sentence for each word of a policy that is accepted although it is not known here.
pub(super) fn warnings(document: &str) -> Vec<String> {
    let policy = Policy::parse_identity(document).or_else(|_| Policy::parse_trust(document));
    policy.iter().flat_map(Policy::warnings).map(|it| printable(&it.to_string())).collect()
}

/// Returns the [`warnings`] about the documents in a change, each with its place.
pub(super) fn warnings_of_change(EntityChange { kind, name, edits }: &EntityChange) -> Vec<String> {
    let mut found = Vec::new();
    for edit in edits {
        let (part, document) = match edit {
            Edit::SetDocument(document) => (String::new(), document),
            Edit::SetTrustPolicy(document) => ("the trust policy of ".to_owned(), document),
            Edit::PutInlinePolicy { name, document } => {
                (format!("the inline policy {name} of "), document)
            }
            _ => continue,
        };
        let in_place = |warning| format!("in {part}the {} {name}, {warning}", kind.name());
        found.extend(warnings(&document.text).into_iter().map(in_place));
    }
    found
}

fn indented(document: &str) -> anyhow::Result<String> {
    Ok(format!("{:#}\n", serde_json::from_str::<Value>(document)?))
}

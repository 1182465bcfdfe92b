//! The three calls of MinIO's admin API that start-up scripts make: `mc admin user add`,
//! `mc admin policy create` and `mc admin policy attach`. They exist only with `--compat minio`.
//!
//! A user of MinIO becomes an IAM user with one access key of the same name.
//!
//! Invariants:
//! * Only the root user may call. That is checked before a body is read or a key is derived.
//! * A call is one change of IAM's entities, with the same checks of documents and the same rules.
//! * MinIO's names have case and IAM's do not, so two names of MinIO never share an entity.
//!
//! Not here: the reasons (docs/design/0036).

mod payload;

use std::collections::BTreeSet;
use std::fmt::Display;
use std::sync::Arc;

use auth::minio::{Translation, identity_policy, translate};
use http::{Method, StatusCode};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::json;
use wire::om::{
    ChangeEntities, Edit, Entity, EntityChange, EntityKind, GetEntity, IAM_POLICY_BYTES_MAX,
    IamErrorKind, KeyEdit, KeySecret, PolicyDialect, PolicyRef, Rejection, Secret, UserId,
    account_id,
};

use super::call::parse_apart;
use super::form::{checked_name, invalid, no_such};
use crate::access::request::RequestContext;
use crate::body::request_body::{BodySource, read_whole};
use crate::config::MinioMode;
use crate::protocol::error::{S3Error, clip};
use crate::protocol::response::{self, HandlerResult};
use crate::protocol::target::RequestTarget;

/// The policy `readonly` of MinIO. Unlike our policy of that name, it does not allow listing.
const READ_ONLY: &str = concat!(
    r#"{"Version":"2012-10-17","Statement":[{"Effect":"Allow","#,
    r#""Action":["s3:GetBucketLocation","s3:GetObject"],"Resource":"*"}]}"#
);

/// The policy `writeonly` of MinIO. Unlike ours, it does not allow to list or abort an upload.
const WRITE_ONLY: &str = concat!(
    r#"{"Version":"2012-10-17","Statement":[{"Effect":"Allow","#,
    r#""Action":"s3:PutObject","Resource":"*"}]}"#
);

/// The command that replaces a call, by a part of the call's name. The first match counts.
const COMMANDS: &[(&str, &str)] = &[
    ("service-account", "ferrozone admin key"),
    ("access-key", "ferrozone admin key"),
    ("polic", "ferrozone admin policy"),
    ("user", "ferrozone admin user"),
    ("group", "ferrozone admin group"),
    ("quota", "ferrozone bucket quota"),
    ("heal", "ferrozone admin repair"),
    ("trace", "ferrozone top"),
    ("info", "ferrozone admin status"),
];

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct NewUser {
    secret_key: Secret,
    status: UserStatus,
    /// Clients before 2019 attach a policy in the same call.
    #[serde(default)]
    policy: String,
}

#[derive(Deserialize, PartialEq)]
#[serde(rename_all = "lowercase")]
enum UserStatus {
    Enabled,
    Disabled,
}

#[derive(Deserialize)]
struct Attachment {
    policies: Vec<String>,
    user: Option<String>,
    group: Option<String>,
}

/// Returns the name of the call, if the path is one of MinIO's admin API.
pub(crate) fn call_name(target: &RequestTarget) -> Option<&str> {
    if target.is_virtual_host() || target.bucket.as_deref() != Some("minio") {
        return None;
    }
    let path = target.key.as_ref()?.as_str();
    path.strip_prefix("admin/v3/").or_else(|| path.strip_prefix("admin/v4/"))
}

/// Answers a call of MinIO's admin API.
pub(crate) async fn handle(context: &Arc<RequestContext>, body: BodySource) -> HandlerResult {
    let name = call_name(&context.target).unwrap_or_default();
    let call = |operation| {
        context.update_log_fields(|log| log.operation = Some(operation));
        RootCall::authorize(context)
    };

    let status = match (&context.parts.method, name) {
        (&Method::PUT, "add-user") => call("MinioAddUser")?.add_user(body).await?,
        (&Method::PUT, "add-canned-policy") => {
            call("MinioCreatePolicy")?.create_policy(body).await?
        }
        (&Method::POST, "idp/builtin/policy/attach") => {
            call("MinioAttachPolicy")?.attach_policies(body).await?
        }
        _ => return Err(not_implemented(name)),
    };
    Ok(response::empty(status))
}

fn not_implemented(name: &str) -> S3Error {
    let found = COMMANDS.iter().find(|(part, _)| name.contains(part));
    let command = found.map_or("ferrozone admin", |(_, command)| command);
    let message = format!(
        "This server is Ferrozone. Of `mc admin` it has only `user add`, `policy create` and \
         `policy attach`. Use `{command}` in place of the call {}.",
        clip(name)
    );
    S3Error::new("NotImplemented", StatusCode::NOT_IMPLEMENTED, message)
}

/// A call that the root user has signed.
struct RootCall<'a> {
    context: &'a RequestContext,
    mode: &'a MinioMode,
    account: UserId,
    /// Who calls, for the log.
    actor: String,
}

impl<'a> RootCall<'a> {
    /// Refuses everybody but the root user. A gateway knows nobody else's secret key, with which
    /// the bodies are encrypted.
    fn authorize(context: &'a RequestContext) -> Result<Self, S3Error> {
        let mode = context.gateway.config.minio.as_ref();
        match mode.zip(context.caller.identity()) {
            Some((mode, caller))
                if caller.access_key == mode.root_access_key && caller.iam().is_none() =>
            {
                let actor = caller.actor();
                Ok(Self { context, mode, account: UserId(caller.user_id.clone()), actor })
            }
            _ => Err(S3Error::access_denied_openly(
                "Only the root user may use `mc admin`. Others use `ferrozone admin` or IAM's API.",
            )),
        }
    }

    /// Creates a user, or gives an existing one a new secret key.
    async fn add_user(&self, body: BodySource) -> Result<StatusCode, S3Error> {
        let name = self.name("accessKey")?;
        let NewUser { secret_key, status, policy } = self.read_encrypted(body).await?;
        if !policy.is_empty() {
            return Err(invalid("Attach the policy with `mc admin policy attach`."));
        }
        let known = self.find(EntityKind::User, name).await?;

        let access_key = name.to_owned();
        let mut edits = vec![Edit::CreateIfMissing];
        if known.as_ref().is_some_and(|user| user.access_keys.contains(&access_key)) {
            edits.push(Edit::Key(KeyEdit::Delete { access_key: access_key.clone() }));
        }
        edits.push(Edit::Key(KeyEdit::Add {
            access_key: access_key.clone(),
            secret: KeySecret::Plain(secret_key),
            expires_ms: None,
        }));
        if status == UserStatus::Disabled {
            edits.push(Edit::Key(KeyEdit::SetActive { access_key, is_active: false }));
        }

        self.change(EntityKind::User, name, edits).await.map(|()| StatusCode::OK)
    }

    /// Creates a managed policy, or replaces its document.
    async fn create_policy(&self, body: BodySource) -> Result<StatusCode, S3Error> {
        let name = self.name("name")?;
        let body = read_whole(self.context, body, IAM_POLICY_BYTES_MAX).await?;
        let text = std::str::from_utf8(&body).map_err(|_| invalid("The policy is not UTF-8."))?;
        let name = stored_name(name)?;
        self.find(EntityKind::Policy, &name).await?;

        let text = text.to_owned();
        let (document, losses) = parse_apart(self.context, &self.context.caller, move || {
            auth::Policy::parse_identity(&text).map(|_| translated(&text))
        })
        .await??;
        for loss in losses {
            tracing::warn!(policy = name, "stored a policy that allows less than in MinIO: {loss}");
        }

        let edits = vec![Edit::CreateIfMissing, Edit::SetDocument(document.into())];
        self.change(EntityKind::Policy, &name, edits).await.map(|()| StatusCode::OK)
    }

    /// Attaches policies to a user or group. Those that it has already stay.
    async fn attach_policies(&self, body: BodySource) -> Result<StatusCode, S3Error> {
        let Attachment { policies, user, group } = self.read_encrypted(body).await?;
        let (kind, name) = match (&user, &group) {
            (Some(user), None) => (EntityKind::User, checked_name("user", user)?),
            (None, Some(group)) => (EntityKind::Group, checked_name("group", group)?),
            _ => return Err(invalid("Name either a user or a group.")),
        };
        self.find(kind, name).await?.ok_or_else(|| no_such(kind.name(), name))?;

        let mut edits = Vec::new();
        for policy in &policies {
            let own = stored_name(checked_name("policy", policy)?)?;
            let canned = canned_policy(policy);
            if self.find(EntityKind::Policy, &own).await?.is_some() || canned.is_empty() {
                edits.push(Edit::Attach(PolicyRef::named(&own)));
            } else {
                edits.extend(canned);
            }
        }

        // With 200, the client would expect an encrypted summary.
        self.change(kind, name, edits).await.map(|()| StatusCode::NO_CONTENT)
    }

    fn name(&self, parameter: &str) -> Result<&'a str, S3Error> {
        checked_name(parameter, self.context.query.get(parameter).unwrap_or_default())
    }

    async fn read_encrypted<T: DeserializeOwned>(&self, body: BodySource) -> Result<T, S3Error> {
        let body = read_whole(self.context, body, payload::BODY_BYTES_MAX).await?;
        let plain = payload::decrypt(&body, &self.mode.root_secret_key).await?;
        // The parser's message could repeat a password.
        serde_json::from_slice(&plain).map_err(|_| invalid("The body lacks the call's fields."))
    }

    /// Finds an entity. Fails if its name has another case, because MinIO would take it for a
    /// different one.
    async fn find(&self, kind: EntityKind, name: &str) -> Result<Option<Box<Entity>>, S3Error> {
        match self.context.gateway.session.call(GetEntity::of(&self.account, kind, name)).await? {
            Some(other) if other.name != name => {
                let (kind, other) = (kind.name(), other.name);
                let message =
                    format!("The {kind} {other} exists. Names must differ in more than case.");
                Err(Rejection::Iam(IamErrorKind::EntityAlreadyExists, message).into())
            }
            found => Ok(found),
        }
    }

    async fn change(&self, kind: EntityKind, name: &str, edits: Vec<Edit>) -> Result<(), S3Error> {
        let mut changes = vec![EntityChange { kind, name: name.to_owned(), edits }];
        let arn = kind.arn(&account_id(&self.account.0), "/", name);
        self.context.update_log_fields(|log| log.resource = Some(arn));
        super::log_changes(self.context, &changes[0]);
        let changes = parse_apart(self.context, &self.context.caller, move || {
            auth::check_documents(&mut changes, PolicyDialect::Minio).map(|()| changes)
        })
        .await?;

        let send = |authority| {
            self.context.gateway.session.call(ChangeEntities {
                account: self.account.clone(),
                changes: changes.clone(),
                judged: None,
                is_privileged: true,
                actor: self.actor.clone(),
                authority,
            })
        };
        self.context.with_authority(send).await??;
        Ok(())
    }
}

/// Returns the document that means here what `text` means in MinIO, and what it allows less.
fn translated(text: &str) -> Result<(String, BTreeSet<String>), S3Error> {
    let refuse = |error: &dyn Display| invalid(format!("The policy cannot be used here: {error}."));
    let policy = serde_json::from_str(text).map_err(|error| refuse(&error))?;
    let Translation { statements, denies_admin, losses } =
        translate(&policy).map_err(|error| refuse(&error))?;
    if statements.is_empty() && !denies_admin {
        return Err(refuse(&"it has no effect on S3. Use `ferrozone admin policy`"));
    }

    let denial = json!({"Effect": "Deny", "Action": "admin:*", "Resource": "*"});
    let document = identity_policy(&statements, denies_admin.then_some(denial));
    Ok((document.map_err(|error| refuse(&error))?, losses))
}

/// Returns the name under which a script's own policy is stored. MinIO lets it replace a ready-made
/// one. Ours cannot be replaced, and must not be attached in its place.
fn stored_name(name: &str) -> Result<String, S3Error> {
    let is_ready_made =
        |name: &str| PolicyRef::named(name).is_built_in || !canned_policy(name).is_empty();
    if let Some(other) = name.strip_prefix("minio-").filter(|other| is_ready_made(other)) {
        return Err(invalid(format!("The name {name} is reserved for the policy {other}.")));
    }
    Ok(if is_ready_made(name) { format!("minio-{name}") } else { name.to_owned() })
}

/// Returns the edits that give the rights of one of MinIO's ready-made policies. There are none for
/// any other name.
fn canned_policy(name: &str) -> Vec<Edit> {
    let attach = |name| Edit::Attach(PolicyRef::named(name));
    let inline = |text: &str| Edit::PutInlinePolicy {
        name: format!("minio-{name}"),
        document: text.to_owned().into(),
    };
    match name {
        "readwrite" => vec![attach("AmazonS3FullAccess")],
        "readonly" => vec![inline(READ_ONLY)],
        "writeonly" => vec![inline(WRITE_ONLY)],
        "diagnostics" => vec![attach("admin-monitoring")],
        "consoleAdmin" => vec![attach("AdministratorAccess"), attach("admin-full")],
        _ => Vec::new(),
    }
}

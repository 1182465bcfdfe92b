//! The commonly used calls of MinIO's admin API (`mc admin`), mapped to IAM, and MinIO's variant of
//! AssumeRole. They exist only with `--compat minio`.
//!
//! * `users`: users and groups. A user of MinIO is an IAM user with an access key of the same name.
//! * `policies`: managed policies, MinIO's built-in policies, and their attachments.
//! * `service_accounts`: additional access keys of a user, which a policy can limit.
//! * `server`: the state of the cluster, and quotas.
//! * `session`: temporary credentials without a role. `payload`: encrypted bodies.
//!
//! Invariants:
//! * Only the root user may call the admin API. That is checked before a body is read or its
//!   decryption key is derived, which is expensive.
//! * Each call is one atomic IAM change, validated like a change through the IAM API.
//! * MinIO's names are case-sensitive and IAM's are not. If `Alice` exists, a call for `alice`
//!   fails instead of modifying that user.
//!
//! See docs/design/minio.md#the-drop-in-mode for the rationale.

mod payload;
mod policies;
mod server;
mod service_accounts;
pub(super) mod session;
mod users;

use std::sync::Arc;

use http::header::CONTENT_TYPE;
use http::{HeaderValue, StatusCode};
use serde::de::DeserializeOwned;
use serde_json::Value;
use wire::om::{
    AccessKeyInfo, ChangeEntities, Edit, Entity, EntityChange, EntityKind, EntitySelection,
    GetAccessKeys, GetEntity, IamErrorKind, ListBuckets, ListEntities, OmCall, PolicyDialect,
    Rejection, RootKey, UserId, account_id,
};

use super::call::parse_apart;
use super::form::{NAME_BYTES_MAX, invalid};
use crate::access::request::RequestContext;
use crate::body::request_body::{BodySource, read_to_end};
use crate::config::MinioMode;
use crate::protocol::error::{S3Error, clip};
use crate::protocol::request::target::RequestTarget;
use crate::protocol::response::{self, HandlerResult, Response, ResponseBody};

/// Number of entities that are read from OM in one call.
const PAGE: u32 = 100;

/// The command that replaces a call, by a part of the call's name. The first match is used.
const COMMANDS: &[(&str, &str)] = &[
    ("idp", "ferrozone admin role"),
    ("config", "ferrozone server --help"),
    ("heal", "ferrozone admin repair"),
    ("trace", "ferrozone top"),
    ("remote-target", "ferrozone admin target"),
    ("replication", "ferrozone admin target"),
    ("kms", "ferrozone admin encryption-key"),
    ("usage", "ferrozone du"),
    ("info", "ferrozone status"),
];

/// Returns the name of the call, if the path is one of MinIO's admin API.
pub(crate) fn call_name(target: &RequestTarget) -> Option<&str> {
    if target.is_virtual_host() || target.bucket.as_deref() != Some("minio") {
        return None;
    }
    let path = target.key.as_ref()?.as_str();
    path.strip_prefix("admin/v3/").or_else(|| path.strip_prefix("admin/v4/"))
}

/// Handles a call of MinIO's admin API.
pub(crate) async fn handle(context: &Arc<RequestContext>, body: BodySource) -> HandlerResult {
    let call = |operation| {
        context.update_log_fields(|log| log.operation = Some(operation));
        RootCall::confirm(context)
    };

    match (context.parts.method.as_str(), call_name(&context.target).unwrap_or_default()) {
        ("PUT", "add-user") => call("MinioAddUser").await?.add_user(body).await,
        ("GET", "user-info") => call("MinioGetUser").await?.get_user().await,
        ("GET", "list-users") => call("MinioListUsers").await?.list_users().await,
        ("PUT", "set-user-status") => call("MinioSetUserStatus").await?.set_user_status().await,
        ("DELETE", "remove-user") => call("MinioRemoveUser").await?.remove_user().await,

        ("PUT", "update-group-members") => call("MinioUpdateGroup").await?.update_group(body).await,
        ("GET", "group") => call("MinioGetGroup").await?.get_group().await,
        ("GET", "groups") => call("MinioListGroups").await?.list_groups().await,
        ("PUT", "set-group-status") => call("MinioSetGroupStatus").await?.set_group_status().await,

        ("PUT", "add-canned-policy") => call("MinioCreatePolicy").await?.create_policy(body).await,
        ("GET", "info-canned-policy") => call("MinioGetPolicy").await?.get_policy().await,
        ("GET", "list-canned-policies") => call("MinioListPolicies").await?.list_policies().await,
        ("DELETE", "remove-canned-policy") => {
            call("MinioRemovePolicy").await?.remove_policy().await
        }
        ("POST", "idp/builtin/policy/attach") => {
            call("MinioAttachPolicy").await?.attach(body).await
        }
        ("POST", "idp/builtin/policy/detach") => {
            call("MinioDetachPolicy").await?.detach(body).await
        }
        ("PUT", "set-user-or-group-policy") => call("MinioSetPolicies").await?.set_policies().await,
        ("GET", "idp/builtin/policy-entities") => {
            call("MinioListAttachments").await?.list_attachments().await
        }

        ("PUT", "add-service-account") => {
            call("MinioAddServiceAccount").await?.add_service_account(body).await
        }
        ("GET", "info-service-account" | "info-access-key") => {
            call("MinioGetServiceAccount").await?.get_service_account().await
        }
        ("GET", "list-service-accounts") => {
            call("MinioListServiceAccounts").await?.list_service_accounts().await
        }
        ("GET", "list-access-keys-bulk") => {
            call("MinioListAccessKeys").await?.list_access_keys().await
        }
        ("POST", "update-service-account") => {
            call("MinioUpdateServiceAccount").await?.update_service_account(body).await
        }
        ("DELETE", "delete-service-account") => {
            call("MinioRemoveServiceAccount").await?.remove_service_account().await
        }

        ("GET", "info") => call("MinioGetServerInfo").await?.server_info().await,
        ("GET", "get-bucket-quota") => call("MinioGetBucketQuota").await?.get_quota().await,
        ("PUT", "set-bucket-quota") => call("MinioSetBucketQuota").await?.set_quota(body).await,
        (_, name) => Err(not_implemented(name)),
    }
}

fn not_implemented(name: &str) -> S3Error {
    let found = COMMANDS.iter().find(|(part, _)| name.contains(part));
    let command = found.map_or("ferrozone admin", |(_, command)| command);
    let message = format!(
        "This server is Ferrozone. Of `mc admin` it has only `info` and the commands for users, \
         groups, policies and access keys. See `{command}` in place of the call {}.",
        clip(name)
    );
    S3Error::new("NotImplemented", StatusCode::NOT_IMPLEMENTED, message)
}

/// Returns MinIO's error for a missing entity. Programs test for these codes and messages.
fn no_such(kind: EntityKind) -> S3Error {
    match kind {
        EntityKind::Group => {
            S3Error::not_found("XMinioAdminNoSuchGroup", "The specified group does not exist.")
        }
        EntityKind::Policy => {
            S3Error::not_found("XMinioAdminNoSuchPolicy", "The canned policy does not exist.")
        }
        _ => S3Error::not_found("XMinioAdminNoSuchUser", "The specified user does not exist."),
    }
}

/// Rejects a name that is not safe to repeat in messages and logs. OM checks those of new entities.
fn checked_name<'a>(parameter: &str, name: &'a str) -> Result<&'a str, S3Error> {
    if name.is_empty() || name.len() > NAME_BYTES_MAX || name.contains(char::is_control) {
        return Err(invalid(format!("{parameter} must consist of printable characters.")));
    }
    Ok(name)
}

fn done() -> Response {
    response::empty(StatusCode::OK)
}

fn json_response(value: &Value) -> Response {
    let mut response = Response::new(ResponseBody::Whole(value.to_string().into()));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

fn parse_json<T: DeserializeOwned>(body: &[u8]) -> Result<T, S3Error> {
    // The parser's message could repeat a password.
    serde_json::from_slice(body).map_err(|_| invalid("The request body lacks required fields."))
}

/// A call that the root user has signed.
struct RootCall<'a> {
    context: &'a RequestContext,
    mode: &'a MinioMode,
    root: RootKey,
    account: UserId,
    /// Who calls, for the log.
    actor: String,
}

impl<'a> RootCall<'a> {
    /// Like [`Self::authorize`], and has OM confirm the caller's key. The gateway may have cached a
    /// signing key of a former password.
    async fn confirm(context: &'a RequestContext) -> Result<Self, S3Error> {
        let call = Self::authorize(context)?;
        let list = |authority, attempt| {
            let (owner, prefix, after) = (call.account.clone(), String::new(), String::new());
            context.om(attempt).call(ListBuckets { owner, prefix, after, max: 0, authority })
        };
        context.with_authority(list).await??;
        Ok(call)
    }

    /// Denies all callers except the root user. Bodies are encrypted with the caller's secret key,
    /// and a gateway knows only the root user's.
    fn authorize(context: &'a RequestContext) -> Result<Self, S3Error> {
        let mode = context.gateway.config.minio.as_ref();
        match mode.zip(context.caller.identity()) {
            Some((mode, caller))
                if caller.access_key == mode.root.read().access_key && caller.iam().is_none() =>
            {
                let (actor, root) = (caller.actor(), mode.root.read().clone());
                Ok(Self { context, mode, root, account: UserId(caller.user_id.clone()), actor })
            }
            _ => Err(S3Error::access_denied_openly(
                "Only the root user may use `mc admin`. Other users can use `ferrozone` or the \
                 IAM API.",
            )),
        }
    }

    fn name(&self, parameter: &str) -> Result<&'a str, S3Error> {
        checked_name(parameter, self.context.query.get(parameter).unwrap_or_default())
    }

    /// Returns the names in a parameter that may be given several times.
    fn names(&self, parameter: &str) -> Result<Vec<&'a str>, S3Error> {
        let given = self.context.query.iter().filter(|other| other.name == parameter);
        given.map(|given| checked_name(parameter, &given.value)).collect()
    }

    async fn read_json<T: DeserializeOwned>(&self, body: BodySource) -> Result<T, S3Error> {
        parse_json(&read_to_end(self.context, body, payload::BODY_BYTES_MAX).await?)
    }

    async fn read_encrypted<T: DeserializeOwned>(&self, body: BodySource) -> Result<T, S3Error> {
        let body = read_to_end(self.context, body, payload::BODY_BYTES_MAX).await?;
        parse_json(&payload::decrypt(&body, &self.root.secret_key).await?)
    }

    async fn encrypted_response(&self, value: &Value) -> HandlerResult {
        let body = payload::encrypt(value.to_string().into(), &self.root.secret_key).await?;
        Ok(Response::new(ResponseBody::Whole(body.into())))
    }

    /// Sends a request that has no `Authority`. OM cannot reject it as stale, so it needs no retry
    /// loop; [`Self::confirm`] has already had OM check the caller's key. A request that has an
    /// `Authority` must use `RequestContext::with_authority` instead.
    async fn om_without_authority<C: OmCall>(&self, request: C) -> Result<C::Reply, S3Error> {
        Ok(self.context.gateway.om_outside_retry_loop().call(request).await?)
    }

    /// Finds an entity. Fails if its name has another case, because MinIO would take it for a
    /// different one.
    async fn find(&self, kind: EntityKind, name: &str) -> Result<Option<Box<Entity>>, S3Error> {
        match self.om_without_authority(GetEntity::of(&self.account, kind, name)).await? {
            Some(other) if other.name != name => {
                let (kind, other) = (kind.name(), other.name);
                let message =
                    format!("The {kind} {other} exists. Names must differ in more than case.");
                Err(Rejection::Iam(IamErrorKind::EntityAlreadyExists, message).into())
            }
            found => Ok(found),
        }
    }

    async fn existing(&self, kind: EntityKind, name: &str) -> Result<Box<Entity>, S3Error> {
        self.find(kind, name).await?.ok_or_else(|| no_such(kind))
    }

    /// Calls `visit` with each entity of a selection. MinIO's listings have no pages.
    async fn for_each(
        &self,
        selection: EntitySelection,
        mut visit: impl FnMut(Entity),
    ) -> Result<(), S3Error> {
        let mut next = Some(String::new());
        while let Some(after) = next {
            let (account, selection) = (account_id(&self.account.0), selection.clone());
            let path_prefix = String::new();
            let request = ListEntities { account, selection, path_prefix, after, max: PAGE };
            let page = self.om_without_authority(request).await?;
            page.entities.into_iter().for_each(&mut visit);
            next = page.next;
        }
        Ok(())
    }

    /// Reads access keys. None: those of the root.
    async fn keys(&self, access_keys: Option<Vec<String>>) -> Result<Vec<AccessKeyInfo>, S3Error> {
        let request = GetAccessKeys { account: self.account.clone(), access_keys };
        self.om_without_authority(request).await
    }

    async fn change(&self, kind: EntityKind, name: &str, edits: Vec<Edit>) -> Result<(), S3Error> {
        self.change_all(vec![EntityChange { kind, name: name.to_owned(), edits }]).await
    }

    /// Applies the changes atomically. The first one names the call in the logs.
    async fn change_all(&self, mut changes: Vec<EntityChange>) -> Result<(), S3Error> {
        if let Some(first) = changes.first() {
            let arn = first.kind.arn(&account_id(&self.account.0), "/", &first.name);
            self.context.update_log_fields(|log| log.resource = Some(arn));
            super::log_changes(self.context, first);
        }
        let changes = parse_apart(self.context, &self.context.caller, move || {
            auth::check_documents(&mut changes, PolicyDialect::MinioOnly).map(|()| changes)
        })
        .await?;

        let send = |authority, attempt| {
            self.context.om(attempt).call(ChangeEntities {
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

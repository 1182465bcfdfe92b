//! Implements `mc admin user svcacct` and `mc admin accesskey`. They manage MinIO's service
//! accounts: additional access keys of a user, optionally restricted by a policy.
//!
//! Invariant: these calls never show or modify a user's ordinary access keys.

use auth::Policy;
use http::StatusCode;
use serde::Deserialize;
use serde_json::{Map, Value, json};
use wire::clock::UnixMs;
use wire::om::{
    AccessKeyInfo, AccountEdit, ChangeAccount, Edit, Entity, EntityKind, EntitySelection, KeyEdit,
    KeySecret, PolicyDialect, Secret, ServiceAccount, new_key_pair,
};

use super::users::is_enabled;
use super::{RootCall, checked_name};
use crate::body::request_body::BodySource;
use crate::identity::call::parse_apart;
use crate::identity::form::invalid;
use crate::protocol::error::S3Error;
use crate::protocol::response::{self, HandlerResult, iso_date};

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct NewServiceAccount {
    target_user: Option<String>,
    access_key: Option<String>,
    secret_key: Option<Secret>,
    policy: Value,
    name: Option<String>,
    #[serde(alias = "comment")]
    description: Option<String>,
    expiration: Option<String>,
}

/// Missing or empty fields are left unchanged.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ServiceAccountChange {
    new_policy: Value,
    new_secret_key: Option<Secret>,
    new_status: Option<String>,
    new_name: Option<String>,
    new_description: Option<String>,
    new_expiration: Option<String>,
}

fn non_empty(text: Option<String>) -> Option<String> {
    text.filter(|text| !text.is_empty())
}

/// Returns what a listing says of a service account, or None for another key.
fn describe(key: &AccessKeyInfo, parent: &str) -> Option<Value> {
    let ServiceAccount { policy, name, description } = key.service_account.as_ref()?;
    Some(json!({
        "accessKey": key.access_key,
        "parentUser": parent,
        "accountStatus": if key.is_active { "on" } else { "off" },
        "impliedPolicy": policy.is_none(),
        "name": name,
        "description": description,
        // MinIO writes the first second of 1970 for a key that never expires.
        "expiration": iso_date(key.expires_ms.unwrap_or(0)),
    }))
}

impl RootCall<'_> {
    pub(super) async fn add_service_account(&self, body: BodySource) -> HandlerResult {
        let new: NewServiceAccount = self.read_encrypted(body).await?;
        let parent = self.parent(new.target_user.as_deref().unwrap_or_default()).await?;
        if let Some(user) = &parent
            && !self.has_active_key(user.access_keys.clone()).await?
        {
            return Err(invalid("The user is disabled, or has no access key of its own."));
        }

        let (access_key, secret) = new_key_pair("AKIA");
        let access_key = non_empty(new.access_key).unwrap_or(access_key);
        let secret = new.secret_key.filter(|secret| !secret.0.is_empty()).unwrap_or(secret);
        let expires_ms = self.expiry(new.expiration.as_deref())?;
        let add = KeyEdit::Add {
            access_key: checked_name("accessKey", &access_key)?.to_owned(),
            secret: KeySecret::Plain(secret.clone()),
            expires_ms,
            service_account: Some(ServiceAccount {
                policy: self.checked_policy(&new.policy).await?,
                name: new.name.unwrap_or_default(),
                description: new.description.unwrap_or_default(),
            }),
        };
        self.edit_keys(parent.map(|user| user.name), vec![add]).await?;

        let expiration = iso_date(expires_ms.unwrap_or(0));
        let keys = json!({"accessKey": access_key, "secretKey": secret, "expiration": expiration});
        self.encrypted_response(&json!({"credentials": keys})).await
    }

    pub(super) async fn update_service_account(&self, body: BodySource) -> HandlerResult {
        let change: ServiceAccountChange = self.read_encrypted(body).await?;
        let (old, mut service_account) = self.service_account().await?;
        let AccessKeyInfo { access_key, user, mut is_active, mut expires_ms, .. } = old;

        if !change.new_policy.is_null() {
            service_account.policy = self.checked_policy(&change.new_policy).await?;
        }
        service_account.name = non_empty(change.new_name).unwrap_or(service_account.name);
        service_account.description =
            non_empty(change.new_description).unwrap_or(service_account.description);
        if let Some(time) = non_empty(change.new_expiration) {
            expires_ms = self.expiry(Some(&time))?;
        }
        let new_status = non_empty(change.new_status).map(|it| is_enabled(&it)).transpose()?;
        is_active = new_status.unwrap_or(is_active);

        // A call never replaces a secret, so a new one needs a new key with the same id.
        let id = || access_key.clone();
        let set_status = KeyEdit::SetActive { access_key: id(), is_active };
        let edits = match change.new_secret_key.filter(|secret| !secret.0.is_empty()) {
            Some(secret) => {
                let (secret, service_account) = (KeySecret::Plain(secret), Some(service_account));
                let add = KeyEdit::Add { access_key: id(), secret, expires_ms, service_account };
                vec![KeyEdit::Delete { access_key: id() }, add, set_status]
            }
            None => {
                let set =
                    KeyEdit::SetServiceAccount { access_key: id(), expires_ms, service_account };
                [set].into_iter().chain(new_status.map(|_| set_status)).collect()
            }
        };
        self.edit_keys(user, edits).await.map(|()| response::empty(StatusCode::NO_CONTENT))
    }

    pub(super) async fn remove_service_account(&self) -> HandlerResult {
        let AccessKeyInfo { access_key, user, .. } = self.service_account().await?.0;
        self.edit_keys(user, vec![KeyEdit::Delete { access_key }]).await?;
        Ok(response::empty(StatusCode::NO_CONTENT))
    }

    pub(super) async fn get_service_account(&self) -> HandlerResult {
        let (key, service_account) = self.service_account().await?;
        let parent = key.user.as_ref().unwrap_or(&self.root.access_key);
        let policy = match (service_account.policy, self.parent(parent).await?) {
            (Some(own), _) => own,
            (None, Some(user)) => self.combined_policy(&user).await?.to_string(),
            (None, None) => json!({"Version": "", "Statement": null}).to_string(),
        };

        let mut info = describe(&key, parent).unwrap_or_default();
        info["policy"] = policy.into();
        info["expiration"] = key.expires_ms.map(iso_date).into();
        (info["userType"], info["userProvider"]) = ("Service Account".into(), "builtin".into());
        self.encrypted_response(&info).await
    }

    pub(super) async fn list_service_accounts(&self) -> HandlerResult {
        let parent = self.parent(self.context.query.get("user").unwrap_or_default()).await?;
        let accounts = self.service_accounts_of(parent.map(|it| (it.name, it.access_keys))).await?;
        self.encrypted_response(&json!({"accounts": accounts})).await
    }

    /// Lists the service accounts of several users. Sessions are stored nowhere, so none is listed.
    pub(super) async fn list_access_keys(&self) -> HandlerResult {
        let (names, mut parents) = (self.names("users")?, Vec::new());
        if self.context.query.get("all") == Some("true") {
            let add = |user: Entity| parents.push(Some((user.name, user.access_keys)));
            self.for_each(EntitySelection::All(EntityKind::User), add).await?;
        }
        if names.is_empty() {
            parents.push(None);
        }
        for name in names {
            parents.push(self.parent(name).await?.map(|user| (user.name, user.access_keys)));
        }

        let list_type = self.context.query.get("listType").unwrap_or("all");
        let mut listing = Map::new();
        for parent in parents {
            let name = parent.as_ref().map_or(&self.root.access_key, |(name, _)| name).clone();
            let accounts = match list_type {
                "all" | "svcacc-only" => self.service_accounts_of(parent).await?,
                "users-only" => Vec::new(),
                _ => return Err(S3Error::not_implemented("a listing of sessions")),
            };
            if list_type != "svcacc-only" || !accounts.is_empty() {
                let accounts = Some(accounts).filter(|accounts| !accounts.is_empty());
                listing.insert(name, json!({"serviceAccounts": accounts}));
            }
        }
        self.encrypted_response(&listing.into()).await
    }

    /// Describes the service accounts of the user with this name and these keys, or of the root.
    async fn service_accounts_of(
        &self,
        user: Option<(String, Vec<String>)>,
    ) -> Result<Vec<Value>, S3Error> {
        let (name, access_keys) = user.unzip();
        let parent = name.as_ref().unwrap_or(&self.root.access_key);
        Ok(self.keys(access_keys).await?.iter().filter_map(|key| describe(key, parent)).collect())
    }

    /// Returns the user with this name. None for the root user, whose name may be left out.
    async fn parent(&self, name: &str) -> Result<Option<Box<Entity>>, S3Error> {
        if name.is_empty() || name == self.root.access_key {
            return Ok(None);
        }
        self.existing(EntityKind::User, checked_name("user", name)?).await.map(Some)
    }

    /// Returns the service account that the query names.
    async fn service_account(&self) -> Result<(AccessKeyInfo, ServiceAccount), S3Error> {
        let key = self.keys(Some(vec![self.name("accessKey")?.to_owned()])).await?.pop();
        key.and_then(|key| key.service_account.clone().map(|account| (key, account))).ok_or_else(
            || {
                let message = "The specified service account is not found.";
                S3Error::not_found("XMinioInvalidIAMCredentials", message)
            },
        )
    }

    /// Returns the text of a policy without its spaces. None for a missing or empty object, by
    /// which a service account has all rights of its parent.
    async fn checked_policy(&self, policy: &Value) -> Result<Option<String>, S3Error> {
        let is_blank = |value: &Value| value.is_null() || value == "" || *value == json!([]);
        if policy.is_null() || policy.as_object().is_some_and(|it| it.values().all(is_blank)) {
            return Ok(None);
        }
        let text = policy.to_string();
        let parse =
            move || Policy::parse_stored(&text, PolicyDialect::MinioOnly).map(|_| Some(text));
        parse_apart(self.context, &self.context.caller, parse).await
    }

    /// Parses the time at which a key expires. Clients send a time up to 1970 for never.
    fn expiry(&self, text: Option<&str>) -> Result<Option<UnixMs>, S3Error> {
        let Some(text) = text.filter(|text| !text.is_empty()) else { return Ok(None) };
        let time: jiff::Timestamp =
            text.parse().map_err(|_| invalid("The expiration is not an RFC 3339 timestamp."))?;
        match UnixMs::try_from(time.as_millisecond()).unwrap_or(0) {
            0 => Ok(None),
            ms if ms > self.context.received_ms => Ok(Some(ms)),
            _ => Err(invalid("The expiration must be in the future.")),
        }
    }

    /// Changes keys of the user with this name, or of the root.
    async fn edit_keys(&self, user: Option<String>, edits: Vec<KeyEdit>) -> Result<(), S3Error> {
        if let Some(name) = user {
            let edits = edits.into_iter().map(Edit::Key).collect();
            return self.change(EntityKind::User, &name, edits).await;
        }

        let details = Vec::from_iter(edits.iter().map(KeyEdit::summary)).join(", ");
        self.context.update_log_fields(|log| log.details = Some(details));
        let send = |authority, attempt| {
            let edits = edits.iter().cloned().map(AccountEdit::Key).collect();
            let (account, actor) = (self.account.clone(), self.actor.clone());
            self.context.om(attempt).call(ChangeAccount { account, edits, actor, authority })
        };
        Ok(self.context.with_authority(send).await??)
    }
}

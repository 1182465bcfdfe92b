//! `mc admin user` and `mc admin group`.
//!
//! MinIO can disable users and groups, but IAM has no such status, so it is emulated. A user is
//! reported as disabled if none of its access keys is active, not counting service accounts. A
//! disabled group gets an inline policy that denies everything, because MinIO denies all requests
//! from members of such a group.

use serde::Deserialize;
use serde_json::{Map, Value, json};
use wire::om::{
    ATTACHMENTS_MAX, AccessKeyInfo, Edit, Entity, EntityChange, EntityKind, EntitySelection,
    KeyEdit, KeySecret, Secret, SignV2,
};

use super::policies::attached_names;
use super::{RootCall, checked_name, done, json_response};
use crate::body::request_body::BodySource;
use crate::identity::form::invalid;
use crate::protocol::error::S3Error;
use crate::protocol::response::HandlerResult;

/// The name and the document of the inline policy of a disabled group.
const DISABLED: (&str, &str) = (
    "minio-disabled",
    r#"{"Version":"2012-10-17","Statement":[{"Effect":"Deny","Action":"*","Resource":"*"}]}"#,
);

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct NewUser {
    secret_key: Secret,
    status: String,
    /// Clients before 2019 attach a policy in the same call.
    #[serde(default)]
    policy: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct MemberChange {
    group: String,
    members: Option<Vec<String>>,
    #[serde(default)]
    is_remove: bool,
}

/// Returns whether a status is `enabled`, or `on` as service accounts have it.
pub(super) fn is_enabled(status: &str) -> Result<bool, S3Error> {
    match status {
        "enabled" | "on" => Ok(true),
        "disabled" | "off" => Ok(false),
        _ => Err(invalid("The status must be enabled or disabled.")),
    }
}

fn status_name(is_enabled: bool) -> &'static str {
    if is_enabled { "enabled" } else { "disabled" }
}

/// Returns what MinIO says of a user, without its status.
fn describe(user: &Entity) -> Value {
    json!({"policyName": attached_names(user).join(","), "memberOf": user.groups})
}

impl RootCall<'_> {
    /// Creates a user, or gives an existing one a new secret key.
    pub(super) async fn add_user(&self, body: BodySource) -> HandlerResult {
        let name = self.name("accessKey")?;
        let NewUser { secret_key, status, policy } = self.read_encrypted(body).await?;
        if !policy.is_empty() {
            return Err(invalid("Attach the policy with `mc admin policy attach`."));
        }
        let known = self.find(EntityKind::User, name).await?;
        let own = self.own_keys(known.map(|user| user.access_keys).unwrap_or_default()).await?;

        // Scripts repeat this call at each start, and a new key would end the user's sessions.
        let is_usable = |key: &AccessKeyInfo| key.is_active && key.expires_ms.is_none();
        if is_enabled(&status)?
            && own.iter().any(|key| key.access_key == name && is_usable(key))
            && self.has_secret(name, &secret_key).await
        {
            return Ok(done());
        }

        let access_key = name.to_owned();
        let mut edits = vec![Edit::CreateIfMissing];
        if own.iter().any(|key| key.access_key == name) {
            edits.push(Edit::Key(KeyEdit::Delete { access_key: access_key.clone() }));
        }
        edits.push(Edit::Key(KeyEdit::Add {
            access_key: access_key.clone(),
            secret: KeySecret::Plain(secret_key),
            expires_ms: None,
            service_account: None,
        }));
        if !is_enabled(&status)? {
            let others = own.into_iter().map(|key| key.access_key).filter(|key| key != name);
            edits.extend(
                others.chain([access_key]).map(|access_key| {
                    Edit::Key(KeyEdit::SetActive { access_key, is_active: false })
                }),
            );
        }

        self.change(EntityKind::User, name, edits).await.map(|()| done())
    }

    /// Returns whether a key is known to have this secret. Secrets never leave OM, so both sides
    /// sign the same text.
    async fn has_secret(&self, access_key: &str, secret: &Secret) -> bool {
        let expected = auth::sign_v2(&auth::SecretKey::new(secret.0.clone()), access_key);
        let (access_key, string_to_sign) = (access_key.to_owned(), access_key.to_owned());
        let sign = SignV2 { access_key, string_to_sign, token: None };

        // The request has no `Authority`, so OM cannot reject it as stale.
        self.context
            .gateway
            .om_outside_retry_loop()
            .call(sign)
            .await
            .is_ok_and(|it| it.signature == expected)
    }

    /// Returns those of a user's keys that are no service accounts.
    async fn own_keys(&self, access_keys: Vec<String>) -> Result<Vec<AccessKeyInfo>, S3Error> {
        let mut keys = self.keys(Some(access_keys)).await?;
        keys.retain(|key| key.service_account.is_none());
        Ok(keys)
    }

    /// Returns whether the user with these keys is enabled.
    pub(super) async fn has_active_key(&self, access_keys: Vec<String>) -> Result<bool, S3Error> {
        Ok(self.own_keys(access_keys).await?.iter().any(|key| key.is_active))
    }

    pub(super) async fn get_user(&self) -> HandlerResult {
        let user = self.existing(EntityKind::User, self.name("accessKey")?).await?;
        let mut info = describe(&user);
        info["status"] = status_name(self.has_active_key(user.access_keys).await?).into();
        Ok(json_response(&info))
    }

    pub(super) async fn list_users(&self) -> HandlerResult {
        let mut users = Vec::new();
        let add = |user: Entity| users.push((describe(&user), user.name, user.access_keys));
        self.for_each(EntitySelection::All(EntityKind::User), add).await?;

        let mut listing = Map::new();
        for (mut info, name, access_keys) in users {
            info["status"] = status_name(self.has_active_key(access_keys).await?).into();
            listing.insert(name, info);
        }
        self.encrypted_response(&listing.into()).await
    }

    /// Disables all own keys of a user, or enables the one with its name. Others may have been
    /// disabled for a reason of their own, so they stay as they are.
    pub(super) async fn set_user_status(&self) -> HandlerResult {
        let user = self.existing(EntityKind::User, self.name("accessKey")?).await?;
        let is_active = is_enabled(self.name("status")?)?;

        let mut keys = self.own_keys(user.access_keys).await?;
        keys.retain(|key| !is_active || key.access_key == user.name);
        if is_active && keys.is_empty() {
            return Err(invalid(
                "The user has no key with its name. Use `mc admin user add` or `ferrozone key`.",
            ));
        }
        let edits = keys
            .into_iter()
            .map(|key| Edit::Key(KeyEdit::SetActive { access_key: key.access_key, is_active }));
        self.change(EntityKind::User, &user.name, edits.collect()).await.map(|()| done())
    }

    /// Deletes a user with its keys and service accounts.
    pub(super) async fn remove_user(&self) -> HandlerResult {
        let user = self.existing(EntityKind::User, self.name("accessKey")?).await?;
        // So many rows may not fit into one command. Without its keys, the user can do nothing.
        if user.groups.len() + user.attached_policies.len() > 2 * ATTACHMENTS_MAX {
            let keys = user.access_keys.iter().cloned();
            let edits = keys.map(|access_key| Edit::Key(KeyEdit::Delete { access_key }));
            self.change(EntityKind::User, &user.name, edits.collect()).await?;
        }
        self.change(EntityKind::User, &user.name, vec![Edit::Purge]).await.map(|()| done())
    }

    /// Adds or removes members. Removing an empty list of members deletes the group, which must be
    /// empty.
    pub(super) async fn update_group(&self, body: BodySource) -> HandlerResult {
        let MemberChange { group, members, is_remove } = self.read_json(body).await?;
        let (name, members) = (checked_name("group", &group)?, members.unwrap_or_default());
        let edits = if is_remove {
            self.existing(EntityKind::Group, name).await?;
            Vec::from_iter(members.is_empty().then_some(Edit::Purge))
        } else {
            self.find(EntityKind::Group, name).await?;
            vec![Edit::CreateIfMissing]
        };

        let mut changes =
            vec![EntityChange { kind: EntityKind::Group, name: group.clone(), edits }];
        for member in members {
            let user = self.existing(EntityKind::User, checked_name("member", &member)?).await?;
            let edit = match (is_remove, user.groups.contains(&group)) {
                (false, false) => Edit::JoinGroup(group.clone()),
                (true, true) => Edit::LeaveGroup(group.clone()),
                _ => continue,
            };
            changes.push(EntityChange { kind: EntityKind::User, name: member, edits: vec![edit] });
        }
        self.change_all(changes).await.map(|()| done())
    }

    pub(super) async fn get_group(&self) -> HandlerResult {
        let group = self.existing(EntityKind::Group, self.name("group")?).await?;
        let mut members = Vec::new();
        let selection = EntitySelection::ReferringTo(group.id.clone());
        self.for_each(selection, |user| members.push(user.name)).await?;
        members.sort();

        Ok(json_response(&json!({
            "name": group.name,
            "status": status_name(!group.inline_policies.contains_key(DISABLED.0)),
            "members": members,
            "policy": attached_names(&group).join(","),
        })))
    }

    pub(super) async fn list_groups(&self) -> HandlerResult {
        let mut names = Vec::new();
        let selection = EntitySelection::All(EntityKind::Group);
        self.for_each(selection, |group| names.push(group.name)).await?;
        Ok(json_response(&names.into()))
    }

    pub(super) async fn set_group_status(&self) -> HandlerResult {
        let group = self.existing(EntityKind::Group, self.name("group")?).await?;
        let (name, document) = (DISABLED.0.to_owned(), DISABLED.1.to_owned().into());
        let edit = match is_enabled(self.name("status")?)? {
            false => Edit::PutInlinePolicy { name, document },
            true if group.inline_policies.contains_key(&name) => Edit::DeleteInlinePolicy(name),
            true => return Ok(done()),
        };
        self.change(EntityKind::Group, &group.name, vec![edit]).await.map(|()| done())
    }
}

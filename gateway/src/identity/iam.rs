//! Implements the IAM operations on entities (users, groups, roles, policies and identity
//! providers). Each takes the same steps:
//!
//! ```text
//!   find the entity -> authorize by its ARN -> read, or send edits to OM -> XML
//! ```
//!
//! Invariants:
//! * Authorization uses the entity's stored ARN. Names are case-insensitive, so the spelling in the
//!   request could otherwise bypass a policy.
//! * A caller gets NoSuchEntity only after it was authorized. Until then, a denial does not reveal
//!   whether the entity exists, or its path.
//! * A caller can access only its own account.

use std::sync::Arc;

use auth::principals;
use wire::om::{
    ATTACHMENTS_MAX, AccessKeyInfo, AccountEdit, BUILT_IN_POLICIES, BuiltInPolicy, ChangeAccount,
    ChangeEntities, Edit, Entity, EntityChange, EntityKind, EntityPage, EntitySelection,
    GetAccessKeys, GetAccount, GetEntity, IAM_POLICY_BYTES_MAX, IamErrorKind, KEYS_PER_USER_MAX,
    KeyEdit, KeySecret, ListEntities, POLICY_VERSIONS_MAX, PolicyVersion, PrincipalKind,
    ROLE_SESSION_MAX_S, Rejection, SESSION_DEFAULT_S, UserId, built_in_policy, new_key_pair,
    provider_name,
};

use super::call::{CallTarget, ConditionValues, IdentityCall, malformed, parse_apart};
use super::form::{invalid, no_such, policy_of_arn};
use super::operations::{self, Verb, noun};
use super::xml;
use crate::access::permission::AttemptError;
use crate::access::signer::Signer;
use crate::protocol::error::{S3Error, clip};
use crate::protocol::response::{Response, iso_date};
use crate::protocol::xml::XmlWriter;

/// Default and maximum number of entries per page.
const PAGE_DEFAULT: u32 = 100;
const PAGE_MAX: u32 = 1000;
/// The marker of ListPolicies between the built-in policies and the account's own. No name has this
/// character.
const OWN_POLICIES: &str = "!";

type Outcome<T = Response> = Result<T, AttemptError>;

/// An operation of IAM and its caller.
struct IamCall<'a> {
    call: &'a IdentityCall<'a>,
    signer: Arc<Signer>,
    kind: EntityKind,
    verb: Verb,
}

pub(super) async fn perform(call: &IdentityCall<'_>) -> Outcome {
    let signer = call.signer()?;
    let (kind, verb) =
        operations::find(call.action).ok_or_else(|| S3Error::not_implemented(call.action))?;
    call.form.reject_unsupported(&["PermissionsBoundary"])?;

    // AWS allows this only with multi-factor authentication, which does not exist here.
    let is_role = signer.identity.iam().is_some_and(|own| own.kind == PrincipalKind::Role);
    if signer.identity.is_temporary() && !is_role {
        return Err(S3Error::access_denied_openly(
            "The credentials of GetSessionToken cannot call IAM.",
        )
        .into());
    }

    let iam = IamCall { call, signer, kind, verb };
    match verb {
        Verb::List => iam.list().await,
        Verb::Summarize => iam.summarize().await,
        Verb::ListDevices => {
            iam.authorize(call.action, "*", None)?;
            iam.respond_with_none("VirtualMFADevices")
        }
        Verb::Create => iam.create().await,
        _ => iam.on_entity().await,
    }
}

impl IamCall<'_> {
    /// Returns the twelve-digit id of the caller's account.
    fn account(&self) -> &str {
        &self.signer.identity.account_id
    }

    fn canonical_id(&self) -> UserId {
        UserId(self.signer.identity.user_id.clone())
    }

    /// Checks that the caller may perform `action` on the entity with this ARN.
    fn authorize(&self, action: &str, arn: &str, entity: Option<&Entity>) -> Result<(), S3Error> {
        self.authorize_showing(action, arn, arn, entity)
    }

    /// Like [`Self::authorize`], for an ARN that the caller did not send. A denial names the
    /// resource as the request did, such as `user alice`, because the ARN would reveal the entity's
    /// path, or the owner of an access key.
    fn authorize_lookup(
        &self,
        name: &str,
        arn: &str,
        entity: Option<&Entity>,
    ) -> Result<(), S3Error> {
        let shown = match self.verb {
            Verb::GetKeyUse => format!("access key {}", self.call.form.name("AccessKeyId")?),
            _ => format!("{} {name}", self.kind.name()),
        };
        self.authorize_showing(self.call.action, arn, &shown, entity)
    }

    fn authorize_showing(
        &self,
        action: &str,
        arn: &str,
        shown_resource: &str,
        entity: Option<&Entity>,
    ) -> Result<(), S3Error> {
        let form = self.call.form;
        let mut values = ConditionValues::new();
        let mut add = |key: String, value: &str| values.push((key, vec![value.to_owned()]));

        // A key has a value only where the operation acts on the parameter.
        for (key, value) in entity.iter().flat_map(|entity| &entity.tags) {
            add(format!("aws:ResourceTag/{key}"), value);
            add(format!("iam:ResourceTag/{key}"), value);
        }
        if let (Verb::Attach | Verb::Detach, Some(policy)) = (self.verb, form.get("PolicyArn")) {
            add("iam:PolicyARN".to_owned(), policy);
        }
        let tag_keys = match self.verb {
            Verb::Create | Verb::Tag => {
                let tags = form.tags()?;
                tags.iter().for_each(|(key, value)| add(format!("aws:RequestTag/{key}"), value));
                tags.into_keys().collect()
            }
            Verb::Untag => form.list("TagKeys", "")?,
            _ => Vec::new(),
        };
        values.push(("aws:TagKeys".to_owned(), tag_keys));

        self.call.authorize(CallTarget { action, resource: arn, shown_resource, values: &values })
    }

    async fn find(&self, kind: EntityKind, name: &str) -> Outcome<Option<Entity>> {
        let request = GetEntity { account: self.account().to_owned(), kind, name: name.to_owned() };
        Ok(self.call.om(request).await?.map(|entity| *entity))
    }

    /// Finds the policy or provider with exactly this ARN.
    async fn find_by_arn(&self, kind: EntityKind, arn: &str) -> Outcome<Option<Entity>> {
        let (account, name) = kind.split_arn(arn).ok_or_else(|| {
            invalid(format!("{} is not the ARN of a {}.", clip(arn), kind.name()))
        })?;
        let found = match (account, kind) {
            ("aws", EntityKind::Policy) => built_in_policy(name).map(built_in_entity),
            _ => self.find(kind, name).await?,
        };
        Ok(found.filter(|entity| entity.arn() == arn))
    }

    async fn page(&self, selection: EntitySelection, after: &str) -> Outcome<EntityPage> {
        let form = self.call.form;
        let request = ListEntities {
            account: self.account().to_owned(),
            max: match selection {
                // This listing has no pages.
                EntitySelection::All(EntityKind::Provider) => PAGE_MAX,
                _ => form.number("MaxItems", 1..=PAGE_MAX)?.unwrap_or(PAGE_DEFAULT),
            },
            selection,
            path_prefix: form.get("PathPrefix").unwrap_or("").to_owned(),
            after: after.to_owned(),
        };
        Ok(self.call.om(request).await?)
    }

    fn marker(&self) -> &str {
        self.call.form.get("Marker").unwrap_or("")
    }

    async fn list(&self) -> Outcome {
        self.authorize(self.call.action, &self.kind.arn(self.account(), "/", ""), None)?;
        let form = self.call.form;
        let is_attached_only = form.is_true("OnlyAttached")?;

        // The built-in policies are the first page. Their attachments are not counted.
        let (has_built_in, has_own) = match (self.kind, form.get("Scope")) {
            (EntityKind::Policy, None | Some("All")) => (!is_attached_only, true),
            (EntityKind::Policy, Some("AWS")) => (!is_attached_only, false),
            (EntityKind::Policy, Some(scope)) if scope != "Local" => {
                return Err(invalid("Scope must be All, AWS or Local.").into());
            }
            _ => (false, true),
        };
        let mut page = EntityPage::default();
        if has_own {
            let after = if self.marker() == OWN_POLICIES { "" } else { self.marker() };
            page = self.page(EntitySelection::All(self.kind), after).await?;
            page.entities.retain(|entity| !is_attached_only || entity.references > 0);
            for entity in &mut page.entities {
                self.show(entity).await?;
            }
        }
        if has_built_in
            && self.marker().is_empty()
            && "/".starts_with(form.get("PathPrefix").unwrap_or(""))
        {
            let next =
                (!page.entities.is_empty() || page.next.is_some()).then(|| OWN_POLICIES.to_owned());
            page = EntityPage {
                entities: BUILT_IN_POLICIES.iter().map(built_in_entity).collect(),
                next,
            };
        }

        let name = match self.kind {
            EntityKind::Policy => "Policies".to_owned(),
            EntityKind::Provider => "OpenIDConnectProviderList".to_owned(),
            kind => format!("{}s", noun(kind)),
        };
        Ok(self.call.respond(|out| {
            xml::members(out, &name, &page.entities, xml::fields);
            xml::marker(out, page.next.as_deref());
        }))
    }

    async fn summarize(&self) -> Outcome {
        self.authorize(self.call.action, "*", None)?;
        let counts = self.call.om(GetAccount { account: self.canonical_id() }).await?.entities;
        let entries = [
            ("Users", counts.users as usize),
            ("Groups", counts.groups as usize),
            ("Roles", counts.roles as usize),
            ("Policies", counts.policies as usize),
            ("Providers", counts.providers as usize),
            ("UsersQuota", EntityKind::User.count_max() as usize),
            ("GroupsQuota", EntityKind::Group.count_max() as usize),
            ("RolesQuota", EntityKind::Role.count_max() as usize),
            ("PoliciesQuota", EntityKind::Policy.count_max() as usize),
            ("AccessKeysPerUserQuota", KEYS_PER_USER_MAX),
            ("GroupsPerUserQuota", ATTACHMENTS_MAX),
            ("AttachedPoliciesPerUserQuota", ATTACHMENTS_MAX),
            ("PolicySizeQuota", IAM_POLICY_BYTES_MAX),
            ("VersionsPerPolicyQuota", POLICY_VERSIONS_MAX),
        ];

        Ok(self.call.respond(|out| {
            out.open("SummaryMap");
            for (key, value) in entries {
                out.open("entry");
                out.text("key", key);
                out.number("value", value as u64);
                out.close("entry");
            }
            out.close("SummaryMap");
        }))
    }

    async fn create(&self) -> Outcome {
        let (form, kind) = (self.call.form, self.kind);
        let (name, path) = match kind {
            EntityKind::Provider => {
                let name = provider_name(form.name("Url")?);
                (name.ok_or_else(|| invalid("Url must start with https://"))?, "/")
            }
            _ => (form.name(&format!("{}Name", noun(kind)))?, form.get("Path").unwrap_or("/")),
        };

        let (arn, tags) = (kind.arn(self.account(), path, name), form.tags()?);
        self.authorize(self.call.action, &arn, None)?;
        let mut edits = vec![Edit::Create { path: path.to_owned() }];
        if !tags.is_empty() {
            self.authorize(&format!("Tag{}", noun(kind)), &arn, None)?;
            edits.push(Edit::Tag(tags));
        }

        edits.extend(self.description_edits()?);
        match kind {
            EntityKind::User | EntityKind::Group => {}
            EntityKind::Role => {
                edits.push(Edit::SetTrustPolicy(self.text("AssumeRolePolicyDocument")?.into()))
            }
            EntityKind::Policy => {
                edits.push(Edit::SetDocument(self.text("PolicyDocument")?.into()))
            }
            EntityKind::Provider => {
                edits.push(Edit::SetUrl(self.text("Url")?));
                edits.extend(form.list("ClientIDList", "")?.into_iter().map(Edit::AddClientId));
                edits.push(Edit::SetThumbprints(form.list("ThumbprintList", "")?));
            }
        }

        let entity = self.change(kind, name, edits, None).await?.unwrap_or_default();
        Ok(self.call.respond(|out| match kind {
            EntityKind::Provider => {
                out.text("OpenIDConnectProviderArn", &entity.arn());
                xml::tags(out, &entity);
            }
            _ => xml::entity(out, &entity),
        }))
    }

    /// Returns a required document or URL.
    fn text(&self, parameter: &str) -> Result<String, S3Error> {
        let text = self.call.form.required(parameter)?;
        if text.len() > IAM_POLICY_BYTES_MAX {
            let message = format!("{parameter} exceeds the limit of {IAM_POLICY_BYTES_MAX} bytes.");
            return Err(S3Error::new("LimitExceeded", http::StatusCode::CONFLICT, message));
        }
        Ok(text.to_owned())
    }

    /// Returns the edits that both the creation and the update of a role or policy can have.
    fn description_edits(&self) -> Result<Vec<Edit>, S3Error> {
        let form = self.call.form;
        let description = form.get("Description").map(|text| Edit::SetDescription(text.to_owned()));
        let seconds = form.number("MaxSessionDuration", SESSION_DEFAULT_S..=ROLE_SESSION_MAX_S)?;
        Ok(description.into_iter().chain(seconds.map(Edit::SetMaxSession)).collect())
    }

    /// Sends edits to OM. `observed_version` is the entity version that the permission check used.
    async fn change(
        &self,
        kind: EntityKind,
        name: &str,
        edits: Vec<Edit>,
        judged: Option<&Entity>,
    ) -> Outcome<Option<Entity>> {
        let mut changes = vec![EntityChange { kind, name: name.to_owned(), edits }];
        super::log_changes(self.call.context, &changes[0]);
        let dialect = self.call.context.gateway.config.policy_dialect();
        let check = move || auth::check_documents(&mut changes, dialect).map(|()| changes);
        let mut changes = parse_apart(self.call.context, self.call.caller, check).await?;

        for edit in changes.iter_mut().flat_map(|change| &mut change.edits) {
            if let Edit::SetTrustPolicy(new) = edit {
                let previous = judged.and_then(|role| role.trust_policy.as_ref());
                let bound =
                    principals::bind(&new.text, previous, |find| self.call.om(find)).await?;
                new.meaning.principals = bound.map_err(|error| malformed(&error))?;
            }
        }

        let request = ChangeEntities {
            account: self.canonical_id(),
            changes,
            judged: judged.map(|entity| (entity.kind, entity.arn())),
            is_privileged: self.signer.identity.iam().is_none(),
            actor: self.signer.identity.actor(),
            authority: self.signer.authority.clone(),
        };
        Ok(self.call.om(request).await?.map(|entity| *entity))
    }

    /// Gives the trust policy of a role the text that its readers see.
    async fn show(&self, entity: &mut Entity) -> Outcome<()> {
        if let Some(trust) = &mut entity.trust_policy {
            trust.text = principals::shown(trust, |find| self.call.om(find)).await?;
        }
        Ok(())
    }

    /// Performs an operation on an existing entity, or on the caller itself.
    async fn on_entity(&self) -> Outcome {
        let (form, kind) = (self.call.form, self.kind);

        let (entity, name, missing_arn) = match kind {
            EntityKind::Policy | EntityKind::Provider => {
                let arn = form.name(&format!("{}Arn", noun(kind)))?;
                (self.find_by_arn(kind, arn).await?, arn.to_owned(), arn.to_owned())
            }
            _ => {
                let Some(name) = self.entity_name().await? else { return self.on_root().await };
                (self.find(kind, &name).await?, name.clone(), kind.arn(self.account(), "/", &name))
            }
        };
        let arn = entity.as_ref().map_or(missing_arn, Entity::arn);
        self.authorize_lookup(&name, &arn, entity.as_ref())?;
        let entity = entity.ok_or_else(|| no_such(kind.name(), &name))?;

        match self.verb {
            Verb::CreateKey
            | Verb::UpdateKey
            | Verb::DeleteKey
            | Verb::ListKeys
            | Verb::GetKeyUse => self.on_keys(Some(&entity)).await,
            Verb::Get
            | Verb::ListTags
            | Verb::GetInline
            | Verb::ListInline
            | Verb::ListAttached
            | Verb::ListGroups
            | Verb::GetVersion
            | Verb::ListVersions
            | Verb::ListAttachments => self.read(&entity).await,
            Verb::ListAbsent(name) => self.respond_with_none(name),
            Verb::UseAbsent(what) => Err(has_no(&arn, what).into()),
            _ => self.edit(&entity).await,
        }
    }

    /// Returns the name of the user, group or role that the request is about. None: the root.
    async fn entity_name(&self) -> Outcome<Option<String>> {
        let form = self.call.form;
        let parameter = format!("{}Name", noun(self.kind));
        if self.verb == Verb::GetKeyUse {
            let keys = self.keys(Some(vec![form.name("AccessKeyId")?.to_owned()])).await?;
            return Ok(keys.into_iter().next().and_then(|key| key.user));
        }

        let is_optional = self.kind == EntityKind::User
            && matches!(
                self.verb,
                Verb::Get
                    | Verb::CreateKey
                    | Verb::UpdateKey
                    | Verb::DeleteKey
                    | Verb::ListKeys
                    | Verb::ListAbsent(_)
                    | Verb::UseAbsent(_)
            );
        match self.signer.identity.iam() {
            _ if !is_optional || form.get(&parameter).is_some() => {
                Ok(Some(form.name(&parameter)?.to_owned()))
            }
            None => Ok(None),
            Some(own) if own.kind == PrincipalKind::User => Ok(Some(own.name.clone())),
            Some(_) => Err(invalid("UserName is required with a role session.").into()),
        }
    }

    /// Performs an operation on the account's root. No policy can allow that to others.
    async fn on_root(&self) -> Outcome {
        if self.signer.identity.iam().is_some() {
            self.authorize_lookup("", &EntityKind::User.arn(self.account(), "/", ""), None)?;
            return Err(no_such("access key", self.call.form.name("AccessKeyId")?).into());
        }
        self.call.log_resource(&self.signer.identity.arn());
        match self.verb {
            Verb::Get => {}
            Verb::ListAbsent(name) => return self.respond_with_none(name),
            Verb::UseAbsent(what) => return Err(has_no(&self.signer.identity.arn(), what).into()),
            _ => return self.on_keys(None).await,
        }

        Ok(self.call.respond(|out| {
            out.open("User");
            out.text("UserId", self.account());
            out.text("Arn", &self.signer.identity.arn());
            out.close("User");
        }))
    }

    async fn keys(&self, access_keys: Option<Vec<String>>) -> Outcome<Vec<AccessKeyInfo>> {
        Ok(self.call.om(GetAccessKeys { account: self.canonical_id(), access_keys }).await?)
    }

    /// Performs an operation on the keys of a user, or of the root.
    async fn on_keys(&self, user: Option<&Entity>) -> Outcome {
        let form = self.call.form;
        let named = || form.name("AccessKeyId").map(str::to_owned);
        let (access_key, secret) = new_key_pair("AKIA");

        let edit = match self.verb {
            Verb::CreateKey => KeyEdit::Add {
                access_key: access_key.clone(),
                secret: KeySecret::Plain(secret.clone()),
                expires_ms: None,
                service_account: None,
            },
            Verb::UpdateKey => match form.required("Status")? {
                status @ ("Active" | "Inactive") => {
                    KeyEdit::SetActive { access_key: named()?, is_active: status == "Active" }
                }
                _ => return Err(invalid("Status must be Active or Inactive.").into()),
            },
            Verb::DeleteKey => KeyEdit::Delete { access_key: named()? },
            Verb::GetKeyUse => {
                let key = self.keys(Some(vec![named()?])).await?.into_iter().next();
                let key = key.ok_or(no_such("access key", &named()?))?;
                return Ok(self.call.respond(|out| write_last_use(out, &key)));
            }
            _ => {
                let keys = self.keys(user.map(|user| user.access_keys.clone())).await?;
                return self.respond_with_page("AccessKeyMetadata", &keys, xml::key);
            }
        };

        match user {
            Some(user) => {
                self.change(user.kind, &user.name, vec![Edit::Key(edit)], Some(user)).await?;
            }
            None => {
                self.call.log_details(edit.summary());
                let (account, edits) = (self.canonical_id(), vec![AccountEdit::Key(edit)]);
                let (actor, authority) =
                    (self.signer.identity.actor(), self.signer.authority.clone());
                self.call.om(ChangeAccount { account, edits, actor, authority }).await?;
            }
        }
        if self.verb != Verb::CreateKey {
            return Ok(self.call.respond(|_| {}));
        }

        let created = self.keys(Some(vec![access_key.clone()])).await?.into_iter().next();
        let created = created.ok_or_else(|| no_such("access key", &access_key))?;
        Ok(self.call.respond(|out| {
            out.open("AccessKey");
            xml::key(out, &created);
            out.text("SecretAccessKey", &secret.0);
            out.close("AccessKey");
        }))
    }

    /// Responds with a page of a short list. The marker is the position of its first item.
    fn respond_with_page<T>(
        &self,
        name: &str,
        items: &[T],
        write: impl Fn(&mut XmlWriter, &T),
    ) -> Outcome {
        let form = self.call.form;
        let first = form.number("Marker", 0..=u32::MAX)?.unwrap_or(0) as usize;
        let max = form.number("MaxItems", 1..=PAGE_MAX)?.unwrap_or(PAGE_DEFAULT) as usize;
        let next = (first + max < items.len()).then(|| (first + max).to_string());
        Ok(self.call.respond(|out| {
            xml::members(out, name, items.iter().skip(first).take(max), write);
            xml::marker(out, next.as_deref());
        }))
    }

    fn respond_with_none(&self, name: &str) -> Outcome {
        self.respond_with_page::<()>(name, &[], |_, _| {})
    }

    fn version_number(&self) -> Result<u32, S3Error> {
        let id = self.call.form.required("VersionId")?;
        let number = id.strip_prefix('v').and_then(|digits| digits.parse().ok());
        number.ok_or_else(|| invalid("VersionId must have the form v1."))
    }

    async fn read(&self, entity: &Entity) -> Outcome {
        let (call, form) = (self.call, self.call.form);
        let referring =
            || self.page(EntitySelection::ReferringTo(entity.id.clone()), self.marker());

        Ok(match (self.verb, entity.kind) {
            (Verb::Get, EntityKind::Group) => {
                let members = referring().await?;
                call.respond(|out| {
                    xml::entity(out, entity);
                    xml::members(out, "Users", &members.entities, xml::fields);
                    xml::marker(out, members.next.as_deref());
                })
            }
            (Verb::Get, EntityKind::Provider) => call.respond(|out| {
                out.text("Url", entity.url.strip_prefix("https://").unwrap_or(&entity.url));
                out.text("CreateDate", &iso_date(entity.created_ms));
                xml::texts(out, "ClientIDList", &entity.client_ids);
                xml::texts(out, "ThumbprintList", &entity.thumbprints);
                xml::tags(out, entity);
            }),
            (Verb::ListTags, _) => call.respond(|out| {
                xml::tags(out, entity);
                xml::marker(out, None);
            }),
            (Verb::GetInline, kind) => {
                let wanted = form.name("PolicyName")?;
                let mut policies = entity.inline_policies.iter();
                let (name, document) = policies
                    .find(|(name, _)| name.eq_ignore_ascii_case(wanted))
                    .ok_or_else(|| no_such("inline policy", wanted))?;
                call.respond(|out| {
                    out.text(&format!("{}Name", noun(kind)), &entity.name);
                    out.text("PolicyName", name);
                    xml::document(out, "PolicyDocument", &document.text);
                })
            }
            (Verb::ListInline, _) => {
                let names: Vec<_> = entity.inline_policies.keys().collect();
                self.respond_with_page("PolicyNames", &names, |out, name| out.escaped(name))?
            }
            (Verb::ListAttached, _) => {
                let mut policies = entity.attached_policies.clone();
                policies
                    .retain(|policy| policy.path.starts_with(form.get("PathPrefix").unwrap_or("")));
                self.respond_with_page("AttachedPolicies", &policies, |out, policy| {
                    out.text("PolicyName", &policy.name);
                    out.text("PolicyArn", &policy.arn(self.account()));
                })?
            }
            (Verb::ListGroups, _) => {
                let mut groups = Vec::new();
                for name in &entity.groups {
                    groups.extend(self.find(EntityKind::Group, name).await?);
                }
                self.respond_with_page("Groups", &groups, xml::fields)?
            }
            (Verb::GetVersion, _) => {
                let number = self.version_number()?;
                let version = entity.versions.iter().find(|version| version.number == number);
                let version =
                    version.ok_or_else(|| no_such("policy version", &format!("v{number}")))?;
                call.respond(|out| {
                    out.open("PolicyVersion");
                    xml::version(out, entity, version);
                    xml::document(out, "Document", &version.document.text);
                    out.close("PolicyVersion");
                })
            }
            (Verb::ListVersions, _) => {
                let newest_first: Vec<_> = entity.versions.iter().rev().collect();
                self.respond_with_page("Versions", &newest_first, |out, version| {
                    xml::version(out, entity, version)
                })?
            }
            (Verb::ListAttachments, _) if entity.account != self.account() => {
                let what = "ListEntitiesForPolicy of a built-in policy";
                return Err(S3Error::not_implemented(what).into());
            }
            (Verb::ListAttachments, _) => {
                let page = referring().await?;
                call.respond(|out| {
                    for kind in [EntityKind::User, EntityKind::Group, EntityKind::Role] {
                        let is_wanted =
                            form.get("EntityFilter").is_none_or(|only| only == noun(kind));
                        let entities =
                            page.entities.iter().filter(|one| is_wanted && one.kind == kind);
                        xml::members(out, &format!("Policy{}s", noun(kind)), entities, xml::names);
                    }
                    xml::marker(out, page.next.as_deref());
                })
            }
            _ => {
                let mut entity = entity.clone();
                self.show(&mut entity).await?;
                call.respond(|out| xml::entity(out, &entity))
            }
        })
    }

    async fn edit(&self, entity: &Entity) -> Outcome {
        let form = self.call.form;
        if entity.account != self.account() {
            return Err(
                S3Error::access_denied_openly("Built-in policies cannot be changed.").into()
            );
        }

        let mut subject = (entity.kind, entity.name.as_str());
        let edits = match self.verb {
            Verb::Update => self.update_edits(entity)?,
            Verb::Tag => vec![Edit::Tag(form.tags()?)],
            Verb::Untag => vec![Edit::Untag(form.list("TagKeys", "")?)],
            Verb::PutInline => vec![Edit::PutInlinePolicy {
                name: form.name("PolicyName")?.to_owned(),
                document: self.text("PolicyDocument")?.into(),
            }],
            Verb::DeleteInline => {
                vec![Edit::DeleteInlinePolicy(form.name("PolicyName")?.to_owned())]
            }
            Verb::Attach | Verb::Detach => {
                // Conditions have seen this ARN, so it must be the policy's own.
                let arn = form.name("PolicyArn")?;
                let found = self.find_by_arn(EntityKind::Policy, arn).await?;
                found.ok_or_else(|| no_such("policy", arn))?;
                let policy = policy_of_arn(arn, self.account())?;
                vec![if self.verb == Verb::Attach {
                    Edit::Attach(policy)
                } else {
                    Edit::Detach(policy)
                }]
            }
            Verb::AddMember | Verb::RemoveMember => {
                subject = (EntityKind::User, form.name("UserName")?);
                let edit =
                    if self.verb == Verb::AddMember { Edit::JoinGroup } else { Edit::LeaveGroup };
                vec![edit(entity.name.clone())]
            }
            Verb::SetTrust => vec![Edit::SetTrustPolicy(self.text("PolicyDocument")?.into())],
            Verb::CreateVersion => vec![Edit::AddVersion {
                document: self.text("PolicyDocument")?.into(),
                is_default: form.is_true("SetAsDefault")?,
            }],
            Verb::SetDefaultVersion => vec![Edit::SetDefaultVersion(self.version_number()?)],
            Verb::DeleteVersion => vec![Edit::DeleteVersion(self.version_number()?)],
            Verb::AddClientId => vec![Edit::AddClientId(form.name("ClientID")?.to_owned())],
            Verb::RemoveClientId => vec![Edit::RemoveClientId(form.name("ClientID")?.to_owned())],
            Verb::SetThumbprints => vec![Edit::SetThumbprints(form.list("ThumbprintList", "")?)],
            Verb::Delete => vec![Edit::Delete],
            _ => return Err(S3Error::not_implemented(self.call.action).into()),
        };

        let mut changed = self.change(subject.0, subject.1, edits, Some(entity)).await?;
        if let ("UpdateRoleDescription", Some(role)) = (self.call.action, &mut changed) {
            self.show(role).await?;
        }
        Ok(self.call.respond(|out| match (self.call.action, &changed) {
            ("UpdateRoleDescription", Some(role)) => xml::entity(out, role),
            ("CreatePolicyVersion", Some(policy)) => {
                out.open("PolicyVersion");
                policy.versions.last().into_iter().for_each(|new| xml::version(out, policy, new));
                out.close("PolicyVersion");
            }
            _ => {}
        }))
    }

    fn update_edits(&self, entity: &Entity) -> Result<Vec<Edit>, S3Error> {
        let form = self.call.form;
        match self.call.action {
            "UpdateRole" => return self.description_edits(),
            "UpdateRoleDescription" => {
                let description = form.get("Description").unwrap_or("");
                return Ok(vec![Edit::SetDescription(description.to_owned())]);
            }
            _ => {}
        }

        // The new name must be allowed too, or a caller could take one that policies trust.
        let name = form.get(&format!("New{}Name", noun(entity.kind))).unwrap_or(&entity.name);
        let path = form.get("NewPath").unwrap_or(&entity.path);
        let arn = entity.kind.arn(self.account(), path, name);
        self.authorize(self.call.action, &arn, Some(entity))?;
        Ok(vec![Edit::Rename(name.to_owned()), Edit::SetPath(path.to_owned())])
    }
}

/// Returns the error for a thing that no entity has here, such as a login profile.
fn has_no(arn: &str, what: &str) -> S3Error {
    Rejection::Iam(IamErrorKind::NoSuchEntity, format!("{arn} has no {what}.")).into()
}

fn write_last_use(out: &mut XmlWriter, key: &AccessKeyInfo) {
    if let Some(user) = &key.user {
        out.text("UserName", user);
    }
    out.open("AccessKeyLastUsed");
    if let Some(used_ms) = key.last_used_ms {
        out.text("LastUsedDate", &iso_date(used_ms));
    }
    // Neither is recorded. This is AWS's text for that.
    out.text("ServiceName", "N/A");
    out.text("Region", "N/A");
    out.close("AccessKeyLastUsed");
}

/// Returns a built-in policy in the form of a stored one.
fn built_in_entity(policy: &BuiltInPolicy) -> Entity {
    let document = policy.document().into();
    Entity {
        kind: EntityKind::Policy,
        id: format!("ANPA{}", policy.name.to_ascii_uppercase().replace('-', "_")),
        account: "aws".to_owned(),
        name: policy.name.to_owned(),
        path: "/".to_owned(),
        description: policy.description.to_owned(),
        versions: vec![PolicyVersion { number: 1, created_ms: 0, document }],
        default_version: 1,
        ..Entity::default()
    }
}

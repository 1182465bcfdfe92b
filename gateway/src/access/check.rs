//! Serves operators' queries: the gateway's recent activity, why a request was denied, and whether
//! a user may perform an action. Access checks use the same authorizer as real requests.

use auth::{
    AccessQuery, AccessVerdict, Action, ActionScope, ListingArguments, ObjectAccessInfo,
    RequestProperties, Requester, SignatureInfo, SignatureScheme,
};
use futures_util::future::BoxFuture;
use http::{HeaderMap, HeaderName, HeaderValue};
use rpc::service::{CallError, GatewayService};
use wire::clock::{self, UnixMs};
use wire::gateway::{AccessDecision, CheckAccess, GatewayReply, GatewayRequest};
use wire::om::{
    Authority, EntityKind, FindUsers, GetEntity, GetPrincipal, LookupKey, Rejection, UserName,
};

use crate::access::gateway::Gateway;
use crate::access::operation::RequiredAction;
use crate::access::permission::{AUTHORIZATION_ATTEMPTS_MAX, object_of};
use crate::access::signer::Signer;
use crate::protocol::object::encryption::RequestedEncryption;
use crate::protocol::object::ids::version_name;
use crate::protocol::query::Query;
use crate::protocol::request::arguments::{Argument, Arguments};

/// The arguments that an access check can specify as headers.
const ARGUMENTS: &[Argument] = &[
    Argument::Condition,
    Argument::Acl,
    Argument::Tags,
    Argument::Lock,
    Argument::Class,
    Argument::Encryption,
    Argument::Redirect,
    Argument::CopySource,
    Argument::Directives,
    Argument::NewBucket,
];

/// A question whose parts were checked.
struct ValidatedAccessCheck {
    user: Option<Signer>,
    action: Action,
    headers: HeaderMap,
    arguments: Arguments,
    now_ms: UnixMs,
}

impl GatewayService for Gateway {
    fn handle(&self, request: GatewayRequest) -> BoxFuture<'_, Result<GatewayReply, CallError>> {
        Box::pin(async move {
            match request {
                GatewayRequest::ExplainRefusal(request) => {
                    Ok(GatewayReply::ExplainRefusal(self.activity_log.explain(&request.request_id)))
                }
                GatewayRequest::CheckAccess(check) => {
                    self.check_access(&check).await.map(GatewayReply::CheckAccess)
                }
                GatewayRequest::GetActivity(get) => {
                    Ok(GatewayReply::GetActivity(self.activity_log.activity(get.span)))
                }
                GatewayRequest::GetCallers(_) => Ok(GatewayReply::GetCallers(
                    self.activity_log.callers.lock().sum(wire::clock::now_ms()),
                )),
                GatewayRequest::MeasureRequests(_) => {
                    Ok(GatewayReply::MeasureRequests(self.measure_requests().await))
                }
                GatewayRequest::ListRequests(filter) => {
                    Ok(GatewayReply::ListRequests(self.activity_log.list(&filter)))
                }
            }
        })
    }
}

impl Gateway {
    /// Checks whether a user may currently perform an action. Looks the object up if the result
    /// depends on it.
    pub(crate) async fn check_access(
        &self,
        check: &CheckAccess,
    ) -> Result<AccessDecision, CallError> {
        let headers = headers_of(&check.headers)?;
        let now_ms = clock::now_ms();
        let checked = ValidatedAccessCheck {
            user: self.find_user(check.user.as_deref()).await?,
            action: action_of(check)?,
            arguments: Arguments::parse(ARGUMENTS, &headers, &Query::default(), now_ms),
            headers,
            now_ms,
        };
        checked.arguments.check().map_err(|error| invalid(error.message))?;

        let needs_signature = RequiredAction::of(checked.action).needs_signature()
            || checked.arguments.copy_source.is_some();
        let needs_signature = (needs_signature && !self.waives_signature(&checked.arguments))
            || matches!(checked.arguments.encryption, Some(RequestedEncryption::Named { .. }));
        if checked.user.is_none() && needs_signature {
            let why = "anonymous requests are never allowed to do this".to_owned();
            return Ok(AccessDecision { is_allowed: false, why });
        }

        for _ in 1..AUTHORIZATION_ATTEMPTS_MAX {
            match self.decide(check, &checked).await {
                // The configuration changed concurrently.
                Err(CallError::Rejected(Rejection::StaleBucket(_))) => {}
                outcome => return outcome,
            }
        }
        self.decide(check, &checked).await
    }

    /// Finds the root of an account by its name or id, or a user or role by its ARN.
    async fn find_user(&self, name: Option<&str>) -> Result<Option<Signer>, CallError> {
        let Some(name) = name else { return Ok(None) };
        let unknown = || {
            invalid(format!(
                "the user name {name} is unknown or ambiguous: specify the ARN of a user or role, \
                 or an account id"
            ))
        };
        let names =
            vec![UserName::Principal(name.to_owned()), UserName::DisplayName(name.to_owned())];
        let found = self.session.call(FindUsers { names }).await?.into_iter().flatten().next();
        let account = found.ok_or_else(unknown)?;

        let mut credential = None;
        if name.starts_with("arn:") {
            let split = |kind: EntityKind| Some((kind, kind.split_arn(name)?.1));
            let (kind, name) =
                split(EntityKind::User).or(split(EntityKind::Role)).ok_or_else(unknown)?;
            let entity = self.session.call(GetEntity::of(&account.id, kind, name)).await?;
            let id = entity.ok_or_else(unknown)?.id;
            credential = Some(self.session.call(GetPrincipal { id }).await?);
        }
        Ok(Some(self.signers.of("", account, credential, 0).await))
    }

    async fn decide(
        &self,
        check: &CheckAccess,
        checked: &ValidatedAccessCheck,
    ) -> Result<AccessDecision, CallError> {
        let is_of_object = checked.action.scope() == ActionScope::Object;
        let key = check.key.as_ref().map(|key| key.as_str());
        let payload =
            checked.headers.get("x-amz-content-sha256").and_then(|value| value.to_str().ok());

        let user = checked.user.as_ref();
        let permissions = user.map(|user| &user.permissions);
        let mut query = AccessQuery {
            requester: user.map_or(Requester::Anonymous, |user| Requester::User(&user.identity)),
            action: checked.action,
            bucket: check.bucket.as_ref().map(|bucket| bucket.as_str()),
            key: key.filter(|_| is_of_object),
            version_id: check.version_id.as_deref(),
            object: None,
            settings: Some(&checked.arguments.settings),
            writing: checked.arguments.writing(),
            listing: ListingArguments {
                prefix: key.filter(|_| !is_of_object),
                ..ListingArguments::default()
            },
            conditions: RequestProperties {
                address: check.address,
                time_ms: checked.now_ms,
                is_secure: !check.is_insecure,
                signature: checked.user.as_ref().map(|_| SignatureInfo {
                    scheme: SignatureScheme::HeaderV4,
                    signed_ms: Some(checked.now_ms),
                }),
                payload: payload.or(checked.user.as_ref().map(|_| "UNSIGNED-PAYLOAD")),
                headers: Some(&checked.headers),
                region: Some(&self.config.region),
                head: None,
            },
        };

        let is_of_bucket = checked.action.scope() != ActionScope::Service;
        let Some(bucket) = check.bucket.as_ref().filter(|_| is_of_bucket) else {
            return Ok(decision(
                &query,
                &auth::AccessRules { permissions, ..Default::default() },
                "",
            ));
        };
        let info = self.fetch_bucket_info(bucket).await?;
        let rules = self.rules(&info).await?;
        let rules = auth::AccessRules { permissions, ..rules.of_owner(&info.owner.id.0) };

        // Look the object up only if the decision depends on it.
        let Some(key) = check
            .key
            .clone()
            .filter(|_| auth::authorize(&query, &rules) == AccessVerdict::NeedsObject)
        else {
            return Ok(decision(&query, &rules, ""));
        };

        if RequiredAction::of(checked.action).is_about_upload() {
            query.object = Some(ObjectAccessInfo::MISSING);
            return Ok(decision(
                &query,
                &rules,
                "; the initiator of an upload may do it with that upload",
            ));
        }

        let version = version_name(check.version_id.as_deref(), &info.settings)
            .map_err(|error| invalid(error.message))?;
        let bucket = info.reference(Authority::default());
        match self.session.call(LookupKey { bucket, key, layout_from: None, version }).await {
            Ok(found) => {
                query.object = Some(object_of(&found.info));
                Ok(decision(&query, &rules, ""))
            }
            Err(CallError::Rejected(
                Rejection::NoSuchKey | Rejection::NoSuchVersion | Rejection::IsDeleteMarker(_),
            )) => {
                query.object = Some(ObjectAccessInfo::MISSING);
                Ok(decision(&query, &rules, "; there is no such object now"))
            }
            Err(error) => Err(error),
        }
    }
}

fn decision(
    query: &AccessQuery<'_>,
    rules: &auth::AccessRules<'_>,
    remark: &str,
) -> AccessDecision {
    let verdict = auth::authorize(query, rules);
    AccessDecision {
        is_allowed: matches!(verdict, AccessVerdict::Allowed(_)),
        why: auth::explain(query, rules, verdict) + remark,
    }
}

fn invalid(message: impl Into<String>) -> CallError {
    Rejection::Invalid(message.into()).into()
}

/// Returns the action, if the check specifies the resource that it needs.
fn action_of(check: &CheckAccess) -> Result<Action, CallError> {
    let name = &check.action;
    let action = Action::named(name)
        .ok_or_else(|| invalid(format!("{name} is not a policy action, such as s3:GetObject")))?;

    let is_listing = matches!(action, Action::ListBucket | Action::ListBucketVersions);
    match (action.scope(), &check.bucket, &check.key) {
        (ActionScope::Service, None, None)
        | (ActionScope::Object, Some(_), Some(_))
        | (ActionScope::Bucket, Some(_), None) => {}
        (ActionScope::Bucket, Some(_), Some(_)) if is_listing => {}
        (ActionScope::Service, Some(_), None) if action == Action::CreateBucket => {}
        (ActionScope::Service, ..) => {
            return Err(invalid(format!("{name} does not apply to a bucket")));
        }
        (ActionScope::Bucket, ..) => {
            return Err(invalid(format!("{name} needs a bucket and no key")));
        }
        (ActionScope::Object, ..) => {
            return Err(invalid(format!("{name} needs a bucket and a key")));
        }
    }

    Ok(if check.version_id.is_some() { action.on_version() } else { action })
}

fn headers_of(pairs: &[(String, String)]) -> Result<HeaderMap, CallError> {
    let mut headers = HeaderMap::new();
    for (name, value) in pairs {
        let parsed = HeaderValue::from_bytes(value.as_bytes());
        let header = name.parse::<HeaderName>().ok().zip(parsed.ok());
        let (name, value) =
            header.ok_or_else(|| invalid(format!("{name}={value} is not a valid header")))?;
        headers.try_append(name, value).map_err(|_| invalid("there are too many headers"))?;
    }
    Ok(headers)
}

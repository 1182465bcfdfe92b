//! A request to IAM or STS as its operation sees it.

use std::sync::Arc;

use auth::{
    AccessVerdict, Permissions, Policy, PolicyError, Requester, ServiceCall, VerdictReason,
};
use platform::fair_share::Payer;
use rpc::service::CallError;
use wire::om::OmCall;

use super::form::Form;
use crate::access::authentication::{Caller, IdentityService};
use crate::access::permission::Attempt;
use crate::access::request::RequestContext;
use crate::access::signer::Signer;
use crate::protocol::error::{S3Error, clip};
use crate::protocol::response::{self, Response};
use crate::protocol::xml::{IAM_NAMESPACE, STS_NAMESPACE, XmlWriter};

/// Condition keys with their values.
pub(super) type ConditionValues = Vec<(String, Vec<String>)>;

/// One attempt of a request whose signature, if it has one, was verified.
pub(super) struct IdentityCall<'a> {
    pub(super) context: &'a RequestContext,
    pub(super) caller: &'a Caller,
    pub(super) form: &'a Form,
    /// The name of its operation.
    pub(super) action: &'a str,
    service: IdentityService,
    attempt: Attempt<'a>,
}

/// What a call wants to do.
#[derive(Clone, Copy)]
pub(super) struct CallTarget<'a> {
    /// The action without its service.
    pub(super) action: &'a str,
    pub(super) resource: &'a str,
    /// How a denial names the resource to the caller. It must reveal nothing that is stored.
    pub(super) shown_resource: &'a str,
    pub(super) values: &'a [(String, Vec<String>)],
}

/// Returns the error for a policy that is not understood.
pub(super) fn malformed(error: &PolicyError) -> S3Error {
    S3Error::bad_request("MalformedPolicyDocument", error.with_details())
}

/// Parses policies on another thread, because thousands of actions take milliseconds.
pub(super) async fn parse_apart<T: Send + 'static>(
    context: &RequestContext,
    caller: &Caller,
    parse: impl FnOnce() -> Result<T, PolicyError> + Send + 'static,
) -> Result<T, S3Error> {
    parse_for(context, &context.connection.payer(caller, ""), parse).await
}

/// Like [`parse_apart`], but charged to `payer`.
pub(super) async fn parse_for<T: Send + 'static>(
    context: &RequestContext,
    payer: &Payer,
    parse: impl FnOnce() -> Result<T, PolicyError> + Send + 'static,
) -> Result<T, S3Error> {
    let parsed = context.gateway.signers.parse_fairly(payer, parse).await;
    let failed = || S3Error::internal("The policy could not be checked. Please try again.");
    parsed.ok_or_else(failed)?.map_err(|error| malformed(&error))
}

impl<'a> IdentityCall<'a> {
    pub(super) fn new(
        context: &'a RequestContext,
        service: IdentityService,
        caller: &'a Caller,
        form: &'a Form,
        attempt: Attempt<'a>,
    ) -> Result<Self, S3Error> {
        let action = form.get("Action").ok_or_else(|| match caller.identity() {
            Some(_) => S3Error::not_implemented("a POST request to / without an Action"),
            None => S3Error::access_denied("The request is not signed."),
        })?;
        Ok(Self { context, caller, form, action, service, attempt })
    }

    /// Returns who signed the request. Fails if it is unsigned.
    pub(super) fn signer(&self) -> Result<Arc<Signer>, S3Error> {
        self.caller.signer().ok_or_else(|| S3Error::access_denied("The request is not signed."))
    }

    /// Calls OM. Return its errors to the loop, which retries if the permission check is outdated.
    pub(super) async fn om<C: OmCall>(&self, request: C) -> Result<C::Reply, CallError> {
        self.context.om(self.attempt).call(request).await
    }

    /// Records the call's resource for the logs. Only the first ARN is kept.
    pub(super) fn log_resource(&self, arn: &str) {
        self.context.update_log_fields(|log| {
            log.resource.get_or_insert_with(|| arn.to_owned());
        });
    }

    /// Records for the logs what the call requested or received.
    pub(super) fn log_details(&self, details: String) {
        self.context.update_log_fields(|log| log.details = Some(details));
    }

    /// Checks that the caller's own policies allow an action in its account.
    pub(super) fn authorize(&self, target: CallTarget<'_>) -> Result<(), S3Error> {
        self.decide(target, None, None, auth::authorize_call)
    }

    /// Checks that the caller may assume a role of `account`. `provider` is the ARN of the provider
    /// whose token it has.
    pub(super) fn authorize_assumption(
        &self,
        target: CallTarget<'_>,
        provider: Option<&str>,
        trust: Option<&Policy>,
        account: &str,
    ) -> Result<(), S3Error> {
        self.decide(target, provider, trust, |call, permissions| match trust {
            Some(trust) => auth::authorize_assumption(call, permissions, trust, account),
            None => AccessVerdict::Denied(VerdictReason::NoResource),
        })
    }

    fn decide(
        &self,
        target: CallTarget<'_>,
        provider: Option<&str>,
        trust: Option<&Policy>,
        decide: impl Fn(&ServiceCall<'_>, &Permissions) -> AccessVerdict,
    ) -> Result<(), S3Error> {
        self.log_resource(target.resource);

        // A web identity is authorized by its token alone.
        let signer = self.caller.signer().filter(|_| provider.is_none());
        let none = Permissions::default();
        let permissions = signer.as_ref().map_or(&none, |signer| &signer.permissions);

        let action = format!("{}:{}", self.service.name(), target.action);
        let call = ServiceCall {
            requester: signer
                .as_ref()
                .map_or(Requester::Anonymous, |s| Requester::User(&s.identity)),
            provider,
            action: &action,
            resource: target.resource,
            values: target.values,
            conditions: self.context.conditions_of(self.caller),
        };
        let verdict = decide(&call, permissions);
        if matches!(verdict, AccessVerdict::Allowed(_)) {
            return Ok(());
        }

        // The caller learns what was denied, as on AWS. Only operators learn by which rule.
        let resource = clip(target.shown_resource);
        let message = match &signer {
            Some(signer) => format!(
                "User: {} is not authorized to perform: {action} on resource: {resource}",
                signer.identity.arn()
            ),
            None => format!("Not authorized to perform {action} on resource: {resource}"),
        };
        let why = auth::explain_call(&call, permissions, trust, verdict);
        Err(S3Error { message, ..S3Error::access_denied(why) }
            .with_denied_user(self.caller.identity()))
    }

    /// Returns the response whose result `write` writes.
    pub(super) fn respond(&self, write: impl FnOnce(&mut XmlWriter)) -> Response {
        let [root, result] = ["Response", "Result"].map(|end| format!("{}{end}", self.action));
        let namespace = match self.service {
            IdentityService::Iam => IAM_NAMESPACE,
            IdentityService::Sts => STS_NAMESPACE,
        };

        let mut xml = XmlWriter::new();
        xml.root_in(&root, namespace);
        xml.open(&result);
        write(&mut xml);
        xml.close(&result);
        xml.close(&root);
        response::xml(xml)
    }
}

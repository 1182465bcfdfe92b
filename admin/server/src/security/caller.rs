//! Authorizes calls of the admin API, after `signature` has authenticated the caller.
//!
//! An IAM user or role needs a policy that allows the endpoint's action, which is `admin:` followed
//! by the name of the request type, such as `admin:GetStatus`.

use auth::{
    AccessVerdict, Permissions, RequestProperties, Requester, ServiceCall, UserIdentity,
    authorize_call,
};

use crate::error::{ApiError, ApiResult};

/// The endpoints that hand out or replace the cluster key.
pub(crate) const KEY_ENDPOINTS: [&str; 2] = ["CreateJoinToken", "RotateClusterKey"];

tokio::task_local! {
    /// The caller's name, for the log.
    pub(crate) static ACTOR: String;
    /// The cluster key as read before the current call was verified. During a rotation it is the
    /// old one.
    pub(crate) static VERIFIED_UNDER: [u8; 32];
}

/// Returns who makes the current call, for the log of changes.
pub(crate) fn actor() -> String {
    ACTOR.try_with(String::clone).unwrap_or_default()
}

/// A caller whose signature was verified.
#[derive(Debug)]
pub(crate) enum AdminCaller {
    /// It has the cluster key.
    ClusterKey,
    /// It has the root credentials of the configuration.
    Root,
    /// It has another key or a session token of the first account.
    Member(Box<(UserIdentity, Permissions)>),
}

impl AdminCaller {
    /// Returns its name for the log.
    pub(crate) fn name(&self) -> String {
        match self {
            Self::ClusterKey => "cluster key".to_owned(),
            Self::Root => "root".to_owned(),
            Self::Member(member) => member.0.actor(),
        }
    }

    /// Returns whether it has any key or session of the root user.
    pub(crate) fn is_root(&self) -> bool {
        match self {
            Self::ClusterKey => false,
            Self::Root => true,
            Self::Member(member) => member.0.is_root_of(&member.0.user_id),
        }
    }

    /// Checks that it may call the endpoint with this name. `is_root_exposed` says whether root's
    /// secret was older than the cluster key before the signature was verified.
    pub(crate) fn authorize(
        &self,
        is_root_exposed: bool,
        endpoint: &str,
        conditions: RequestProperties<'_>,
    ) -> ApiResult<()> {
        // Otherwise an attacker with root's old secret from a stolen disk could get the new cluster
        // key.
        if matches!(self, Self::Root) && KEY_ENDPOINTS.contains(&endpoint) && is_root_exposed {
            return Err(ApiError::Denied(
                "root's secret is older than the cluster key, so it can neither create join \
                 tokens nor rotate that key. Run this on a node, or restart one with new \
                 FERROZONE_ROOT_USER and FERROZONE_ROOT_PASSWORD"
                    .into(),
            ));
        }
        let Self::Member(member) = self else { return Ok(()) };
        let (identity, permissions) = &**member;

        // A join token gives access to the cluster key, and would outlive its creator's
        // permissions.
        if KEY_ENDPOINTS.contains(&endpoint) {
            return Err(ApiError::Denied(
                "creating join tokens and rotating the cluster key require root's own key or the \
                 cluster key"
                    .into(),
            ));
        }

        let action = format!("admin:{endpoint}");
        let call = ServiceCall {
            requester: Requester::User(identity),
            provider: None,
            action: &action,
            resource: "*",
            values: &[],
            conditions,
        };
        // The root's session tokens are for S3 alone, as they are on AWS.
        let is_root_session = identity.iam().is_none() && identity.is_temporary();
        if !is_root_session
            && matches!(authorize_call(&call, permissions), AccessVerdict::Allowed(_))
        {
            return Ok(());
        }
        let reason = match identity.iam() {
            Some(principal) if principal.is_s3_only => "these credentials are valid for S3 only",
            Some(principal) if !principal.may_administer => {
                "a session has no admin actions if an IAM user or role created it or has changed \
                 its provider, or if one of its managed session policies lists none"
            }
            _ => "a policy must allow it with an action that starts with `admin:`",
        };
        Err(ApiError::Denied(format!("{} may not call {action}: {reason}", identity.name())))
    }
}

//! Asks the running MinIO whether the users in its export are who they seem to be.
//!
//! Any user of MinIO may create a service account and choose its access key, from which MinIO builds
//! a path. If mallory chooses `../users/alice`, her service account replaces alice's file. MinIO
//! still treats that key as mallory's. But its export lists it as the user alice, with mallory's
//! secret key and alice's policies, and nothing in the file shows the difference.
//!
//! So each enabled user's key asks MinIO whose key it is, and a user that MinIO does not confirm is
//! not imported. A disabled key cannot sign in, so its user is imported without it.
//!
//! Only a rejection counts against a key. After a timeout, a server error or a proxy's own page
//! nothing is known, so the import stops before it changes anything.

use std::collections::BTreeMap;

use anyhow::Context;
use futures_util::{StreamExt, TryStreamExt, stream};
use http::{HeaderMap, Method, StatusCode};
use s3_client::{Credentials, Error, Payload, S3Client};
use serde::Deserialize;

use super::export::IamExport;

/// Maximum number of users that are checked concurrently.
const CHECKS_MAX: usize = 8;

/// The users whose exported key MinIO did not confirm.
pub(in crate::s3::mirror) type UnconfirmedUsers = BTreeMap<String, Unconfirmed>;

/// Why MinIO did not confirm a key.
pub(in crate::s3::mirror) enum Unconfirmed {
    /// It is disabled, so it cannot be checked.
    Disabled,
    /// MinIO rejected it, or knows it as another user's. The text says which.
    Contradicted(String),
}

/// What MinIO says about the key that signed a request.
enum KeyOwner {
    /// The key acts for this user. For a service account, that is its parent.
    User(String),
    /// The request failed, and a retry would fail too.
    Rejected(Error),
}

/// Checks all users of the export. Returns `None` if the server does not offer MinIO's admin API.
/// `client_of` returns a client like `source` that signs with other credentials.
///
/// # Errors
///
/// Fails if any request gets neither a user nor a definite rejection.
pub(in crate::s3::mirror) async fn unconfirmed_users(
    source: &S3Client,
    client_of: impl Fn(Credentials) -> S3Client,
    export: &IamExport,
) -> anyhow::Result<Option<UnconfirmedUsers>> {
    if let KeyOwner::Rejected(_) = key_owner(source).await.context("call MinIO's admin API")? {
        return Ok(None);
    }

    let checks = stream::iter(&export.users).map(async |(name, user)| {
        if !user.status.is_enabled() {
            return anyhow::Ok(Some((name.clone(), Unconfirmed::Disabled)));
        }
        let client = client_of(Credentials::new(name, user.secret_key.0.clone()));
        let owner = key_owner(&client).await;
        let reason = match owner.with_context(|| format!("ask MinIO about the user {name:?}"))? {
            KeyOwner::User(owner) if owner == *name => return Ok(None),
            KeyOwner::User(owner) => {
                format!("in MinIO its exported key belongs to the user {owner:?}")
            }
            KeyOwner::Rejected(error) => format!("MinIO did not accept its exported key: {error}"),
        };
        Ok(Some((name.clone(), Unconfirmed::Contradicted(reason))))
    });
    let outcomes: Vec<_> = checks.buffer_unordered(CHECKS_MAX).try_collect().await?;
    Ok(Some(outcomes.into_iter().flatten().collect()))
}

async fn key_owner(client: &S3Client) -> anyhow::Result<KeyOwner> {
    #[derive(Deserialize)]
    #[serde(rename_all = "PascalCase")]
    struct AccountInfo {
        account_name: String,
    }

    let path = ("minio", "admin/v3/accountinfo");
    match client.request(Method::GET, path, &[], HeaderMap::new(), Payload::empty()).await {
        Ok((_, body)) => {
            let info: AccountInfo =
                serde_json::from_slice(&body).context("the response is not MinIO's")?;
            Ok(KeyOwner::User(info.account_name))
        }
        Err(error) if is_rejection(&error) => Ok(KeyOwner::Rejected(error)),
        Err(error) => Err(error.into()),
    }
}

fn is_rejection(error: &Error) -> bool {
    match error {
        Error::S3(response) => match response.status {
            StatusCode::REQUEST_TIMEOUT | StatusCode::TOO_MANY_REQUESTS => false,
            status => status.is_client_error() || status == StatusCode::NOT_IMPLEMENTED,
        },
        // The export has a name that no request can carry.
        Error::Request(_) => true,
        _ => false,
    }
}

//! Asks the running MinIO whether the users in its export are who they seem to be.
//!
//! Any user of MinIO may create a service account and choose its access key, from which MinIO builds
//! a path. If mallory chooses `../users/alice`, her service account replaces alice's file. MinIO
//! still treats that key as mallory's. But its export lists it as the user alice, with mallory's
//! secret key and alice's policies, and nothing in the file shows the difference.
//!
//! So each enabled user's key asks MinIO whose key it is. A disabled key cannot sign in, so MinIO's
//! root user asks whether that user exists. A user that MinIO does not confirm is not imported.

use std::collections::BTreeMap;

use anyhow::{Context, ensure};
use futures_util::{StreamExt, stream};
use http::{HeaderMap, Method};
use s3_client::{Credentials, Payload, S3Client};
use serde_json::Value;

use super::export::{ExportedUser, IamExport};

/// Maximum number of users that are checked concurrently.
const CHECKS_MAX: usize = 8;

/// The users that MinIO did not confirm, each with the reason.
pub(in crate::s3::mirror) type UnconfirmedUsers = BTreeMap<String, String>;

/// Checks all users of the export. Returns `None` if the server does not offer MinIO's admin API.
/// `client_of` returns a client like `source` that signs with other credentials.
pub(in crate::s3::mirror) async fn unconfirmed_users(
    source: &S3Client,
    client_of: impl Fn(Credentials) -> anyhow::Result<S3Client>,
    export: &IamExport,
) -> Option<UnconfirmedUsers> {
    let source_user = owner_of_key(source).await.ok()?;
    let is_root = !export.users.contains_key(&source_user);

    let checks = stream::iter(&export.users).map(async |(name, user)| {
        let outcome = match (user.status.is_enabled(), is_root) {
            (true, _) => confirm_enabled(&client_of, name, user).await,
            (false, true) => confirm_disabled(source, name).await,
            (false, false) => Ok(()),
        };
        outcome.err().map(|error| (name.clone(), format!("{error:#}")))
    });
    let outcomes: Vec<_> = checks.buffer_unordered(CHECKS_MAX).collect().await;
    Some(outcomes.into_iter().flatten().collect())
}

async fn confirm_enabled(
    client_of: impl Fn(Credentials) -> anyhow::Result<S3Client>,
    name: &str,
    user: &ExportedUser,
) -> anyhow::Result<()> {
    let client = client_of(Credentials::new(name, user.secret_key.0.clone()))?;
    let owner = owner_of_key(&client).await.context("MinIO did not accept its exported key")?;
    ensure!(owner == name, "in MinIO its exported key belongs to the user {owner:?}");
    Ok(())
}

async fn confirm_disabled(source: &S3Client, name: &str) -> anyhow::Result<()> {
    let info = admin_document(source, "user-info", &[("accessKey", name)]).await;
    let info = info.context("MinIO did not confirm that this user exists")?;
    ensure!(info["status"] == "disabled", "it is disabled in the export, but not in MinIO");
    Ok(())
}

/// Returns the user for whom a client's key acts. That is the parent of a service account.
async fn owner_of_key(client: &S3Client) -> anyhow::Result<String> {
    let info = admin_document(client, "accountinfo", &[]).await?;
    Ok(info["AccountName"].as_str().context("the response has no user")?.to_owned())
}

async fn admin_document(
    client: &S3Client,
    name: &str,
    query: &[(&str, &str)],
) -> anyhow::Result<Value> {
    let path = ("minio", &*format!("admin/v3/{name}"));
    let request = client.request(Method::GET, path, query, HeaderMap::new(), Payload::empty());
    Ok(serde_json::from_slice(&request.await?.1)?)
}

//! The server to mirror from: its address and credentials, from the environment or a profile.

use std::path::PathBuf;

use anyhow::{Context, bail};
use clap::Args;
use s3_client::{Credentials, S3Client};
use wire::om::Secret;

use crate::connection::foreign_s3_client;
use crate::connection::profile::Profile;
use crate::connection::variables::variable;

/// The server to copy from.
#[derive(Debug, Args)]
pub(super) struct SourceArgs {
    /// URL of the server to copy from. Needs SOURCE_ACCESS_KEY_ID and SOURCE_SECRET_ACCESS_KEY in
    /// the environment, or --source-profile.
    #[arg(long, value_name = "URL", env = "SOURCE_ENDPOINT_URL")]
    source_endpoint: Option<String>,
    /// Profile of the server to copy from, in ~/.aws or from `ferrozone login`.
    #[arg(long, value_name = "NAME")]
    source_profile: Option<String>,
    /// Authorities that signed the certificate of the server to copy from [default: the machine's].
    #[arg(long, value_name = "PEM")]
    source_ca: Option<PathBuf>,
}

impl SourceArgs {
    pub(super) fn is_given(&self) -> bool {
        self.source_endpoint.is_some() || self.source_profile.is_some()
    }

    fn profile(&self) -> anyhow::Result<Profile> {
        let profile = match &self.source_profile {
            Some(name) => Profile::named(name)?,
            None => of_environment().context(
                "the keys for the source are missing: set SOURCE_ACCESS_KEY_ID and \
                 SOURCE_SECRET_ACCESS_KEY, or specify a profile with --source-profile",
            )?,
        };
        Ok(Profile { ca: self.source_ca.clone().or(profile.ca), ..profile })
    }

    /// Returns a client of the source, and the access key with which it signs.
    pub(super) fn client(&self) -> anyhow::Result<(S3Client, String)> {
        let Profile { endpoint, region, ca, access_key, secret_key, session_token, .. } =
            self.profile()?;
        let amazon =
            || format!("https://s3.{}.amazonaws.com", region.as_deref().unwrap_or("us-east-1"));
        let url = match self.source_endpoint.clone().or(endpoint) {
            Some(url) => url,
            None if self.source_profile.is_some() => amazon(),
            None => bail!("specify the source server with --source-endpoint URL"),
        };

        let mut credentials = Credentials::new(&access_key, secret_key.0);
        if let Some(token) = session_token {
            credentials = credentials.with_session_token(token.0);
        }
        let client = foreign_s3_client(&url, Some(credentials), region, ca)?;
        Ok((client, access_key))
    }

    /// Returns a client of the same server that does not sign.
    pub(super) fn anonymous_client(&self, source: &S3Client) -> anyhow::Result<S3Client> {
        foreign_s3_client(&source.endpoint().to_string(), None, None, self.profile()?.ca)
    }
}

fn of_environment() -> Option<Profile> {
    Some(Profile {
        nodes: Vec::new(),
        fingerprint: None,
        endpoint: None,
        admin: None,
        region: variable("SOURCE_REGION"),
        ca: None,
        access_key: variable("SOURCE_ACCESS_KEY_ID")?,
        secret_key: Secret(variable("SOURCE_SECRET_ACCESS_KEY")?),
        session_token: variable("SOURCE_SESSION_TOKEN").map(Secret),
    })
}

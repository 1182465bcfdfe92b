//! What to mirror from: a server, with its address and credentials from the environment or a
//! profile, or the directories of a stopped MinIO.

use std::path::PathBuf;

use anyhow::{Context, bail};
use clap::Args;
use http::StatusCode;
use mirror::origin::SourceBucket;
use mirror::remote::RemoteBucket;
use mirror::source::Source;
use s3_client::{Config, Credentials, Element, Error, ListRequest, S3Client, Versioning};
use wire::om::{BUCKET_CREATED_HEADER, Secret};

use super::PATIENCE;
use super::directories::MinioDirectories;
use crate::address::S3Address;
use crate::connection::foreign_s3_config;
use crate::connection::profile::Profile;
use crate::connection::variables::secret_variable;
use crate::connection::variables::variable;
use crate::snapshot_client::buckets_without_links;

/// What a run copies from.
#[derive(Clone, Copy)]
pub(super) enum MirrorSource<'a> {
    Server(&'a SourceServer),
    Directories(&'a MinioDirectories),
}

/// The clients of the server to copy from.
pub(super) struct SourceServer {
    pub(super) client: S3Client,
    /// The access key with which `client` signs.
    pub(super) access_key: String,
    anonymous: S3Client,
    /// Without credentials.
    config: Config,
}

impl SourceServer {
    /// Returns a client of this server that signs with other credentials.
    pub(super) fn client_of(&self, credentials: Credentials) -> S3Client {
        S3Client::new(Config { credentials: Some(credentials), ..self.config.clone() })
    }
}

/// What a run must know about a bucket of the source before it copies.
pub(super) struct SourceFacts {
    pub(super) versioning: Versioning,
    pub(super) is_minio: bool,
    pub(super) is_ferrozone: bool,
    pub(super) origin: SourceBucket,
}

impl<'a> MirrorSource<'a> {
    pub(super) fn reader(self) -> &'a (dyn Source + 'static) {
        match self {
            Self::Server(server) => &server.client,
            Self::Directories(directories) => directories,
        }
    }

    /// Returns the names of the buckets that `s3://` stands for.
    pub(super) async fn buckets(self, is_json: bool) -> anyhow::Result<Vec<String>> {
        match self {
            Self::Server(server) => {
                let buckets = buckets_without_links(&server.client, is_json).await;
                let buckets = buckets.context("list the buckets of the source")?;
                Ok(buckets.into_iter().map(|bucket| bucket.name).collect())
            }
            Self::Directories(directories) => Ok(directories.buckets().cloned().collect()),
        }
    }

    pub(super) async fn inspect(self, from: &S3Address) -> anyhow::Result<SourceFacts> {
        let server = match self {
            Self::Server(server) => server,
            Self::Directories(directories) => {
                let origin = directories.origin(&from.bucket)?;
                let versioning = directories.versioning(&from.bucket).await?;
                return Ok(SourceFacts { versioning, is_minio: true, is_ferrozone: false, origin });
            }
        };

        let bucket = RemoteBucket { client: &server.client, name: &from.bucket };
        let versioning = versioning(bucket).await.with_context(|| format!("look at {from}"))?;
        let is_minio = is_minio(bucket, &server.anonymous, from).await;
        let is_minio = is_minio.with_context(|| format!("list {from}"))?;
        let created = match is_minio {
            true => minio_created(bucket).await,
            false => ferrozone_created(bucket).await,
        };
        Ok(SourceFacts {
            versioning,
            is_minio,
            is_ferrozone: !is_minio && created.is_some(),
            origin: SourceBucket::new(bucket.name, &server.client.address(), created.as_deref()),
        })
    }

    /// Returns MinIO's JSON document about the quota of a bucket.
    pub(super) async fn minio_quota(self, bucket: &str) -> anyhow::Result<String> {
        match self {
            Self::Server(server) => Ok(server.client.get_minio_quota(bucket).await?),
            Self::Directories(directories) => {
                let quota = directories.document(bucket, None, "quota").await?;
                Ok(if quota.is_empty() { "{}".to_owned() } else { quota })
            }
        }
    }
}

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

    pub(super) fn server(&self) -> anyhow::Result<SourceServer> {
        let profile = self.profile()?;
        let Profile { endpoint, region, ca, access_key, secret_key, session_token, .. } = profile;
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
        let config = Config {
            is_virtual_hosted: profile.is_virtual_hosted,
            patience: PATIENCE,
            ..foreign_s3_config(&url, region, ca.as_deref())?
        };
        let client = S3Client::new(Config { credentials: Some(credentials), ..config.clone() });
        Ok(SourceServer { client, access_key, anonymous: S3Client::new(config.clone()), config })
    }
}

fn of_environment() -> Option<Profile> {
    Some(Profile {
        nodes: Vec::new(),
        fingerprint: None,
        endpoint: None,
        admin: None,
        region: variable("SOURCE_REGION"),
        is_virtual_hosted: false,
        ca: None,
        access_key: secret_variable("SOURCE_ACCESS_KEY_ID")?,
        secret_key: Secret(secret_variable("SOURCE_SECRET_ACCESS_KEY")?),
        session_token: secret_variable("SOURCE_SESSION_TOKEN").map(Secret),
    })
}

/// Returns whether a bucket keeps versions. A server that does not know the question keeps none.
pub(super) async fn versioning(bucket: RemoteBucket<'_>) -> Result<Versioning, Error> {
    match bucket.client.bucket_versioning(bucket.name).await {
        // Some servers ignore the question, and list the bucket.
        Err(error @ Error::Response(_)) => {
            let text = bucket.client.get_document(bucket.name, None, "versioning").await?;
            let is_listing = Element::parse(&text).is_some_and(|it| it.name == "ListBucketResult");
            if is_listing { Ok(Versioning::Unversioned) } else { Err(error) }
        }
        Err(Error::S3(error)) if error.status == StatusCode::NOT_IMPLEMENTED => {
            Ok(Versioning::Unversioned)
        }
        found => found,
    }
}

/// Returns when a bucket was created, if its server is a Ferrozone.
pub(super) async fn ferrozone_created(bucket: RemoteBucket<'_>) -> Option<String> {
    let (_, headers) = bucket.client.bucket_versioning_with_headers(bucket.name).await.ok()?;
    Some(headers.get(BUCKET_CREATED_HEADER)?.to_str().ok()?.to_owned())
}

/// Returns when a bucket of MinIO was created, if the key may know that. Other servers, such as
/// AWS, change that date when a setting changes.
async fn minio_created(bucket: RemoteBucket<'_>) -> Option<String> {
    let all = bucket.client.list_buckets().await.ok()?;
    Some(all.into_iter().find(|it| it.name == bucket.name)?.creation_date)
}

/// Returns whether the server of a bucket is MinIO.
async fn is_minio(
    bucket: RemoteBucket<'_>,
    anonymous: &S3Client,
    location: &S3Address,
) -> Result<bool, Error> {
    let request =
        ListRequest { prefix: location.key.clone(), max_keys: Some(1), ..ListRequest::default() };
    let headers = bucket.client.list_objects_v2(bucket.name, &request).await?.headers;
    if headers.get("server").is_some_and(|name| name.as_bytes().starts_with(b"MinIO")) {
        return Ok(true);
    }

    // A proxy may have replaced that header. The health check must not be answered by the proxy
    // itself, by an object of this name, or by Ferrozone, which has that check too.
    match anonymous.head_object("minio", "health/live").await {
        Ok(head) => Ok(head.headers.contains_key("x-amz-request-id")
            && head.etag().is_none()
            && head.headers.get("x-amz-id-2").is_none_or(|id| id != wire::HOST_ID)),
        Err(Error::S3(_)) => Ok(false),
        Err(error) => Err(error),
    }
}

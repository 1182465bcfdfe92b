//! The server under test: its bucket, the run's prefix, the measured operations, and the cleaning
//! afterwards.
//!
//! In WebDAV mode the same client sends no signatures. The path is still `/bucket/key`, but there
//! are no buckets: the server makes directories as needed, or the operator has made them.

use std::sync::Arc;

use std::time::Duration;

use anyhow::{Context, bail};
use http_client::ClientTls;
use s3_client::{Config, Endpoint, Error, ListRequest, PayloadMode, S3Client};

use super::content::{BodyGenerator, BodyVerifier};
use super::stats::{OperationFailure, OperationOutput};
use super::{BenchArgs, PayloadArg};

/// Number of keys per page of a listing.
const LIST_KEYS: u32 = 1000;

/// Settings that are the same for every connection of a run.
#[derive(Debug, Clone)]
pub(super) struct BenchSettings {
    /// The client's configuration, with the first endpoint.
    pub(super) config: Config,
    /// All endpoints, each with how its certificate is checked. Connections use them in turn.
    pub(super) endpoints: Vec<(Endpoint, Option<Arc<dyn ClientTls>>)>,
    pub(super) bucket: String,
    /// The prefix of every key. Each run has a new one.
    pub(super) prefix: String,
    pub(super) webdav: bool,
    pub(super) verify: bool,
    pub(super) seed: u64,
}

/// A client with the settings it was made from.
#[derive(Clone)]
pub(super) struct BenchTarget {
    settings: Arc<BenchSettings>,
    client: S3Client,
}

/// Returns the settings that the arguments ask for.
pub(super) fn settings(args: &BenchArgs) -> anyhow::Result<BenchSettings> {
    let server = args.server.server()?;
    let urls = server.s3_url()?;
    let configs = urls.split(',').map(|url| server.unsigned_s3_config(url));
    let configs: Vec<Config> = configs.collect::<Result<_, _>>()?;
    let endpoints =
        configs.iter().map(|config| (config.endpoint.clone(), config.tls.clone())).collect();
    let mut config = configs.into_iter().next().context("--endpoint is empty")?;

    // A retry would hide a failure and lengthen a latency.
    (config.attempts, config.patience) = (1, Duration::ZERO);
    config.response_timeout = args.timeout.0;
    config.payload = match args.payload {
        PayloadArg::Signed => PayloadMode::Signed,
        PayloadArg::Unsigned => PayloadMode::Unsigned,
    };

    if !args.webdav {
        config.credentials = Some(server.credentials(urls)?);
    }

    Ok(BenchSettings {
        config,
        endpoints,
        bucket: args.bucket.to_string(),
        prefix: format!("bench-{:016x}/", wire::random::u64()),
        webdav: args.webdav,
        verify: args.verify,
        seed: args.seed,
    })
}

impl BenchTarget {
    /// Returns a target at the first endpoint, with its own pool of `connections`.
    pub(super) fn connect(settings: BenchSettings, connections: usize) -> Self {
        let client = S3Client::new(Config { connections, ..settings.config.clone() });
        Self { settings: Arc::new(settings), client }
    }

    /// Returns a target for each of the numbered connections. They use the endpoints in turn, each
    /// with its own pool.
    pub(super) async fn open_each(&self, numbers: &[usize]) -> anyhow::Result<Vec<Self>> {
        let endpoints = &self.settings.endpoints;
        let mut pools = Vec::new();
        for (at, endpoint) in endpoints.iter().enumerate() {
            let connections =
                numbers.iter().filter(|number| *number % endpoints.len() == at).count();
            let (endpoint, tls) = endpoint.clone();
            let client = S3Client::new(Config {
                endpoint,
                tls,
                connections,
                ..self.settings.config.clone()
            });
            let pool = Self { settings: Arc::clone(&self.settings), client };
            pool.open(connections).await?;
            pools.push(pool);
        }

        Ok(numbers.iter().map(|number| pools[number % endpoints.len()].clone()).collect())
    }

    async fn open(&self, connections: usize) -> anyhow::Result<()> {
        self.client.connect(connections).await.context("open connections")
    }

    pub(super) fn content(&self, size: u64) -> Arc<BodyGenerator> {
        let signed = !self.settings.webdav && self.settings.config.payload == PayloadMode::Signed;
        Arc::new(BodyGenerator::new(size, self.settings.seed, signed))
    }

    pub(super) fn seed(&self) -> u64 {
        self.settings.seed
    }

    /// Makes the bucket if it does not exist. Returns true if it did.
    pub(super) async fn prepare(&self) -> anyhow::Result<bool> {
        let bucket = &self.settings.bucket;
        if self.settings.webdav {
            self.open(1).await?;
            return Ok(false);
        }

        match self.client.head_bucket(bucket).await {
            Ok(()) => Ok(false),
            Err(error) if error.is_not_found() => {
                let region = Some(self.settings.config.region.as_str());
                self.client
                    .create_bucket(bucket, region)
                    .await
                    .with_context(|| format!("create bucket {bucket}"))?;
                Ok(true)
            }
            Err(error) => Err(error).with_context(|| format!("look at bucket {bucket}")),
        }
    }

    /// Removes what this run stored, and the bucket if this run `created` it.
    pub(super) async fn clean(&self, created: bool) -> anyhow::Result<()> {
        let BenchSettings { bucket, prefix, .. } = &*self.settings;
        if self.settings.webdav {
            // One request for the whole directory.
            return match self.client.delete_object(bucket, prefix).await {
                Err(error) if error.is_not_found() => Ok(()),
                other => other.map(drop).with_context(|| format!("remove {bucket}/{prefix}")),
            };
        }

        // Each first page is removed before the next one is requested, so that no continuation
        // token is needed.
        let request = ListRequest { prefix: prefix.clone(), ..ListRequest::default() };
        loop {
            let page = self
                .client
                .list_objects_v2(bucket, &request)
                .await
                .context("list the objects to remove")?;
            let keys: Vec<_> =
                page.objects.iter().map(|object| (object.key.as_str(), None)).collect();
            if keys.is_empty() {
                break;
            }

            let failures =
                self.client.delete_objects(bucket, &keys).await.context("remove objects")?;
            if let Some(first) = failures.first() {
                bail!(
                    "{} objects could not be removed, first {}: {}",
                    failures.len(),
                    first.key,
                    first.code
                );
            }
        }

        if created {
            self.client
                .delete_bucket(bucket)
                .await
                .with_context(|| format!("remove bucket {bucket}"))?;
        }
        Ok(())
    }

    fn key(&self, size: u64, object: u64) -> String {
        format!("{}{size}/{object:09}", self.settings.prefix)
    }

    pub(super) async fn put(
        &self,
        content: &BodyGenerator,
        object: u64,
        write: u64,
    ) -> Result<OperationOutput, OperationFailure> {
        let key = self.key(content.size(), object);
        let payload = content.payload(object, write);
        self.client.put_object(&self.settings.bucket, &key, payload).await.map_err(failure)?;
        Ok(OperationOutput { bytes: content.size(), ..OperationOutput::default() })
    }

    pub(super) async fn get(
        &self,
        content: &Arc<BodyGenerator>,
        object: u64,
    ) -> Result<OperationOutput, OperationFailure> {
        let key = self.key(content.size(), object);
        let mut response =
            self.client.get_object(&self.settings.bucket, &key).await.map_err(failure)?;

        let bytes = if self.settings.verify {
            let mut check = BodyVerifier::new(Arc::clone(content), object);
            let mut bytes = 0;
            while let Some(chunk) = response.chunk().await.map_err(failure)? {
                check.update(&chunk);
                bytes += chunk.len() as u64;
            }
            if !check.passes() {
                return Err(OperationFailure {
                    kind: "wrong bytes".into(),
                    message: format!("{key}: not the bytes written"),
                });
            }
            bytes
        } else {
            response.drain().await.map_err(failure)?
        };

        if bytes != content.size() {
            let message = format!("{key}: {bytes} bytes came, {} were written", content.size());
            return Err(OperationFailure { kind: "wrong length".into(), message });
        }
        Ok(OperationOutput { bytes, ..OperationOutput::default() })
    }

    pub(super) async fn head(
        &self,
        content: &BodyGenerator,
        object: u64,
    ) -> Result<OperationOutput, OperationFailure> {
        let key = self.key(content.size(), object);
        let head = self.client.head_object(&self.settings.bucket, &key).await.map_err(failure)?;
        match head.length() {
            Some(length) if length == content.size() => Ok(OperationOutput::default()),
            other => Err(OperationFailure {
                kind: "wrong length".into(),
                message: format!("{key}: length {other:?}"),
            }),
        }
    }

    pub(super) async fn delete(
        &self,
        content: &BodyGenerator,
        object: u64,
    ) -> Result<OperationOutput, OperationFailure> {
        let key = self.key(content.size(), object);
        self.client.delete_object(&self.settings.bucket, &key).await.map_err(failure)?;
        Ok(OperationOutput::default())
    }

    /// Lists one page. `token` moves on, and returns to the beginning after the last page.
    pub(super) async fn list(
        &self,
        size: u64,
        token: &mut Option<String>,
    ) -> Result<OperationOutput, OperationFailure> {
        let request = ListRequest {
            prefix: format!("{}{size}/", self.settings.prefix),
            max_keys: Some(LIST_KEYS),
            continuation_token: token.take(),
            ..ListRequest::default()
        };
        let page =
            self.client.list_objects_v2(&self.settings.bucket, &request).await.map_err(failure)?;

        if page.objects.is_empty() {
            return Err(OperationFailure {
                kind: "empty page".into(),
                message: "a listing of objects that exist is empty".into(),
            });
        }
        *token = page.next_continuation_token;
        Ok(OperationOutput { bytes: 0, entries: page.objects.len() as u64 })
    }
}

fn failure(error: Error) -> OperationFailure {
    let kind = error.kind();
    let message = format!("{:#}", anyhow::Error::from(error));
    OperationFailure { kind, message }
}

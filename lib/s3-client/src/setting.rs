//! Reads and writes the settings of a bucket, such as its tags or its policy.
//!
//! S3 replaces a setting as a whole. If two clients each read the tags, add one and write them
//! back, one tag is lost although both requests succeed. Ferrozone gives each setting an ETag, so
//! [`S3Client::update_setting`] writes only if the setting is unchanged, and otherwise starts again.

use std::time::Duration;

use backon::{BackoffBuilder, ExponentialBuilder};
use http::header::{ETAG, IF_MATCH, IF_NONE_MATCH};
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode};

use crate::client::{S3Call, S3Client};
use crate::error::Error;
use crate::xml;

/// The header with the smallest size of objects that lifecycle rules transition. It is part of
/// that setting.
pub const MINIMUM_SIZE_HEADER: HeaderName =
    HeaderName::from_static("x-amz-transition-default-minimum-object-size");

/// How often an update starts again. Each time, another client's update has succeeded.
const RESTARTS_MAX: usize = 100;
/// The shortest and the longest pause before that.
const RESTART_DELAYS: [Duration; 2] = [Duration::from_millis(5), Duration::from_millis(250)];

/// What an update does with a setting.
#[derive(Debug, Clone)]
pub enum SettingChange {
    /// Leaves it as it is.
    Keep,
    /// Replaces it with a document, which is sent with these headers.
    Put(String, HeaderMap),
    /// Removes it.
    Delete,
}

impl SettingChange {
    /// Returns the change that writes a setting. A policy allows no more than it would on AWS, also
    /// in the drop-in mode for MinIO.
    pub fn put(name: &str, document: String) -> Self {
        let mut headers = HeaderMap::new();
        if name == "policy" {
            headers.insert(wire::om::AWS_RULES_HEADER, HeaderValue::from_static("true"));
        }
        Self::Put(document, headers)
    }
}

impl S3Client {
    /// Makes a change with further request headers, whatever the setting is now. `name` says which
    /// one, such as `cors`.
    pub async fn write_setting(
        &self,
        bucket: &str,
        name: &str,
        change: &SettingChange,
        headers: HeaderMap,
    ) -> Result<(), Error> {
        let mut call = match change {
            SettingChange::Keep => return Ok(()),
            SettingChange::Delete => S3Call::bucket(Method::DELETE, bucket)?,
            SettingChange::Put(document, headers) => {
                let headers = headers.clone();
                S3Call { headers, ..S3Call::bucket(Method::PUT, bucket)? }
                    .document(document.clone())
            }
        };
        for (name, value) in &headers {
            call.headers.entry(name).or_insert_with(|| value.clone());
        }
        self.call(call.query(&[(name, "")])).await.map(drop)
    }

    /// Changes a setting without undoing a concurrent change. `decide` gets the current document,
    /// if there is one, and may be called several times. Other servers ignore the conditions.
    pub async fn update_setting<E: From<Error>>(
        &self,
        bucket: &str,
        name: &str,
        mut decide: impl AsyncFnMut(Option<String>) -> Result<SettingChange, E>,
    ) -> Result<(), E> {
        let mut delays = ExponentialBuilder::default()
            .with_min_delay(RESTART_DELAYS[0])
            .with_max_delay(RESTART_DELAYS[1])
            .with_jitter()
            .with_max_times(RESTARTS_MAX)
            .build();
        loop {
            let (current, headers) = self.read_for_update(bucket, name).await?;
            let is_absent = current.is_none();
            let change = decide(current).await?;

            let Err(error) = self.write_setting(bucket, name, &change, headers).await else {
                return Ok(());
            };
            match (error.s3().map(|it| it.status), delays.next()) {
                (Some(StatusCode::PRECONDITION_FAILED), Some(delay)) => {
                    tokio::time::sleep(delay).await;
                }
                // AWS rejects the condition.
                (Some(StatusCode::NOT_IMPLEMENTED), _) if is_absent => {
                    return Ok(self.write_setting(bucket, name, &change, HeaderMap::new()).await?);
                }
                _ => return Err(error.into()),
            }
        }
    }

    /// Returns a setting, and the headers of a write that replaces only this state of it.
    async fn read_for_update(
        &self,
        bucket: &str,
        name: &str,
    ) -> Result<(Option<String>, HeaderMap), Error> {
        let query = [(name, "")];
        let mut response = match self.send(S3Call::bucket(Method::GET, bucket)?.query(&query)).await
        {
            Err(error) if error.is_not_found() && error.kind() != "NoSuchBucket" => {
                let headers = [(IF_NONE_MATCH, HeaderValue::from_static("*"))];
                return Ok((None, HeaderMap::from_iter(headers)));
            }
            response => response?,
        };

        let found = std::mem::take(&mut response.head.headers);
        let repeated = [(ETAG, IF_MATCH), (MINIMUM_SIZE_HEADER, MINIMUM_SIZE_HEADER)].into_iter();
        let headers =
            repeated.filter_map(|(from, to)| Some((to, found.get(from)?.clone()))).collect();
        let body = response.collect(xml::DOCUMENT_BYTES_MAX).await?;
        Ok((Some(String::from_utf8_lossy(&body).into_owned()), headers))
    }
}

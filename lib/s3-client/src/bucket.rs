//! Operations on buckets.

use http::{HeaderMap, Method};

use crate::body::Payload;
use crate::client::{S3Call, S3Client};
use crate::error::Error;
use crate::xml;

/// The default region, which must not be named in a location constraint.
const REGION_UNNAMED: &str = "us-east-1";

/// A bucket in the caller's list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BucketEntry {
    /// Its name.
    pub name: String,
    /// When it was created, in the server's format.
    pub creation_date: String,
}

impl S3Client {
    /// Creates a bucket, in `region` if one is given and the server has not named another.
    pub async fn create_bucket(&self, bucket: &str, region: Option<&str>) -> Result<(), Error> {
        self.create_bucket_with_headers(bucket, region, HeaderMap::new()).await
    }

    /// Like [`Self::create_bucket`], with headers such as the one for Object Lock.
    pub async fn create_bucket_with_headers(
        &self,
        bucket: &str,
        region: Option<&str>,
        headers: HeaderMap,
    ) -> Result<(), Error> {
        let mut region = region.map(str::to_owned);
        let known = self.form_for(bucket)?.route;
        if known.region != self.form_for("-")?.route.region {
            region = Some(known.region.clone());
        }

        let create = async |region: Option<&str>| {
            let payload = match region.filter(|region| *region != REGION_UNNAMED) {
                Some(region) => Payload::from(xml::location_request(region).into_bytes()),
                None => Payload::empty(),
            };
            let call = S3Call { headers: headers.clone(), ..S3Call::bucket(Method::PUT, bucket)? };
            self.call(call.payload(payload)).await.map(drop)
        };
        let created = create(region.as_deref()).await;

        // The body must name the region that the server has just asked for in the signature.
        let learnt = self.form_for(bucket)?.route;
        if created.is_err() && learnt != known {
            return create(Some(&learnt.region)).await;
        }
        created
    }

    /// Deletes an empty bucket.
    pub async fn delete_bucket(&self, bucket: &str) -> Result<(), Error> {
        self.call(S3Call::bucket(Method::DELETE, bucket)?).await.map(drop)
    }

    /// Succeeds if the bucket exists and the caller may use it.
    pub async fn head_bucket(&self, bucket: &str) -> Result<(), Error> {
        self.call(S3Call::bucket(Method::HEAD, bucket)?).await.map(drop)
    }

    /// Returns the caller's buckets.
    pub async fn list_buckets(&self) -> Result<Vec<BucketEntry>, Error> {
        let call = S3Call { bucket: "", ..S3Call::bucket(Method::GET, "-")? };
        let document: xml::ListAllMyBucketsResult =
            xml::read("ListAllMyBucketsResult", &self.call(call).await?)?;
        let entries = document.buckets.bucket.into_iter();
        Ok(entries
            .map(|bucket| BucketEntry { name: bucket.name, creation_date: bucket.creation_date })
            .collect())
    }
}

//! The AWS SDK for Rust: sends checksums behind the body, and checks those of the answers.

use std::error::Error;
use std::time::Duration;

use aws_sdk_s3::config::{Config, Credentials, Region};
use aws_sdk_s3::error::ProvideErrorMetadata;
use aws_sdk_s3::presigning::PresigningConfig;
use aws_sdk_s3::primitives::ByteStream;
use aws_sdk_s3::types::{
    BucketVersioningStatus, ChecksumAlgorithm, ChecksumMode, CompletedMultipartUpload,
    CompletedPart, Delete, ObjectIdentifier, VersioningConfiguration,
};
use aws_sdk_s3::Client;

type Outcome<T = ()> = Result<T, Box<dyn Error>>;

const MIB: usize = 1 << 20;

async fn read(client: &Client, bucket: &str, key: &str) -> Outcome<Vec<u8>> {
    let answer = client
        .get_object()
        .bucket(bucket)
        .key(key)
        .checksum_mode(ChecksumMode::Enabled)
        .send()
        .await?;
    Ok(answer.body.collect().await?.to_vec())
}

async fn put(
    client: &Client,
    bucket: &str,
    key: &str,
    body: &'static str,
) -> Outcome<Option<String>> {
    let body = ByteStream::from_static(body.as_bytes());
    Ok(client.put_object().bucket(bucket).key(key).body(body).send().await?.version_id)
}

async fn parts(
    client: &Client,
    bucket: &str,
    key: &str,
    algorithm: ChecksumAlgorithm,
    body: &[u8],
) -> Outcome {
    let upload = client
        .create_multipart_upload()
        .bucket(bucket)
        .key(key)
        .checksum_algorithm(algorithm.clone());
    let upload = upload.send().await?.upload_id.ok_or("no upload id")?;
    let mut parts = Vec::new();
    for (number, part) in (1..).zip(body.chunks(5 * MIB)) {
        let call =
            client.upload_part().bucket(bucket).key(key).upload_id(&upload).part_number(number);
        let done =
            call.checksum_algorithm(algorithm.clone()).body(part.to_vec().into()).send().await?;
        let part = CompletedPart::builder()
            .part_number(number)
            .set_e_tag(done.e_tag)
            .set_checksum_crc32(done.checksum_crc32)
            .set_checksum_crc32_c(done.checksum_crc32_c)
            .set_checksum_crc64_nvme(done.checksum_crc64_nvme)
            .set_checksum_sha256(done.checksum_sha256);
        parts.push(part.build());
    }
    let parts = CompletedMultipartUpload::builder().set_parts(Some(parts)).build();
    client
        .complete_multipart_upload()
        .bucket(bucket)
        .key(key)
        .upload_id(upload)
        .multipart_upload(parts)
        .send()
        .await?;
    Ok(())
}

#[tokio::main]
async fn main() -> Outcome {
    let bucket = &std::env::args().nth(1).ok_or("usage: aws BUCKET")?;
    let keys = Credentials::new(
        std::env::var("AWS_ACCESS_KEY_ID")?,
        std::env::var("AWS_SECRET_ACCESS_KEY")?,
        None,
        None,
        "env",
    );
    let config = Config::builder()
        .behavior_version_latest()
        .http_client(aws_smithy_http_client::Builder::new().build_http())
        .endpoint_url(std::env::var("AWS_ENDPOINT_URL")?)
        .region(Region::new(std::env::var("AWS_REGION")?))
        .credentials_provider(keys)
        .force_path_style(true);
    let client = &Client::from_conf(config.build());
    let big: Vec<u8> = (0..12 * MIB).map(|at| (at * 31 + (at >> 8)) as u8).collect();

    client.create_bucket().bucket(bucket).send().await?;
    let name = "a b/ü+%&=~'()*.txt";
    put(client, bucket, name, "small").await?;
    assert_eq!(read(client, bucket, name).await?, b"small");
    for algorithm in ["CRC32", "CRC32C", "CRC64NVME", "SHA256"] {
        parts(
            client,
            bucket,
            &format!("parts/{algorithm}"),
            ChecksumAlgorithm::from(algorithm),
            &big,
        )
        .await?;
        assert!(read(client, bucket, &format!("parts/{algorithm}")).await? == big, "{algorithm}");
    }
    let range = client.get_object().bucket(bucket).key("parts/CRC32").range(format!(
        "bytes={}-{}",
        5 * MIB - 3,
        5 * MIB + 6
    ));
    assert_eq!(range.send().await?.body.collect().await?.to_vec(), big[5 * MIB - 3..5 * MIB + 7]);

    let refused = client.put_object().bucket(bucket).key(name).if_none_match("*").send().await;
    assert_eq!(refused.unwrap_err().code(), Some("PreconditionFailed"));
    let refused = client.get_object().bucket(bucket).key("absent").send().await;
    assert!(refused.unwrap_err().into_service_error().is_no_such_key());
    let refused = client.head_object().bucket(bucket).key("absent").send().await;
    assert!(refused.unwrap_err().into_service_error().is_not_found());

    let minute = PresigningConfig::expires_in(Duration::from_secs(60))?;
    let signed = client.get_object().bucket(bucket).key(name).presigned(minute).await?;
    assert!(signed.uri().contains("X-Amz-Signature="));

    let mut pages = client.list_objects_v2().bucket(bucket).max_keys(2).into_paginator().send();
    let mut objects = Vec::new();
    while let Some(page) = pages.try_next().await? {
        for entry in page.contents() {
            objects.push(ObjectIdentifier::builder().set_key(entry.key.clone()).build()?);
        }
    }
    assert_eq!(objects.len(), 5);
    delete(client, bucket, objects).await?;

    let versioning =
        VersioningConfiguration::builder().status(BucketVersioningStatus::Enabled).build();
    client
        .put_bucket_versioning()
        .bucket(bucket)
        .versioning_configuration(versioning)
        .send()
        .await?;
    let old = put(client, bucket, "k", "old").await?;
    put(client, bucket, "k", "new").await?;
    client.delete_object().bucket(bucket).key("k").send().await?;
    let answer = client.get_object().bucket(bucket).key("k").set_version_id(old).send().await?;
    assert_eq!(answer.body.collect().await?.to_vec(), b"old");
    let listed = client.list_object_versions().bucket(bucket).send().await?;
    assert_eq!((listed.versions().len(), listed.delete_markers().len()), (2, 1));
    let versions = listed.versions().iter().map(|entry| (&entry.key, &entry.version_id));
    let markers = listed.delete_markers().iter().map(|entry| (&entry.key, &entry.version_id));
    let objects = versions.chain(markers).map(|(key, version)| {
        ObjectIdentifier::builder().set_key(key.clone()).set_version_id(version.clone()).build()
    });
    delete(client, bucket, objects.collect::<Result<_, _>>()?).await?;
    client.delete_bucket().bucket(bucket).send().await?;
    Ok(())
}

async fn delete(client: &Client, bucket: &str, objects: Vec<ObjectIdentifier>) -> Outcome {
    let objects = Delete::builder().set_objects(Some(objects)).build()?;
    let deleted = client.delete_objects().bucket(bucket).delete(objects).send().await?;
    assert_eq!(deleted.errors(), []);
    Ok(())
}

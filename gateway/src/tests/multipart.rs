//! Tests of multipart uploads.

use std::sync::Arc;

use crate::access::gateway::Gateway;
use crate::tests::harness::{TestRequest, put, verdict, with_bucket};

/// Begins an upload and stores an empty part 1. Returns the URI that completes the upload.
pub(super) async fn begin_upload(
    gateway: &Arc<Gateway>,
    uri: &str,
    headers: &[(&'static str, &'static str)],
) -> String {
    let create_uri = format!("{uri}?uploads");
    let mut create = TestRequest::new("POST", &create_uri);
    create.headers.extend(headers);
    let begun = create.send(gateway).await;
    let id = begun.element("UploadId").unwrap();

    let part_uri = format!("{uri}?uploadId={id}&partNumber=1");
    let mut part = put(&part_uri, b"");
    if headers.contains(&("x-amz-checksum-algorithm", "CRC32")) {
        part = part.header("x-amz-checksum-crc32", "AAAAAA==");
    }
    assert_eq!(part.send(gateway).await.verdict(), "200");
    format!("{uri}?uploadId={id}")
}

/// Returns the body that completes an upload of one empty part. `checksum` is an XML element or
/// empty.
pub(super) fn complete_body(checksum: &str) -> String {
    format!(
        "<CompleteMultipartUpload><Part><PartNumber>1</PartNumber>\
         <ETag>d41d8cd98f00b204e9800998ecf8427e</ETag>{checksum}</Part>\
         </CompleteMultipartUpload>"
    )
}

/// The checksum of an empty part.
const CRC32_OF_NOTHING: &str = "<ChecksumCRC32>AAAAAA==</ChecksumCRC32>";

#[tokio::test]
async fn uploads_begin_list_and_end() {
    let (gateway, _) = with_bucket().await;
    let begun = TestRequest::new("POST", "/bucket/key?uploads")
        .header("x-amz-checksum-algorithm", "CRC32")
        .send(&gateway)
        .await;
    assert_eq!(begun.headers["x-amz-checksum-type"], "COMPOSITE");
    let id = begun.element("UploadId").unwrap();

    let listed = TestRequest::new("GET", "/bucket?uploads").send(&gateway).await;
    assert_eq!((listed.element("UploadId"), listed.element("Key")), (Some(id), Some("key")));

    let uri = format!("/bucket/key?uploadId={id}");
    let parts = TestRequest::new("GET", &uri).send(&gateway).await;
    assert_eq!(
        (parts.element("MaxParts"), parts.element("ChecksumAlgorithm")),
        (Some("1000"), Some("CRC32"))
    );

    assert_eq!(TestRequest::new("POST", &uri).send(&gateway).await.verdict(), "400 MalformedXML");
    let body = complete_body(CRC32_OF_NOTHING);
    let absent = TestRequest::new("POST", &uri).body(body.as_bytes()).send(&gateway).await;
    assert_eq!(absent.verdict(), "400 InvalidPart");

    assert_eq!(verdict(&gateway, "DELETE", &uri).await, "204");
    assert_eq!(verdict(&gateway, "DELETE", &uri).await, "404 NoSuchUpload");
    assert_eq!(verdict(&gateway, "GET", "/bucket/key?uploadId=x").await, "404 NoSuchUpload");
}

#[tokio::test]
async fn last_pages_of_uploads_and_parts_name_their_end() {
    let (gateway, _) = with_bucket().await;
    let markers = ["NextKeyMarker", "NextUploadIdMarker"];
    let empty = TestRequest::new("GET", "/bucket?uploads").send(&gateway).await;
    assert_eq!(markers.map(|name| empty.element(name)), [Some(""), Some("")]);
    let begun = TestRequest::new("POST", "/bucket/key?uploads").send(&gateway).await;
    let id = begun.element("UploadId").unwrap();
    let all = TestRequest::new("GET", "/bucket?uploads").send(&gateway).await;
    assert_eq!(markers.map(|name| all.element(name)), [Some("key"), Some(id)]);
    let parts = TestRequest::new("GET", &format!("/bucket/key?uploadId={id}")).send(&gateway).await;
    assert_eq!(parts.element("NextPartNumberMarker"), Some("0"));
}

/// Puts an object of one empty part, whose checksum is composite.
async fn put_composite(gateway: &Arc<Gateway>, uri: &str) {
    let complete = begin_upload(gateway, uri, &[("x-amz-checksum-algorithm", "CRC32")]).await;
    let body = complete_body(CRC32_OF_NOTHING);
    assert_eq!(
        TestRequest::new("POST", &complete).body(body.as_bytes()).send(gateway).await.verdict(),
        "200"
    );
}

#[tokio::test]
async fn attributes_show_a_composite_checksum_without_its_count() {
    let (gateway, _) = with_bucket().await;
    put_composite(&gateway, "/bucket/key").await;
    let head = TestRequest::new("HEAD", "/bucket/key")
        .header("x-amz-checksum-mode", "ENABLED")
        .send(&gateway)
        .await;
    assert_eq!(head.headers["x-amz-checksum-crc32"], "IUTfHA==-1");

    let ask = |marker| {
        TestRequest::new("GET", "/bucket/key?attributes")
            .header("x-amz-object-attributes", "Checksum,ObjectParts")
            .header("x-amz-part-number-marker", marker)
    };
    let shown = ask("0").send(&gateway).await;
    assert_eq!(
        (shown.element("ChecksumCRC32"), shown.element("ChecksumType")),
        (Some("IUTfHA=="), Some("COMPOSITE"))
    );
    assert_eq!(shown.element("NextPartNumberMarker"), Some("1"));

    let beyond = ask("10").send(&gateway).await;
    assert_eq!(
        (beyond.element("NextPartNumberMarker"), beyond.element("IsTruncated")),
        (Some("0"), Some("false"))
    );
}

#[tokio::test]
async fn a_copy_of_parts_has_a_checksum_of_all_its_bytes() {
    let (gateway, om) = with_bucket().await;
    put_composite(&gateway, "/bucket/source").await;
    om.take_commits();

    let copy = |uri| TestRequest::new("PUT", uri).header("x-amz-copy-source", "bucket/source");
    let copied = copy("/bucket/copy").send(&gateway).await;
    assert_eq!(
        (copied.element("ChecksumCRC32"), copied.element("ChecksumType")),
        (Some("AAAAAA=="), Some("FULL_OBJECT"))
    );
    let head = TestRequest::new("HEAD", "/bucket/copy")
        .header("x-amz-checksum-mode", "ENABLED")
        .send(&gateway)
        .await;
    assert_eq!(head.headers["x-amz-checksum-crc32"], "AAAAAA==");

    let other =
        copy("/bucket/other").header("x-amz-checksum-algorithm", "CRC64NVME").send(&gateway).await;
    assert_eq!(other.element("ChecksumCRC64NVME"), Some("AAAAAAAAAAA="));

    // The parts' checksums are CRC32, so only the copy with that algorithm keeps them.
    for (uri, header) in [("copy", "x-amz-checksum-crc32"), ("other", "x-amz-checksum-crc64nvme")] {
        let part =
            TestRequest::new("HEAD", &format!("/bucket/{uri}?partNumber=1")).send(&gateway).await;
        assert_eq!(part.headers.contains_key(header), uri == "copy", "{uri}");
    }

    // Copying moved no bytes. Changing the metadata of an object in place moves none either.
    let changed =
        copy("/bucket/source").header("x-amz-metadata-directive", "REPLACE").send(&gateway).await;
    assert_eq!((changed.verdict().as_str(), om.take_commits().len()), ("200", 0));
}

#[tokio::test]
async fn complete_speaks_of_the_checksums_its_upload_was_created_for() {
    let (gateway, om) = with_bucket().await;
    let crc32 = CRC32_OF_NOTHING;
    let sha1 = "<ChecksumSHA1>AAAAAAAAAAAAAAAAAAAAAAAAAAA=</ChecksumSHA1>";
    let composite = &[("x-amz-checksum-algorithm", "CRC32")][..];
    let full = &[("x-amz-checksum-algorithm", "CRC32"), ("x-amz-checksum-type", "FULL_OBJECT")][..];

    for (created, part, kind, expected) in [
        (composite, crc32, None, "200"),
        (composite, crc32, Some("COMPOSITE"), "200"),
        (composite, "", None, "400 InvalidRequest"),
        (composite, sha1, None, "400 BadDigest"),
        (composite, crc32, Some("FULL_OBJECT"), "400 InvalidRequest"),
        (full, "", None, "200"),
        (full, "", Some("FULL_OBJECT"), "200"),
        (full, crc32, Some("COMPOSITE"), "400 InvalidRequest"),
        (&[], "", None, "200"),
        (&[], "", Some("FULL_OBJECT"), "400 InvalidRequest"),
        (&[], "", Some("COMPOSITE"), "400 InvalidRequest"),
    ] {
        let uri = begin_upload(&gateway, "/bucket/key", created).await;
        let body = complete_body(part);
        let mut complete = TestRequest::new("POST", &uri).body(body.as_bytes());
        complete.headers.extend(kind.map(|kind| ("x-amz-checksum-type", kind)));

        om.take_calls();
        let response = complete.send(&gateway).await;
        assert_eq!(response.verdict(), expected, "{created:?} {part} {kind:?}: {}", response.body);
        assert_eq!(om.take_calls().contains(&"CompleteUpload"), expected == "200");
    }
}

#[tokio::test]
async fn an_invalid_part_is_named_with_the_clients_etag() {
    let (gateway, _) = with_bucket().await;
    let uri = begin_upload(&gateway, "/bucket/key", &[]).await;
    let id = uri.split_once('=').unwrap().1;
    let part = |number| {
        let etag = if number == 1 { "d41d8cd98f00b204e9800998ecf8427e" } else { "of-another" };
        format!("<Part><ETag>\"{etag}\"</ETag><PartNumber>{number}</PartNumber></Part>")
    };
    let complete = async |parts: &[u32]| {
        let parts: String = parts.iter().map(|number| part(*number)).collect();
        let body = format!("<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>");
        TestRequest::new("POST", &uri).body(body.as_bytes()).send(&gateway).await
    };

    let response = complete(&[1, 404]).await;
    assert_eq!(response.verdict(), "400 InvalidPart");
    let shown = ["PartNumber", "ETag", "UploadId"].map(|name| response.element(name));
    assert_eq!(shown, [Some("404"), Some("of-another"), Some(id)]);

    for parts in [&[1, 1][..], &[2, 1]] {
        assert_eq!(complete(parts).await.verdict(), "400 InvalidPartOrder", "{parts:?}");
    }
}

#[tokio::test]
async fn a_copied_range_lies_within_its_source() {
    let (gateway, om) = with_bucket().await;
    om.put_key_of("bucket", "five-bytes", 5).await;
    let begun = TestRequest::new("POST", "/bucket/key?uploads").send(&gateway).await;
    let uri = format!("/bucket/key?partNumber=1&uploadId={}", begun.element("UploadId").unwrap());
    for (range, expected) in [
        ("bytes=0-5", "400 InvalidArgument"),
        ("bytes=5-6", "400 InvalidRequest"),
        ("bytes=1-", "400 InvalidArgument"),
    ] {
        let copy = TestRequest::new("PUT", &uri).header("x-amz-copy-source", "bucket/five-bytes");
        let response = copy.header("x-amz-copy-source-range", range).send(&gateway).await;
        assert_eq!(response.verdict(), expected, "{range}");
    }
}

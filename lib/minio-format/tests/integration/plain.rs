//! The plain-file layout: as MinIO wrote it, and with files that users added or changed.

use std::fs::{self, File};
use std::os::unix::fs::symlink;
use std::time::{Duration, UNIX_EPOCH};

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use minio_format::{Content, Deployment, ErrorKind, PLACEHOLDER_ETAG, Secrets};
use ring::hmac;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::fixture::*;

fn write(drive: &TempDir, path: &str, content: impl AsRef<[u8]>) {
    let path = drive.path().join(path);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, content).unwrap();
}

fn empty_store() -> (TempDir, Deployment) {
    let drive = TempDir::new().unwrap();
    let format = r#"{"version":"1","format":"fs","id":"1","fs":{"version":"2"}}"#;
    write(&drive, ".minio.sys/format.json", format);
    let deployment = Deployment::open(&[drive.path().into()], &secrets()).unwrap();
    (drive, deployment)
}

#[test]
fn a_real_store_yields_what_minio_served() {
    let fixture = Fixture::new(PLAIN_FILES);
    // An object's time is that of its file, which the zip file does not keep.
    let served = &fixture.served["buckets"]["plain"];
    for version in served["versions"].as_array().unwrap() {
        let path = fixture.path("d1/plain").join(version["key"].as_str().unwrap());
        let time = UNIX_EPOCH + Duration::from_millis(version["modified_ms"].as_u64().unwrap());
        File::open(path).unwrap().set_modified(time).unwrap();
    }

    let deployment = fixture.open();
    assert!(deployment.has_plain_files() && deployment.warnings().is_empty());
    fixture.assert_versions(&deployment);
    assert!(deployment.bucket_settings("plain").unwrap().documents["policy"].contains("public*"));

    let iam = deployment.iam().unwrap();
    assert_eq!(iam["users.json"]["alice"]["secretKey"], "alice-secret");
    assert_eq!(iam["users.json"]["bob"]["status"], "disabled");
    assert_eq!(iam["policies.json"]["reader"]["Statement"][0]["Action"][0], "s3:GetObject");
    assert_eq!(iam["group_mappings.json"]["staff"]["policy"], "readonly");

    // Nothing protects these files but the checksums of compression and encryption.
    for key in ["compressed.log", "sse/kms"] {
        edit(fixture.path("d1/plain").join(key), |content| content[50] ^= 1);
        assert_eq!(failure(&deployment, key), ErrorKind::Corrupt);
    }
}

#[test]
fn files_without_metadata_and_empty_directories_are_objects() {
    let (drive, deployment) = empty_store();
    write(&drive, "plain/a/page.html", "text");
    write(&drive, "plain/a-b", "");
    fs::create_dir(drive.path().join("plain/empty")).unwrap();
    assert_eq!(names(&deployment, ""), ["a-b", "a/page.html", "empty/"]);
    assert_eq!(read(&deployment, "empty/").unwrap(), b"");

    let version = deployment.versions("plain", "a/page.html").unwrap().remove(0);
    let Content::Object(object) = version.content else { panic!("{version:?}") };
    assert_eq!(object.etag, PLACEHOLDER_ETAG);
    assert_eq!(object.metadata["content-type"], b"text/html");
    assert_eq!(object.read().read_to_vec().unwrap(), b"text");
}

#[test]
fn doubtful_files_are_reported() {
    let (drive, deployment) = empty_store();
    symlink("/etc", drive.path().join("linked")).unwrap();
    write(&drive, "plain/ciphertext", [&[0x20, 0, 7, 0][..], &[9; 36]].concat());
    symlink("/etc/passwd", drive.path().join("plain/link")).unwrap();
    for (key, metadata) in [
        ("truncated", r#"{"version":"1.0.2","me"#),
        ("resized", r#"{"version":"1.0.2","parts":[{"number":1,"size":5}]}"#),
        ("newer", r#"{"version":"2.0.0"}"#),
    ] {
        write(&drive, &format!("plain/{key}"), "text");
        write(&drive, &format!(".minio.sys/buckets/plain/{key}/fs.json"), metadata);
    }

    let keys = deployment.keys("plain", "").map(Result::unwrap);
    let kinds: Vec<_> = keys.map(|key| key.versions.unwrap_err().kind()).collect();
    use ErrorKind::{Corrupt, Io, UnknownFormat};
    assert_eq!(kinds, [Corrupt, Io, UnknownFormat, Corrupt, Corrupt]);
    assert!(deployment.versions("linked", "passwd").is_err());
}

#[test]
fn a_file_that_changes_during_the_read_is_never_complete() {
    let (drive, deployment) = empty_store();
    write(&drive, "plain/key", pattern((1 << 20) + 1));
    let version = deployment.versions("plain", "key").unwrap().remove(0);
    let Content::Object(object) = version.content else { panic!("{version:?}") };

    let mut reader = object.read();
    assert_eq!(reader.next_chunk().unwrap().unwrap().len(), 1 << 20);
    write(&drive, "plain/key", pattern((1 << 20) + 2));
    assert_eq!(reader.next_chunk().unwrap_err().kind(), ErrorKind::Changed);
}

#[test]
fn metadata_is_limited_and_its_memory_is_counted() {
    let (drive, deployment) = empty_store();
    write(&drive, "plain/key", "text");
    let with_headers = |headers: Value| {
        let metadata = json!({"version": "1.0.2", "meta": headers});
        write(&drive, ".minio.sys/buckets/plain/key/fs.json", metadata.to_string());
        deployment.versions("plain", "key").map(|versions| versions[0].memory_bytes)
    };
    let headers = |count| (0..count).map(|it| (format!("x-amz-meta-{it}"), "")).collect();
    assert!(with_headers(headers(4097)).unwrap_err().to_string().contains("4096 headers"));
    assert!(with_headers(headers(4096)).unwrap() > 400_000);
    assert!(with_headers(json!({"x-amz-tagging": "a&".repeat(5000)})).unwrap() > 400_000);
    assert!(with_headers(headers(1)).unwrap() < 2000);
}

/// Writes the service account `key` with a token that the root password has signed.
fn write_service_account(drive: &TempDir, claims: &str) {
    let signed = format!("e30.{}", URL_SAFE_NO_PAD.encode(claims));
    let key = hmac::Key::new(hmac::HMAC_SHA512, b"rootpassword");
    let token = format!("{signed}.{}", URL_SAFE_NO_PAD.encode(hmac::sign(&key, signed.as_bytes())));
    let credentials = json!({"secretKey": "secret", "sessionToken": token, "parentUser": "alice"});
    let path = ".minio.sys/config/iam/service-accounts/key/identity.json";
    write(drive, path, json!({"credentials": credentials}).to_string());
}

#[test]
fn a_service_account_is_active_only_with_a_verified_token() {
    let (drive, _) = empty_store();
    write_service_account(&drive, "{}");
    for (password, status) in [(Some("rootpassword"), "on"), (Some("other"), "off"), (None, "off")]
    {
        let secrets = Secrets { root_password: password.map(str::to_owned), ..secrets() };
        let iam = Deployment::open(&[drive.path().into()], &secrets).unwrap().iam().unwrap();
        assert_eq!(iam["svcaccts.json"]["key"]["status"], status);
        assert_eq!(iam["svcaccts.json"]["key"]["isUnverified"] == true, status == "off");
    }
}

#[test]
fn a_service_account_in_another_directory_is_not_a_user_or_a_mapping() {
    let (drive, deployment) = empty_store();
    let keys = ["../policydb/users/x", "../users/admin"];
    for key in keys {
        let credentials = json!({
            "accessKey": key,
            "secretKey": "secret",
            "sessionToken": "e30.e30.e30",
            "parentUser": "mallory",
        });
        let path = format!(".minio.sys/config/iam/{}/identity.json", &key[3..]);
        write(&drive, &path, json!({"credentials": credentials}).to_string());
    }

    let iam = deployment.iam().unwrap();
    assert_eq!(iam["users.json"], json!({}));
    assert_eq!(iam["user_mappings.json"], json!({}));
    for key in keys {
        assert_eq!(iam["svcaccts.json"][key]["parent"], "mallory");
    }
}

#[test]
fn json_that_expands_in_memory_is_rejected() {
    let (drive, deployment) = empty_store();
    let json = format!(r#"{{"a":[{}0]}}"#, r#"{"":0},"#.repeat(200_000));
    write_service_account(&drive, &json);
    assert!(deployment.iam().unwrap_err().to_string().contains("MiB of memory"));

    write_service_account(&drive, "{}");
    write(&drive, ".minio.sys/config/iam/policies/large/policy.json", json);
    assert!(deployment.iam().unwrap_err().to_string().contains("MiB of memory"));
}

#[test]
fn the_owner_of_excessive_service_accounts_is_reported() {
    let (drive, deployment) = empty_store();
    write_service_account(&drive, "{}");
    let token = format!("e30.{}.", URL_SAFE_NO_PAD.encode("{}"));
    for number in 0..40 {
        let credentials = json!({
            "secretKey": "secret",
            "sessionToken": token,
            "parentUser": "mallory",
            "description": "x".repeat(500_000),
        });
        let path = format!(".minio.sys/config/iam/service-accounts/many{number}/identity.json");
        write(&drive, &path, json!({"credentials": credentials}).to_string());
    }

    let error = deployment.iam().unwrap_err().to_string();
    assert!(error.contains("\"mallory\" has the most service accounts"), "{error}");
}

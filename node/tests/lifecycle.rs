//! Starts a node in the test's own process, uses it and stops it.

#![allow(clippy::disallowed_methods, reason = "tests use the real machine")]

use std::net::SocketAddr;
use std::path::Path;

use node::config::Config;
use node::identity::{CredentialsOrigin, NodeIdentity};
use node::{Node, SetupError};
use platform::machine::Machine;
use s3_client::{Credentials, Payload, S3Client};

fn config(data_dir: &Path) -> Config {
    let free_port = SocketAddr::from(([127, 0, 0, 1], 0));
    let mut config = Config { data_dir: data_dir.to_owned(), ..Config::default() };
    config.buckets.push("photos".to_owned());
    config.s3.address = free_port;
    config.admin.address = free_port;
    config.console.address = Some(free_port);
    config
}

#[tokio::test(flavor = "multi_thread")]
async fn node_serves_s3_until_it_is_shut_down() {
    let dir = tempfile::tempdir().unwrap();
    let mut node =
        Node::start(config(dir.path()), NodeIdentity::default(), Machine::REAL).await.unwrap();
    node.ready().await.unwrap();

    let (root, origin) = node.root_credentials();
    assert_ne!(origin, CredentialsOrigin::Kept);
    let client = S3Client::new(s3_client::Config {
        credentials: Some(Credentials::new(root.access_key.clone(), root.secret_key.clone())),
        ..s3_client::Config::new(node.endpoints().s3.parse().unwrap())
    });
    let content = vec![7; 1 << 20];
    client.put_object("photos", "key", Payload::from(content.clone())).await.unwrap();
    let object = client.get_object("photos", "key").await.unwrap();
    assert_eq!(object.bytes(content.len()).await.unwrap(), content);

    node.shutdown().await.unwrap();
    assert!(client.head_object("photos", "key").await.is_err());
}

#[tokio::test]
async fn port_that_is_taken_makes_the_configuration_unusable() {
    let dir = tempfile::tempdir().unwrap();
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let mut config = config(dir.path());
    config.s3.address = taken.local_addr().unwrap();

    let error = Node::start(config, NodeIdentity::default(), Machine::REAL).await.err().unwrap();

    assert!(error.is::<SetupError>() && format!("{error:#}").contains("s3.address"), "{error:#}");
}

//! Publishes events to a topic of Kafka.
//!
//! The client connects to a partition's leader when it first has a record for it, so a partition
//! without one delays only its own keys. Its producer is idempotent: the broker discards a record
//! that is sent again after a lost response.

use std::time::Duration;

use anyhow::ensure;
use krafka::auth::{AuthConfig, TlsConfig};
use krafka::producer::Producer;
use krafka::{Kafka, Record};
use sha2::{Digest, Sha256};
use wire::om::{SaslMechanism, TargetSettings};

use crate::message::Message;

/// Maximum time to open a connection. It leaves time to try other brokers.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum time for one request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the client tries to deliver a record. It ends before the caller stops waiting, so that
/// no record arrives after a later one of its key.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(7);
/// How long the client waits for the metadata of the topic.
const METADATA_TIMEOUT: Duration = Duration::from_secs(2);

/// A producer for one topic.
pub(crate) struct Topic {
    producer: Producer,
    name: String,
    partitions: usize,
}

impl Topic {
    /// Connects to any of `brokers`, which are `HOST:PORT` with commas between them.
    pub(crate) async fn connect(
        brokers: &str,
        name: &str,
        security: AuthConfig,
        response_bytes_max: usize,
    ) -> anyhow::Result<Self> {
        let client = Kafka::builder(brokers)
            .client_id("ferrozone")
            .security(security)
            .connect_timeout(CONNECT_TIMEOUT)
            .request_timeout(REQUEST_TIMEOUT)
            .max_response_size(response_bytes_max)
            .allow_auto_create_topics(false);
        let producer = client.connect().await?.producer();
        let producer = producer
            .linger(Duration::ZERO)
            .delivery_timeout(DELIVERY_TIMEOUT)
            .max_block(METADATA_TIMEOUT)
            .metrics_push(false);

        let producer = producer.build().await?;
        let partitions = producer.partitions_for(name).await?.len();
        ensure!(partitions > 0, "there is no topic {name}");
        Ok(Self { producer, name: name.to_owned(), partitions })
    }

    /// All events of a key go to one partition, so they keep their order. The broker acknowledges
    /// when all in-sync replicas have the record.
    pub(crate) async fn publish(&self, message: Message) -> anyhow::Result<()> {
        let digest = Sha256::digest(&message.key);
        let partition = usize::from(u16::from_be_bytes([digest[0], digest[1]])) % self.partitions;
        let record = Record::new(&self.name, message.body).partition(partition.try_into()?);
        let record = record.key(message.key).header("id", message.id);
        let _offset = self.producer.send(record).await?;
        Ok(())
    }
}

/// Returns how a target's brokers are authenticated, and how they authenticate us.
pub(crate) fn security(settings: &TargetSettings, secret: Option<&str>) -> AuthConfig {
    let url = settings.split_url();
    let security = match (settings.user.as_deref().zip(secret), url.and_then(|url| url.sasl())) {
        (None, _) => AuthConfig::plaintext(),
        (Some((user, password)), Some(SaslMechanism::ScramSha256)) => {
            AuthConfig::sasl_scram_sha256(user, password)
        }
        (Some((user, password)), Some(SaslMechanism::ScramSha512)) => {
            AuthConfig::sasl_scram_sha512(user, password)
        }
        (Some((user, password)), _) => AuthConfig::sasl_plain(user, password),
    };
    match (url.is_some_and(|url| url.has_tls), &settings.authorities) {
        (false, _) => security,
        (true, Some(pem)) => security.with_tls(TlsConfig::new().with_ca_cert_pem(pem.as_str())),
        (true, None) => security.with_tls(TlsConfig::new().with_native_roots()),
    }
}

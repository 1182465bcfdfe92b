//! Targets: external destinations, such as webhooks, brokers and S3 buckets, for event
//! notifications, replicated objects and alerts.
//!
//! Only operators define targets, so users cannot make a server call an address of their choice
//! (SSRF). OM stores the targets but never connects to them. Instead it assigns each target to one
//! gateway at a time, which *claims* it and delivers to it.

use serde::{Deserialize, Serialize};

use super::{Secret, SubscriptionRef, UserId, account_id};
use crate::clock::UnixMs;
use crate::ids::SubscriptionId;
use crate::names::BucketName;

/// Maximum length of a target's name in bytes.
const NAME_BYTES_MAX: usize = 63;
/// Maximum length of a URL, a secret and the other short texts of a target, in bytes.
const TEXT_BYTES_MAX: usize = 1024;
/// Maximum length of a webhook's header `Authorization` in bytes. Few servers accept a longer one.
const AUTHORIZATION_BYTES_MAX: usize = 8 << 10;
/// Maximum length of a target's CA certificates in bytes.
const AUTHORITIES_BYTES_MAX: usize = 32 << 10;
/// Maximum number of accounts, and of buckets, that a target names.
const ALLOWED_MAX: usize = 100;
/// The lowest bandwidth limit in bytes per second. Servers time out slower uploads.
const BANDWIDTH_MIN: u64 = 64 << 10;

/// Replaces the path and query of a webhook's URL wherever it is displayed.
const HIDDEN_PATH: &str = "***";

/// The protocol of a target.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum TargetKind {
    /// A URL that gets a signed POST for each event.
    Webhook,
    /// A subject of NATS that a JetStream stream stores.
    Nats,
    /// A stream of Redis or Valkey.
    Redis,
    /// A topic of Kafka.
    Kafka,
    /// A bucket of an S3 server, which gets replicas.
    S3,
}

impl TargetKind {
    /// Returns the schemes of its URLs, without and with TLS.
    pub const fn schemes(self) -> [&'static str; 2] {
        match self {
            Self::Webhook | Self::S3 => ["http", "https"],
            Self::Nats => ["nats", "tls"],
            Self::Redis => ["redis", "rediss"],
            Self::Kafka => ["kafka", "kafkas"],
        }
    }
}

/// How a target gets events, unless it gets AWS's records. It is a stored format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum EventFormat {
    /// MinIO's message, for a webhook, Kafka or JetStream.
    Minio,
    /// MinIO's message, for NATS without JetStream. It is lost if nobody listens.
    MinioPlainNats,
    /// A hash of Redis with the last record of each object. MinIO calls it `namespace`.
    MinioRedisHash,
    /// A list of Redis with all records. MinIO calls it `access`.
    MinioRedisList,
    /// Alerts instead of events, as ntfy takes them.
    Ntfy,
    /// Alerts instead of events, as the incoming webhooks of Slack and Mattermost take them.
    Slack,
}

impl EventFormat {
    /// Returns whether a kind of target supports this format.
    const fn suits(self, kind: TargetKind) -> bool {
        matches!(
            (self, kind),
            (Self::Minio, TargetKind::Webhook | TargetKind::Kafka | TargetKind::Nats)
                | (Self::MinioPlainNats, TargetKind::Nats)
                | (Self::Ntfy | Self::Slack, TargetKind::Webhook)
                | (Self::MinioRedisHash | Self::MinioRedisList, TargetKind::Redis)
        )
    }
}

/// Returns the name of the target that MinIO calls `arn:minio:sqs::ID:KIND`. Targets of different
/// kinds can have the same id there.
pub fn minio_target_name(id: &str, kind: &str) -> String {
    format!("{id}.{kind}")
}

/// A target without its secret. It is a stored format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct TargetSettings {
    /// Its protocol.
    pub kind: TargetKind,
    /// The URL of a webhook. For the other kinds, the server's URL followed by the subject, stream,
    /// topic or bucket, such as `nats://host:4222/events`.
    pub url: String,
    /// The access key of an S3 server, or the user of a broker.
    #[serde(default)]
    pub user: Option<String>,
    /// The region of an S3 server. The default is us-east-1.
    #[serde(default)]
    pub region: Option<String>,
    /// The authorities that may sign its certificate, as PEM. The default is those of the gateway's
    /// machine.
    #[serde(default)]
    pub authorities: Option<String>,
    /// The limit for replicas in bytes per second.
    #[serde(default)]
    pub bandwidth: Option<u64>,
    /// The twelve-digit ids of the accounts whose buckets may use it. `*` stands for all.
    #[serde(default)]
    pub accounts: Vec<String>,
    /// If this is not empty, only these buckets of those accounts may use it.
    #[serde(default)]
    pub buckets: Vec<BucketName>,
    /// The format of its events. The default is AWS's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub format: Option<EventFormat>,
}

/// The parts of a target's URL.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TargetUrl<'a> {
    /// Whether its scheme asks for TLS.
    pub has_tls: bool,
    /// The host and the port. Kafka can have several, with commas between them.
    pub authority: &'a str,
    /// What follows the first slash.
    pub path: &'a str,
}

/// How a user authenticates to Kafka.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SaslMechanism {
    /// The password itself.
    Plain,
    /// SCRAM-SHA-256.
    ScramSha256,
    /// SCRAM-SHA-512.
    ScramSha512,
}

impl<'a> TargetUrl<'a> {
    /// Returns the subject, stream or topic of a broker.
    pub fn channel(&self) -> &'a str {
        self.path.split('?').next().unwrap_or_default()
    }

    /// Returns the mechanism in the query `?sasl=NAME`, or `None` for any other query.
    pub fn sasl(&self) -> Option<SaslMechanism> {
        match self.path[self.channel().len()..].to_ascii_lowercase().as_str() {
            "" | "?sasl=plain" => Some(SaslMechanism::Plain),
            "?sasl=scram-sha-256" => Some(SaslMechanism::ScramSha256),
            "?sasl=scram-sha-512" => Some(SaslMechanism::ScramSha512),
            _ => None,
        }
    }
}

impl TargetSettings {
    /// Splits its URL. Returns None if the scheme is not one of its kind.
    pub fn split_url(&self) -> Option<TargetUrl<'_>> {
        let (scheme, rest) = self.url.split_once("://")?;
        let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
        let has_tls = self.kind.schemes().iter().position(|known| *known == scheme)? == 1;
        Some(TargetUrl { has_tls, authority, path })
    }

    /// Returns its URL as it may be shown. Many services put a token into the path or the query of a
    /// webhook, so both are hidden.
    pub fn shown_url(&self) -> String {
        let path = self.split_url().map_or("", |url| url.path);
        match self.url.strip_suffix(path) {
            Some(start) if self.kind == TargetKind::Webhook && !path.is_empty() => {
                format!("{start}{HIDDEN_PATH}")
            }
            _ => self.url.clone(),
        }
    }

    /// Returns whether its URL is one that [`Self::shown_url`] has shortened.
    pub fn has_hidden_path(&self) -> bool {
        self.split_url().is_some_and(|url| url.path == HIDDEN_PATH)
    }

    /// Returns whether it receives alerts instead of events.
    pub const fn gets_alerts(&self) -> bool {
        matches!(self.format, Some(EventFormat::Ntfy | EventFormat::Slack))
    }

    /// Returns whether a bucket may use it.
    pub fn allows(&self, owner: &UserId, bucket: &BucketName) -> bool {
        let id = account_id(&owner.0);
        !self.gets_alerts()
            && self.accounts.iter().any(|account| account == "*" || *account == id)
            && (self.buckets.is_empty() || self.buckets.contains(bucket))
    }

    /// Checks a target with this name and secret.
    ///
    /// # Errors
    /// A phrase that says what is wrong. It does not quote the URL, which may hold a password.
    pub fn check(&self, name: &str, secret: Option<&Secret>) -> Result<(), String> {
        let require = |holds: bool, rule: &str| if holds { Ok(()) } else { Err(rule.to_owned()) };
        let is_word = |text: &str, others: &[u8]| {
            let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || others.contains(&byte);
            !text.is_empty() && text.bytes().all(is_allowed)
        };

        require(
            is_word(name, b"-_.") && name.len() <= NAME_BYTES_MAX,
            "a target name must have 1 to 63 letters, digits, hyphens, dots and underscores",
        )?;
        let secret = secret.map(|secret| &secret.0);
        let mut texts = [Some(&self.url), self.user.as_ref(), self.region.as_ref(), secret];
        require(
            texts.iter_mut().flatten().all(|text| (1..=TEXT_BYTES_MAX).contains(&text.len())),
            "the URL, user, region and secret must each have 1 to 1024 bytes",
        )?;
        require(
            self.authorities.as_ref().is_none_or(|pem| {
                pem.len() <= AUTHORITIES_BYTES_MAX
                    && pem.contains("BEGIN CERTIFICATE")
                    && !pem.contains("PRIVATE KEY")
            }),
            "the CA certificates must be PEM without private keys, and at most 32 KiB",
        )?;
        require(
            self.accounts.len().max(self.buckets.len()) <= ALLOWED_MAX,
            "a target can list at most 100 accounts and 100 buckets",
        )?;

        // Check the URL.
        let [plain, secure] = self.kind.schemes();
        let url = self.split_url();
        let url =
            url.ok_or_else(|| format!("the URL must start with {plain}:// or {secure}://"))?;
        let (TargetUrl { has_tls, authority, path }, is_kafka) =
            (url, self.kind == TargetKind::Kafka);
        require(
            !authority.contains('@'),
            "the URL must not contain the user or the secret: specify them separately",
        )?;
        let is_address = |address: &str| {
            let port = address.rsplit_once(':').filter(|_| !address.ends_with(']'));
            is_word(address, b"-_.:[]")
                && port.is_none_or(|(host, port)| {
                    !host.is_empty() && port.parse::<u16>().is_ok_and(|port| port > 0)
                })
        };
        require(
            if is_kafka { authority.split(',').all(is_address) } else { is_address(authority) },
            "the URL needs a host, and a port from 1 to 65535 if it has one",
        )?;
        require(has_tls || self.authorities.is_none(), "CA certificates need a URL with TLS")?;

        // Check what only some kinds have.
        let (has_user, has_secret) = (self.user.is_some(), secret.is_some());
        match self.kind {
            TargetKind::Webhook => {
                let is_path = path.is_empty() || is_word(path, b"-._~%!$&'()*+,;=:@/?");
                require(is_path, "the path of the URL must be percent-encoded")?;
                // MinIO does not sign its requests.
                let is_signed = has_secret || self.format.is_some();
                require(is_signed && !has_user, "a webhook needs a secret, and no user")?;
            }
            TargetKind::S3 => {
                require(BucketName::new(path).is_ok(), "the URL must end with /BUCKET")?;
                require(has_secret && has_user, "an S3 target needs an access key and its secret")?;
                // Each source bucket can overwrite the objects of the others.
                require(!self.buckets.is_empty(), "an S3 target must list its source buckets")?;
            }
            TargetKind::Nats | TargetKind::Redis | TargetKind::Kafka => {
                require(
                    is_word(if is_kafka { url.channel() } else { path }, b"-_.:"),
                    "the URL must end with /SUBJECT, /STREAM or /TOPIC",
                )?;
                require(
                    url.sasl().is_some() && (has_user || url.channel() == path),
                    "only ?sasl=scram-sha-256 or ?sasl=scram-sha-512 may follow the topic, with a user",
                )?;
                require(has_secret || !has_user, "a user needs a secret")?;
                let needs_user = is_kafka && has_secret;
                require(has_user || !needs_user, "a secret for Kafka needs a user")?;
            }
        }
        require(
            self.format.is_none_or(|format| format.suits(self.kind)),
            "this type of target does not support this format",
        )?;
        require(
            self.kind == TargetKind::S3 || (self.region.is_none() && self.bandwidth.is_none()),
            "only an S3 target accepts a region and a bandwidth limit",
        )?;
        require(
            self.bandwidth.is_none_or(|limit| limit >= BANDWIDTH_MIN),
            "the bandwidth limit must be at least 64 KiB per second",
        )
    }
}

/// Creates or replaces a target.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the field names say it all")]
pub struct PutTarget {
    pub name: String,
    pub settings: TargetSettings,
    pub secret: Option<Secret>,
    /// The value of a webhook's header `Authorization`.
    #[serde(default)]
    pub authorization: Option<Secret>,
}

impl PutTarget {
    /// Checks it.
    ///
    /// # Errors
    /// A phrase that says what is wrong. It quotes no secret.
    pub fn check(&self) -> Result<(), String> {
        self.settings.check(&self.name, self.secret.as_ref())?;
        let Some(Secret(value)) = &self.authorization else { return Ok(()) };

        if self.settings.kind != TargetKind::Webhook {
            return Err("only a webhook accepts a bearer token or basic authentication".to_owned());
        }
        let is_printable = value.bytes().all(|byte| (b' '..=b'~').contains(&byte));
        if !is_printable || !(1..=AUTHORIZATION_BYTES_MAX).contains(&value.len()) {
            return Err("a webhook's token must be printable ASCII of at most 8 KiB".to_owned());
        }
        Ok(())
    }

    /// Returns whether it is the same as a stored target.
    pub fn is_same_as(&self, stored: &Target) -> bool {
        (&self.settings, &self.secret, &self.authorization)
            == (&stored.settings, &stored.secret, &stored.authorization)
    }
}

/// Changes a target or its subscriptions. It is logged, so this is a stored format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ChangeTarget {
    /// Its name.
    pub name: String,
    /// What to do.
    pub action: TargetAction,
}

/// See [`ChangeTarget`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum TargetAction {
    /// Deletes it. This is refused while a bucket uses it.
    Delete,
    /// Sends its failures again.
    Retry,
    /// Compares all keys of the buckets that are replicated to it.
    Resync,
    /// Forgets its failed and dropped events, and those that wait although their rules are gone.
    Discard,
}

/// Reads a target with its secret. Returns None if there is none with this name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetTarget {
    /// Its name.
    pub name: String,
}

/// A target with its secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the field names say it all")]
pub struct Target {
    pub settings: TargetSettings,
    pub secret: Option<Secret>,
    /// The value of a webhook's header `Authorization`.
    #[serde(default)]
    pub authorization: Option<Secret>,
}

/// Renews a gateway's claims, and assigns it its share of the unclaimed targets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClaimTargets {
    /// A random id that the gateway chose at startup.
    pub gateway: u64,
    /// The targets that it delivers to now. A new leader lets it keep them.
    pub held: Vec<String>,
    /// The last errors of those of its subscriptions that fail now.
    pub errors: Vec<(SubscriptionId, String)>,
}

/// A target that a gateway has claimed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClaimedTarget {
    /// Its name.
    pub name: String,
    /// Changes with its settings or its secret.
    pub revision: u64,
    /// Its subscriptions.
    pub subscriptions: Vec<SubscriptionRef>,
}

/// Lists all targets, and how far each bucket that uses them has come.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ListTargets {}

/// A target as operators see it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct TargetInfo {
    /// Its name.
    pub name: String,
    /// Its settings. The path and the query of a webhook's URL are shown as `***`.
    pub settings: TargetSettings,
    /// The buckets that use it.
    pub subscriptions: Vec<SubscriptionStatus>,
    /// Whether it is a webhook with a bearer token or basic authentication.
    #[serde(default)]
    pub has_authorization: bool,
    /// The last alert or test that a running node has sent to it, if it gets alerts. `None` if there
    /// was none, so that it is not known to work.
    #[serde(default)]
    pub last_alert: Option<AlertDelivery>,
}

/// The outcome of sending an alert or a test to a target.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct AlertDelivery {
    /// When it was sent.
    pub time_ms: UnixMs,
    /// Why it failed. `None` if the target accepted it.
    pub error: Option<String>,
}

/// How far a bucket's changes have reached a target.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct SubscriptionStatus {
    /// The subscription.
    pub id: SubscriptionId,
    /// The bucket.
    pub bucket: BucketName,
    /// The number of changes that wait.
    pub pending: u64,
    /// How long the oldest of them has waited, in milliseconds.
    pub lag_ms: UnixMs,
    /// The number of events or keys that have failed and are tried again.
    pub failures: u64,
    /// The number of events that were dropped and cannot be sent any more.
    pub dropped: u64,
    /// Whether all keys are being compared, because the rules are new or the journal had a gap.
    pub is_comparing: bool,
    /// Whether failures are being sent again.
    pub is_retrying: bool,
    /// Whether the target has ever accepted an event of this bucket, or answered for its replicas.
    pub was_reached: bool,
    /// Why the target does not work. None if it does, even if it refuses some keys.
    pub last_error: Option<String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_that_cannot_work_is_refused_without_being_quoted() {
        let check = |kind, url: &str| {
            let user = (kind == TargetKind::S3).then(|| "user".to_owned());
            let (region, authorities, bandwidth, accounts) = Default::default();
            let buckets = vec![BucketName::new("source").unwrap()];
            let url = url.to_owned();
            let settings = TargetSettings {
                kind,
                url,
                user,
                region,
                authorities,
                bandwidth,
                accounts,
                buckets,
                format: None,
            };
            settings.check("name", Some(&Secret("secret".to_owned())))
        };
        for (kind, url) in [
            (TargetKind::Webhook, "https://[::1]/a?b=c%20d"),
            (TargetKind::Webhook, "http://example.com:8080"),
            (TargetKind::Redis, "rediss://cache/s3:events"),
            (TargetKind::S3, "https://example.com/backup"),
        ] {
            assert_eq!(check(kind, url), Ok(()), "{url}");
        }
        for (kind, url) in [
            (TargetKind::Webhook, "file:///etc/passwd"),
            (TargetKind::Webhook, "http://me:hunter2@example.com/"),
            (TargetKind::Webhook, "http://example.com:0/"),
            (TargetKind::Webhook, "http:///path"),
            (TargetKind::Webhook, "http://example.com/a b"),
            (TargetKind::Nats, "nats://broker:4222"),
            (TargetKind::Nats, "nats://broker/events.>"),
            (TargetKind::S3, "https://example.com/backup/folder"),
        ] {
            assert!(check(kind, url).is_err_and(|rule| !rule.contains("hunter2")), "{url}");
        }
    }
}

//! Converts MinIO's environment variables of the form
//! `MINIO_NOTIFY_<KIND>_<SETTING>_<ID>`, such as `MINIO_NOTIFY_WEBHOOK_ENDPOINT_PRIMARY`, to
//! targets for bucket event notifications. The supported kinds are webhook, NATS, Redis and Kafka.
//! A target is used only if its `ENABLE` setting is on.
//!
//! As in MinIO, an invalid target does not prevent startup. The reason is logged.
//!
//! `ports::minio_targets` stores the targets in OM.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use percent_encoding::percent_decode_str;
use wire::om::{EventFormat, PutTarget, Secret, TargetKind, TargetSettings, minio_target_name};

/// The kinds of targets that MinIO has too, with their names there.
const KINDS: [(&str, TargetKind); 4] = [
    ("webhook", TargetKind::Webhook),
    ("nats", TargetKind::Nats),
    ("redis", TargetKind::Redis),
    ("kafka", TargetKind::Kafka),
];
/// The id of the target whose variables end without one.
const DEFAULT_ID: &str = "_";

/// The event notification settings read from MinIO's variables.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MinioEvents {
    /// The ARN of each enabled target, and the target without its accounts or why it cannot work.
    pub targets: Vec<(String, Result<PutTarget, String>)>,
    /// Whether the operator has set a region. Otherwise MinIO's records name none.
    pub(crate) has_region: bool,
}

impl MinioEvents {
    /// Reads the targets, and removes the variables that they use from `unused`.
    pub fn take(unused: &mut BTreeMap<String, String>, has_region: bool) -> Self {
        let mut targets = Vec::new();
        for (kind_name, kind) in KINDS {
            let start = format!("MINIO_NOTIFY_{}_", kind_name.to_uppercase());
            let enable = format!("{start}ENABLE");
            let ends = unused.keys().filter_map(|name| name.strip_prefix(&enable));
            let ends = ends.filter(|end| end.is_empty() || end.starts_with('_'));

            for end in ends.map(str::to_owned).collect::<Vec<_>>() {
                let mut variables = TargetVariables { unused, start: &start, end: &end };
                if variables.is_on("ENABLE") {
                    let id = end.strip_prefix('_').unwrap_or(DEFAULT_ID);
                    let target = variables.target(minio_target_name(id, kind_name), kind);
                    targets.push((format!("arn:minio:sqs::{id}:{kind_name}"), target));
                }
            }
        }
        Self { targets, has_region }
    }
}

/// The variables of one target. Their names are `start`, a setting, and `end`.
struct TargetVariables<'a> {
    unused: &'a mut BTreeMap<String, String>,
    start: &'a str,
    end: &'a str,
}

impl TargetVariables<'_> {
    fn name(&self, setting: &str) -> String {
        format!("{}{setting}{}", self.start, self.end)
    }

    /// Removes and returns a setting. Strips the quotes that list syntax in compose files leaves in
    /// place.
    fn take(&mut self, setting: &str) -> Option<String> {
        let value = self.unused.remove(&self.name(setting))?;
        let value = platform::user_file::trim_secret(&value);
        let unquoted = value.strip_prefix('"').and_then(|rest| rest.strip_suffix('"'));
        Some(unquoted.unwrap_or(value).to_owned()).filter(|value| !value.is_empty())
    }

    fn required(&mut self, setting: &str) -> Result<String, String> {
        self.take(setting).ok_or_else(|| format!("{} is not set", self.name(setting)))
    }

    fn is_on(&mut self, setting: &str) -> bool {
        self.take(setting).is_some_and(|value| super::units::parse_switch(&value) == Ok(true))
    }

    fn scheme(&mut self, kind: TargetKind) -> &'static str {
        kind.schemes()[usize::from(self.is_on("TLS"))]
    }

    fn target(&mut self, name: String, kind: TargetKind) -> Result<PutTarget, String> {
        let (mut user, mut secret, mut authorization) = (None, None, None);
        let mut format = EventFormat::Minio;
        let url = match kind {
            TargetKind::Nats => {
                if self.is_on("STREAMING") {
                    return Err("NATS Streaming is not supported: use JetStream".to_owned());
                }
                if !self.is_on("JETSTREAM") {
                    format = EventFormat::MinioPlainNats;
                }
                user = self.take("USERNAME");
                secret = self.take(if user.is_some() { "PASSWORD" } else { "TOKEN" });
                let (address, subject) = (self.required("ADDRESS")?, self.required("SUBJECT")?);
                format!("{}://{address}/{subject}", self.scheme(kind))
            }
            TargetKind::Redis => {
                format = match self.take("FORMAT").map(|it| it.to_lowercase()).as_deref() {
                    None | Some("namespace") => EventFormat::MinioRedisHash,
                    Some("access") => EventFormat::MinioRedisList,
                    Some(_) => return Err("its format must be namespace or access".to_owned()),
                };
                (user, secret) = (self.take("USER"), self.take("PASSWORD"));
                format!("redis://{}/{}", self.required("ADDRESS")?, self.required("KEY")?)
            }
            TargetKind::Kafka => {
                let mut query = "";
                if self.is_on("SASL") {
                    // MinIO takes any other name for PLAIN.
                    query = match self.take("SASL_MECHANISM").as_deref() {
                        Some("sha256") => "?sasl=scram-sha-256",
                        Some("sha512") => "?sasl=scram-sha-512",
                        _ => "",
                    };
                    (user, secret) = (self.take("SASL_USERNAME"), self.take("SASL_PASSWORD"));
                }
                let (brokers, topic) = (self.required("BROKERS")?, self.required("TOPIC")?);
                format!("{}://{}/{topic}{query}", self.scheme(kind), brokers.replace(' ', ""))
            }
            TargetKind::Webhook | TargetKind::S3 => {
                let (url, basic) = split_credentials(&self.required("ENDPOINT")?);
                // A token with a space already includes its authentication scheme.
                let token = self.take("AUTH_TOKEN").map(|token| match token.trim() {
                    token if token.contains(' ') => token.to_owned(),
                    token => format!("Bearer {token}"),
                });
                authorization = token.or(basic);
                url
            }
        };

        let (region, authorities, bandwidth, accounts, buckets) = Default::default();
        let format = Some(format);
        let settings = TargetSettings {
            kind,
            url,
            user,
            region,
            authorities,
            bandwidth,
            accounts,
            buckets,
            format,
        };
        let (secret, authorization) = (secret.map(Secret), authorization.map(Secret));
        let target = PutTarget { name, settings, secret, authorization };
        target.check().map(|()| target)
    }
}

/// Returns a URL without its `USER:PASSWORD@`, and these as the value of `Authorization`.
fn split_credentials(url: &str) -> (String, Option<String>) {
    let Some((scheme, rest)) = url.split_once("://") else { return (url.to_owned(), None) };
    let (authority, path) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
    let slash = if path.starts_with('?') { "/" } else { "" };

    let (pair, host) = authority.rsplit_once('@').unwrap_or(("", authority));
    let basic = (!pair.is_empty()).then(|| {
        let pair = if pair.contains(':') { pair.to_owned() } else { format!("{pair}:") };
        format!("Basic {}", STANDARD.encode(percent_decode_str(&pair).collect::<Vec<_>>()))
    });
    (format!("{scheme}://{host}{slash}{path}"), basic)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a line for each target, and the names of the unused variables.
    fn read(variables: &str) -> (Vec<String>, Vec<String>) {
        let pairs = variables.split_whitespace().filter_map(|pair| pair.split_once('='));
        let mut unused =
            pairs.map(|(name, value)| (format!("MINIO_NOTIFY_{name}"), value.to_owned())).collect();
        let line = |(arn, target): (String, Result<PutTarget, String>)| match target {
            Ok(PutTarget { settings, secret, authorization, .. }) => {
                let secret = secret.or(authorization).map(|it| it.0).unwrap_or_default();
                format!("{arn} {} {:?} {secret}", settings.url, settings.format.unwrap())
            }
            Err(reason) => format!("{arn} {reason}"),
        };
        let targets = MinioEvents::take(&mut unused, false).targets;
        (targets.into_iter().map(line).collect(), unused.into_keys().collect())
    }

    #[test]
    fn each_enabled_id_of_each_kind_is_a_target() {
        let (targets, unused) = read(
            "WEBHOOK_ENABLE=on WEBHOOK_ENDPOINT=http://me:p%40ss@host?a=b \
             WEBHOOK_ENABLE_A_b=\"on\" WEBHOOK_ENDPOINT_A_b=https://host/x \
             WEBHOOK_AUTH_TOKEN_A_b=t WEBHOOK_QUEUE_DIR_A_b=/q \
             WEBHOOK_ENABLE_OFF=off WEBHOOK_ENDPOINT_OFF=http://host WEBHOOK_ENABLE_c=on \
             NATS_ENABLE_1=on NATS_ADDRESS_1=n:1 NATS_SUBJECT_1=s NATS_TLS_1=on NATS_TOKEN_1=t \
             REDIS_ENABLE_1=true REDIS_ADDRESS_1=r:1 REDIS_KEY_1=k REDIS_FORMAT_1=access \
             KAFKA_ENABLE_1=on KAFKA_BROKERS_1=a:1,b:2 KAFKA_TOPIC_1=t KAFKA_SASL_1=on \
             KAFKA_SASL_USERNAME_1=u KAFKA_SASL_PASSWORD_1=p KAFKA_SASL_MECHANISM_1=sha512",
        );
        assert_eq!(
            targets,
            [
                "arn:minio:sqs::_:webhook http://host/?a=b Minio Basic bWU6cEBzcw==",
                "arn:minio:sqs::A_b:webhook https://host/x Minio Bearer t",
                "arn:minio:sqs::c:webhook MINIO_NOTIFY_WEBHOOK_ENDPOINT_c is not set",
                "arn:minio:sqs::1:nats tls://n:1/s MinioPlainNats t",
                "arn:minio:sqs::1:redis redis://r:1/k MinioRedisList ",
                "arn:minio:sqs::1:kafka kafka://a:1,b:2/t?sasl=scram-sha-512 Minio p",
            ]
        );
        assert_eq!(
            unused,
            ["MINIO_NOTIFY_WEBHOOK_ENDPOINT_OFF", "MINIO_NOTIFY_WEBHOOK_QUEUE_DIR_A_b"]
        );
    }
}

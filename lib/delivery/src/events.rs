//! Turns a change into the message that AWS or MinIO would send for it, and hands it to its target.
//!
//! The fields of each event type match the observed output of AWS.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};
use tokio::sync::Semaphore;
use wire::ids::BucketId;
use wire::names::BucketName;
use wire::om::{
    Change, EventFormat, EventType, NotificationRule, RequestInfo, Subscription, Target,
    TargetKind, UserId, account_id, sequence_text,
};

use crate::alert::{Alert, send_alert};
#[cfg(feature = "brokers")]
use crate::broker::Broker;
#[cfg(not(feature = "brokers"))]
use crate::broker_disabled::Broker;
use crate::context::{DeliveryContext, DetailsFilter, ListingQuestion};
use crate::message::{CONCURRENT_EVENTS_MAX, Message};
use crate::minio::{self, time_text};
use crate::retry::AttemptError;
use crate::webhook::Webhook;

/// How long a target may take to accept an event, including the time to connect.
const SEND_TIMEOUT: Duration = Duration::from_secs(10);
/// The characters of a key that a record encodes. A space becomes `+`.
const ENCODED: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'/').remove(b'-').remove(b'_').remove(b'.').remove(b'*').remove(b' ');
/// The ETag that AWS gives a delete marker, which is that of no bytes.
const MARKER_ETAG: &str = "d41d8cd98f00b204e9800998ecf8427e";
/// Whom AWS names as the principal and the address of a lifecycle rule.
const SERVICE: &str = "s3.amazonaws.com";

/// The connection to a target for events.
pub(crate) struct EventTarget {
    transport: Transport,
    format: Option<EventFormat>,
    turns: Semaphore,
}

enum Transport {
    Webhook(Box<Webhook>),
    Broker(Box<Broker>),
}

impl EventTarget {
    /// Creates the client without connecting.
    pub(crate) fn new(target: Target) -> anyhow::Result<Self> {
        let format = target.settings.format;
        let transport = match target.settings.kind {
            TargetKind::Webhook => Transport::Webhook(Box::new(Webhook::new(&target)?)),
            _ => Transport::Broker(Box::new(Broker::new(target)?)),
        };
        Ok(Self { transport, format, turns: Semaphore::new(CONCURRENT_EVENTS_MAX) })
    }

    async fn send(&self, message: Message) -> Result<(), AttemptError> {
        let _turn = self.turns.acquire().await;
        let send = async {
            match &self.transport {
                Transport::Webhook(webhook) => webhook.send(message).await,
                Transport::Broker(broker) => broker.send(message).await,
            }
        };
        let sent = tokio::time::timeout(SEND_TIMEOUT, send).await;
        sent.map_err(|_| anyhow!("no response within {SEND_TIMEOUT:?}"))?
    }
}

/// Sends `s3:TestEvent` to a target for events, once and over a connection of its own.
///
/// # Errors
/// Why the target has not accepted it.
pub async fn send_test_event(target: Target) -> Result<(), String> {
    const NAME: &str = "s3:TestEvent";
    if target.settings.gets_alerts() {
        let text = "This is a test. Alerts will be sent here.".to_owned();
        let alert = Alert { title: "Ferrozone: test".to_owned(), text, is_urgent: false };
        return send_alert(&target, &alert).await;
    }

    let (id, time) = (sequence_text(wire::random::u64()), time_text(wire::clock::now_ms()));
    let body = match target.settings.format {
        None => json!({
            "Service": "Amazon S3",
            "Event": NAME,
            "Time": time,
            "Bucket": "",
            "RequestId": id,
            "HostId": wire::HOST_ID,
        }),
        Some(EventFormat::MinioRedisList) => json!([{"EventTime": time, "Event": []}]),
        Some(_) => json!({"EventName": NAME, "Key": "", "Records": []}),
    };

    // A hash stays as it is, because no object has this key.
    let (id, key, body) = (format!("test-{id}"), NAME.to_owned(), body.to_string().into());
    let message = Message { id, key, body, is_removal: true };
    let sent = async { EventTarget::new(target)?.send(message).await };
    sent.await.map_err(|error: AttemptError| error.message)
}

/// Sends the events of one bucket to one target.
pub(crate) struct Notifier {
    context: Arc<DeliveryContext>,
    target: Arc<EventTarget>,
    target_name: String,
    rules: Vec<NotificationRule>,
    bucket: BucketName,
    bucket_id: BucketId,
    owner: UserId,
    /// As of the last call of `prepare`.
    filter: DetailsFilter,
}

impl Notifier {
    pub(crate) fn new(
        context: Arc<DeliveryContext>,
        target: Arc<EventTarget>,
        (state, bucket_id): (&Subscription, BucketId),
        rules: Vec<NotificationRule>,
    ) -> Self {
        let (bucket, owner) = (state.bucket.clone(), state.owner.clone());
        let filter = Box::new(|change: &mut Change| change.details = None);
        Self {
            context,
            target,
            target_name: state.target.clone(),
            rules,
            bucket,
            bucket_id,
            owner,
            filter,
        }
    }

    /// Fails unless the rules' author may still list their prefixes.
    pub(crate) async fn prepare(&mut self) -> anyhow::Result<()> {
        // One request sets all rules of a bucket, so only the first names it.
        let Some(author) = self.rules.first().and_then(|rule| rule.author.as_ref()) else {
            self.filter = Box::new(|_| {});
            return Ok(());
        };
        let question = ListingQuestion {
            author,
            bucket: (&self.bucket, self.bucket_id),
            owner: &self.owner,
            prefixes: self.rules.iter().map(|rule| rule.prefix.as_str()).collect(),
        };
        self.filter = self.context.access.may_list(question).await?.context(
            "the user who set the rules may no longer list their keys: set them again as another \
             user",
        )?;
        Ok(())
    }

    pub(crate) fn rule_for(&self, change: &Change) -> Option<&NotificationRule> {
        self.rules.iter().find(|rule| rule.matches(change))
    }

    /// Sends a change. Returns false if no rule asks for it.
    pub(crate) async fn send(&self, sequence: u64, change: &Change) -> Result<bool, AttemptError> {
        let Some(rule) = self.rule_for(change) else {
            return Ok(false);
        };
        let sequencer = sequence_text(sequence);
        let key = format!("{}/{}", self.bucket, change.key.as_str());
        let body = match self.target.format {
            None => json!({"Records": [self.record(rule, &sequencer, change)]}),
            Some(format) => {
                let mut change = change.clone();
                (self.filter)(&mut change);
                let record = self.context.origin.record(self.bucket.as_str(), &sequencer, &change);
                minio::message(format, &key, record)
            }
        };

        let message = Message {
            // Two targets can lead to one stream, which drops a repeated id. The signature of a
            // webhook separates its parts by dots.
            id: format!("{}-{sequencer}-{}", self.bucket, self.target_name).replace('.', "~"),
            key,
            body: body.to_string().into(),
            is_removal: matches!(change.event, EventType::Delete | EventType::LifecycleDelete),
        };
        self.target.send(message).await.map(|()| true)
    }

    fn record(&self, rule: &NotificationRule, sequencer: &str, change: &Change) -> Value {
        use EventType::{Delete, LifecycleDelete, LifecycleTransition};
        let name = change.event.name();
        let is_created = name.starts_with("ObjectCreated");

        let key = utf8_percent_encode(change.key.as_str(), ENCODED).to_string().replace(' ', "+");
        // AWS leaves the sequencer out if only a setting changes. Without it, a consumer could not
        // recognize a duplicate.
        let mut object = json!({"key": key, "sequencer": sequencer});
        if !matches!(change.event, Delete | LifecycleDelete) {
            let etag = change.content.map(|(_, etag)| etag.to_string());
            object["eTag"] = etag.as_deref().unwrap_or(MARKER_ETAG).into();
        }
        if let Some((size, _)) = change.content
            && (is_created || change.event == LifecycleTransition)
        {
            object["size"] = size.into();
        }
        if let Some(id) = &change.version_id {
            object["versionId"] = id.as_str().into();
        }

        let (principal, address, request_id) = match &change.request {
            Some(RequestInfo { principal, address, id, .. }) => (&**principal, &**address, &**id),
            None => (SERVICE, SERVICE, sequencer),
        };
        let version = if is_created || name.starts_with("ObjectRemoved") { "2.1" } else { "2.3" };
        json!({
            "eventVersion": version,
            "eventSource": "aws:s3",
            "awsRegion": self.context.region,
            "eventTime": time_text(change.time_ms),
            "eventName": name,
            "userIdentity": {"principalId": principal},
            "requestParameters": {"sourceIPAddress": address},
            "responseElements": {"x-amz-request-id": request_id, "x-amz-id-2": wire::HOST_ID},
            "s3": {
                "s3SchemaVersion": "1.0",
                "configurationId": rule.id,
                "bucket": {
                    "name": self.bucket.as_str(),
                    "ownerIdentity": {"principalId": account_id(&self.owner.0)},
                    "arn": format!("arn:aws:s3:::{}", self.bucket),
                },
                "object": object,
            },
        })
    }
}

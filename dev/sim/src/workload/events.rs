//! The webhook to which the bucket without versions sends its events.
//!
//! Every write and deletion that was acknowledged must arrive at least once. The events of a key must
//! first arrive in their order.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use admin_api::SetTarget;
use axum::Router;
use bytes::Bytes;
use checker::{BUCKETS, OpRequest, OpResponse, key_name};
use http::StatusCode;
use parking_lot::Mutex;
use platform::net::Listener;
use s3_client::S3Client;
use serde_json::{Value, json};
use wire::om::Secret;

use crate::network::address_of;
use crate::run::Run;
use crate::shape::OUTSIDE;

/// The bucket's rules.
const RULES: &str = "<NotificationConfiguration><QueueConfiguration><Queue>arn:aws:sqs:::hook</Queue>\
    <Event>s3:ObjectCreated:*</Event><Event>s3:ObjectRemoved:*</Event><Filter><S3Key><FilterRule>\
    <Name>prefix</Name><Value>key-</Value></FilterRule></S3Key></Filter></QueueConfiguration>\
    </NotificationConfiguration>";

/// The webhook. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct EventTarget(Arc<Mutex<Received>>);

#[derive(Default)]
struct Received {
    is_refusing: bool,
    /// The ETag in each event, by key and sequencer. That of a deletion is empty.
    events: BTreeMap<String, BTreeMap<String, String>>,
    /// The first event that came after a later one of its key.
    misordered: Option<String>,
}

impl EventTarget {
    /// Sets whether it answers every event with an error.
    pub(crate) fn set_refusing(&self, is_refusing: bool) {
        self.0.lock().is_refusing = is_refusing;
    }

    fn receive(&self, body: &[u8]) -> StatusCode {
        let mut received = self.0.lock();
        if received.is_refusing {
            return StatusCode::SERVICE_UNAVAILABLE;
        }

        let event: Value = serde_json::from_slice(body).expect("an event is JSON");
        let object = &event["Records"][0]["s3"]["object"];
        let [key, sequencer, etag] =
            ["key", "sequencer", "eTag"].map(|name| object[name].as_str().unwrap_or("").to_owned());
        let of_key = received.events.entry(key).or_default();
        let is_late = of_key.last_key_value().is_some_and(|(last, _)| *last > sequencer);
        if of_key.insert(sequencer, etag).is_none() && is_late {
            received.misordered.get_or_insert(object.to_string());
        }
        StatusCode::OK
    }
}

/// Starts the webhook, and makes it the target of the bucket. Must run on the outside machine.
pub(super) async fn subscribe(run: &Run, s3: &S3Client) -> anyhow::Result<()> {
    // The port is open already if an earlier attempt has failed later on.
    let address = address_of(OUTSIDE, 80);
    if let Ok(listener) = Listener::bind(address).await {
        let target = run.events.clone();
        let router = Router::new().fallback(async move |body: Bytes| target.receive(&body));
        let for_ever = std::future::pending();
        platform::task::spawn(client::http::serve_operators(listener, None, router, for_ever));
    }

    let settings =
        serde_json::from_value(json!({"kind": "webhook", "url": format!("http://{address}/")}))?;
    let secret = Some(Secret("the secret of the simulator's webhook".to_owned()));
    run.cluster
        .admin(SetTarget {
            name: "hook".to_owned(),
            settings,
            secret,
            authorization: None,
            dry_run: false,
        })
        .await?;
    Ok(s3.put_document(BUCKETS[0], "", &[("notification", "")], RULES.to_owned()).await?)
}

/// Checks that every acknowledged write has its event.
pub(crate) async fn delivered(run: Rc<Run>) -> Result<(), String> {
    let received = run.events.0.lock();
    if let Some(event) = &received.misordered {
        run.violation(format!("the event {event} came after a later one of its key"));
    }

    // Count the events by key and content. A deletion has no content.
    let mut arrived = BTreeMap::<_, u32>::new();
    for (key, events) in &received.events {
        for etag in events.values() {
            let content = (!etag.is_empty()).then(|| run.recorder.content_of(etag).ok());
            *arrived.entry((key.clone(), content.flatten())).or_default() += 1;
        }
    }

    // Each acknowledged write takes one of them.
    let history = run.recorder.history.lock();
    let mut changes = Vec::new();
    for op in &history.ops {
        match (&op.request, &op.response) {
            (
                OpRequest::Put { key, .. } | OpRequest::Copy { to: key, .. },
                OpResponse::Written { index, content },
            ) => changes.push((*key, *index, Some(*content), op)),
            (OpRequest::Delete { key }, OpResponse::Deleted { index }) => {
                changes.push((*key, *index, None, op));
            }
            _ => {}
        }
    }
    // So does the first deletion after a write. If it found nothing, an unanswered one had the event.
    changes.sort_by_key(|(key, index, ..)| (*key, *index));
    let mut written = None;
    for (key, _, content, op) in changes {
        let follows_write = std::mem::replace(&mut written, content.map(|_| key)) == Some(key);
        if content.is_some() || follows_write {
            let left = arrived.entry((key_name(key), content)).or_default();
            *left = left.checked_sub(1).ok_or_else(|| format!("{op:?} has no event"))?;
        }
    }
    Ok(())
}

//! Records the bucket notifications that a run delivers. `workload::events` checks them.

use std::collections::BTreeMap;
use std::sync::Arc;

use http::StatusCode;
use parking_lot::Mutex;
use serde_json::Value;

/// The webhook. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct EventTarget(pub(crate) Arc<Mutex<Received>>);

#[derive(Default)]
pub(crate) struct Received {
    is_refusing: bool,
    /// The ETag in each event, by key and sequencer. That of a deletion is empty.
    pub(crate) events: BTreeMap<String, BTreeMap<String, String>>,
    /// The first event that came after a later one of its key.
    pub(crate) misordered: Option<String>,
}

impl EventTarget {
    /// Sets whether it answers every event with an error.
    pub(crate) fn set_refusing(&self, is_refusing: bool) {
        self.0.lock().is_refusing = is_refusing;
    }

    pub(crate) fn receive(&self, body: &[u8]) -> StatusCode {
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

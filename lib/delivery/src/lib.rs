//! Sends the object changes in OM's journals to *targets*: webhooks, message brokers and other S3
//! servers. It runs in every gateway, and OM assigns each target to one of them. A *subscription*
//! is a bucket and a target, with a cursor in the bucket's journal.
//!
//! ```text
//!   worker       claims targets from OM every second, and runs a follower for each subscription
//!   follower     reads the journal, delivers different keys in parallel, advances the cursor
//!   retry        when to try again, and when to dead-letter a key
//!   events       a change as AWS's record; `webhook`, `broker` and `kafka` send it as a `message`
//!   minio        a change as MinIO's record
//!   alert        a message for operators, which `node` composes
//!   replication  a change as "compare this key", which the crate `mirror` does
//!   context      the services and settings that the gateway provides
//! ```
//!
//! Invariants:
//! * A follower advances its cursor past a change that matches a rule only if the target has
//!   accepted it, or if it is in the dead-letter queue in OM. But a full journal evicts its oldest
//!   changes, even undelivered ones.
//! * Events for the same object key are sent in order: each waits until the earlier ones were
//!   accepted or dropped.
//! * A key that fails does not block other keys, however many fail.
//! * Each target has its own connections, and every call to it has a timeout. S3 requests never
//!   wait for delivery.

mod alert;
#[cfg(feature = "brokers")]
mod broker;
#[cfg(not(feature = "brokers"))]
mod broker_disabled;
mod context;
mod events;
mod follower;
#[cfg(feature = "brokers")]
mod kafka;
mod message;
pub mod minio;
mod replication;
mod retry;
mod tls;
mod webhook;
mod worker;

pub use alert::{Alert, send_alert};
pub use context::{DeliveryContext, DetailsFilter, ListingAccess, ListingQuestion};
pub use events::send_test_event;
pub use replication::is_unfit_for_replicas;
pub use worker::Delivery;

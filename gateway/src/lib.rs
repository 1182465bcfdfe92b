//! Serves S3 over HTTP. It stores no data itself.
//!
//! ```text
//!   server     accept loop, limits, timers (hyper, HTTP/1.1)
//!     -> dispatch   one request: target -> signature -> route -> unsupported headers -> handler -> answer
//!          routes      the table of all operations: what each asks the authorizer, and its handler
//!       -> localhost  whether the host `NAME.localhost` names a bucket
//!       -> website    one request of a website's visitor
//!       -> bucket_log the access logs that users have written into buckets
//!            -> bucket/   operations on buckets; bucket/config/ one file for each kind of configuration
//!            -> object/   operations on objects and uploads
//!                 -> body/       request bodies: removes the framing, computes digests, stores blocks
//!                 -> access/     who sends a request and what they may do; state that all requests share
//!                 -> protocol/   S3's formats: XML, headers, queries, ranges, errors
//! ```
//!
//! A folder imports only from the folders below it. `cargo xtask tidy` rejects import cycles.
//!
//! Invariants:
//! * Every request passes `authenticate`, except for the operations that the table marks. Every use
//!   of a bucket passes `auth::authorize`.
//! * A request for an S3 feature that is not implemented is answered with 501 and the feature's
//!   name. Nothing is stored.
//! * A body is read only after every check that does not need it, because the first read makes
//!   hyper send `100 Continue`.
//! * A commit runs in its own task, so a client that disconnects cannot interrupt it.
//!
//! Not here: signatures and permission (auth), blocks (client), what a commit means (meta).

mod access;
mod body;
mod bucket;
pub mod config;
mod dispatch;
mod key_service;
mod limits;
mod localhost;
mod log_delivery;
mod logs;
pub mod metrics;
mod object;
mod protocol;
mod proxies;
mod routes;
mod server;
mod sts;
#[cfg(test)]
mod tests;
mod website;

pub use access::gateway::Gateway;
pub use config::GatewayConfig;
pub use key_service::KeyService;
pub use logs::access_log::AccessLog;
pub use protocol::lifecycle::read_file as read_lifecycle_file;
pub use proxies::TrustedProxies;

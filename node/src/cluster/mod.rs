//! How a node finds its cluster and reaches the other nodes.
//!
//! Code map:
//! * [`join`]: founding and joining a cluster;
//! * `network`: the clients of all services, and the routes of the internal port;
//! * `contacts`: remembers the addresses of other nodes. `peers`: surveys them without a leader;
//! * `link_check`: finds links that do not work.

pub(crate) mod contacts;
pub mod join;
pub(crate) mod link_check;
pub(crate) mod network;
pub(crate) mod peers;
